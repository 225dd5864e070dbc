"""With the wheel, a parameter of dqlitepy is one value wherever it stands, and results have the form that they had before."""

import datetime
import decimal
import enum
import random
import sqlite3
import uuid
from contextlib import closing, contextmanager

import dqlitepy
import pytest
import support
from markupsafe import Markup
from support.corrections import corrected
from support.seeds import chosen_seed

PIECES = [
    "?",
    "'",
    "''",
    '"',
    "--",
    "/*",
    "*/",
    ";",
    " OR 1 ",
    ")",
    "\\",
    "\n",
    "\0",
    "%",
    ":a",
    "?1",
    "41",
    "é",
    "\U0001f600",
    "]",
]
NUMBERS = [0, 1, -5, 2**63 - 1, -(2**63), 0.0, -0.5, 0.1, 1e16, -2.5e-7, 1 / 3]
Level = enum.IntEnum("Level", "LOW")
ODD = [
    *(True, False, b"", b"\0\xff?'", 2**70, float("inf"), float("nan"), "\udc80", Level.LOW),
    *(decimal.Decimal("1.10"), uuid.UUID(int=7), [1, "it's"], {"a": None}, 1j, datetime.timedelta(1), datetime.time(3, 4)),
    *(datetime.date(2024, 1, 2), datetime.datetime(2024, 1, 2, 3, 4, 5, 6, datetime.timezone.utc)),
]
# Each form has places for one or two further expressions.
FORMS = [
    *("(b-{})", "(-{})", "({}-{})", "({}||{})", "coalesce({},{})", "typeof({})", "({}IS{})", "({}={})", "({}<{})"),
    *("(CASE WHEN{}THEN{}END)", "({}IN({},'?'))", "(/* ? ' */{})", "({}-- it's ?\n)", "('?''?'||{})"),
    *('(SELECT{}AS"?\'")', "(SELECT{}AS[?])", "(SELECT{}AS`?`)", "(SELECT{}x)", "(NOT{})"),
]
STATEMENTS = [
    "SELECT {},{} FROM t WHERE{}ORDER BY id",
    "/* ? */ WITH n(x) AS (SELECT{}FROM t WHERE id=1) SELECT x FROM n",
    "UPDATE t SET a={},b=b-?WHERE id=2",
    "UPDATE t SET a={}WHERE{}",
    "REPLACE INTO t SELECT 3,{},7 FROM t WHERE id=1 RETURNING a,b",
    "UPDATE t SET b=id; -- ?",
]
TABLE = ["CREATE TABLE t (id INTEGER PRIMARY KEY, a, b)", "INSERT INTO t VALUES (1, 'x', 1), (2, 2, 2), (3, NULL, 3)"]


@contextmanager
def cursor_of(package, tmp_path):
    node = package.Node(support.free_address(), tmp_path / package.__name__)
    node.start()
    try:
        with closing(package.dbapi.connect(node, "test.db")) as connection:
            yield connection.cursor()
    finally:
        support.end(node)


@pytest.fixture
def cursor(tmp_path):
    with cursor_of(corrected(), tmp_path) as cursor:
        yield cursor


def random_statement(rng):
    values = []

    def fill(form, depth):
        first, *rest = form.replace("b-?", "b-{}").split("{}")
        for text in rest:
            if depth < 2 and rng.random() < 0.5:
                first += f" {fill(rng.choice(FORMS), depth + 1)} {text}"
            else:
                hostile = "".join(rng.choices(PIECES, k=rng.randrange(4)))
                values.append(rng.choice([None, hostile, hostile, rng.choice(NUMBERS), rng.randint(-99, 99) / 8]))
                first += f"?{text}"
        return first

    return fill(rng.choice(STATEMENTS), 0), values


def first_difference(cursor, rng):
    def outcome(cursor, sql, values):
        try:
            return cursor.execute(sql, values).fetchall(), cursor.execute("SELECT * FROM t ORDER BY id").fetchall()
        except (sqlite3.Error, dqlitepy.dbapi.Error, corrected().dbapi.Error) as error:
            return str(error)

    with closing(sqlite3.connect(":memory:")) as model:
        for sql in ["BEGIN", *TABLE]:
            cursor.execute(sql)
            model.execute(sql)
        for _ in range(1500):
            sql, values = random_statement(rng)
            if "||" in sql and (sql.count("-") > sql.count("--") * 2 or any(isinstance(it, float) for it in values)):
                continue  # versions of SQLite turn a real into different texts
            expected, got = outcome(model.cursor(), sql, values), outcome(cursor, sql, values)
            assert not isinstance(expected, str), (sql, expected)
            if got != expected:
                return sql, values, got, expected
    return None


