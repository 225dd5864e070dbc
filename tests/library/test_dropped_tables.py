"""DROP TABLE keeps the rows that refer to the table whenever the session has asked for that, or it fails."""

import ctypes
import itertools
import random
import sqlite3
from contextlib import closing, nullcontext, suppress

import libdqlitepy as db
import pytest
import support
from support import godqlite
from support.proxy import Proxy
from support.seeds import chosen_seed

from .foreign_keys import FAMILY, REBUILD, rows

DEFAULT, KEEP_ROWS, OFF, AT_COMMIT, AT_COMMIT_STRICT, FIXED, POOLED, NO_MODE = range(8)
CHILDREN = "SELECT count(*) FROM c UNION ALL SELECT p FROM n"
KEPT, LOST = [(3,), (3,)], [(0,), (None,)]
names = (f"dropped{number}.db" for number in itertools.count())


@pytest.fixture(scope="module")
def leader(tmp_path_factory):
    address, bind = support.free_address(), support.free_address()
    with db.Node(address, tmp_path_factory.mktemp("node"), bind_address=bind) as node:
        node.proxy = Proxy(address, bind)
        with closing(node.proxy):
            yield node


def set_mode(connection, mode):
    return db._library.lib.dqlitepy_session_set_foreign_keys(ctypes.c_uint64(connection._session), mode)


def family_at(address):
    connection = db.connect(addresses=[address], database=next(names), autocommit=True)
    set_mode(connection, DEFAULT)
    connection.executescript(FAMILY)
    return closing(connection)


@pytest.fixture
def connection(leader):
    with family_at(leader.address) as connection:
        yield connection


def run(connection, script):
    for sql in script.format(on="PRAGMA foreign_keys = ON", off="PRAGMA foreign_keys = OFF", rebuild=REBUILD).split(";"):
        connection.execute(sql)


@pytest.mark.parametrize(("mode", "script", "children", "enforces"), [
    (DEFAULT, "{on}; {rebuild}", LOST, 1),
    (DEFAULT, "BEGIN; {off}; {rebuild}; COMMIT", KEPT, 1),
    (DEFAULT, "SAVEPOINT s; {off}; {rebuild}; RELEASE s", KEPT, 1),
    (DEFAULT, "BEGIN; {off}; ROLLBACK; {rebuild}", KEPT, 1),
    (DEFAULT, "{on}; BEGIN; {off}; {on}; {rebuild}; COMMIT", LOST, 1),
    (DEFAULT, "{on}; BEGIN; {off}; {rebuild}; DELETE FROM p; COMMIT", LOST, 1),
    (DEFAULT, "BEGIN; {off}; {on}; DELETE FROM p; COMMIT", LOST, 1),
    (DEFAULT, "{off}; BEGIN; {on}; {off}; DELETE FROM p; COMMIT", KEPT, 0),
    (FIXED, "BEGIN; {off}; {rebuild}; COMMIT", KEPT, 1),
    (FIXED, "BEGIN; {off}; DELETE FROM p; COMMIT", LOST, 1),
    (AT_COMMIT, "{on}; BEGIN; {on}; {rebuild}; REPLACE INTO p SELECT * FROM p; COMMIT", KEPT, 1),
    (AT_COMMIT, "BEGIN; {rebuild}; COMMIT; DELETE FROM p", LOST, 1),
    (DEFAULT, "{off}; {rebuild}", KEPT, 0),
    (KEEP_ROWS, "{rebuild}", KEPT, 1),
    (KEEP_ROWS, "CREATE TABLE r(p REFERENCES p ON DELETE RESTRICT); INSERT INTO r VALUES (1); BEGIN; {rebuild}; COMMIT", KEPT, 1),
    (KEEP_ROWS, "{on}; {rebuild}", LOST, 1),
    (KEEP_ROWS, "BEGIN; {on}; {rebuild}; COMMIT", KEPT, 1),
    (KEEP_ROWS, "{on}; BEGIN; {off}; {rebuild}; COMMIT", KEPT, 1),
    (KEEP_ROWS, "{off}; {on}; {rebuild}", LOST, 1),
    (KEEP_ROWS, "PRAGMA foreign_keys; {off}; {on}; {off}; {on}; {rebuild}", KEPT, 1),
    (KEEP_ROWS, "PRAGMA foreign_keys; {on}; {off}; {on}; {rebuild}", LOST, 1),
    (KEEP_ROWS, "{on}; PRAGMA foreign_keys; {off}; {on}; {rebuild}", LOST, 1),
    (KEEP_ROWS, "{off}; PRAGMA foreign_keys; {on}; {rebuild}", LOST, 1),
    (KEEP_ROWS, "DROP TABLE p; {off}", KEPT, 0),
    (POOLED, "{on}; BEGIN; {rebuild}; COMMIT", KEPT, 1),
    (POOLED, "{on}; {off}; {rebuild}", KEPT, 0),
    (OFF, "{on}; BEGIN; {on}; {rebuild}; DELETE FROM p; COMMIT", KEPT, 1),
    (OFF, "{rebuild}; {off}", KEPT, 0),
])  # fmt: skip
def test_requests_and_modes(connection, mode, script, children, enforces):
    assert set_mode(connection, mode) == 0 != set_mode(connection, NO_MODE)
    run(connection, script)
    set_mode(connection, DEFAULT)
    assert (rows(connection, CHILDREN), rows(connection, "PRAGMA foreign_keys")) == (children, [(enforces,)])


