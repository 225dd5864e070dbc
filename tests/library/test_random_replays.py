"""Runs random transactions with replay and on plain SQLite, while connections and leaders are lost.

Sometimes another writer gets between a loss and its replay. The model then repeats the transaction itself: the session must fail
if and only if a result differs. Every other error is needless, and fails the test.
"""

import asyncio
import inspect
import os
import random
import sqlite3
from collections import Counter
from contextlib import ExitStack, closing

import libdqlitepy
import pytest
from libdqlitepy import aio
from support.harness import voters

from .replaying import metric, proxied_node

pytestmark = pytest.mark.filterwarnings("ignore:a transaction was rolled back")
SEEDS = int(os.environ.get("REPLAY_SEEDS", "8"))
SCHEMA = "CREATE TABLE t(id INTEGER PRIMARY KEY, k UNIQUE, v); CREATE TABLE log(id INTEGER PRIMARY KEY)"
TABLES = ("SELECT * FROM t ORDER BY id", "SELECT * FROM log")
ALL = 10_000


def random_call(dice):
    """Returns the cursor's method, the text, the values, and the number of rows to read."""
    key, value = dice.randrange(60), dice.choice([None, dice.randrange(9), dice.random(), "é" * dice.randrange(20), b"\0x"])
    conflict = dice.choice(["ABORT"] * 4 + ["IGNORE", "REPLACE", "FAIL"] * 2 + ["ROLLBACK"])
    sets = [(dice.randrange(200), value) for _ in range(dice.choice([2, 20]))]
    script = [f"INSERT INTO log VALUES ({dice.randrange(200)})" for _ in range(3)]
    savepoint = dice.choice(["SAVEPOINT", "SAVEPOINT", "RELEASE", "ROLLBACK TO"]) + dice.choice([" a", " b"])
    return dice.choice(
        [
            ("execute", f"INSERT OR {conflict} INTO t (k, v) VALUES (?, ?), (?, 0)", (key, value, key + 7), 0),
            ("execute", "UPDATE t SET v = ? WHERE k BETWEEN ? AND ?", (value, key, key + 5), 0),
            ("execute", "DELETE FROM t WHERE k % 7 = ? RETURNING id, v", (key % 7,), dice.choice([1, ALL])),
            ("execute", "SELECT * FROM t WHERE k < ? ORDER BY id", (key,), ALL),
            ("execute", "SELECT id, v, zeroblob(30000) FROM t ORDER BY id LIMIT 9", (), dice.choice([1, 4, ALL])),
            ("execute", "SELECT absent FROM t", (), ALL),
            ("execute", savepoint, (), 0),
            ("execute", savepoint, (), 0),
            ("executemany", f"INSERT OR {dice.choice(['ABORT', 'IGNORE'])} INTO t (k, v) VALUES (?, ?)", sets, 0),
            ("executescript", ";".join(script), None, 0),
        ]
    )


def numbers(cursor, method, sql):
    has_rowid = method == "execute" and sql.startswith("INSERT") and cursor.rowcount > 0
    has_count = method != "executescript" and sql.startswith(("INSERT", "UPDATE"))
    return has_count and cursor.rowcount, has_rowid and cursor.lastrowid


def expect(model, method, sql, values, wanted):
    try:
        if method == "executemany":
            model.execute("SAVEPOINT batch")
            cursor = model.executemany(sql, values)
        else:
            for statement in sql.split(";"):
                cursor = model.execute(statement, values or ())
        return cursor.fetchall() if wanted else numbers(cursor, method, sql)
    except sqlite3.Error as error:
        if method == "executemany":
            model.execute("ROLLBACK TO batch")
        return str(error)
    finally:
        if method == "executemany":
            model.execute("RELEASE batch")


async def done(result):
    return await result if inspect.isawaitable(result) else result


