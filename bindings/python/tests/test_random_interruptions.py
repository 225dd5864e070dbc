"""Random programs give the rows of sqlite3 although other calls, KeyboardInterrupt and cancellations interrupt their calls.

Each step runs once on the driver. On sqlite3 it runs in every order that the interruption allows, and one of them has to agree.

For another run, set DQLITEPY_TEST_SEEDS=200.
"""

import asyncio
import itertools
import os
import random
import sqlite3
import time
import types
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress

import pytest
from interruptions import at_bytecode, press_ctrl_c
from support.seeds import chosen_seed

import libdqlitepy as db
from libdqlitepy import aio

SEEDS = [0, *(pytest.param(seed, marks=pytest.mark.long) for seed in range(1, int(os.environ.get("DQLITEPY_TEST_SEEDS", "4"))))]
STEPS = 400

INSERT, ALL = "INSERT INTO t VALUES (?)", "SELECT a FROM t ORDER BY rowid"
# These rows need several messages, so they occupy the session until they are read.
WIDE = "WITH RECURSIVE n(i) AS (SELECT 0 UNION ALL SELECT i + 1 FROM n LIMIT 8) SELECT i, ? || hex(zeroblob(15000)) FROM n"
RETURNING = "INSERT INTO t VALUES (?1), (?1), (?1) RETURNING a, a || hex(zeroblob(40000))"


def digest(rows):
    return [(first, text[:8], hash(text)) for first, text in rows]


def wide_rows(value):
    return digest((i, value + "00" * 15000) for i in range(8))


def begin(connection, _=None):
    if not connection.in_transaction:
        connection.execute("BEGIN IMMEDIATE")


def insert(connection, value):
    assert connection.execute(INSERT, [value]).rowcount == 1


def commit(connection, _):
    connection.commit()


def rollback(connection, _):
    connection.rollback()


def insert_and_commit(connection, value):
    insert(connection, value)
    connection.commit()


def select(connection, _):
    return connection.execute(ALL).fetchall()


def iterate(connection, value):
    return digest(connection.execute(WIDE, [value]))


def abandon(connection, value):
    return digest([connection.execute(WIDE, [value]).fetchone()])


def returning(connection, value):
    return digest(connection.execute(RETURNING, [value]).fetchall())


def many(connection, value):
    assert connection.executemany(INSERT, [[value], [value]]).rowcount == 2


def generated(connection, value):
    assert connection.executemany(INSERT, ([value] for _ in range(2))).rowcount == 2


def uncached(connection, value):
    connection.execute(f"INSERT INTO t VALUES ('{value}')")


def transaction(connection, value):
    try:
        connection.run_transaction(lambda _: insert(connection, value))
    except db.ProgrammingError as error:
        assert "of its own" in str(error)  # noqa: PT017 (only if a nested call has begun one first)
        insert_and_commit(connection, value)


CALLS = [insert, insert, commit, rollback, select, iterate, abandon, returning, many, generated, uncached]
# Calls with several effects, between which a nested call may come.
PARTS = {generated: [insert, insert], transaction: [begin, insert, commit]}


def on_sqlite3(state, autocommit, calls):
    """Makes the calls from this state on. Returns their results, and the new state."""
    committed, visible, inside = state
    with closing(sqlite3.connect(":memory:", isolation_level=None if autocommit else "")) as connection:
        connection.execute("CREATE TABLE t (a)")
        connection.executemany(INSERT, committed)
        connection.commit()
        if inside:
            begin(connection)
            connection.executemany(INSERT, visible[len(committed) :])
        results = {value: call(connection, value) for call, value in calls}
        visible, inside = select(connection, None), connection.in_transaction
        connection.rollback()
        return results, (select(connection, None), visible, inside)


@pytest.fixture
def observer(node, database):
    with closing(db.connect(node, database, autocommit=True)) as observer:
        observer.execute("CREATE TABLE t (a)")
        yield observer


def committed_rows(observer, is_locked):
    """Takes the write lock first, unless a transaction has it. So it fails if a lock remains, and sees a late write."""
    if not is_locked:
        observer.executescript("BEGIN IMMEDIATE; ROLLBACK")
    return select(observer, None)


