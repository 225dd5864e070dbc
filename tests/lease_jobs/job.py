"""A job that tries once to get a lease, in one of Python's ways: job.py WAY CLUSTER MILLISECONDS MARKER.

job.c and job.rs speak the same protocol. The job prints "taken", or the number of its grant. It then answers each command with
"ok" or an error: "write" commits a row with that number, "begin" inserts one in a transaction, and "commit" ends that. "leave"
ends the block with an exception. The tasks and threads of the block write again when the input ends.

The way "sentry+WAY" starts Sentry's SDK first, which wraps the same functions for threads as Django's lease.
"""

import asyncio
import queue
import sqlite3
import sys
import threading
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from urllib.parse import quote

import libdqlitepy as db
from libdqlitepy import aio

WAY, CLUSTER, MILLISECONDS, MARKER = sys.argv[1:]
LEASE = {"name": "job", "seconds": int(MILLISECONDS) / 1000, "timeout": 0}
PLACE = {"addresses": CLUSTER, "database": "job.db", "autocommit": True}
URL = "libdqlitepy:///job.db?host=" + CLUSTER.replace(",", "&host=")

input_ended = threading.Event()


class Left(Exception):
    pass


def insert(number):
    return f"INSERT INTO step (number) VALUES ({number})"


def obey(number, execute, commit=None):
    """Without `commit`, `execute` is in autocommit mode."""
    print(number, flush=True)
    while (command := input()) != "leave":
        try:
            if command == "begin" and not commit:
                execute("BEGIN IMMEDIATE")
            if command != "commit":
                execute(insert(number))
            if command != "begin" and commit:
                commit()
            elif command == "commit":
                execute("COMMIT")
            print("ok", flush=True)
        except Exception as error:
            print(repr(error), flush=True)
            with suppress(Exception):
                execute("ROLLBACK")
    raise Left


async def obey_in_tasks(number, *functions):
    loop = asyncio.get_running_loop()

    def blocking(function):
        async def call(*arguments):
            await function(*arguments)

        return lambda *arguments: asyncio.run_coroutine_threadsafe(call(*arguments), loop).result()

    await asyncio.to_thread(obey, number, *map(blocking, functions))


def await_end_of_input():
    print("ok", flush=True)
    sys.stdin.read()
    input_ended.set()


def write_late(number, write):
    input_ended.wait()
    with suppress(Exception):
        write(insert(number))


async def write_late_in_task(number, write):
    await asyncio.to_thread(input_ended.wait)
    with suppress(Exception):
        await write(insert(number))


def run_with_threads(block, functions_of):
    """`functions_of` takes the lease, and returns a function for late writes and the arguments for `obey`."""
    with ThreadPoolExecutor(1) as pool:
        pool.submit(int).result()  # its thread is older than the block
        with suppress(Left), block as lease:
            write, *functions = functions_of(lease)
            started = Future()
            threading.Thread(target=started.set_result, args=[None]).start()
            started.result(60)
            pool.submit(write_late, lease.number, write)
            threading.Thread(target=write_late, args=[lease.number, write]).start()
            obey(lease.number, *functions)
        await_end_of_input()


async def run_with_tasks(block, functions_of):
    with suppress(Left):
        async with block as lease:
            write, *functions = await functions_of(lease)
            late = asyncio.create_task(write_late_in_task(lease.number, write))
            await obey_in_tasks(lease.number, *functions)
    await_end_of_input()
    await late


def threads():
    run_with_threads(db.connect(**PLACE).hold_lease(**LEASE), lambda held: [held.connect().execute] * 2)


async def tasks():
    async def functions_of(held):
        return [(await held.connect()).execute] * 2

    # Each command is a task of its own, so the transaction must not belong to one.
    await run_with_tasks((await aio.connect(**PLACE, check_same_thread=False)).hold_lease(**LEASE), functions_of)


def engine():
    from libdqlitepy.sqlalchemy import hold_lease
    from sqlalchemy import create_engine, text
    from sqlalchemy.orm import Session

    def functions_of(held):
        def write(sql):
            with held.engine.begin() as connection:
                connection.exec_driver_sql(sql)

        def execute(sql):
            return session.rollback() if sql == "ROLLBACK" else session.execute(text(sql))

        with held.engine.connect(), held.engine.connect():  # the session gets another connection after each commit
            session = Session(held.engine)
        return write, execute, session.commit

    run_with_threads(hold_lease(create_engine(URL), **LEASE), functions_of)


