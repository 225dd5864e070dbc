"""Callers share a connection, write in every form, and fail at random. Each must find exactly what it was told.

Some hand a change to a helper that ends. Such a request may fail, and may make others fail, but is never stored in part.

Under `check_same_thread=False` the program keeps its own lock for the forms that others could join, and hands each step over.
"""

import asyncio
import inspect
import os
import random
import time
import warnings
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import AsyncExitStack, nullcontext
from threading import Lock

import pytest
from both_drivers import Tasks, Threads, connected
from support.seeds import chosen_seed

import libdqlitepy as db
from libdqlitepy import aio
from libdqlitepy._turns import empty, line, rules

REQUESTS, CALLERS = int(os.environ.get("DQLITEPY_TEST_REQUESTS", "240")), 6
SCHEMA = "CREATE TABLE part (request NOT NULL); CREATE TABLE counter AS SELECT 0 AS n"
INSERT = "INSERT INTO part VALUES (?)"
BARE = ["execute", "executemany", "returning", "script", "begin", "statements", "savepoint", "unless open"]
EXCLUSIVE = ["transaction", "run_transaction", "run_whole"]
FORMS = [*BARE, "block", *EXCLUSIVE, "read", "stray commit", "stray rollback"]
FAULTS = ["first", "constraint", "conflict", "exception", *[None] * 5]


@pytest.fixture(autouse=True)
def scripts_roll_back():
    warnings.filterwarnings("ignore", "a transaction was rolled back .* in executescript")


@pytest.fixture(autouse=True)
def long_grace(monkeypatch):
    """Each caller rolls back after its failure. A stalled one would otherwise lose its empty transaction to the next."""
    monkeypatch.setattr(empty, "_GRACE_S", 60)
    monkeypatch.setattr(empty, "_GRACE_AFTER_READ_S", 60)


class PlannedError(Exception):
    pass


async def done(result):
    return await result if inspect.isawaitable(result) else result


def at_once(coroutine):
    """The blocking driver never suspends a request."""
    try:
        coroutine.send(None)
    except StopIteration as end:
        return end.value
    raise AssertionError


class Request:
    """Stores two parts, and raises a counter by the value that it has read."""

    def __init__(self, shared, seed, number, helpers):
        dice = random.Random(f"{seed} {number}")
        self.shared, self.number, self.form, self.fault = shared, number, dice.choice(FORMS), dice.choice(FAULTS)
        self.is_async, self.helpers = isinstance(shared, aio.Connection), self.form in BARE and helpers

    async def call(self, name, *arguments):
        async def step():
            result = await done(getattr(self.shared, name)(*arguments))
            return await done(result.fetchall()) if getattr(result, "description", None) else None

        if not self.is_async:
            time.sleep(0.0001)  # lets other threads in
        if not self.helpers:
            return await step()
        return await asyncio.create_task(step()) if self.is_async else self.helpers.submit(at_once, step()).result()

    async def work(self, _=None):
        first = [None if self.fault == "first" else self.number]
        if self.form == "executemany":
            await self.call("executemany", INSERT, [first])
        elif self.form == "script":
            await self.call("executescript", f"BEGIN IMMEDIATE; INSERT INTO part VALUES ({first[0] or 'NULL'})")
        else:
            await self.call("execute", INSERT + " RETURNING 1" * (self.form == "returning"), first)
        [(count,)] = await self.call("execute", "SELECT n FROM counter")
        await self.call("execute", "UPDATE counter SET n = ?", [count + 1])
        if self.fault == "exception":
            raise PlannedError
        verb = "INSERT OR ROLLBACK" if self.fault == "conflict" else "INSERT"
        await self.call("execute", f"{verb} INTO part VALUES (?)", [None if self.fault else self.number])

    async def bare(self):
        ends = not (self.form == "unless open" and self.shared.in_transaction)
        try:
            if self.form in ("begin", "unless open") and ends:
                await self.call("begin", "IMMEDIATE")
            elif self.form in ("statements", "savepoint"):
                await self.call("execute", "BEGIN" if self.form == "statements" else "SAVEPOINT own")
            await self.work()
            if ends:
                await (self.call("execute", "COMMIT") if self.form == "statements" else self.call("commit"))
        except BaseException:
            await self.call("rollback")
            raise

    async def perform(self):
        shared = self.shared
        if self.form in BARE:
            await self.bare()
        elif self.form == "run_transaction":
            await done(shared.run_transaction(self.work if self.is_async else lambda _: at_once(self.work())))
        elif self.form == "run_whole":
            parts = [(INSERT, [self.number]), (INSERT, [None if self.fault else self.number])]
            await done(shared.run_whole(["UPDATE counter SET n = n + 1", *parts]))
        elif self.form in ("block", "transaction"):
            async with AsyncExitStack() as stack:
                enter = stack.enter_async_context if self.is_async else stack.enter_context
                await done(enter(shared if self.form == "block" else shared.transaction()))
                await self.work()
        elif self.form == "read":
            halves = await self.call("execute", "SELECT request FROM part GROUP BY 1 HAVING count(*) <> 2")
            return f"has read the halves {halves}" if halves else "nothing"
        else:
            await self.call(self.form.split()[1])
            return "nothing"
        return "stored"

    async def outcome(self):
        try:
            return await self.perform()
        except (PlannedError, db.IntegrityError):
            return "failed"
        except db.Error as error:
            return repr(error)


