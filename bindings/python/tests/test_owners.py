"""A transaction belongs to the caller that has begun it. test_owner_model.py mixes the forms of writing at random."""

import asyncio
import contextvars
import inspect
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress

import pytest
import shared_connections
import sqlalchemy
from shared_connections import INSERT, is_locked, queued, stored, write

import libdqlitepy as db
from libdqlitepy._turns import empty

other, pool, run = shared_connections.other, shared_connections.pool, shared_connections.run  # fixtures

REMEDY = r"transaction\(\).*check_same_thread=False"


@pytest.mark.parametrize("end", ["commit", "rollback"])
def test_a_stranger_waits_and_ends_nothing(connection, other, pool, end):
    connection.execute(INSERT, [1])
    assert (connection.in_transaction, pool.submit(lambda: connection.in_transaction).result()) == (True, False)
    waiting = [queued(connection, pool, getattr(connection, end)), queued(connection, pool, stored, connection)]
    connection.rollback() if end == "commit" else connection.commit()
    expected = [] if end == "commit" else [1]
    assert ([it.result() for it in waiting], stored(other)) == ([None, expected], expected)


def test_a_handover_needs_the_option(node, database, connection, other, pool):
    connection._timeout = 0.05  # shortens only the driver's own waits
    connection.execute(INSERT, [9])
    with pytest.raises(db.RetryError, match=REMEDY):
        pool.submit(connection.commit).result()
    connection.rollback()
    with closing(db.connect(node, database, check_same_thread=False)) as ported:
        ported.execute(INSERT, [1])
        assert pool.submit(lambda: ported.in_transaction).result()
        pool.submit(ported.commit).result()
    assert stored(other) == [1]


def test_blocks_take_turns_with_the_option_too(node, database, other, pool):
    with closing(db.connect(node, database, check_same_thread=False)) as ported:
        with ported:
            ported.execute(INSERT, [1])
            failing = queued(ported, pool, write, ported, 9, None)
        assert (type(failing.exception()), stored(other)) == (db.IntegrityError, [1])


@pytest.mark.parametrize("commit", [lambda it: it.commit(), lambda it: it.execute("COMMIT")])
@pytest.mark.parametrize("helper", ["thread", "job"])
def test_the_changes_of_an_ended_caller_are_never_stored(connection, other, helper, commit):
    if helper == "job":
        asyncio.run(asyncio.to_thread(connection.execute, INSERT, [9]))
    else:
        with ThreadPoolExecutor(1) as thread:
            thread.submit(connection.execute, INSERT, [9])
    with pytest.raises(db.ProgrammingError, match=REMEDY):
        connection.execute(INSERT, [8])
    connection.execute(INSERT, [7])
    with pytest.raises(db.ProgrammingError, match=REMEDY):
        commit(connection)
    write(connection, 1)
    assert stored(other) == [1]


def in_new_thread(*call):
    with ThreadPoolExecutor(1) as thread:
        return thread.submit(*call).result()


def bare(connection, value):
    connection.execute(INSERT, [value])
    connection.commit()


def test_later_callers_pay_once_for_dropped_changes_with_each_kind_of_commit(connection, other):
    in_new_thread(connection.execute, INSERT, [9])
    in_new_thread(connection.rollback)
    for call in ((bare, connection, 1), (connection.commit,)):
        with pytest.raises(db.ProgrammingError, match=r"rollback\(\) and repeat"):
            in_new_thread(*call)
        in_new_thread(*call)
    assert stored(other) == [1]


def test_a_later_job_does_not_store_the_second_half(connection, other):
    async def main():
        await asyncio.to_thread(connection.execute, INSERT, [9])
        await asyncio.create_task(asyncio.to_thread(connection.rollback))
        await asyncio.to_thread(bare, connection, 8)

    with pytest.raises(db.ProgrammingError, match=REMEDY):
        asyncio.run(main())
    assert stored(other) == []


