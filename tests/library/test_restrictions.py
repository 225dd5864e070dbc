"""A restricted session reaches only its database, or only reads it (docs/using/restrictions.md)."""

import asyncio
import itertools
import random
import sqlite3
from contextlib import ExitStack, closing

import libdqlitepy
import pytest
import sqlite_vec
import support
from libdqlitepy import aio
from libdqlitepy._library import lib, sqlite_code_name
from support import godqlite, wire
from support.seeds import chosen_seed

from .replaying import metric, proxied_node

OWN, READ = "own_database", "read_only"
MISUSE, ERROR, READONLY, CANTOPEN, AUTH = 4, 1001, 1008, 1014, 1023
INSERT, RENEW = "INSERT INTO t VALUES (1)", "dqlitepy_lease_renew('x')"
names = (f"restricted{number}.db" for number in itertools.count())
both = pytest.mark.parametrize("restriction", [OWN, READ])


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    with proxied_node(tmp_path_factory.mktemp("node")) as node:
        yield node


@pytest.fixture
def connect(node):
    """Opens sessions through the proxy, on a new database with one row."""
    name = next(names)

    def connect(restriction=None, database=name, **options):
        db = libdqlitepy.connect(addresses=[node.address], database=database, autocommit=True, **options)
        stack.callback(db.close)
        if restriction:
            db.restrict(restriction)
        return db

    with ExitStack() as stack:
        connect().executescript(f"CREATE TABLE t(a); {INSERT}")
        yield connect


def code(call, *arguments, **options):
    try:
        call(*arguments, **options)
    except libdqlitepy.Error as error:
        return error.code
    return 0


def count(db):
    return db.execute("SELECT count(*) FROM t").fetchone()[0]


# The codes under OWN and under READ. Each script succeeds without a restriction.
SCRIPTS = {
    "BEGIN; SELECT * FROM t, dbstat, pragma_table_info('t'); PRAGMA integrity_check; COMMIT": (0, 0),
    "PRAGMA journal_mode = WAL; PRAGMA busy_timeout = 9000; PRAGMA read_uncommitted = 0; PRAGMA foreign_keys = ON": (0, 0),
    f"{INSERT} RETURNING a": (0, READONLY),
    "BEGIN IMMEDIATE; COMMIT": (0, READONLY),
    "CREATE TEMP TABLE u(a); DROP TABLE u": (0, READONLY),
    "CREATE VIRTUAL TABLE v USING fts5(a); INSERT INTO v VALUES ('x'); DROP TABLE v": (0, READONLY),
    "BEGIN; PRAGMA foreign_keys = OFF; CREATE TABLE u(a); ALTER TABLE u ADD b CHECK (b); DROP TABLE u; COMMIT": (0, READONLY),
    "VACUUM": (0, AUTH),
    "ATTACH '' AS other; DETACH other": (0, AUTH),
    "PRAGMA user_version = 7": (0, AUTH),
    "PRAGMA optimize": (0, AUTH),
    "PRAGMA query_only = 0": (0, AUTH),
    "EXPLAIN PRAGMA main.'QUERY_ONLY'(off)": (0, AUTH),
    "BEGIN IMMEDIATE; PRAGMA delete_database; ROLLBACK": (AUTH, READONLY),
    "PRAGMA writable_schema = ON": (AUTH, AUTH),
    "PRAGMA schema_version = 99": (AUTH, AUTH),
    "PRAGMA threads = 2": (AUTH, AUTH),
    "PRAGMA temp_store_directory": (AUTH, AUTH),
    "SELECT * FROM pragma_hard_heap_limit": (AUTH, AUTH),
    "SELECT sql FROM sqlite_stmt": (0, 0),
    f"CREATE TEMP VIEW w AS SELECT {RENEW}; SELECT * FROM w": (ERROR, READONLY),
    f"CREATE TEMP TABLE d(a DEFAULT ({RENEW})); INSERT INTO d DEFAULT VALUES": (ERROR, READONLY),
    f"CREATE TEMP TRIGGER g AFTER INSERT ON t BEGIN SELECT {RENEW}; END; {INSERT}": (ERROR, READONLY),
}


def test_what_each_restriction_refuses(connect):
    sessions = [connect(), connect(OWN), connect(READ)]
    for script, expected in SCRIPTS.items():
        for db, wanted in zip(sessions, (0, *expected), strict=True):
            assert code(db.executescript, script) == wanted, script
            db.rollback()


