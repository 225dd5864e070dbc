"""The operator REGEXP."""

import random
import re

import pytest
from support.seeds import chosen_seed

import libdqlitepy as db


def test_results_are_those_of_the_module_re(connection):
    choose = random.Random(chosen_seed(36))
    parts = ["a", "b", "é", "É", ".", r"\w", r"\d", r"\s", "[a-b]", "[^a]", "(a|bé)", "(ab)"]
    cases = []
    for _ in range(150):
        pieces = [choose.choice(parts) + choose.choice(["", "", "*", "+", "?", "{2}"]) for _ in range(choose.randint(1, 3))]
        pattern = choose.choice(["", "^", r"\b", "(?i)"]) + "".join(pieces) + choose.choice(["", "$", r"\b"])
        cases += [(pattern, "".join(choose.choices("aabé 1É", k=choose.randrange(7)))) for _ in range(6)]
    for pattern, text in cases:
        found = connection.execute("SELECT ? REGEXP ?", [text, pattern]).fetchone()
        assert found == (re.search(pattern, text) is not None,), (pattern, text)


def test_values_of_other_types(connection):
    row = connection.execute("SELECT NULL REGEXP 'a', 'a' REGEXP NULL, 12 REGEXP '^12$', x'ff0061' REGEXP 'a$', '' REGEXP ''")
    assert row.fetchone() == (None, None, 1, 1, 1)


def test_writes_scripts_and_the_handle_of_a_node(node, database, connection):
    connection.load_script("CREATE TABLE t (a); INSERT INTO t VALUES ('a1'), ('b'); DELETE FROM t WHERE a NOT REGEXP '[0-9]'")
    node.open_db(database)
    for _ in range(100):  # statements that were quick move to the event loop
        assert node.exec("INSERT INTO t SELECT 'b' WHERE 'a' REGEXP 'a'")[1] == 1
        assert node.query("SELECT a FROM t WHERE rowid = 1 AND a REGEXP '^a'") == [{"a": "a1"}]
    assert node.query("SELECT count(*) AS n FROM t") == [{"n": 101}]


@pytest.mark.parametrize(
    ("pattern", "reason"),
    [
        ("(a", "unclosed group"),
        (r"(a)\1", "backreferences"),
        ("(?=a)", "look-around"),
        ("a" * 10_001, "more than 10000 bytes"),
        ("((a{1000}){1000}){1000}", "more than 10 MiB"),
        ("(" * 1000 + ")" * 1000, "nested"),
        (b"\xff", "not UTF-8"),
    ],
    ids=lambda value: repr(value[:20]),
)
def test_wrong_patterns_are_refused(connection, pattern, reason):
    with pytest.raises(db.OperationalError, match=f"REGEXP: .*{reason}"):
        connection.execute("SELECT 'a' REGEXP ?", [pattern])


def test_nested_repetitions_do_not_take_exponential_time(connection):
    for pattern, text in [("^(a+)+$", "a" * 200_000 + "!"), (r"\b(é+)+x", "é" * 50_000)]:
        assert connection.execute("SELECT ? REGEXP ?", [text, pattern]).fetchone() == (0,)


@pytest.mark.parametrize("pattern", ["a[ab]{9000}c", r"\bé[ab]*a[ab]{9000}c"])
def test_a_long_search_ends_with_its_call(node, database, connection, pattern):
    connection.executescript("CREATE TABLE t (a)")
    text = "é" + "".join(random.Random(chosen_seed(1)).choices("ab", k=100_000)) * 20  # takes minutes
    slow, insert = db.connect(node, database, autocommit=True), "INSERT INTO t SELECT ? REGEXP ?"
    # The short limit is for the search alone: on a busy machine it could also end connecting or preparing.
    slow._statements.keep(slow._prepare(insert))
    assert db._lib.dqlitepy_session_set_timeout(slow._session, 2000) == 0
    with pytest.raises(db.OutcomeUnknownError):
        slow.execute(insert, [text, pattern])
    connection.execute("INSERT INTO t VALUES (1)")  # fails if the search still holds the write lock


@pytest.mark.parametrize("was_used", [False, True])
@pytest.mark.parametrize(
    "sql",
    [
        "CREATE TABLE u (a CHECK (a REGEXP 'a'))",
        "CREATE TABLE u (a, b AS (a REGEXP 'a'))",
        "CREATE INDEX i ON t (regexp('a', a))",
        "CREATE INDEX i ON t (a) WHERE a REGEXP 'a'",
        "ALTER TABLE t ADD COLUMN b CHECK (b REGEXP 'a')",
        "ALTER TABLE t ADD COLUMN b AS (a REGEXP 'a')",
        "CREATE TABLE u (a DEFAULT ('a' REGEXP 'a')); INSERT INTO u DEFAULT VALUES",
        "CREATE VIEW v AS SELECT a REGEXP 'a' FROM t; SELECT * FROM v",
        "CREATE TRIGGER g AFTER INSERT ON t WHEN new.a REGEXP 'a' BEGIN SELECT 1; END; INSERT INTO t VALUES (1)",
    ],
)
def test_it_is_refused_in_schemas(connection, sql, was_used):
    connection.executescript("CREATE TABLE t (a); CREATE TABLE regexp (regexp)")
    if was_used:
        connection.execute("SELECT 'a' REGEXP 'a'")
    with pytest.raises(db.OperationalError, match=r"(?i)regexp|non-deterministic"):
        connection.executescript(sql)
    assert connection.execute("SELECT * FROM t WHERE a REGEXP 'a'").fetchall() == []


def test_a_schema_from_elsewhere_that_uses_it_stays_readable(node, database, connection):
    connection.executescript("CREATE TABLE t (a); INSERT INTO t VALUES ('a'); SELECT 'a' REGEXP 'a'")
    db.connect(node, database).executescript(
        """PRAGMA writable_schema = ON;
        UPDATE sqlite_schema SET sql = 'CREATE TABLE t (a CHECK (a REGEXP ''a''))';
        CREATE TABLE other (a)"""
    )
    for each in (db.connect(node, database), connection):
        assert each.execute("SELECT count(*) FROM other").fetchall() == [(0,)]
        assert each.execute("SELECT a FROM t WHERE a REGEXP 'a'").fetchall() == [("a",)]
