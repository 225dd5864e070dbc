"""The rules of `with db:` and `db.transaction()` on a shared connection. test_turns_model.py mixes them at random."""

import asyncio
import gc
import itertools
import re
import threading
import time
from contextlib import ExitStack, closing, nullcontext, suppress
from contextvars import Context, copy_context
from functools import partial

import pytest
import shared_connections
from interruptions import at_bytecode, press_ctrl_c
from shared_connections import INSERT, is_locked, queued, stored, write, write_async
from sqlalchemy import column, create_engine, select, table
from sqlalchemy.ext.asyncio import create_async_engine
from support import ROOT, free_address, run_python, wait_until
from web_servers import needs_uvicorn

import libdqlitepy as db
from libdqlitepy import _turns, aio

other, pool, run = shared_connections.other, shared_connections.pool, shared_connections.run  # fixtures


# -- blocks


def test_blocks_and_other_calls_wait(connection, other, pool):
    with connection:
        connection.execute(INSERT, [1])
        failing, second = queued(connection, pool, write, connection, 9, None), queued(connection, pool, write, connection, 3)
        bare = queued(connection, pool, lambda: connection.execute(INSERT, [2]) and connection.commit())
    second.result(), bare.result()
    assert (type(failing.exception()), sorted(stored(other))) == (db.IntegrityError, [1, 2, 3])


def test_a_block_that_waits_for_its_threads_is_not_taken_over(connection, other, pool):
    connection._timeout = 0.05  # shortens only the driver's own waits
    for context in (Context, copy_context):
        with pytest.raises(db.RetryError, match="check_same_thread"):
            write(connection, 1, then=lambda context=context: pool.submit(context().run, write, connection, 2).result())
    assert stored(other) == []


@pytest.mark.parametrize("sql", [None, "ROLLBACK", "INSERT OR ROLLBACK INTO t VALUES (NULL)"])
def test_a_block_learns_of_a_rollback_after_a_handover(node, database, other, pool, sql):
    with closing(db.connect(node, database, check_same_thread=False)) as connection:
        call = (connection.execute, sql) if sql else (connection.rollback,)
        with pytest.raises(db.OperationalError, match="rolled this block"):
            write(connection, 1, then=lambda: pool.submit(*call).exception())
        write(connection, 2)
    assert stored(other) == [2]


def test_a_block_whose_owner_needs_its_thread_fails_at_once(connection, other):
    async def block(value):
        with connection:
            connection.execute(INSERT, [value])
            await asyncio.sleep(0)

    async def main():
        return await asyncio.gather(block(1), block(9), return_exceptions=True)

    first, second = asyncio.run(main())
    assert (first, "libdqlitepy.aio" in str(second), stored(other)) == (None, True, [1])


@pytest.mark.parametrize("form", ["block", "transaction"])
def test_a_generator_that_is_collected_in_another_block_ends_only_its_own(connection, other, pool, form):
    def rows():
        with connection:
            yield

    generator = rows()
    pool.submit(next, generator).result()
    with connection if form == "block" else connection.transaction():
        connection.execute(INSERT, [1])
        del generator
        connection.execute(INSERT, [2])
    assert stored(other) == [1, 2]


def suspended_in(block):
    with block:
        yield


@pytest.mark.parametrize("form", ["block", "transaction"])
def test_a_block_fails_with_the_transaction_of_a_closed_generator(connection, other, form):
    def work():
        with connection if form == "block" else connection.transaction():
            connection.execute(INSERT, [1])
            generator.close()
            connection.execute(INSERT, [2])

    connection.autocommit = True
    next(generator := suspended_in(connection.transaction()))
    with pytest.warns(RuntimeWarning, match="generator"), pytest.raises(db.OperationalError, match="has ended"):
        work()
    write(connection.transaction(), 3)
    assert stored(other) == [3]


