"""Runs random transactions with replay and on plain SQLite, while connections and leaders are lost.

Sometimes another writer gets between a loss and its replay. The model then repeats the transaction itself: the session must fail
if and only if a received row differs, the transaction has read the database's version, or it had the write lock and the other
writer has changed something. One that an operator has ended must fail too. Every other error is needless, and fails the test.
"""

import asyncio
import inspect
import random
import sqlite3
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, suppress

import libdqlitepy
import pytest
from libdqlitepy import aio
from support import wait_until
from support.harness import voters
from support.releases import EARLIER, needs_earlier
from support.seeds import chosen_seed

from .random_calls import ALL, FLOOD, SCHEMA, SEEDS, TABLES, expect, numbers, random_call
from .replaying import metric, proxied_node

pytestmark = pytest.mark.filterwarnings("ignore:a transaction was rolled back")
VERSIONS = ("PRAGMA data_version", 'pragma main."DATA_VERSION"; -- why', "SELECT * FROM pragma_data_version()", None, None)


async def done(result):
    return await result if inspect.isawaitable(result) else result


class Pair:
    """One database, and its model."""

    def __init__(self, name, db, other, model):
        self.name, self.db, self.other, self.model = name, db, other, model
        self.calls, self.commits, self.saw_version = [], [], False
        # The number of the other writer's changes, and that number when each version was first read.
        self.changes, self.versions = 0, {}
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
        self.saw_version &= self.model.in_transaction

    async def fetch(self, sql):
        cursor = await done(self.db.execute(sql))
        return await done(cursor.fetchall()) if cursor.description else None

    async def read_version(self, dice):
        sql = dice.choice(VERSIONS)
        # A closed cursor of asyncio may still be replaying in the background. database_version would make that replay fail.
        await self.run("execute", "SELECT 1", (), ALL)
        version = await done(self.fetch(sql) if sql else self.db.database_version())
        # The table's values hold only within one connection (docs/using/sql.md).
        if not (sql and sql.startswith("SELECT")):
            assert self.versions.setdefault(repr(version), self.changes) == self.changes, "a version hides a change"
        self.saw_version = self.model.in_transaction

    async def check_lost(self):
        with pytest.raises(libdqlitepy.TransactionLostError):
            await self.fetch("INSERT INTO log VALUES (-1)")
        await done(self.db.rollback())
        self.model.rollback()
        self.saw_version = False

    async def step(self, dice):
        if not self.model.in_transaction:
            self.calls = []
            assert all(self.other.execute(sql).fetchall() == self.model.execute(sql).fetchall() for sql in TABLES)
            await self.run("execute", dice.choice(["BEGIN", "BEGIN IMMEDIATE", "SAVEPOINT a"]), (), 0)
        elif dice.random() < 0.15:
            await self.run("execute", dice.choice(["COMMIT"] * 4 + ["ROLLBACK"]), (), 0)
        else:
            await self.run(*random_call(dice))
        if self.saw_version:
            # Waits for the rows of a closed cursor of asyncio. A loss meant for the other database would end this transaction.
            await self.run("execute", "SELECT 1", (), ALL)

    def repeat_in_model(self):
        """Returns the calls with their new results, and whether the fetched rows are the same.

        Whether a change in the unread rows of a closed cursor counts depends on how many of them had arrived.
        """
        repeated = []
        for call, seen in self.calls:
            now, wanted = expect(self.model, *call), call[3]
            if now != seen and not (wanted and now[:wanted] == seen[:wanted]):
                return repeated, False
            repeated.append((call, now))
        return repeated, True

    async def meet_other_writer(self, dice, proxy, client, pool):
        """Returns the transaction's fate."""
        key = dice.randrange(60)
        replace = f"REPLACE INTO t (k, v) VALUES ({key}, 'other {self.changes}')"
        write = dice.choice([replace, f"UPDATE t SET v = 'other' WHERE k % 9 = {key % 9} AND v IS NOT 'other'"])
        # The rows of a closed cursor of asyncio may still be arriving.
        await self.run("execute", "SELECT 1", (), ALL)
        self.model.rollback()
        rows = self.model.execute(TABLES[0]).fetchall()
        self.model.execute(write)
        has_changed = rows != self.model.execute(TABLES[0]).fetchall()
        self.changes += has_changed
        repeated, may_be_same = self.repeat_in_model()
        is_same = repeated == self.calls
        # The proxy's thread reads the version while the session is in a call.
        reads_version = key % 10 == 0
        self.saw_version |= reads_version
        had_lock = any(it.database == self.name and it.write_lock_ms is not None for it in client.sessions().sessions)

        def commit_when_awaited():
            wait_until(lambda: any(it.database == self.name and it.state == "waiting" for it in client.sessions().sessions))
            self.other.execute("COMMIT")

        def meanwhile():
            if reads_version:
                self.db._database_version()
            if had_lock and not self.saw_version and key % 4:
                # The replay has to wait for the lock before it repeats its first read.
                self.other.executescript(f"BEGIN IMMEDIATE; {write}")
                self.commits.append(pool.submit(commit_when_awaited))
            else:
                self.other.execute(write)

        proxy.cut("'lost'", meanwhile)
        if is_same and not self.saw_version and not (had_lock and has_changed):
            await self.run("execute", "SELECT 'lost'", (), ALL)
            return "survived"
        if may_be_same and not self.saw_version and not had_lock:
            with suppress(libdqlitepy.TransactionLostError):
                await self.fetch("SELECT 'lost'")
                self.calls = repeated
                return "survived"
            await self.check_lost()
            return "differed"
        fate = "differed" if not is_same else "saw version" if self.saw_version else "overtaken"
        reason = "version" if self.saw_version else "another writer" if is_same else "another result|UNIQUE"
        reason += "|another writer" * bool(may_be_same and not self.saw_version)
        with pytest.raises(libdqlitepy.TransactionLostError, match=reason):
            await self.fetch("SELECT 'lost'")
        assert proxy.fault is None, "the transaction was lost before the other writer's turn"
        await self.check_lost()
        return fate

    async def meet_operator(self, dice, proxy, client):
        """Returns the transaction's fate."""

        def sessions():
            return [it for it in client.sessions().sessions if it.database == self.name and it.transaction_ms is not None]

        def end(is_sending):
            # The leader may not have noticed yet that an earlier connection is closed.
            (own,) = wait_until(lambda: [it.state == "sending" for it in sessions()] == [is_sending] and sessions())
            client.end_session(own.id)
            proxy.countdowns = countdowns

        fate = dice.choice(["ended", "ended unheard", "ended amid rows"])
        # The answer with the reason is lost. The second loss often hits the session's question about its old connection.
        countdowns = [0, dice.randrange(8)] if fate == "ended unheard" else []
        sql = dice.choice(["SELECT 1", "DELETE FROM t", "SAVEPOINT b", "COMMIT"])
        await self.run("execute", TABLES[1], (), ALL)
        if fate == "ended amid rows":
            sql, proxy.amid_rows[b"flood"] = FLOOD, lambda: end(True)
        else:
            end(False)
        with pytest.raises(libdqlitepy.Error, match="an operator|version" if self.saw_version else "an operator"):
            await self.fetch(sql)
        proxy.countdowns = []
        await self.check_lost()
        return fate


