"""A SELECT whose functions write is applied once and completely, or not at all."""

import itertools
import random
import sqlite3
import subprocess
import sysconfig
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, suppress
from functools import partial
from pathlib import Path

import libdqlitepy as db
import pytest
import sqlite_vec
import support
from support import program
from support.paths import ROOT
from support.proxy import Proxy
from support.seeds import chosen_seed

from .foreign_keys import rows

SPATIALITE = Path(f"/usr/lib/{sysconfig.get_config_var('MULTIARCH')}/mod_spatialite.so")
INSERT = "'INSERT INTO t VALUES (1)'"
TWICE = f"SELECT run({INSERT}, {INSERT}) AS done"
NUMBERS = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT {})"
names = (f"functions{number}.db" for number in itertools.count())


@pytest.fixture(scope="module")
def extension(tmp_path_factory):
    folder, sqlite = tmp_path_factory.mktemp("extension"), ROOT / "vendor/sqlite"
    # The system may lack SQLite's headers, but the amalgamation contains them.
    source = (sqlite / "sqlite3.c").read_bytes()
    start, end = (source.index(b"/************** %s sqlite3ext.h" % words) for words in (b"Begin file", b"End of"))
    (folder / "sqlite3ext.h").write_bytes(source[start:end])
    code, library = Path(__file__).with_name("writing_extension.c"), folder / "writing.so"
    subprocess.run(["cc", "-shared", "-fPIC", "-I", folder, "-I", sqlite, code, "-o", library], check=True)
    return library


@pytest.fixture(scope="module")
def leader(tmp_path_factory, extension):
    address, bind = support.free_address(), support.free_address()
    extensions = [extension, sqlite_vec.loadable_path()]
    with db.Node(address, tmp_path_factory.mktemp("node"), bind_address=bind, extensions=extensions) as node:
        node.proxy = Proxy(address, bind)
        with closing(node.proxy):
            yield node


@pytest.fixture
def name():
    return next(names)


@pytest.fixture
def one(leader, name):
    with closing(db.connect(addresses=[leader.address], database=name, autocommit=True)) as connection:
        connection.execute("CREATE TABLE t(a)")
        yield connection


@pytest.fixture
def other(leader, name):
    with closing(db.connect(leader, name, autocommit=True)) as connection:
        yield connection


def count(connection):
    """Takes the write lock, which shows that nobody has kept it."""
    return connection.execute("UPDATE t SET a = a").rowcount


def test_all_writes_of_a_function_are_applied(leader, name, one, other):
    assert rows(one, TWICE) == [(2,)]
    one.executescript(TWICE)
    leader.open_db(name)
    assert leader.query(TWICE) == [{"done": 2}]
    leader.exec(TWICE)
    assert count(other) == 8


@pytest.mark.parametrize("storage", ["memory", "file"])
def test_random_functions_do_what_they_do_on_a_file(extension, address, tmp_path, storage):
    numbers = random.Random(chosen_seed(1))
    changes = ["INSERT INTO t VALUES (zeroblob({}))"] * 4 + [
        "DELETE FROM t WHERE length(a) < {}",
        "INSERT INTO u VALUES ({} % 3)",
    ]
    changes += ["CREATE TABLE u(a UNIQUE)", "DROP TABLE u", "BEGIN", "COMMIT", "ROLLBACK", "SAVEPOINT s", "ROLLBACK TO s"]
    content = "SELECT length(a) FROM t UNION ALL SELECT name FROM sqlite_master"
    with closing(sqlite3.connect(":memory:", isolation_level=None)) as plain:
        plain.execute("CREATE TABLE t(a)")
        for _ in range(2):
            with db.Node(address, tmp_path, extensions=[extension], storage=storage) as node:
                one, other = (db.connect(node, autocommit=True) for _ in range(2))
                one.executescript("PRAGMA auto_vacuum = 1; VACUUM; PRAGMA cache_size = 5; CREATE TABLE IF NOT EXISTS t(a)")
                for _ in range(15):
                    script = [sql.format(numbers.randrange(40_000)) for sql in numbers.choices(changes, k=12)] + ["COMMIT"]
                    done = run_on(plain, *script)
                    assert one.execute(f"SELECT run(?{', ?' * 12})", script).fetchall() == [(done,)], script
                    assert rows(one, content) == rows(other, content) == rows(plain, content), script
                assert rows(other, "PRAGMA integrity_check") == [("ok",)]