@pytest.mark.parametrize("form", ["block", "transaction"])
@pytest.mark.parametrize("body", ["read", "statement", "block"])
def test_a_break_from_a_generator_does_not_halve_a_transaction(connection, other, form, body):
    with nullcontext() if body == "read" else pytest.raises(db.OperationalError, match="generator"), connection.transaction():
        connection.execute(INSERT, [1])
        for _ in suspended_in(connection if form == "block" else connection.transaction()):
            with connection if body == "block" else nullcontext():
                connection.execute("SELECT ?" if body == "read" else INSERT, [2])
            break
    write(connection.transaction(), 3)
    assert stored(other) == ([1, 3] if body == "read" else [3])


def test_a_block_learns_of_the_rollback_of_an_async_generator(other, run):
    async def rows(shared):
        async with shared:
            yield

    async def work(shared):
        async for _ in rows(shared):
            break  # asyncio closes it later, in another task
        await write_async(shared, *range(9))

    with pytest.raises(db.OperationalError, match="rolled this block"):
        run(work)
    assert stored(other) == []


# -- transactions


def test_only_a_writing_transaction_takes_the_lock(connection, other):
    with connection.transaction():
        assert is_locked(other)
        with connection.transaction(read_only=True), pytest.raises(db.OperationalError, match="read_only"):
            connection.execute(INSERT, [9])
    with connection.transaction(read_only=True) as tx:
        assert stored(tx) == []
        other.execute(INSERT, [1])
        assert stored(tx) == []
        with pytest.raises(db.OperationalError, match="read_only"):
            write(tx.transaction())
    assert stored(connection) == [1]


def test_a_read_only_transaction_stays_on_its_host(steady, tmp_path):
    def members_with_transactions():
        with local.transaction(read_only=True) as tx:
            assert stored(tx) == [1]
            return {it.member for it in client.sessions().sessions if it.transaction_ms is not None}

    with db.Node(free_address(), tmp_path / "own", cluster=steady.addresses) as own, db.Client(steady.addresses) as client:
        local = db.connect(own, read_mode="linearizable")
        local.executescript("CREATE TABLE t AS SELECT 1 AS a")
        wait_until(lambda: members_with_transactions() <= {own.address})  # once its copy has arrived
        assert client.leader() != own.address


@pytest.mark.parametrize("autocommit", [False, True])
def test_each_form_nests_by_a_savepoint(connection, other, autocommit):
    connection.autocommit = autocommit
    with connection.transaction() as tx:
        for value, nested in enumerate([connection.transaction, tx.transaction, lambda: connection]):
            write(nested(), value)
            with pytest.raises(db.IntegrityError):
                write(nested(), 9, then=lambda: (tx.execute(INSERT, [9]), tx.execute(INSERT, [None])))
        assert stored(other) == []
    with pytest.raises(ZeroDivisionError):
        connection.run_transaction(lambda _: write(connection.transaction(), 9) or 1 / 0)
    assert stored(other) == [0, 1, 2]


def test_others_wait_until_their_timeout_and_take_nothing_over(connection, other, pool):
    connection._timeout = 0.05  # of the driver's waits alone
    calls = [(connection.state,), (connection.commit,), (connection.rollback,), (connection.reset,), (write, connection, 9)]
    with connection.transaction() as tx:
        pool.submit(tx.execute, INSERT, [1]).result()
        for call in [*calls, (write, connection.transaction(), 9), (connection.run_transaction, stored)]:
            assert type(pool.submit(*call).exception()) is db.RetryError, call
        rows = tx.execute("SELECT a FROM t")
    assert (rows.fetchall(), stored(other)) == ([(1,)], [1])
    for late in (tx, rows):
        with pytest.raises(db.ProgrammingError, match="has ended"):
            late.execute(INSERT, [9])


def test_a_transaction_waits_for_open_changes_unless_they_are_its_callers(connection, other, pool):
    connection.execute(INSERT, [1])
    with pytest.raises(db.ProgrammingError, match="of its own"):
        write(connection.transaction(), 9)
    waiting = queued(connection, pool, write, connection.transaction(), 2)
    connection.commit()
    assert (waiting.result(), stored(other)) == (None, [1, 2])


