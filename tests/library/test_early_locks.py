"""An ordinary transaction gets the write lock once all voters have received the commit before it (docs/concepts/commits.md)."""

import sqlite3
from contextlib import ExitStack, closing, contextmanager, suppress

import libdqlitepy
import pytest
from libdqlitepy import errors
from support import wire
from support.harness import Cluster
from support.releases import EARLIER, needs_earlier
from support.storage import HELD_LOG, StoredNode, faulty_disk

from .test_early_release import Scene, insert, values

BEGIN, INDEX = "BEGIN IMMEDIATE", 202


@contextmanager
def held_cluster(folder, size=3, earlier=(), **options):
    variables = faulty_disk(folder, HELD_LOG) | {"HELD_LOG": str(folder / "held")}
    with Cluster(folder, size, options, node=StoredNode) as cluster:
        for node in cluster.nodes:
            node.variables = variables
        for number in earlier:
            cluster[number].library, cluster[number].options = EARLIER, {}
        cluster.start().settle()
        yield cluster


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with held_cluster(tmp_path_factory.mktemp("early_locks")) as cluster:
        yield cluster


@pytest.fixture
def scene(cluster):
    with ExitStack() as stack:
        yield Scene(cluster, stack)


def test_transactions_run_behind_commits_that_no_disk_has(scene):
    commits, sessions = [], [scene.connect() for _ in range(3)]
    # A session reads before its first transaction, and that read would wait for the held disks.
    for db in sessions:
        db.execute(BEGIN)
        db.execute("COMMIT")
    with scene.pending():
        for number, db in enumerate(sessions, 2):
            db.execute("/* any spelling */ begin  immediate transaction")
            assert values(db) == list(range(1, number))
            assert db.execute(insert(number)).lastrowid == number
            commits.append(scene.start(db.execute, "COMMIT"))
            scene.await_commits(number)
        assert not any(it.done() for it in commits)
    assert all(it.result() for it in commits) and values(scene.plain) == [1, 2, 3, 4]


@pytest.mark.parametrize("sql", [insert(1), "ROLLBACK", "COMMIT", "CREATE TABLE u(x)"])
def test_errors_and_ends_without_changes_wait_for_the_base(scene, sql):
    db = scene.connect()
    with scene.pending():
        db.execute(BEGIN)
        answer = scene.waiting(db.execute, sql)
    assert isinstance(answer.exception(), libdqlitepy.IntegrityError) if sql == insert(1) else answer.result()


def test_an_empty_commit_succeeds_through_a_failover_although_the_next_writer_has_committed(tmp_path):
    with held_cluster(tmp_path, network_latency_ms=100) as cluster, ExitStack() as stack:
        scene, leader = Scene(cluster, stack), cluster.leader()
        empty, *writers = sessions = [scene.connect(timeout=120) for _ in range(3)]
        for db in sessions:
            db.execute(BEGIN)
            db.execute("COMMIT")
        with scene.pending():
            empty.execute(BEGIN)
            assert values(empty) == [1]
            commits = [scene.start(empty.execute, "COMMIT")]
            # The second writer gets the lock only when the first one's commit is certain to survive.
            for number, db in enumerate(writers, 2):
                db.execute(BEGIN)
                db.execute(insert(number))
                commits.append(scene.start(db.execute, "COMMIT"))
            assert not any(it.done() for it in commits)
            leader.kill()
        assert all(it.result() for it in commits) and values(scene.plain) == [1, 2, 3]


def test_reads_on_every_member_wait_for_a_base_that_was_seen(scene):
    libdqlitepy.register_vfs()
    uri = f"file:{scene.name}?vfs=dqlitepy&cluster={','.join(scene.cluster.addresses)}"
    extension = scene.stack.enter_context(closing(sqlite3.connect(uri, uri=True, check_same_thread=False)))
    members = [scene.stack.enter_context(wire.Wire(it)) for it in scene.cluster.addresses]
    db = scene.connect()

    def applied_index(member):
        """Asks as a linearizable read of the member's own copy does, and repeats a refusal."""
        for _ in range(1000):
            with suppress(wire.Failure):
                return int.from_bytes(member.call(INDEX, wire.word(2**64 - 1) + 2 * wire.word(0), INDEX), "little")
        return None

    before = max(map(applied_index, members))
    with scene.pending():
        assert values(scene.plain) == values(extension) == []
        db.execute(BEGIN)
        # The reads must outlast the transaction that has seen the base.
        db.execute(insert(2))
        reads = [scene.start(values, it) for it in (scene.plain, extension)]
        scene.start(db.execute, "COMMIT")
        indexes = [scene.start(applied_index, it) for it in members]
        reads.append(scene.waiting(values, scene.connect()))
    assert all(it.result()[:1] == [1] for it in reads)
    assert all(it.result() is None or it.result() > before for it in indexes)


