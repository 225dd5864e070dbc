"""libdqlitepy.sqlite3: what it opens, what it refuses, and the causes in its errors."""

import asyncio
import functools
import os
import sqlite3 as standard
import subprocess
import sys
import threading
from contextlib import closing

import aiosqlite
import pytest
import sqlalchemy
import support
from libdqlitepy import sqlite3

from .hosts import marker, one

TRACE = ".app.db.dqlitepy"


@pytest.fixture(autouse=True)
def in_own_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


@pytest.fixture
def name(tmp_path):
    return f"{tmp_path.name}.db"


def test_it_has_the_names_of_the_standard_module():
    differing = {it for it in dir(standard) if it[0] != "_" and getattr(sqlite3, it) is not getattr(standard, it)}
    assert differing == {"connect", "Connection", "Cursor", "dbapi2"}
    from libdqlitepy.sqlite3.dbapi2 import connect

    assert connect is sqlite3.dbapi2.connect is sqlite3.connect


@pytest.mark.parametrize("form", [str, os.fsencode, "a b#%&{}".format, "file:{}?mode=rwc".format])
def test_keys_open_a_replicated_database_with_python_functions(node, name, form):
    db = sqlite3.connect(form(name), 1.5, sqlite3.PARSE_DECLTYPES, cluster=[node["address"]], read_mode=None, **node)
    db.create_function("twice", 1, lambda it: 2 * it)
    with db:
        db.execute("CREATE TABLE t(a)").execute("INSERT INTO t VALUES (twice(21))")
    assert isinstance(db, standard.Connection) and one(db, "PRAGMA busy_timeout") == 1500 and one(db, "PRAGMA foreign_keys") == 0
    assert one(sqlite3.connect(form(name), cluster=node["address"]), "SELECT a FROM t") == 42
    assert one(db, "PRAGMA dqlitepy_database").endswith(name) and os.listdir() == []


def test_a_marker_and_memory_need_no_keys(path):
    assert one(sqlite3.connect(path, timeout_ms=9000), "PRAGMA dqlitepy_database") == path.parent.name
    with closing(sqlite3.connect(":memory:")) as db:
        assert db.run_transaction(lambda tx: one(tx, "SELECT 1")) == 1


class Foreign(standard.Connection):
    pass


@pytest.mark.parametrize("connect", [sqlite3.connect, sqlite3.Connection, functools.partial(sqlite3.connect, factory=Foreign)])
def test_it_never_opens_a_local_file(connect, tmp_path, address):
    with closing(standard.connect("local.db")) as local:
        local.execute("CREATE TABLE t(a)")
    (tmp_path / "empty.db").touch()
    before = {it: it.read_bytes() for it in tmp_path.iterdir()}
    for database, keys, message in [
        ("local.db", {}, "not a marker.*dqlitepy convert"),
        ("local.db", {"dir": "data", "address": address}, "is a local file.*dqlitepy convert"),
        ("empty.db", {}, "not a marker"),
        ("missing.db", {}, "not a marker"),
        ("missing.db", {"timeout_ms": 5}, "set address and dir"),
        ("file:local.db?mode=ro", {"uri": True}, "not a marker"),
        ("file:local.db?vfs=unix", {}, "another vfs"),
        ("file:local.db?vfs%00=unix", {}, "not a marker"),
        ("file:local.db#", {"cluster": address}, "%23"),
        ("file:a?mode=memory", {"cluster": address}, "not replicated"),
        ("", {}, "not replicated"),
        (":memory:", {"cluster": address}, "not replicated"),
    ]:
        with pytest.raises(sqlite3.Error, match=message):
            connect(database, **keys).cursor()
    assert {it: it.read_bytes() for it in tmp_path.iterdir()} == before


