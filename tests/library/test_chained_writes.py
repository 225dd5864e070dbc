"""dqlitepy_session_exec_writes runs each write once and stops at an error, also if its connection breaks."""

import struct
from contextlib import closing
from ctypes import byref, c_int64, c_uint64, create_string_buffer

import libdqlitepy
import pytest
from libdqlitepy import errors
from libdqlitepy._library import Handle, check, lib
from support.harness import Cluster
from support.releases import EARLIER, needs_earlier

from .replaying import proxied_node

CHANGES, CONSTRAINT = struct.Struct("iiqq"), 1019
NOT_RUN = (0, 0, 0, 0)


def connect(node):
    return closing(libdqlitepy.connect(addresses=node.proxy.address, database="a", autocommit=True, replay=True))


@pytest.fixture
def node(tmp_path):
    with proxied_node(tmp_path) as node:
        yield node


@pytest.fixture
def db(node):
    with connect(node) as db:
        db.execute("CREATE TABLE t(x UNIQUE)")
        yield db


def prepare(db, sql):
    statement = Handle()
    check(lib.dqlitepy_session_prepare_write(Handle(db._session), sql.encode(), c_int64(-1), byref(statement)))
    return statement.value


def run(db, *statements):
    count = len(statements)
    changes = create_string_buffer(b"?" * count * CHANGES.size, count * CHANGES.size)
    code = lib.dqlitepy_session_exec_writes(Handle(db._session), (Handle * count)(*statements), c_uint64(count), changes)
    return code, list(CHANGES.iter_unpack(changes.raw))


def test_any_answer_may_be_lost(node, db):
    texts = ["INSERT INTO t VALUES (1)", "UPDATE t SET x = x + 1", "INSERT INTO t VALUES (2)", "DELETE FROM t"]
    for passing in range(7):
        db.execute("BEGIN IMMEDIATE")
        node.proxy.countdowns = [passing]
        assert run(db, *(prepare(db, it) for it in texts)) == (CONSTRAINT, [(1, 1, 1, 1), (1, 0, 0, 1), NOT_RUN, NOT_RUN])
        db.execute("COMMIT")
        assert db.execute("SELECT x FROM t").fetchall() == [(2,)]
        assert node.proxy.countdowns == []
        db.execute("DELETE FROM t")


def test_inserts_that_run_without_foreign_keys_do_not_each_send_all_later_ones(node, db):
    for sql in ("CREATE TABLE loose(a)", "CREATE TABLE odd(a REFERENCES loose(a))", "BEGIN"):
        db.execute(sql)
    count, plenty = 50, 10_000
    node.proxy.countdowns = [plenty]
    inserts = [prepare(db, "INSERT INTO odd VALUES (1)") for _ in range(count)]
    assert run(db, *inserts) == (0, [(1, 1, number + 1, 1) for number in range(count)])
    assert plenty - node.proxy.countdowns[0] < 12 * count


@pytest.mark.long
@needs_earlier
def test_a_leader_of_an_earlier_release_runs_no_write_after_a_failed_one(tmp_path):
    with Cluster(tmp_path, 1, listed=False) as cluster:
        cluster[1].library = EARLIER
        with closing(libdqlitepy.connect(addresses=cluster[1].start().address, database="a", autocommit=True)) as db:
            db.execute("CREATE TABLE t(x UNIQUE)")
            for action, kept in [("ROLLBACK", []), ("ABORT", [(1,)])]:
                db.execute("BEGIN")
                inserts = [prepare(db, f"INSERT OR {action} INTO t VALUES ({it})") for it in (1, 1, 2)]
                assert run(db, *inserts) == (CONSTRAINT, [(1, 1, 1, 1), NOT_RUN, NOT_RUN])
                assert db.execute("SELECT x FROM t").fetchall() == kept


def test_other_uses_are_refused(node, db):
    assert not any(prepare(db, it) for it in ("", "COMMIT", "SELECT 1", "DELETE FROM t RETURNING x", "DELETE FROM t; COMMIT"))
    insert, select = prepare(db, "INSERT INTO t VALUES (1)"), db._prepare("SELECT 1")
    assert run(db, insert) == (errors.MISUSE, [NOT_RUN])
    db.execute("BEGIN")
    with connect(node) as other:
        for second in (insert, prepare(other, "DELETE FROM t"), select.handle):
            assert run(db, insert, second) == (errors.MISUSE, [NOT_RUN] * 2)
    assert db.execute("SELECT x FROM t").fetchall() == []