def test_a_bare_majority_is_not_enough(scene):
    db = scene.connect()
    with ExitStack() as freeze:
        (follower := scene.cluster.followers()[0].worker).pause()
        freeze.callback(follower.resume)
        with scene.pending():
            begun = scene.waiting(db.execute, BEGIN)
            freeze.close()
            begun.result(20)


@pytest.mark.long
def test_five_voters_need_four_copies(tmp_path):
    with held_cluster(tmp_path, 5, voters=5) as cluster, ExitStack() as stack:
        scene = Scene(cluster, stack)
        db, (first, second) = scene.connect(), [it.worker for it in cluster.followers()[:2]]
        db.execute(BEGIN)
        db.execute("COMMIT")
        for follower in first, second:
            follower.pause()
            stack.callback(follower.resume)
        with scene.pending():
            begun = scene.waiting(db.execute, BEGIN)
            first.resume()
            begun.result(20)


def test_the_extension_other_clients_and_an_exclusive_begin_wait(scene):
    libdqlitepy.register_vfs()
    uri = f"file:{scene.name}?vfs=dqlitepy&cluster={','.join(scene.cluster.addresses)}"
    extension = sqlite3.connect(uri, uri=True, timeout=30, isolation_level=None, check_same_thread=False)
    with closing(extension), wire.Wire(scene.client.leader()).open(scene.name) as other:
        for number, (db, begin) in enumerate([(extension, BEGIN), (other, BEGIN), (scene.plain, "BEGIN EXCLUSIVE")]):
            with scene.pending(insert(number)):
                begun = scene.waiting(db.execute, begin)
            begun.result()
            db.execute("ROLLBACK")


@pytest.mark.long
@pytest.mark.parametrize(
    "keys",
    [{"early_locks": "no"}, {"size": 1}, pytest.param({"earlier": [3]}, marks=needs_earlier)],
    ids=["switched_off", "lone_voter", "earlier_member"],
)
def test_no_lock_is_early(tmp_path, keys):
    with held_cluster(tmp_path, **keys) as cluster, ExitStack() as stack:
        cluster.make_leader(cluster[1])
        scene = Scene(cluster, stack)
        with scene.pending():
            begun = scene.waiting(scene.connect().execute, BEGIN)
        begun.result()


@pytest.mark.long
@pytest.mark.parametrize("end", ["ROLLBACK", "COMMIT", insert(1), insert(2)])
@pytest.mark.parametrize("victims", ["leader", "all"])
def test_a_transaction_ends_well_only_if_its_base_survives(tmp_path, victims, end):
    with held_cluster(tmp_path) as cluster, ExitStack() as stack:
        scene = Scene(cluster, stack)
        db, held = scene.connect(), tmp_path / "held"
        killed = cluster.nodes if victims == "all" else [cluster.leader()]
        held.touch()
        # The library's own session would send the lost commit again.
        base = stack.enter_context(wire.Wire(scene.client.leader()).open(scene.name))
        scene.start(base.execute, insert(1))
        scene.await_commits(1)
        db.execute(BEGIN)
        assert values(db) == [1]
        for node in killed:
            node.kill()
        held.unlink()
        if victims == "all":
            cluster.start()
            with pytest.raises(errors.TransactionLostError):
                db.execute(end)
            assert values(scene.plain) == []
        elif end == insert(1):
            with pytest.raises(libdqlitepy.IntegrityError):
                db.execute(end)
        else:
            db.execute(end)
            db.commit()
            assert values(scene.plain) == ([1, 2] if end == insert(2) else [1])
