"""Resets, saved states and the call that runs any statement (docs/using/bindings.md)."""

import asyncio
import ctypes
import importlib
import itertools
from contextlib import closing

import libdqlitepy
import pytest
from libdqlitepy import OutcomeUnknownError, TransactionLostError, errors
from libdqlitepy._library import Handle, check, lib
from support import godqlite, wait_until, wire
from support.metrics import metric_value

from .pooling import changes, open_pooled, read, run, started, three_nodes, watched_node

aio = importlib.import_module("libdqlitepy.aio")
names = (f"pool{number}.db" for number in itertools.count())
COUNTERS = "SELECT last_insert_rowid(), changes(), total_changes()"
INSERT = "INSERT INTO t VALUES (1)"
MANY = "WITH RECURSIVE s(n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM s WHERE n < 10) INSERT INTO t SELECT n FROM s"


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    with watched_node(tmp_path_factory.mktemp("node")) as node:
        yield node


@pytest.fixture
def db(node):
    with closing(open_pooled(None, next(names), addresses=[node.address])) as db:
        db.execute("CREATE TABLE t(a)")
        yield db
    assert node.proxy.fault is None, "the fault did not happen"


def failure(call, *arguments):
    with pytest.raises(libdqlitepy.Error) as raised:
        call(*arguments)
    return raised.value.code


@pytest.mark.parametrize(("sql", "kind"), [(INSERT, wire.EXEC), (f"{INSERT} RETURNING a", wire.QUERY)])
def test_a_write_and_its_reset_take_one_request(node, db, sql, kind):
    db.restrict("own_database")
    run(db, sql)
    node.proxy.seen.clear()
    for rowid in range(2, 7):
        db.reset()
        assert run(db, sql)[1:] == (1, rowid) and db.state().has_counters
    # Other requests depend on the time: a session renews its writer's id, and looks for the successor of a slow leader.
    assert [seen for seen in node.proxy.seen if wire.OPEN <= seen <= wire.QUERY_SQL] == [kind] * 5


@pytest.mark.parametrize("lost", ["request", "answer"])
@pytest.mark.parametrize("returning", ["", " RETURNING a"])
def test_the_first_write_after_a_reset_is_applied_once(node, db, lost, returning):
    sql = "INSERT INTO t VALUES (last_insert_rowid())" + returning
    run(db, sql)
    db.reset()
    node.proxy.lose(lost, "INSERT")
    assert run(db, sql) == ([(0,)] if returning else [], 1, 2)
    assert run(db, "SELECT a FROM t")[0] == [(0,), (0,)]


def test_a_replay_repeats_a_counted_write(node, db):
    run(db, INSERT)
    db.reset()
    run(db, "BEGIN")
    assert run(db, f"{MANY} RETURNING zeroblob(40000)")[1:] == (10, 11)
    node.proxy.lose("answer", "total_changes")
    assert run(db, COUNTERS)[0] == [(11, 10, 10)]


def test_a_follower_reads_without_the_leader_or_a_new_connection(tmp_path):
    with three_nodes(tmp_path) as (nodes, client), closing(open_pooled(nodes[1], "a.db")) as db:

        def local_reads():
            return metric_value(libdqlitepy.metrics(), "node_linearizable_reads_total", address=nodes[1].address)

        def connections():
            return metric_value(libdqlitepy.metrics(), "node_connections_total", address=nodes[1].address)

        def sessions():
            return {it.id: it.member for it in client.sessions().sessions if it.database == "a.db"}

        db.restrict("own_database")
        db.executescript(f"CREATE TABLE t(a); {INSERT}")
        # A copy that is slow to catch up leaves its reads to the leader.
        wait_until(lambda: run(db, "SELECT a FROM t") and local_reads())
        before, reads = sessions(), local_reads()
        # Any request to the leader would now need a new session.
        (on_leader,) = (number for number, member in before.items() if member == nodes[0].address)
        client.end_session(on_leader)
        opened = connections()
        for number in range(5):
            db.reset()
            assert run(db, f"SELECT a + {number} FROM t") == ([(1 + number,)], 0, None) and db.state().saved == ""
        assert local_reads() == reads + 5
        assert connections() == opened >= 2
        # Each user of the copy's connection has another id.
        assert list(sessions().values()) == [nodes[1].address] and not sessions().keys() & before.keys()