def test_a_transaction_cannot_be_committed_in_part(connection, other):
    with suppress(ZeroDivisionError), connection.transaction() as tx:
        tx.executescript("""INSERT INTO t VALUES ('; COMMIT'); SAVEPOINT a; ROLLBACK TO a; -- ; END
            CREATE TRIGGER g AFTER DELETE ON t BEGIN SELECT CASE 1 WHEN 1 THEN 2 END; END""")
        for end in (connection.commit, lambda: tx.execute("commit"), lambda: tx.executescript("SELECT 1; /**/ end")):
            with pytest.raises(db.ProgrammingError, match="do not end it"):
                end()
        with pytest.raises(db.ProgrammingError, match="do not end it"):
            tx.executescript("\ufeffCOMMIT")
        raise ZeroDivisionError

    def continue_after_rollback():
        with pytest.raises(db.IntegrityError):
            connection.execute("INSERT OR ROLLBACK INTO t VALUES (NULL)")
        with pytest.raises(db.OperationalError, match="ended before its block"):
            connection.execute(INSERT, [2])

    for end in (continue_after_rollback, connection.rollback):
        with pytest.raises(db.OperationalError, match="ended before its block"):
            write(connection.transaction(), 1, then=end)
    assert (stored(other), is_locked(other)) == ([], False)


@pytest.mark.parametrize("autocommit", [False, True])
@pytest.mark.parametrize("rest", [[], [2]])
def test_run_transaction_stores_no_half_after_a_statement_has_rolled_back(connection, other, run, rest, autocommit):
    def work(it):
        for value in (1, None, *rest):
            with suppress(db.IntegrityError):
                it.execute(sql, [value])

    async def work_async(it):
        for value in (1, None, *rest):
            with suppress(db.IntegrityError):
                await it.execute(sql, [value])

    async def in_a_task(shared):
        shared.autocommit = autocommit
        await shared.run_transaction(work_async)

    sql, connection.autocommit = "INSERT OR ROLLBACK INTO t VALUES (?)", autocommit
    with pytest.raises(db.OperationalError, match="rolled this block"):
        run(in_a_task)
    with connection:
        with pytest.raises(db.OperationalError, match="rolled this block"):
            connection.run_transaction(work)
        connection.execute(INSERT, [3])
    assert stored(other) == [3]


RESTS = {
    "transaction": lambda it, write: write(it.transaction(), 2),
    "block": lambda it, write: write(it, 2),
    "run_whole": lambda it, _: it.run_whole([(INSERT, [2])]),
    "run_transaction": lambda it, _: it.run_transaction(lambda inner: inner.execute(INSERT, [2])),
}


@pytest.mark.parametrize("begins_again", [False, True])
@pytest.mark.parametrize("rest", RESTS)
def test_only_a_rollback_lets_run_transaction_continue_after_a_loss(connection, other, run, rest, begins_again):
    def work(it):
        it.execute(INSERT, [1])
        with suppress(db.IntegrityError):
            it.execute(failing)
        if begins_again:
            it.rollback()
        for _ in range(2):
            with suppress(db.OperationalError):
                RESTS[rest](it, write)

    async def work_async(it):
        await it.execute(INSERT, [1])
        with suppress(db.IntegrityError):
            await it.execute(failing)
        if begins_again:
            await it.rollback()
        for _ in range(2):
            with suppress(db.OperationalError):
                await RESTS[rest](it, write_async)

    failing = "INSERT OR ROLLBACK INTO t VALUES (NULL)"
    for call in (lambda: connection.run_transaction(work), lambda: run(lambda it: it.run_transaction(work_async))):
        with nullcontext() if begins_again else pytest.raises(db.OperationalError, match="rolled this block"):
            call()
    assert stored(other) == ([2] * 4 if begins_again else [])


@pytest.mark.parametrize("before", ["nothing", "change", "undone change"])
def test_run_transaction_fails_if_a_nested_block_has_undone_its_changes(connection, other, run, before):
    def work(it):
        if before != "nothing":
            it.execute(INSERT, [1])
        if before == "undone change":
            it.rollback()
        with suppress(db.IntegrityError):
            write(it, 2, None)
        it.execute(INSERT, [3])

    async def work_async(it):
        if before != "nothing":
            await it.execute(INSERT, [1])
        if before == "undone change":
            await it.rollback()
        with suppress(db.IntegrityError):
            await write_async(it, 2, None)
        await it.execute(INSERT, [3])

    for call in (lambda: connection.run_transaction(work), lambda: run(lambda it: it.run_transaction(work_async))):
        with pytest.raises(db.OperationalError, match="rolled this block") if before == "change" else nullcontext():
            call()
    assert stored(other) == ([] if before == "change" else [3, 3])


