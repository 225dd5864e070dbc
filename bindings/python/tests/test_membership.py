"""A context that Python has copied by itself does not make its code part of a block. test_turns.py has the basic rules."""

import asyncio
import http.client
from contextlib import closing, contextmanager, suppress
from contextvars import Context, copy_context

import pytest
import shared_connections
from shared_connections import INSERT, queued, stored, write, write_async
from web_servers import UVICORN, WebServer, needs_uvicorn

import libdqlitepy as db
from libdqlitepy import aio
from libdqlitepy._turns import membership

other, pool, run = shared_connections.other, shared_connections.pool, shared_connections.run  # fixtures

UPLOADS = """
import asyncio, contextlib, libdqlitepy.aio
shared = []

async def app(scope, receive, send):
    if not shared:
        shared.append(await libdqlitepy.aio.connect(addresses={address!r}, database={database!r}))
    try:
        async with shared[0].transaction() as tx:
            while (await receive())["more_body"]:
                await tx.execute("SELECT 1")  # meanwhile uvicorn's buffer fills, and it pauses reading
            with contextlib.suppress(asyncio.TimeoutError):
                await asyncio.wait_for(receive(), 0.001)  # looks for a disconnect, and resumes reading in this context
            await tx.execute("INSERT INTO t VALUES (?)", [scope["path"][1:] or None])
        answer = "stored"
    except libdqlitepy.Error as error:
        answer = type(error).__name__
    await send(dict(type="http.response.start", status=200))
    await send(dict(type="http.response.body", body=answer.encode()))
"""


@needs_uvicorn
def test_requests_write_after_a_failed_upload(node, database, other, tmp_path):
    def post(path, size):
        client.request("POST", path, bytes(size))
        return client.getresponse().read()

    (tmp_path / "service.py").write_text(UPLOADS.format(address=node.address, database=database))
    with closing(WebServer(UVICORN + " --lifespan off --timeout-keep-alive 600 service:app", tmp_path)) as web:
        web.wait_for("running on")
        with closing(http.client.HTTPConnection(web.address, timeout=120)) as client:
            assert [post("/", 300_000), post("/a", 1), post("/b", 1)] == [b"IntegrityError", b"stored", b"stored"]
    assert stored(other) == ["a", "b"]


@pytest.mark.parametrize("form", ["block", "transaction", "run_transaction"])
@pytest.mark.parametrize("late", ["task", "its later task", "stranger"])
def test_who_may_write_after_a_failed_gather(other, run, form, late):
    async def work(shared):
        async def half():
            await has_ended.wait()
            if late == "task":
                return await shared.execute(INSERT, [1])
            context = leaked[0] if late == "stranger" else copy_context()
            await context.run(asyncio.create_task, shared.execute(INSERT, [1]))
            return await context.run(asyncio.create_task, shared.commit())

        async def halves(_):
            leaked.append(copy_context())  # as for a socket or a timer
            tasks.append(asyncio.create_task(half()))
            await asyncio.gather(*tasks, shared.execute(INSERT, [None]))

        has_ended, leaked, tasks = asyncio.Event(), [], []
        with suppress(db.IntegrityError):
            if form == "run_transaction":
                await shared.run_transaction(halves)
            async with shared if form == "block" else shared.transaction():
                await halves(shared)
        has_ended.set()
        (outcome,) = await asyncio.gather(*tasks, return_exceptions=True)
        await write_async(shared, 2)
        return isinstance(outcome, db.ProgrammingError)

    assert (run(work), stored(other)) == ((False, [1, 2]) if late == "stranger" else (True, [2]))


def test_failures_without_tasks_of_their_own_search_no_tasks(run, monkeypatch):
    async def work(shared):
        blocks = [shared if number % 2 else shared.transaction() for number in range(20)]
        await asyncio.gather(*(write_async(it, 1, None) for it in blocks), return_exceptions=True)

    searched = []
    monkeypatch.setattr(membership.Membership, "_mark_tasks", lambda *it: searched.append(it))
    run(work)
    assert searched == []


