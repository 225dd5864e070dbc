"""What programs that were written for sqlite3 and aiosqlite do, in the blocking driver, with asyncio and with SQLAlchemy."""

import asyncio
import datetime
import enum
import gc
import os
import sqlite3
from contextlib import closing

import pytest
from sqlalchemy import create_engine, event, exc, literal, select, text
from sqlalchemy.ext.asyncio import create_async_engine
from support import wait_until

import libdqlitepy as db
from libdqlitepy import aio

DEFERRED_KEY = "CREATE TABLE p (id INTEGER PRIMARY KEY); CREATE TABLE c (p REFERENCES p DEFERRABLE INITIALLY DEFERRED)"
ENDLESS = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n) SELECT count(*) FROM n"
MANY = "WITH RECURSIVE n(i) AS (SELECT 0 UNION ALL SELECT i + 1 FROM n LIMIT 100000) SELECT i FROM n"


@pytest.mark.parametrize(("name", "value"), [("isolation_level", None), ("autocommit", True)])
def test_switching_to_autocommit_loses_no_write(node, database, connection, name, value):
    with closing(db.connect(node, database)) as writer:
        writer.execute("CREATE TABLE t (a)")
        setattr(writer, name, value)
        writer.execute("INSERT INTO t VALUES (1)")
    with closing(db.connect(node, database, check_same_thread=False, **{name: value})) as writer:
        writer.execute("INSERT INTO t VALUES (2)")

    async def main():
        async with aio.connect(node, database) as writer:
            await writer.execute("INSERT INTO t VALUES (3)")
            with pytest.raises(db.ProgrammingError, match="await commit"):
                setattr(writer, name, value)
            await writer.commit()
            setattr(writer, name, value)
            await writer.execute("INSERT INTO t VALUES (4)")

    asyncio.run(main())
    assert connection.execute("SELECT a FROM t").fetchall() == [(1,), (2,), (3,), (4,)]


def test_legacy_transaction_control_is_no_autocommit(connection):
    connection.autocommit = -1
    connection.execute("CREATE TABLE t (a)")
    assert connection.in_transaction


def test_the_isolation_level_chooses_when_the_write_lock_is_taken(node, database, connection):
    other = db.connect(node, database, autocommit=True, busy_timeout=0)
    connection.isolation_level = "DEFERRED"
    connection.execute("SAVEPOINT s")
    other.execute("CREATE TABLE t (a)")
    connection.rollback()
    connection.isolation_level = ""
    connection.execute("SAVEPOINT s")
    with pytest.raises(db.OperationalError, match="locked"):
        other.execute("DROP TABLE t")


def test_each_part_of_sqlite3_exists_or_says_why_not(node, connection):
    with closing(sqlite3.connect(":memory:")) as theirs:
        assert [name for name in dir(theirs.cursor()) if name[0] != "_" and not hasattr(connection.cursor(), name)] == []
        missing = [name for name in dir(theirs) if name[0] != "_" and not hasattr(connection, name)]
    assert "create_function" in missing
    for name in missing:
        with pytest.raises(db.NotSupportedError, match=f"{name} is not supported: "):
            getattr(connection, name)
    with pytest.raises(db.NotSupportedError):
        db.connect(node, check_same_thread=True)


def test_rows_with_names(connection):
    connection.row_factory = db.Row
    row = connection.execute("SELECT 1 AS id, 'Ada' AS Name").fetchone()
    assert (row[0], row[-1], row["name"], len(row), dict(row)) == (1, "Ada", "Ada", 2, {"id": 1, "Name": "Ada"})
    assert {row} == set(connection.execute("SELECT ? AS id, ? AS Name", row))
    with pytest.raises(IndexError, match="nothing"):
        row["nothing"]


def test_types_in_column_names(node, database):
    cursor = db.connect(node, database, detect_types=db.PARSE_COLNAMES).execute("""SELECT '2024-02-29' AS "day [date]" """)
    assert (cursor.description[0][0], cursor.fetchall()) == ("day", [(datetime.date(2024, 2, 29),)])


def test_adapters_for_subclasses(connection):
    class Colour(enum.IntEnum):
        RED = 1

    class Secret(bytes):
        pass

    db.register_adapter(Colour, lambda colour: colour.name)
    db.register_adapter(Secret, lambda secret: Secret(secret[::-1]))
    assert connection.execute("SELECT ?, ?", [Colour.RED, Secret(b"ab")]).fetchone() == ("RED", b"ba")


def test_a_negative_size_fetches_all_rows(connection):
    assert connection.execute("VALUES (1), (2)").fetchmany(-1) == [(1,), (2,)]


def test_a_failed_commit_ends_the_block(connection):
    connection.executescript(DEFERRED_KEY)
    with pytest.raises(db.IntegrityError) as caught, connection:
        connection.execute("INSERT INTO c VALUES (1)")
    assert (caught.value.sqlite_errorname, connection.in_transaction) == ("SQLITE_CONSTRAINT_FOREIGNKEY", False)


