"""Random requests on one connection, and the check of what they have stored. Web servers import this module too."""

import asyncio
import random
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import nullcontext, suppress
from contextvars import Context, copy_context

import libdqlitepy

SCHEMA = """
CREATE TABLE part (request NOT NULL); CREATE TABLE counter AS SELECT 0 AS n;
CREATE TRIGGER keep BEFORE DELETE ON counter BEGIN SELECT RAISE(ROLLBACK, 'kept'); END
"""
INSERT = "INSERT INTO part VALUES (?)"
PARTS = "SELECT * FROM part WHERE request = ?"
FORMS = ["block", "block", "transaction", "transaction", "run_transaction", "read_only"]
CAUGHT = ["caught conflict", "caught trigger"]  # not in `with db:`, which would store the other changes as in sqlite3
FAULTS = ["at once", "constraint", "rollback", *CAUGHT, "exception", "cancelled", *[None] * 7]
FAILING = {
    "at once": "INSERT INTO part VALUES (NULL)",
    "constraint": "INSERT INTO part VALUES (NULL)",
    "rollback": "INSERT OR ROLLBACK INTO part VALUES (NULL)",
    "caught conflict": "INSERT OR ROLLBACK INTO part VALUES (NULL)",
    "caught trigger": "DELETE FROM counter RETURNING n",
}


class PlannedError(Exception):
    pass


class Request:
    """Stores two parts, and raises a counter by the value that it has read."""

    def __init__(self, seed, number, form=None):
        dice = random.Random(f"{seed} {number}")
        self.number, self.fault, self.form = number, dice.choice(FAULTS), form or dice.choice(FORMS)
        self.delegates, self.nests = dice.random() < 0.3, dice.random() < 0.3 and self.form == "transaction"
        self.cancelled_after = dice.random() ** 3 / 20 if self.fault == "cancelled" else None
        self.delay = dice.random() / 100  # without it, a client would always arrive between two transactions
        self.has_straggler, self.drops_generator = dice.random() < 0.5, dice.random() < 0.2
        self.catches = self.fault in CAUGHT and self.form in ("transaction", "run_transaction")
        self.continues_nested = dice.random() < 0.3
        self.straggler = None

    def statements(self):
        """Receives the rows of each."""
        if self.form == "read_only":
            [(count,)] = yield "SELECT n FROM counter", []
            assert (yield "SELECT count(*) AS data_version FROM part", []) == [(2 * count,)]
            return
        if self.fault == "at once":
            yield FAILING[self.fault], []
        if self.form == "block":  # it has the lock only from its first change
            yield INSERT, [self.number]
        [(count,)] = yield "SELECT n FROM counter", []
        if self.form != "block":
            yield INSERT, [self.number]
        yield "UPDATE counter SET n = ?", [count + 1]
        if self.fault in FAILING and not self.catches:
            yield FAILING[self.fault], []
        if self.fault == "exception":
            raise PlannedError
        if not self.catches:
            yield INSERT, [self.number]

    def _block(self, db):
        return db if self.form == "block" else db.transaction(read_only=self.form == "read_only")

    def work(self, it, helpers=None):
        statements, rows = self.statements(), None
        while statement := _next(statements, rows):
            is_delegated = helpers and self.delegates and self.form == "transaction"
            cursor = helpers.submit(it.execute, *statement).result() if is_delegated else it.execute(*statement)
            rows = cursor.description and cursor.fetchall()
            time.sleep(0.0001)  # lets other threads in
            if self.nests:
                with suppress(PlannedError), it.transaction() as inner:
                    inner.execute(INSERT, [self.number])
                    raise PlannedError
        if self.catches:
            with suppress(libdqlitepy.IntegrityError):
                it.execute(FAILING[self.fault])
            with it.transaction() if self.continues_nested else nullcontext(it) as rest:
                rest.execute(INSERT, [self.number])

    def run(self, db, helpers=None):
        time.sleep(self.delay)
        if self.form == "run_transaction":
            return db.run_transaction(self.work)
        generator = _unfinished(db)
        if helpers and self.drops_generator:
            Context().run(next, generator)
        with self._block(db) as it:
            self.work(it, helpers)
            return generator.close()  # as the collector does with that of another thread

    async def work_async(self, it):
        async def undone():
            with suppress(PlannedError):
                async with it.transaction() as inner:
                    await inner.execute(INSERT, [self.number])
                    raise PlannedError

        statements, rows = self.statements(), None
        while statement := _next(statements, rows):
            call = it.execute_fetchall(*statement)
            if self.nests:
                _, rows = await asyncio.gather(undone(), call)
            else:
                rows = await (asyncio.ensure_future(call) if self.delegates else call)
        if self.catches:
            with suppress(libdqlitepy.IntegrityError):
                await it.execute(FAILING[self.fault])
            async with it.transaction() if self.continues_nested else nullcontext(it) as rest:
                await rest.execute(INSERT, [self.number])

    async def _run_async(self, db):
        if self.form == "run_transaction":
            return await db.run_transaction(self.work_async)
        async with self._block(db) as it:
            try:
                return await self.work_async(it)
            except BaseException:
                if self.has_straggler and self.form == "transaction":
                    self.straggler = asyncio.ensure_future(self._straggle(db))
                raise

    async def _straggle(self, db):
        """Continues after the failure, as the other tasks of a `gather` do."""
        await asyncio.sleep(self.delay)
        with suppress(libdqlitepy.ProgrammingError):
            async with db if self.delegates else db.transaction() as it:
                await it.execute(INSERT, [self.number])

    async def run_async(self, db):
        await asyncio.sleep(self.delay)
        try:
            await asyncio.wait_for(self._run_async(db), self.cancelled_after)
        finally:
            if self.straggler:
                await self.straggler

    def outcome(self, error=None):
        if error is None:
            return "read" if self.form == "read_only" else "stored"
        if isinstance(error, PlannedError | libdqlitepy.IntegrityError):
            return "failed"
        if self.fault in CAUGHT and isinstance(error, libdqlitepy.OperationalError) and "leave the block" in str(error):
            return "failed"
        if isinstance(error, asyncio.TimeoutError) and self.fault == "cancelled":
            return "cancelled"
        if isinstance(error, libdqlitepy.TransactionLostError):
            return "lost read" if self.form == "read_only" else "lost"
        return repr(error)


