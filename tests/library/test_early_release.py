"""Whole and pipelined transactions run behind pending commits, and reveal nothing that may be lost (docs/internals/commit.md)."""

import errno
import itertools
import random
import sqlite3
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import ExitStack, closing, contextmanager
from ctypes import byref, c_int64, c_uint64, c_void_p, cast
from functools import partial

import libdqlitepy
import pytest
import support
from libdqlitepy import errors
from libdqlitepy._library import Handle, check, lib
from support import wire
from support.harness import Cluster
from support.releases import EARLIER, needs_earlier
from support.seeds import chosen_seed
from support.sharing import Interpreter, Raised
from support.storage import HELD_LOG, faulty_disk, stored
from support.waiting import wait_until

from .open_hosts import frozen
from .replaying import metric, proxied_node

ERROR, READ_ONLY, TOO_BIG, CONSTRAINT = 1001, 1008, 1018, 1019
SCHEMA = "CREATE TABLE t(x UNIQUE)"
# A statement that does not wait for the held disk is answered much sooner.
MOMENT = 0.15
LARGE = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT 9) SELECT i, zeroblob(30000) FROM n"
ALL_TABLES = "SELECT (SELECT sum(x) FROM t), (SELECT sum(b) FROM r), (SELECT count(*) FROM f)"
names = (f"db{number}" for number in itertools.count())


def insert(value):
    return f"INSERT INTO t VALUES ({value})"


def result_of(rows):
    values, value, rowid, count = [], c_int64(), c_int64(), c_int64()
    while lib.dqlitepy_rows_step(rows) == errors.ROW:
        check(lib.dqlitepy_rows_column_int64(rows, 0, byref(value)))
        values.append(value.value)
    check(lib.dqlitepy_rows_changes(rows, byref(rowid), byref(count), None))
    check(lib.dqlitepy_rows_close(rows))
    return values, rowid.value, count.value


def whole(db, *texts):
    """Returns each statement's first column, rowid and count, or else the error's code and position."""
    session, failed = Handle(db._open()), c_int64()
    statements, rows = (Handle * len(texts))(), (Handle * len(texts))()
    for at, text in enumerate(texts):
        check(lib.dqlitepy_session_prepare_unchecked(session, text.encode(), c_int64(-1), byref(statement := Handle())))
        statements[at] = statement
    code = lib.dqlitepy_session_run_whole(session, statements, c_uint64(len(texts)), rows, byref(failed))
    for statement in statements:
        check(lib.dqlitepy_statement_finalize(Handle(statement)))
    return (code, failed.value) if code else [result_of(Handle(it)) for it in rows]


def values(db):
    return [x for (x,) in db.execute("SELECT x FROM t ORDER BY rowid")]


class Scene:
    """A new database on a cluster whose disks can be held."""

    def __init__(self, cluster, stack):
        self.cluster, self.stack, self.name = cluster, stack, next(names)
        self.client = stack.enter_context(closing(libdqlitepy.Client(cluster.addresses)))
        self.start = stack.enter_context(ThreadPoolExecutor(8)).submit
        self.plain = self.connect()
        self.plain.execute(SCHEMA)

    def connect(self, **keys):
        db = libdqlitepy.open(self.name, cluster=self.cluster.addresses, autocommit=True, check_same_thread=False, **keys)
        return self.stack.enter_context(closing(db))

    def sessions(self):
        return [it for it in self.client.sessions().sessions if it.database == self.name]

    def await_commits(self, count):
        wait_until(lambda: sum(it.state == "committing" for it in self.sessions()) == count, what=f"{count} commits")

    def await_statement(self, sql):
        wait_until(lambda: any(it.statement == sql for it in self.sessions()), what=sql)

    @contextmanager
    def pending(self, sql="INSERT INTO t VALUES (1)"):
        (held := self.cluster.work / "held").touch()
        try:
            base = self.start(self.connect().execute, sql)
            self.await_commits(1)
            yield
            assert not base.done()
        finally:
            held.unlink()
        base.result()

    def waiting(self, call, *arguments):
        future = self.start(call, *arguments)
        assert not wait([future], MOMENT).done, future.result()
        return future


