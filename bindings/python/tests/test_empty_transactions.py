"""A failed statement outside blocks leaves the write lock behind. Others get it, and its holder is never deceived."""

import asyncio
import itertools
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, nullcontext

import pytest
import shared_connections
from shared_connections import INSERT, is_locked, queued, stored, write, write_async
from support import wait_until

import libdqlitepy as db
from libdqlitepy._turns import empty

other, pool, run = shared_connections.other, shared_connections.pool, shared_connections.run  # fixtures

UPDATE = "UPDATE t SET a = ?"
FAILURES = {
    "execute": lambda it: it.execute(INSERT, [None]),
    "returning": lambda it: it.execute(INSERT + " RETURNING a", [None]),
    "executemany": lambda it: it.executemany(INSERT, [[9], [None]]),
}


def fail(connection, way="execute"):
    with pytest.raises(db.IntegrityError):
        FAILURES[way](connection)


def set_grace(monkeypatch, seconds):
    for name in ("_GRACE_S", "_GRACE_AFTER_READ_S"):
        monkeypatch.setattr(empty, name, seconds)


@pytest.mark.parametrize("way", FAILURES)
def test_a_transaction_ends_it(connection, other, pool, run, way):
    async def work(shared):
        (error,) = await asyncio.gather(FAILURES[way](shared), return_exceptions=True)
        assert type(error) is db.IntegrityError
        await write_async(shared.transaction(), 5)

    fail(connection, way)
    fail(connection, way)
    assert (stored(other), is_locked(other)) == ([], True)
    write(connection.transaction(), 1)
    fail(connection, way)
    connection.run_transaction(lambda it: it.execute(INSERT, [2]))
    fail(connection, way)
    pool.submit(write, connection.transaction(), 3).result()
    write(nullcontext(connection), 4, then=connection.commit)
    run(work)
    assert stored(other) == [1, 2, 3, 4, 5]


@pytest.mark.parametrize("change", ["execute", "executescript", "pragma"])
@pytest.mark.parametrize("fails_first", [False, True])
def test_a_transaction_with_changes_stays(connection, other, change, fails_first):
    fail(connection) if fails_first else connection.begin()
    if change == "pragma":
        connection.execute("PRAGMA user_version(1)")
    else:
        getattr(connection, change)("INSERT INTO t VALUES (1)")
    fail(connection)
    with pytest.raises(db.ProgrammingError, match="of its own"):
        write(connection.transaction(), 9)
    connection.commit()
    assert len(stored(other)) + other.execute("PRAGMA user_version").fetchone()[0] == 1


def test_a_program_that_continues_keeps_its_lock(connection, other, pool, monkeypatch):
    set_grace(monkeypatch, 600)
    other.execute(INSERT, [1])
    fail(connection)
    waiting = queued(connection, pool, write, connection.transaction(), 3)
    connection.execute(UPDATE, [stored(connection)[0] + 1])
    connection.commit()
    assert (waiting.result(), stored(other)) == (None, [2, 3])


@pytest.mark.parametrize("reads", ["before", "after", "never"])
def test_a_program_that_has_lost_its_lock_gets_one_error(connection, other, pool, monkeypatch, reads):
    set_grace(monkeypatch, 0)
    other.execute(INSERT, [1])
    fail(connection)
    assert reads != "before" or stored(connection) == [1]
    sql = "DELETE FROM t" if reads == "never" else "UPDATE t SET a = 5"
    pool.submit(connection.run_transaction, lambda it: it.execute(sql)).result()
    assert reads != "after" or stored(connection) == [5]
    with pytest.raises(db.TransactionLostError, match="failed statement"):
        connection.execute(UPDATE, [2])
    write(connection, 7)
    assert stored(other) == ([7] if reads == "never" else [5, 7])


def test_a_commit_learns_that_its_queries_were_rolled_back(connection, pool, monkeypatch):
    set_grace(monkeypatch, 0)
    fail(connection)
    stored(connection)
    pool.submit(write, connection.transaction(), 1).result()
    with pytest.raises(db.TransactionLostError, match="failed statement"):
        connection.commit()


