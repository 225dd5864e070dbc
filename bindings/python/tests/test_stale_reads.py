"""With autocommit=False, a change fails as in sqlite3 if another connection has committed since the first read."""

import asyncio
import inspect
from contextlib import closing, suppress

import pytest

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