@pytest.mark.every_case
@pytest.mark.parametrize(("begin", "commit"), [("BEGIN", "COMMIT"), ("SAVEPOINT s", "RELEASE s")])
def test_a_transaction_that_says_off_keeps_child_rows_and_leaves_no_orphans(connection, begin, commit):
    run(connection, f"{begin}; {{off}}; DELETE FROM p WHERE id < 3; REPLACE INTO p VALUES (3); SAVEPOINT t; RELEASE t")
    assert rows(connection, CHILDREN) == KEPT
    for script in (commit, f"{{on}}; {commit}"):
        with pytest.raises(db.IntegrityError, match=r"refer to nothing \(3\), in c\..*before the transaction"):
            run(connection, script)
    run(connection, f"INSERT INTO p VALUES (1), (2); {commit}")
    assert (rows(connection, CHILDREN), connection.in_transaction) == (KEPT, False)
    for end in (commit, "ROLLBACK", "INSERT OR ROLLBACK INTO p VALUES (1)"):
        with suppress(db.IntegrityError):
            run(connection, f"{begin}; {{off}}; {end}")
        run(connection, f"{begin}; DELETE FROM p")
        assert rows(connection, CHILDREN) == LOST, end
        connection.execute("ROLLBACK")


def test_a_commit_whose_check_loses_the_connection_loses_the_transaction(leader, connection):
    run(connection, "BEGIN; {off}; DELETE FROM p")
    leader.proxy.lose("answer", "pragma_foreign_key_check")
    with pytest.raises(db.TransactionLostError):
        connection.execute("COMMIT")
    run(connection, "ROLLBACK; BEGIN; DELETE FROM p")
    assert rows(connection, CHILDREN) == LOST


@pytest.mark.parametrize("script", [
    "{rebuild}",
    "BEGIN; {rebuild}",
    "BEGIN; {off}; {on}; {rebuild}",
    "PRAGMA foreign_keys; {off}; {on}; {rebuild}",
    "ALTER TABLE p RENAME TO old; DROP TABLE IF EXISTS main.old",
])  # fmt: skip
def test_without_the_pragma_a_drop_that_would_change_other_rows_fails(connection, script):
    with pytest.raises(db.IntegrityError, match=r"4 rows.*foreign_keys = OFF.*DELETE the table"):
        run(connection, script)
    assert connection.in_transaction == script.startswith("BEGIN")
    connection.commit()
    assert rows(connection, CHILDREN) == KEPT


@pytest.mark.parametrize("what", ["request", "answer"])
@pytest.mark.parametrize("marker", ["SAVEPOINT", "DROP TABLE", "RELEASE"])
def test_a_guarded_drop_happens_once(leader, connection, what, marker):
    leader.proxy.lose(what, marker)
    connection.execute("DROP TABLE c")
    assert (leader.proxy.fault, connection.in_transaction, rows(connection, "PRAGMA table_info(c)")) == (None, False, [])


