"""With autocommit=False, a change fails as in sqlite3 if another connection has committed since the first read."""

import asyncio
import inspect
from contextlib import AsyncExitStack, closing, suppress

import pytest
from test_empty_replay_model import cutter  # noqa: F401 (a fixture)

import libdqlitepy as db
from libdqlitepy import aio

READ = "SELECT a FROM t"
CHANGES = [
    lambda it: it.execute("UPDATE t SET a = 5"),
    lambda it: it.execute("UPDATE t SET a = 5 RETURNING a"),
    lambda it: it.executemany("UPDATE t SET a = ?", [(4,), (5,)]),
]


async def done(result):
    return await result if inspect.isawaitable(result) else result


async def lose_no_update(ours, other):
    other.executescript("CREATE TABLE t (a NOT NULL); INSERT INTO t VALUES (0)")
    for change in CHANGES:
        await done(ours.execute(READ))
        other.execute("UPDATE t SET a = 7")
        await done(ours.execute(READ))  # the first read counts
        for _ in range(2):
            with pytest.raises(db.OperationalError, match=r"^database is locked.*transaction\(\)") as caught:
                await done(change(ours))
        assert (caught.value.sqlite_errorcode, ours.in_transaction, other.execute(READ).fetchall()) == (517, False, [(7,)])
        await done(ours.rollback())
        await done(ours.execute(READ))
        await done(change(ours))
        await done(ours.commit())
        assert other.execute(READ).fetchall() == [(5,)]

    await done(ours.execute("PRAGMA user_version"))
    other.execute("PRAGMA user_version = 5")
    with pytest.raises(db.OperationalError, match="database is locked"):
        await done(CHANGES[0](ours))
    await done(ours.rollback())

    await done(ours.execute(READ))
    other.execute("UPDATE t SET a = 8")
    with suppress(db.IntegrityError):
        await done(ours.execute("INSERT OR FAIL INTO t VALUES (1), (NULL)"))
    with pytest.raises(db.OperationalError, match="database is locked"):
        await done(ours.commit())
    await done(ours.begin("IMMEDIATE"))  # the program's own transaction reads anew
    await done(ours.execute("UPDATE t SET a = a + 1"))
    await done(ours.commit())
    assert other.execute(READ).fetchall() == [(9,)]


@pytest.mark.parametrize("driver", [db, aio], ids=["blocking", "asyncio"])
def test_a_change_after_a_stale_read_fails(node, database, driver):
    async def main():
        ours = await done(driver.connect(node, database, autocommit=False))
        with closing(db.connect(node, database, autocommit=True)) as other:
            await lose_no_update(ours, other)
        await done(ours.close())

    asyncio.run(main())


SCHEMA = "CREATE TABLE t (a NOT NULL); INSERT INTO t VALUES (0)"
UPDATE = "UPDATE t SET a = 5"
both_drivers = pytest.mark.parametrize("driver", [db, aio], ids=["blocking", "asyncio"])


def run(work, driver, node, database, **options):
    async def main():
        with closing(db.connect(node, database, autocommit=True, **options)) as other:
            other.executescript(SCHEMA)
            ours = await done(driver.connect(node, database, autocommit=False, **options))
            try:
                await work(ours, other)
            finally:
                await done(ours.close())

    asyncio.run(main())


async def is_refused(call, sql):
    with pytest.raises(db.OperationalError, match="database is locked"):
        await done(call(sql))


@both_drivers
def test_scripts_and_begin_keep_the_check(node, database, driver):
    async def work(ours, other):
        for script in (UPDATE, f"SAVEPOINT s; {UPDATE}; RELEASE s", f"BEGIN; {UPDATE}; END", f"PRAGMA user_version; {UPDATE}"):
            await done(ours.execute(READ))
            other.execute("UPDATE t SET a = 7")
            await is_refused(ours.executescript, script)
            assert (ours.in_transaction, other.execute(READ).fetchall()) == (False, [(7,)])
            await done(ours.rollback())
            await done(ours.execute(READ))
            await done(ours.executescript(script))
            assert (ours.in_transaction, other.execute(READ).fetchall()) == (False, [(5,)])
        with pytest.raises(db.IntegrityError):
            await done(ours.executescript("UPDATE t SET a = 6; UPDATE t SET a = NULL"))
        assert (ours.in_transaction, other.execute(READ).fetchall()) == (False, [(6,)])

        await done(ours.execute(READ))
        other.execute("UPDATE t SET a = 8")
        for call in (ours.execute, ours.executescript):
            for sql in ("BEGIN", "SAVEPOINT s", "ROLLBACK TO s"):
                await done(ours.execute(sql))
            await is_refused(call, UPDATE)
        await done(ours.execute("BEGIN"))
        await done(ours.commit())  # nothing was changed
        await done(ours.execute(UPDATE))

    run(work, driver, node, database)


@both_drivers
def test_another_flow_does_not_end_the_check(node, database, driver):
    async def elsewhere(call):
        async def task():
            await call()

        await (asyncio.create_task(task()) if driver is aio else asyncio.to_thread(call))

    async def work(ours, other):
        for end in (ours.rollback, ours.commit):
            await done(ours.execute(READ))
            other.execute("UPDATE t SET a = a + 1")
            await elsewhere(end)
            await is_refused(ours.execute, UPDATE)
            await done(ours.rollback())
        await elsewhere(lambda: ours.execute(READ))
        other.execute("UPDATE t SET a = a + 1")
        await is_refused(ours.execute, UPDATE)
        await done(ours.rollback())

        async def write():
            async with AsyncExitStack() as stack:
                await done((stack.enter_async_context if driver is aio else stack.enter_context)(ours.transaction()))
                await done(ours.execute("UPDATE t SET a = 9"))
                has_written.set()
                await has_read.wait()

        has_written, has_read = asyncio.Event(), asyncio.Event()
        writer = asyncio.create_task(write())
        await has_written.wait()
        await done(ours.execute(READ))  # passes the other flow's transaction
        has_read.set()
        await writer
        await is_refused(ours.execute, UPDATE)

    run(work, driver, node, database)


@both_drivers
def test_a_query_without_a_table_is_no_read(node, database, driver):
    async def work(ours, other):
        await done(ours.execute("SELECT 1"))
        other.execute("UPDATE t SET a = 7")
        await done(ours.execute(UPDATE))
        await done(ours.commit())
        await done(ours.execute("SELECT 7 IN t"))
        other.execute("UPDATE t SET a = 7")
        await is_refused(ours.execute, UPDATE)

    run(work, driver, node, database)


@both_drivers
def test_the_check_allows_a_replay(cutter, database, driver):  # noqa: F811
    async def work(ours, other):
        await done(ours.execute(READ))
        await done(ours.execute(UPDATE))
        cutter.cut()
        await done(ours.execute("INSERT INTO t VALUES ('lost')"))
        await done(ours.commit())
        assert other.execute(READ).fetchall() == [(5,), ("lost",)]

    run(work, driver, None, database, addresses=[cutter.address], replay=True)