def with_held_disks(folder, modes, **options):
    return stored(folder, modes, faulty_disk(folder, HELD_LOG) | {"HELD_LOG": str(folder / "held")}, **options)


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with with_held_disks(tmp_path_factory.mktemp("early"), ["file"]) as cluster:
        yield cluster


@pytest.fixture
def scene(cluster):
    with ExitStack() as stack:
        yield Scene(cluster, stack)


@pytest.fixture
def db(scene):
    return scene.connect(pipelined_commits=True)


def test_pipelined_commits_are_pending_together(scene, monkeypatch):
    monkeypatch.setenv("DQLITEPY_PIPELINED_COMMITS", "yes")
    commits = []
    with scene.pending():
        for number in (2, 3, 4):
            db = scene.connect()
            db.execute("begin immediate")
            db.execute("SAVEPOINT s")
            assert db.execute(insert(number) + " RETURNING rowid").fetchall() == [(number,)]
            assert db.execute("UPDATE t SET x = x").rowcount == number
            commits.append(scene.start(db.execute, "COMMIT"))
            scene.await_commits(number)
        assert values(scene.plain) == [] and not any(it.done() for it in commits)
        commits.append(scene.waiting(scene.connect(pipelined_commits=False).execute, "BEGIN IMMEDIATE"))
    assert all(it.result() for it in commits) and values(scene.plain) == [1, 2, 3, 4]


@pytest.mark.parametrize(
    ("sql", "rows"),
    [
        ("SELECT x FROM t", [(1,)]),
        ("DELETE FROM t RETURNING x", [(1,)]),
        ("INSERT INTO t VALUES (5) RETURNING 1 IN t", [(1,)]),
        ("INSERT INTO t SELECT x + 1 FROM t RETURNING x", [(2,)]),
        ("INSERT INTO t VALUES (1) ON CONFLICT DO UPDATE SET x = x + 2 RETURNING x", [(3,)]),
        ("INSERT OR IGNORE INTO t VALUES (1)", []),
        ("INSERT INTO t VALUES (1)", None),
        ("INSERT OR ROLLBACK INTO t VALUES (1)", None),
        ("CREATE TABLE u(x)", []),
        ("PRAGMA user_version", [(0,)]),
    ],
)
def test_other_answers_wait_for_the_base(scene, db, sql, rows):
    with scene.pending():
        db.execute("BEGIN IMMEDIATE")
        answer = scene.waiting(lambda: cursor.fetchall() if (cursor := db.execute(sql)).description else [])
    assert isinstance(answer.exception(), libdqlitepy.IntegrityError) if rows is None else answer.result() == rows


@pytest.mark.parametrize("end", ["COMMIT", "ROLLBACK"])
def test_an_end_without_changes_releases_the_lock_and_waits(scene, db, end):
    with scene.pending():
        db.execute("BEGIN IMMEDIATE")
        second = scene.waiting(scene.connect(pipelined_commits=True).execute, "BEGIN IMMEDIATE")
        ended = scene.waiting(db.execute, end)
        second.result()
    ended.result()


def test_no_lock_is_early_behind_a_changed_schema(scene, db):
    with scene.pending("CREATE TABLE u(x)"):
        begun = scene.waiting(db.execute, "BEGIN IMMEDIATE")
    begun.result()


@pytest.mark.parametrize("base", [insert("zeroblob(400000)"), "DELETE FROM t"], ids=["many_pages", "shrunken"])
def test_no_lock_is_early_behind_many_pages_or_a_shrunken_database(scene, db, base):
    scene.plain.executescript(f"PRAGMA auto_vacuum = FULL; VACUUM; {insert('zeroblob(20000)')}")
    # Behind a small pending commit the lock is early, which shows that nothing else keeps this session from an early lock.
    with scene.pending():
        db.execute("BEGIN IMMEDIATE")
    db.execute("ROLLBACK")
    with scene.pending(base):
        begun = scene.waiting(db.execute, "BEGIN IMMEDIATE")
    begun.result()