@pytest.mark.parametrize(("calls", "size"), [(3000, 1), (1500, 3000), (3000, 3000)])
def test_thousands_of_commits_in_one_select_survive_a_restart(extension, address, tmp_path, calls, size):
    """Their pages spill to a temporary file. Only in the last case are the final versions enough for an entry in parts."""
    insert = f"INSERT INTO t VALUES (printf('%.{size}c', 'x'))"
    for starts in (1, 2):
        with db.Node(address, tmp_path, extensions=[extension], storage="file") as node:
            one = db.connect(node, autocommit=True)
            one.execute("CREATE TABLE IF NOT EXISTS t(a)")
            assert one.execute(f"{NUMBERS.format(calls)} SELECT sum(run(?)) FROM n", (insert,)).fetchall() == [(calls,)]
            assert rows(one, "SELECT a, count(*) FROM t GROUP BY a") == [("x" * size, calls * starts)]
            assert rows(one, "PRAGMA integrity_check") == [("ok",)]


CALLERS = [
    "SELECT {}",
    "VALUES ({})",
    "INSERT INTO log VALUES ({})",
    "INSERT INTO log VALUES (0) RETURNING {}",
    "INSERT INTO own VALUES ({})",
    "UPDATE log SET a = {} WHERE rowid = 1",
    "DELETE FROM log WHERE rowid = 2 AND {}",
    "CREATE TABLE made{step} AS SELECT {}",
]
NESTED = ["INSERT INTO t VALUES ({step})"] * 4 + ["BEGIN", "BEGIN", "COMMIT", "ROLLBACK", "SAVEPOINT s", "DELETE FROM t"]


def run_on(plain, *script):
    """The extension's function, for sqlite3."""
    done = 0
    for sql in script:
        with suppress(sqlite3.Error):
            plain.execute(sql)
            done += 1
    return done


@pytest.mark.parametrize("seed", range(4))
@pytest.mark.filterwarnings("ignore::libdqlitepy.PortingWarning")
def test_random_callers_do_what_they_do_on_a_file_or_nothing(one, other, seed):
    choose = random.Random(chosen_seed(seed))
    content = "SELECT a FROM t UNION ALL SELECT name FROM sqlite_master UNION ALL SELECT a FROM log"
    with closing(sqlite3.connect(":memory:", isolation_level=None)) as plain:
        plain.create_function("run", -1, partial(run_on, plain))
        for side in (one, plain):
            side.executescript("CREATE TABLE IF NOT EXISTS t(a); CREATE TABLE log AS SELECT 0 AS a; CREATE TEMP TABLE own(a)")
        committed = rows(plain, content)
        for step in range(60):
            script = ", ".join(f"'{sql}'" for sql in choose.choices(NESTED, k=choose.randint(1, 3))).format(step=step)
            sql = choose.choice(CALLERS).format(f"run({script})", step=step)
            if choose.random() < 0.25:
                sql = choose.choice(["COMMIT", "ROLLBACK"] if one.in_transaction else ["BEGIN", "BEGIN IMMEDIATE"])
            print(sql)
            try:
                choose.choice([one.execute, one.executescript])(sql).close()
            except db.DatabaseError:
                assert any(f"'{word}" in sql for word in ("BEGIN", "COMMIT", "ROLLBACK", "SAVEPOINT"))
                if not one.in_transaction:
                    plain.rollback()
            else:
                rows(plain, sql)
            assert (one.in_transaction, rows(one, content)) == (plain.in_transaction, rows(plain, content))
            if not plain.in_transaction:
                committed = rows(plain, content)
            assert rows(other, content) == committed


@pytest.mark.parametrize(("sql", "reason"), [
    (f"SELECT json('[' || run({INSERT}, 'CREATE TABLE u(a)'))", "malformed JSON"),
    (f"SELECT run({INSERT}, 'BEGIN', {INSERT})", "left a transaction open"),
    (f"CREATE TABLE u AS SELECT run('BEGIN', {INSERT}, 'COMMIT')", "left a transaction open"),
    ("INSERT INTO t VALUES (json('[' || run('BEGIN')))", "left a transaction open"),
    (f"{NUMBERS.format(300)} INSERT INTO t SELECT run('BEGIN') FROM n RETURNING zeroblob(4000)", "left a transaction open"),
    (f"{NUMBERS.format(300)} SELECT zeroblob(4000), iif(i = 300, run({INSERT}), 0) FROM n", "BEGIN IMMEDIATE"),
    (f"{NUMBERS.format(300)} SELECT zeroblob(4000), run({INSERT}), json(iif(i = 300, '[', 0)) FROM n", "malformed JSON"),
])  # fmt: skip
def test_a_failed_select_changes_nothing(one, other, sql, reason):
    with pytest.raises(db.DatabaseError, match=reason):
        rows(one, sql)
    one.execute("CREATE TABLE u(a)")
    assert count(other) == count(one) == 0


