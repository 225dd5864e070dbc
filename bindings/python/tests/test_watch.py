"""Watched queries on one node. tests/library/test_random_watchers.py adds hosts and faults."""

import asyncio
import datetime
import os
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager

import pytest
import sqlalchemy as sa
from sqlalchemy.ext.asyncio import create_async_engine
from support import free_address, wait_until
from support.wire import statement_calls

import libdqlitepy as db
from libdqlitepy import aio
from libdqlitepy._binding.waiting import Request
from libdqlitepy.sqlalchemy import async_watch, watch

SCHEMA = "CREATE TABLE t (id INTEGER PRIMARY KEY, n); INSERT INTO t VALUES (1, 10), (2, 20); CREATE TABLE other (a)"


@pytest.fixture
def writer(node, database):
    with closing(db.connect(node, database, autocommit=True)) as connection:
        connection.executescript(SCHEMA)
        yield connection


@pytest.fixture(params=["node", "client"])
def reader(request, node, database, writer):
    target = {"node": node} if request.param == "node" else {"addresses": node.address}
    with closing(db.connect(database=database, **target)) as connection:
        yield connection


@pytest.mark.smoke
def test_rows_come_at_once_and_when_they_differ(reader, writer):
    with reader.watch("SELECT id FROM t WHERE n > :least ORDER BY n", {"least": 5}) as watcher:
        assert next(watcher) == [(1,), (2,)]
        assert watcher.description[0][0] == "id"
        writer.execute("UPDATE t SET n = n + 1")
        assert watcher.poll(0.1) is None
        writer.execute("UPDATE t SET n = 30 WHERE id = 1")
        assert next(watcher) == [(2,), (1,)]
        writer.execute("DELETE FROM t")
        assert next(watcher) == []
    assert list(watcher) == []


def test_a_slow_consumer_gets_the_last_state(reader, writer):
    watcher = reader.watch("SELECT n FROM t WHERE id = 1")
    next(watcher)
    for n in range(50):
        writer.execute("UPDATE t SET n = ?", [n])
    assert next(watcher) == [(49,)]
    assert watcher.poll(0.05) is None


def test_neither_idle_time_nor_other_tables_cause_statements(node, reader, writer):
    watcher, sentinel = reader.watch("SELECT n AS by_key FROM t WHERE id = 1"), reader.watch("SELECT count(*) FROM other")
    next(watcher), next(sentinel)
    version, before = reader.database_version(), statement_calls(node.address)
    with ThreadPoolExecutor() as threads:
        waiting, watching = threads.submit(reader.wait_for_change, version), threads.submit(next, watcher)
        assert sentinel.poll(0.3) is None
        assert statement_calls(node.address) == before
        for count in range(1, 21):
            writer.execute("INSERT INTO other VALUES (zeroblob(5000))")  # the size in page 1 changes too
            assert next(sentinel) == [(count,)]
        writer.execute("UPDATE t SET n = 0")
        assert watching.result(60) == [(0,)]
        assert waiting.result(60) > version
    assert [calls - before[sql] for sql, calls in statement_calls(node.address).items() if "by_key" in sql] == [1]


def running(node, word):
    with db.Client([node.address]) as client:
        return sum(word in (it.statement or "") for it in client.sessions().sessions)


def test_a_commit_during_a_run_causes_another_one(node, writer):
    slow = "WITH RECURSIVE k(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM k WHERE i < n * 100000) SELECT max(i) FROM k"
    watcher = writer.watch(f"SELECT n, ({slow}) > 0 FROM t WHERE id = 1")
    with ThreadPoolExecutor() as threads:
        first = threads.submit(watcher.poll, 60)
        wait_until(lambda: running(node, "RECURSIVE"))
        writer.execute("UPDATE t SET n = 0")
        assert [first.result(60), watcher.poll(60)] == [[(10, 1)], [(0, 1)]]