def test_a_large_commit_waits_for_its_turn(scene, db):
    with scene.pending():
        db.execute("BEGIN IMMEDIATE")
        db.execute(insert("zeroblob(5000000)"))
        commit = scene.waiting(db.execute, "COMMIT")
        scene.await_commits(1)
    commit.result()
    assert len(values(scene.plain)) == 2


def test_a_second_session_sees_the_base(scene, db):
    with scene.pending():
        db.execute("BEGIN IMMEDIATE")
        read = scene.waiting(values, scene.plain)
    assert read.result() == [1]


@pytest.mark.parametrize("copy", ["CREATE TEMP TABLE b AS SELECT x FROM t", "INSERT INTO a SELECT x FROM t"])
def test_a_copy_into_a_temporary_table_has_the_base(scene, db, copy):
    scene.plain.execute("CREATE TEMP TABLE a(x)")
    with scene.pending():
        db.execute("BEGIN IMMEDIATE")
        copied = scene.waiting(scene.plain.execute, copy)
    copied.result()
    assert scene.plain.execute(f"SELECT x FROM {'b' if 'CREATE' in copy else 'a'}").fetchall() == [(1,)]


def test_a_second_session_on_a_follower_sees_the_base(tmp_path):
    with with_held_disks(tmp_path, ["memory"]) as cluster, ExitStack() as stack:
        address = support.free_address()
        node = stack.enter_context(libdqlitepy.Node(address, tmp_path / "own", cluster=[*cluster.addresses, address]))
        scene = Scene(cluster, stack)
        options = {"read_mode": "linearizable", "check_same_thread": False}
        reader = stack.enter_context(closing(libdqlitepy.connect(node=node, database=scene.name, **options)))
        before = metric("linearizable_reads")
        wait_until(lambda: values(reader) == [] and metric("linearizable_reads") > before, 30)
        with scene.pending():
            scene.connect(pipelined_commits=True).execute("BEGIN IMMEDIATE")
            read = scene.waiting(values, reader)
            scene.await_statement("SELECT 1")
        assert read.result() == [1]


def test_the_true_holder_is_listed_and_can_be_ended(scene, db):
    with scene.pending():
        db.execute("BEGIN IMMEDIATE")
        db.execute(insert(2))
        write = scene.start(scene.plain.execute, insert(3))
        [awaited] = wait_until(lambda: [it.waits_for for it in scene.sessions() if it.waits_for])
        assert [(it.id, it.statement) for it in scene.sessions() if it.write_lock_ms is not None] == [(awaited, None)]
        read = scene.start(values, db)
        wait_until(lambda: any(it.id == awaited and it.statement for it in scene.sessions()))
        scene.client.end_session(awaited)
        assert "ended the session" in str(read.exception())
    write.result()
    assert values(scene.plain) == [1, 3]


def test_the_idle_limit_ends_the_true_holder(scene, db):
    check(lib.dqlitepy_session_set_idle_lock_timeout(Handle(db._open()), 100))
    with scene.pending():
        db.execute("BEGIN IMMEDIATE")
        wait_until(lambda: "the limit for idle transactions ends" in scene.cluster[1].log())