def test_run_transaction_that_begins_again_stores_no_half_after_another_one(other, run):
    async def work(it):
        await it.rollback()
        await Context().run(asyncio.create_task, it.run_transaction(lambda inner: inner.execute(INSERT, [1])))
        for value in (2, None, 3):
            with suppress(db.IntegrityError):
                await it.execute("INSERT OR ROLLBACK INTO t VALUES (?)", [value])

    with pytest.raises(db.OperationalError, match="rolled this block"):
        run(lambda it: it.run_transaction(work))
    assert stored(other) == [1]


def test_run_transaction_passes_on_the_end_of_a_cursor(connection):
    with pytest.raises(StopIteration):
        connection.run_transaction(lambda it: next(it.execute("SELECT a FROM t")))


def test_closing_ends_the_waits(node, database, pool):
    connection, waiting = db.connect(node, database), []

    def close():
        waiting.append(queued(connection, pool, connection.execute, INSERT, [9]))
        connection.close()
        assert "closed" in str(waiting[0].exception())

    with pytest.raises(db.ProgrammingError, match="closed"):
        write(connection.transaction(), 1, then=close)


def test_tasks_of_a_transaction(other, run):
    async def late(shared, has_ended, value):
        await has_ended.wait()
        await shared.execute(INSERT, [value])
        await shared.commit()

    async def work(shared):
        has_ended = asyncio.Event()
        async with shared.transaction() as tx:
            parts = write_async(shared.transaction(), 9, None), write_async(shared, 1, 1), tx.execute(INSERT, [2])
            await asyncio.gather(*parts, return_exceptions=True)
            after_commit = asyncio.create_task(late(shared, has_ended, 3))
        with suppress(db.IntegrityError):
            async with shared.transaction() as tx:
                after_failure = asyncio.create_task(late(shared, has_ended, 9))
                await tx.execute(INSERT, [None])
        has_ended.set()
        await after_commit
        with pytest.raises(db.ProgrammingError, match="has ended"):
            await after_failure

    run(work)
    assert sorted(stored(other)) == [1, 1, 2, 3]


@pytest.mark.parametrize("form", ["block", "transaction", "run_transaction", "bare"])
@pytest.mark.parametrize("in_savepoint", [False, True])
def test_a_late_task_cannot_store_the_rest_of_a_failed_transaction(other, run, form, in_savepoint):
    async def late(shared, has_ended):
        await has_ended.wait()
        async with shared.transaction(read_only=True) as tx:
            assert await tx.execute_fetchall("SELECT a FROM t") == []
        if form == "run_transaction":
            await shared.run_transaction(lambda it: it.execute(INSERT, [9]))
        elif form == "bare":
            await shared.executescript("INSERT INTO t VALUES (9)")
        else:
            await write_async(shared if form == "block" else shared.transaction(), 9)

    async def work(shared):
        has_ended = asyncio.Event()
        with suppress(db.IntegrityError):
            async with shared.transaction() as tx:
                async with shared if in_savepoint else nullcontext():
                    task = asyncio.create_task(late(shared, has_ended))
                await tx.execute(INSERT, [None])
        has_ended.set()
        with pytest.raises(db.ProgrammingError, match="has ended"):
            await task
        await write_async(shared.transaction(), 1)

    run(work)
    assert stored(other) == [1]