def poll_in_c(watcher):
    rows = db._library.Handle()
    code = db._library.lib.dqlitepy_watcher_next(watcher._handle, 0, rows)
    if rows.value:
        db._library.lib.dqlitepy_rows_close(rows)
    return code


def test_a_poll_covers_the_reported_commits(reader, writer):
    watcher, in_c, sentinel = (reader.watch("SELECT n FROM t WHERE id = 1") for _ in range(3))

    def commit(n):
        writer.execute("UPDATE t SET n = ?", [n])
        assert next(sentinel) == [(n,)]

    # The first run of the sentinel could see a commit that has not been reported yet.
    assert watcher.poll() == next(sentinel) == [(10,)]
    commit(1)
    assert [watcher.poll(), watcher.poll()] == [[(1,)], None]
    assert [poll_in_c(in_c), poll_in_c(in_c)] == [db.errors.OK, db.errors.TIMEOUT]
    # A wait that ends early can leave rows behind.
    for last, expected in [(50, [(50,)]), (50, None)]:
        with Request(db._library.lib.dqlitepy_queue_watcher_await, watcher._handle) as request:
            commit(2)
            assert request.wait(60)
        commit(last)
        assert watcher.poll() == expected


ENDLESS = "WITH RECURSIVE endless(x) AS (SELECT 1 UNION ALL SELECT x + 1 FROM endless) SELECT count(*) FROM endless"


@contextmanager
def endless_watchers(node, database, count):
    with ThreadPoolExecutor(count) as threads, closing(db.connect(node, database, timeout=600)) as slow:
        for _ in range(count):
            threads.submit(next, slow.watch(ENDLESS))
        wait_until(lambda: running(node, "endless") >= 4)
        yield
    wait_until(lambda: running(node, "endless") == 0)


def test_slow_watchers_do_not_hold_up_the_others(node, database, writer):
    with ThreadPoolExecutor() as threads, endless_watchers(node, database, 4):
        good = writer.watch("SELECT n FROM t WHERE id = 1")
        assert threads.submit(good.poll).result(20) == [(10,)]
        writer.execute("UPDATE t SET n = 0")
        assert threads.submit(good.poll, 20).result(20) == [(0,)]
        assert running(node, "endless") == 4


@pytest.mark.long
def test_behind_many_slow_watchers_a_poll_has_a_deadline_and_can_be_closed(node, database, writer):
    with ThreadPoolExecutor() as threads, closing(db.connect(node, database, timeout=0.5)) as hasty:
        late, closed = hasty.watch("SELECT count(*) FROM t"), writer.watch("SELECT 1")
        with endless_watchers(node, database, 60):
            waiting = threads.submit(list, closed)
            with pytest.raises(db.OperationalError, match="has waited behind others"):
                threads.submit(late.poll, 0.01).result(20)
            closed.close()
            assert waiting.result(20) == []
        assert late.poll(60) == [(2,)]
        wait_until(lambda: watcher_threads() <= 5)


def test_a_query_that_outlasts_the_timeout_is_called_too_slow(node, database, writer):
    with closing(db.connect(node, database, timeout=0.5)) as hasty:
        watcher = hasty.watch(f"SELECT CASE WHEN n THEN ({ENDLESS}) END FROM t WHERE id = 1")
        with pytest.raises(db.OperationalError, match="watched query is too slow") as raised:
            watcher.poll(60)
        assert not isinstance(raised.value, db.NoLeaderError)
        writer.execute("UPDATE t SET n = 0")
        assert next(watcher) == [(None,)]


@pytest.mark.parametrize("in_c", [False, True])
def test_an_interrupt_ends_the_wait_but_not_the_watcher(reader, writer, in_c):
    watcher = reader.watch("SELECT count(*) FROM t")
    next(watcher)

    def wait():
        if in_c:
            return db._library.lib.dqlitepy_watcher_next(watcher._handle, 10_000, db._library.Handle())
        with pytest.raises(db.Error) as raised:
            watcher.poll(10)
        return raised.value.code

    with ThreadPoolExecutor() as threads:
        waiting = threads.submit(wait)
        wait_until(lambda: reader.interrupt() or waiting.done(), 60)
        assert waiting.result() == db.errors.INTERRUPTED
    writer.execute("DELETE FROM t")
    assert next(watcher) == [(0,)]


