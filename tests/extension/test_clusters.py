"""The extension on members, in workers that share a node, and in processes without one, while nodes fail."""

import os
import sqlite3
import struct
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager, suppress
from pathlib import Path

import libdqlitepy
import pytest
import support
from support import godqlite, wire
from support.ancestors import cluster_id, record_ancestor
from support.proxy import Proxy

from . import embedded_nodes
from .embedded_nodes import TABLE, leader_of
from .hosts import Host, connect, marker, one

hosts = embedded_nodes.hosts


@pytest.fixture
def outside(three, tmp_path):
    return marker(tmp_path / "app.db", cluster=three.list)


def term_of(hosts):
    with wire.Wire(leader_of(hosts)) as connection:
        return struct.unpack_from("<3Q", connection.call(wire.STATUS, wire.word(0), wire.STATUS))[2]


def test_every_member_reads_what_another_has_just_written(hosts):
    members = list(hosts.values())
    for value in range(60):
        members[value % 3].sql(f"INSERT INTO t(a) VALUES ({value})")
        assert [member.sql("SELECT max(a) FROM t") for member in members] == [[(value,)]] * 3


@contextmanager
def sessions_that_keep_writing(hosts):
    """Keeps the write lock busy, so that the database changes whenever another writer waits for the lock."""
    is_done = threading.Event()

    def write():
        with closing(libdqlitepy.connect(addresses=list(hosts), database="app", autocommit=True)) as session:
            for _ in range(100_000):
                # An election may end the transaction.
                with suppress(libdqlitepy.OperationalError):
                    if session.in_transaction:
                        session.execute("ROLLBACK")
                    session.execute("BEGIN IMMEDIATE")
                    session.execute("UPDATE turns SET n = n + 1")
                    is_done.wait(0.005)
                    session.execute("COMMIT")
                if is_done.is_set():
                    return

    host = next(iter(hosts.values()))
    host.sql("CREATE TABLE turns AS SELECT 0 AS n")
    with ThreadPoolExecutor(3) as pool:
        writers = [pool.submit(write) for _ in range(3)]
        try:
            support.wait_until(lambda: host.sql("SELECT n > 10 FROM turns") == [(1,)])
            yield
        finally:
            is_done.set()
    for writer in writers:
        writer.result()


@pytest.mark.parametrize("begin", ["BEGIN IMMEDIATE", "BEGIN"])
@pytest.mark.needs("sqlite_errorcode")
def test_writers_on_followers_do_not_starve(hosts, begin):
    """A snapshot from before the lock is always outdated here. So the retry of a transaction must take the lock first."""
    for host in hosts.values():
        host.sql("SELECT * FROM t")
    first_term = term_of(hosts)
    with sessions_that_keep_writing(hosts):
        for address, host in hosts.items():
            host.send(f"""
lost = 0
for _ in range(10):
    was_outdated = False
    for _ in range(20):
        try:
            db.execute({begin!r})
            db.execute("INSERT INTO t VALUES (?, {address!r})", [one(db, "SELECT count(*) FROM t")])
            db.commit()
            break
        except sqlite3.OperationalError as error:
            is_outdated = ({begin!r}, error.sqlite_errorname) == ("BEGIN", "SQLITE_BUSY_SNAPSHOT")
            cause = one(db, "PRAGMA dqlitepy_error")
            assert is_outdated or "the write lock was lost with the leader" in str(cause), (error, cause)
            # A busy machine can cause elections, after which another writer may be first at the new leader.
            lost += was_outdated or not is_outdated
            was_outdated = is_outdated
            db.rollback()
result = lost
""")
        assert max(host.receive() for host in hosts.values()) <= term_of(hosts) - first_term
    assert host.sql("SELECT count(*) FROM t GROUP BY a") == [(10,)] * 3


def test_a_follower_keeps_its_cursor_and_its_transaction_when_the_leader_dies(hosts):
    leader = hosts.pop(leader_of(hosts))
    writer, reader = hosts.values()
    writer.sql(
        "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT 300) INSERT INTO t(a) SELECT zeroblob(3000) FROM n"
    )
    reader.send("cursor = db.execute('SELECT length(a) FROM t')")
    reader.receive()
    writer.sql("BEGIN IMMEDIATE")
    writer.sql("UPDATE t SET a = 'x'")
    leader.kill()
    writer.sql("COMMIT")
    reader.send("result = cursor.fetchall()")
    assert reader.receive() == [(3000,)] * 300
    assert reader.sql("SELECT DISTINCT a FROM t") == [("x",)]


@pytest.mark.needs("sqlite_errorcode")
def test_a_transaction_fails_if_another_writer_came_first_after_a_leader_change(three, outside):
    db, other = connect(outside), connect(outside)
    db.executescript(f"{TABLE}; BEGIN IMMEDIATE; INSERT INTO t VALUES (1, 'first')")
    three.leader().kill()
    other.execute("INSERT INTO t VALUES (1, 'second')")
    with pytest.raises(sqlite3.OperationalError) as failure:
        db.commit()
    assert failure.value.sqlite_errorname == "SQLITE_IOERR_WRITE" and "nothing was committed" in one(db, "PRAGMA dqlitepy_error")
    assert not db.in_transaction and db.execute("SELECT a FROM t").fetchall() == [("second",)]


