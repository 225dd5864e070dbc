"""The PRAGMAs with which programs for SQLite begin, such as journal_mode, synchronous and busy_timeout."""

import asyncio
import time

import pytest
from support import before_timer, free_address, run_python

import libdqlitepy as db
from libdqlitepy import aio

PREAMBLE = "PRAGMA journal_mode=WAL; PRAGMA synchronous = OFF; PRAGMA main.journal_mode('memory'); pragma BUSY_TIMEOUT=1234;"
NODE_BUSY_TIMEOUT = 25


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    """Waits so long by itself that a shorter wait can be told from it on a busy machine."""
    with db.Node(free_address(), tmp_path_factory.mktemp("node"), busy_timeout_ms=NODE_BUSY_TIMEOUT * 1000) as node:
        yield node


def test_the_answers_are_true(connection):
    for sql, name, value in [
        ("PRAGMA journal_mode = WAL", "journal_mode", "wal"),
        ("PRAGMA journal_mode = OFF", "journal_mode", "wal"),
        ("PRAGMA journal_mode", "journal_mode", "wal"),
        ("PRAGMA synchronous = OFF", None, None),
        ("PRAGMA synchronous", "synchronous", 2),
        ("PRAGMA read_uncommitted = 0", None, None),
        ("PRAGMA read_uncommitted", "read_uncommitted", 0),
        ("PRAGMA busy_timeout", "timeout", 10000),
        ("PRAGMA busy_timeout = 250", "timeout", 250),
        ("PRAGMA busy_timeout", "timeout", 250),
        ("PRAGMA busy_timeout(-1)", "timeout", 0),
        ("PRAGMA busy_timeout", "timeout", 0),
    ]:
        cursor = connection.execute(sql)
        assert (cursor.description and (cursor.description[0][0], cursor.fetchall())) == (name and (name, [(value,)])), sql
    for pragma in ("busy_timeout = soon", "journal_mode = WAL WAL", "locking_mode = EXCLUSIVE", "read_uncommitted = 1"):
        with pytest.raises(db.DatabaseError):
            connection.execute(f"PRAGMA {pragma}")


BESIDE_THE_EXTENSION = """
import sqlite3, sys, libdqlitepy
address, name, *pragmas = sys.argv[1:]
libdqlitepy.register_vfs()
ours = libdqlitepy.connect(addresses=address, database=name)
theirs = sqlite3.connect(f"file:{name}?vfs=dqlitepy&cluster={address}", uri=True)
for pragma in pragmas:
    cursors = [each.execute("PRAGMA " + pragma) for each in (ours, theirs)]
    answers = [it.description and ([column[0] for column in it.description], it.fetchall()) for it in cursors]
    assert answers[0] == answers[1], (pragma, answers)
assert not ours.state().has_temporary_state
"""


def test_harmless_pragmas_get_the_answers_of_the_extension(node, database, connection, tmp_path):
    connection.executescript("PRAGMA page_size = 4096; CREATE TABLE t (a); PRAGMA wal_checkpoint")
    pragmas = ["page_size=4096", "page_size", "wal_checkpoint", "main.WAL_CHECKPOINT(TRUNCATE)", "wal_checkpoint = 'full'"]
    for pages in ("100", "0", "'7'", "-1", "+5", "OFF", "9999999999"):
        pragmas += [f"wal_autocheckpoint = {pages}", "wal_autocheckpoint"]
    assert run_python(BESIDE_THE_EXTENSION, node.address, database, *pragmas, cwd=tmp_path) == (0, "", "")
    with pytest.raises(db.DatabaseError, match="not authorized"):
        connection.execute("PRAGMA page_size = 8192")


def test_in_scripts_and_on_the_handle_of_a_node(node, database, connection):
    connection.load_script(PREAMBLE + "CREATE TABLE t (a); INSERT INTO t VALUES (1)")
    connection.executescript(PREAMBLE + "INSERT INTO t VALUES (2)")
    node.open_db(database)
    assert node.query("PRAGMA busy_timeout") == [{"timeout": 25_000}]
    assert node.exec(PREAMBLE + "INSERT INTO t VALUES (3)") == (3, 1)
    assert node.query("PRAGMA busy_timeout") == [{"timeout": 1234}]


def test_the_busy_timeout_is_the_whole_wait(node, database, connection):
    async def with_asyncio():
        async with aio.connect(node, database, busy_timeout=0.3) as waiter:
            await waiter.execute("CREATE TABLE t (a)")

    def in_a_transaction():
        waiter = db.connect(node, database)
        waiter.executescript("BEGIN; PRAGMA busy_timeout = 300; CREATE TABLE t (a)")

    node.open_db(database)
    connection.begin("IMMEDIATE")
    for write in (
        lambda: db.connect(node, database, busy_timeout=0.3).execute("CREATE TABLE t (a)"),
        lambda: asyncio.run(with_asyncio()),
        in_a_transaction,
        lambda: node.exec("PRAGMA busy_timeout = 300; CREATE TABLE t (a)"),
        lambda: db.connect(node, database).load_script("PRAGMA busy_timeout = 300; CREATE TABLE t (a)"),
    ):
        began = time.monotonic()
        with before_timer(NODE_BUSY_TIMEOUT), pytest.raises(db.OperationalError, match="locked"):
            write()
        assert time.monotonic() - began > 0.2


def test_the_settings_outlast_the_connection_to_the_leader(node, database, connection):
    waiter = db.connect(node, database, autocommit=True)
    waiter.executescript(PREAMBLE + "PRAGMA busy_timeout = 0; SELECT 1")
    rows = waiter.execute("WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n) SELECT i FROM n")
    waiter.interrupt()  # closes that connection
    rows.close()
    connection.begin("IMMEDIATE")
    with before_timer(NODE_BUSY_TIMEOUT), pytest.raises(db.OperationalError, match="locked"):
        waiter.execute("CREATE TABLE t (a)")