def _unfinished(db):
    with db:
        yield


def _next(statements, rows):
    with suppress(StopIteration):
        return statements.send(rows)


def check(db, told, elections, clients=8, failures_outside=0):
    """`told` has the outcome of each request. An election may cost the transactions that are open, and nothing else may."""
    allowed = {"stored": {2}, "read": {0}, "failed": {0}, "lost": {0}, "lost read": {0}, "refused": {0}, "cancelled": {0, 2}}
    parts, outcomes = Counter(number for (number,) in db.execute("SELECT request FROM part")), Counter(told.values())
    wrong = {number: (it, parts[number]) for number, it in told.items() if parts[number] not in allowed.get(it, ())}
    assert not wrong, wrong
    assert db.execute("SELECT n FROM counter").fetchall() == [(len(parts),)]
    assert outcomes["lost"] <= elections, outcomes
    assert outcomes["refused"] <= 2 * failures_outside, outcomes  # the failure's own caller, and the next writer
    lost_reads = Counter(number % clients for number, it in told.items() if it == "lost read")
    assert max(lost_reads.values(), default=0) <= elections, lost_reads  # each client's snapshot has a session of its own
    assert min(outcomes["stored"], outcomes["failed"]) > 0, outcomes


class RoughRequest(Request):
    """Also leaves things behind that must not make other requests fail or wait.

    `check` finds both faults, because a wait here times out.

    `litter` belongs to its client, and keeps abandoned generators.
    """

    def __init__(self, seed, number, litter):
        super().__init__(seed, number)
        dice = random.Random(f"rough {seed} {number}")
        self.fails_outside, self.abandons, self.has_stranger = (dice.random() < it for it in (0.05, 0.15, 0.3))
        self.has_stranger &= self.form in ("transaction", "read_only")
        self.litter, self.db, self.leaked, self.late_half, self.stranger = litter, None, None, None, None

    def run(self, db, helpers=None):
        self.db = db
        if self.fails_outside:
            with suppress(libdqlitepy.IntegrityError):
                db.execute(FAILING["at once"])
        if self.abandons:
            self.litter[:] = [_download(db)]
            next(self.litter[0])
        return super().run(db, helpers)

    def work(self, it, helpers=None):
        super().work(it, helpers)
        if self.has_stranger:
            with ThreadPoolExecutor(1) as new_pool:  # the pool's thread may inherit the context
                assert new_pool.submit(self.db.execute, PARTS, [self.number]).result().fetchall() == []

    async def run_async(self, db):
        self.db = db
        if self.fails_outside:
            with suppress(libdqlitepy.IntegrityError):
                await db.execute(FAILING["at once"])
        if self.abandons:
            while self.litter:
                await self.litter.pop().aclose()
            self.litter.append(_download_async(db))
            await asyncio.ensure_future(anext(self.litter[0]))
        try:
            await super().run_async(db)
        finally:
            if task := self.late_half or self.stranger:
                await task

    async def work_async(self, it):
        self.leaked = copy_context()  # as a server does that resumes reading its socket
        try:
            await super().work_async(it)
        except PlannedError:
            self.late_half = asyncio.ensure_future(self._write_late())
            raise
        if self.has_stranger:
            # The query is shielded: it may have joined another request's `with db:`, whose transaction a cancellation would
            # end.
            self.stranger = Context().run(asyncio.create_task, self.db.execute_fetchall(PARTS, [self.number]))
            assert await asyncio.shield(self.stranger) == []

    def outcome(self, error=None):
        """The driver cannot know that no request depends on a failed statement's lock. It never refuses a transaction()."""
        if "earlier, failed statement" not in str(error):
            return super().outcome(error)
        return "refused" if self.fails_outside or self.form == "block" else repr(error)

    async def _write_late(self):
        await asyncio.sleep(self.delay)
        with suppress(libdqlitepy.ProgrammingError):
            await asyncio.create_task(self.db.execute(INSERT, [self.number]))


def _download(db):
    with db.transaction(read_only=True) as tx:
        yield tx.execute("SELECT * FROM part")


async def _download_async(db):
    async with db.transaction(read_only=True) as tx:
        yield await tx.execute("SELECT * FROM part")