def test_without_a_majority_statements_fail_with_the_cause_and_work_again_later(three, outside, tmp_path):
    connect(outside).execute(TABLE)
    db = connect(marker(tmp_path / "hasty.db", database=outside.name, cluster=three.list, timeout_ms=1500))

    def count():
        began = time.monotonic()
        try:
            return db.execute("SELECT count(*) FROM t").fetchall()
        except sqlite3.OperationalError:
            # A busy machine can use up the short limit. Any earlier failure is a fault.
            if time.monotonic() - began < 1:
                raise

    assert support.wait_until(count) == [(0,)]
    leader = three.leader()
    for member in [leader, next(node for node in three.nodes if node is not leader)]:
        member.kill()
    for sql in ("SELECT * FROM t", "INSERT INTO t(a) VALUES (1)"):
        with pytest.raises(sqlite3.OperationalError, match="disk I/O error"):
            db.execute(sql)
        assert "leader" in one(db, "PRAGMA dqlitepy_error")
    three.start()
    three.leader()
    assert support.wait_until(count) == [(0,)]


@pytest.mark.parametrize("lost", ["request", "answer"])
def test_a_commit_whose_connection_breaks_is_applied_once(tmp_path, lost):
    address, bound = support.free_address(), support.free_address()
    proxy = Proxy(address, bound)
    with closing(proxy), Host(marker(tmp_path / "app.db", address=address, bind=bound, dir="data")) as member:
        member.sql(TABLE)
        db = connect(marker(tmp_path / "client.db", database="app.db", cluster=address))
        db.execute("INSERT INTO t(a) VALUES (1), (2), (3)")
        cursor = db.execute("SELECT id FROM t WHERE id <= 3")
        proxy.lose(lost, "only once")
        db.execute("INSERT INTO t(a) VALUES ('only once')")
        assert proxy.fault is None
        assert one(db, "SELECT count(*) FROM t") == 4 and cursor.fetchall() == [(1,), (2,), (3,)]
        db.execute("INSERT INTO t(a) VALUES (5)")
        assert member.sql("SELECT a FROM t") == [(1,), (2,), (3,), ("only once",), (5,)]


def test_a_leader_of_go_dqlite_is_refused_with_the_cause(go, tmp_path):
    demo = godqlite.Demo(go, tmp_path, support.free_address())
    with ExitStack() as stack:
        stack.callback(demo.end)
        db = connect(marker(tmp_path / "app.db", cluster=demo.address))
        with pytest.raises(sqlite3.OperationalError, match="disk I/O error"):
            db.execute(TABLE)
        assert "the leader runs go-dqlite, and cannot serve" in one(db, "PRAGMA dqlitepy_error")
        session = stack.enter_context(closing(libdqlitepy.connect(addresses=[demo.address], database="app.db", autocommit=True)))
        assert one(session, "SELECT count(*) FROM sqlite_master") == 0


def runs_node(host):
    for fd in Path(f"/proc/{host.process.pid}/fd").iterdir():
        with suppress(FileNotFoundError):  # closed meanwhile
            if os.readlink(fd).endswith("dqlite-lock"):
                return True
    return False


def test_another_worker_takes_the_node_over(tmp_path):
    path = marker(tmp_path / "app.db", address=support.free_address(), dir="data")
    with ExitStack() as stack:
        workers = [stack.enter_context(Host(path)) for _ in range(4)]
        workers[0].sql(TABLE)
        for rows in (4, 7, 9, 10):
            for worker in workers:
                worker.sql("INSERT INTO t(a) VALUES (1)")
            assert workers[0].sql("SELECT count(*) FROM t") == [(rows,)]
            (owner,) = filter(runs_node, workers)
            owner.kill()
            workers.remove(owner)


def test_a_new_cluster_at_the_same_address_is_not_read_from_the_cache(tmp_path):
    address = support.free_address()
    db = connect(marker(tmp_path / "client.db", database="app.db", cluster=address))
    for value in ("old", "new"):
        with Host(marker(tmp_path / "app.db", address=address, dir=value)) as member:
            member.sql(TABLE)
            member.sql(f"INSERT INTO t(a) VALUES ('{value}')")
            record_ancestor(address, cluster_id(tmp_path / "old"))
            assert one(db, "SELECT a FROM t") == value


def test_a_forked_child_opens_new_connections_and_cannot_use_inherited_ones(tmp_path):
    with Host(marker(tmp_path / "app.db", address=support.free_address(), dir="data")) as parent:
        parent.sql(TABLE)
        parent.send("""
if (child := os.fork()) == 0:
    try:
        db.execute("INSERT INTO t(a) VALUES ('inherited')")
    except sqlite3.OperationalError:
        connect(path).execute("INSERT INTO t(a) VALUES (?)", [one(db, "PRAGMA dqlitepy_error")])
        db.close()
    finally:
        os._exit(0)
os.waitpid(child, 0)
""")
        parent.receive()
        ((cause,),) = parent.sql("SELECT a FROM t")
        assert "before fork()" in cause
