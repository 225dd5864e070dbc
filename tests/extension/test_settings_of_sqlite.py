"""PRAGMAs, attached databases and statements that only read behave as with a file in WAL mode, or fail."""

import sqlite3
from contextlib import closing, suppress

import pytest
import support
from support.ancestors import cluster_id, record_ancestor

from .hosts import Host, connect, marker, one


@pytest.fixture
def db(path):
    with closing(connect(path, timeout=0)) as db:
        db.executescript("CREATE TABLE t(a); INSERT INTO t VALUES (1)")
        yield db


def attach(path, main):
    db = connect(main)
    db.execute("ATTACH ? AS shared", [str(path)])
    return db


@pytest.mark.parametrize("filler", [0, 30], ids=["one page", "overflow pages"])
def test_a_new_database_with_the_same_schema_cookie_has_its_own_tables(tmp_path, address, filler):
    idle = connect(marker(tmp_path / "client.db", database="app.db", cluster=address))
    for data, columns in [("old", "users, audit"), ("new", "audit, users")]:
        with Host(marker(tmp_path / "app.db", address=address, dir=data)) as member:
            for number in range(filler):
                member.sql(f"CREATE VIEW v{number} AS SELECT '{'v' * 5000}'")
            member.sql(f"CREATE TABLE t({'x' * 300 * filler}x, {columns})")
            member.sql("INSERT INTO t(users, audit) VALUES ('a user', 'an event')")
            record_ancestor(address, cluster_id(tmp_path / "old"))
            assert one(idle, "SELECT users FROM t") == "a user"
            if data == "new":
                idle.execute("CREATE TABLE later(a)")
                assert (member.sql("SELECT * FROM later"), member.sql("PRAGMA schema_version")) == ([], [(filler + 2,)])


def test_a_new_leader_does_not_change_the_schema_version(three, tmp_path):
    db = connect(marker(tmp_path / "app.db", cluster=three.list))
    db.execute("CREATE TABLE t(a)")
    three.settle()
    three.leader().kill()
    assert one(db, "PRAGMA schema_version") == 1


def test_a_failed_commit_to_two_files_is_not_stored_later(three, tmp_path):
    path = marker(tmp_path / "app.db", cluster=three.list)
    db, other = attach(path, tmp_path / "plain.db"), connect(path)
    db.executescript("CREATE TABLE own(a); CREATE TABLE shared.t(a)")
    three.settle()
    db.executescript("BEGIN; INSERT INTO own VALUES (1); INSERT INTO t VALUES ('failed')")
    three.leader().kill()
    other.execute("INSERT INTO t VALUES ('other')")
    with pytest.raises(sqlite3.OperationalError):
        db.commit()
    db.execute("INSERT INTO t VALUES ('later')")
    assert other.execute("SELECT a FROM t").fetchall() == [("other",), ("later",)]
    assert one(db, "SELECT count(*) FROM own") == 0


def test_exclusive_locking_of_the_whole_connection_is_refused(path, db, tmp_path):
    both = attach(path, tmp_path / "plain.db")
    both.execute("PRAGMA locking_mode = EXCLUSIVE")
    with pytest.raises(sqlite3.OperationalError, match="disk I/O error"):
        both.execute("SELECT * FROM t")
    assert "PRAGMA main.locking_mode=EXCLUSIVE" in one(both, "PRAGMA shared.dqlitepy_error")
    both.executescript("PRAGMA locking_mode = NORMAL; PRAGMA main.locking_mode = EXCLUSIVE")
    for value in (2, 3):
        db.execute("UPDATE t SET a = ?", [value])
        assert one(both, "SELECT a FROM t") == value


@pytest.mark.parametrize("first", ["commit", "rollback", "failed commit"])
def test_commits_are_stored_or_fail_if_exclusive_locking_begins_in_a_transaction(tmp_path, address, first):
    path, acknowledged = marker(tmp_path / "app.db", address=address, dir="data", memory_limit_mb=64, storage="memory"), []
    both = attach(path, tmp_path / "plain.db")
    both.executescript("CREATE TABLE shared.t(a); BEGIN; INSERT INTO t VALUES (NULL); PRAGMA locking_mode = EXCLUSIVE")
    if first == "failed commit":
        with pytest.raises(sqlite3.OperationalError, match="full"):
            both.execute("INSERT INTO t VALUES (zeroblob(70 << 20))")
            both.commit()
    else:
        both.execute(first)
    for value in range(5):
        with suppress(sqlite3.OperationalError):
            both.execute("INSERT INTO t VALUES (?)", [value])
            acknowledged.append((value,))
    assert connect(path).execute("SELECT a FROM t WHERE a NOT NULL").fetchall() == acknowledged