class Program:
    def __init__(self, connection, observer, choose):
        self.connection, self.observer, self.choose = connection, observer, choose
        self.state, self.lengths, self.cursors, self.interruptions = ([], [], False), {}, [], 0

    def leave_open(self, connection, value):
        if connection is self.connection:
            self.cursors.append((connection.execute(WIDE, [value]), value))

    def step(self, value, nests, other_thread):
        connection, choose, inside = self.connection, self.choose, self.state[2]
        call = choose.choice(CALLS if inside else [*CALLS, transaction])
        inner = choose.choice([*CALLS, insert_and_commit, self.leave_open, self.leave_open, *[insert, iterate] * 2])
        if not inside:
            connection.autocommit = choose.random() < 0.3
        if choose.random() < 0.3:
            self.leave_open(connection, "open")
        results, kept, kind = {}, None, (call, bool(self.cursors))
        number = 1 + int(choose.random() * self.lengths.get(kind, 300))

        def nest():
            results["nested"] = inner(connection, "nested")

        try:
            with at_bytecode(number, nest if nests else press_ctrl_c) as counted:
                results[value] = call(connection, value)
            self.lengths[kind] = len(counted)
        except KeyboardInterrupt as error:
            kept = error  # with its frames, as at a prompt
        has_fired = len(counted) >= number
        self.interruptions += has_fired
        where = (call.__name__, nests and inner.__name__, counted[number - 1 : number])
        assert bool(kept) == (has_fired and not nests), where

        parts = [(part, value) for part in PARTS.get(call, [call])]
        if kept:
            orders = [[], parts] if call is transaction or connection.autocommit else [[], parts, [(begin, value)]]
        elif has_fired:
            orders = [[*parts[:at], (inner, "nested"), *parts[at:]] for at in range(len(parts) + 1)]
        else:
            orders = [parts]
        allowed = [on_sqlite3(self.state, connection.autocommit, order) for order in orders]
        committed = committed_rows(self.observer, connection.in_transaction)
        self.state = (committed, other_thread.submit(select, connection, None).result(60), connection.in_transaction)
        assert any(state == self.state and (kept or theirs == results) for theirs, state in allowed), (
            where,
            self.state,
            allowed,
        )
        while self.cursors:
            cursor, text = self.cursors.pop()
            with suppress(db.OperationalError if kept else ()):  # it may refuse its rows, but must not skip any
                assert digest(cursor) == wide_rows(text), where
        if len(committed) > 10 and not connection.in_transaction:
            self.observer.execute("DELETE FROM t")
            self.state = ([], [], False)


@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.parametrize("interruption", ["nested", "ctrl_c"])
def test_calls_are_interrupted_at_any_bytecode(steps, connection, observer, interruption, seed):
    connection._turns.allows_handover = True  # another thread checks the uncommitted rows
    program = Program(connection, observer, random.Random(chosen_seed(f"{interruption} {seed}")))
    with ThreadPoolExecutor(1) as other_thread:
        for step in range(STEPS):
            program.step(f"v{step}", interruption == "nested", other_thread)
    assert program.interruptions > STEPS / 2


@pytest.mark.parametrize("inner", [insert, rollback])
@pytest.mark.long
def test_an_insert_is_entered_at_every_bytecode(connection, observer, inner):
    for number in itertools.count(1):
        with at_bytecode(number, lambda: inner(connection, "nested")) as counted:
            insert(connection, "outer")
        if len(counted) < number:
            break
        assert inner is rollback or sorted(select(connection, None)) == [("nested",), ("outer",)]
        connection.rollback()
    assert select(observer, None) == []


@pytest.mark.long
@pytest.mark.parametrize("inner", [insert, commit, rollback])
def test_a_generated_batch_is_entered_at_every_bytecode(steps, connection, observer, inner):
    parts = [(insert, "outer")] * 2
    allowed = [on_sqlite3(([], [], False), False, [*parts[:at], (inner, "nested"), *parts[at:]])[1] for at in range(3)]
    for number in itertools.count(1):
        with at_bytecode(number, lambda: inner(connection, "nested")) as counted:
            generated(connection, "outer")
        if len(counted) < number:
            break
        assert (select(observer, None), select(connection, None), connection.in_transaction) in allowed, counted[number - 1]
        connection.rollback()
        observer.execute("DELETE FROM t")


@pytest.mark.long
@pytest.mark.parametrize("outer", [select, abandon])
def test_a_query_is_entered_at_every_bytecode(steps, connection, observer, outer):
    expected = outer(connection, "outer")
    for number in itertools.count(1):
        with at_bytecode(number, lambda: select(connection, None)) as counted:
            assert outer(connection, "outer") == expected
        if len(counted) < number:
            break


