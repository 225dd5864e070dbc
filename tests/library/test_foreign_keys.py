"""Foreign keys are enforced here and not in plain SQLite, for which scripts and migrations are written."""

import sqlite3

import libdqlitepy as db
import pytest
import support

from .foreign_keys import FAMILY, REBUILD, rows

CHILD_FIRST = """
CREATE TABLE c(p REFERENCES p(id) ON DELETE CASCADE);
INSERT INTO c VALUES(1);
CREATE TABLE p(id INTEGER PRIMARY KEY);
INSERT INTO p VALUES(1);
"""


@pytest.fixture(scope="module")
def server(tmp_path_factory):
    node = support.start_node(support.free_address(), tmp_path_factory.mktemp("node"), node_id=1)
    yield node
    node.close()


@pytest.fixture
def connection(server, request):
    connection = db.connect(
        node=server,
        database=f"{request.node.name[:100]}.db".replace("/", "-"),
        autocommit=True,
    )
    yield connection
    connection.close()


@pytest.mark.parametrize("around", [
    ("", ""),
    ("BEGIN;", "COMMIT;"),
    ("PRAGMA foreign_keys = OFF; BEGIN;", "COMMIT; PRAGMA foreign_keys = ON;"),
    ("BEGIN; PRAGMA foreign_keys = OFF;", "COMMIT;"),
    ("PRAGMA defer_foreign_keys = ON;", ""),
    ("BEGIN; PRAGMA defer_foreign_keys = ON;", "COMMIT;"),
])  # fmt: skip
def test_scripts_with_children_before_their_parents(connection, around):
    connection.load_script(CHILD_FIRST.join(around))
    assert rows(connection, "SELECT * FROM c JOIN p ON p = id") == [(1, 1)]
    assert rows(connection, "PRAGMA foreign_key_check") == []
    # Only the script had them unchecked.
    with pytest.raises(db.IntegrityError, match="FOREIGN KEY"):
        connection.execute("INSERT INTO c VALUES (2)")


def test_what_iterdump_writes(connection):
    with sqlite3.connect(":memory:") as source:
        source.executescript(CHILD_FIRST)
        script = "\n".join(source.iterdump())
    assert script.index("INSERT INTO") < script.index("CREATE TABLE p")
    connection.load_script(script)
    assert rows(connection, "SELECT * FROM c JOIN p ON p = id") == [(1, 1)]


def test_tables_that_refer_to_each_other_and_rows_to_themselves(connection):
    connection.load_script("""
        CREATE TABLE a(id INTEGER PRIMARY KEY, b REFERENCES b(id)); CREATE TABLE b(id INTEGER PRIMARY KEY, a REFERENCES a(id));
        INSERT INTO a VALUES (1, 1); BEGIN; INSERT INTO b VALUES (1, 2); COMMIT; INSERT INTO a VALUES (2, NULL);
        CREATE TABLE tree(id INTEGER PRIMARY KEY, up REFERENCES tree(id)); INSERT INTO tree VALUES (1, 2), (2, NULL)
    """)
    assert rows(connection, "PRAGMA foreign_key_check") == []


def test_a_script_that_wants_them_checked(connection):
    with pytest.raises(db.Error, match=r"no such table: main\.p"):
        connection.load_script("PRAGMA foreign_keys = ON;" + CHILD_FIRST)
    connection.load_script("PRAGMA foreign_keys = ON; CREATE TABLE p2(id INTEGER PRIMARY KEY); INSERT INTO p2 VALUES (1);")
    with pytest.raises(db.IntegrityError, match="FOREIGN KEY"):
        connection.load_script("""
            PRAGMA foreign_keys = ON; CREATE TABLE c2(p REFERENCES p2(id)); BEGIN; COMMIT; INSERT INTO c2 VALUES (2);
        """)


def test_a_script_that_rebuilds_a_parent_table_keeps_the_child_rows(connection):
    connection.load_script(CHILD_FIRST)
    connection.load_script("""
        BEGIN; CREATE TABLE new(id INTEGER PRIMARY KEY, more); INSERT INTO new(id) SELECT id FROM p;
        DROP TABLE p; ALTER TABLE new RENAME TO p; COMMIT;
    """)
    assert rows(connection, "SELECT * FROM c") == [(1,)]


def run_at_once(connection, sql):
    connection.executescript(sql)


def run_prepared(connection, sql):
    for statement in sql.split(";"):
        connection.execute(statement)


@pytest.mark.parametrize("run", [run_at_once, run_prepared])
@pytest.mark.parametrize("around", ["{}", "BEGIN; {}; COMMIT"])
def test_a_rebuilt_table_takes_child_rows_along_after_the_pragma(connection, run, around):
    connection.execute("PRAGMA foreign_keys = ON")
    connection.executescript("DROP TABLE IF EXISTS c; DROP TABLE IF EXISTS n; DROP TABLE IF EXISTS p;" + FAMILY)
    run(connection, around.format(REBUILD))
    assert rows(connection, "SELECT * FROM c") == [] and rows(connection, "SELECT * FROM n") == [(None,)]


def test_a_rebuilt_table_keeps_child_rows_without_foreign_keys(connection):
    connection.executescript(FAMILY)
    connection.executescript(f"PRAGMA foreign_keys = OFF; BEGIN; {REBUILD}; COMMIT; PRAGMA foreign_keys = ON")
    assert rows(connection, "SELECT count(*) FROM c") == [(3,)] and rows(connection, "SELECT * FROM n") == [(3,)]
    connection.executescript("CREATE TABLE alone(a); INSERT INTO alone VALUES (1), (2); DROP TABLE alone; DROP TABLE c")