FAILING_QUERIES = """
import asyncio, contextlib, inspect, itertools, resource, sys
import libdqlitepy as db
from libdqlitepy import aio

# SQLite rolls the transaction back when the last row lacks memory.
QUERY = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT ?1) "
QUERY += "SELECT a, i, CASE i WHEN ?1 THEN length(randomblob(990000000 + i)) END FROM t CROSS JOIN n"

async def done(result):
    return await result if inspect.isawaitable(result) else result

async def attempt(it, form, rows, use, goes_on):
    async with contextlib.AsyncExitStack() as stack:
        enter = stack.enter_async_context if isinstance(it, aio.Connection) else stack.enter_context
        if form != "bare":
            await done(enter(it if form == "block" else it.transaction()))
        await done(it.execute("INSERT INTO t VALUES (1)"))
        with contextlib.suppress(() if form == "bare" else db.Error):
            cursor = await done(it.execute(QUERY, [rows]))
            await done(getattr(cursor, use)())
        if goes_on:
            await done(it.execute("INSERT INTO t VALUES (2)"))
        if form == "bare":
            await done(it.commit())

async def main(node):
    blocking, failures = db.connect(node), 0
    blocking.executescript("CREATE TABLE t (a)")
    drivers = [blocking, db.connect(node, detect_types=db.PARSE_COLNAMES), await aio.connect(node)]
    limit = int(open("/proc/self/statm").read().split()[0]) * resource.getpagesize() + 800_000_000
    resource.setrlimit(resource.RLIMIT_AS, (limit, limit))
    forms, uses = ["block", "transaction", "bare"], ["fetchone", "fetchall", "close"]
    for case in itertools.product(drivers, forms, [2, 300, 10_000], uses, [0, 1]):
        try:
            await attempt(*case)
            expected = 1 + case[-1]
        except db.DatabaseError:
            expected, failures = 0, failures + 1
            if case[1] == "bare":
                await done(case[0].rollback())
        with blocking:
            if blocking.execute("DELETE FROM t").rowcount != expected:
                print(case)
    assert failures >= 108, failures  # closing may end the query in time

with db.Node(*sys.argv[1:]) as node:
    asyncio.run(main(node))
"""


def test_a_query_that_rolls_back_fails_its_transaction(address, tmp_path):
    assert run_python(FAILING_QUERIES, address, tmp_path) == (0, "", "")


def test_the_wait_for_a_running_statement_counts_towards_the_timeout(run, monkeypatch):
    async def work(shared):
        async with shared.transaction() as tx:
            running = asyncio.create_task(tx.execute(INSERT, [1]))
            waiting = Context().run(asyncio.create_task, shared.execute(INSERT, [9]))
            await asyncio.sleep(0)
            monkeypatch.setattr(_turns, "monotonic", lambda: time.monotonic() + 60)
            await running
            await tx.execute("SELECT 1")
        with pytest.raises(db.RetryError):
            await waiting

    run(work)


def test_without_a_leader_the_timeouts_of_a_queue_do_not_add_up():
    async def main():
        async with aio.open("app.db", cluster=free_address(), timeout=0.2) as shared:
            return await asyncio.gather(*(write_async(shared.transaction(), 1) for _ in range(20)), return_exceptions=True)

    assert "kept the connection busy" in str(asyncio.run(main())[-1])


def test_the_blocking_driver_does_not_wait_for_a_task_of_its_thread(connection):
    async def main():
        with connection.transaction(), pytest.raises(db.RetryError, match=r"libdqlitepy\.aio"):
            Context().run(connection.execute, INSERT, [9])

    asyncio.run(main())


@pytest.mark.parametrize("form", ["block", "transaction", "savepoint"])
@pytest.mark.parametrize("stride", [53, pytest.param(1, marks=pytest.mark.long)])
def test_ctrl_c_leaves_all_or_nothing_and_a_free_connection(connection, other, pool, form, stride):
    def work():
        if form == "savepoint":
            write(connection.transaction(), 1, then=lambda: write(connection, 1))
        else:
            write(connection if form == "block" else connection.transaction(), 1, 1)

    for number in itertools.count(1, stride):
        with suppress(KeyboardInterrupt), at_bytecode(number, press_ctrl_c) as counted:
            work()
        if form == "block":
            connection.rollback()  # as the manual asks
        gc.collect(0)
        pool.submit(write, connection.transaction(), 2).result()
        write(connection.transaction(), 3)
        assert stored(other) in ([2, 3], [1, 1, 2, 3]), counted[number - 1 : number]
        other.execute("DELETE FROM t")
        if len(counted) < number:
            break


# -- work that outlives its block


