"""A job that tries once to get a lease, in one of Python's ways: job.py WAY CLUSTER MILLISECONDS MARKER.

job.c and job.rs speak the same protocol. The job prints "taken", or the number of its grant. It then answers each command with
"ok" or an error: "write" commits a row with that number, "begin" inserts one in a transaction, and "commit" ends that. "leave"
ends the block with an exception. The tasks and threads of the block write again when the input ends.
"""

import asyncio
import sqlite3
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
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


def run_with_threads(block, write, execute, commit=None):
    with ThreadPoolExecutor(1) as pool:
        pool.submit(int).result()  # its thread is older than the block
        with suppress(Left), block as lease:
            pool.submit(write_late, lease.number, write)
            threading.Thread(target=write_late, args=[lease.number, write]).start()
            obey(lease.number, execute, commit)
        await_end_of_input()


async def run_with_tasks(block, write, *functions):
    with suppress(Left):
        async with block as lease:
            late = asyncio.create_task(write_late_in_task(lease.number, write))
            await obey_in_tasks(lease.number, *functions)
    await_end_of_input()
    await late


def threads():
    connection = db.connect(**PLACE)
    run_with_threads(connection.lease(**LEASE), connection.execute, connection.execute)


async def tasks():
    connection = await aio.connect(**PLACE)
    await run_with_tasks(connection.lease(**LEASE), connection.execute, connection.execute)


async def shared_lease():
    connection = await aio.connect(**PLACE)
    lease = connection.lease(**LEASE)

    async def second_waiter():
        with suppress(db.Error):
            async with lease:
                await write_late_in_task(lease.number, connection.execute)

    second = asyncio.create_task(second_waiter())
    with suppress(Left):
        async with lease:
            await obey_in_tasks(lease.number, connection.execute)
    await_end_of_input()
    await second


def pooled_session():
    """Returns a Session that gets another connection after each commit, and a function that runs SQL in it."""
    from sqlalchemy import create_engine, text
    from sqlalchemy.orm import Session

    engine = create_engine(URL)
    with engine.connect(), engine.connect():
        session = Session(engine)
    return session, lambda sql: session.rollback() if sql == "ROLLBACK" else session.execute(text(sql))


def session():
    session, execute = pooled_session()
    with suppress(Left), session.connection().connection.driver_connection.lease(**LEASE) as lease:
        obey(lease.number, execute, session.commit)
    await_end_of_input()


def engine():
    from libdqlitepy.sqlalchemy import lease

    def write(sql):
        with session.bind.begin() as connection:
            connection.exec_driver_sql(sql)

    session, execute = pooled_session()
    run_with_threads(lease(session.bind, **LEASE), write, execute, session.commit)


async def async_engine():
    from libdqlitepy.sqlalchemy import async_lease
    from sqlalchemy import text
    from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine

    async def write(sql):
        async with engine.begin() as connection:
            await connection.exec_driver_sql(sql)

    def execute(sql):
        return session.rollback() if sql == "ROLLBACK" else session.execute(text(sql))

    engine = create_async_engine(URL)
    async with AsyncSession(engine) as session:
        await run_with_tasks(async_lease(engine, **LEASE), write, execute, session.commit)


def django():
    from django.conf import settings
    from django.db import connection
    from libdqlitepy.django.leases import lease

    def execute(sql):
        connection.cursor().execute(sql)

    settings.configure(DATABASES={"default": {"ENGINE": "libdqlitepy.django", "NAME": MARKER, "OPTIONS": {"timeout": 20}}})
    run_with_threads(lease(**LEASE), execute, execute)


def extension():
    db.register_vfs()
    with suppress(Left), db.connect(**PLACE).lease(**LEASE) as lease:
        uri = f"file:job.db?vfs=dqlitepy&cluster={CLUSTER}&fence={quote(lease.status().fence)}"
        connection = sqlite3.connect(uri, uri=True, isolation_level=None, timeout=20)
        obey(lease.number, connection.execute)
    await_end_of_input()
    write_late(lease.number, connection.execute)


try:
    if coroutine := globals()[WAY]():
        asyncio.run(coroutine)
except db.LeaseTakenError:
    print("taken")