def test_drops_that_change_no_other_rows_need_no_pragma(connection):
    run(
        connection,
        "CREATE TABLE tree(id PRIMARY KEY, up REFERENCES tree ON DELETE CASCADE); INSERT INTO tree VALUES (1, NULL), (2, 1)",
    )
    run(connection, "CREATE VIRTUAL TABLE words USING fts5(a); INSERT INTO words VALUES ('a'); CREATE TEMP TABLE t(a)")
    run(
        connection,
        "DROP TABLE tree; DROP TABLE words; DROP TABLE t; DROP TABLE IF EXISTS t; DROP TABLE c; DROP TABLE n; DROP TABLE p",
    )
    assert rows(connection, "SELECT name FROM sqlite_master") == []


def test_dqlitepy_refuses_a_rebuild_that_would_lose_rows(node):
    with pytest.raises(Exception, match="PRAGMA foreign_keys = OFF"):
        node.exec(f"{FAMILY} {REBUILD}")
    assert node.query("SELECT count(*) AS n FROM c") == [{"n": 3}]


def test_a_request_means_what_it_means_to_sqlite(connection):
    values = "0 1 -1 +1 00 2 0.5 1.5 0x0 0x1 4294967297 no 'OFF' [on] yes TRUE false full nonsense ''"
    requests = [f"foreign_keys={value}" for value in values.split()]
    for request in [*requests, 'main."FOREIGN_KEYS"(0)', "foreign_keys == 0", "foreign_keys == 1", "defer_foreign_keys=0"]:
        with closing(sqlite3.connect(":memory:")) as plain:
            run(plain, f"{{on}}; PRAGMA {request}")
            [(is_on,)] = rows(plain, "PRAGMA foreign_keys")
        run(connection, f"{{on}}; BEGIN; PRAGMA {request}; DROP TABLE p")
        assert rows(connection, CHILDREN) == (LOST if is_on else KEPT), request
        connection.execute("ROLLBACK")


def test_dqlitepy_keeps_the_rows_after_an_ignored_request(node):
    node.exec(f"{FAMILY} BEGIN; PRAGMA foreign_keys = OFF; {REBUILD}; COMMIT")
    assert node.query("SELECT count(*) AS n FROM c") == [{"n": 3}]
    node.exec("BEGIN; PRAGMA foreign_keys = OFF; DELETE FROM p; COMMIT")
    assert node.query("SELECT * FROM c") == []


@pytest.mark.parametrize("what", ["request", "answer"])
@pytest.mark.parametrize("marker", ["foreign_keys = 0", "DROP TABLE", "foreign_keys = 1"])
def test_a_request_outlasts_the_connection(leader, connection, what, marker):
    run(connection, "BEGIN; {off}; COMMIT")
    leader.proxy.lose(what, marker)
    run(connection, REBUILD)
    # The statement after the rename switches foreign keys on again.
    assert (rows(connection, CHILDREN), leader.proxy.fault, rows(connection, "PRAGMA foreign_keys")) == (KEPT, None, [(1,)])


@pytest.mark.parametrize("pragma", ["{off};", ""])
@pytest.mark.parametrize("mode", [DEFAULT, KEEP_ROWS])
def test_references_do_not_follow_a_table_that_is_moved_aside(connection, mode, pragma):
    set_mode(connection, mode)
    run(connection, f"PRAGMA legacy_alter_table = ON; BEGIN; {pragma} ALTER TABLE p RENAME TO old")
    assert rows(connection, "SELECT [table] FROM pragma_foreign_key_list('c')") == [("p",)]
    connection.execute("ROLLBACK")


