"""Temporary and attached tables belong to one connection, so writing them needs no write lock."""

from contextlib import closing

import libdqlitepy as db
import pytest

WRITES = [
    "CREATE TEMP TABLE own(a)",
    "INSERT INTO own VALUES (1), (2)",
    "CREATE INDEX by_a ON own(a)",
    "UPDATE own SET a = a + 1 RETURNING a",
    "CREATE TABLE scratch.other AS SELECT * FROM own",
    "DELETE FROM other",
]


@pytest.fixture
def pair(address, tmp_path):
    with db.Node(address, tmp_path) as node:
        one, other = (db.connect(node, autocommit=True, busy_timeout=0) for _ in range(2))
        with closing(one), closing(other):
            one.executescript("CREATE TABLE t(a); ATTACH '' AS scratch")
            yield one, other


def test_a_transaction_on_temporary_tables_blocks_nobody(pair):
    one, other = pair
    one.execute("BEGIN")
    for sql in WRITES:
        one.execute(sql).close()
        other.execute("INSERT INTO t VALUES (0)")
    one.execute("INSERT INTO t SELECT a FROM own")
    with pytest.raises(db.OperationalError, match="locked"):
        other.execute("INSERT INTO t VALUES (0)")
    one.execute("COMMIT")
    assert other.execute("SELECT count(*), sum(a) FROM t").fetchall() == [(len(WRITES) + 2, 5)]


def test_a_long_compilation_takes_no_write_lock(pair):
    one, other = pair
    one.execute(f"CREATE VIEW large AS SELECT 1 AS a WHERE a IN {tuple(range(20_000))}")
    other.execute("BEGIN IMMEDIATE")
    one.execute("CREATE TEMP TABLE own AS SELECT a FROM large")
    one.execute("INSERT INTO own SELECT a FROM large")
    with pytest.raises(db.OperationalError, match="locked"):
        one.execute("INSERT INTO t SELECT a FROM large")
    assert one.execute("SELECT a FROM own").fetchall() == [(1,), (1,)]


@pytest.mark.parametrize("statements", [WRITES, ["BEGIN", *WRITES, "COMMIT"]])
def test_temporary_tables_wait_for_nobody(pair, statements):
    one, other = pair
    other.execute("BEGIN")
    other.execute("INSERT INTO t VALUES (0)")
    for sql in statements:
        one.execute(sql).close()
    one.execute("CREATE TEMP TRIGGER copy AFTER INSERT ON own BEGIN INSERT INTO t VALUES (new.a); END")
    with pytest.raises(db.OperationalError, match="locked"):
        one.execute("INSERT INTO own VALUES (7)")
    other.execute("COMMIT")
    one.execute("INSERT INTO own VALUES (7)")
    assert other.execute("SELECT a FROM t").fetchall() == [(0,), (7,)]
    assert one.execute("SELECT a FROM own").fetchall() == [(2,), (3,), (7,)]
