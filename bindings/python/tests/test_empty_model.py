"""A program catches a failed INSERT, reads a counter and raises it, while other requests take its lock between any two steps.

Under check_same_thread=False, any thread or task may run each step.
No update may be lost, and nobody may be refused unless the lock was taken.
"""

import asyncio
import os
import random
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from functools import partial

import pytest
import shared_connections
from both_drivers import Tasks, Threads, connected
from shared_connections import INSERT, stored
from support.seeds import chosen_seed

import libdqlitepy as db
from libdqlitepy._driver import spares
from libdqlitepy._turns import empty

other = shared_connections.other  # fixture

ROUNDS = int(os.environ.get("DQLITEPY_TEST_REQUESTS", "150"))
READS = ["SELECT a FROM t", "SELECT a + 0 * changes() FROM t", "PRAGMA user_version"]
MISTAKES = ["mistyped", "TRANSACTION a b", "TRANSACTION 5", "TRANSACTION SELECT", "/*"]
METHODS = ["execute", "executescript"]
RAISE = "UPDATE t SET a = a + 1"


class Round:
    def __init__(self, driver, dice, outsider, count):
        self.driver, self.dice, self.outsider, self.count = driver, dice, outsider, count
        self.is_taken, self.steps = False, []

    async def execute(self, sql, *, elsewhere):
        self.steps.append((sql, elsewhere))
        return await self.driver.call(lambda it: self.driver.rows(it, sql), elsewhere=elsewhere)

    async def read(self, sql, *, elsewhere):
        if self.dice.random() < 0.7:
            return await self.execute(sql, elsewhere=elsewhere)
        self.steps.append(("read_only", elsewhere))
        self.is_taken |= not spares.FOR_SNAPSHOTS  # without spares, a snapshot needs the connection's own session
        return await self.driver.call(
            lambda it: self.driver.transaction(it, lambda tx: self.driver.rows(tx, READS[0]), read_only=True),
            elsewhere=elsewhere,
        )

    async def transact(self, form, script):
        def request(it):
            if form == "run_transaction":
                return it.run_transaction(lambda tx: tx.executescript(script))
            return self.driver.transaction(it, lambda tx: tx.executescript(script))

        self.is_taken, elsewhere = True, self.dice.random() < 0.7  # one thread of a pool serves many requests
        self.steps.append((form, script, elsewhere))
        await self.driver.call(request, elsewhere=elsewhere)

    async def disturb(self):
        while self.dice.random() < 0.5:
            form = self.dice.choice(["transaction", "run_transaction", "read"] + ["outsider"] * (6 if self.outsider else 0))
            if form == "read":
                assert await self.execute(READS[0], elsewhere=True) == [(self.count,)]
            elif form == "outsider":
                self.is_taken, self.count = True, self.count + 1
                self.steps.append(form)
                transaction = self.driver.shared._turns.empty
                transaction.offered_at = max(transaction.offered_at - 2, 0)  # skips the 2 s that the leader would wait
                self.outsider(f"BEGIN; {RAISE}; PRAGMA user_version = {self.count}; COMMIT")
            elif self.dice.random() < 0.3:
                with pytest.raises(db.IntegrityError):
                    await self.transact(form, "INSERT OR ROLLBACK INTO t VALUES (NULL)")
            else:
                self.count += 1
                await self.transact(form, f"{RAISE}; PRAGMA user_version = {self.count}")

    async def commit_what_was_undone(self):
        await self.disturb()
        if self.dice.random() < 0.5:
            await self.driver.call(lambda it: it.rollback(), elsewhere=True)
        change = self.dice.choice([RAISE, "CREATE TABLE undone (a)"])
        with suppress(db.TransactionLostError):  # somebody has read
            await self.execute(change, elsewhere=True)
            with pytest.raises(db.IntegrityError):
                await self.execute("INSERT OR ROLLBACK INTO t VALUES (NULL)", elsewhere=True)
            with pytest.raises(db.OperationalError):
                await self.execute("COMMIT", elsewhere=False)
        await self.driver.call(lambda it: it.rollback(), elsewhere=False)
        return "undone"

    async def end_at_once(self):
        """Nobody has read, so each way to end the transaction succeeds."""
        if self.dice.random() < 0.7:
            self.count += 1
            await self.transact("transaction", f"{RAISE}; PRAGMA user_version = {self.count}")
        sql, method = self.dice.choice(["ROLLBACK", "commit;", "END /* of the request */"]), self.dice.choice(METHODS)
        self.steps.append((method, sql))
        await self.driver.call(lambda it: getattr(it, method)(sql), elsewhere=False)
        assert not self.driver.shared.in_transaction, self.steps
        return "ended"

    async def mistype(self, *, elsewhere):
        """A call that is refused, or that runs nothing, ends and begins nothing. So the program still relies on its lock."""
        if self.dice.random() < 0.3:
            verb = self.dice.choice(["ROLLBACK", "COMMIT", "BEGIN"])
            self.steps.append(("executemany", verb, elsewhere))
            await self.driver.call(lambda it: it.executemany(verb, []), elsewhere=elsewhere)
        if self.dice.random() < 0.1:
            self.steps.append(("begin", elsewhere))
            with pytest.raises(db.ProgrammingError):
                await self.driver.call(lambda it: it.begin("mistyped"), elsewhere=elsewhere)
        if self.dice.random() < 0.2:
            self.steps.append(("resume", elsewhere))
            with pytest.raises(db.ProgrammingError, match="nothing was changed"):
                await self.driver.call(lambda it: it.resume("damaged"), elsewhere=elsewhere)
        if self.dice.random() < 0.4:
            sql = f"{self.dice.choice(['ROLLBACK', 'COMMIT', 'END', 'BEGIN'])} {self.dice.choice(MISTAKES)}"
            try:
                await self.execute(sql, elsewhere=elsewhere)
            except db.OperationalError as error:
                if "syntax" not in str(error):
                    raise
            else:
                pytest.fail(f"{sql} has passed")

    async def play(self):
        fails, reads, updates = (self.dice.random() < 0.5 for _ in range(3))  # whether a helper takes each of these steps
        with pytest.raises(db.IntegrityError):
            await self.execute("INSERT INTO t VALUES (NULL)", elsewhere=fails)
        if self.dice.random() < 0.2:
            return await self.commit_what_was_undone()
        if self.dice.random() < 0.15:
            return await self.end_at_once()
        if not self.outsider or self.dice.random() < 0.2:  # the next read would notice an outsider
            await self.disturb()
        # The value of changes() is lost with the session.
        [(seen,)] = await self.read(self.dice.choice(READS[::2] if self.outsider else READS), elsewhere=reads)
        await self.disturb()
        if self.is_taken and not updates and not (fails and reads) and self.dice.random() < 0.5:
            if self.dice.random() < 0.5:
                await self.execute("ROLLBACK", elsewhere=True)
            else:
                with suppress(db.TransactionLostError):  # an unrelated caller gets the error first
                    await self.execute("UPDATE t SET a = a", elsewhere=True)
                await self.driver.call(lambda it: it.rollback(), elsewhere=True)
        try:
            await self.mistype(elsewhere=updates)
            await self.execute(f"UPDATE t SET a = {seen + 1}", elsewhere=updates)
        except db.TransactionLostError:
            assert self.is_taken, self.steps
            await self.driver.call(lambda it: it.rollback(), elsewhere=False)
            return "refused"
        self.count += 1
        await self.execute(f"PRAGMA user_version = {self.count}", elsewhere=updates)
        await self.driver.call(lambda it: it.commit(), elsewhere=updates)
        return "stored"