def test_the_next_user_cannot_read_the_cached_statements(db):
    listing = "SELECT count(*) FROM sqlite_stmt WHERE sql LIKE '%sec' || 'ret%'"
    run(db, "SELECT 'secret'")
    assert run(db, listing)[0] == [(1,)]
    db.reset()
    with pytest.raises(libdqlitepy.Error, match="no such table"):
        run(db, listing)


def test_a_fence_stays_only_if_a_call_has_set_it(node, db):
    run(db, "SELECT dqlitepy_lease_fence('absent.db/2/1/0=a')")
    assert failure(run, db, INSERT) == errors.LEASE_LOST
    db.reset()
    run(db, INSERT)
    with closing(libdqlitepy.connect(node, "holder.db")) as holder, holder.hold_lease("job", seconds=600) as lease:
        check(lib.dqlitepy_session_set_lease(db._session, lease._handle))
        run(db, INSERT)
    db.reset()
    assert failure(run, db, INSERT) == errors.LEASE_LOST


def test_the_settings_of_calls_stay(node, db):
    db.restrict("read_only")
    check(lib.dqlitepy_session_set_busy_timeout(Handle(db._session), 1234))
    db.executescript("PRAGMA busy_timeout = 1; EXPLAIN PRAGMA dqlitepy_column_info = 0")
    db.reset()
    node.proxy.seen.clear()
    assert run(db, "PRAGMA busy_timeout")[0] == [(1234,)] and wire.OPEN not in node.proxy.seen
    with started(db, "SELECT a FROM t") as rows:
        assert libdqlitepy._columns.column_of(lib.dqlitepy_rows_column_info, rows, 0).table == "t"
    db.resume("1 0 0 -1;PRAGMA query_only = 0")
    assert [failure(run, db, INSERT) for _ in range(2)] == [errors.SETTINGS_LOST, errors.SQL + 8]


def test_a_saved_state_keeps_its_format(db):
    db.executescript("PRAGMA foreign_keys = OFF; PRAGMA busy_timeout = 5")
    run(db, f"{INSERT} RETURNING a")
    state = db.state()
    assert state == (False, False, True, True, False, "1 112 1 5;PRAGMA foreign_keys = OFF")
    db.resume(state.saved)
    assert db.state() == state
    assert [failure(run, db, COUNTERS) for _ in range(2)] == [errors.SETTINGS_LOST] * 2
    assert run(db, COUNTERS)[0] == [(1, 0, 0)]


@pytest.mark.parametrize("sql", ["CREATE TABLE 'temp'.u(a)", "ATTACH '' AS b", f"PRAGMA {' ' * 3000} query_only = 1"], ids=len)
def test_state_that_cannot_be_saved_is_reported_once(db, sql):
    run(db, sql)
    assert db.state().has_temporary_state
    db.resume(db.state().saved)
    assert failure(run, db, INSERT) == errors.SETTINGS_LOST
    run(db, INSERT)


def test_an_outdated_state_does_not_deny_a_commit(db):
    db.executescript(f"BEGIN; {INSERT}")
    saved = db.state().saved
    run(db, "COMMIT")
    db.resume(saved)
    with pytest.raises(TransactionLostError, match="unless an earlier COMMIT"):
        run(db, "COMMIT")


def test_a_connection_that_pins_the_leader_is_replaced(node, db):
    db._prepare("ATTACH '' AS b")
    db.reset()
    node.proxy.seen.clear()
    run(db, INSERT)
    assert wire.OPEN in node.proxy.seen


def test_data_version_shows_the_commits_of_other_users(db):
    versions = set()
    for _ in range(3):
        db.reset()
        assert (rows := run(db, "PRAGMA data_version")[0]) == run(db, "PRAGMA data_version")[0]
        versions.update(rows)
        db.reset()
        run(db, INSERT)
    assert len(versions) == 3