def test_a_foreign_key_to_a_column_that_is_not_unique(connection):
    run(connection, "CREATE TABLE old(p REFERENCES c(p)); CREATE TABLE plain(a)")
    copy = "INSERT INTO old SELECT p FROM c"
    with pytest.raises(db.OperationalError, match="mismatch"):
        connection.execute(copy)
    plain = "INSERT INTO plain VALUES (1)"
    connection.executescript(f"BEGIN; PRAGMA foreign_keys = OFF; {plain}; {copy}; {plain}; {copy}; {plain}; COMMIT")
    connection.execute(copy)
    for count in (2, 100):
        connection.executemany("INSERT INTO old VALUES (?)", [(1,)] * count)
    assert rows(connection, "INSERT INTO old VALUES (7) RETURNING p") == [(7,)]
    with pytest.raises(db.IntegrityError):
        connection.execute("INSERT INTO n VALUES (9)")
    run(connection, "BEGIN; {rebuild}; DROP TABLE c; COMMIT")
    assert rows(connection, "SELECT count(*) FROM old UNION ALL SELECT count(*) FROM plain") == [(112,), (3,)]


@pytest.mark.parametrize("execute", [run, db.Connection.executescript])
@pytest.mark.parametrize("script", [
    "DELETE FROM p; DROP TABLE late",
    "DELETE FROM p; DROP TABLE c; DROP TABLE p; DROP TABLE IF EXISTS main.late",
])  # fmt: skip
def test_a_dropped_table_violates_no_deferred_key(connection, execute, script):
    set_mode(connection, KEEP_ROWS)
    run(connection, "CREATE TABLE late(p REFERENCES p DEFERRABLE INITIALLY DEFERRED); INSERT INTO late VALUES (1)")
    run(connection, "CREATE VIEW broken AS SELECT * FROM missing; CREATE VIRTUAL TABLE words USING fts5(a)")
    execute(connection, f"BEGIN; {script}; COMMIT")


@pytest.mark.parametrize("schema", ["main", "temp", "extra"])
def test_children_are_found_under_any_name(connection, schema):
    set_mode(connection, KEEP_ROWS)
    connection.execute("ATTACH '' AS extra")
    for name, spelling in (("Äb", "ÄB /* c */"), ("[it's]", "'IT''S'"), ('[a"b]', '"a""b" -- c'), ("[]", "``")):
        run(connection, f"BEGIN; CREATE TABLE {schema}.{name}(id PRIMARY KEY); INSERT INTO {name} VALUES (1)")
        run(connection, f"CREATE TABLE {schema}.k(a REFERENCES {name} ON DELETE CASCADE); INSERT INTO k VALUES (1)")
        connection.execute(f"DROP TABLE {schema}.{spelling}")
        assert rows(connection, "SELECT * FROM k") == [(1,)], name
        connection.execute("ROLLBACK")


def random_tables(choose):
    """Returns a script for four tables that refer to each other, with triggers that change rows and may then fail."""
    script = "CREATE TABLE log(a);"
    for number in range(4):
        action = choose.choice(["CASCADE", "CASCADE", "SET NULL", "RESTRICT", "NO ACTION"])
        end = choose.choice(["1", "raise(IGNORE)", *(f"raise({how}, 'no')" for how in ("FAIL", "FAIL", "ABORT", "ROLLBACK"))])
        script += f"""
            CREATE TABLE t{number}(id PRIMARY KEY, up REFERENCES t{choose.randint(0, number)} ON DELETE {action});
            INSERT INTO t{number} VALUES (1, NULL), (2, 1), (3, 2);
            CREATE TRIGGER g{number} {choose.choice(["BEFORE", "AFTER"])} {choose.choice(["DELETE", "UPDATE"])} ON t{number}
            BEGIN INSERT INTO log VALUES (old.id); SELECT {end} WHERE old.id = {choose.randint(2, 4)}; END;"""
    return script


def content(connection):
    tables = rows(connection, "SELECT name FROM sqlite_master WHERE type = 'table'")
    return {name: rows(connection, f"SELECT * FROM {name}") for (name,) in tables}


