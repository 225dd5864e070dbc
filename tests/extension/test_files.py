"""On one node, a replicated database behaves like a file of SQLite in WAL mode."""

import random
import sqlite3
import threading
import time
from contextlib import closing

import libdqlitepy
import pytest
from support import before_timer
from support.seeds import chosen_seed

from .hosts import connect, marker, one

# File mode has higher limits.
in_memory_mode = pytest.mark.parametrize("node", ["memory"], indirect=True)


@pytest.fixture
def db(path):
    with closing(connect(path)) as db:
        db.execute("CREATE TABLE t(id INTEGER PRIMARY KEY, a)")
        yield db


@pytest.fixture
def session(db, node):
    with closing(
        libdqlitepy.connect(addresses=[node["address"]], database=one(db, "PRAGMA dqlitepy_database"), autocommit=True)
    ) as session:
        yield session


def fill(db, rows):
    db.execute(
        "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT ?) INSERT INTO t(a) SELECT zeroblob(3000) FROM n",
        [rows],
    )


def random_script(chance):
    number, size = chance.randrange(1, 50), chance.choice([5, 900, 9000])
    numbers = f"WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT {number})"
    insert = f"{numbers} INSERT INTO t(a) SELECT printf('%.{size}c', 'x') || i FROM n"
    delete = f"DELETE FROM t WHERE id % 5 = {number % 5}"
    return chance.choice([
        insert,
        delete,
        f"UPDATE t SET a = 'u{number}' WHERE id % 7 = {number % 7}",
        f"BEGIN; {insert}; {delete}; ROLLBACK",
        f"BEGIN; {insert}; SAVEPOINT s; {insert}; {delete}; ROLLBACK TO s; COMMIT",
        f"BEGIN; {insert}; DELETE FROM t; COMMIT",
        f"CREATE INDEX IF NOT EXISTS i{number % 3} ON t(a)",
        f"DROP INDEX IF EXISTS i{number % 3}",
        "VACUUM",
    ])  # fmt: skip


@pytest.mark.parametrize("setting", ["cache_size = 5", "synchronous = OFF", "journal_mode = MEMORY", "auto_vacuum = FULL"])
def test_connections_and_sessions_share_a_database(path, db, session, setting):
    chance, plain, second = random.Random(chosen_seed(setting)), connect(":memory:"), connect(path)
    plain.execute("CREATE TABLE t(id INTEGER PRIMARY KEY, a)")
    db.executescript(f"PRAGMA {setting}; VACUUM")
    for _ in range(150):
        script = random_script(chance)
        for each in (plain, chance.choice([db, db, second, session])):
            each.executescript(script)
        read = "SELECT * FROM t ORDER BY id"
        assert chance.choice([db, second, session]).execute(read).fetchall() == plain.execute(read).fetchall(), script
    assert [one(each, "PRAGMA integrity_check") for each in (db, second, session)] == ["ok"] * 3


@pytest.mark.smoke
def test_functions_and_collations_of_the_program_work_in_a_schema(db, session):
    db.create_function("twice", 1, lambda value: 2 * value, deterministic=True)
    db.create_collation("backwards", lambda a, b: (a < b) - (a > b))
    db.executescript(
        """CREATE TABLE own(a COLLATE backwards UNIQUE, b AS (twice(a)) STORED); INSERT INTO own VALUES ('a'), ('b')"""
    )
    assert db.execute("SELECT b FROM own ORDER BY a").fetchall() == [("bb",), ("aa",)]
    session.execute("INSERT INTO t(a) VALUES (1)")
    assert one(db, "SELECT count(*) FROM t") == 1


@pytest.mark.needs("sqlite_errorcode")
def test_a_cursor_keeps_its_state_while_others_and_its_own_connection_commit(path, db, session):
    fill(db, 500)
    db.execute("PRAGMA cache_size = 5")
    cursor = db.execute("SELECT length(a) FROM t")
    cursor.fetchone()
    for value in range(3):
        db.execute("UPDATE t SET a = ? WHERE id = 1", [value])
    session.executescript("UPDATE t SET a = 'x'; DELETE FROM t WHERE id > 9; VACUUM")
    assert one(connect(path), "SELECT count(*) FROM t") == 9
    with pytest.raises(sqlite3.OperationalError) as refusal:
        db.execute("DELETE FROM t")
    assert refusal.value.sqlite_errorname == "SQLITE_BUSY_SNAPSHOT"
    assert cursor.fetchall() == [(3000,)] * 499
    assert one(db, "SELECT count(*) FROM t") == 9


@in_memory_mode
def test_a_cursor_survives_rewrites_that_add_up_to_more_than_the_limit(db, session):
    fill(db, 3000)
    db.execute("PRAGMA cache_size = 5")
    session.execute("UPDATE t SET a = randomblob(2999)")
    cursor = db.execute("SELECT length(a) FROM t")
    for _ in range(10):  # 64 MiB, and twice the database's size for an open read
        session.execute("UPDATE t SET a = randomblob(3000)")
    assert cursor.fetchall() == [(2999,)] * 3000
    assert one(db, "SELECT sum(length(a)) FROM t") == 3000 * 3000


