"""Cursors with unread rows, while other statements, threads and tasks use their connection."""

import asyncio
import tempfile
import threading
import tracemalloc
from concurrent.futures import ThreadPoolExecutor

import pytest
from support import run_python

import libdqlitepy as db
from libdqlitepy import aio

ROWS = "WITH RECURSIVE n(i) AS (SELECT 0 UNION ALL SELECT i + 1 FROM n LIMIT ?) SELECT i, zeroblob(20000) FROM n"


@pytest.mark.parametrize("in_transaction", [False, True])
def test_threads_drop_unfinished_cursors(connection, in_transaction):
    if in_transaction:
        connection._turns.allows_handover = True
        connection.begin()
    with ThreadPoolExecutor(4) as threads:
        assert set(threads.map(lambda _: connection.execute(ROWS, [12]).fetchone()[0], range(100))) == {0}


@pytest.mark.parametrize("closed", ["cursor", "connection"])
def test_a_loop_fails_if_another_thread_closes_while_it_waits(node, database, closed):
    connection, is_waiting = db.connect(node, database), threading.Event()
    wait_for_lock = connection._wait_for_lock
    connection._wait_for_lock = lambda *limits: is_waiting.set() or wait_for_lock(*limits)
    cursor = connection.execute(ROWS, [100])
    with ThreadPoolExecutor(1) as thread, connection._lock:
        loop = thread.submit(list, cursor)
        assert is_waiting.wait(60)
        (cursor if closed == "cursor" else connection).close()
    with pytest.raises(db.Error, match="closed"):
        loop.result()


async def iterate(cursor):
    return [row async for row in cursor]


@pytest.mark.parametrize("read", [iterate, aio.Cursor.fetchall, lambda cursor: cursor.fetchmany(100)])
def test_a_task_fails_if_another_one_closes_its_cursor(node, database, read):
    async def main():
        async with aio.connect(node, database) as connection:
            cursor = await connection.execute(ROWS, [100])
            task = asyncio.create_task(read(cursor))
            await asyncio.sleep(0)
            await cursor.close()
            with pytest.raises(db.ProgrammingError, match="closed"):
                await task

    asyncio.run(main())


def look_up(connection, count):
    return [connection.execute("SELECT ?", [i]).fetchone()[0] for i, _ in connection.execute(ROWS, [count])]


@pytest.mark.parametrize("is_async", [False, True])
def test_a_lookup_in_a_loop_needs_bounded_memory(node, database, connection, is_async):
    async def main():
        async with aio.connect(node, database) as own:
            return [(await own.execute_fetchall("SELECT ?", [i]))[0][0] async for i, _ in await own.execute(ROWS, [600])]

    tracemalloc.start()
    try:
        assert (asyncio.run(main()) if is_async else look_up(connection, 600)) == list(range(600))
        assert tracemalloc.get_traced_memory()[1] < 5_000_000
    finally:
        tracemalloc.stop()


def test_rows_stay_in_memory_without_a_temporary_folder(connection, monkeypatch, tmp_path):
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path / "missing"))
    assert look_up(connection, 150) == list(range(150))


FULL_FILE = """
import resource, sys
import libdqlitepy as db
connection = db.connect(addresses=sys.argv[1])
resource.setrlimit(resource.RLIMIT_FSIZE, (500_000, 500_000))
cursor = connection.execute(sys.argv[2], [200])
print(*connection.execute("SELECT 1").fetchone())
try:
    list(cursor)
except db.OperationalError as error:
    print("TMPDIR" in str(error))
"""


def test_a_full_temporary_file_fails_its_cursor_alone(node):
    assert run_python(FULL_FILE, node.address, ROWS) == (0, "1\nTrue\n", "")
