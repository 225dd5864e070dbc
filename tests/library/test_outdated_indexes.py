"""Indexes with entries that SQLite 3.54.1 has computed differently.

data/indexes-0.7.0.tar.xz has a node's directory of that release and a backup, after SCRIPT has run in the database app.db.
"""

import re
import sqlite3
import tarfile
from contextlib import closing
from pathlib import Path

import libdqlitepy as db
import pytest
from support.harness import Cluster
from support.waiting import wait_until

# The columns of a table, the value of its row, and the end of its index's definition.
TABLES = {
    "hours": ("a", "'2026-01-01'", "(a) WHERE date(a, '+24:00') > a"),
    "surplus": ("a", "'2026-01-01'", "(a) WHERE date(a, '+24:00') = a"),
    "rounded": ("a", "0.49999999999999994", "(round(a))"),
    "parts": ("a", "x''", "(substr(a, 1))"),
    "numbers": ("a", "'Inf'", "(a) WHERE a + 0 > 1"),
    "documents": ("a", "'[0x10000000000000000]'", "(a -> 0)"),
    "virtual": ("a, v AS (printf('%#06x', a)) UNIQUE", "1", "(a)"),
    "stored": ("a DECIMAL(9, 2), 's, (' TEXT AS (max(round(a), -1) /* ) */) STORED", "0.49999999999999994", '("s, (")'),
    "it's chained": ("a, s AS (date(a, '+24:00')) STORED, v AS (s || '')", "'2026-01-01'", "(v)"),
    "two\nlines": ("a", "4", "(log(0.5, a))"),
}
SCRIPT = """
    CREATE TABLE added (a); INSERT INTO added VALUES (1);
    ALTER TABLE added ADD b TEXT DEFAULT 1.50; CREATE INDEX of_added ON added (b);
    CREATE TABLE clash (a); INSERT INTO clash VALUES (0), (0.49999999999999994); CREATE UNIQUE INDEX of_clash ON clash (round(a));
    CREATE TABLE replacing (a, s AS (round(a)) STORED UNIQUE ON CONFLICT REPLACE); INSERT INTO replacing SELECT a FROM clash;
    CREATE TABLE parent (a, s AS (round(a)) STORED UNIQUE); INSERT INTO parent VALUES (0.49999999999999994);
    CREATE TABLE child (s REFERENCES parent (s) ON UPDATE SET NULL); INSERT INTO child SELECT s FROM parent;
    CREATE TABLE watched (a, b, s AS (round(a)) STORED UNIQUE); INSERT INTO watched VALUES (0.49999999999999994, 0);
    CREATE TRIGGER watches AFTER UPDATE ON watched BEGIN DELETE FROM child; END;
""" + "".join(
    f'CREATE TABLE "{name}" ({columns}); INSERT INTO "{name}" VALUES ({value}); CREATE INDEX "of {name}" ON "{name}" {index};'
    f'ALTER TABLE "{name}" ADD other;'
    for name, (columns, value, index) in TABLES.items()
)
REPAIRABLE = ["added", *TABLES]


@pytest.fixture
def stored(tmp_path):
    with tarfile.open(Path(__file__).parent / "data/indexes-0.7.0.tar.xz") as archive:
        archive.extractall(tmp_path)
    return tmp_path / "node"


def is_intact(connection, name):
    return connection.execute(f'PRAGMA integrity_check("{name}")').fetchall() == [("ok",)]


def damaged(connection):
    """Returns the tables that are damaged, or would be after an UPDATE."""
    connection.execute("BEGIN IMMEDIATE")
    for name in TABLES:
        if is_intact(connection, name):
            connection.execute(f'UPDATE "{name}" SET other = 1')
    found = [name for name in REPAIRABLE if not is_intact(connection, name)]
    connection.execute("ROLLBACK")
    return found


def check_repaired(connection):
    assert damaged(connection) == []
    for name in REPAIRABLE:
        assert connection.execute(f'DELETE FROM "{name}" WHERE rowid = 1').rowcount == 1
    assert connection.execute("SELECT s, (SELECT count(*) FROM replacing) FROM child").fetchall() == [(1, 2)]


def test_they_are_rebuilt_before_a_session_of_the_node_uses_them(stored, address):
    with db.Node(address, stored, node_id=1) as node, closing(db.connect(node, "app.db", autocommit=True)) as connection:
        check_repaired(connection)


def test_they_are_rebuilt_for_remote_clients_and_a_failure_is_logged(stored, tmp_path):
    with Cluster(tmp_path / "work", 1, listed=False) as cluster:
        cluster[1].dir = stored
        with closing(cluster.start().connect("app.db")) as connection:
            wait_until(lambda: not damaged(connection), 60)
            check_repaired(connection)
        wait_until(lambda: '"of_clash" of the database "app.db" is out of date' in cluster[1].log(), 60, cluster[1].log)


@pytest.mark.parametrize("version", [3_054_001, 3_040_001])
def test_a_restored_database_is_rebuilt_unless_another_sqlite_has_written_it(stored, tmp_path, address, version):
    file = stored.with_name("backup.db")
    content = file.read_bytes()
    file.write_bytes(content[:96] + version.to_bytes(4, "big") + content[100:])
    with db.Node(address, tmp_path / "new") as node:
        with closing(db.connect(addresses=[address], database="app.db", autocommit=True)) as remote:
            remote.restore(file)
            assert damaged(remote) == ([] if version == 3_054_001 else REPAIRABLE)
        with closing(db.connect(node, "app.db", autocommit=True)) as connection:
            assert damaged(connection) == ([] if version == 3_054_001 else REPAIRABLE)


