"""transaction() and run_transaction() of libdqlitepy.sqlite3 commit all or nothing, and at most once."""

import sqlite3 as standard
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, nullcontext, suppress

import libdqlitepy
import pytest
import support
from libdqlitepy import sqlite3
from support.proxy import Proxy

from .hosts import marker, one

MODES = [{}, {"isolation_level": None}, *([{"autocommit": True}, {"autocommit": False}] * (sys.version_info >= (3, 12)))]
in_each_mode = pytest.mark.parametrize("mode", MODES, ids=str)


def add(db, value):
    db.execute("INSERT INTO t VALUES (?)", [value])


def values(db):
    return [value for (value,) in db.execute("SELECT a FROM t")]


@pytest.fixture
def other(path):
    db = sqlite3.connect(path, timeout=0, isolation_level=None)
    db.execute("CREATE TABLE t(a UNIQUE)")
    return db


@in_each_mode
def test_a_block_locks_and_commits_and_a_nested_one_is_a_savepoint(path, other, mode):
    db = sqlite3.connect(path, **mode)
    was_open = db.in_transaction
    with db.transaction() as tx:
        with pytest.raises(sqlite3.OperationalError, match="locked"):
            add(other, 0)
        add(tx, 1)
        with pytest.raises(KeyError), tx.transaction():
            add(tx, 2)
            raise KeyError
        tx.run_transaction(lambda it: add(it, 3))
        assert values(other) == []
    with pytest.raises(KeyboardInterrupt), db.transaction():
        db.execute("DROP TABLE t")
        raise KeyboardInterrupt
    add(other, 4)
    assert values(other) == [1, 3, 4] and db.in_transaction == was_open


@in_each_mode
@pytest.mark.parametrize("change", ["INSERT INTO t VALUES (1)", "DROP TABLE t; CREATE TABLE t AS SELECT 1 AS a"])
def test_a_block_leaves_an_open_transaction_alone(path, other, mode, change):
    db = sqlite3.connect(path, **mode)
    if not db.in_transaction:
        db.execute("BEGIN")
    for statement in change.split(";"):
        db.execute(statement)
    with pytest.raises(sqlite3.ProgrammingError, match="a transaction is open"):
        db.run_transaction(values)
    assert (values(db), values(other)) == ([1], [])


def leave(db):
    with db:
        pass


@pytest.mark.parametrize(
    "commit",
    [
        sqlite3.Connection.commit,
        leave,
        lambda db: db.execute("/* done */ commit"),
        lambda db: db.cursor().execute(";END TRANSACTION"),
        lambda db: db.executescript("SELECT 1"),
        lambda db: setattr(db, "isolation_level", None),
        lambda db: standard.Cursor(db).execute("COMMIT"),
        lambda db: standard.Cursor(db).executescript("SELECT 1"),
        standard.Connection.commit,
        *[lambda db: setattr(db, "autocommit", True)] * (sys.version_info >= (3, 12)),
    ],
)
def test_a_block_cannot_be_committed_in_part(path, other, commit):
    db = sqlite3.connect(path)
    with pytest.raises(sqlite3.DatabaseError, match="would commit a part"), db.transaction():
        add(db, 1)
        commit(db)
    assert values(other) == []
    with db:
        add(db, 2)
    assert values(other) == [2]


@in_each_mode
def test_a_block_fails_although_it_has_caught_the_refusal_and_begun_again(path, other, mode):
    with pytest.raises(sqlite3.OperationalError, match="has ended"), sqlite3.connect(path, **mode).transaction() as tx:
        add(tx, 1)
        with suppress(sqlite3.OperationalError):
            standard.Cursor(tx).execute("COMMIT")
        standard.Cursor(tx).execute("BEGIN")
        add(tx, 2)
    assert values(other) == []


@pytest.mark.parametrize("tables", [["second.t"], ["main.t", "second.t"]], ids=str)
@pytest.mark.parametrize("attached", ["before", "inside", "to :memory:"])
def test_a_block_covers_attached_databases(node, path, other, tmp_path, attached, tables):
    second = marker(tmp_path / "second.db", database=f"{tmp_path.name}-second", **node)
    sqlite3.connect(second).execute("CREATE TABLE t(a)")
    db = sqlite3.connect(":memory:" if attached == "to :memory:" else path)
    db.execute("CREATE TABLE IF NOT EXISTS t(a)")

    def write(value):
        for table in tables:
            db.execute(f"INSERT INTO {table} VALUES (?)", [value])

    if attached != "inside":
        db.execute("ATTACH ? AS second", [str(second)])
    with pytest.raises(sqlite3.OperationalError, match="would commit a part"), db.transaction():
        if attached == "inside":
            db.execute("ATTACH ? AS second", [str(second)])
        write(1)
        standard.Cursor(db).execute("COMMIT")
    with db.transaction():
        write(2)
    assert (values(db), values(sqlite3.connect(second))) == ([2] * (len(tables) - 1), [2])


