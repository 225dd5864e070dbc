"""libdqlitepy.aio."""

import asyncio
import gc
import os
from concurrent.futures import ThreadPoolExecutor

import pytest
from support import CLIENT_TIMEOUT, NODE_TIMEOUT, before_timer, run_python, wait_until

import libdqlitepy as db
from libdqlitepy import aio

ENDLESS = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n) SELECT count(*) FROM n"
ROWS_THEN_ENDLESS = ENDLESS.replace("count(*) FROM n", "zeroblob(5000) FROM n WHERE i < 200")


@pytest.fixture
def within(node, database):
    """Runs test(connection) in an event loop."""

    def within(test):
        async def main():
            async with aio.connect(node, database) as connection:
                await test(connection)

        asyncio.run(main())

    return within


@pytest.mark.smoke
@pytest.mark.parametrize("name", ["Connection", "Cursor"])
def test_the_classes_have_the_names_of_the_blocking_ones(name):
    assert {it for it in dir(getattr(db, name)) if it[0] != "_"} - set(dir(getattr(aio, name))) == set()


def test_statements_and_rows(within):
    async def test(connection):
        await connection.execute("CREATE TABLE t (id INTEGER PRIMARY KEY, a)")
        assert (await connection.executemany("INSERT INTO t (a) VALUES (:a)", [{"a": "x" * 200}] * 5000)).rowcount == 5000
        assert (await connection.execute("INSERT INTO t (a) VALUES (?)", [1.5])).lastrowid == 5001
        await connection.commit()
        cursor = await connection.execute("SELECT id FROM t ORDER BY id")
        found = [await cursor.fetchone(), *await cursor.fetchmany(2)]
        other = await connection.execute("SELECT a FROM t WHERE id = 5001")  # the rest of the first one's rows wait
        assert await other.fetchall() == [(1.5,)]
        found += [row async for row in cursor]
        assert [row[0] for row in found] == list(range(1, 5002))
        assert await cursor.fetchone() is None

    within(test)


def test_transactions_and_errors(within):
    async def test(connection):
        await connection.execute("CREATE TABLE t (id INTEGER PRIMARY KEY)")
        await connection.commit()
        with pytest.raises(db.IntegrityError) as caught:
            async with connection:
                await connection.executemany("INSERT INTO t VALUES (?)", [(1,), (1,)])
        assert (caught.value.code, caught.value.sqlite_errorcode) == (1019, 1555)
        assert not connection.in_transaction
        assert await (await connection.execute("SELECT * FROM t")).fetchall() == []
        for sql, parameters in [("SELECT ?", ()), ("SELECT 1; SELECT 2", ()), ("SELECT ?", [object()])]:
            with pytest.raises(db.ProgrammingError):
                await connection.execute(sql, parameters)

    within(test)


def test_tables_are_rebuilt_without_foreign_keys(within):
    async def test(connection):
        await connection.executescript(
            "CREATE TABLE parent (id INTEGER PRIMARY KEY); CREATE TABLE child (p REFERENCES parent ON DELETE CASCADE);"
            "INSERT INTO parent VALUES (1); INSERT INTO child VALUES (1)"
        )
        await connection.begin("IMMEDIATE", foreign_keys=False)
        await connection.execute("DELETE FROM parent")
        with pytest.raises(db.IntegrityError, match="foreign_key_check"):
            await connection.commit()
        await connection.execute("INSERT INTO parent VALUES (1)")
        await connection.commit()
        assert await (await connection.execute("SELECT * FROM child")).fetchall() == [(1,)]
        await connection.execute("DELETE FROM parent")
        assert await (await connection.execute("SELECT * FROM child")).fetchall() == []

    within(test)


def test_a_cancelled_task_ends_its_statement(within):
    async def test(connection):
        with before_timer(NODE_TIMEOUT):
            with pytest.raises(asyncio.TimeoutError):
                await asyncio.wait_for(connection.execute(ENDLESS), 0.2)
            assert await (await connection.execute("SELECT 1")).fetchall() == [(1,)]

    within(test)


def test_a_cluster_that_is_not_there_is_given_up_in_time(address):
    async def main():
        await aio.connect(addresses=address, timeout=0.5)

    with before_timer(CLIENT_TIMEOUT), pytest.raises(db.NoLeaderError):
        asyncio.run(main())


def test_tasks_run_beside_each_other(node, database):
    async def main():
        connections = await asyncio.gather(*(aio.connect(node, database) for _ in range(8)))
        await connections[0].execute("CREATE TABLE t (a)")
        await connections[0].commit()

        async def write(number):
            connection = connections[number % 8]
            connection.autocommit = True
            await connection.execute("INSERT INTO t VALUES (?)", [number])

        stuck = asyncio.create_task((await aio.connect(node, database)).execute(ENDLESS))
        await asyncio.gather(*(write(number) for number in range(200)))
        rows = await (await connections[0].execute("SELECT count(DISTINCT a) FROM t")).fetchall()
        stuck.cancel()
        await asyncio.wait([stuck])
        for connection in connections:
            await connection.close()
        return rows

    assert asyncio.run(main()) == [(200,)]