def test_a_long_result_that_is_left(leader, name, one, other):
    sql = f"{NUMBERS.format(100)} SELECT zeroblob(200000), run({INSERT}) FROM n"
    one.execute(sql).close()
    assert count(other) == 100
    with closing(db.connect(leader, name, autocommit=True)) as third:
        cursor = third.execute(sql)
        cursor.fetchone()
    assert count(other) in (100, 200)


def test_a_function_that_ignores_its_interruption(leader, name, one, other):
    with closing(db.connect(leader, name, autocommit=True)) as third:
        db._library.lib.dqlitepy_session_set_timeout(third._session, 300)
        with pytest.raises(db.OperationalError):
            third.execute(f"SELECT run({INSERT}, '{NUMBERS.format(-1)} SELECT count(*) FROM n')")
    assert count(other) == 0


@pytest.mark.parametrize("what", ["request", "answer"])
@pytest.mark.parametrize("marker", ["SELECT run", "dqlitepy: write"])
def test_a_lost_answer_does_not_repeat_the_write(leader, one, other, what, marker):
    leader.proxy.lose(what, marker)
    assert rows(one, f"SELECT run({INSERT})") == [(1,)]
    assert (count(other), leader.proxy.fault) == (1, None)


def test_concurrent_functions_wait_for_each_other(leader, name, one):
    leader.open_db(name)
    with ThreadPoolExecutor(3) as pool:
        results = [pool.submit(leader.query, TWICE) for _ in range(10)]
        assert [rows(one, TWICE) for _ in range(10)] == [[(2,)]] * 10
    assert ([result.result() for result in results], count(one)) == ([[{"done": 2}]] * 10, 40)


@pytest.mark.parametrize("begin", ["BEGIN", "BEGIN IMMEDIATE", "BEGIN; CREATE TEMP TABLE IF NOT EXISTS own(a)"])
def test_a_transaction_decides_about_the_writes(one, other, begin):
    for end, expected in (("ROLLBACK", 0), ("COMMIT", 2)):
        for sql in (*begin.split(";"), TWICE, end):
            one.execute(sql)
        assert count(other) == expected


@pytest.mark.parametrize("end", ["COMMIT", "COMMIT; BEGIN", "ROLLBACK"])
def test_a_function_cannot_commit_its_callers_transaction(one, other, end):
    one.execute("BEGIN IMMEDIATE")
    with pytest.raises(db.DatabaseError, match="nothing of it was kept"):
        one.execute(f"SELECT run({INSERT}, '{end}')")
    assert (one.in_transaction, count(other)) == (False, 0)


@pytest.mark.parametrize("then", ["", "BEGIN"])
@pytest.mark.parametrize("caller", ["SELECT", "INSERT INTO t VALUES (0) RETURNING", "DELETE FROM t WHERE rowid = 1 AND 0 >"])
def test_a_rollback_by_a_function_is_noticed(one, other, caller, then):
    one.begin()
    one.execute("INSERT INTO t VALUES (5)")
    with pytest.raises(db.DatabaseError, match="nothing of it was kept"):
        one.execute(f"{caller} run('ROLLBACK', '{then}', {INSERT})")
    assert (one.in_transaction, count(other), count(one)) == (False, 0, 0)


def test_a_write_that_rolls_back_keeps_its_own_error(one):
    with pytest.raises(db.IntegrityError):
        one.executescript("BEGIN; INSERT OR ROLLBACK INTO t(rowid) VALUES (1), (1)")


def test_a_read_only_transaction_refuses_the_write(one, other):
    one.execute("BEGIN READ ONLY")
    with pytest.raises(db.DatabaseError, match="READ ONLY"):
        one.execute(TWICE)
    assert rows(one, "SELECT run('SELECT * FROM t')") == [(1,)]
    assert rows(one, "SELECT * FROM pragma_journal_mode") == [("wal",)]
    one.execute("COMMIT")
    assert count(other) == count(one) == 0


