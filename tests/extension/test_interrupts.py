"""sqlite3_interrupt ends the extension's waits. That needs SQLite 3.41, which APSW brings along."""

import os
import signal
import time
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import closing

import libdqlitepy
import pytest
import support

from . import embedded_nodes
from .embedded_nodes import TABLE, leader_of
from .hosts import Host, connect, marker, one

apsw = pytest.importorskip("apsw", reason="needs Python 3.11, for APSW")

hosts = embedded_nodes.hosts
PROMISED = 0.1


def open_db(path):
    with closing(apsw.Connection(":memory:")) as loader:
        loader.enable_load_extension(True)
        loader.load_extension(str(support.LIBRARY), "sqlite3_dqlitepy_init")
    db = apsw.Connection(str(path))
    db.set_busy_timeout(60_000)
    return db


def freeze(host):
    host.process.send_signal(signal.SIGSTOP)
    os.waitid(os.P_PID, host.process.pid, os.WSTOPPED)


def interrupted(db, sql, after=0.15):
    """Interrupts a statement that has been waiting for `after` seconds, and returns its error."""

    def run():
        with pytest.raises(apsw.Error) as failure:
            db.execute(sql).fetchall()
        return failure.value, time.monotonic()

    with ThreadPoolExecutor(1) as pool:
        call = pool.submit(run)
        assert not wait([call], after).done, call.result()
        began = time.monotonic()
        db.interrupt()
        error, ended = call.result()
    assert ended - began < PROMISED
    return error


def ends_as_interrupted(db, sql, after=0.15):
    assert interrupted(db, sql, after).result == apsw.SQLITE_INTERRUPT
    assert "interrupted" in one(db, "PRAGMA dqlitepy_error")


@pytest.mark.alone
def test_a_wait_for_the_write_lock_ends(path):
    with closing(connect(path)) as holder, closing(open_db(path)) as db:
        holder.executescript(f"{TABLE}; BEGIN IMMEDIATE")
        ends_as_interrupted(db, "BEGIN IMMEDIATE")
        ends_as_interrupted(db, "INSERT INTO t(a) VALUES ('interrupted')")
        holder.commit()
        db.execute("INSERT INTO t(a) VALUES ('later')")
        assert holder.execute("SELECT a FROM t").fetchall() == [("later",)]


@pytest.mark.alone
def test_a_wait_for_the_start_of_the_node_ends(tmp_path):
    addresses = [support.free_address() for _ in range(3)]
    path = marker(tmp_path / "app.db", address=addresses[1], dir="data", cluster=",".join(addresses))
    with Host(tmp_path / "plain.db") as host:
        host.send(f"""
sys.path.insert(0, {str(support.ROOT / "tests")!r})
from extension.test_interrupts import ends_as_interrupted, open_db
ends_as_interrupted(open_db({str(path)!r}), "SELECT * FROM sqlite_schema")
""")
        host.receive()


@pytest.mark.alone
@pytest.mark.parametrize("fault", [Host.kill, freeze])
def test_waits_without_a_majority_end(hosts, tmp_path, fault):
    with closing(open_db(marker(tmp_path / "client.db", database="app", cluster=",".join(hosts)))) as db:
        # The table stays unread, because the cache could answer while the leader's lease lasts.
        assert one(db, "SELECT count(*) FROM sqlite_schema") == 1
        leader = hosts.pop(leader_of(hosts))
        for host in (leader, next(iter(hosts.values()))):
            fault(host)
        for sql in ("SELECT * FROM t", "INSERT INTO t(a) VALUES (1)", "BEGIN IMMEDIATE"):
            ends_as_interrupted(db, sql)


@pytest.mark.alone
def test_the_read_of_a_follower_without_a_majority_ends(hosts):
    reader = hosts.pop(next(address for address in hosts if address != leader_of(hosts)))
    reader.send(f"""
sys.path.insert(0, {str(support.ROOT / "tests")!r})
from extension.test_interrupts import ends_as_interrupted, open_db
import time
other = open_db(path)
one(other, "SELECT count(*) FROM t")
""")
    reader.receive()
    for host in hosts.values():
        freeze(host)
    # The follower answers as long as its read lease lasts. Then it asks the leader for half a second.
    reader.send("""
for _ in range(1000):
    try:
        ends_as_interrupted(other, "SELECT * FROM t")
        break
    except BaseException as error:
        assert "DID NOT RAISE" in str(error), error
        time.sleep(0.01)
else:
    raise AssertionError("the lease never ends")
ends_as_interrupted(other, "SELECT * FROM t", 1)
""")
    reader.receive()


@pytest.mark.alone
def test_an_interrupted_commit_reports_its_unknown_outcome(hosts, tmp_path):
    with closing(open_db(marker(tmp_path / "client.db", database="app", cluster=",".join(hosts)))) as db:
        db.execute("BEGIN IMMEDIATE; INSERT INTO t(a) VALUES ('unknown')")
        leader = leader_of(hosts)
        followers = [host for address, host in hosts.items() if address != leader]
        for follower in followers:
            freeze(follower)
        assert interrupted(db, "COMMIT").extendedresult == apsw.SQLITE_IOERR_FSYNC
        assert "not known" in one(db, "PRAGMA dqlitepy_error") and not db.in_transaction
        for follower in followers:
            follower.process.send_signal(signal.SIGCONT)
        # The connection sees the real outcome, and not the rows in its own cache.
        seen = db.execute("SELECT a FROM t").fetchall()
        db.execute("INSERT INTO t(a) VALUES ('later')")
        assert hosts[leader].sql("SELECT a FROM t") == [*seen, ("later",)]


@pytest.mark.alone
def test_a_commit_that_was_not_sent_changes_nothing(hosts, tmp_path):
    path = marker(tmp_path / "client.db", database="app", cluster=",".join(hosts))
    with closing(open_db(path)) as db, libdqlitepy.Client(list(hosts)) as client, closing(connect(path)) as holder:
        db.execute("BEGIN IMMEDIATE; INSERT INTO t(a) VALUES ('interrupted')")
        hosts.pop(client.leader()).kill()
        # The commit has to wait for the lock that it has lost.
        holder.execute("BEGIN IMMEDIATE")
        ends_as_interrupted(db, "COMMIT")
        holder.rollback()
        db.execute("INSERT INTO t(a) VALUES ('later')")
        assert holder.execute("SELECT a FROM t").fetchall() == [("later",)]


def test_an_interrupt_between_statements_ends_no_backup(path):
    with closing(connect(path)) as holder, closing(open_db(path)) as db, closing(apsw.Connection(":memory:")) as source:
        source.execute("CREATE TABLE copied(a)")
        holder.execute("BEGIN IMMEDIATE")
        with db.backup("main", source, "main") as backup, ThreadPoolExecutor(1) as pool:
            db.interrupt()
            step = pool.submit(backup.step)
            assert not wait([step], 3 * PROMISED).done
            holder.rollback()
            step.result()
        assert one(holder, "SELECT name FROM sqlite_schema") == "copied"