def test_a_malformed_state_changes_nothing(db):
    run(db, "BEGIN")
    statements = ["DROP TABLE t", "PRAGMA user_version = 1", "PRAGMA cache_size = 1; DELETE FROM t", " " * 3000]
    for saved in ["x", "2 0 0 -1", "1 512 0 -1", "1 0 0", "1 0 0 9999999999", *(f"1 0 0 -1;{sql}" for sql in statements)]:
        assert failure(db.resume, saved) == errors.INVALID
    run(db, "COMMIT")


@pytest.mark.parametrize(("saved", "error"), [("1 1 0 -1", TransactionLostError), ("1 3 0 -1", OutcomeUnknownError)])
def test_only_rollback_ends_a_lost_transaction(db, saved, error):
    db.resume(saved)
    for sql in [INSERT, "COMMIT", INSERT, "SELECT 1", "BEGIN", "BEGIN READ ONLY", "RELEASE a", "ROLLBACK TO a", INSERT]:
        with pytest.raises(error):
            run(db, sql)
        assert db.state().saved == saved
    assert db.describe("ROLLBACK").columns == []
    assert run(db, "ROLLBACK") == ([], 0, None)
    assert run(db, INSERT) == ([], 1, 1)


def test_changes_prove_a_write_whose_rows_are_too_large(db):
    check(lib.dqlitepy_session_set_max_result(Handle(db._session), ctypes.c_uint64(100_000)))
    with started(db, f"{MANY} RETURNING zeroblob(40000)") as rows:
        assert failure(changes, rows) == errors.MISUSE
        assert failure(read, rows) == errors.UNKNOWN
        assert changes(rows) == (10, 10)
    assert run(db, "SELECT count(*) FROM t")[0] == [(10,)]
    with started(db, f"{MANY} RETURNING zeroblob(40000 * a - 20000)") as rows:
        assert failure(read, rows) == failure(changes, rows) == errors.UNKNOWN


def test_a_write_that_fails_after_its_rows_has_no_changes(db):
    db.executescript("DROP TABLE t; CREATE TABLE p(a PRIMARY KEY); CREATE TABLE t(a REFERENCES p DEFERRABLE INITIALLY DEFERRED)")
    with started(db, f"{MANY} RETURNING zeroblob(40000)") as rows:
        assert failure(read, rows) == failure(changes, rows) == errors.SQL + 19


@pytest.mark.parametrize("driver", [libdqlitepy, aio], ids=["blocking", "asyncio"])
def test_the_python_drivers(node, driver):
    async def done(result):
        return await result if driver is aio else result

    async def main():
        db = await done(driver.connect(node, next(names), busy_timeout=3))

        async def rows(sql):
            return await done((await done(db.execute(sql))).fetchall())

        await done(db.executescript("CREATE TABLE t(a); PRAGMA busy_timeout = 7"))
        saved = (await done(db.state())).saved
        await done(db.begin(foreign_keys=False))
        await done(db.execute(MANY))
        unread = await done(db.execute("SELECT zeroblob(40000) FROM t"))
        await done(db.reset())
        assert len(await done(unread.fetchall())) == 10
        checks = [COUNTERS, "SELECT * FROM t", "PRAGMA foreign_keys", "PRAGMA busy_timeout"]
        assert [await rows(sql) for sql in checks] == [[(0, 0, 0)], [], [(1,)], [(3000,)]]
        await done(db.resume(saved))
        assert await rows("PRAGMA busy_timeout") == [(7,)]
        await done(db.close())

    asyncio.run(main())


def test_a_leader_of_go_dqlite(go, tmp_path, address):
    demo = godqlite.Demo(go, tmp_path, address)
    try:
        with closing(open_pooled(None, "a.db", addresses=[address])) as db:
            run(db, "CREATE TABLE t(a)")
            assert run(db, INSERT) == ([], 1, 1)
            with started(db, "SELECT a FROM t") as rows:
                assert read(rows) == [(1,)]
            db.reset()
            assert run(db, COUNTERS)[0] == [(0, 0, 0)]
    finally:
        demo.end()
