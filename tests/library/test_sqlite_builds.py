"""Databases move between this library, go-dqlite and sqlite3: all of them must take the same SQL, and agree about indexes."""

import sqlite3

import libdqlitepy as db
import pytest
import support

# `PRAGMA compile_options` of Debian's libsqlite3 (bookworm to sid), without limits and defaults that follow SQLite's version.
DEBIAN = """
ALLOW_ROWID_IN_VIEW ENABLE_COLUMN_METADATA ENABLE_DBPAGE_VTAB ENABLE_DBSTAT_VTAB ENABLE_FTS3 ENABLE_FTS3_PARENTHESIS
ENABLE_FTS3_TOKENIZER ENABLE_FTS4 ENABLE_FTS5 ENABLE_LOAD_EXTENSION ENABLE_MATH_FUNCTIONS ENABLE_PREUPDATE_HOOK ENABLE_RTREE
ENABLE_SESSION ENABLE_STMTVTAB ENABLE_UNLOCK_NOTIFY ENABLE_UPDATE_DELETE_LIMIT LIKE_DOESNT_MATCH_BLOBS
MAX_VARIABLE_NUMBER=250000 SECURE_DELETE SOUNDEX TEMP_STORE=1 THREADSAFE=1 USE_URI
""".split()
# vendor/sqlite-amalgamation/build.rs gives the reasons.
LEFT_OUT = {
    "ENABLE_DBPAGE_VTAB", "ENABLE_FTS3_TOKENIZER", "ENABLE_PREUPDATE_HOOK", "ENABLE_SESSION", "ENABLE_UNLOCK_NOTIFY",
    "SECURE_DELETE",
}  # fmt: skip


@pytest.fixture(scope="module")
def connection(tmp_path_factory):
    node = support.start_node(support.free_address(), tmp_path_factory.mktemp("node"), node_id=1)
    connection = db.connect(node=node, database="app.db", autocommit=True)
    yield connection
    connection.close()
    node.close()


@pytest.fixture
def table(connection):
    connection.executescript("""
        DROP TABLE IF EXISTS t; CREATE TABLE t(id INTEGER PRIMARY KEY, a);
        INSERT INTO t(a) VALUES (5), (3), (1), (4), (2)
    """)
    return connection


def rows(connection, sql):
    return connection.execute(sql).fetchall()


def test_compile_options(connection):
    ours = {option for (option,) in rows(connection, "PRAGMA compile_options")}
    assert set(DEBIAN) - ours == LEFT_OUT
    # "Fast", which has no name among the options: deleted rows are overwritten where that costs no further page.
    assert rows(connection, "PRAGMA secure_delete") == [(2,)]


def test_delete_and_update_with_a_limit(table):
    table.execute("DELETE FROM t WHERE a > 1 ORDER BY a DESC LIMIT 2")
    assert rows(table, "SELECT a FROM t ORDER BY a") == [(1,), (2,), (3,)]
    table.execute("UPDATE t SET a = a + 10 ORDER BY a LIMIT 1 OFFSET 1")
    assert rows(table, "SELECT a FROM t ORDER BY a") == [(1,), (3,), (12,)]
    assert table.execute("DELETE FROM t LIMIT ?", (1,)).rowcount == 1
    assert rows(table, "DELETE FROM t RETURNING a ORDER BY a DESC LIMIT 1") == [(12,)]
    assert rows(table, "SELECT count(*) FROM t") == [(1,)]


def test_a_limit_without_rowid_and_through_a_trigger_of_a_view(table):
    table.executescript("""
        CREATE TABLE w(a PRIMARY KEY) WITHOUT ROWID; INSERT INTO w VALUES (1), (2), (3);
        DELETE FROM w ORDER BY a DESC LIMIT 1;
        CREATE VIEW v AS SELECT a FROM w;
        CREATE TRIGGER gone INSTEAD OF DELETE ON v BEGIN DELETE FROM w WHERE a = old.a; END;
        DELETE FROM v ORDER BY a LIMIT 1;
    """)
    assert rows(table, "SELECT a FROM w") == [(2,)]
    assert rows(table, "SELECT rowid FROM v") == [(None,)]


def test_like_and_glob_do_not_match_blobs(connection):
    assert rows(connection, "SELECT x'6162' LIKE 'a%', x'6162' GLOB 'a*', 'ab' LIKE 'a%', 'ab' LIKE x'6125'") == [(0, 0, 1, 0)]


@pytest.mark.parametrize("operator", ["LIKE 'a%'", "NOT LIKE 'a%'", "GLOB 'a*'"])
def test_indexes_that_use_like_are_whole_here_and_in_sqlite3(table, tmp_path, operator):
    def is_whole(run):
        assert run("PRAGMA integrity_check") == [("ok",)]
        return run(f"SELECT hex(a) FROM t INDEXED BY part WHERE a {operator} ORDER BY 1")

    table.executescript(f"""
        DELETE FROM t; INSERT INTO t(a) VALUES ('ab'), (x'6162'), (x'62'), (NULL), ('b');
        CREATE INDEX part ON t(a) WHERE a {operator}; CREATE INDEX term ON t(a {operator});
    """)
    ours = is_whole(lambda sql: rows(table, sql))
    table.dump(tmp_path / "copy.db")
    with sqlite3.connect(tmp_path / "copy.db") as copy:
        if ("LIKE_DOESNT_MATCH_BLOBS",) not in copy.execute("PRAGMA compile_options").fetchall():
            pytest.skip("this Python's sqlite3 is built differently from Debian's")
        assert is_whole(lambda sql: copy.execute(sql).fetchall()) == ours
        copy.execute("INSERT INTO t(a) VALUES (x'6163'), ('ac')")
    table.executescript("DROP TABLE t; DROP TABLE IF EXISTS w; DROP VIEW IF EXISTS v")
    table.load_file(tmp_path / "copy.db")
    assert len(is_whole(lambda sql: rows(table, sql))) == len(ours) + 1
