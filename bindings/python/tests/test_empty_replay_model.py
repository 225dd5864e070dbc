"""A program catches a failed INSERT, reads a counter in a snapshot, loses its connection, and raises the counter.

It may continue its transaction first, and other requests make calls that store nothing.
A replay cannot check the snapshot, so it must not hide the lost lock.
"""

import asyncio
import random
import select
import socket
import warnings
from collections import Counter
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import closing, suppress
from contextvars import Context

import pytest
from both_drivers import Tasks, Threads, connected
from shared_connections import INSERT, stored
from support import free_address
from support.forwarder import Forwarder
from support.seeds import chosen_seed

import libdqlitepy as db

ROUNDS = 60
READ, RAISE = "SELECT a FROM t", "UPDATE t SET a = a + 1"
CREATE = "CREATE TABLE t (a NOT NULL); INSERT INTO t VALUES (0); CREATE TABLE note (a)"
SLOW_FAILURE = "INSERT INTO t WITH r(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM r LIMIT 100000) SELECT NULL * min(i) FROM r"
STORE_NOTHING = [
    ("execute", SLOW_FAILURE),
    ("execute", SLOW_FAILURE),
    ("execute", "PRAGMA busy_timeout = 5000"),
    ("execute", "SAVEPOINT unused"),
    ("executescript", "SELECT 1"),
    ("executemany", INSERT, []),
    ("execute", INSERT, [object()]),
]
CONTINUE = [
    ("execute", "SAVEPOINT own"),
    ("execute", "INSERT INTO note VALUES (1)"),
    ("execute", "DELETE FROM note WHERE 0"),
    ("executemany", "INSERT INTO note VALUES (?)", [[1], [2]]),
]


class Cutter(Forwarder):
    """Unlike an operator's end of a session, a broken connection allows a replay."""

    def __init__(self, address, target):
        self.clients = []
        super().__init__(address, target)

    def serve(self, client):
        self.clients.append(client)
        super().serve(client)

    def cut(self):
        while self.clients:
            with suppress(OSError):
                self.clients.pop().shutdown(socket.SHUT_RDWR)


@pytest.fixture
def cutter(tmp_path):
    warnings.filterwarnings("ignore", "a transaction was rolled back .* in executescript")  # those scripts store nothing
    address, hidden = free_address(), free_address()
    with closing(Cutter(address, hidden)) as cutter, closing(db.Node(address, tmp_path, bind_address=hidden)) as node:
        node.start()
        yield cutter


def outsider(cutter, database, script):
    with closing(db.connect(addresses=[cutter.address], database=database, autocommit=True)) as other:
        other.executescript(script)
        return stored(other)


def read_with_threads(shared, step, overlaps):
    def request():
        with suppress(db.IntegrityError, db.ProgrammingError):
            getattr(shared, step[0])(*step[1:])

    with ThreadPoolExecutor(1) as helper, shared.transaction(read_only=True) as tx:
        done = helper.submit(request)
        while not done.done() and not (overlaps and not shared._turns.empty.is_open):
            wait([done], 0.001)
        rows = tx.execute(READ).fetchall()
        done.result()
        return rows


async def read_with_tasks(shared, step, overlaps):
    async def request():
        with suppress(db.IntegrityError, db.ProgrammingError):
            await getattr(shared, step[0])(*step[1:])

    async with shared.transaction(read_only=True) as tx:
        done = start(request())
        while not done.done() and not (overlaps and not shared._turns.empty.is_open):
            await asyncio.wait([done], timeout=0.001)
        rows = await tx.execute_fetchall(READ)
        await done
        return rows


@pytest.mark.parametrize(("driver", "read"), [(Threads, read_with_threads), (Tasks, read_with_tasks)])
def test_no_replay_hides_a_lost_lock(cutter, database, driver, read):
    async def play(call, dice, count):
        """Returns the outcome, and by how much the counter has grown."""
        is_elsewhere = dice.random() < 0.5
        with pytest.raises(db.IntegrityError):
            await call(lambda it: it.execute(INSERT, [None]), elsewhere=is_elsewhere)
        reads, is_cut = dice.random() < 0.7, dice.random() < 0.8
        step, overlaps = dice.choice(STORE_NOTHING), dice.random() < 0.6
        if own := not is_elsewhere and dice.random() < 0.6 and dice.choice(CONTINUE):
            await call(lambda it: getattr(it, own[0])(*own[1:]), elsewhere=False)
        if reads and own:  # the writer itself cannot begin a second transaction
            rows = await call(
                lambda it: driver.transaction(it, lambda tx: driver.rows(tx, READ), read_only=True), elsewhere=True
            )
            assert rows == [(count,)]
        elif reads:
            assert await call(lambda it: read(it, step, overlaps), elsewhere=False) == [(count,)]
        elif not is_elsewhere:
            with suppress(db.IntegrityError, db.ProgrammingError):
                await call(lambda it: getattr(it, step[0])(*step[1:]), elsewhere=False)
        if is_cut:
            cutter.cut()
            outsider(cutter, database, RAISE)
        try:
            await call(lambda it: it.execute(f"UPDATE t SET a = {count if reads else 'a'} + 1"), elsewhere=False)
        except db.TransactionLostError:
            assert is_cut, step
            await call(lambda it: it.rollback(), elsewhere=False)
            return "refused", 1
        await call(lambda it: it.commit(), elsewhere=False)
        assert not (is_cut and reads), (step, overlaps, own)
        return ("begun again", 2) if is_cut else ("stored", 1)

    async def work(shared):
        dice, outcomes, count = random.Random(chosen_seed(1)), Counter(), 0
        for _ in range(ROUNDS):
            outcome, growth = await play(driver(shared).call, dice, count)
            outcomes[outcome] += 1
            count += growth
            assert outsider(cutter, database, "") == [count]
        assert set(outcomes) >= {"stored", "refused"}

    outsider(cutter, database, CREATE)
    asyncio.run(connected(work, driver, None, database, addresses=[cutter.address], replay=True, check_same_thread=False))