@pytest.mark.parametrize(
    ("module", "inner", "column"), [("fts5", "data", "block"), ("fts4", "segdir", "root"), ("rtree", "node", "data")]
)
def test_inner_tables_change_only_through_their_virtual_table(connect, module, inner, column):
    db, update = connect(OWN), f"UPDATE f_{inner} SET {column} = {column}"
    db.executescript(
        f"""CREATE VIRTUAL TABLE e USING {module}(a, b, c); ALTER TABLE e RENAME TO f; CREATE VIEW shown AS SELECT * FROM f;
        CREATE TRIGGER copies AFTER INSERT ON t BEGIN INSERT INTO f VALUES (new.a, 1, 2); END;
        BEGIN; {INSERT}; SAVEPOINT s; UPDATE f SET c = 3; COMMIT; VACUUM; ANALYZE; CREATE TABLE u(a)"""
    )
    for script in (
        update,
        f"DELETE FROM f_{inner}",
        f"DROP TABLE f_{inner}",
        f"ALTER TABLE f_{inner} RENAME TO other",
        f"BEGIN; CREATE TRIGGER damages AFTER INSERT ON u BEGIN {update}; END; INSERT INTO u VALUES (1)",
    ):
        assert code(db.executescript, script) == ERROR, script
        db.reset()
    connect().execute(update)
    assert db.execute("SELECT c, integrity_check FROM shown, pragma_integrity_check").fetchall() == [(3, "ok")]
    db.execute("DROP TABLE f")


@both
def test_each_function_of_the_node_is_refused_unless_sessions_need_it(connect, restriction):
    db, allowed = connect(restriction), set()
    for name, arguments in db.execute("SELECT name, narg FROM pragma_function_list WHERE name GLOB 'dqlitepy_*'").fetchall():
        try:
            db.execute(f"SELECT {name}({', '.join('1' * arguments)})")
            allowed.add(name.removeprefix("dqlitepy_"))
        except libdqlitepy.OperationalError as error:
            assert "cannot use leases and fences" in str(error) or name == "dqlitepy_describe"
    assert allowed == ({"deleted_at", "deletions_since", "leader_age", "was_ended"} if restriction == OWN else set())
    assert not db.describe(INSERT).read_only
    with connect().hold_lease("job", seconds=600) as lease:
        assert lib.dqlitepy_session_set_lease(db._session, lease._handle) == MISUSE


def test_a_reader_writes_by_no_call_and_waits_for_no_lock(connect, tmp_path):
    db, holder, file = connect(), connect(), tmp_path / "copy"
    db.execute(INSERT)
    db.restrict(READ)
    db.dump(file)
    holder.executescript("ALTER TABLE t RENAME TO u")
    assert code(db.load_file, file) == READONLY
    holder.executescript("ALTER TABLE u RENAME TO t; BEGIN IMMEDIATE")
    assert code(db.restore, file, replace=True) == code(db.load_script, INSERT) == READONLY
    assert code(db.describe, "PRAGMA query_only = 0") == AUTH
    for begin in "", "BEGIN":
        db.executescript(begin)
        assert code(db.execute, INSERT) == code(db.executescript, f"{INSERT};" * 50) == READONLY
        assert code(db.executemany, "INSERT INTO t VALUES (?)", [[1]] * 50) == READONLY
    db.commit()
    writer = connect(OWN, busy_timeout=0)
    with pytest.raises(libdqlitepy.OperationalError, match="^database is locked$"):
        writer.execute(INSERT)
    holder.executescript(f"{INSERT}; COMMIT")
    assert count(holder) == 3
    writer = connect(OWN)
    writer.restore(file, replace=True)
    assert count(holder) == 2 and code(writer.load_script, f"INSERT INTO t VALUES ({RENEW})") == ERROR


def test_a_reader_creates_no_database_and_stays_restricted(node, connect):
    name = next(names)
    db = connect(database=name)
    assert code(db.restrict, READ) == code(db.execute, "CREATE TABLE t(a)") == CANTOPEN
    assert name not in str(node.metrics())
    connect(OWN, name).execute("CREATE TABLE t(a)")
    assert (count(db), code(db.execute, INSERT)) == (0, READONLY)
    assert name in str(node.metrics())


def test_no_state_is_lost_by_restricting(connect):
    for sql in "BEGIN", "CREATE TEMP TABLE u(a)":
        db = connect()
        db.execute(sql)
        assert code(db.restrict, OWN) == MISUSE
    db = connect()
    with db.hold_lease("job", seconds=600) as lease, closing(lease.connect()) as fenced:
        assert code(fenced.restrict, OWN) == MISUSE
    db.executescript(f"PRAGMA foreign_keys = OFF; {INSERT}")
    db.restrict(READ)
    assert db.execute("SELECT *, last_insert_rowid() FROM pragma_foreign_keys").fetchall() == [(0, 2)]


def test_asyncio(node):
    async def main():
        async with aio.connect(node, next(names), autocommit=True) as db:
            await db.executescript(f"CREATE TABLE t(a); {INSERT}")
            unread = await db.execute("SELECT zeroblob(50000) FROM json_each('[1, 2, 3, 4]')")
            with pytest.raises(libdqlitepy.ProgrammingError):
                await db.restrict("none")
            await db.restrict(READ)
            with pytest.raises(libdqlitepy.OperationalError, match="readonly"):
                await db.execute(INSERT)
            assert len(await unread.fetchall()) == 4

    asyncio.run(main())