async def play(seed, steps, addresses, connect_other, disturb):
    """The second database uses asyncio, and so the library's queues."""
    dice, options = random.Random(chosen_seed(seed)), {"addresses": addresses, "autocommit": True, "replay": True}
    with ExitStack() as stack:
        blocking = stack.enter_context(closing(libdqlitepy.connect(database="a.db", **options)))
        queued = await aio.connect(database="b.db", **options)
        try:
            pairs = []
            for db, name in ((blocking, "a.db"), (queued, "b.db")):
                model = stack.enter_context(closing(sqlite3.connect(":memory:", isolation_level=None)))
                pairs.append(Pair(name, db, stack.enter_context(closing(connect_other(name))), model))
            for step in range(steps):
                pair = dice.choice(pairs)
                await disturb(step, dice, pair)
                await pair.step(dice)
        finally:
            await queued.close()


@pytest.mark.parametrize("seed", [0, *(pytest.param(seed, marks=pytest.mark.long) for seed in range(1, SEEDS))])
def test_lost_connections(tmp_path, seed):
    lose_connections(proxied_node(tmp_path), seed)


@pytest.mark.long
@pytest.mark.parametrize("seed", range(SEEDS // 2))
def test_losses_between_two_hosts(tmp_path, seed):
    lose_connections(proxied_node(tmp_path, is_distant=True), seed)


def lose_connections(new_node, seed):
    fates, before = Counter(), metric("replays")

    async def disturb(_, dice, pair):
        node.proxy.countdowns, draw = [], dice.random()
        if draw > 0.96:
            await pair.read_version(dice)
        elif draw > 0.92 and pair.model.in_transaction:
            fates[await pair.meet_operator(dice, node.proxy, client)] += 1
        elif draw < (0.5 if pair.saw_version else 0.1) and pair.model.in_transaction:
            fates[await pair.meet_other_writer(dice, node.proxy, client, pool)] += 1
            while pair.commits:
                pair.commits.pop().result()
        elif draw < 0.5:
            # The second loss often hits the replay.
            node.proxy.countdowns = [dice.choice([0, 0, 1, 2, 3]), dice.randrange(30)]

    def connect_other(name):
        return libdqlitepy.connect(node, name, autocommit=True, check_same_thread=False)

    with new_node as node, libdqlitepy.Client([node.address]) as client, ThreadPoolExecutor(1) as pool:
        asyncio.run(play(seed, 500, [node.address], connect_other, disturb))
    print(fates)
    # The default seed must meet every fate.
    assert len(fates) >= (4 if chosen_seed(seed) else 7) and fates["survived"] and fates["overtaken"] and fates["differed"]
    assert metric("replays") > before + 40


@pytest.mark.long
@pytest.mark.parametrize("seed", range(2))
def test_killed_leaders(tmp_path, seed):
    before = metric("replays")

    async def disturb(step, *_):
        if step % 25 == 24:
            leader = members.settle()
            leader.kill()
            leader.start()

    with voters(tmp_path, 3) as members:
        asyncio.run(play(seed, 300, members.addresses, members.connect, disturb))
    assert metric("replays") > before + 10


@pytest.mark.long
@needs_earlier
@pytest.mark.parametrize("libraries", ["old old", "old new", "new old"])
def test_a_writer_is_replayed_beside_an_earlier_release(tmp_path, libraries):
    with voters(tmp_path, 1) as members, ExitStack() as stack:
        node = members[1]
        first, second = ({"old": EARLIER, "new": node.library}[word] for word in libraries.split())

        def restart(library):
            node.kill()
            node.library = library
            node.start()

        restart(first)
        reader, writer = (stack.enter_context(closing(members.connect(replay=True))) for _ in range(2))
        writer.executescript("CREATE TABLE t AS SELECT 7 AS a; BEGIN IMMEDIATE; DELETE FROM t")
        reader.executescript("BEGIN; SELECT * FROM t")
        restart(second)
        assert reader.execute("SELECT a FROM t").fetchall() == [(7,)]
        writer.execute("COMMIT")
        assert writer.execute("SELECT a FROM t").fetchall() == []