def test_the_timeout_repeats_the_rows(reader):
    watcher = reader.watch("SELECT n FROM t", timeout=0.01)
    next(watcher).clear()
    assert next(watcher) == [(10,), (20,)]


def test_uncommitted_rows_and_temporary_tables_stay_hidden(reader):
    reader.execute("CREATE TEMP TABLE t (n)")
    reader.execute("DELETE FROM main.t")
    assert next(reader.watch("SELECT count(*) FROM t")) == [(2,)]


def test_the_connections_settings_apply(node, database, writer):
    writer.executescript("CREATE TABLE at (day DATE); INSERT INTO at VALUES ('2020-01-02')")
    with closing(db.connect(node, database, detect_types=db.PARSE_DECLTYPES)) as typed:
        typed.row_factory = db.Row
        typed.execute("PRAGMA case_sensitive_like = 1")
        sql = "SELECT day, 'a' LIKE 'A' AS same FROM at"
        plain = writer.watch(sql)
        assert dict(next(typed.watch(sql))[0]) == {"day": datetime.date(2020, 1, 2), "same": 0}
        assert next(plain) == [("2020-01-02", 1)]


def test_a_restricted_connection_keeps_its_restriction(reader, writer):
    sql = "SELECT count(*) > 0 FROM pragma_cell_size_check"
    unrestricted = writer.watch(sql)
    assert next(unrestricted) == [(1,)]
    earlier = reader.watch(sql)
    reader.restrict("read_only")
    assert next(reader.watch("SELECT count(*) FROM t")) == [(2,)]
    for watcher in (reader.watch(sql), earlier):
        with pytest.raises(db.Error, match="not authorized"):
            next(watcher)
    assert next(writer.watch(sql)) == [(1,)]


def test_a_long_result_counts_whole_and_obeys_the_limit(reader, writer):
    writer.executemany("INSERT INTO other VALUES (?)", [[bytes(1000)]] * 300)
    watcher = reader.watch("SELECT a FROM other")
    assert len(next(watcher)) == 300
    writer.execute("UPDATE other SET a = 1 WHERE rowid = 300")
    assert next(watcher)[-1] == (1,)
    db._lib.dqlitepy_session_set_max_result(db._library.Handle(reader._session), db._library.c_uint64(200_000))
    writer.execute("UPDATE other SET a = 2 WHERE rowid = 300")
    with pytest.raises(db.Error, match="limit of this session"):
        next(watcher)


UNSTEADY = [
    "random()",
    '"RandomBlob"(4) AS name',
    "CURRENT_TIMESTAMP",
    "unixepoch()",
    "date('NOW', '-1 day')",
    "strftime('%s')",
    "strftime('%s', coalesce(NULL, 'now'))",
    "timediff('2020-01-01', 'now')",
    "unixepoch('subsec')",
    "last_insert_rowid()",
]
STEADY = ["'random()'", "date(n)", "unixepoch(n, 'subsec')", "strftime('now', n)", "n AS random", "n, date(n) = 'now'"]


def test_the_clock_and_random_are_refused_also_through_views(writer):
    for at, value in enumerate(UNSTEADY):
        writer.executescript(
            f"CREATE VIEW v{at} AS SELECT {value} FROM other; CREATE VIEW w{at} AS SELECT 1 FROM t, main.v{at}"
        )
        with pytest.raises(db.ProgrammingError, match="cannot be watched"):
            writer.watch(f"SELECT {value} FROM other")
        with pytest.raises(db.ProgrammingError, match=f'through the view "v{at}"'):
            next(writer.watch(f'SELECT * FROM (SELECT 1) JOIN "W{at}"'))
    with pytest.raises(db.ProgrammingError, match="the clock"):
        writer.watch("SELECT :a, date(:b), :a", {"a": 1, "b": "now"})
    for value in STEADY:
        assert len(next(writer.watch(f"SELECT {value} FROM t"))) == 2
    assert next(writer.watch("WITH changes(a, v0) AS (SELECT ?, date(?)) SELECT a, v0 FROM changes", ["now", 0]))


