"""A program that opens a database again and again gets the node's connection of its last session, and none of its state."""

import random
from contextlib import closing, suppress
from functools import partial

import pytest
from support import free_address, run_python
from support.metrics import metric_values
from support.seeds import chosen_seed

import libdqlitepy as db
from libdqlitepy._library import Handle, check, lib


def in_snapshot(connection):
    with connection.transaction(read_only=True) as tx:
        tx.execute("SELECT * FROM t").fetchall()


LEFTOVERS = [
    lambda it: it.execute("SELECT * FROM t").fetchall(),
    lambda it: (it.execute("INSERT INTO log VALUES (1)"), it.commit()),
    lambda it: it.execute("INSERT INTO t VALUES ('uncommitted')"),
    lambda it: it.execute("INSERT INTO t VALUES (NULL)"),
    lambda it: it.execute("WITH RECURSIVE n AS (SELECT 1 UNION ALL SELECT 1 FROM n LIMIT 20000) SELECT * FROM n"),
    lambda it: it.executescript("CREATE TEMP TABLE t AS SELECT 'temporary'"),
    lambda it: it.executescript("ATTACH '' AS other"),
    lambda it: it.executescript("PRAGMA query_only = 1"),
    lambda it: it.executescript("PRAGMA foreign_keys = OFF"),
    lambda it: it.executescript("PRAGMA busy_timeout = 7"),
    lambda it: it.executescript("EXPLAIN PRAGMA case_sensitive_like = 1"),
    lambda it: it.describe("PRAGMA reverse_unordered_selects = 1"),
    lambda it: (it.begin(foreign_keys=False), it.execute("DELETE FROM log"), it.commit()),
    lambda it: it.restrict("read_only"),
    lambda it: it.interrupt(),
    in_snapshot,
]
QUESTIONS = [
    "SELECT last_insert_rowid(), changes(), total_changes(), 'a' LIKE 'A'",
    "SELECT * FROM t",
    "SELECT name FROM pragma_database_list WHERE name <> 'temp'",
    "PRAGMA foreign_keys",
    "PRAGMA busy_timeout",
    "PRAGMA query_only",
]


@pytest.fixture
def keys(tmp_path):
    keys = {"dir": tmp_path / "data", "address": free_address()}
    with closing(db.open("app.db", **keys)) as first:
        first.executescript("CREATE TABLE t (a NOT NULL); INSERT INTO t VALUES (1), (2); CREATE TABLE log (a)")
    yield keys
    db.shutdown()


def sessions(keys):
    with db.Client([keys["address"]]) as client:
        return {it.id for it in client.sessions().sessions if it.database == "app.db"}


def connects(connection):
    """Reads, and returns the number of connections that this has opened."""
    before = sum(metric_values(db.metrics(), "connections_total"))
    connection.execute("SELECT * FROM t").fetchall()
    return sum(metric_values(db.metrics(), "connections_total")) - before


def open_repeatedly(folder, address):
    keys, seen, opened = {"dir": folder, "address": address}, set(), 0
    with closing(db.open("app.db", **keys)) as first:
        first.executescript("CREATE TABLE t (a)")
    for _ in range(20):
        with closing(db.open("app.db", **keys)) as connection:
            opened += connects(connection)
            connection.execute("PRAGMA query_only")  # the process may have answered that read without the node
            seen |= sessions(keys)
    assert opened < 10, opened  # a stalled machine may let some expire
    assert len(seen) >= 20  # so that an operator cannot end the next user by an old id


def test_repeated_opens_share_a_connection_of_the_node(tmp_path):
    # The counter of connections and the record of time zones belong to the process, so other tests must not share it.
    code = "import runpy, sys; runpy.run_path(sys.argv[1])['open_repeatedly'](*sys.argv[2:])"
    assert run_python(code, __file__, tmp_path / "data", free_address()) == (0, "", "")


def test_a_connection_with_an_idle_lock_timeout_is_not_passed_on(keys):
    for _ in range(3):
        with closing(db.open("app.db", **keys)) as last:
            check(lib.dqlitepy_session_set_idle_lock_timeout(Handle(last._session), 1))
            assert connects(last)
        with closing(db.open("app.db", **keys)) as connection:
            assert connects(connection)


def test_a_session_finds_nothing_of_the_last_one(keys):
    choose, expected = random.Random(chosen_seed(1)), None
    for _ in range(200):
        with closing(db.open("app.db", detect_types=choose.choice([0, db.PARSE_DECLTYPES]), **keys)) as connection:
            found = [connection.execute(sql).fetchall() for sql in QUESTIONS]
            assert found == (expected := expected or found)
            connection.executescript("BEGIN IMMEDIATE; ROLLBACK")
            kept = []
            for leave in choose.sample(LEFTOVERS, choose.randint(0, 2)):
                with suppress(db.Error):
                    kept.append(leave(connection))


def test_the_last_session_cannot_reach_its_connection(keys):
    with closing(db.open("app.db", **keys)) as last:
        cursor = last.execute("SELECT * FROM t")
    with closing(db.open("app.db", **keys)) as connection:
        connection.execute("INSERT INTO t VALUES (3)")
        for call in (last.rollback, last.interrupt, partial(cursor.execute, "SELECT * FROM t")):
            with pytest.raises(db.ProgrammingError, match="closed"):
                call()
        del last, cursor, call
        connection.commit()
        assert connection.execute("SELECT count(*) FROM t").fetchall() == [(3,)]
