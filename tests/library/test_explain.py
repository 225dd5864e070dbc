"""EXPLAIN describes a statement under the present schema, and never runs it."""

import random
from contextlib import closing

import libdqlitepy
import pytest
from support.seeds import chosen_seed

STATEMENTS = [
    "SELECT * FROM t WHERE a = 1",
    "DELETE FROM t WHERE a = 1",
    "UPDATE t SET b = 2 WHERE a = 1 RETURNING b",
    "INSERT INTO t SELECT * FROM t WHERE a = 1",
    "CREATE TABLE u AS SELECT * FROM t WHERE a = 1",
]


@pytest.fixture
def sessions(node):
    first, second = (libdqlitepy.connect(node, "test.db", autocommit=True) for _ in range(2))
    with closing(first), closing(second):
        first.execute("CREATE TABLE t(a, b)")
        yield first, second


def uses_index(db, sql, *values):
    return any("by_a" in str(row) or "SeekGE" in row for row in db.execute(sql, values).fetchall())


def test_plans_follow_the_schema(node, sessions):
    chance, has_index = random.Random(chosen_seed(1)), False
    for _ in range(60):
        sql = f"{chance.choice(['EXPLAIN', '/**/ explain query plan'])} {chance.choice(STATEMENTS)}"
        for _ in range(3):
            assert uses_index(sessions[0], sql) == has_index, sql
            assert uses_index(sessions[0], sql.replace("1", "?"), 1) == has_index, sql
            assert ("by_a" in str(node.query(f"EXPLAIN QUERY PLAN {STATEMENTS[0]}"))) == has_index
        chance.choice(sessions).execute("DROP INDEX by_a" if has_index else "CREATE INDEX IF NOT EXISTS by_a ON t(a)")
        has_index = not has_index


@pytest.mark.parametrize("begin", ["SELECT 1", "BEGIN"])
def test_it_needs_no_write_lock(sessions, begin):
    reader, writer = sessions
    writer.execute("BEGIN IMMEDIATE")
    reader.execute(begin)
    for sql in [*STATEMENTS, "DROP TABLE t", "BEGIN IMMEDIATE", "VACUUM", "ANALYZE", "PRAGMA user_version = 3"]:
        assert reader.execute(f"EXPLAIN {sql}").fetchall()
        reader.execute(f"EXPLAIN QUERY PLAN {sql}").fetchall()
    writer.execute("COMMIT")


def test_it_neither_takes_nor_moves_the_snapshot_of_a_transaction(sessions):
    reader, writer = sessions
    plan = f"EXPLAIN QUERY PLAN {STATEMENTS[1]}"
    reader.execute("BEGIN")
    assert not uses_index(reader, plan)
    writer.execute("INSERT INTO t VALUES (1, 1)")
    assert reader.execute("SELECT a FROM t").fetchall() == [(1,)]
    writer.execute("CREATE INDEX by_a ON t(a)")
    assert not uses_index(reader, plan)
    reader.execute("COMMIT")
    assert uses_index(reader, plan)