def test_a_failed_commit_ends_the_block_of_sqlalchemy(node, database, connection):
    connection.executescript(DEFERRED_KEY)
    engine = create_engine(f"libdqlitepy:///{database}", connect_args={"node": node})
    with engine.connect() as theirs:
        with pytest.raises(exc.IntegrityError), theirs.begin():
            theirs.execute(text("INSERT INTO c VALUES (1)"))
        with theirs.begin():
            theirs.execute(text("INSERT INTO p VALUES (1)"))
    engine.dispose()
    assert connection.execute("SELECT * FROM c").fetchall() == []


def test_foreign_keys_are_checked_again_however_the_transaction_ends(connection):
    connection.begin(foreign_keys=False)
    connection.execute("COMMIT")
    assert connection.execute("PRAGMA foreign_keys").fetchone() == (1,)


def test_settings_of_a_listener_reach_the_asyncio_driver(node, database, connection):
    async def main():
        engine = create_async_engine(f"libdqlitepy:///{database}", connect_args={"node": node})
        event.listen(engine.sync_engine, "connect", lambda theirs, _: setattr(theirs, "isolation_level", None))
        async with engine.connect() as theirs:
            await theirs.execute(text("CREATE TABLE t (a)"))
            assert await theirs.scalar(select(literal("Ada").regexp_match("^A.a$")))
        await engine.dispose()

    asyncio.run(main())
    assert connection.execute("SELECT * FROM t").fetchall() == []


def test_the_idioms_of_aiosqlite(node, database):
    async def main():
        async with aio.connect(node, database) as connection:
            connection.row_factory = aio.Row
            cursor = await connection.cursor()
            await cursor.executescript("CREATE TABLE t (a)")
            assert await connection.execute_insert("INSERT INTO t VALUES (?)", [7]) == (1,)
            async with connection.executemany("INSERT INTO t VALUES (?)", [(8,)]) as cursor:
                assert cursor.rowcount == 1
            async with connection.execute("SELECT a FROM t", None) as cursor:
                assert [row["a"] async for row in cursor] == [7, 8]
            with pytest.raises(aio.ProgrammingError, match="closed"):
                await cursor.fetchone()
            async with connection.cursor() as cursor:
                assert (await cursor.execute("DELETE FROM t WHERE a = 7 RETURNING a")).rowcount == 1
            assert [dict(row) for row in await connection.execute_fetchall("SELECT a FROM t")] == [{"a": 8}]

    asyncio.run(main())


def test_a_connection_moves_between_event_loops(node, database):
    async def connect():
        return await aio.connect(node, database)

    async def use():
        answers = asyncio.gather(*(connection.execute_fetchall("SELECT ?", [n]) for n in range(3)))
        assert await asyncio.wait_for(answers, 60) == [[(0,)], [(1,)], [(2,)]]
        with pytest.raises(asyncio.TimeoutError):
            await asyncio.wait_for(connection.execute(ENDLESS), 0.05)

    connection = asyncio.run(connect())
    for _ in range(2):
        asyncio.run(use())


def test_two_event_loops_at_once_are_refused(node, database):
    async def main():
        async with aio.connect(node, database) as connection:
            busy = asyncio.create_task(connection.execute(ENDLESS))
            await asyncio.sleep(0)
            with pytest.raises(db.ProgrammingError, match="another event loop"):
                await asyncio.to_thread(asyncio.run, connection.commit())
            busy.cancel()
            await asyncio.wait([busy])

    asyncio.run(main())


def test_dropped_connections_keep_no_descriptors_in_a_running_loop(node, database):
    async def main():
        gc.collect()
        before = len(os.listdir("/proc/self/fd"))
        for _ in range(40):
            await (await aio.connect(node, database)).execute("SELECT 1")
        gc.collect()
        # The node's threads close their ends later. The wait blocks the loop, so nothing may depend on its next turn.
        wait_until(lambda: len(os.listdir("/proc/self/fd")) < before + 20, what=f"fewer than {before + 20} descriptors")

    asyncio.run(main())


@pytest.mark.parametrize("turns", range(1, 40, 6))
def test_a_cancelled_fetch_skips_no_rows(node, database, turns):
    async def main():
        async with aio.connect(node, database) as connection:
            cursor = await connection.execute(MANY)
            task = asyncio.create_task(connection.execute("SELECT 1"))  # reads the cursor's rows first
            for _ in range(turns):
                await asyncio.sleep(0.001)
            task.cancel()
            await asyncio.wait([task])
            assert await connection.execute_fetchall("SELECT 2") == [(2,)]
            try:
                return await cursor.fetchall() == [(n,) for n in range(100000)]
            except db.OperationalError as error:
                return error.code == 104

    assert asyncio.run(main())


def test_temporary_and_attached_tables_keep_no_write_lock(node, database, connection):
    other = db.connect(node, database, autocommit=True, busy_timeout=0)
    connection.execute("ATTACH '' AS extra")
    connection.execute("CREATE TEMP TABLE scratch (a)")
    for change in ("INSERT INTO scratch VALUES (1)", "CREATE TABLE extra.t (a)") * 2:
        connection.execute(change)
        connection.executemany("INSERT INTO scratch VALUES (?)", [[2], [3]])
        other.executescript("BEGIN IMMEDIATE; ROLLBACK")
        connection.rollback()
    assert connection.execute("SELECT * FROM scratch").fetchall() == []
