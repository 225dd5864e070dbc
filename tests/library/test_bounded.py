"""Checks which writes inside a transaction run where they arrive, and which on the thread pool."""

import random

import pytest

import support
from support.seeds import chosen_seed
from support.sql_threads import by_pool, check_computed_by_pool
from support.wire import EXEC, EXEC_SQL, PREPARE, QUERY_SQL, RESULT, STMT, Wire, message, text, word

EACH = 30


def inside(node, statements):
    node.exec("BEGIN")
    for sql in statements:
        node.exec(sql)
    node.exec("COMMIT")


def repeated_by_pool(execute, run):
    """Counts only the repetitions of run(n) inside a transaction. The first run may have to load the schema."""
    execute("BEGIN")
    run(0)
    turns_taken = by_pool(lambda: [run(n) for n in range(1, EACH + 1)])
    execute("COMMIT")
    return turns_taken


def most_run_here(node, statement):
    """Each statement on the pool would cost one of its threads a turn."""
    return repeated_by_pool(node.exec, lambda n: node.exec(statement(n + 1))) < EACH / 3


SHORT = {
    "plain": ("", "INSERT INTO t(id, a, b) VALUES ({0}, 'it''s {0}', -{0}.5)"),
    "without an id": ("", "INSERT INTO t(a) VALUES (NULL)"),
    "names in quotes": ("CREATE TABLE \"my VALUES (t\" (a, b)", "INSERT INTO \"my VALUES (t\"(\"a\", `b`) VALUES ({0}, x'{0:04}')"),
    "indexes": ("CREATE INDEX i ON t(a); CREATE UNIQUE INDEX j ON t(b) WHERE b > 3", "INSERT INTO t(a, b) VALUES (1, {0})"),
    "foreign key": ("CREATE TABLE c (p REFERENCES t DEFERRABLE INITIALLY DEFERRED)", "INSERT INTO c VALUES (NULL)"),
    "defaults and checks": (
        "CREATE TABLE d (a INTEGER CHECK (length(a) < 9 AND a IS NOT 0), b DEFAULT CURRENT_TIMESTAMP, c AS (a + 1))",
        "INSERT INTO d(a) VALUES ({0})"),
    "strict, without rowid": ("CREATE TABLE d (a TEXT PRIMARY KEY) STRICT, WITHOUT ROWID", "INSERT INTO d VALUES ('{0}')"),
    "autoincrement": ("CREATE TABLE d (id INTEGER PRIMARY KEY AUTOINCREMENT, a)", "INSERT INTO d(a) VALUES ({0})"),
    "ignored": ("CREATE UNIQUE INDEX i ON t(a)", "INSERT OR IGNORE INTO t(a, b) VALUES (1, {0})"),
    "many rows": ("", "INSERT INTO t(a) SELECT {0} FROM (SELECT 1 UNION ALL SELECT 2)"),
    "subquery": ("", "INSERT INTO t(a) VALUES ((SELECT count(*) FROM t))"),
    "trigger": ("CREATE TRIGGER g AFTER INSERT ON t BEGIN DELETE FROM t WHERE id = -1; END", "INSERT INTO t(a) VALUES ({0})"),
    "view": ("CREATE VIEW v AS SELECT 1 AS a; CREATE TRIGGER g INSTEAD OF INSERT ON v BEGIN DELETE FROM t; END",
             "INSERT INTO v VALUES ({0})"),
    "function in check": ("CREATE TABLE d (a TEXT CHECK (a NOT LIKE '%a%a%a%b'))", "INSERT INTO d VALUES ('{0}')"),
    "function in index": ("CREATE INDEX i ON t(hex(a))", "INSERT INTO t(a) VALUES ({0})"),
    "function": ("", "INSERT INTO t(a) VALUES (zeroblob({0}))"),
    "replaced rows": ("", "INSERT OR REPLACE INTO t(id) VALUES (1)"),
    "updated rows": ("INSERT INTO t(id) VALUES (1)", "UPDATE t SET a = {0} WHERE id = 1"),
    "deleted rows": ("", "DELETE FROM t WHERE id = {0}"),
    "temporary trigger": ("CREATE TEMP TRIGGER g AFTER INSERT ON main.t BEGIN DELETE FROM t WHERE id = -1; END",
                          "INSERT INTO t(a) VALUES ({0})"),
}


