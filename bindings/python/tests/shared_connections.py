"""Fixtures and helpers for the tests of connections that threads or tasks share."""

import asyncio
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import pytest
from support import wait_until

import libdqlitepy as db
from libdqlitepy import aio

INSERT = "INSERT INTO t VALUES (?)"


@pytest.fixture(autouse=True)
def other(node, database):
    with closing(db.connect(node, database, autocommit=True, busy_timeout=0)) as other:
        other.execute("CREATE TABLE t (a NOT NULL)")
        yield other


@pytest.fixture
def pool():
    with ThreadPoolExecutor(8) as pool:
        yield pool


@pytest.fixture
def run(node, database):
    async def main(work):
        async with aio.connect(node, database) as shared:
            return await work(shared)

    return lambda work: asyncio.run(main(work))


def stored(other):
    return [a for (a,) in other.execute("SELECT a FROM t ORDER BY rowid")]


def is_locked(other):
    try:
        other.executescript("BEGIN IMMEDIATE; ROLLBACK")
    except db.OperationalError as error:
        return error.sqlite_errorname == "SQLITE_BUSY"
    return False


def write(block, *values, then=lambda: None):
    """Inserts the values inside `block`. Inserting None fails."""
    with block as it:
        for value in values:
            it.execute(INSERT, [value])
        then()


async def write_async(block, *values):
    async with block as it:
        for value in values:
            await it.execute(INSERT, [value])


def queued(connection, pool, *call):
    count = len(connection._turns.waiters)
    future = pool.submit(*call)
    wait_until(lambda: len(connection._turns.waiters) > count)
    return future
