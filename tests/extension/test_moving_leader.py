"""Programs keep writing while the leader changes: at an operator's request, at a stop, and towards the only host that writes."""

import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager, suppress

import libdqlitepy
import pytest
from support import free_address, program, wait_until
from support.harness import SLOW_TIMERS, Cluster, voters
from support.metrics import metric_value

from .hosts import Host, connect, marker, one

OFFERS = "offers the leadership"
RETURNS = "returns the leadership"
# The leader's 30 s last 6 s.
QUICK = {"network_latency_ms": 40}
WAIT = 6


@contextmanager
def writers(open_db, count=6, begin="BEGIN IMMEDIATE", inside=lambda db: None):
    """Yields a function that waits for more commits. No statement may fail, and each commit must be stored once."""
    is_done, commits, errors = threading.Event(), [], []

    def write():
        with closing(open_db()) as db:
            while not is_done.is_set():
                try:
                    db.execute(begin)
                    db.execute("INSERT INTO t VALUES (1)")
                    is_done.wait(0.02)
                    inside(db)
                    db.execute("COMMIT")
                    commits.append(1)
                except db.Error as error:
                    errors.append(error)
                    db.rollback()

    def await_commits():
        before = len(commits)
        wait_until(lambda: len(commits) >= before + count, 60)

    with closing(open_db()) as db:
        db.execute("CREATE TABLE t(a)")
        with ThreadPoolExecutor(count) as pool:
            threads = [pool.submit(write) for _ in range(count)]
            try:
                await_commits()
                yield await_commits
            finally:
                is_done.set()
        for thread in threads:
            thread.result()
        assert errors == []
        assert one(db, "SELECT count(*) FROM t") == len(commits)


def through_extension(cluster, **settings):
    path = marker(cluster.work / "app.db", cluster=cluster.list, **settings)
    return lambda: connect(path, timeout=60)


@pytest.mark.parametrize("transfers", [3, pytest.param(19, marks=pytest.mark.long)])
@pytest.mark.parametrize("way", ["extension", "session"])
def test_transfers_under_load_fail_no_transaction(steady, way, transfers):
    load = (
        writers(through_extension(steady)) if way == "extension" else writers(lambda: steady.connect(timeout=60), begin="BEGIN")
    )
    with load as await_commits:
        for _ in range(transfers):
            steady.watch("transfer", id=steady.followers()[0].id).ok()
            await_commits()


@pytest.mark.long
@pytest.mark.alone
def test_a_transfer_lets_a_queue_of_over_a_second_end(steady):
    # Each of the twelve writers holds the lock for 80 ms.
    with writers(lambda: steady.connect(timeout=60), 12, "BEGIN", lambda db: time.sleep(0.08)) as await_commits:
        steady.watch("transfer", id=steady.followers()[0].id).ok()
        await_commits()


@pytest.mark.long
@pytest.mark.alone
def test_slow_readers_that_keep_overlapping_fail_no_writer_in_a_transfer(steady):
    is_done = threading.Event()

    def read(seconds):
        while not is_done.is_set():
            with closing(steady.connect(timeout=60)) as db, suppress(libdqlitepy.OperationalError):
                db.execute("BEGIN")
                one(db, "SELECT count(*) FROM t")
                is_done.wait(seconds)

    with writers(lambda: steady.connect(timeout=60), 2) as await_commits, ThreadPoolExecutor() as pool, ExitStack() as stack:
        stack.callback(is_done.set)
        readers = [pool.submit(read, seconds) for seconds in (1.3, 1.5, 1.7, 1.9)]
        for _ in range(2):
            await_commits()
            steady.watch("transfer", id=steady.followers()[0].id).ok()
    for reader in readers:
        reader.result()


def test_an_orderly_stop_fails_no_transaction(steady):
    with writers(lambda: steady.connect(timeout=60)) as await_commits:
        steady.leader().stop()
        await_commits()