@pytest.mark.parametrize("sql", ["INSERT INTO t VALUES (2)", "INSERT OR IGNORE INTO t VALUES (2)", "REPLACE INTO t VALUES (2)"])
def test_a_whole_transaction_runs_again_if_a_fence_refuses_its_base(scene, sql):
    address, other = scene.cluster[1].address, next(names)
    with wire.Wire(address).open(other) as granting, wire.Wire(address).open(scene.name) as fenced:
        granting.execute("CREATE TABLE f(holder); INSERT INTO f VALUES ('a')")
        fenced.execute(f"SELECT dqlitepy_lease_fence('{other}/2/1/0=a'); SELECT * FROM t")
        with scene.pending():
            refused = scene.start(fenced.execute, insert(2))
            scene.await_statement(insert(2))
            answer = scene.start(whole, scene.plain, "SELECT x FROM t", sql)
            scene.await_statement(sql if sql == insert(2) else "COMMIT")
            granted = scene.start(granting.execute, "UPDATE f SET holder = 'b'")
            wait_until(lambda: any(it.database == other and it.state == "committing" for it in scene.client.sessions().sessions))
        assert granted.result() and isinstance(refused.exception(), wire.Failure)
    assert answer.result() == [([1], 0, 0), ([], 2, 1)]


def test_a_frozen_holder_loses_its_early_lock(tmp_path):
    with with_held_disks(tmp_path, ["memory"], voters=1) as cluster, ExitStack() as stack:
        host, address = stack.enter_context(closing(Interpreter())), support.free_address()
        scene = Scene(cluster, stack)
        keys = {"dir": str(tmp_path / "own"), "address": address, "cluster": [*cluster.addresses, address], "voters": 1}
        host(f"c = db.open({scene.name!r}, autocommit=True, pipelined_commits=True, **{keys}); c.execute('DELETE FROM t')")
        wait_until(lambda: sum(it.role != libdqlitepy.SPARE for it in scene.client.cluster()) == 2, 30)
        scene.plain.execute("PRAGMA busy_timeout = 30000")
        with scene.pending():
            host("c.execute('BEGIN IMMEDIATE'); c.execute('INSERT INTO t(rowid, x) VALUES (9, 9)')")
            with frozen(host):
                write = scene.start(whole, scene.plain, insert(2))
                wait_until(lambda: "on its host does not answer" in cluster[1].log(), 20)
        assert write.result() == [([], 2, 1)]
        with pytest.raises(Raised, match="TransactionLostError.*another writer has committed"):
            host("c.execute('COMMIT')")
        assert values(scene.plain) == [1, 2]


@pytest.mark.parametrize("last", ["whole", "limited", "open", "error"])
def test_no_answer_rests_on_a_base_that_a_full_disk_refuses(tmp_path, last):
    (other := tmp_path / "failing").mkdir()
    failing = faulty_disk(other, (support.ROOT / "tests/support/failing_calls.c").read_text())
    variables = {
        "LD_PRELOAD": f"{faulty_disk(tmp_path, HELD_LOG)['LD_PRELOAD']} {failing['LD_PRELOAD']}",
        "HELD_LOG": str(tmp_path / "held"),
        "DQLITEPY_TEST_FAULTY_DIR": str(tmp_path),
        "DQLITEPY_TEST_WITHOUT_AIO": "",
    }
    with stored(tmp_path, ["file"], variables) as cluster, ExitStack() as stack:
        scene = Scene(cluster, stack)
        empty, db = scene.connect(pipelined_commits=True, replay=False), scene.connect(pipelined_commits=True)
        with pytest.raises(libdqlitepy.Error, match="disk may be full"), scene.pending():
            empty.execute("BEGIN IMMEDIATE")
            assert empty.execute("UPDATE t SET x = x WHERE x = 1").rowcount == 1
            commit = scene.waiting(empty.execute, "COMMIT")
            if last == "whole":
                answer = scene.waiting(whole, scene.plain, "SELECT x FROM t", insert(1))
            elif last == "limited":
                check(lib.dqlitepy_session_set_max_result(Handle(scene.plain._open()), c_uint64(500)))
                answer = scene.waiting(whole, scene.plain, "SELECT x, zeroblob(1000) FROM t", insert(1))
            else:
                db.execute("BEGIN IMMEDIATE")
                assert db.execute(insert(2)).lastrowid == 2
                answer = scene.waiting(db.execute, insert(1)) if last == "error" else None
            tmp_path.with_suffix(".fault").write_text(f"submit * {errno.ENOSPC} 0 1")
        assert isinstance(commit.exception(), libdqlitepy.Error)
        if is_whole := last in ("whole", "limited"):
            assert answer.result() == [([], 0, 0), ([], 1, 1)]
        else:
            assert isinstance((answer or scene.start(db.execute, "COMMIT")).exception(), errors.TransactionLostError)
        assert values(scene.plain) == ([1] if is_whole else [])


