"""Leases, and the fence of their connections."""

import asyncio
import signal
from contextlib import contextmanager, suppress
from ctypes import c_uint64

import pytest
from support import python, run_python, wait_until
from support.program import status

import libdqlitepy as db
from libdqlitepy import aio
from libdqlitepy._library import check, lib

LONG = 600

HOLDER = """
import sys
import libdqlitepy as db
connection = db.connect(addresses=sys.argv[1], database=sys.argv[2], autocommit=True)
with connection.hold_lease(sys.argv[2], seconds=1) as lease:
    fenced = lease.connect()
    print(lease.number, flush=True)
    for sql in sys.stdin:
        try:
            fenced.execute(sql)
            print("done", flush=True)
        except db.Error as error:
            print(type(error).__name__, lease.remaining, flush=True)
"""

FORK = """
import os, sys
import libdqlitepy as db
with db.connect(addresses=sys.argv[1]).hold_lease("forked", seconds=600) as lease:
    if os.fork() == 0:
        try:
            lease.remaining
        except db.ProgrammingError:
            sys.exit()
    print(os.wait()[1], lease.status().number == lease.number)
"""


@contextmanager
def holder(address, database):
    with python(HOLDER, address, database) as process:
        try:
            process.number = int(process.stdout.readline())
            yield process
        finally:
            process.kill()


def ask(process, sql):
    print(sql, file=process.stdin, flush=True)
    return process.stdout.readline().strip()


def held(connection, name, seconds):
    """Returns a lease that was acquired without a block."""
    lease, number = connection.hold_lease(name, seconds=seconds), c_uint64()
    check(lib.dqlitepy_lease_acquire(lease._handle, 0, number))
    assert number.value
    return lease


def set_lease(connection, lease):
    check(lib.dqlitepy_session_set_lease(connection._open(), lease._handle if lease else 0))


def test_one_holder_at_a_time(node, database, connection):
    elsewhere = db.connect(node, "other.db")
    other = elsewhere.hold_lease(database, timeout=0)
    assert (other.status(), other.remaining) == (None, 0)
    with connection.hold_lease(database, seconds=LONG, holder="a'\"é") as lease:
        assert 0 < lease.remaining <= LONG * 0.8
        assert other.status()[:2] == ("a'\"é", lease.number)
        assert lease.status().fence
        assert not other.status().fence
        with pytest.raises(db.LeaseTakenError), other:
            pass
    with suppress(KeyError), elsewhere.hold_lease(database, timeout=0) as successor:
        assert (successor.number, lease.remaining) == (lease.number + 1, 0)
        raise KeyError
    assert other.status() is None


def test_every_kind_of_commit_is_fenced(database, connection, tmp_path):
    with connection.hold_lease(database, seconds=LONG) as lease:
        fenced = lease.connect(autocommit=True)
        fenced.execute("CREATE TABLE t (a)")
        fenced.dump(tmp_path / "empty")
        for _ in range(20):
            fenced.execute("INSERT INTO t VALUES (1)")
    version = connection.database_version()
    for write in (
        lambda: fenced.execute("INSERT INTO t VALUES (1)"),
        lambda: fenced.execute("DELETE FROM t RETURNING a"),
        lambda: fenced.executemany("INSERT INTO t VALUES (?)", [[2]] * 100),
        lambda: fenced.executescript("BEGIN; SELECT 1; DROP TABLE t; COMMIT"),
        lambda: fenced.run_transaction(lambda _: fenced.execute("DELETE FROM t")),
        lambda: fenced.execute("VACUUM"),
        lambda: fenced.execute("PRAGMA user_version = 1"),
        lambda: fenced.load_script("DELETE FROM t;"),
        lambda: fenced.restore(tmp_path / "empty", replace=True),
    ):
        with pytest.raises(db.LeaseLostError):
            write()
        assert not fenced.in_transaction
        assert fenced.execute("SELECT sum(a) FROM t").fetchall() == [(20,)]
    assert connection.database_version() == version
    assert lease._ask(0)  # a fence belongs to one grant, and not to the handle
    with pytest.raises(db.LeaseLostError):
        fenced.execute("DELETE FROM t")
    set_lease(fenced, lease)
    assert fenced.execute("DELETE FROM t").rowcount == 20


def test_a_frozen_holder_neither_blocks_nor_follows_its_successor(node, database, connection):
    connection.executescript("CREATE TABLE t (a)")
    with holder(node.address, database) as former:
        assert [ask(former, "BEGIN"), ask(former, "INSERT INTO t VALUES ('former')")] == ["done", "done"]
        former.send_signal(signal.SIGSTOP)
        with connection.hold_lease(database, seconds=LONG, timeout=60) as lease:
            assert lease.number > former.number
            lease.connect().executescript("INSERT INTO t VALUES ('successor')")
        former.send_signal(signal.SIGCONT)
        answers = [ask(former, sql) for sql in ("COMMIT", "ROLLBACK", "DELETE FROM t", "DELETE FROM t")]
    assert answers == ["TransactionLostError 0.0", "done", "LeaseLostError 0.0", "LeaseLostError 0.0"]
    assert connection.execute("SELECT a FROM t").fetchall() == [("successor",)]