@pytest.mark.parametrize("is_in_memory", [False, True])
def test_attach_opens_a_local_file_only_on_request(path, node, name, is_in_memory):
    with closing(standard.connect("local.db")) as local:
        local.execute("CREATE TABLE t AS SELECT 7")
    db = sqlite3.connect(":memory:" if is_in_memory else path)
    # Only a replicated main database can be asked for the cause.
    message = "unable to open" if is_in_memory else r"not a marker.*file:PATH\?vfs=unix"
    for database in ("local.db", "missing.db", "file:local.db?mode=ro"):
        with pytest.raises(sqlite3.OperationalError, match=message):
            db.execute("ATTACH ? AS other", [database])
    assert set(os.listdir()) - {TRACE} == {path.name, "local.db"}
    db.execute("ATTACH 'file:local.db?vfs=unix' AS local")
    db.execute("ATTACH '' AS scratch")
    db.execute("ATTACH ? AS other", [str(marker(path.with_name(name), **node))])
    db.execute("CREATE TABLE other.t AS SELECT * FROM local.t")
    assert one(sqlite3.connect(name), "SELECT * FROM t") == 7


@pytest.mark.parametrize("is_in_memory", [False, True])
def test_vacuum_into_writes_a_local_copy(path, is_in_memory):
    db = sqlite3.Connection(":memory:" if is_in_memory else path)
    db.executescript("CREATE TABLE t AS SELECT zeroblob(9000000) AS a; VACUUM; /* a backup */ vacuum INTO 'copy.db'")
    with pytest.raises(sqlite3.OperationalError, match="already exists"):
        db.execute("VACUUM INTO 'copy.db'")
    with pytest.raises(sqlite3.OperationalError, match="unable to open"):
        db.execute("VACUUM INTO 'missing/copy.db'")
    with closing(standard.connect("file:copy.db?vfs=unix", uri=True)) as copy:
        assert (one(copy, "SELECT length(a) FROM t"), one(copy, "PRAGMA integrity_check")) == (9000000, "ok")
    assert set(os.listdir()) - {TRACE} == {path.name, "copy.db"}


def test_a_local_file_is_only_the_target_of_a_backup(path, tmp_path):
    db, memory = sqlite3.connect(path), sqlite3.connect(":memory:")
    db.execute("CREATE TABLE t AS SELECT 7")
    with closing(sqlite3.connect("a copy?.db", timeout=1)) as target, target:
        assert isinstance(target, sqlite3.Connection)
        for use in (lambda it: it.execute("SELECT 1"), lambda it: setattr(it, "row_factory", None), memory.backup):
            with pytest.raises(sqlite3.OperationalError, match=r"unable to open.*not a marker") as raised:
                use(target)
            assert raised.value.sqlite_errorcode == 14
        assert set(os.listdir()) == {path.name, TRACE}
        os.chdir("/")
        db.backup(target, pages=1)
        with pytest.raises(sqlite3.OperationalError, match="not a marker"):
            target.cursor()
    with pytest.raises(sqlite3.ProgrammingError, match="closed"):
        db.backup(target)
    with closing(standard.connect(tmp_path / "a copy?.db")) as copy:
        assert (one(copy, "SELECT * FROM t"), copy.execute("PRAGMA dqlitepy_database").fetchall()) == (7, [])
    for database, keys in [(tmp_path / "other.db", {"timeout_ms": 5}), (tmp_path, {}), (tmp_path / "missing/copy.db", {})]:
        with pytest.raises(sqlite3.OperationalError, match="unable to open"):
            sqlite3.connect(database, **keys)
    path.unlink()
    with pytest.raises(sqlite3.OperationalError, match="deleted or emptied"):
        sqlite3.connect(path)


def test_no_target_of_a_backup_opens_without_a_replicated_connection(address):
    code = f"from libdqlitepy import sqlite3; sqlite3.connect('a.db', cluster='{address}').close(); sqlite3.connect('copy.db')"
    done = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, timeout=120)
    assert "copy.db is not a marker" in done.stderr and os.listdir() == []


@pytest.mark.skipif(sys.version_info < (3, 11), reason="needs Python 3.11, for deserialize")
def test_deserialize_does_not_replace_a_replicated_database(path):
    db, memory = sqlite3.connect(path), sqlite3.connect(":memory:")
    db.execute("CREATE TABLE t AS SELECT 7")
    image = db.serialize()
    with pytest.raises(sqlite3.NotSupportedError, match="backup"):
        db.deserialize(image)
    db.execute("DROP TABLE t")
    memory.deserialize(image)
    memory.backup(db)
    assert one(sqlite3.connect(path), "SELECT * FROM t") == 7