@pytest.mark.parametrize(("module", "insert", "match"), [
    ("vec0(a float[1], b text)", "(a, b) VALUES ('[1]', 'longer than its prefix')", "a MATCH '[2]' AND k = 1 AND b > 'a'"),
    ("fts5(a)", "VALUES ('word')", "a MATCH 'word'"),
    ("rtree(id, low, high)", "VALUES (1, 2, 3)", "low < 5"),
])  # fmt: skip
@pytest.mark.parametrize("schema", ["main", "temp"])
def test_reading_a_virtual_table_is_no_write(one, module, insert, match, schema):
    one.execute(f"CREATE VIRTUAL TABLE {schema}.v USING {module}")
    for script in (f"BEGIN; INSERT INTO v {insert}", "COMMIT", "BEGIN READ ONLY"):
        for sql in script.split(";"):
            one.execute(sql)
        assert len(rows(one, f"SELECT * FROM v WHERE {match}")) == 1


def test_a_reader_cannot_hold_the_write_lock(extension, address, tmp_path):
    assert program.run("certs", tmp_path, address, "--reader", "reports").returncode == 0
    tls = db.Tls(next(tmp_path.glob("reports/*.crt")), next(tmp_path.glob("reports/*.key")))
    with db.Node(address, next(tmp_path.glob("127.*/")), extensions=[extension], reader_extensions=True) as node:
        owner = db.connect(node, autocommit=True)
        owner.execute("CREATE TABLE t(a)")
        db.set_tls(tls)
        try:
            reader = db.connect(addresses=address)
        finally:
            db.set_tls(None)
        with closing(reader):
            with pytest.raises(db.OperationalError, match="readonly"):
                reader.execute(TWICE)
            assert (count(owner), rows(reader, "SELECT run('SELECT 1')")) == (0, [(1,)])


def test_query_only_stays_on(one, other):
    one.execute("PRAGMA query_only = 1")
    assert (rows(one, TWICE), rows(one, "PRAGMA query_only"), count(other)) == ([(0,)], [(1,)], 0)


def test_temporary_tables_and_blobs_are_written_once(one):
    one.executescript("CREATE TEMP TABLE own(a); INSERT INTO t VALUES (x'00'); SELECT increment(), increment()")
    one.execute(f"SELECT run('INSERT INTO own VALUES (7)', {INSERT})")
    one.execute("BEGIN READ ONLY")
    with pytest.raises(db.DatabaseError, match="rolled back"):
        one.execute("SELECT increment()")
    assert rows(one, "SELECT * FROM t UNION ALL SELECT * FROM own") == [(b"\2",), (1,), (7,)]


def test_a_follower_leaves_the_write_to_the_leader(extension, tmp_path):
    addresses = [support.free_address() for _ in range(3)]
    with ExitStack() as stack:
        nodes = [
            stack.enter_context(db.Node(address, tmp_path / str(at), cluster=addresses[:at] or None, extensions=[extension]))
            for at, address in enumerate(addresses)
        ]
        client = stack.enter_context(db.Client(addresses))
        support.wait_until(lambda: [member.role for member in client.cluster()] == [0, 0, 0], 60)
        connections = [db.connect(node, autocommit=True, read_mode="linearizable") for node in nodes]
        connections[0].execute("CREATE TABLE t(a)")
        assert [rows(connection, TWICE) for connection in connections] == [[(2,)]] * 3
        assert [rows(connection, "SELECT count(*) FROM t") for connection in connections] == [[(6,)]] * 3


@pytest.mark.long
@pytest.mark.needs(SPATIALITE)
@pytest.mark.parametrize("arguments", ["'WGS84'", "1, 'WGS84'"])
def test_spatialite(address, tmp_path, arguments):
    # SpatiaLite's PROJ copies the methods of the default VFS. A new process has not loaded PROJ yet.
    code = f"import sys; from {__name__} import index_a_place; index_a_place(*sys.argv[1:])"
    status, _, errors = support.run_python(code, address, tmp_path, arguments, seconds=120)
    assert status == 0, errors


def index_a_place(address, tmp_path, arguments):
    db.register_vfs()
    with db.Node(address, tmp_path, extensions=[SPATIALITE]) as node:
        one, other = (db.connect(node, autocommit=True) for _ in range(2))
        one.execute("CREATE TABLE place(id INTEGER PRIMARY KEY)")
        for call in (
            f"InitSpatialMetadata({arguments})",
            "AddGeometryColumn('place', 'at', 4326, 'POINT', 'XY')",
            "CreateSpatialIndex('place', 'at')",
        ):
            assert rows(one, f"SELECT {call}") == [(1,)]
        other.execute("INSERT INTO place VALUES (1, MakePoint(1, 2, 4326))")
        assert rows(other, "SELECT pkid FROM idx_place_at") == [(1,)]
