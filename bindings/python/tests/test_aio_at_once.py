"""Short queries of asyncio return without a turn of the event loop, but never stop it for long."""

import asyncio
import itertools
import time

import pytest

import libdqlitepy as db
from libdqlitepy import aio

READ = "SELECT a FROM t WHERE rowid = ?"
SCHEMA = "CREATE TABLE t (a); INSERT INTO t VALUES (7), (zeroblob(3000)), (8)"


def run(node, database, test):
    async def main():
        async with aio.connect(node, database, autocommit=True, read_mode="linearizable") as connection:
            await connection.executescript(SCHEMA)
            await test(connection)

    asyncio.run(main())


async def at_once(make_call):
    """Repeats a call until it ends without a turn of the loop, and returns its result."""
    for _ in range(100_000):
        turns = []
        asyncio.get_running_loop().call_soon(turns.append, 1)
        result = await make_call()
        if not turns:
            return result
    raise AssertionError("each call has waited")


def test_a_loop_of_reads_lets_timers_and_tasks_run(steps, node, database):
    async def test(connection):
        reads, seen = 0, [0]

        async def tick():
            while True:
                seen.append(reads)
                await asyncio.sleep(1e-9)  # unlike 0, this needs a timer

        await at_once(lambda: connection.execute_fetchall(READ, (1,)))
        ticker = asyncio.create_task(tick())
        for reads in range(1, 201):  # noqa: B007
            assert await (await connection.execute(READ, (1,))).fetchone() == (7,)
            time.sleep(0.001)  # the program's own work counts too
        ticker.cancel()
        # A tick takes two turns of 2 ms.
        assert max(b - a for a, b in itertools.pairwise([*seen, reads])) <= 6

    run(node, database, test)


def test_a_timeout_ends_a_loop_of_reads(node, database):
    async def test(connection):
        async def read():
            for _ in range(10**6):
                await connection.execute_fetchall(READ, (1,))

        for _ in range(5):
            with pytest.raises(asyncio.TimeoutError):
                await asyncio.wait_for(read(), 0.005)
            assert await connection.execute_fetchall(READ, (3,)) == [(8,)]

    run(node, database, test)


def test_results_are_the_usual_ones(steps, node, database):
    async def test(connection):
        waiting = asyncio.create_task(connection.wait_for_change(await connection.database_version()))
        assert await at_once(lambda: connection.execute_fetchall(READ, (4,))) == []
        # These rows exceed the cursor's first page, and outlast the next statement.
        cursor = await at_once(lambda: connection.execute("SELECT a FROM t"))
        await connection.execute("UPDATE t SET a = 9 WHERE rowid = 1")
        assert await cursor.fetchall() == [(7,), (bytes(3000),), (8,)]
        assert await waiting
        connection.row_factory = db.Row
        cursor = await at_once(lambda: connection.execute(READ, (1,)))
        assert ((await cursor.fetchone())["a"], await cursor.fetchone()) == (9, None)
        cursor = await at_once(lambda: connection.execute(READ, (1,)))
        await connection.close()
        with pytest.raises(db.ProgrammingError, match="closed"):
            await cursor.fetchone()

    run(node, database, test)