@pytest.mark.parametrize(("column", "verb"), [("", "INSERT OR FAIL"), ("ON CONFLICT FAIL", "INSERT")])
def test_rows_that_a_failure_has_kept_are_not_lost_silently(connection, other, pool, column, verb):
    other.execute(f"CREATE TABLE u (a NOT NULL {column})")
    with pytest.raises(db.IntegrityError):
        connection.execute(f"{verb} INTO u VALUES (1), (NULL)")
    pool.submit(write, connection.transaction(), 1).result()
    with pytest.raises(db.OperationalError, match="FAIL had kept"):
        connection.commit()


@pytest.mark.parametrize("replay", [False, True])
@pytest.mark.parametrize("has_read", [False, True])
def test_the_leader_ends_it_for_another_connection(node, database, other, pool, *, replay, has_read):
    with closing(db.connect(node, database, replay=replay)) as idle, closing(db.connect(node, database)) as writer:
        fail(idle)
        assert not has_read or stored(idle) == []
        write(writer, 1)
        assert not has_read or pool.submit(stored, idle).result() == [1]
        pool.submit(write, idle.transaction(), 2).result()
        with pytest.raises(db.TransactionLostError) if has_read else nullcontext():
            write(idle, 3)
        write(idle, 4)
    assert stored(other) == ([1, 2, 4] if has_read else [1, 2, 3, 4])


@pytest.mark.parametrize("is_async", [False, True])
@pytest.mark.parametrize("ender", ["leader", "thread"])
@pytest.mark.parametrize(("verb", "ending"), [("INSERT", "ROLLBACK"), ("INSERT", "COMMIT"), ("INSERT OR FAIL", "ROLLBACK")])
def test_a_statement_still_ends_it_after_its_loss(
    node, database, connection, other, run, *, monkeypatch, verb, ending, ender, is_async
):
    async def work(it):
        async def call(function, *arguments):
            return await function(*arguments) if is_async else function(*arguments)

        with pytest.raises(db.IntegrityError):
            await call(it.execute, f"{verb} INTO t VALUES (9), (NULL)")
        if ender == "leader":
            with db.Client([node.address]) as client:
                (holder,) = (
                    it for it in client.sessions().sessions if it.write_lock_ms is not None and it.database == database
                )
                client.end_session(holder.id)
        else:
            request = (it.run_transaction, lambda it: it.execute("DELETE FROM t"))
            await (asyncio.create_task(call(*request)) if is_async else asyncio.to_thread(*request))
        await call(it.execute, ending)
        with pytest.raises(db.OperationalError, match="no transaction is active"):
            await call(it.execute, ending)
        await call(it.execute, INSERT, [1])
        await call(it.commit)

    set_grace(monkeypatch, 0)
    monkeypatch.setattr(empty, "_SURELY_ALIVE_S", 0)
    run(work) if is_async else asyncio.run(work(connection))
    assert stored(other) == [1]


@pytest.mark.parametrize("loss", ["kept rows", "generator"])
def test_the_statement_rollback_ends_a_loss_as_the_method_does(connection, other, pool, monkeypatch, loss):
    def requests():
        with connection.transaction():
            yield from (8, 9)

    set_grace(monkeypatch, 0)
    if loss == "generator":
        with pytest.warns(RuntimeWarning, match="generator has ended early"), closing(requests()) as numbers:
            connection.execute(INSERT, [next(numbers)])
    else:
        with pytest.raises(db.IntegrityError):
            connection.execute("INSERT OR FAIL INTO t VALUES (9), (NULL)")
        pool.submit(connection.run_transaction, lambda it: it.execute("DELETE FROM t")).result()
        with pytest.raises(db.OperationalError):
            pool.submit(connection.execute, INSERT, [7]).result()
    connection.execute("ROLLBACK")
    connection.execute(INSERT, [1])
    connection.commit()
    assert stored(other) == [1]