def test_a_stored_column_beside_a_trigger_is_updated(stored, address):
    with db.Node(address, stored, node_id=1) as node, closing(db.connect(node, "app.db", autocommit=True)) as connection:
        state = "SELECT s, (SELECT count(*) FROM child) FROM watched"
        assert connection.execute(state).fetchall() == [(0, 1)], "the repair fires no trigger"
        connection.execute("UPDATE watched SET b = 1")
        assert is_intact(connection, "watched")
        assert connection.execute(state).fetchall() == [(0, 0)]


@pytest.mark.parametrize(
    ("column", "copy"),
    [
        ("s", "VALUES (new.s)"),
        ('"size [mm]"', 'VALUES (new."size [mm]")'),
        ("s", "SELECT max(y) FROM (SELECT 0 AS x, 0 AS y UNION ALL SELECT * FROM doc)"),
        ("s", "SELECT word FROM shown"),
    ],
    ids=["name", "quoted name", "star", "view"],
)
def test_a_stored_column_stays_as_its_trigger_has_copied_it(tmp_path, address, column, copy):
    file = tmp_path / "old.db"
    with closing(sqlite3.connect(file)) as old:
        old.create_function("round", 1, lambda _: 1.0, deterministic=True)
        old.executescript(f"""
            CREATE TABLE doc (a, {column} AS (round(a)) STORED UNIQUE);
            CREATE VIEW shown (word) AS SELECT {column} FROM doc;
            CREATE TABLE copied (value);
            CREATE TRIGGER copies AFTER INSERT ON doc BEGIN INSERT INTO copied {copy}; END;
            INSERT INTO doc VALUES (0.4);
        """)
    content = file.read_bytes()
    file.write_bytes(content[:96] + (3_054_001).to_bytes(4, "big") + content[100:])
    with db.Node(address, tmp_path / "new") as node, closing(db.connect(node, "app.db", autocommit=True)) as connection:
        connection.restore(file)
        assert connection.execute("SELECT * FROM shown, copied").fetchall() == [(1.0, 1.0)]


def test_a_stored_column_that_triggers_copy_stays_equal_to_its_copy(tmp_path, address):
    file = tmp_path / "old.db"
    with closing(sqlite3.connect(file)) as old:
        old.create_function("round", 1, lambda _: 1.0, deterministic=True)
        old.executescript("""
            CREATE TABLE doc (a, s AS ('v' || CAST(round(a) AS INT)) STORED UNIQUE);
            CREATE VIRTUAL TABLE words USING fts5 (s, content = doc);
            CREATE TRIGGER copies AFTER UPDATE ON doc BEGIN
                INSERT INTO words (words, rowid, s) VALUES ('delete', old.rowid, old.s);
                INSERT INTO words (rowid, s) VALUES (new.rowid, new.s);
            END;
            INSERT INTO doc VALUES (0.4); INSERT INTO words (words) VALUES ('rebuild');
        """)
    content = file.read_bytes()
    file.write_bytes(content[:96] + (3_054_001).to_bytes(4, "big") + content[100:])
    with db.Node(address, tmp_path / "new") as node, closing(db.connect(node, "app.db", autocommit=True)) as connection:
        connection.restore(file)
        for word in "v1", "v0":
            assert connection.execute("SELECT s FROM words WHERE words MATCH ?", [word]).fetchall() == [(word,)]
            connection.execute("UPDATE doc SET a = a")  # as the log advises
        assert is_intact(connection, "doc")


def test_each_start_reports_what_needs_an_operator(stored, tmp_path):
    def noted():
        return (stored / "like-indexes").read_text().splitlines() if (stored / "like-indexes").exists() else []

    subjects = ['"of_clash" of the database "app.db" is']
    subjects += [f'"{table}" in the database "app.db" are' for table in ("parent", "replacing")]
    with Cluster(tmp_path / "work", 1, listed=False) as cluster:
        node = cluster[1]
        node.dir = stored
        for _ in range(2):
            node.start()
            wait_until(lambda: "3.55//" in noted() and all(f"{it} out of date" in node.log() for it in subjects), 30, node.log)
            query = re.search("This lists the duplicates: (.* > 1)", node.log())[1]
            node.kill()
        node.start()
        with closing(cluster.connect("app.db")) as connection:
            assert connection.execute(query).fetchall() == [(0, 2)]
            connection.executescript("DROP INDEX of_clash; DROP TABLE child; DELETE FROM replacing WHERE a = 0")
        node.kill()
        node.start()
        wait_until(lambda: "3.55/app.db" in noted(), 30, node.log)


@pytest.mark.parametrize(
    ("has_session", "reindexes"),
    [
        (False, False),
        pytest.param(
            True, False, marks=pytest.mark.xfail(strict=True, raises=AssertionError, reason="docs/reference/dangers.md")
        ),
        (True, True),
    ],
)
def test_the_indexes_of_a_programs_own_sqlite_stay(tmp_path, address, has_session, reindexes):
    db.register_vfs()
    uri, note = f"file:app.db?vfs=dqlitepy&cluster={address}", tmp_path / "like-indexes"
    for script in (
        "CREATE TABLE t (a); CREATE INDEX i ON t (lower(a)); INSERT INTO t VALUES ('Ä')",
        "DELETE FROM t WHERE a = 'Ä'",
    ):
        with db.Node(address, tmp_path) as node, closing(sqlite3.connect(uri, uri=True)) as program:
            wait_until(note.exists, 60)
            program.create_function("lower", 1, str.lower, deterministic=True)
            if reindexes:  # as the manual advises
                program.execute("REINDEX")
            assert program.execute("PRAGMA integrity_check").fetchall() == [("ok",)]
            program.executescript(script)
            if has_session:
                with closing(db.connect(node, "app.db", autocommit=True)) as session:
                    session.execute("PRAGMA user_version = 1")
        # The directory now looks like that of an earlier release.
        note.unlink()