def test_wrong_keys_fail_at_once(path, address):
    for database, keys, message in [
        ("a.db", {"dir": "data", "address": address, "storage": "disk"}, "memory or file"),
        ("a.db", {"dir": "data", "address": address, "bootstrap": "never"}, "needs another member"),
        ("a.db", {"cluster": address, "replay": True}, '"replay" is no setting'),
        ("a.db", {"cluster": {address}}, "takes a set"),
        (path, {"timeot_ms": 5}, '"timeot_ms" is no setting'),
        (path, {"cluster": address}, "cannot change cluster"),
        (path, {"_foreign_keys": 1}, '"_foreign_keys" is no setting'),
        (path, {"modeof": "other.db"}, '"modeof" is no setting'),
        ("file:a.db?cache=shared", {"cluster": address}, "the first one's keys"),
    ]:
        with pytest.raises(sqlite3.Error, match=message):
            sqlite3.connect(database, **keys)
    with pytest.raises(TypeError, match="once"):
        sqlite3.connect(path, 5, timeout=5)
    assert set(os.listdir()) - {TRACE} == {path.name}


@pytest.mark.parametrize("waives", [None, False])
def test_a_client_beyond_loopback_needs_a_certificate(waives):
    code = f"from libdqlitepy import sqlite3; sqlite3.connect('a.db', cluster='10.0.0.1:9001', require_tls={waives})"
    own_network = ["unshare", "-rn", "sh", "-c", 'ip address add 10.0.0.1/32 dev lo && exec "$@"', "sh"]
    done = subprocess.run([*own_network, sys.executable, "-c", code], capture_output=True, text=True, timeout=120)
    assert (done.returncode, "no certificate" in done.stderr) == ((1, True) if waives is None else (0, False)), done.stderr


def leave(db):
    with db:
        pass


@pytest.mark.parametrize(
    "call",
    [
        lambda db: db.execute("COMMIT"),
        lambda db: db.executescript("SELECT 1"),
        lambda db: db.cursor().execute("COMMIT"),
        lambda db: db.execute("SELECT 1").executescript("SELECT 1"),
        sqlite3.Connection.commit,
        leave,
    ],
)
def test_a_failed_commit_has_its_cause(tmp_path, address, call):
    with closing(support.start_node(address, tmp_path / "data")) as node:
        db, other = (sqlite3.connect("a.db", cluster=address) for _ in range(2))
        db.row_factory, db.text_factory = lambda cursor, row: {"row": row}, bytes
        db.execute("CREATE TABLE t(a)")
        db.execute("INSERT INTO t VALUES (1)")
        node.stop()
        node.start()
        other.execute("CREATE TABLE first(a)")
        with pytest.raises(standard.OperationalError, match="^disk I/O error: database a.db: .*nothing was committed"):
            call(db)


def test_a_statement_without_a_cluster_has_its_cause(address):
    db = sqlite3.connect("a.db", cluster=address, timeout_ms=50)
    for call in (lambda: db.execute("SELECT * FROM t"), lambda: db.executemany("INSERT INTO t VALUES (?)", [[1]])):
        with pytest.raises(sqlite3.OperationalError, match="^disk I/O error: .*leader"):
            call()


@pytest.mark.parametrize("earlier", ["locked", "reported", "unreported"])
def test_an_error_of_sqlite_itself_gets_no_earlier_cause(path, address, earlier):
    db, other = sqlite3.connect(path, timeout=0), sqlite3.connect(path)
    db.executescript("CREATE TABLE t(a); PRAGMA max_page_count = 3")
    if earlier == "locked":
        with other.transaction(), pytest.raises(sqlite3.OperationalError, match="locked"):
            db.execute("BEGIN IMMEDIATE")
    else:
        cursor = db.cursor(sqlite3.Cursor if earlier == "reported" else standard.Cursor)
        with pytest.raises(sqlite3.OperationalError, match="^disk I/O error" + (": .*leader" if earlier == "reported" else "$")):
            cursor.execute("ATTACH ? AS gone", [f"file:gone?cluster={address}&timeout_ms=50"])
    with pytest.raises(sqlite3.OperationalError, match="^database or disk is full$"):
        db.execute("INSERT INTO t VALUES (zeroblob(99999))")