def test_a_closed_connection_says_so(node, database):
    async def main():
        connection = await aio.connect(node, database)
        task = asyncio.create_task(connection.execute(ENDLESS))
        await asyncio.sleep(0.1)
        await connection.close()
        await connection.close()
        for call in (task, connection.execute("SELECT 1"), connection.commit()):
            with pytest.raises(db.Error, match="closed"):
                await call

    asyncio.run(main())


def test_connections_that_nobody_closed_go_with_their_event_loop(node, database):
    async def main():
        (await aio.connect(node, database)).cursor()

    asyncio.run(main())
    gc.collect()
    before = len(os.listdir("/proc/self/fd"))
    for _ in range(5):
        asyncio.run(main())
        gc.collect()
    # The node is in this process too, and its threads close their ends later.
    wait_until(lambda: len(os.listdir("/proc/self/fd")) <= before, what=f"at most {before} descriptors")


def test_an_interpreter_ends_with_everything_open(address, tmp_path):
    code = """
import asyncio, sys
import libdqlitepy as db
from libdqlitepy import aio
node = db.Node(sys.argv[1], sys.argv[2])
node.start()
async def main():
    global connection
    connection = await aio.connect(node)
    print((await (await connection.execute("SELECT 1")).fetchall()))
asyncio.run(main())
"""
    assert run_python(code, address, tmp_path) == (0, "[(1,)]\n", "")


def test_another_loop_takes_over_before_the_first_one_has_run_again(node, database):
    async def main():
        for _ in range(2):  # the second connection gets the descriptors of the first
            async with aio.connect(node, database) as connection:
                assert await connection.execute_fetchall("SELECT 1") == [(1,)]
                with ThreadPoolExecutor(1) as thread:
                    assert thread.submit(asyncio.run, connection.execute_fetchall("SELECT 2")).result() == [(2,)]
                assert await connection.execute_fetchall("SELECT 3") == [(3,)]

    asyncio.run(main())


def test_copies_and_the_leader(node, database, tmp_path):
    async def main():
        async with aio.connect(node, database) as first, aio.connect(node, f"copy-{database}") as second:
            await first.load_script("CREATE TABLE t (a); INSERT INTO t VALUES (1)")
            await first.dump(tmp_path / "file", lambda *report: reports.append(report))
            await second.load_file(tmp_path / "file")
            endless = "WITH RECURSIVE n(i) AS (SELECT 0 UNION ALL SELECT i FROM n) INSERT INTO t SELECT count(*) FROM n"
            with pytest.raises(asyncio.TimeoutError):
                await asyncio.wait_for(second.load_script(endless), 0.05)
            await first.executescript("DELETE FROM t")
            await first.restore(tmp_path / "file", replace=True)
            return await first.leader(), [await it.execute_fetchall("SELECT a FROM t") for it in (first, second)]

    reports = []
    assert (asyncio.run(main()), bool(reports)) == ((node.address, [[(1,)]] * 2), True)
    assert [name for name in dir(db.Connection) if name[0] != "_" and not hasattr(aio.Connection, name)] == []


@pytest.mark.parametrize("stop", ["cancel", "interrupt"])
@pytest.mark.parametrize("sql", [f"INSERT INTO t {ENDLESS}", ROWS_THEN_ENDLESS], ids=["change", "fetch"])
def test_a_cancelled_block_fails_no_call_outside_blocks(node, database, sql, stop):
    async def block(shared, has_written):
        async with shared:
            await shared.execute("INSERT INTO t VALUES (1)")
            cursor = await shared.execute(sql) if sql is ROWS_THEN_ENDLESS else None
            has_written.set()
            try:
                await (cursor.fetchall() if cursor else shared.execute(sql))
            finally:
                has_written.clear()

    def end(shared, task, has_written):
        if stop == "cancel":
            task.cancel()
        elif has_written.is_set():  # an interrupt can fall between two requests
            shared.interrupt()
            task.get_loop().call_later(0.05, end, shared, task, has_written)

    async def main():
        async with aio.connect(node, database) as shared:
            await shared.executescript("CREATE TABLE t (x)")
            task = asyncio.create_task(block(shared, has_written := asyncio.Event()))
            await has_written.wait()
            asyncio.get_running_loop().call_later(0.05, end, shared, task, has_written)
            rows = await shared.execute_fetchall("SELECT x FROM t")
            await asyncio.wait([task])
            return rows, task.cancelled() or isinstance(task.exception(), db.OperationalError)

    assert asyncio.run(main()) == ([], True)


def test_a_cancelled_read_after_a_failed_statement_fails_no_other_read(node, database):
    async def main():
        async with aio.connect(node, database) as shared:
            await shared.executescript("CREATE TABLE t (x NOT NULL)")
            with pytest.raises(db.IntegrityError):
                await shared.execute("INSERT INTO t VALUES (NULL)")
            with pytest.raises(asyncio.TimeoutError):
                await asyncio.wait_for(shared.execute(ENDLESS), 0.05)
            return await asyncio.create_task(shared.execute_fetchall("SELECT x FROM t"))

    assert asyncio.run(main()) == []