async def async_engine():
    from libdqlitepy.sqlalchemy import async_hold_lease
    from sqlalchemy import text
    from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine

    async def functions_of(held):
        async def write(sql):
            async with held.engine.begin() as connection:
                await connection.exec_driver_sql(sql)

        def execute(sql):
            return session.rollback() if sql == "ROLLBACK" else session.execute(text(sql))

        session = await stack.enter_async_context(AsyncSession(held.engine))
        return write, execute, session.commit

    async with AsyncExitStack() as stack:
        await run_with_tasks(async_hold_lease(create_async_engine(URL), **LEASE), functions_of)


def django():
    from django.conf import settings
    from django.db import connection
    from libdqlitepy.django.leases import lease

    def execute(sql):
        connection.cursor().execute(sql)

    settings.configure(DATABASES={"default": {"ENGINE": "libdqlitepy.django", "NAME": MARKER, "OPTIONS": {"timeout": 20}}})
    run_with_threads(lease(**LEASE), lambda _: [execute] * 2)


def extension():
    db.register_vfs()
    with suppress(Left), db.connect(**PLACE).hold_lease(**LEASE) as lease:
        uri = f"file:job.db?vfs=dqlitepy&cluster={CLUSTER}&fence={quote(lease.status().fence)}"
        connection = sqlite3.connect(uri, uri=True, isolation_level=None, timeout=20)
        obey(lease.number, connection.execute)
    await_end_of_input()
    write_late(lease.number, connection.execute)


def run_elsewhere(call):
    """Holds the lease of an engine. `call` runs each statement in a worker that knows nothing of the block."""
    from libdqlitepy.sqlalchemy import hold_lease
    from sqlalchemy import create_engine, text
    from sqlalchemy.orm import Session

    def execute(sql):
        call(lambda: session.rollback() if sql == "ROLLBACK" else session.execute(text(sql)))

    with suppress(Left), hold_lease(create_engine(URL), **LEASE) as held:
        session = Session(held.engine)
        obey(held.number, execute, lambda: call(session.commit))
    await_end_of_input()
    write_late(held.number, lambda sql: (execute(sql), call(session.commit)))


def through(submit, function):
    """Returns the result of a function that `submit` passes to another thread."""

    def work():
        try:
            done.set_result(function())
        except Exception as error:
            done.set_exception(error)

    done = Future()
    submit(work)
    return done.result()


def gevent():
    from gevent import spawn

    run_elsewhere(lambda function: spawn(function).get())


def apscheduler():
    from apscheduler.schedulers.background import BackgroundScheduler

    scheduler = BackgroundScheduler(timezone="UTC", job_defaults={"misfire_grace_time": None})
    scheduler.start()
    run_elsewhere(lambda function: through(scheduler.add_job, function))


def queue_worker():
    def execute(sql):
        through(items.put, lambda: connection.execute(sql))

    items = queue.Queue()
    threading.Thread(target=lambda: [work() for work in iter(items.get, None)], daemon=True).start()
    with suppress(Left), db.connect(**PLACE).hold_lease(**LEASE) as held:
        connection = held.connect()
        obey(held.number, execute)
    await_end_of_input()
    write_late(held.number, execute)


async def fastapi():
    """The lifespan holds the lease, and each statement is a request to uvicorn."""
    import socket
    from http.client import HTTPConnection

    import uvicorn
    from fastapi import FastAPI
    from libdqlitepy.sqlalchemy import async_hold_lease
    from sqlalchemy import text
    from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine

    @asynccontextmanager
    async def lifespan(app):
        async with async_hold_lease(create_async_engine(URL), **LEASE) as held, AsyncSession(held.engine) as app.state.session:
            number.set_result(held.number)
            yield

    app, number = FastAPI(lifespan=lifespan), asyncio.Future()

    @app.post("/")
    async def run(sql: str):
        ends = {"COMMIT": app.state.session.commit, "ROLLBACK": app.state.session.rollback}
        await (ends[sql]() if sql in ends else app.state.session.execute(text(sql)))

    def request(sql):
        client = HTTPConnection(*listener.getsockname())
        client.request("POST", f"/?sql={quote(sql)}")
        assert client.getresponse().status == 200

    listener, server = socket.create_server(("127.0.0.1", 0)), uvicorn.Server(uvicorn.Config(app, log_level="error"))
    serving = asyncio.create_task(server.serve([listener]))
    await asyncio.wait([serving, number], return_when=asyncio.FIRST_COMPLETED)
    with suppress(Left):
        await asyncio.to_thread(obey, number.result(), request, lambda: request("COMMIT"))
    server.should_exit = True
    await serving
    await_end_of_input()


if WAY.startswith("sentry+"):
    import sentry_sdk

    sentry_sdk.init(dsn="", spotlight=False, release="test", auto_enabling_integrations=False)  # sends nothing
try:
    if coroutine := globals()[WAY.removeprefix("sentry+")]():
        asyncio.run(coroutine)
except db.LeaseTakenError:
    print("taken")