@pytest.mark.parametrize(
    "sql",
    [
        "SELECT n FROM t INDEXED BY i, dice",
        "SELECT 1 FROM t AS by, dice",
        "SELECT 1 FROM t AS with, dice",
        "SELECT datetime(x) FROM (SELECT 'now' x)",
        "SELECT datetime(a) FROM other",
        "SELECT datetime('n' || 'ow') FROM pragma_user_version",
    ],
)
def test_a_hidden_clock_or_random_is_refused(reader, writer, sql):
    writer.executescript("CREATE INDEX i ON t (n); CREATE VIEW dice AS SELECT random(); INSERT INTO other VALUES ('now')")
    with pytest.raises(db.ProgrammingError, match="cannot be watched"):
        next(reader.watch(sql))
    assert next(reader.watch("SELECT date(n) IS NULL FROM t")) == [(0,), (0,)]


def test_writes_are_refused(writer):
    for sql in (
        "DELETE FROM t RETURNING n",
        "WITH x AS (SELECT 1) DELETE FROM t",
        "PRAGMA user_version = 1",
        "SELECT 1; SELECT 2",
    ):
        with pytest.raises(db.ProgrammingError):
            writer.watch(sql)
    assert writer.execute("SELECT count(*) FROM t").fetchall() == [(2,)]


@pytest.mark.parametrize(("body", "message"), [("1 FROM missing", "no such table"), ("random()", "cannot be watched")])
def test_an_error_ends_only_its_watcher(writer, body, message):
    writer.execute("CREATE VIEW v AS SELECT 1")
    watcher, other = writer.watch("SELECT * FROM v"), writer.watch("SELECT count(*) FROM t")
    next(watcher), next(other)
    writer.executescript(f"BEGIN; DROP VIEW v; CREATE VIEW v AS SELECT {body}; DELETE FROM t; COMMIT")
    for _ in range(2):
        with pytest.raises(db.Error, match=message):
            next(watcher)
    assert next(other) == [(0,)]


def watcher_threads(name="dqlite-watcher"):
    names = []
    for thread in os.listdir("/proc/self/task"):
        try:
            with open(f"/proc/self/task/{thread}/comm") as file:
                names.append(file.read().strip())
        except OSError:  # it has ended
            pass
    return names.count(name)


def test_watchers_share_threads_and_can_be_closed_from_others(node, database, writer):
    wait_until(lambda: watcher_threads() == 0)
    connections = [db.connect(node, database) for _ in range(10)]
    watchers = [it.watch("SELECT n FROM t") for it in connections]
    assert all(map(next, watchers))
    assert 1 <= watcher_threads() <= 5
    with ThreadPoolExecutor() as threads:
        ended, failed = threads.submit(list, watchers[0]), threads.submit(list, watchers[1])
        assert watchers[2].poll(0.05) is None
        watchers[0].close()
        assert ended.result(60) == []
        for connection in connections:
            connection.close()
        with pytest.raises(db.ProgrammingError, match="connection is closed"):
            failed.result(60)
    wait_until(lambda: watcher_threads() == 0)


@pytest.mark.parametrize("how", ["connect", "open"])
def test_clients_of_one_cluster_share_their_threads(node, database, writer, how):
    def connect(addresses):
        return db.open(database, cluster=addresses) if how == "open" else db.connect(addresses=addresses, database=database)

    def watch_on(connection):
        watcher = connection.watch("SELECT count(*) FROM t")
        assert next(watcher) == [(2,)]
        return watcher

    wait_until(lambda: watcher_threads("dqlite-changes") == 0)
    with ExitStack() as stack:
        with closing(connect([node.address])) as first:
            watchers = [watch_on(first)]
            watchers += [watch_on(stack.enter_context(closing(connect([node.address])))) for _ in range(4)]
            assert watcher_threads("dqlite-changes") == 1
            watchers.append(watch_on(stack.enter_context(closing(connect([node.address, free_address()])))))
            assert watcher_threads("dqlite-changes") == 2
        writer.execute("DELETE FROM t")
        assert next(watchers[1]) == [(0,)]