@pytest.mark.long
@pytest.mark.alone
@pytest.mark.parametrize("way", ["attached", "second connection"])
def test_planned_changes_fail_no_transaction_over_several_databases(steady, way):
    paths = {name: marker(steady.work / f"{name}.db", cluster=steady.list) for name in "bcd"}
    open_main = through_extension(steady)

    def open_db():
        db = open_main()
        for name in paths if way == "attached" else ():
            db.execute(f"ATTACH '{paths[name]}' AS {name}")
        return db

    def write_to_the_others(db):
        for name, path in paths.items():
            if way == "attached":
                db.execute(f"INSERT INTO {name}.u VALUES (1)")
            else:
                with closing(connect(path)) as other:
                    other.execute("INSERT INTO u VALUES (1)")

    for path in paths.values():
        with closing(connect(path)) as db:
            db.execute("CREATE TABLE u(a)")
    with writers(open_db, 4, "BEGIN", write_to_the_others) as await_commits:
        for _ in range(12):
            steady.watch("transfer", id=steady.followers()[0].id).ok()
            await_commits()
        steady.leader().stop()
        await_commits()


def wait_until_it_leads(node, seconds):
    # Each look asks all nodes, so the pause keeps it from loading them.
    wait_until(lambda: time.sleep(0.5) or node.cluster.find_leader() is node, seconds, f"{node} leads")


@contextmanager
def quick_leader(work):
    """Yields the founder, which leads, and a follower. The followers have slow timers, so a busy machine causes no election."""
    with Cluster(work, 3, SLOW_TIMERS) as three:
        leader, follower, _ = three.nodes
        leader.options |= QUICK
        three.start().make_leader(leader)
        yield leader, follower


@pytest.mark.alone
def test_the_leadership_follows_the_writing_host(tmp_path):
    with quick_leader(tmp_path) as (leader, follower), writers(through_extension(leader.cluster, local_node=follower.address), 2):
        wait_until_it_leads(follower, 60)
        assert OFFERS in leader.log()


@pytest.mark.long
@pytest.mark.alone
def test_it_returns_after_the_job_of_that_host(tmp_path):
    with voters(tmp_path, **QUICK) as three:
        former, host = three.settle(), three.followers()[0]
        with writers(through_extension(three, local_node=host.address), 2):
            wait_until_it_leads(host, 60)
            time.sleep(2 * WAIT)  # a wrong return would come within this time
            assert RETURNS not in host.log()
        with writers(lambda: three.connect("other", timeout=60), 2):
            wait_until_it_leads(former, 5 * WAIT)
        assert RETURNS in host.log()


@pytest.mark.long
@pytest.mark.alone
def test_it_does_not_undo_a_transfer(tmp_path):
    with voters(tmp_path, **QUICK) as three:
        former, chosen = three.settle(), three.followers()[0]
        with writers(through_extension(three, local_node=former.address), 2):
            three.watch("transfer", id=chosen.id).ok()
            time.sleep(2 * WAIT)  # a wrong offer would come within this time
            assert OFFERS not in chosen.log()


@pytest.mark.long
@pytest.mark.alone
def test_it_ends_no_long_transaction(tmp_path):
    with quick_leader(tmp_path) as (leader, follower), closing(leader.cluster.connect("other")) as slow:
        slow.execute("BEGIN IMMEDIATE")
        slow.execute("CREATE TABLE t(a)")
        with writers(through_extension(leader.cluster, local_node=follower.address), 2):
            wait_until(lambda: leader.log().count(OFFERS) == 2, 90, "a second attempt")
            slow.execute("COMMIT")


@pytest.mark.long
@pytest.mark.alone
@pytest.mark.parametrize("script", ["CREATE TABLE temp.own(a)", "ATTACH '' AS more; CREATE TABLE more.own(a)"])
def test_it_waits_for_the_end_of_a_session_with_objects_of_its_own(tmp_path, script):
    with quick_leader(tmp_path) as (leader, follower), ExitStack() as stack:
        session, harmless = leader.cluster.connect("other"), stack.enter_context(closing(leader.cluster.connect("other")))
        harmless.executescript("CREATE TABLE t(a); VACUUM; CREATE TEMP VIEW dqlitepy_calls AS SELECT 1")
        session.executescript(script)
        with writers(through_extension(leader.cluster, local_node=follower.address), 2):
            time.sleep(2 * WAIT)  # a wrong transfer would come within this time
            session.execute("INSERT INTO own VALUES (1)")
            session.close()
            wait_until_it_leads(follower, 60)