@pytest.mark.parametrize("first", ["SELECT 1", "SAVEPOINT sent_singly"])
def test_a_lost_lease_is_named_although_other_writers_wait(scene, first):
    """The leader then ends each attempt before its COMMIT."""
    with scene.connect().hold_lease(scene.name, seconds=60) as held:
        fenced = scene.stack.enter_context(closing(held.connect()))
    answer = scene.start(whole, fenced, first, insert(1), *5000 * ["SELECT x FROM t"])
    wait_until(lambda: scene.plain.execute("DELETE FROM t WHERE x = 2") and answer.done(), 30)
    assert answer.result() == (errors.LEASE_LOST, -1) and values(scene.plain) == []


def test_a_batch_names_its_lost_lease_too(scene):
    with scene.connect().hold_lease(scene.name, seconds=60) as held:
        fenced = scene.stack.enter_context(closing(held.connect()))
    answer = scene.start(fenced.executemany, insert("NULL"), 10_000 * [()])  # without values, each row is a request
    wait_until(lambda: scene.plain.execute("DELETE FROM t WHERE x = -1") and answer.done(), 30)
    assert isinstance(answer.exception(), errors.LeaseLostError) and values(scene.plain) == []


def test_only_the_extension_ignores_an_invalid_variable(scene, monkeypatch):
    monkeypatch.setenv("DQLITEPY_PIPELINED_COMMITS", "perhaps")
    with pytest.raises(libdqlitepy.Error, match="DQLITEPY_PIPELINED_COMMITS"):
        scene.connect()
    libdqlitepy.register_vfs()
    uri = f"file:{scene.name}?vfs=dqlitepy&cluster={scene.cluster[1].address}"
    with closing(sqlite3.connect(uri, uri=True, isolation_level=None)) as other:
        other.execute(insert(1))
        # Django's leases get their session in this way.
        [(answer,)] = other.execute(f"PRAGMA dqlitepy_session = '{cast(lib.dqlitepy_session_close, c_void_p).value}'")
        code, _, session = answer.partition(" ")
        assert code == "0", answer
        check(lib.dqlitepy_session_close(Handle(int(session))))
    assert values(scene.plain) == [1]


def test_the_extension_sees_no_pending_commit_of_an_early_transaction(scene, db, monkeypatch):
    monkeypatch.setenv("DQLITEPY_PIPELINED_COMMITS", "yes")
    libdqlitepy.register_vfs()
    uri = f"file:{scene.name}?vfs=dqlitepy&cluster={scene.cluster[1].address}"
    with closing(sqlite3.connect(uri, uri=True, timeout=30, isolation_level=None, check_same_thread=False)) as other:
        with scene.pending():
            db.execute("BEGIN IMMEDIATE")
            db.execute(insert(2))
            assert values(other) == []
            scene.start(db.execute, "COMMIT")
            scene.start(whole, scene.plain, insert(3))
            wait_until(lambda: sum(it.statement == "COMMIT" for it in scene.sessions()) == 2)
            assert values(other) == []
            begun = scene.waiting(other.execute, "BEGIN IMMEDIATE")
        assert begun.result() and values(other) == [1, 2, 3]


@pytest.mark.parametrize(("first", "words"), [("SELECT 1", "not known"), ("SAVEPOINT sent_singly", "`timeout`")])
def test_a_whole_transaction_ends_at_its_timeout(scene, first, words):
    """The leader has to notice the closed connection behind the unread COMMIT."""
    endless = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n) SELECT count(*) FROM n"
    with pytest.raises(libdqlitepy.Error, match=words):
        scene.connect(timeout=1).run_whole([first, insert(1), endless])
    scene.plain.execute(insert(2))
    assert values(scene.plain) == [2]