def test_without_a_leader_it_raises_and_then_continues(tmp_path):
    with closing(db.Node(free_address(), tmp_path)) as node:
        node.start()
        db.connect(node).executescript(SCHEMA)
        own = db.connect(node).watch("SELECT n FROM t WHERE id = 1")
        with closing(db.connect(addresses=node.address, timeout=0.3)) as client:
            watcher = client.watch("SELECT n FROM t WHERE id = 1")
            assert watcher.poll(60) == own.poll(60) == [(10,)]
            node.stop()
            with pytest.raises(db.NoLeaderError, match="not known whether"):
                watcher.poll(60)
            with pytest.raises(db.Error, match="stopped"):
                own.poll(60)
            node.start()
            db.connect(node).executescript("UPDATE t SET n = 0")

            def polled():
                try:
                    return watcher.poll(1)
                except db.NoLeaderError:  # it may have searched before the start
                    return None

            assert wait_until(polled, 60) == [(0,)]


@pytest.mark.filterwarnings("ignore:.*fork.*:DeprecationWarning")
def test_in_a_forked_child_the_iterator_raises(writer):
    watcher = writer.watch("SELECT count(*) FROM t")
    next(watcher)
    if not (child := os.fork()):
        try:
            next(watcher)
        except db.ProgrammingError as error:
            os._exit("forked" not in str(error))
        finally:
            os._exit(2)
    assert os.waitpid(child, 0)[1] == 0
    writer.execute("DELETE FROM t")
    assert next(watcher) == [(0,)]


def test_with_asyncio_a_cancelled_wait_loses_no_rows(node, database, writer):
    async def main():
        connection = await aio.connect(node, database, autocommit=True)
        async with connection.watch("SELECT n FROM t WHERE id = 1") as watcher:
            assert await anext(watcher) == [(10,)]
            assert await watcher.poll(0.01) is None
            for n in range(10):
                waiting = asyncio.ensure_future(anext(watcher))
                await asyncio.sleep(0.001)
                writer.execute("UPDATE t SET n = ?", [n])
                waiting.cancel()
                await asyncio.wait([waiting])
                assert await watcher.poll(60) == [(n,)]
            waiting = asyncio.ensure_future(anext(watcher, "end"))
            await asyncio.sleep(0.001)
        assert await waiting == "end"
        await connection.close()

    asyncio.run(main())


def test_with_sqlalchemy(node, database, writer):
    table = sa.Table("t", sa.MetaData(), sa.Column("id", sa.Integer), sa.Column("n", sa.JSON))
    query, target = sa.select(table.c.n).where(table.c.id.in_([1, 3])), {"connect_args": {"node": node}}
    writer.execute("UPDATE t SET n = '[1]'")
    engine = sa.create_engine(f"libdqlitepy:///{database}", **target)
    with pytest.raises(sa.exc.ProgrammingError, match="only a SELECT"):
        watch(engine, table.delete())
    with watch(engine, query) as watcher:
        assert next(watcher)[0].n == [1]
        assert engine.pool.checkedout() == 0
        engine.dispose()
        writer.execute("UPDATE t SET n = '[2]'")
        assert next(watcher) == [([2],)]

    async def main():
        engine = create_async_engine(f"libdqlitepy:///{database}", **target)
        async with await async_watch(engine, sa.text("SELECT id FROM t WHERE id > :least"), {"least": 1}) as watcher:
            assert await anext(watcher) == [(2,)]
            writer.execute("DELETE FROM t")
            assert await anext(watcher) == []
        await engine.dispose()

    asyncio.run(main())