@pytest.mark.long
@pytest.mark.alone
def test_it_breaks_no_restore(tmp_path):
    with closing(connect(tmp_path / "plain.db")) as plain:
        plain.execute("CREATE TABLE t AS SELECT zeroblob(12000000)")

    def write_after_the_first_part(done, total):
        if OFFERS not in leader.log() and total / 2 < done < total:
            stack.enter_context(writers(through_extension(leader.cluster, local_node=follower.address), 2))
            wait_until(lambda: OFFERS in leader.log(), 60)

    with quick_leader(tmp_path) as (leader, follower), closing(leader.cluster.connect("other")) as db, ExitStack() as stack:
        db.restore(tmp_path / "plain.db", write_after_the_first_part)
        assert OFFERS in leader.log()
        assert one(db, "SELECT * FROM t") == bytes(12000000)


def reads_locally(open_db):
    def local_reads():
        return metric_value(libdqlitepy.metrics(), "linearizable_reads_total")

    before = local_reads()
    with closing(open_db()) as db:
        one(db, "SELECT count(*) FROM sqlite_schema")
    return local_reads() != before


@pytest.mark.long
@pytest.mark.alone
def test_it_ends_no_read_of_a_host_without_a_node(tmp_path):
    with quick_leader(tmp_path) as (leader, follower), closing(leader.cluster.connect("app")) as session:
        session.executescript("CREATE TABLE large AS SELECT zeroblob(1000000) a")
        path = marker(tmp_path / "reader.db", database="app", cluster=leader.cluster.list)
        open_db = through_extension(leader.cluster, database="app", local_node=follower.address)
        # Only a node that has answered a read keeps earlier versions, and a new follower leaves its first reads to the leader.
        wait_until(lambda: reads_locally(open_db), 60)
        with closing(connect(path)) as reader:
            with writers(open_db, 2) as await_commits:
                reader.executescript("BEGIN; SELECT count(*) FROM t")
                wait_until_it_leads(follower, 60)
                await_commits()
            assert one(reader, "SELECT a FROM large") == bytes(1000000)


@pytest.mark.long
@pytest.mark.alone
@pytest.mark.parametrize("option", ["sticky_leader", "preferred_leader"])
def test_an_option_keeps_the_leader(tmp_path, option):
    addresses = [free_address() for _ in range(3)]
    options = [{option: True, **QUICK}, SLOW_TIMERS, SLOW_TIMERS]
    with ExitStack() as stack, ThreadPoolExecutor(3) as pool:
        nodes = [libdqlitepy.Node(it, tmp_path / str(at), cluster=addresses, **options[at]) for at, it in enumerate(addresses)]
        list(pool.map(stack.enter_context, nodes))
        client = stack.enter_context(libdqlitepy.Client(addresses))
        wait_until(lambda: [member.role for member in client.cluster()] == [0] * 3, 30)
        client.transfer(nodes[0].id)
        path = marker(tmp_path / "app.db", cluster=",".join(addresses), local_node=addresses[1])
        with writers(lambda: connect(path, timeout=60), 2):
            time.sleep(2 * WAIT)  # a wrong transfer would come within this time
            assert client.leader() == addresses[0]


def test_the_option_of_markers(tmp_path):
    path = tmp_path / "app.db"
    assert program.run("marker", path, "--address", free_address(), "--dir", tmp_path / "node", "--sticky-leader").returncode == 0
    assert "sticky_leader = yes\n" in path.read_text()
    with Host(path) as host:
        assert host.sql("SELECT * FROM sqlite_schema") == []