@pytest.mark.parametrize("inner", ["INSERT INTO u VALUES (1)", "SELECT missing"])
@pytest.mark.long
def test_a_call_keeps_its_error_if_a_nested_one_fails_too(connection, inner):
    """Otherwise a program that ignores duplicates would drop a row that has another fault."""
    connection.executescript("CREATE TABLE u (a UNIQUE NOT NULL); BEGIN; INSERT INTO u VALUES (1)")

    def fail():
        with pytest.raises(db.Error):
            connection.execute(inner)

    for number in itertools.count(1):
        with pytest.raises(db.IntegrityError, match="NOT NULL") as error, at_bytecode(number, fail) as counted:
            connection.execute("INSERT INTO u VALUES (NULL)")
        assert error.value.sqlite_errorcode == 1299
        if len(counted) < number:
            break


def test_close_is_interrupted_at_every_bytecode(node, database, observer):
    for number in itertools.count(1):
        connection = db.connect(node, database)
        insert(connection, "lost")
        with suppress(KeyboardInterrupt), at_bytecode(number, press_ctrl_c) as counted:
            connection.close()
        with suppress(db.ProgrammingError):
            connection.rollback()  # works if close() has not begun
        assert committed_rows(observer, False) == []
        if len(counted) < number:
            break


@types.coroutine
def cancelled_at(coroutine, number, repeats, delay):
    """Cancels the task at an await, and with `repeats` at every later one, as anyio does."""
    resume, argument = coroutine.send, None
    for count in itertools.count(1):
        try:
            awaited = resume(argument)
        except StopIteration:
            assert count <= number, "the cancellation was swallowed"
            return
        if count == number or (repeats and count > number):
            time.sleep(delay)  # varies how far the library has come
            asyncio.current_task().cancel()
        try:
            resume, argument = coroutine.send, (yield awaited)
        except asyncio.CancelledError as error:
            resume, argument = coroutine.throw, error


async def in_block(connection, value):
    async with connection:
        await connection.begin("IMMEDIATE")
        await connection.execute(INSERT, [value])
        await asyncio.sleep(0)
        await connection.execute(INSERT, [value])


ASYNC_CALLS = [
    *[(lambda connection, value: connection.execute(INSERT, [value]), [insert])] * 3,
    (lambda connection, value: connection.executemany(INSERT, [[value], [value]]), [many]),
    (lambda connection, value: connection.execute(RETURNING, [value]), [returning]),
    (lambda connection, value: connection.execute_fetchall(WIDE, [value]), []),
    (lambda connection, value: connection.run_transaction(lambda _: connection.execute(INSERT, [value])), [insert, commit]),
    *[(in_block, [insert, insert, commit])] * 2,
]


@pytest.mark.parametrize("seed", SEEDS)
def test_tasks_are_cancelled_at_any_await(steps, node, database, observer, seed):
    choose = random.Random(chosen_seed(seed))

    async def step(connection, value):
        call, parts = choose.choice(ASYNC_CALLS)
        connection.autocommit = choose.random() < 0.6
        bystander = await connection.execute(WIDE, ["open"]) if choose.random() < 0.3 else None
        plan = (
            choose.choice([1, 1, choose.randint(2, 4), choose.randint(2, 9)]),
            choose.random() < 0.5,
            choose.random() / 2000,
        )

        async def run():
            await cancelled_at(call(connection, value), *plan)

        task = asyncio.create_task(run())
        await asyncio.wait([task])
        whole = on_sqlite3(([], [], False), connection.autocommit, [(part, value) for part in parts])[1]
        visible, inside = await connection.execute_fetchall(ALL), connection.in_transaction
        state = (committed_rows(observer, inside), visible, inside)
        if task.cancelled():
            assert state in (([], [], False), (whole[0], whole[0], False)), (parts, plan)
        else:
            task.result()
            assert state == whole, (parts, plan)
        if bystander:
            assert digest(await bystander.fetchall()) == wide_rows("open")
        await connection.rollback()
        observer.execute("DELETE FROM t")
        return task.cancelled()

    async def main():
        async with aio.connect(node, database, check_same_thread=False) as connection:
            return [await step(connection, f"v{number}") for number in range(STEPS // 2)]

    assert sum(asyncio.run(main())) > STEPS / 5