def test_the_busy_timeout_is_the_programs(path, db):
    db.execute("BEGIN IMMEDIATE")
    for timeout in (0, 0.3):
        began = time.monotonic()
        # The node's own limit is 5 s.
        with before_timer(5), pytest.raises(sqlite3.OperationalError, match="locked"):
            connect(path, timeout=timeout).execute("INSERT INTO t(a) VALUES (1)")
        assert time.monotonic() - began >= timeout * 0.9
    assert one(connect(path, timeout=0), "SELECT count(*) FROM t") == 0
    threading.Timer(0.2, db.commit).start()
    connect(path, timeout=60).execute("INSERT INTO t(a) VALUES (1)")


def test_a_writer_keeps_its_place_among_sessions_that_hold_the_lock_for_long(path, db, node):
    name, is_done, all_wait = one(db, "PRAGMA dqlitepy_database"), threading.Event(), threading.Barrier(5)

    def hold_lock_in_turns():
        with closing(libdqlitepy.connect(addresses=[node["address"]], database=name, autocommit=True)) as session:
            for turn in range(1000):
                session.execute("BEGIN IMMEDIATE")
                # Longer than the longest sleep of SQLite's busy handler, together with the other three.
                was_done = is_done.wait(0.1)
                session.execute("COMMIT")
                if turn == 0:
                    all_wait.wait(60)
                if was_done:
                    return

    holders = [threading.Thread(target=hold_lock_in_turns) for _ in range(4)]
    for holder in holders:
        holder.start()
    try:
        all_wait.wait(60)
        for _ in range(3):
            fill(connect(path, timeout=10), 1)
    finally:
        is_done.set()
        for holder in holders:
            holder.join()


def test_a_write_to_a_temporary_table_leaves_the_write_lock_to_others(path, db, session):
    session.execute("INSERT INTO t(a) VALUES (1)")
    db.executescript("CREATE TEMP TABLE own(a); BEGIN; INSERT INTO own SELECT a FROM t")
    connect(path, timeout=0).execute("INSERT INTO t(a) VALUES (2)")


def test_the_pragmas_of_frameworks_are_accepted(path, db):
    for pragma, answer in [
        ("journal_mode = WAL", "wal"),
        ("locking_mode = EXCLUSIVE", "normal"),
        ("journal_mode = TRUNCATE", "truncate"),
    ]:
        assert one(db, f"PRAGMA {pragma}") == answer
    db.executescript("PRAGMA synchronous = NORMAL; PRAGMA mmap_size = 1000000; PRAGMA wal_checkpoint(TRUNCATE); PRAGMA optimize")
    fill(db, 3)
    assert one(connect(path), "SELECT count(*) FROM t") == 3
    assert {file.name for file in path.parent.iterdir()} == {"app.db", ".app.db.dqlitepy"}


def test_ordinary_files_work_as_before_and_backups_go_both_ways(path, db, tmp_path):
    plain = connect(tmp_path / "plain.db")
    plain.executescript("PRAGMA journal_mode = WAL; CREATE TABLE t(id INTEGER PRIMARY KEY, a)")
    fill(plain, 40)
    assert (tmp_path / "plain.db-wal").exists() and plain.execute("PRAGMA dqlitepy_database").fetchall() == []
    plain.backup(db)
    fill(db, 2)
    db.execute("ATTACH ? AS plain", [str(tmp_path / "plain.db")])
    db.executescript("BEGIN; INSERT INTO main.t(a) VALUES (1); INSERT INTO plain.t(a) VALUES (1); COMMIT")
    db.execute("VACUUM INTO ?", [str(tmp_path / "copy.db")])
    connect(path).backup(memory := connect(":memory:"))
    assert [one(each, "SELECT count(*) FROM t") for each in (memory, connect(tmp_path / "copy.db"), plain)] == [43, 43, 41]


def test_a_deleted_or_restored_database_is_read_anew(db, session, tmp_path):
    fill(db, 5)
    session.dump(tmp_path / "five.db")
    session.executescript("BEGIN IMMEDIATE; PRAGMA delete_database; COMMIT")
    assert one(db, "SELECT count(*) FROM sqlite_schema") == 0
    db.execute("CREATE TABLE other(a)")
    session.restore(tmp_path / "five.db", replace=True)
    assert one(db, "SELECT count(*) FROM t") == 5


