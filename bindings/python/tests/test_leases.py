"""Leases, and the fence of their connections."""

import asyncio
import os
import signal
from contextlib import contextmanager, suppress
from ctypes import c_uint64

import pytest
from support import python, run_python, wait_until
from support.harness import Cluster
from support.program import Server, status

import libdqlitepy as db
from libdqlitepy import aio
from libdqlitepy._library import check, lib

LONG = 600
EARLIER = os.environ.get("DQLITEPY_EARLIER_PROGRAM")

HOLDER = """
import sys
import libdqlitepy as db
connection = db.connect(addresses=sys.argv[1], database=sys.argv[2], autocommit=True)
with connection.lease(sys.argv[2], seconds=1) as lease:
    print(lease.number, flush=True)
    for sql in sys.stdin:
        try:
            connection.execute(sql)
            print("done", flush=True)
        except db.Error as error:
            print(type(error).__name__, lease.remaining, flush=True)
"""

FORK = """
import os, sys
import libdqlitepy as db
with db.connect(addresses=sys.argv[1]).lease("forked", seconds=600) as lease:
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
    """Returns a lease that fences no connection."""
    lease, number = connection.lease(name, seconds=seconds), c_uint64()
    check(lib.dqlitepy_lease_acquire(lease._handle, 0, number))
    assert number.value
    return lease


def test_one_holder_at_a_time(node, database, connection):
    other = db.connect(node, "other.db").lease(database, timeout=0)
    assert (other.status(), other.remaining) == (None, 0)
    with connection.lease(database, seconds=LONG, holder="a'\"é") as lease:
        assert 0 < lease.remaining <= LONG * 0.8
        assert other.status()[:2] == ("a'\"é", lease.number)
        assert lease.status().fence
        assert not other.status().fence
        with pytest.raises(db.LeaseTakenError), other:
            pass
        connection.execute("CREATE TABLE t (a)")
    with other:
        assert (other.number, lease.remaining) == (lease.number + 1, 0)
        connection.executescript("INSERT INTO t VALUES (1)")
    with suppress(KeyError), lease:
        connection.execute("DELETE FROM t")
        raise KeyError
    assert (connection.execute("SELECT a FROM t").fetchall(), other.status()) == ([(1,)], None)


def test_every_kind_of_commit_is_fenced(node, database, connection, tmp_path):
    fenced = db.connect(node, database, autocommit=True)
    with connection.lease(database, seconds=LONG) as lease:
        fenced.set_lease(lease)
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
    with lease:
        with pytest.raises(db.LeaseLostError):
            fenced.execute("DELETE FROM t")
        fenced.set_lease(lease)
        assert fenced.execute("DELETE FROM t").rowcount == 20


def test_a_frozen_holder_neither_blocks_nor_follows_its_successor(node, database, connection):
    connection.executescript("CREATE TABLE t (a)")
    with holder(node.address, database) as former:
        assert [ask(former, "BEGIN"), ask(former, "INSERT INTO t VALUES ('former')")] == ["done", "done"]
        former.send_signal(signal.SIGSTOP)
        with connection.lease(database, seconds=LONG, timeout=60) as lease:
            assert lease.number > former.number
            connection.execute("INSERT INTO t VALUES ('successor')")
        former.send_signal(signal.SIGCONT)
        answers = [ask(former, sql) for sql in ("COMMIT", "ROLLBACK", "DELETE FROM t", "DELETE FROM t")]
    assert answers == ["TransactionLostError 0.0", "done", "LeaseLostError 0.0", "LeaseLostError 0.0"]
    assert connection.execute("SELECT a FROM t").fetchall() == [("successor",)]


def test_single_attempts_take_a_dead_lease_among_many(node, database, connection):
    others = [held(connection, f"{database} {number}", 30) for number in range(80)]
    with holder(node.address, database):
        pass
    wait_until(lambda: db.connect(node, database).lease(database, timeout=0).acquire(), 30)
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
    connection, former = (db.connect(addresses=three.addresses, autocommit=True) for _ in range(2))
    with connection.lease("job", seconds=LONG) as lease:
        former.set_lease(lease)
        former.execute("CREATE TABLE t (a)")

    def wait_for_renewal():
        readings = [lease.remaining]
        wait_until(lambda: readings.append(lease.remaining) or readings[-1] > readings[-2], 30)

    with lease:
        leader = three.settle()
        index = three.status(leader)["last_index"]
        wait_for_renewal()
        assert three.status(leader)["last_index"] == index
        assert status(three).get("program") is None
        leader.kill()
        connection.execute("INSERT INTO t VALUES (1)")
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
            connection.lease(name, **options)
    with pytest.raises(db.ProgrammingError, match="not been acquired"):
        connection.set_lease(connection.lease(database))
    with connection.lease(database):
        with pytest.raises(db.ProgrammingError, match="has a lease already"):
            connection.lease("second").acquire()
        with pytest.raises(db.ProgrammingError, match="another lease"):
            connection.set_lease(held(connection, "second", 1))
        connection.begin()
        with pytest.raises(db.ProgrammingError, match="inside a transaction"):
            connection.set_lease(None)


def test_a_forked_child_leaves_the_lease_alone(node):
    assert run_python(FORK, node.address)[:2] == (0, "0 True\n")


def test_asyncio(node, database):
    async def job(entered):
        async with aio.connect(node, database) as connection, connection.lease(database, seconds=LONG):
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
            async with connection.lease(database, timeout=0) as lease:
                await connection.execute("CREATE TABLE t (a)")
            assert (await lease.status(), await connection.execute_fetchall("SELECT * FROM t")) == (None, [])

    asyncio.run(main())


@pytest.mark.skipif(not EARLIER, reason="DQLITEPY_EARLIER_PROGRAM does not name the program of an earlier release")
@pytest.mark.release(until="0.4")
def test_an_older_leader_is_never_trusted(connection, tmp_path):
    with Cluster(tmp_path, 1, node=Server) as cluster:
        cluster.nodes[0].serve(program=EARLIER)
        older = db.connect(addresses=cluster.addresses, autocommit=True, detect_types=db.PARSE_DECLTYPES)
        assert older.execute("SELECT 1").fetchall() == [(1,)]
        for call in (older.lease("job").acquire, lambda: older.describe("SELECT 1")):
            with pytest.raises(db.ProgrammingError, match="Upgrade all members"):
                call()
        older.set_lease(held(connection, "older", LONG))
        with pytest.raises(db.ProgrammingError, match="cannot fence"):
            older.execute("CREATE TABLE t (a)")
        assert status(cluster)["healthy"]