@pytest.mark.parametrize("kind", SHORT)
def test_what_is_short_runs_where_it_arrives(node, kind):
    setup, statement = SHORT[kind]
    node.exec("CREATE TABLE t (id INTEGER PRIMARY KEY, a, b)")
    node.exec(setup)
    assert most_run_here(node, statement.format)


def test_begin_immediate_runs_where_it_arrives(node):
    node.exec("CREATE TABLE t (a)")
    assert by_pool(lambda: [node.exec("BEGIN IMMEDIATE; ROLLBACK") for _ in range(3 * EACH)]) < EACH


LONG = {
    "temporary table": ("CREATE TEMP TABLE t (a)", "INSERT INTO t(a) VALUES ({0})"),
    "full text": ("CREATE VIRTUAL TABLE f USING fts5(x)", "INSERT INTO f VALUES ('{0}')"),
    "large constant": ("", "INSERT INTO t(a, b) VALUES ({0}, '{pad}')"),
    "large constant in a trigger": (
        f"CREATE TRIGGER g AFTER INSERT ON t BEGIN UPDATE t SET b = x'{'00' * 9000}' WHERE id = -1; END", "INSERT INTO t(a) VALUES ({0})"),
    "slow function": ("", "UPDATE t SET b = json_patch(a, {0}) WHERE id = 1"),
    "indented JSON": ("", "UPDATE t SET b = json_pretty(a, {0}) WHERE id = 1"),
    "many patterns": ("", "UPDATE t SET b = " + "(a LIKE b) + " * 20 + "{0} WHERE id = 1"),
}


@pytest.mark.parametrize("kind", LONG)
def test_what_may_be_long_goes_by_the_pool(node, kind):
    setup, statement = LONG[kind]
    node.exec("CREATE TABLE t (id INTEGER PRIMARY KEY, a, b)")
    node.exec(setup)
    inside(node, [f"INSERT INTO t(a) VALUES ({n})" for n in range(5)])
    for _ in range(3):
        assert by_pool(lambda: inside(node, [statement.format(n, pad=" " * 9000) for n in range(EACH)])) > EACH / 2


def test_the_end_of_a_transaction_that_did_more(node):
    """What COMMIT has to write, and what a virtual table does at the commit, may take long."""
    node.exec("CREATE TABLE t (a)")
    node.exec("CREATE VIRTUAL TABLE f USING fts5(x)")
    assert most_run_here(node, "INSERT INTO t VALUES ({0})".format)
    for _ in range(5):
        node.exec("BEGIN")
        node.exec("INSERT INTO f VALUES ('some words')")
        node.exec("INSERT INTO t VALUES (1)")
        assert by_pool(lambda: node.exec("COMMIT")) >= 1


def test_a_large_row_and_a_large_commit_go_by_the_pool(node):
    """A single instruction frees all pages of a row."""
    node.exec("CREATE TABLE t (a)")
    node.exec("BEGIN")
    node.exec("INSERT INTO t VALUES (zeroblob(10000000))")
    assert by_pool(lambda: node.exec("COMMIT")) > 0
    node.exec("BEGIN")
    node.exec("INSERT INTO t VALUES (2)")
    assert by_pool(lambda: node.exec("DELETE FROM t WHERE rowid = 1")) > 0
    node.exec("COMMIT")
    assert node.query("SELECT a, integrity_check FROM t, pragma_integrity_check") == [{"a": 2, "integrity_check": "ok"}]