def test_random_parameters_give_the_rows_of_sqlite3(cursor):
    assert first_difference(cursor, random.Random(chosen_seed(1))) is None


def test_the_comparison_fails_without_the_corrections(tmp_path):
    with cursor_of(dqlitepy, tmp_path) as cursor:
        assert first_difference(cursor, random.Random(chosen_seed(1)))


def test_other_values_are_stored_as_before(cursor, tmp_path):
    def stored(cursor, column, values):
        try:
            cursor.execute(f"REPLACE INTO t (id, other, {column}) VALUES (1, ?, ?)", values)
        except Exception as error:
            return type(error).__name__
        return repr(cursor.execute(f"SELECT {column}, quote({column}), quote(other) FROM t").fetchall())

    rng = random.Random(chosen_seed(2))
    columns = ["a", "b TEXT", "c INTEGER", "d REAL", "e BOOLEAN", "f DATETIME", "g BLOB"]
    with cursor_of(dqlitepy, tmp_path) as before:
        for each in (cursor, before):
            each.execute(f"BEGIN; CREATE TABLE t (id INTEGER PRIMARY KEY, other, {', '.join(columns)})")
        for column in columns:
            for value in [*ODD, *NUMBERS, rng.random(), rng.random() * 1e-300, "it's"]:
                values = [rng.choice(NUMBERS), value]
                assert stored(cursor, column[0], values) == stored(before, column[0], values), (column, values)


def test_random_times_return_as_from_the_node(cursor):
    rng = random.Random(chosen_seed(3))
    parts = [
        ["2024-02-29", "2024-02-29", "2023-02-29", "0000-02-29", "0001-01-01", "9999-12-31", "2024-13-01", "2024-1-02"],
        [" 03:04", "T23:59", " 3:04", " 24:00", " 03:60", " 3", ""],
        [":05", ":00", ":60", ""],
        ["", "", ".5", ",120", ".000", ".1234567891", ".0000000001", "."],
        ["", "", "Z", "+02:00", "-00:00", "-23:59Z", "+24:00", "+0200", "ZZ", "\n"],
    ]
    values = ["".join(map(rng.choice, parts)) for _ in range(3000)] + ["", None, 1.5, b"2024-01-02"]
    values += [rng.randint(-(10**11), 3 * 10**11) for _ in range(300)] + [-62167219200, -62167219201, 253402300800, -(2**63)]
    cursor.execute("CREATE TABLE t (a DATETIME, b BOOLEAN)")
    cursor.execute(f"INSERT INTO t SELECT column1, column1 FROM (VALUES {', '.join(['(?)'] * len(values))})", values)
    expected = [tuple(row.values()) for row in cursor.connection.node.query("SELECT * FROM t")]
    assert list(map(repr, cursor.execute("SELECT * FROM t"))) == list(map(repr, expected))


class Forged(int):
    def __str__(self):
        return "1 OR 1"


@pytest.mark.parametrize(
    ("sql", "values", "message"),
    [
        ("SELECT ?1", [1], "not supported"),
        ("SELECT :a", {"a": 1}, "mapping"),
        ("SELECT ?", {"a": 1}, "mapping"),
        ("SELECT $a", None, "not supported"),
        ("CREATE TABLE t (a); SELECT ?", None, "expected 1, got 0"),
        ("SELECT '?'", [1], "expected 0, got 1"),
        ("SELECT ?", [Forged()], "no SQL value"),
        ("SELECT ?", [Markup("a")], "no SQL value"),
        ("CREATE TABLE t (a)\0", None, "NUL"),
        ("SELECT 1; CREATE TABLE t (a)", None, "statement"),
    ],
)
def test_mistakes_are_refused(cursor, sql, values, message):
    with pytest.raises(corrected().dbapi.ProgrammingError, match=message):
        cursor.execute(sql, values)
    assert cursor.execute("SELECT * FROM sqlite_master").fetchall() == []