def test_the_refusal_belongs_to_one_connection_and_ends_with_it(path, other):
    for value in range(5):
        with closing(sqlite3.connect(path)) as db:
            assert one(db, "PRAGMA dqlitepy_block") == "0"
            with pytest.raises(sqlite3.OperationalError, match="takes 0 or 1"):
                db.execute("PRAGMA dqlitepy_block = 2")
            assert one(db, "PRAGMA dqlitepy_block = 1") == "1"
            add(other, value)


@in_each_mode
@pytest.mark.parametrize("script", ["SELECT 1; COMMIT", "ROLLBACK; INSERT INTO t VALUES (2)"])
def test_a_script_cannot_end_a_block(path, other, mode, script):
    db = sqlite3.connect(path, **mode)
    with pytest.raises(sqlite3.OperationalError, match="would commit a part"), db.transaction():
        add(db, 1)
        db.executescript(script)
    assert values(other) == []


def fail_inside(db):
    with pytest.raises(KeyError), db:
        raise KeyError


@in_each_mode
@pytest.mark.parametrize("roll_back", [sqlite3.Connection.rollback, fail_inside])
def test_a_block_is_not_committed_after_its_own_rollback(path, other, mode, roll_back):
    with pytest.raises(sqlite3.OperationalError, match="has ended"), sqlite3.connect(path, **mode).transaction() as tx:
        add(tx, 1)
        roll_back(tx)
    assert values(other) == []


@in_each_mode
@pytest.mark.parametrize("roll_back", [sqlite3.Connection.rollback, fail_inside])
def test_a_block_is_not_committed_after_its_own_rollback_has_failed(path, other, mode, roll_back):
    with pytest.raises(sqlite3.ProgrammingError, match="closed"), sqlite3.connect(path, **mode).transaction() as tx:
        add(tx, 1)
        cursor = tx.execute("VALUES (1), (2), (3)")
        tx.interrupt()
        with suppress(sqlite3.Error):
            roll_back(tx)
        del cursor
    assert values(other) == []


@in_each_mode
def test_a_write_that_outlasts_a_failed_block_is_not_committed(path, other, mode):
    """Outside a transaction, SQLite commits a statement when its last row has been read."""
    db = sqlite3.connect(path, **mode)
    with pytest.raises(sqlite3.OperationalError, match="has ended"), db.transaction():
        db.execute("ROLLBACK")
        cursor = standard.Cursor(db).execute("WITH n(i) AS (VALUES (1), (2), (3)) INSERT INTO t SELECT i FROM n RETURNING a")
    with suppress(sqlite3.OperationalError):
        cursor.fetchall()
    db.commit()
    assert values(other) == []


@in_each_mode
def test_executemany_stores_nothing_if_its_iterator_has_ended_the_transaction(path, other, mode):
    def sets(tx):
        yield [1]
        with pytest.raises(sqlite3.IntegrityError):
            tx.execute("INSERT OR ROLLBACK INTO t VALUES (1)")
        yield [2]

    with pytest.raises(sqlite3.OperationalError, match="has ended"), sqlite3.connect(path, **mode).transaction() as tx:
        tx.executemany("INSERT INTO t VALUES (?)", sets(tx))
    assert values(other) == []


@pytest.mark.skipif(sys.version_info < (3, 11), reason="needs Python 3.11, for blobopen")
def test_a_blob_is_written_only_with_its_transaction(path, other):
    def write(tx, data):
        with tx.blobopen("files", "data", 1) as blob:
            blob.write(data)

    other.executescript("CREATE TABLE files AS SELECT zeroblob(1) AS data; INSERT INTO t VALUES (1)")
    db = sqlite3.connect(path)
    db.run_transaction(lambda tx: write(tx, b"a"))
    with pytest.raises(sqlite3.OperationalError, match="has ended"), db.transaction():
        with pytest.raises(sqlite3.IntegrityError):
            db.execute("INSERT OR ROLLBACK INTO t VALUES (1)")
        write(db, b"b")
    assert one(other, "SELECT data FROM files") == b"a"