@pytest.mark.parametrize("case", ["part of a block", "own block", "independent", "empty context"])
def test_a_task_outlives_a_failure(other, run, case):
    async def late(shared, has_ended):
        await has_ended.wait()
        await write_async(nullcontext(shared) if case == "part of a block" else shared, 1)

    async def work(shared):
        has_ended, context = asyncio.Event(), Context if case == "empty context" else copy_context
        with suppress(ZeroDivisionError):
            async with shared if "block" in case else shared.transaction():
                start = partial(context().run, asyncio.create_task, late(shared, has_ended))
                task = None if case == "independent" else start()  # a scheduler's timer starts its job later
                raise ZeroDivisionError
        has_ended.set()
        with pytest.raises(db.ProgrammingError) if case == "part of a block" else nullcontext():
            await (task or start())

    run(work)
    assert stored(other) == ([] if case == "part of a block" else [1])


def test_a_loop_writes_inside_the_transaction_of_its_generator(connection, other):
    def loop():
        for _ in suspended_in(connection.transaction()):
            write(connection.transaction(), 1)
            break

    with pytest.warns(RuntimeWarning, match="generator"):
        loop()
    with pytest.raises(db.OperationalError, match="generator"):
        stored(connection)
    write(connection.transaction(), 2)
    assert stored(other) == [2]


def test_a_generator_with_an_exit_stack_is_collected_in_another_block(connection, other, pool):
    def rows():
        with ExitStack() as stack:
            yield stack.enter_context(connection)

    pool.submit(next, generator := rows()).result()
    with connection:
        connection.execute(INSERT, [1])
        del generator
        connection.execute(INSERT, [2])
    assert stored(other) == [1, 2]


@needs_uvicorn
@pytest.mark.parametrize("place", ["handler", "dependency"])
def test_more_requests_than_fastapi_has_threads(connection, other, place):
    import fastapi  # noqa: PLC0415 (not every environment has it)

    manual, recipe = (ROOT / "docs/using/python.md").read_text(), {"db": connection}
    exec(re.search(r"```py\w*\n(import asyncio\s+from fastapi.*?)```", manual, re.DOTALL)[1], recipe)

    async def main():
        request = {"type": "http", "method": "GET", "path": f"/{place}", "query_string": b"", "headers": []}
        calls = (app(dict(request), None, asyncio.Queue().put) for _ in range(60))
        for error in filter(None, await asyncio.gather(*calls, return_exceptions=True)):
            raise error

    app, dependency = fastapi.FastAPI(), recipe["TX"]
    app.get("/handler")(lambda: write(connection.transaction(), 1))
    app.get("/dependency")(lambda tx=dependency: tx.execute(INSERT, [1]).rowcount)
    asyncio.run(main())
    assert stored(other) == [1] * 60


# -- SQLAlchemy

T = table("t", column("a"))
LOCKING = select(T).with_for_update()


def test_with_for_update_loses_no_increment(node, database, other, pool):
    engine, start = create_engine(f"libdqlitepy:///{database}", connect_args={"node": node}), threading.Barrier(4)
    other.execute(INSERT, [0])

    def count(_):
        start.wait(60)
        for _ in range(25):
            with engine.begin() as connection:
                connection.execute(T.update().values(a=connection.scalar(LOCKING) + 1))

    list(pool.map(count, range(4)))
    assert stored(other) == [100]


@pytest.mark.parametrize("level", ["READ COMMITTED", "SERIALIZABLE", "AUTOCOMMIT"])
def test_when_with_for_update_locks(node, database, other, level):
    def check(connection):
        for query in (LOCKING, select(LOCKING.subquery()), select(select(T).with_for_update(read=True).cte()), LOCKING):
            connection.execute(select(T)).all()
            assert is_locked(other) == (level == "SERIALIZABLE")
            for _ in range(2):
                connection.execute(query).all()
                assert is_locked(other) == (level != "AUTOCOMMIT")
            connection.rollback()

    async def with_asyncio():
        async with create_async_engine(url, **options).connect() as connection:
            await connection.run_sync(check)

    url, options = f"libdqlitepy:///{database}", {"connect_args": {"node": node}, "isolation_level": level}
    with create_engine(url, **options).connect() as connection:
        check(connection)
    asyncio.run(with_asyncio())