def test_it_is_a_creator_for_sqlalchemy(node, name, address):
    def engine_of(**keys):
        connect = functools.partial(sqlite3.connect, name, check_same_thread=False, **keys)
        return sqlalchemy.create_engine("sqlite://", creator=connect, poolclass=sqlalchemy.QueuePool)

    engine = engine_of(**node)
    with engine.begin() as db:
        db.exec_driver_sql("CREATE TABLE t(a UNIQUE)")
        db.exec_driver_sql("INSERT INTO t VALUES ('abc')")
    with engine.connect() as first, engine.connect() as second:
        assert first.exec_driver_sql("SELECT a FROM t WHERE a REGEXP 'b'").all() == [("abc",)]
        with pytest.raises(sqlalchemy.exc.IntegrityError):
            second.exec_driver_sql("INSERT INTO t VALUES ('abc')")
    with pytest.raises(sqlalchemy.exc.OperationalError, match="disk I/O error: .*leader"):
        sqlalchemy.inspect(engine_of(cluster=address, timeout_ms=50)).get_table_names()


def test_it_is_a_factory_for_aiosqlite(node, name, tmp_path):
    async def main():
        async with aiosqlite.connect(name, timeout=3, factory=functools.partial(sqlite3.Connection, **node)) as db:
            await db.create_function("twice", 1, lambda it: 2 * it)
            await db.execute("CREATE TABLE t AS SELECT twice(4)")
        async with aiosqlite.connect(marker(tmp_path / name, **node), factory=sqlite3.Connection) as db:
            assert await db.execute_fetchall("SELECT * FROM t") == [(8,)]
        earlier = set(threading.enumerate())
        with pytest.raises(aiosqlite.OperationalError, match="not a marker"):
            await aiosqlite.connect("local.db", factory=sqlite3.Connection)
        # After a failure, aiosqlite does not wait for its thread, which still needs the loop.
        for thread in set(threading.enumerate()) - earlier:
            if "_connection_worker_thread" in thread.name:
                thread.join(60)

    asyncio.run(main())


def test_a_statement_costs_one_python_call_and_its_rows_none(path):
    db, calls = sqlite3.connect(path), []
    sys.setprofile(lambda frame, event, _: event == "call" and calls.append(frame.f_code.co_name))
    try:
        rows = list(db.execute("VALUES (1), (2), (3)"))
    finally:
        sys.setprofile(None)
    assert (len(rows), calls) == (3, ["execute"])


TYPED = """
from libdqlitepy import sqlite3
db = sqlite3.connect("a.db", timeout=1, dir="data")
with db.transaction() as tx:
    reveal_type(tx.execute("SELECT 1"))
reveal_type(db.run_transaction(lambda it: it.total_changes))
reveal_type(sqlite3.PARSE_DECLTYPES + 1)
def use(connection: sqlite3.Connection) -> sqlite3.Row:
    with connection.transaction():
        raise sqlite3.IntegrityError
"""


@pytest.mark.long
def test_mypy_knows_its_types(tmp_path):
    command = [sys.executable, "-m", "mypy", "--strict", "--follow-imports=silent", f"--cache-dir={tmp_path}", "-c", TYPED]
    environment = {**os.environ, "MYPYPATH": str(support.ROOT / "bindings/python"), "PYTHONPATH": ""}
    done = subprocess.run(command, env=environment, capture_output=True, text=True, timeout=600)
    assert done.returncode == 0, done.stdout
    assert [it.rpartition(".")[2] for it in done.stdout.split('"')[1::2]] == ["Cursor", "int", "int"]