REST = "WITH n(i) AS (VALUES (2)) INSERT INTO t SELECT i FROM n"


def restore(db):
    with closing(standard.connect(":memory:")) as source:
        source.execute("CREATE TABLE t AS SELECT 2 AS a")
        source.backup(db)


@in_each_mode
@pytest.mark.parametrize("is_nested", [False, True])
@pytest.mark.parametrize(
    "go_on",
    [
        lambda tx: add(tx, 2),
        lambda tx: tx.execute(REST),
        lambda tx: tx.cursor().execute(REST),
        lambda tx: standard.Cursor(tx).execute(REST),
        restore,
        lambda tx: tx.executemany(REST, [()]),
        lambda tx: tx.executescript(REST),
        lambda tx: tx.run_transaction(lambda it: add(it, 2)),
    ],
)
def test_the_rest_of_a_transaction_is_not_committed_after_sqlite_has_rolled_it_back(path, other, mode, is_nested, go_on):
    def fail(tx):
        tx.execute("INSERT OR ROLLBACK INTO t VALUES (1)")

    with pytest.raises(sqlite3.OperationalError, match="has ended"), sqlite3.connect(path, **mode).transaction() as tx:
        add(tx, 1)
        with pytest.raises(sqlite3.IntegrityError):
            tx.run_transaction(fail) if is_nested else fail(tx)
        go_on(tx)
    add(other, 3)
    assert values(other) == [3]


@in_each_mode
@pytest.mark.parametrize("is_nested", [False, True])
def test_a_block_whose_rollback_is_interrupted_cannot_be_committed(path, other, mode, is_nested):
    """After interrupt(), SQLite refuses every statement until the last cursor with unread rows has ended."""
    db, cursors = sqlite3.connect(path, **mode), []

    def interrupted(tx):
        add(tx, 1)
        cursors.append(tx.execute("VALUES (1), (2), (3)"))
        tx.interrupt()
        tx.execute("SELECT 2")

    with pytest.raises(sqlite3.ProgrammingError, match="closed"), db.transaction() if is_nested else nullcontext():
        with pytest.raises(sqlite3.OperationalError, match="interrupted"):
            db.run_transaction(interrupted)
        cursors.clear()
        if not is_nested:
            db.execute("COMMIT")
    other.execute("PRAGMA busy_timeout = 10000")
    add(other, 2)
    assert values(other) == [2]


def test_a_refused_commit_releases_the_lock(path, other):
    db = sqlite3.connect(path)
    db.executescript("PRAGMA foreign_keys = ON; CREATE TABLE child(a REFERENCES t(a) DEFERRABLE INITIALLY DEFERRED)")
    with pytest.raises(sqlite3.IntegrityError):
        db.run_transaction(lambda tx: tx.execute("INSERT INTO child VALUES (1)"))
    add(other, 1)
    assert not db.in_transaction


def test_another_thread_does_not_join_a_block(path, other):
    db = sqlite3.connect(path, check_same_thread=False)
    with ThreadPoolExecutor(1) as pool, db.transaction():
        add(db, 1)
        with pytest.raises(sqlite3.ProgrammingError, match="another thread"):
            pool.submit(db.run_transaction, values).result()
    assert values(other) == [1]


async def coroutine(db):
    add(db, 1)


def generator(db):
    yield add(db, 1)


async def asynchronous_generator(db):
    yield add(db, 1)


@pytest.mark.parametrize("function", [coroutine, generator, asynchronous_generator])
def test_functions_that_would_run_later_are_refused(path, other, function):
    db = sqlite3.connect(path)
    for call in (lambda: db.run_transaction(lambda tx: add(tx, 2) or function(tx)), lambda: db.transaction()(function)(db)):
        with pytest.raises(TypeError, match="coroutine|generator"):
            call()
    assert values(other) == [] and not db.in_transaction


def test_stop_iteration_passes(path):
    with pytest.raises(StopIteration):
        sqlite3.connect(path).run_transaction(lambda tx: next(tx.execute("SELECT 1 WHERE 0")))