class Handover(Request):
    """Every fourth request leaves its first change, or all of them, to a thread or task that ends before the commit."""

    async def perform(self):
        if self.number % 4:
            return await super().perform()

        async def helper():
            await (self.work() if self.number % 8 else self.call("execute", INSERT, [self.number]))

        self.form, self.fault = "execute", None
        try:
            if self.is_async:
                await asyncio.create_task(helper())
                await asyncio.sleep(0.002)  # lets others find the changes
            else:
                with ThreadPoolExecutor(1) as thread:
                    thread.submit(at_once, helper()).result()
                time.sleep(0.002)
            if not self.number % 8:
                await self.call("execute", "UPDATE counter SET n = n + 1")
                await self.call("execute", INSERT, [self.number])
            if self.number % 3 or self.shared.in_transaction:
                await self.call("commit")
        except BaseException:
            await self.call("rollback")
            raise
        return "stored"

    async def outcome(self):
        outcome = await super().outcome()
        return "failed" if "has ended without commit()" in outcome else outcome


def broken_promises(node, database, driver, seed, *, hands_over, kind=Request):
    def requests(shared, caller):
        return (kind(shared, seed, it, hands_over and helpers) for it in range(1 + caller, REQUESTS, CALLERS))

    def thread(shared, caller, lock):
        for request in requests(shared, caller):
            with lock if hands_over and request.form not in EXCLUSIVE else nullcontext():
                told[request.number] = request.form, at_once(request.outcome())

    async def task(shared, caller, lock):
        for request in requests(shared, caller):
            async with lock if hands_over and request.form not in EXCLUSIVE else nullcontext():
                told[request.number] = request.form, await request.outcome()

    async def work(shared):
        await done(shared.executescript(SCHEMA))
        lock = asyncio.Lock() if driver is Tasks else Lock()
        with ThreadPoolExecutor(CALLERS) as threads:
            if driver is Tasks:
                await asyncio.gather(*(task(shared, it, lock) for it in range(CALLERS)))
            else:
                list(threads.map(lambda it: thread(shared, it, lock), range(CALLERS)))
        await done(shared.rollback())
        return [await done(driver.rows(shared, f"SELECT * FROM {it}")) for it in ("part", "counter")]

    told, options = {}, {"check_same_thread": False} if hands_over else {}
    with ThreadPoolExecutor(2) as helpers:
        rows, [(counter,)] = asyncio.run(connected(work, driver, node, database, **options))
    parts, expected = Counter(number for (number,) in rows), {"stored": 2, "failed": 0, "nothing": 0}
    assert kind is Handover or {form for form, _ in told.values()} == set(FORMS)
    assert "stored" in {outcome for _, outcome in told.values()}
    broken = {number: (*it, parts[number]) for number, it in told.items() if parts[number] != expected.get(it[1])}
    return broken if counter == len(parts) else {**broken, 0: ("counter", "stored", counter)}


@pytest.mark.parametrize("hands_over", [False, True])
@pytest.mark.parametrize("driver", [Threads, Tasks])
def test_each_caller_gets_what_it_was_told(node, database, driver, hands_over):
    assert broken_promises(node, database, driver, chosen_seed(1), hands_over=hands_over) == {}


@pytest.mark.parametrize("driver", [Threads, Tasks])
def test_no_stranger_hides_a_handover(node, database, driver, monkeypatch):
    monkeypatch.setattr(line, "_LOOK_AGAIN_S", 0.001)  # nothing wakes the waiters of an owner that has ended
    assert broken_promises(node, database, driver, chosen_seed(1), hands_over=False, kind=Handover) == {}


@pytest.mark.parametrize("driver", [Threads, Tasks])
def test_the_model_finds_a_join_of_two_callers(node, database, driver, monkeypatch):
    joins = [rules.RUN if it is rules.WAIT else it for it in rules._TABLE["foreign"]]
    monkeypatch.setitem(rules._TABLE, "foreign", joins)
    broken = broken_promises(node, database, driver, 1, hands_over=False)
    assert {"stored", "failed"} & {outcome for _, outcome, _ in broken.values()}  # a wrong result, and not only an error