def start(coroutine):
    """Starts another request, which does not belong to the caller's block."""
    return Context().run(asyncio.create_task, coroutine)


async def fail(shared):
    with pytest.raises(db.IntegrityError):
        await shared.execute(INSERT, [None])


async def fail_before_a_waiting_call(shared):
    async with shared.transaction():
        requests = [start(fail(shared)), start(shared.executescript("SELECT 1"))]
        while len(shared._turns.waiters) < len(requests):
            await asyncio.sleep(0)
    await asyncio.gather(*requests)


async def fail_before_a_cancelled_change(shared):
    await fail(shared)
    request = start(fail(shared))
    while shared._turns.empty.is_open:
        await asyncio.sleep(0)
    assert select.select([shared._queue._descriptor], [], [], 60)[0]  # an interrupt would rule the replay out
    request.cancel()
    await asyncio.wait([request])
    assert request.cancelled()


@pytest.mark.parametrize("begin", [fail_before_a_waiting_call, fail_before_a_cancelled_change])
def test_neither_a_queue_nor_a_cancellation_allows_the_replay(cutter, database, begin):
    async def work(shared):
        await asyncio.wait_for(start(begin(shared)), 60)  # a task that has written cannot begin a second transaction
        [(seen,)] = await Tasks.transaction(shared, lambda tx: tx.execute_fetchall(READ), read_only=True)
        cutter.cut()
        outsider(cutter, database, RAISE)
        with pytest.raises(db.TransactionLostError):
            await shared.execute(f"UPDATE t SET a = {seen + 1}")

    outsider(cutter, database, CREATE)
    asyncio.run(connected(work, Tasks, None, database, addresses=[cutter.address], replay=True, check_same_thread=False))


def test_offering_the_lock_starts_no_snapshot(cutter, database):
    outsider(cutter, database, CREATE)
    with closing(db.connect(addresses=[cutter.address], database=database, check_same_thread=False)) as connection:
        connection.execute("CREATE TEMP TABLE own (a NOT NULL)")
        with pytest.raises(db.IntegrityError):
            connection.execute("INSERT INTO own VALUES (NULL)")
        with ThreadPoolExecutor(1) as helper:
            helper.submit(connection.executemany, "INSERT INTO own VALUES (?)", [[7]]).result()
        outsider(cutter, database, RAISE)
        connection.execute("INSERT INTO t SELECT a FROM own")
        connection.commit()
    assert outsider(cutter, database, "") == [1, 7]


@pytest.mark.parametrize("ends", [True, False])
def test_a_read_after_a_failure_does_not_wait_for_the_writer(cutter, database, ends):
    def rows():
        yield from helper.submit(Threads.transaction, shared, lambda tx: Threads.rows(tx, READ), read_only=True).result()

    outsider(cutter, database, CREATE)
    with (
        closing(db.connect(addresses=[cutter.address], database=database, replay=True)) as shared,
        ThreadPoolExecutor(1) as helper,
    ):
        with pytest.raises(db.IntegrityError):
            shared.execute(INSERT, [None])
        if ends:
            shared.rollback()
        shared.execute("DELETE FROM note")
        shared.executemany(INSERT, rows())
        shared.commit()
        shared.execute(INSERT, [1])
        assert list(rows()) == [(0,), (0,)]
        cutter.cut()
        shared.commit()  # the failure costs no further replay
    assert outsider(cutter, database, "") == [0, 0, 1]


def test_a_read_after_a_failure_needs_no_thread_of_the_loop(cutter, database):
    async def work(shared):
        loop = asyncio.get_running_loop()
        loop.set_default_executor(ThreadPoolExecutor(1))
        await fail(shared)
        await shared.execute(RAISE)
        read = Tasks.transaction(shared, lambda tx: tx.execute_fetchall(READ), read_only=True)
        assert await loop.run_in_executor(None, lambda: asyncio.run_coroutine_threadsafe(read, loop).result(30)) == [(0,)]
        await shared.commit()

    outsider(cutter, database, CREATE)
    asyncio.run(connected(work, Tasks, None, database, addresses=[cutter.address], replay=True, check_same_thread=False))


def test_a_failure_leaves_the_replay_of_a_later_transaction_block(cutter, database):
    outsider(cutter, database, CREATE)
    with closing(db.connect(addresses=[cutter.address], database=database, replay=True)) as shared:
        with pytest.raises(db.IntegrityError):
            shared.execute(INSERT, [None])
        shared.rollback()
        with ThreadPoolExecutor(1) as helper, shared.transaction() as tx:
            tx.execute(RAISE)
            assert helper.submit(Threads.transaction, shared, stored, read_only=True).result() == [0]
            cutter.cut()
    assert outsider(cutter, database, "") == [1]