@pytest.mark.parametrize("trickle", ["reads", "temporary", "execute", pytest.param("executemany", marks=pytest.mark.long)])
def test_later_requests_do_not_keep_it_for_ever(node, database, other, pool, trickle):
    def request():
        if trickle in FAILURES:
            fail(busy, trickle)
            pool.submit(fail, busy, trickle).result()
        else:
            stored(busy)
        return writing.done()

    with (
        closing(db.connect(node, database, replay=True)) as busy,
        closing(db.connect(node, database, busy_timeout=9)) as writer,
    ):
        if trickle == "temporary":
            busy.execute("CREATE TEMP TABLE own (a)")
        fail(busy)
        writing = pool.submit(write, writer, 1)
        wait_until(request, 30)
        assert (writing.result(), stored(other)) == (None, [1])
        with nullcontext() if trickle in FAILURES else pytest.raises(db.TransactionLostError):
            busy.execute(UPDATE, [9])
        assert trickle != "temporary" or busy.execute("SELECT * FROM own").fetchall() == []


@pytest.mark.parametrize("helper", ["coroutine", "each statement"])
@pytest.mark.parametrize("steps_of_others", list(itertools.product([False, True], repeat=2)))
def test_no_update_is_lost_if_the_failure_was_in_another_task(other, run, monkeypatch, helper, steps_of_others):
    """Another request raises the counter before the read, after it, both times or never."""

    async def work(shared):
        async def insert():
            await shared.execute(INSERT, [None])

        async def interfere(step):
            if steps_of_others[step]:
                await asyncio.create_task(shared.run_transaction(lambda it: it.execute("UPDATE t SET a = a + 1")))

        def execute(*call):
            return shared.execute(*call) if helper == "coroutine" else asyncio.create_task(shared.execute(*call))

        failing = asyncio.create_task(insert()) if helper == "coroutine" else execute(INSERT, [None])
        try:
            await failing
        except db.IntegrityError:
            await interfere(0)
            (count,) = await (await execute("SELECT a FROM t")).fetchone()
        await interfere(1)
        with pytest.raises(db.TransactionLostError) if any(steps_of_others) else nullcontext():
            await execute(UPDATE, [count + 1])
        await shared.commit()

    set_grace(monkeypatch, 0)
    other.execute(INSERT, [0])
    run(work)
    assert stored(other) == [sum(steps_of_others) or 1]


def test_a_thread_that_handles_the_error_of_another_is_told(connection, other, pool, monkeypatch):
    set_grace(monkeypatch, 0)
    try:
        pool.submit(connection.execute, INSERT, [None]).result()
    except db.IntegrityError:
        assert stored(connection) == []
    pool.submit(write, connection.transaction(), 1).result()
    with pytest.raises(db.TransactionLostError):
        connection.execute(UPDATE, [9])


@pytest.mark.parametrize("replay", [True, pytest.param(False, marks=pytest.mark.long)])
def test_the_caller_of_a_failed_helper_learns_of_another_connection(node, database, connection, pool, monkeypatch, *, replay):
    """A replay checks only the reads of its own session."""
    set_grace(monkeypatch, 0)
    with closing(db.connect(node, database, replay=replay)) as shared:
        pool.submit(fail, shared).result()
        assert stored(shared) == []
        write(connection, 1)
        with pytest.raises(db.TransactionLostError):
            shared.execute(UPDATE, [9])


def test_the_caller_of_a_failed_helper_learns_of_lost_rows(connection, pool):
    with ThreadPoolExecutor(1) as helper, pytest.raises(db.IntegrityError):
        helper.submit(connection.execute, "INSERT OR FAIL INTO t VALUES (1), (NULL)").result()
    pool.submit(write, connection.transaction(), 2).result()
    with pytest.raises(db.OperationalError, match="FAIL had kept"):
        connection.commit()


@pytest.mark.parametrize("sql", ["PRAGMA busy_timeout = 900", "CREATE TEMP TABLE own (a)"])
def test_a_statement_that_takes_no_lock_does_not_hide_the_loss(connection, pool, sql):
    fail(connection)
    pool.submit(write, connection.transaction(), 1).result()
    connection.execute(sql)
    assert stored(connection) == [1]
    with pytest.raises(db.TransactionLostError):
        connection.execute(UPDATE, [2])


def test_rare_reads_do_not_take_the_lock_again_and_again(node, database, connection, other, pool):
    with closing(db.connect(node, database, replay=True)) as idle:
        fail(idle)
        write(connection, 1)
        assert pool.submit(stored, idle).result() == [1]
        connection.executescript("CREATE TABLE unrelated (a)")
        assert (pool.submit(stored, idle).result(), is_locked(other)) == ([1], False)