@pytest.mark.parametrize("form", ["block", "transaction"])
def test_a_context_that_is_passed_on_stays_in_its_block(connection, other, pool, form):
    with suppress(ZeroDivisionError), connection if form == "block" else connection.transaction():
        context = copy_context()
        pool.submit(context.run, connection.execute, INSERT, [1]).result()
        raise ZeroDivisionError
    with connection:
        connection.execute(INSERT, [2])
        pool.submit(context.run, connection.rollback).result()
    assert "has ended" in str(pool.submit(context.run, connection.execute, INSERT, [3]).exception())
    assert stored(other) == [2]


def test_a_pools_thread_is_no_part_of_the_transaction_in_which_it_starts(connection, other, pool):
    """Only free-threaded Python passes contexts on to threads by default."""
    with suppress(ZeroDivisionError), connection.transaction():
        job = queued(connection, pool, lambda: copy_context().run(write, connection.transaction(), 1))
        raise ZeroDivisionError
    assert (job.result(), stored(other)) == (None, [1])


@pytest.mark.parametrize("is_wrapped", [False, True])
def test_a_generator_undoes_its_own_changes_without_an_error(connection, other, is_wrapped):
    @contextmanager
    def wrapper():
        with connection.transaction() as tx:
            yield tx

    def job():
        with wrapper() if is_wrapped else connection.transaction() as tx:
            yield tx.execute(INSERT, [1])

    next(job())
    write(connection.transaction(), 2)
    assert stored(other) == [2]


@pytest.mark.parametrize("is_damaged", [False, True])
def test_only_a_successful_resume_ends_the_loss_of_a_generator(connection, other, is_damaged):
    def rows():
        with connection.transaction():
            yield

    saved = connection.state().saved
    next(generator := rows())
    connection.execute(INSERT, [1])
    with pytest.warns(RuntimeWarning, match="generator"):
        generator.close()
    if is_damaged:
        with pytest.raises(db.ProgrammingError, match="nothing was changed"):
            connection.resume("damaged")
        with pytest.raises(db.OperationalError, match="generator"):
            write(connection.transaction(), 2)
    else:
        connection.resume(saved)
    write(connection.transaction(), 3)
    assert stored(other) == [3]


def test_a_task_learns_that_its_generator_has_undone_its_changes(other, run):
    async def rows(shared):
        async with shared.transaction():
            yield

    async def work(shared):
        await anext(generator := rows(shared))
        await write_async(shared.transaction(), 1)
        with pytest.warns(RuntimeWarning, match="generator"):
            await asyncio.ensure_future(generator.aclose())  # as asyncio does after a break
        with pytest.raises(db.ProgrammingError, match="nothing was changed"):
            await shared.resume("damaged")
        with pytest.raises(db.OperationalError, match="generator"):
            await write_async(shared.transaction(), 2)
        await asyncio.create_task(write_async(shared.transaction(), 3))

    run(work)
    assert stored(other) == [3]


def test_the_last_task_of_a_queue_owns_its_block(node, database):
    async def other_block(shared, *values):
        async with shared:
            for value in values:
                await shared.execute("INSERT INTO queued VALUES (?)", [value])

    async def failing_block(shared, waiter):
        async with shared:
            await shared.execute("INSERT INTO queued VALUES ('half')")
            await waiter
            await Context().run(asyncio.create_task, other_block(shared))
            raise ZeroDivisionError

    async def main():
        async with aio.connect(node, database) as shared:
            async with shared:
                await shared.execute("CREATE TABLE queued (x)")
                waiter = Context().run(asyncio.create_task, other_block(shared, "whole"))
                await shared.execute_fetchall("SELECT 'the other block queues meanwhile'")
            with pytest.raises(ZeroDivisionError):
                await failing_block(shared, waiter)
            return await shared.execute_fetchall("SELECT x FROM queued")

    assert asyncio.run(main()) == [("whole",)]