class Leader:
    """A node behind a proxy, with a table t and a session."""

    def __init__(self, folder):
        self.address, bound = support.free_address(), support.free_address()
        self.proxy = Proxy(self.address, bound)
        self.node = support.start_node(self.address, folder, settings={"bind": bound})
        self.session = libdqlitepy.connect(addresses=[self.address], database="app", autocommit=True)
        self.session.execute("CREATE TABLE t(a)")

    def connect(self, **keys):
        return sqlite3.connect("app", cluster=self.address, **keys)

    def change(self):
        """Ends the write lock, and lets another writer come first."""
        self.node.stop()
        self.node.start()
        self.session.execute("UPDATE t SET a = a || '!' WHERE a GLOB 'far*'")
        add(self.session, "other")

    def close(self):
        for part in (self.session, self.node, self.proxy):
            part.close()


@pytest.fixture
def leader(tmp_path):
    with closing(Leader(tmp_path)) as leader:
        yield leader


@in_each_mode
def test_a_lost_commit_is_repeated_on_the_new_data(leader, mode):
    seen = []

    def work(tx):
        # A cursor with unread rows must not keep the next attempt on the old data.
        cursor = tx.execute("SELECT count(*) FROM t, (VALUES (1)) UNION ALL VALUES (0), (0)")
        seen.append(cursor.fetchone()[0])
        add(tx, seen[-1])
        if len(seen) == 1:
            leader.change()
        return len(seen)

    assert leader.connect(**mode).run_transaction(work) == 2
    assert (seen, values(leader.session)) == ([0, 1], ["other", 1])


@pytest.mark.parametrize("commits_first", [False, True])
def test_a_lost_read_is_repeated_unless_the_function_has_tried_to_commit(leader, commits_first):
    leader.session.execute("CREATE TABLE log(a)")
    add(leader.session, "far")
    calls = []

    def work(tx):
        calls.append(tx.execute("INSERT INTO log VALUES (1)").rowcount)
        if commits_first:
            tx.cursor(standard.Cursor).execute("COMMIT")
        if len(calls) == 1:
            leader.change()
        return values(tx)

    if commits_first:
        with pytest.raises(sqlite3.OperationalError, match="would commit a part"):
            leader.connect().run_transaction(work)
    else:
        assert leader.connect().run_transaction(work) == ["far!", "other"]
    assert (len(calls), one(leader.session, "SELECT count(*) FROM log")) == ((1, 0) if commits_first else (2, 1))


@pytest.mark.parametrize("lost", ["request", "answer"])
def test_an_unknown_outcome_is_not_repeated(leader, lost):
    db, calls = leader.connect(timeout_ms=3000), []

    def work(tx):
        calls.append(add(tx, "only once"))
        leader.proxy.lose(lost, "only once", leader.node.stop)

    with pytest.raises(sqlite3.OperationalError, match="not known whether") as caught:
        db.run_transaction(work, timeout=600)
    assert getattr(caught.value, "sqlite_errorname", "SQLITE_IOERR_FSYNC") == "SQLITE_IOERR_FSYNC"
    leader.node.start()
    assert (len(calls), values(leader.session)) == (1, ["only once"] * (lost == "answer"))


@pytest.mark.parametrize("obstacle", ["timeout", "interrupt", "attached", "outer block"])
def test_a_lost_transaction_is_not_always_repeated(leader, obstacle):
    db, calls = leader.connect(), []

    def work(tx):
        calls.append(add(tx, 1))
        leader.change()
        if obstacle == "interrupt":
            tx.interrupt()

    if obstacle == "attached":
        db.execute("ATTACH ':memory:' AS second")
    with pytest.raises(sqlite3.OperationalError, match="nothing was committed"):
        with db.transaction() if obstacle == "outer block" else nullcontext():
            db.run_transaction(work, timeout=0 if obstacle == "timeout" else 600)
    assert (len(calls), values(leader.session)) == (1, ["other"])


def test_a_killed_leader_costs_a_repetition(three):
    db, other = (sqlite3.connect("app", cluster=three.list) for _ in range(2))
    db.execute("CREATE TABLE t AS SELECT 0 AS a")
    seen = []

    def increase(tx):
        (value,) = values(tx)
        tx.execute("UPDATE t SET a = ?", [value + 1])
        if tx is db:
            seen.append(value)
            if len(seen) == 1:
                three.leader().kill()
                other.run_transaction(increase)

    db.run_transaction(increase, timeout=600)
    assert (seen, values(other)) == ([0, 1], [2])