@pytest.mark.parametrize("restriction", [0, 1])
@pytest.mark.parametrize("is_whole", [True, False])
def test_a_statement_that_rolls_back_leaves_no_snapshot(scene, db, is_whole, restriction):
    """SQLite itself keeps its snapshot after a write to an R*Tree."""
    if restriction:
        check(lib.dqlitepy_session_restrict(Handle(db._open()), restriction))
    db.execute("CREATE VIRTUAL TABLE r USING rtree(id, a, b)")
    db.execute("CREATE TRIGGER g AFTER INSERT ON t BEGIN INSERT INTO r VALUES (NULL, 1, 2); END")
    stored_values = []
    for conflict, ending in itertools.product(["ROLLBACK", "ABORT"], ["", "RETURNING x"]):
        sql, number = f"INSERT OR {conflict} INTO t VALUES (-1), (-1) {ending}", len(stored_values)
        with scene.pending(insert(number)):
            failed = scene.waiting(db.run_whole, [sql]) if is_whole else scene.waiting(db.execute, sql)
        assert "UNIQUE constraint failed" in str(failed.exception())
        scene.plain.execute(insert(number + 1))
        stored_values += [number, number + 1]
        assert values(db) == stored_values


def random_statement(dice):
    n = dice.randrange(8)
    return dice.choice(
        [
            insert(n),
            f"INSERT OR ROLLBACK INTO t VALUES ({n}) RETURNING rowid",
            f"DELETE FROM t WHERE x = {n}",
            f"REPLACE INTO r VALUES ({n}, 0, {dice.randrange(9)})",
            f"INSERT INTO f VALUES ('w{n}')",
            f"DELETE FROM f WHERE f MATCH 'w{n}'",
            ALL_TABLES,
        ]
    )


def test_random_whole_transactions_give_the_results_of_sqlite(scene):
    def results(cursors):
        try:
            return [it.fetchall() if it.description else it.rowcount for it in cursors()]
        except (sqlite3.IntegrityError, libdqlitepy.IntegrityError):
            return None

    dice, sessions = random.Random(chosen_seed(1)), [scene.plain, scene.connect()]
    model = scene.stack.enter_context(closing(sqlite3.connect(":memory:")))
    model.execute(SCHEMA)
    for db in (model, scene.plain):
        db.executescript("CREATE VIRTUAL TABLE r USING rtree(id, a, b); CREATE VIRTUAL TABLE f USING fts5(x)")
    for _ in range(300):
        texts = [random_statement(dice) for _ in range(dice.randrange(1, 5))]
        expected = results(partial(map, model.execute, texts))
        (model.commit if expected else model.rollback)()
        assert results(partial(dice.choice(sessions).run_whole, texts)) == expected, texts


def test_a_result_at_the_size_limit_is_refused_only_without_a_commit(scene):
    """SQL over HTTP has this limit, and runs a refused batch again."""
    check(lib.dqlitepy_session_set_max_result(Handle(scene.plain._open()), c_uint64(65536)))
    sizes = range(65360, 65560, 8)
    kept = [it for it in sizes if whole(scene.plain, insert(it), f"SELECT 1, zeroblob({it})") != (TOO_BIG, 1)]
    assert values(scene.plain) == kept and 0 < len(kept) < len(sizes)


def test_too_large_a_result_is_named_beside_a_temporary_table(scene):
    scene.plain.execute("CREATE TEMP TABLE own(x)")
    check(lib.dqlitepy_session_set_max_result(Handle(scene.plain._open()), c_uint64(500)))
    assert whole(scene.plain, insert(1), "SELECT zeroblob(1000)") == (TOO_BIG, 1)