@pytest.mark.parametrize(
    ("is_attached", "modes"),
    [
        (False, ["journal_mode = OFF"]),
        (False, ["journal_mode = of", "journal_mode = WAL"]),
        (True, ["journal_mode = OFF", "journal_mode = WAL"]),
        (True, ["journal_mode = OFF", "shared.journal_mode = WAL"]),
    ],
)
def test_savepoints_and_failed_statements_are_undone_after_journal_mode_off(path, db, tmp_path, is_attached, modes):
    ours = attach(path, tmp_path / "plain.db") if is_attached else connect(path)
    db.execute("BEGIN IMMEDIATE")
    assert [one(ours, f"PRAGMA {mode}") for mode in modes] == ["off", "wal"][: len(modes)]
    db.rollback()
    ours.executescript("BEGIN; INSERT INTO t VALUES (2); SAVEPOINT s; INSERT INTO t VALUES (3); ROLLBACK TO s")
    with pytest.raises(sqlite3.OperationalError, match="overflow"):
        ours.execute("INSERT INTO t VALUES (4), (abs(-9223372036854775807 - 1))")
    ours.commit()
    assert db.execute("SELECT a FROM t").fetchall() == [(1,), (2,)]


@pytest.mark.parametrize("size", [1024, 8192])
def test_another_page_size_has_no_effect(path, size):
    db = connect(path)
    assert db.execute(f"PRAGMA page_size = {size}").fetchall() == []
    db.executescript("CREATE TABLE t(a); INSERT INTO t VALUES (zeroblob(20000)); VACUUM")
    assert (one(db, "PRAGMA page_size"), one(connect(path), "SELECT length(a) FROM t")) == (4096, 20000)


AUTO_VACUUM_SCRIPTS = [
    "PRAGMA {s}.auto_vacuum = FULL",
    "PRAGMA {s}.auto_vacuum = 'Incremental'",
    "PRAGMA {s}.auto_vacuum = 7",
    # diskcache reads first.
    "SELECT * FROM {s}.sqlite_master; PRAGMA {s}.auto_vacuum; PRAGMA {s}.auto_vacuum = 1",
    "SELECT * FROM {s}.sqlite_master; PRAGMA {s}.auto_vacuum = 0; PRAGMA {s}.auto_vacuum = 2; PRAGMA {s}.auto_vacuum = 1",
    "PRAGMA {s}.auto_vacuum = 1; PRAGMA {s}.auto_vacuum = 0",
    "SELECT * FROM {s}.sqlite_master; BEGIN; PRAGMA {s}.auto_vacuum = 1; CREATE TABLE {s}.u(a); COMMIT",
    "BEGIN; PRAGMA {s}.auto_vacuum = 2; CREATE TABLE {s}.u(a); ROLLBACK; CREATE TABLE {s}.v(a)",
    "BEGIN; SELECT * FROM {s}.sqlite_master; PRAGMA {s}.auto_vacuum = 1; COMMIT; CREATE TABLE {s}.u(a)",
    "PRAGMA {s}.user_version = 1; PRAGMA {s}.auto_vacuum = 1",
    "CREATE TABLE {s}.u(a); DROP TABLE {s}.u; VACUUM {s}; PRAGMA {s}.auto_vacuum = 1",
]


@pytest.mark.parametrize("schema", ["main", pytest.param("shared", marks=pytest.mark.long)])
def test_auto_vacuum_applies_to_a_new_database(node, tmp_path, schema):
    def outcome(path, script):
        with closing(connect(path) if schema == "main" else attach(path, ":memory:")) as db, closing(connect(path)) as other:
            db.executescript(f"PRAGMA {schema}.synchronous = OFF; {script.format(s=schema)}")
            seen = one(db, f"PRAGMA {schema}.auto_vacuum")
            other.executescript("PRAGMA synchronous = OFF; CREATE TABLE t AS SELECT zeroblob(40000)")
            db.executescript(f"CREATE TABLE {schema}.last(a); DELETE FROM t")
            return [seen, *(one(other, f"PRAGMA {it}") for it in ("page_count", "auto_vacuum", "integrity_check"))]

    for number, script in enumerate(AUTO_VACUUM_SCRIPTS):
        path = marker(tmp_path / f"{tmp_path.name}-{number}.db", **node)
        assert outcome(path, script) == outcome(tmp_path / f"plain{number}.db", script), script