@pytest.mark.parametrize("setting", ["plain", "replay", "no spares"])
@pytest.mark.parametrize("has_outsider", [False, True])
@pytest.mark.parametrize("driver", [Threads, Tasks])
def test_no_update_is_lost(node, database, other, *, monkeypatch, driver, has_outsider, setting):
    def outsider(script):
        """Another connection writes, for which the leader ends the holder's session."""
        with db.Client([node.address]) as client:
            for session in client.sessions().sessions:
                if session.write_lock_ms is not None and session.database == database:
                    client.end_session(session.id)
        other.executescript(script)

    async def work(shared):
        dice, outcomes = random.Random(chosen_seed(1)), Counter()
        for _ in range(ROUNDS):
            game = Round(driver(shared), dice, has_outsider and outsider, *stored(other))
            outcomes[await game.play()] += 1
            assert stored(other) == [game.count], game.steps
        assert set(outcomes) == {"stored", "refused", "undone", "ended"}

    if setting == "no spares":
        monkeypatch.setattr(spares, "FOR_SNAPSHOTS", 0)
    for name in ("_GRACE_S", "_GRACE_AFTER_READ_S"):
        monkeypatch.setattr(empty, name, 0)
    other.execute(INSERT, [0])
    asyncio.run(connected(work, driver, node, database, replay=setting == "replay", check_same_thread=False))


@pytest.mark.parametrize(("driver", "fails_inside"), [(Threads, False), (Threads, True), (Tasks, False)])
def test_no_replay_hides_a_lost_lock_after_a_read_only_transaction(node, database, other, driver, fails_inside):
    """The model's outsider ends the session as an operator does, which rules a replay out."""

    async def work(shared):
        call = partial(driver(shared).call, elsewhere=False)

        def read(tx):
            if fails_inside:
                with ThreadPoolExecutor(1) as helper, pytest.raises(db.IntegrityError):
                    helper.submit(shared.execute, INSERT, [None]).result()
            return driver.rows(tx, READS[0])

        if not fails_inside:
            with pytest.raises(db.IntegrityError):
                await call(lambda it: it.execute(INSERT, [None]))
        [(seen,)] = await call(lambda it: driver.transaction(it, read, read_only=True))
        with closing(db.connect(node, database, autocommit=True)) as outsider:
            outsider.execute(RAISE)  # waits until the leader ends the empty transaction
        with pytest.raises(db.TransactionLostError):
            await call(lambda it: it.execute(f"UPDATE t SET a = {seen + 1}"))

    other.execute(INSERT, [0])
    asyncio.run(connected(work, driver, node, database, replay=True))
    assert stored(other) == [1]