@pytest.mark.parametrize("is_older", [False, True])
@pytest.mark.parametrize("seed", range(4))
def test_random_drops_do_what_they_do_on_a_file_or_nothing(leader, monkeypatch, connection, is_older, seed):
    if is_older:
        monkeypatch.setattr(leader.proxy, "unknown", b"dqlitepy_foreign_keys")
    choose = random.Random(chosen_seed(seed))
    run(connection, "DROP TABLE c; DROP TABLE n; DROP TABLE p")
    set_mode(connection, KEEP_ROWS)
    with closing(sqlite3.connect(":memory:", isolation_level=None)) as plain:
        for _ in range(6):
            script = random_tables(choose)
            for side in (connection, plain):
                side.rollback()
                side.executescript(f"BEGIN; {script}")
            for number in choose.sample(range(4), 4):
                try:
                    for side in (connection, plain):
                        side.execute(f"DROP TABLE t{number}")
                except db.IntegrityError:
                    assert is_older, script
                if not connection.in_transaction:
                    assert not content(connection), script
                    break
                assert content(connection) == content(plain), (number, script)


def check_older_leader(address):
    with family_at(address) as connection:
        run(connection, "BEGIN; {off}; INSERT INTO p VALUES (4)")
        for _ in range(2):
            with pytest.raises(db.IntegrityError, match=r"4 rows.*before the transaction"):
                connection.execute("DROP TABLE p")
        for sql in ("DELETE FROM p", "REPLACE INTO p VALUES (1)", "INSERT INTO p VALUES (3) ON CONFLICT DO UPDATE SET id = 5"):
            with pytest.raises(db.IntegrityError, match=r"could run the actions.*before the transaction"):
                connection.execute(sql)
        run(connection, "CREATE TABLE a(id PRIMARY KEY); CREATE TABLE b(a REFERENCES a); INSERT INTO a VALUES (1); DROP TABLE a")
        run(connection, "COMMIT; {rebuild}")
        set_mode(connection, AT_COMMIT)
        with pytest.raises(db.IntegrityError, match=r"refer to nothing \(4\)"):
            run(connection, "BEGIN; {off}; CREATE TABLE odd(a REFERENCES c(p)); DELETE FROM p; COMMIT")
        connection.execute("ROLLBACK")
        set_mode(connection, OFF)
        run(connection, "BEGIN; {rebuild}")
        set_mode(connection, DEFAULT)
        run(connection, "{rebuild}; COMMIT")
        assert (rows(connection, CHILDREN), rows(connection, "SELECT count(*) FROM p")) == (KEPT, [(4,)])
        assert rows(connection, "PRAGMA foreign_keys") == [(1,)]


def test_a_leader_that_cannot_switch_inside_a_transaction(leader, monkeypatch):
    monkeypatch.setattr(leader.proxy, "unknown", b"dqlitepy_foreign_keys")
    check_older_leader(leader.address)


@pytest.mark.parametrize(("setup", "reason"), [
    ("", None),
    ("CREATE TABLE leaf(id REFERENCES TREE ON DELETE CASCADE); INSERT INTO leaf VALUES (2)", "before the transaction"),
    ("CREATE TRIGGER g AFTER DELETE ON tree BEGIN DELETE FROM c; END", "before the transaction"),
    ("CREATE TEMP TRIGGER g AFTER DELETE ON tree BEGIN DELETE FROM c; END", "before the transaction"),
    ("CREATE TRIGGER g AFTER DELETE ON tree BEGIN DELETE FROM c; SELECT raise(FAIL, 'midway'); END", "midway"),
])  # fmt: skip
def test_an_older_leader_drops_a_tree_unless_other_rows_change(leader, monkeypatch, connection, setup, reason):
    monkeypatch.setattr(leader.proxy, "unknown", b"dqlitepy_foreign_keys")
    run(connection, "CREATE TABLE tree(id PRIMARY KEY, up REFERENCES tree ON DELETE CASCADE)")
    connection.executescript(f"INSERT INTO tree VALUES (1, NULL), (2, 1); {setup}")
    with pytest.raises(db.IntegrityError, match=reason) if reason else nullcontext():
        run(connection, "BEGIN; {off}; DROP TABLE tree")
    connection.execute("COMMIT")
    assert (rows(connection, CHILDREN), bool(rows(connection, "PRAGMA table_info(tree)"))) == (KEPT, bool(reason))


@pytest.mark.long
def test_a_leader_of_go_dqlite(go, tmp_path):
    demo = godqlite.Demo(go, tmp_path, support.free_address())
    try:
        check_older_leader(demo.address)
    finally:
        demo.end()