def check_all_or_none(db, first):
    assert whole(db, first, insert(1), insert(1), insert(2)) == (CONSTRAINT, 2)
    assert whole(db, first, insert(1), "INSERT OR ROLLBACK INTO t VALUES (1)", insert(2) + " RETURNING x") == (CONSTRAINT, 2)
    assert whole(db, first, insert(1), "INSERT OR FAIL INTO t VALUES (3), (1) RETURNING x") == (CONSTRAINT, 2)
    assert whole(db, first, insert(1), "SELECT y FROM t") == (ERROR, 2)
    assert whole(db, first, insert(1), "END") == (errors.MISUSE, 2)
    db.execute("CREATE TABLE child(x REFERENCES t(x) DEFERRABLE INITIALLY DEFERRED)")
    assert whole(db, first, insert(1), "INSERT INTO child VALUES (7)") == (CONSTRAINT, -1)
    for limit, query in [(100, "SELECT 1, zeroblob(200)"), (100_000, LARGE)]:
        check(lib.dqlitepy_session_set_max_result(Handle(db._open()), c_uint64(limit)))
        assert whole(db, first, insert(1), query) == (TOO_BIG, 2)
    assert values(db) == whole(db) == [] and not db.in_transaction
    assert whole(db, first, insert(5) + " RETURNING x")[1] == ([5], 1, 1)


@pytest.mark.parametrize("first", ["SELECT 1", "SAVEPOINT sent_singly"])
def test_a_whole_transaction_is_all_or_none(scene, first):
    check_all_or_none(scene.plain, first)


@pytest.mark.long
@needs_earlier
def test_a_leader_of_an_earlier_release_is_only_slower(tmp_path):
    with Cluster(tmp_path, 1, listed=False) as cluster, ExitStack() as stack:
        cluster[1].library = EARLIER
        cluster[1].start()
        check_all_or_none(Scene(cluster, stack).connect(pipelined_commits=True), "SELECT 1")


def test_a_long_list_is_still_one_transaction(scene):
    texts = [insert(f"'{number:0{100_000 if number == 0 else 2000}}'") for number in range(80)]
    assert whole(scene.plain, *texts, texts[1]) == (CONSTRAINT, 80)
    assert whole(scene.plain, *texts) == [([], number + 1, 1) for number in range(80)]


def test_a_reader_may_send_only_reads(scene):
    check(lib.dqlitepy_session_restrict(Handle(scene.plain._open()), 2))
    assert whole(scene.plain, "SELECT count(*) FROM t") == [([0], 0, 0)]
    assert whole(scene.plain, "SELECT 1", insert(1)) == (READ_ONLY, 1)


@pytest.mark.parametrize("last", ["SELECT 1", LARGE, "SAVEPOINT sent_singly"], ids=["small", "large", "singly"])
def test_any_answer_of_a_whole_transaction_may_be_lost(tmp_path, last):
    with proxied_node(tmp_path) as node, closing(libdqlitepy.connect(addresses=node.proxy.address, autocommit=True)) as db:
        db.execute(SCHEMA)
        for passing in range(10):
            node.proxy.countdowns = [passing]
            added, found, _ = whole(db, insert("random()") + " RETURNING x", "SELECT x FROM t ORDER BY rowid", last)
            node.proxy.countdowns = []
            assert added == (values(db)[-1:], passing + 1, 1) and found[0] == values(db)


def test_the_results_of_a_commit_come_from_its_receipt(tmp_path):
    def without_lost_rows(server):
        answer = server.response()
        if answer[0] == wire.ROWS and b"lost" in answer[2]:
            node.proxy.lose("answer", "COMMIT")
        else:
            yield answer

    with proxied_node(tmp_path) as node, closing(libdqlitepy.connect(addresses=node.proxy.address, autocommit=True)) as db:
        db.execute(SCHEMA)
        node.proxy.answers, resolved = without_lost_rows, metric("resolved_writes")
        assert whole(db, insert("random()"), "SELECT x AS lost FROM t") == [([], 1, 1), (values(db), 0, 0)]
        assert metric("resolved_writes") == resolved + 1