class Pair:
    """One database, and its model."""

    def __init__(self, db, other, model):
        self.db, self.other, self.model, self.calls = db, other, model, []
        other.executescript(SCHEMA)
        model.executescript(SCHEMA)

    async def run(self, *call):
        method, sql, values, wanted = call
        expected = expect(self.model, *call)
        self.calls.append((call, expected))
        try:
            cursor = await done(getattr(self.db, method)(sql, *([] if values is None else [values])))
            found = await done(cursor.fetchmany(wanted)) if wanted else numbers(cursor, method, sql)
            await done(cursor.close())
            assert found == (expected[:wanted] if wanted else expected), call
        except libdqlitepy.Error as error:
            assert isinstance(expected, str) and expected in str(error), call
        assert self.db.in_transaction == self.model.in_transaction, call

    async def step(self, dice):
        if not self.model.in_transaction:
            self.calls = []
            assert all(self.other.execute(sql).fetchall() == self.model.execute(sql).fetchall() for sql in TABLES)
            await self.run("execute", dice.choice(["BEGIN", "BEGIN IMMEDIATE", "SAVEPOINT a"]), (), 0)
        elif dice.random() < 0.15:
            await self.run("execute", dice.choice(["COMMIT"] * 4 + ["ROLLBACK"]), (), 0)
        else:
            await self.run(*random_call(dice))

    async def meet_other_writer(self, dice, proxy):
        """Returns whether the transaction has survived."""
        key = dice.randrange(60)
        write = dice.choice([f"REPLACE INTO t (k) VALUES ({key})", f"UPDATE t SET v = 'other' WHERE k % 9 = {key % 9}"])
        self.model.rollback()
        self.model.execute(write)
        is_same = all(expect(self.model, *call) == seen for call, seen in self.calls)
        proxy.cut("'lost'", lambda: self.other.execute(write))
        if is_same:
            await self.run("execute", "SELECT 'lost'", (), ALL)
        else:
            with pytest.raises(libdqlitepy.TransactionLostError, match="another result|UNIQUE"):
                await done(self.db.execute("SELECT 'lost'"))
            await self.run("execute", "ROLLBACK", (), 0) if self.model.in_transaction else await done(self.db.rollback())
        return is_same


async def play(seed, steps, addresses, connect_other, disturb):
    """The second database uses asyncio, and so the library's queues."""
    dice, options = random.Random(seed), {"addresses": addresses, "autocommit": True, "replay": True}
    with ExitStack() as stack:
        blocking = stack.enter_context(closing(libdqlitepy.connect(database="a.db", **options)))
        queued = await aio.connect(database="b.db", **options)
        try:
            pairs = []
            for db, name in ((blocking, "a.db"), (queued, "b.db")):
                model = stack.enter_context(closing(sqlite3.connect(":memory:", isolation_level=None)))
                pairs.append(Pair(db, stack.enter_context(closing(connect_other(name))), model))
            for step in range(steps):
                pair = dice.choice(pairs)
                await disturb(step, dice, pair)
                await pair.step(dice)
        finally:
            await queued.close()


@pytest.mark.parametrize("seed", [0, *(pytest.param(seed, marks=pytest.mark.long) for seed in range(1, SEEDS))])
def test_lost_connections(tmp_path, seed):
    survivals, before = Counter(), metric("replays")

    async def disturb(_, dice, pair):
        node.proxy.countdowns, draw = [], dice.random()
        if draw < 0.1 and pair.model.in_transaction:
            survivals[await pair.meet_other_writer(dice, node.proxy)] += 1
        elif draw < 0.5:
            # The second loss often hits the replay.
            node.proxy.countdowns = [dice.choice([0, 0, 1, 2, 3]), dice.randrange(30)]

    with proxied_node(tmp_path) as node:
        asyncio.run(play(seed, 400, [node.address], lambda name: libdqlitepy.connect(node, name, autocommit=True), disturb))
    assert survivals[True] and survivals[False] and metric("replays") > before + 40


@pytest.mark.long
@pytest.mark.parametrize("seed", range(2))
def test_killed_leaders(tmp_path, seed):
    """If CLUSTER_EARLIER_LIBRARY is set, the first leader returns with that release."""
    earlier = [library for library in [os.environ.get("CLUSTER_EARLIER_LIBRARY")] if library]
    before = metric("replays")

    async def disturb(step, *_):
        if step % 25 == 24:
            leader = members.settle()
            leader.kill()
            if earlier:
                leader.library = earlier.pop()
            leader.start()

    with voters(tmp_path, 3) as members:
        asyncio.run(play(seed, 300, members.addresses, members.connect, disturb))
    assert metric("replays") > before + 10
