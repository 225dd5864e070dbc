"""A transaction keeps the right state when pages return, answers are late and clusters are replaced."""

import sqlite3
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import libdqlitepy
import pytest
import support
from support import wire
from support.ancestors import cluster_id, record_ancestor
from support.forwarder import Forwarder, requests

from .hosts import Host, connect, marker, one

LOCK = 212
COUNTER = "CREATE TABLE t AS SELECT 100 AS v"


class Relay(Forwarder):
    """Stands at a node's address. On request it takes the write lock away from a client without telling it."""

    def __init__(self, address, target):
        self.holder = None
        self.delays_grant, self.has_grant, self.may_deliver = False, threading.Event(), threading.Event()
        super().__init__(address, target)

    def serve(self, client):
        with self.connect(client) as server:
            for kind, header, request in requests(client):
                server.send(header + request)
                answer, schema, body = server.response()
                if kind == LOCK:
                    self.holder = server
                if kind == LOCK and self.delays_grant:
                    self.delays_grant = False
                    self.has_grant.set()
                    self.may_deliver.wait(60)
                client.sendall(wire.message(answer, body, schema, flags=server.flags))

    def take_lock_away(self):
        self.holder.close()


@pytest.fixture
def relayed(tmp_path):
    """A program with a node, the relay before that node, and the marker of a client."""
    address, bound = support.free_address(), support.free_address()
    relay = Relay(address, bound)
    with closing(relay), Host(marker(tmp_path / "app.db", address=address, bind=bound, dir="data")) as member:
        member.sql(COUNTER)
        yield member, relay, marker(tmp_path / "client.db", database="app.db", cluster=address)


@pytest.mark.parametrize("shrink", ["VACUUM", "auto_vacuum"])
def test_pages_that_were_cut_off_and_return_are_read_anew(path, shrink):
    reader = connect(path)
    reader.executescript("PRAGMA auto_vacuum = FULL; VACUUM;" * (shrink == "auto_vacuum") + "CREATE TABLE t(a)")
    with Host(path) as writer:
        for letter in "abc":
            writer.sql(f"INSERT INTO t VALUES (printf('%.4500c', '{letter}'))")
            assert one(reader, "SELECT a FROM t") == letter * 4500
            writer.sql("DELETE FROM t")
            if shrink == "VACUUM":
                writer.sql("VACUUM")
            assert one(reader, "SELECT count(*) FROM t") == 0


def test_a_late_grant_of_the_write_lock_loses_no_update(relayed):
    member, relay, client = relayed
    first, second = connect(client), connect(client)
    first.execute("BEGIN")
    read = one(first, "SELECT v FROM t")
    relay.delays_grant = True
    with ThreadPoolExecutor(1) as thread:
        update = thread.submit(first.execute, "UPDATE t SET v = ?", [read + 1])
        assert relay.has_grant.wait(60)
        relay.take_lock_away()
        member.sql("UPDATE t SET v = v + 10")
        assert one(second, "SELECT v FROM t") == 110
        relay.may_deliver.set()
        update.result()
    with pytest.raises(sqlite3.OperationalError):
        first.commit()
    assert member.sql("SELECT v FROM t") == [(110,)]


def test_a_commit_that_changes_no_page_fails_if_its_lock_was_lost_to_another_writer(relayed):
    member, relay, client = relayed
    db = connect(client)
    db.executescript("BEGIN IMMEDIATE; PRAGMA user_version = 0")
    relay.take_lock_away()
    member.sql("PRAGMA user_version = 2")
    with pytest.raises(sqlite3.OperationalError):
        db.commit()
    assert "nothing was committed" in one(db, "PRAGMA dqlitepy_error")
    db.executescript("BEGIN IMMEDIATE; PRAGMA user_version = 2")
    relay.take_lock_away()
    db.commit()


def test_a_transaction_does_not_continue_in_another_cluster_with_the_same_index_and_term(tmp_path):
    address = support.free_address()
    db = connect(marker(tmp_path / "client.db", database="app.db", cluster=address))
    with Host(marker(tmp_path / "app.db", address=address, dir="old")) as member:
        member.sql("CREATE TABLE t AS SELECT 'old' AS v")
        # Both logs get the same entries.
        record_ancestor(address, cluster_id(tmp_path / "old"))
        db.executescript("BEGIN IMMEDIATE; INSERT INTO t VALUES ('also old')")
    with Host(marker(tmp_path / "app.db", address=address, dir="new")) as member:
        member.sql("CREATE TABLE t AS SELECT 'new' AS v")
        record_ancestor(address, cluster_id(tmp_path / "old"))
        with pytest.raises(sqlite3.OperationalError):
            db.commit()
        assert member.sql("SELECT v FROM t") == db.execute("SELECT v FROM t").fetchall() == [("new",)]


def test_a_transaction_does_not_continue_in_a_new_database_of_the_same_name(path, node):
    db = connect(path)
    db.executescript(f"{COUNTER}; BEGIN; SELECT * FROM t")
    with closing(libdqlitepy.connect(addresses=[node["address"]], database=path.parent.name, autocommit=True)) as session:
        for sql in ("BEGIN IMMEDIATE", "PRAGMA delete_database", "COMMIT"):
            session.execute(sql)
    connect(path).execute("CREATE TABLE t AS SELECT 200 AS v")
    with pytest.raises(sqlite3.OperationalError):
        db.execute("UPDATE t SET v = v + 1")
    db.rollback()
    assert one(db, "SELECT v FROM t") == 200