CHANGES = {
    "temporary trigger": [
        "CREATE TEMP TRIGGER g AFTER INSERT ON main.t BEGIN SELECT count(*) FROM main.many a, main.many b WHERE a.n + b.n > -1; END"],
    "trigger": ["CREATE TRIGGER g AFTER INSERT ON t BEGIN SELECT count(*) FROM many a, many b WHERE a.n + b.n > -1; END"],
    "view": ["DROP TABLE t", "CREATE VIEW t AS SELECT 1 AS a",
             "CREATE TRIGGER g INSTEAD OF INSERT ON t BEGIN SELECT count(*) FROM many a, many b WHERE a.n + b.n > -1; END"],
}


@pytest.mark.parametrize("who, what", [("itself", what) for what in CHANGES] + [("another", "trigger"), ("another", "view")])
def test_a_change_of_the_schema_is_noticed(node, who, what):
    """An INSERT of a kind that could only be short has become long."""
    other = support.running_node(node.address, node.data_dir)
    other.exec("CREATE TABLE t (a)")
    other.exec("CREATE TABLE many (n)")
    other.exec("INSERT INTO many WITH RECURSIVE s(n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM s WHERE n < 2500) SELECT n FROM s")
    assert most_run_here(node, "INSERT INTO t VALUES ({0})".format)
    for sql in CHANGES[what]:
        (node if who == "itself" else other).exec(sql)
    node.exec("BEGIN")
    check_computed_by_pool(lambda: node.exec("INSERT INTO t VALUES (1)"))
    node.exec("ROLLBACK")
    support.end(other)


def test_large_values_go_by_the_pool(node, address):
    node.exec("CREATE TABLE t (a)")
    with Wire(address).open() as wire:
        id_word = wire.call(PREPARE, word(0) + text("INSERT INTO t VALUES (?)"), STMT)[:8]

        def insert(value):
            # One parameter, a text, in the tuple's first word; then the value.
            wire.call(EXEC, id_word + bytes([1, 3]) + bytes(6) + text(value), RESULT)

        assert repeated_by_pool(wire.execute, lambda _: insert("x" * 10)) < EACH / 3
        assert repeated_by_pool(wire.execute, lambda _: insert("x" * 100_000)) > EACH / 2