def test_no_other_task_takes_the_error_of_a_parent_in_another_thread_than_the_stranger(connection, other):
    async def request(value):
        with suppress(db.ProgrammingError):
            bare(connection, value)

    async def parent():
        await asyncio.to_thread(connection.execute, INSERT, [9])
        in_new_thread(connection.rollback)
        for _ in range(3):
            await asyncio.create_task(request(1))
        bare(connection, 8)

    with pytest.raises(db.ProgrammingError, match=REMEDY):
        asyncio.run(parent())
    assert set(stored(other)) == {1}


@pytest.mark.parametrize("stranger", ["none", "before", "after"])
@pytest.mark.parametrize("call", ["commit", "change", "rollback"])
@pytest.mark.parametrize("place", [lambda work: work(), in_new_thread])
def test_in_transaction_leads_to_the_error_about_dropped_changes(connection, other, stranger, call, place):
    def parent():
        assert connection.in_transaction
        if stranger == "after":
            in_new_thread(connection.rollback)
        if call == "rollback":
            connection.rollback()
        else:  # a helper that finds a transaction open would not commit its change
            with pytest.raises(db.ProgrammingError, match=REMEDY):
                connection.commit() if call == "commit" else connection.execute(INSERT, [8])
        assert not connection.in_transaction
        bare(connection, 1)

    in_new_thread(connection.execute, INSERT, [9])
    if stranger == "before":
        in_new_thread(connection.rollback)
    place(parent)
    assert stored(other) == [1]


def test_a_job_has_ended_although_its_context_is_kept(connection, other, pool):
    connection._timeout, context = 0.05, contextvars.copy_context()
    pool.submit(context.run, connection.execute, INSERT, [9]).result()
    connection.rollback()
    assert (is_locked(other), stored(other)) == (False, [])


def test_a_job_that_inherits_the_variables_of_an_earlier_one_is_a_caller_of_its_own(connection):
    def job():
        connection.execute(INSERT, [9])
        return contextvars.copy_context()  # as asgiref does

    with pytest.raises(db.ProgrammingError, match=REMEDY):
        contextvars.Context().run(job).run(connection.commit)


def test_a_running_job_with_the_variables_of_an_earlier_one_keeps_its_transaction(connection, other, pool):
    def earlier_job():
        connection.execute(INSERT, [9])
        connection.rollback()
        return contextvars.copy_context()

    def job():
        connection.execute(INSERT, [1])
        reader = queued(connection, pool, stored, connection)
        connection.commit()
        return reader.result()

    kept = contextvars.Context()  # an ended job's context, which a traceback can keep alive
    assert kept.run(earlier_job).run(job) == stored(other) == [1]


def test_a_waiting_call_can_outlast_the_task_that_made_it(other, run):
    async def request(shared):
        return asyncio.ensure_future(shared.commit())

    async def work(shared):
        await shared.execute(INSERT, [1])
        waiting = await asyncio.create_task(request(shared))
        await asyncio.sleep(0)  # lets the call begin, and lets the loop drop the task that made the call
        await shared.commit()
        await waiting

    run(work)
    assert stored(other) == [1]


def test_a_task_cannot_commit_what_its_block_has_rolled_back(other, run):
    async def helper(shared, has_written, may_commit):
        await shared.execute(INSERT, [9])
        has_written.set()
        await may_commit.wait()
        await shared.commit()

    async def work(shared):
        async with shared:
            task = asyncio.create_task(helper(shared, has_written := asyncio.Event(), may_commit := asyncio.Event()))
            await has_written.wait()
            await shared.rollback()
        may_commit.set()
        await task

    with pytest.raises(db.ProgrammingError, match="its block has rolled back"):
        run(work)


def test_a_connection_that_a_pool_has_returned_has_owners_again(connection, pool):
    engine = sqlalchemy.create_engine("libdqlitepy://", creator=lambda: connection, poolclass=sqlalchemy.StaticPool)
    engine.connect().close()
    with engine.connect(), engine.connect():
        pass
    connection.execute(INSERT, [1])
    assert not pool.submit(lambda: connection.in_transaction).result()
    connection.commit()


