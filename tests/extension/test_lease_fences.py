"""The fence of a lease in the extension, and the settings that a URI adds to a marker."""

import _sqlite3
import ctypes
import os
import signal
import sqlite3
from contextlib import closing

import libdqlitepy
import pytest
import support

from .hosts import Host, connect, marker, one


@pytest.fixture
def address(tmp_path):
    with libdqlitepy.Node(support.free_address(), tmp_path / "node") as node:
        yield node.address


def lease_at(address, name="job"):
    return libdqlitepy.connect(addresses=address).hold_lease(name, seconds=600)


def refusal(uri):
    with closing(connect(uri, uri=True)) as db:
        with pytest.raises(sqlite3.OperationalError):
            db.execute("CREATE TABLE refused(a)")
        return one(db, "PRAGMA dqlitepy_error")


@pytest.mark.parametrize("more", ["", "&vfs=dqlitepy", "&mode=rw&_txlock=immediate&of_a_driver=1&database=app.db"])
def test_a_fence_beside_a_marker_applies(tmp_path, address, more):
    path = marker(tmp_path / "app.db", cluster=address)
    with lease_at(address) as lease:
        uri = f"file:{path}?fence={lease.status().fence}{more}"
        connect(uri, uri=True).execute("CREATE TABLE t(a)")
    assert "lost its lease" in refusal(uri)
    connect(path).execute("DROP TABLE t")


def test_the_fences_of_marker_and_uri_both_apply(tmp_path, address):
    with lease_at(address) as lease:
        lost = lease.status().fence
    with lease_at(address) as lease:
        held = lease.status().fence
        for name, inner, outer in (("a.db", lost, held), ("b.db", held, lost)):
            assert "lost its lease" in refusal(f"file:{marker(tmp_path / name, cluster=address, fence=inner)}?fence={outer}")


def test_no_setting_beside_a_marker_is_ignored(tmp_path):
    with libdqlitepy.Node(support.free_address(), tmp_path / "node") as node:
        path = marker(tmp_path / "app.db", cluster=node.address, timeout_ms=60_000)
        keys = refusal(f"file:{tmp_path}/b.db?cluster={node.address}&x=1").split("the settings are ")[1].split(", ")
        assert len(keys) > 20
        for key in keys:
            assert refusal(f"file:{path}?{key}=x:y:z")
        for query in ("fence=", "fence=a/2/1&fence=b/2/1"):
            assert "exactly one value" in refusal(f"file:{path}?{query}")
        for name in (f"{path}?fence=a/2/1&", f"{path}?", f"b.db?cluster={node.address}&"):
            assert "cache=shared" in refusal(f"file:{name}cache=shared")
    with support.before_timer(60):
        assert refusal(f"file:{path}?timeout_ms=50")


def test_a_cache_that_is_shared_without_a_uri_drops_no_fence(path):
    host = ctypes.CDLL(getattr(_sqlite3, "__file__", None))
    if not hasattr(host, "sqlite3_enable_shared_cache"):
        pytest.skip("this Python hides its SQLite")
    host.sqlite3_enable_shared_cache(1)
    try:
        with closing(connect(path)) as first:
            assert "SQLITE_OPEN_SHAREDCACHE" in refusal(f"file:{path}?fence=a/2/1")
            first.execute("CREATE TABLE refused(a)")
    finally:
        host.sqlite3_enable_shared_cache(0)


def test_a_local_file_refuses_a_fence(tmp_path):
    assert "set address and dir" in refusal(f"file:{tmp_path}/plain.db?fence=a/2/1")
    assert not (tmp_path / "plain.db").exists()


@pytest.mark.parametrize("node_moves", [False, True])
def test_a_frozen_former_holder_does_not_keep_the_write_lock(tmp_path, node_moves):
    address = support.free_address()
    path = marker(tmp_path / "app.db", address=address, dir="node")
    with Host(path) as owner:
        owner.sql("CREATE TABLE t(a)")
        with Host(path) as former, Host(path) as successor:
            with lease_at(address) as lease:
                uri = f"file:{path}?address={address}&dir=node&fence={lease.status().fence}"
                former.send(f"db = connect({uri!r}, uri=True); db.executescript('BEGIN; INSERT INTO t VALUES (1)')")
                former.receive()
                former.process.send_signal(signal.SIGSTOP)
                os.waitpid(former.process.pid, os.WUNTRACED)
                successor.sql("PRAGMA busy_timeout = 200")
                with pytest.raises(AssertionError, match="database is locked"):
                    successor.sql("INSERT INTO t VALUES (2)")
            if node_moves:
                owner.kill()
            successor.sql("PRAGMA busy_timeout = 20000")
            successor.sql("INSERT INTO t VALUES (2)")
            former.process.send_signal(signal.SIGCONT)
            with pytest.raises(AssertionError, match=r"database is locked|disk I/O error"):
                former.sql("COMMIT")
            assert successor.sql("SELECT a FROM t") == [(2,)]