SCHEMA = """
CREATE TABLE plain (id INTEGER PRIMARY KEY, a, b TEXT)
CREATE TABLE uniq (k TEXT UNIQUE, n INTEGER CHECK (n <> 13), d DEFAULT (abs(-5)))
CREATE TABLE auto (id INTEGER PRIMARY KEY AUTOINCREMENT, a NOT NULL)
CREATE TABLE child (p INTEGER REFERENCES plain(id), q TEXT REFERENCES uniq(k))
CREATE TABLE late (p INTEGER REFERENCES plain(id) DEFERRABLE INITIALLY DEFERRED)
CREATE TABLE typed (a INT, b TEXT) STRICT
CREATE TABLE keyed (k PRIMARY KEY, v UNIQUE) WITHOUT ROWID
CREATE TABLE made (a, b AS (a + 1) STORED, c AS (a * 2))
CREATE INDEX made_c ON made (c)
CREATE INDEX made_some ON made (b) WHERE a > 10
CREATE TABLE back (k INTEGER UNIQUE ON CONFLICT ROLLBACK)
CREATE TABLE fired (a)
CREATE TABLE log (a)
CREATE TRIGGER fires AFTER INSERT ON fired BEGIN INSERT INTO log VALUES (new.a); END
CREATE TRIGGER ends BEFORE INSERT ON fired WHEN new.a = 7 BEGIN SELECT RAISE(ROLLBACK, 'seven'); END
CREATE VIRTUAL TABLE words USING fts5(x)
"""
TABLES = ["plain", "uniq", "auto", "child", "late", "typed", "keyed", "made", "back", "fired", "log", "words"]
STATEMENTS = [
    (30, "INSERT INTO plain VALUES ({}, {}, 'text {}')"), (10, "INSERT INTO plain(a) VALUES ({})"),
    (20, "INSERT INTO uniq(k, n) VALUES ('k{}', {})"), (10, "INSERT INTO auto(a) VALUES ({})"),
    (3, "INSERT INTO auto(a) VALUES (NULL)"), (10, "INSERT INTO child VALUES ({}, NULL)"),
    (10, "INSERT INTO child VALUES (NULL, 'k{}')"), (5, "INSERT INTO late VALUES ({})"), (10, "INSERT INTO typed VALUES ({}, 'x{}')"),
    (3, "INSERT INTO typed VALUES ('x{}', {})"), (10, "INSERT INTO keyed VALUES ({}, {})"),
    (5, "INSERT OR IGNORE INTO keyed VALUES ({}, {})"), (5, "INSERT OR REPLACE INTO keyed VALUES ({}, {})"),
    (3, "INSERT OR FAIL INTO keyed VALUES ({}, {}), ({}, {})"), (2, "INSERT OR ROLLBACK INTO keyed VALUES ({}, {})"),
    (10, "INSERT INTO made(a) VALUES ({})"), (2, "INSERT INTO back VALUES ({}{})"), (5, "INSERT INTO fired VALUES ({})"),
    (5, "INSERT INTO words VALUES ('word{} word{}')"), (5, "INSERT INTO log SELECT a FROM made WHERE a < {}"),
    (5, "UPDATE plain SET a = a + {} WHERE id = {}"), (5, "DELETE FROM plain WHERE id = {}"), (3, "DELETE FROM uniq WHERE k = 'k{}'"),
    (2, "UPDATE made SET a = a + 1 WHERE a = {}"), (15, "BEGIN"), (5, "BEGIN IMMEDIATE"), (15, "COMMIT"), (3, "ROLLBACK"),
    (3, "SAVEPOINT s"), (3, "RELEASE s"), (2, "ROLLBACK TO s"), (0.2, "CREATE INDEX IF NOT EXISTS plain_a ON plain (a)"),
    (0.2, "DROP INDEX IF EXISTS plain_a"), (0.2, "PRAGMA foreign_keys = OFF"), (0.2, "PRAGMA foreign_keys = ON"),
    (0.2, "CREATE TEMP TRIGGER IF NOT EXISTS once AFTER INSERT ON main.made WHEN new.a > 20 BEGIN DELETE FROM made WHERE a = 3; END"),
    (0.2, "DROP TRIGGER IF EXISTS once"), (1, "INSERT INTO nowhere VALUES ({})"),
]


def contents(wire):
    found = []
    for table in TABLES:
        wire.send(message(QUERY_SQL, word(0) + text(f"SELECT * FROM {table}")))
        found.append(wire.parts())
    return found


def answers(wire, statements, behind):
    """Of all of them, and now and then what the tables hold."""
    found = []
    for number, sql in enumerate(statements):
        found.append((sql, wire.request(EXEC_SQL, word(0) + text(sql + behind))))
        if number % 100 == 99:
            found.append((number, contents(wire)))
    return found


@pytest.mark.parametrize("seed", [0, pytest.param(1, marks=pytest.mark.long)])
def test_nobody_can_tell(node, address, seed):
    """Random statements on two databases, on one of them all by the pool: they give the same answers and the same rows."""
    choose = random.Random(chosen_seed(seed))
    weights, templates = zip(*STATEMENTS)
    statements = [template.format(*(choose.randrange(30) for _ in range(4)))
                  for template in choose.choices(templates, weights, k=1500)]
    statements = SCHEMA.strip().splitlines() + statements + ["ROLLBACK"]
    found = []
    # A statement with something behind it is not looked at.
    for name, behind in [("one", ""), ("other", ";--")]:
        with Wire(address).open(f"{name}.db") as wire:
            found.append(answers(wire, statements, behind))
    for one, other in zip(*found):
        assert one == other