def test_single_attempts_take_a_dead_lease_among_many(node, database, connection):
    others = [held(connection, f"{database} {number}", 30) for number in range(80)]
    with holder(node.address, database):
        pass

    def attempt():
        with suppress(db.LeaseTakenError), db.connect(node, database).hold_lease(database, timeout=0):
            return True
        return False

    wait_until(attempt, 30)
    assert all(lease.remaining for lease in others)


def test_a_full_table_makes_room_by_dropping_dead_leases(address, tmp_path):
    with db.Node(address, tmp_path) as node:
        connection, table = db.connect(node), db.connect(node, "dqlitepy-instance", autocommit=True)
        live = held(connection, "live", LONG)
        table.executemany("INSERT INTO leases (id, token, length_ms) VALUES (?1, ?1, 600000)", [[3 + n] for n in range(4095)])
        with pytest.raises(db.OperationalError, match="4096 leases"):
            held(connection, "new", LONG)
        table.execute("UPDATE leases SET length_ms = 0 WHERE id = 3")
        assert [lease.status().number for lease in (live, held(connection, "new", LONG))] == [1, 2]


def test_leases_and_fences_outlast_a_leader_and_renewals_write_nothing(three):
    connection = db.connect(addresses=three.addresses, autocommit=True)
    with connection.hold_lease("job", seconds=LONG) as lease:
        former = lease.connect()
        former.execute("CREATE TABLE t (a)")

    def wait_for_renewal():
        readings = [lease.remaining]
        wait_until(lambda: readings.append(lease.remaining) or readings[-1] > readings[-2], 30)

    with connection.hold_lease("job", seconds=LONG) as lease:
        fenced, leader = lease.connect(), three.settle()
        index = three.status(leader)["last_index"]
        wait_for_renewal()
        assert three.status(leader)["last_index"] == index
        assert status(three).get("program") is None
        leader.kill()
        fenced.execute("INSERT INTO t VALUES (1)")
        wait_for_renewal()
        with pytest.raises(db.LeaseLostError):
            former.execute("DELETE FROM t")


def test_run_replaces_its_own_grant_without_a_release(node, connection):
    named = held(connection, "named", LONG)
    db.connect(node, "dqlitepy-instance").executescript("INSERT INTO leases (id) VALUES (2)")
    for lease, is_replaced in ((named, False), (held(connection, "dqlitepy-start", LONG), True)):
        fence = lease.status().fence
        with lease:
            assert (lease.status().fence != fence) == is_replaced


def test_wrong_uses(connection, database):
    for name, options in (("", {}), ("x" * 256, {}), ("dqlitepy-x", {}), ("a", {"seconds": 0}), ("a", {"timeout": -1})):
        with pytest.raises(db.ProgrammingError):
            connection.hold_lease(name, **options)
    with pytest.raises(db.ProgrammingError, match="not been acquired"):
        set_lease(connection, connection.hold_lease(database))
    with connection.hold_lease(database) as lease:
        fenced = lease.connect()
        with pytest.raises(db.ProgrammingError, match="another lease"):
            set_lease(fenced, held(connection, "second", 1))
        fenced.begin()
        with pytest.raises(db.ProgrammingError, match="inside a transaction"):
            set_lease(fenced, None)


def test_a_forked_child_leaves_the_lease_alone(node):
    assert run_python(FORK, node.address)[:2] == (0, "0 True\n")


def test_asyncio(node, database):
    async def job(entered):
        first = await aio.connect(node, database)
        async with first.hold_lease(database, seconds=LONG) as lease, lease.connect() as connection:
            await connection.begin()
            await connection.execute("CREATE TABLE t (a)")
            entered.set()
            await asyncio.Future()

    async def main():
        entered = asyncio.Event()
        tasks = [asyncio.create_task(job(entered)) for _ in range(3)]
        await asyncio.wait_for(entered.wait(), 60)
        for task in tasks:
            task.cancel()
        await asyncio.wait(tasks)
        assert all(task.cancelled() for task in tasks)
        async with aio.connect(node, database) as connection:
            async with connection.hold_lease(database, timeout=0) as lease, lease.connect(autocommit=True) as fenced:
                await fenced.execute("CREATE TABLE t (a)")
            assert (await lease.status(), await connection.execute_fetchall("SELECT * FROM t")) == (None, [])

    asyncio.run(main())