def test_mode_rw_creates_no_database_on_a_node_elsewhere(db, node, tmp_path):
    def create(uri):
        with closing(connect(uri, uri=True)) as other:
            other.execute("CREATE TABLE new(a)")

    name, cluster = f"file:{tmp_path}/{tmp_path.name}", f"alias=yes&cluster={node['address']}"
    with pytest.raises(sqlite3.OperationalError, match="unable to open"):
        create(f"{name}-typo?{cluster}&mode=rw")
    with libdqlitepy.Client([node["address"]]) as client:
        written = [it["name"] for it in client.status(node["address"])["databases"] if it["version"]]
        assert tmp_path.name in written and f"{tmp_path.name}-typo" not in written
    create(f"{name}?{cluster}&mode=rw")
    create(f"{name}-typo?{cluster}&mode=rwc")
    create(f"{name}-own?alias=yes&address={node['address']}&dir={node['dir']}&mode=rw")
    create(f"file:{marker(tmp_path / 'marked.db', cluster=node['address'])}?mode=rw")


def test_mode_ro_refuses_a_missing_database_as_for_a_file(db, node, tmp_path):
    def tables(uri):
        with closing(connect(uri, uri=True)) as other:
            return one(other, "SELECT count(*) FROM sqlite_schema")

    name = f"file:{tmp_path}/{tmp_path.name}-typo?mode=ro&alias=yes"
    for uri in (name, f"{name}&cluster={node['address']}"):
        with pytest.raises(sqlite3.OperationalError, match="unable to open"):
            tables(uri)
    assert tables(f"{name}&address={node['address']}&dir={node['dir']}") == 0
    assert tables(f"file:{marker(tmp_path / 'unwritten.db', cluster=node['address'])}?mode=ro") == 0


def test_a_uri_names_the_same_database(db, node, tmp_path):
    fill(db, 2)
    for settings in (
        f"vfs=dqlitepy&address={node['address']}&dir={node['dir']}",
        f"cluster={node['address']}&read_mode=leader&mode=ro",
    ):
        other = connect(f"file:{tmp_path}/{tmp_path.name}?alias=yes&{settings}", uri=True)
        assert one(other, "SELECT count(*) FROM t") == 2
    with pytest.raises(sqlite3.OperationalError, match="readonly"):
        fill(other, 1)


@pytest.mark.parametrize(
    ("text", "cause"),
    [
        ("1\nclustre = a:1\nend\n", '"clustre" is no setting'),
        ("1\ncluster = a:1\n", "cut off"),
        ("1\ncluster a:1\nend\n", "damaged"),
        ("2\ncluster = a:1\nend\n", "later release"),
        ("1\naddress = a:1\ndir = data # here\nend\n", "quotes or a comment"),
        ("1\nend\n", "set address and dir"),
        ("1\ndir = data\nvoters = 5\nend\n", "both address and dir"),
        ("1\ncluster = a:1\ncluster = b:1\nend\n", "exactly one value"),
        ("1\ncluster = a:1\nread_mode = fast\nend\n", "read_mode=fast"),
        ("1\ncluster = a:1\ntimeout_ms = soon\nend\n", "timeout_ms"),
        ("1\ncluster = a:1\ntls_cert = none.crt\ntls_key = none.key\nend\n", "none.crt"),
    ],
)
def test_a_wrong_marker_fails_with_its_cause(tmp_path, text, cause):
    (tmp_path / "app.db").write_text("dqlitepy marker " + text)
    db = connect(tmp_path / "app.db")
    with pytest.raises(sqlite3.OperationalError, match="unable to open"):
        db.execute("CREATE TABLE t(a)")
    assert cause in one(db, "PRAGMA dqlitepy_error")
    files = [file for file in tmp_path.iterdir() if file.name != ".app.db.dqlitepy"]
    assert [(file.name, file.read_text()) for file in files] == [("app.db", "dqlitepy marker " + text)]


def test_wrong_uris_and_conflicting_settings_fail(path, db, node, tmp_path):
    other = marker(tmp_path / "other.db", **{**node, "address": "127.0.0.1:1"})
    for name, cause in [
        (f"file:{tmp_path}/x?vfs=dqlitepy&adress=a:1", '"adress" is no setting'),
        (f"file:{other}", "already uses"),
    ]:
        wrong = connect(name, uri=True)
        with pytest.raises(sqlite3.OperationalError, match="unable to open"):
            wrong.execute("SELECT * FROM t")
        assert cause in one(wrong, "PRAGMA dqlitepy_error")


@in_memory_mode
def test_a_transaction_beyond_the_limit_changes_nothing(db):
    with pytest.raises(sqlite3.OperationalError, match="full"):
        db.execute("INSERT INTO t(a) VALUES (zeroblob(490 << 20))")
    assert "480 MiB" in one(db, "PRAGMA dqlitepy_error")
    fill(db, 1)
    assert one(db, "SELECT count(*) FROM t") == 1


@pytest.mark.parametrize("page_size", [1024, 8192])
def test_pages_of_another_size_change_nothing(path, db, page_size):
    other = connect(":memory:")
    other.executescript(f"PRAGMA page_size = {page_size}; CREATE TABLE other(a); INSERT INTO other VALUES (zeroblob(30000))")
    with pytest.raises(sqlite3.OperationalError):
        other.backup(db)
    assert "4096" in one(db, "PRAGMA dqlitepy_error")
    fill(connect(path), 1)
    assert one(db, "SELECT count(*) FROM t") == 1