def test_a_reset_counts_as_the_rollback_of_dropped_changes(connection, other):
    asyncio.run(asyncio.to_thread(connection.execute, INSERT, [9]))
    with pytest.raises(db.ProgrammingError, match=REMEDY):
        stored(connection)
    connection.reset()
    write(connection, 1)
    assert stored(other) == [1]


def test_only_calls_of_the_driver_belong_to_their_maker(other, run):
    async def helper(shared, value):
        await shared.execute(INSERT, [value])

    async def work(shared):
        assert inspect.iscoroutinefunction(shared.commit)
        await asyncio.gather(shared.execute(INSERT, [1]), shared.cursor().execute(INSERT, [2]))
        await asyncio.gather(shared.commit())
        await asyncio.gather(helper(shared, 9))
        with pytest.raises(db.ProgrammingError, match=REMEDY):
            await shared.commit()
        await shared.execute(INSERT, [3])
        async with shared:
            await asyncio.gather(helper(shared, 4), helper(shared, 5))

    run(work)
    assert stored(other) == [1, 2, 3, 4, 5]


@pytest.mark.parametrize("end", ["commit", "rollback"])
def test_a_task_cannot_end_the_changes_of_its_block(other, run, end):
    async def helper(shared):
        await shared.execute(INSERT, [8])
        with suppress(db.ProgrammingError):
            await getattr(shared, end)()

    async def work(shared):
        async with shared:
            await shared.execute(INSERT, [9])
            await asyncio.create_task(helper(shared))

    with pytest.raises(db.OperationalError, match="rolled this block"):
        run(work)
    assert stored(other) == []


def test_closing_reports_a_commit_that_in_transaction_has_prevented(node, database):
    connection = db.connect(node, database)
    with ThreadPoolExecutor(1) as thread:
        thread.submit(connection.execute, INSERT, [9]).result()
        assert not connection.in_transaction
        with pytest.raises(db.ProgrammingError, match=REMEDY):
            connection.close()


@pytest.mark.parametrize("stranger", [lambda it: write(it, 5), lambda it: it.commit(), lambda it: it.rollback()])
def test_a_stranger_does_not_silently_take_the_lock_of_a_failed_change(connection, pool, monkeypatch, stranger):
    monkeypatch.setattr(empty, "_GRACE_AFTER_READ_S", 0)
    with pytest.raises(db.IntegrityError):
        connection.execute(INSERT, [None])
    assert stored(connection) == []
    pool.submit(stranger, connection).result()
    with pytest.raises(db.TransactionLostError):
        connection.execute(INSERT, [9])


def test_a_stranger_neither_reads_nor_stores_rows_that_fail_has_kept(connection, other, pool):
    with pytest.raises(db.IntegrityError):
        connection.execute("INSERT OR FAIL INTO t VALUES (9), (NULL)")
    assert pool.submit(stored, connection).result() == []
    with pytest.raises(db.OperationalError, match="FAIL had kept"):
        connection.commit()
    assert stored(other) == []


async def coroutine(*_):
    pass


def generator(*_):
    yield


async def async_generator(*_):
    yield


@pytest.mark.parametrize(
    "function", [coroutine, generator, async_generator, lambda *_: generator(), lambda *_: (it for it in ())]
)
def test_a_function_that_would_run_after_its_transaction_is_refused(connection, other, run, function):
    calls = [lambda: connection.run_transaction(function), connection.transaction()(function)]
    if function is not coroutine:
        calls += [lambda: run(lambda it: it.run_transaction(function)), lambda: run(lambda it: it.transaction()(function)())]
    for call in calls:
        with pytest.raises(TypeError):
            call()
        assert not is_locked(other)


def test_a_transaction_decorates_a_function(connection, other, run):
    async def work(shared):
        @shared.transaction()
        async def add(value):
            await shared.execute(INSERT, [value])

        await add(3)

    add = connection.transaction()(lambda value: connection.execute(INSERT, [value]).rowcount)
    assert (add(1), add(2), run(work), stored(other)) == (1, 1, None, [1, 2, 3])