def test_auto_vacuum_yields_to_the_tables_of_another_connection(path):
    late = connect(path)
    late.execute("SELECT * FROM sqlite_master")
    late.executescript("BEGIN; PRAGMA auto_vacuum = FULL; ROLLBACK")
    connect(path).execute("CREATE TABLE t AS SELECT zeroblob(40000)")
    late.executescript("PRAGMA auto_vacuum = FULL; DELETE FROM t")
    assert (one(late, "PRAGMA auto_vacuum"), one(late, "PRAGMA integrity_check")) == (0, "ok")


@pytest.mark.parametrize("read_mode", ["linearizable", "bounded:1000"])
def test_statements_that_only_read_the_database_do_not_need_its_write_lock(db, node, tmp_path, read_mode):
    name = one(db, "PRAGMA dqlitepy_database")
    reader = connect(marker(tmp_path / "reader.db", database=name, read_mode=read_mode, **node), timeout=0)
    reader.execute("ATTACH ? AS plain", [str(tmp_path / "plain.db")])
    reader.executescript("CREATE TEMP TABLE scratch(a); CREATE TABLE plain.copy(a); SELECT * FROM t")
    reads = ["INSERT INTO scratch SELECT a FROM t", "INSERT INTO copy SELECT a FROM t", "CREATE TABLE IF NOT EXISTS t(a)"]
    for sql in reads:
        reader.executescript(f"BEGIN; {sql}")
        db.executescript("BEGIN IMMEDIATE; ROLLBACK")
        reader.commit()
    db.execute("BEGIN IMMEDIATE")
    for sql in [*reads, f"VACUUM INTO '{tmp_path}/copy.db'"]:
        reader.execute(sql)
    with pytest.raises(sqlite3.OperationalError, match="locked"):
        reader.execute("INSERT INTO t VALUES (2)")


def test_vacuum_into_fills_an_empty_database_and_refuses_another(path, tmp_path):
    source, reader = connect(tmp_path / "source.db"), connect(path)
    source.executescript("CREATE TABLE t(a); INSERT INTO t VALUES (zeroblob(20000))")
    assert one(reader, "SELECT count(*) FROM sqlite_schema") == 0
    source.execute("VACUUM INTO ?", [str(path)])
    assert (one(reader, "SELECT length(a) FROM t"), one(reader, "PRAGMA integrity_check")) == (20000, "ok")
    with pytest.raises(sqlite3.OperationalError, match="already exists"):
        source.execute("VACUUM INTO ?", [str(path)])


@pytest.mark.parametrize("key", ["nolock", "immutable"])
def test_a_uri_may_name_but_not_set_the_options_that_turn_locks_off(path, db, node, key):
    settings = f"database={one(db, 'PRAGMA dqlitepy_database')}&cluster={node['address']}&"
    for uri in (f"file:{path}?{key}", f"file:{path}.uri?{settings}{key}"):
        assert one(connect(f"{uri}=0", uri=True), "SELECT a FROM t") == 1
        refused = connect(f"{uri}=1", uri=True)
        with pytest.raises(sqlite3.OperationalError, match="unable to open"):
            refused.execute("SELECT a FROM t")
        assert f"{key}=1" in one(refused, "PRAGMA dqlitepy_error")


def test_markers_open_after_a_shutdown_and_a_second_load(tmp_path, address):
    code = """
import _sqlite3, ctypes, sqlite3, sys, libdqlitepy
libdqlitepy.register_vfs()
assert ctypes.CDLL(getattr(_sqlite3, "__file__", None)).sqlite3_shutdown() == 0
libdqlitepy.register_vfs()
print(sqlite3.connect(sys.argv[1]).execute("SELECT count(*) FROM sqlite_schema").fetchall())
"""
    status, out, err = support.run_python(code, marker(tmp_path / "app.db", address=address, dir="data"))
    assert (status, out, ["starts a new, empty cluster" in line for line in err.splitlines()]) == (0, "[(0,)]\n", [True])