def test_random_calls_and_lost_connections(node, connect):
    """No call fails but for the restriction, and each allowed write is applied once."""
    dice, rows = random.Random(chosen_seed(1)), 1
    for _ in range(4):
        db, asked = connect(replay=True), set()
        for _ in range(25):
            action = dice.choice(["restrict", "reset", "transaction", "transaction", "lease", "write", "write", "lose"])
            if action == "transaction":
                db.execute("COMMIT" if db.in_transaction else "BEGIN")
            elif action == "lease":
                assert code(db.execute, f"SELECT {RENEW}") == (ERROR if asked else 0)
            elif action in ("write", "lose"):
                if action == "lose":
                    node.proxy.lose("answer", INSERT)
                assert code(db.execute, INSERT) == (READONLY if READ in asked else 0)
                rows += READ not in asked
            elif action == "reset":
                db.commit()
                db.reset()
            else:
                db.commit()
                db.restrict(restriction := dice.choice([OWN, OWN, READ]))
                asked.add(restriction)
            assert count(db) == rows
        db.commit()


@both
def test_a_replay_keeps_the_restriction(node, connect, restriction):
    db, replays = connect(restriction, replay=True), metric("replays")
    db.executescript("BEGIN; SELECT * FROM t")
    node.proxy.cut(RENEW)
    assert code(db.execute, f"SELECT {RENEW}") == ERROR
    assert db.in_transaction and metric("replays") == replays + 1


def test_a_successor_that_confirms_nothing_only_tells_the_outcome(node, connect, monkeypatch):
    db, answers = connect(OWN), node.proxy.answers

    def unconfirmed(server):
        return ((kind, schema, body[:40] if kind == wire.DB else body) for kind, schema, body in answers(server))

    monkeypatch.setattr(node.proxy, "answers", unconfirmed)
    node.proxy.lose("answer", INSERT)
    assert [code(db.execute, INSERT) for _ in range(3)] == [0, MISUSE, MISUSE]
    monkeypatch.undo()
    assert count(db) == 2


def test_local_reads_are_restricted_and_stay_local(tmp_path):
    addresses = [support.free_address() for _ in range(3)]
    with ExitStack() as stack:
        nodes = [
            stack.enter_context(libdqlitepy.Node(address, tmp_path / str(at), cluster=addresses, network_latency_ms=5000))
            for at, address in enumerate(addresses)
        ]
        leader = stack.enter_context(libdqlitepy.Client(addresses)).leader()
        follower = next(node for node in nodes if node.address != leader)
        db = stack.enter_context(closing(libdqlitepy.connect(follower, "app", read_mode="linearizable", autocommit=True)))
        db.execute("CREATE TABLE t(a)")

        def reads_locally(sql):
            before = metric("linearizable_reads")
            db.execute(sql).fetchall()
            return metric("linearizable_reads") > before

        support.wait_until(lambda: reads_locally(f"SELECT {RENEW}"), 60)
        for restriction in OWN, READ:
            db.restrict(restriction)
            support.wait_until(lambda: reads_locally("SELECT * FROM t"), 60)
            for begin in "", "BEGIN READ ONLY":
                db.executescript(begin)
                assert code(db.execute, f"SELECT {RENEW}") == ERROR
            db.rollback()


@pytest.mark.parametrize("are_offered", [False, True])
def test_extensions_need_the_operators_consent(tmp_path, are_offered):
    options = {"extensions": [sqlite_vec.loadable_path()], "reader_extensions": are_offered}
    with libdqlitepy.Node(support.free_address(), tmp_path, **options) as node, closing(libdqlitepy.connect(node)) as db:
        db.executescript("CREATE TABLE t(a)")
        codes = [(code(db.restrict, it), code(db.execute, "SELECT vec_version()")) for it in (OWN, READ)]
        assert codes == ([(0, 0), (0, 0)] if are_offered else [(AUTH, AUTH), (0, ERROR)])
        assert code(db.execute, INSERT) == READONLY


def test_the_names_of_extended_codes():
    prefixes = tuple(sqlite_code_name(primary) + "_" for primary in range(1, 27))
    known = {name: number for name, number in vars(sqlite3).items() if name.startswith(prefixes)}  # none before Python 3.11
    for name, number in (known | {"SQLITE_CONSTRAINT_UNIQUE": 2067, "SQLITE_IOERR": 10250, "SQLITE_UNKNOWN": -255}).items():
        assert sqlite_code_name(number) == name


@pytest.mark.long
def test_a_leader_of_go_dqlite(go, tmp_path):
    demo = godqlite.Demo(go, tmp_path, support.free_address())
    try:
        for restriction in OWN, READ:
            with closing(libdqlitepy.connect(addresses=[demo.address], database="old", autocommit=True)) as db:
                db.execute("CREATE TABLE IF NOT EXISTS t(a)")
                with pytest.raises(libdqlitepy.ProgrammingError, match="cannot restrict a session"):
                    db.restrict(restriction)
                assert code(db.execute, INSERT) == code(db.load_script, INSERT) == MISUSE
    finally:
        demo.end()
