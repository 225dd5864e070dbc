"""Random sequences of DB-API calls give the results of the module sqlite3, but for the table in docs/using/python.md."""

import asyncio
import inspect
import os
import random
import sqlite3
import sys
from collections import defaultdict
from contextlib import closing

import pytest

import libdqlitepy as db
from libdqlitepy import aio

SEEDS = range(int(os.environ.get("DQLITEPY_TEST_SEEDS", "6")))
STEPS = 250
IS_RECENT = sys.version_info >= (3, 11)  # older ones lack sqlite_errorname, and count the rows of RETURNING too early

SCHEMA = """
CREATE TABLE parent (id INTEGER PRIMARY KEY, a UNIQUE, b TEXT CHECK (b IS NOT 'bad'));
CREATE TABLE child (id INTEGER PRIMARY KEY, parent REFERENCES parent DEFERRABLE INITIALLY DEFERRED)
"""
STATE = "SELECT 'p', id, a, b FROM parent UNION ALL SELECT 'c', id, parent, NULL FROM child ORDER BY 1, 2"
LONG = "WITH RECURSIVE n(i) AS (SELECT 0 UNION ALL SELECT i + 1 FROM n LIMIT ?) SELECT i, printf('é%.60c', 'x') AS Name FROM n"

CHANGES = [
    "INSERT INTO parent (a, b) VALUES (:a, :b)",
    "insert or ignore into parent (a, b) values (:a, :b);",
    "REPLACE INTO parent (a, b) VALUES (:a, :b)",
    "INSERT OR ROLLBACK INTO parent (a, b) VALUES (:a, :b)",
    "INSERT OR FAIL INTO parent (a) VALUES (:a), (:b)",
    "/* a comment */ UPDATE parent SET b = :b WHERE a >= :a -- another",
    "DELETE FROM parent WHERE a = :a OR b = :b",
    "INSERT INTO child (parent) VALUES (coalesce(:a, :b))",
    "DELETE FROM child WHERE parent IS NOT :a OR :b",
]
OTHERS = [
    "INSERT INTO parent (a, b) VALUES (:a, :b) RETURNING id, b",
    "UPDATE child SET parent = :a WHERE id > :b RETURNING id",
    "UPDATE parent SET b = :returning WHERE a = :a",
    "SELECT :a AS a, :b AS A, typeof(:a), typeof(:b)",
    "SELECT * FROM parent WHERE a > :a OR b = :b ORDER BY id",
    "SELECT abs(-9223372036854775807 - 1), :a, :b",
    "SELECT :a; SELECT :b",
]
PLAIN = [
    *("BEGIN", "BEGIN IMMEDIATE", "COMMIT", "END", "ROLLBACK", "SAVEPOINT s", "RELEASE s", "ROLLBACK TO s"),
    *(
        "CREATE TABLE IF NOT EXISTS extra (a)",
        "DROP TABLE IF EXISTS extra",
        "SELECT * FROM extra",
        "PRAGMA user_version",
        "SELEC",
        "",
        "-- nothing",
    ),
]


class Number(int):
    pass


class Text(str):
    __slots__ = ()


for module in (sqlite3, db):
    module.register_adapter(Number, lambda number: number + 1)
    module.register_adapter(Text, str.upper)

VALUES = [None, 1, 2, 3, 4, True, 2.5, float("nan"), "", "bad", "é", b"", bytearray(b"\0"), Number(1), Text("t"), 2**63, {1}]


class Reference:
    """A connection of sqlite3 with the differences that the manual lists."""

    def __init__(self):
        self.connection = sqlite3.connect(":memory:")
        self.connection.execute("PRAGMA foreign_keys = ON")
        self.reader = sqlite3.connect(":memory:")  # for unfinished results, which nothing else may disturb

    def call(self, result):
        return result

    def execute(self, sql, parameters):
        connection = self.connection
        if sql.startswith(("CREATE", "DROP", "SAVEPOINT")):
            self._begin()
        began = not connection.in_transaction
        try:
            return connection.execute(sql, parameters)
        except (sqlite3.ProgrammingError, sqlite3.InterfaceError, OverflowError):
            if began:  # wrong parameters begin no transaction
                connection.rollback()
            raise

    def _begin(self):
        if self.connection.isolation_level is not None and not self.connection.in_transaction:
            self.connection.execute("BEGIN")

    def executemany(self, sql, sets):
        """Applies all sets or none."""
        for parameters in sets:
            self.connection.execute("SELECT :a, :b", parameters).fetchall()
        self._begin()
        connection, is_alone = self.connection, not self.connection.in_transaction
        connection.execute("SAVEPOINT batch")
        try:
            cursor = connection.executemany(sql, sets)
            connection.execute("RELEASE batch")
        except sqlite3.Error:
            if is_alone:
                connection.rollback()
            elif connection.in_transaction:
                connection.execute("ROLLBACK TO batch")
                connection.execute("RELEASE batch")
            raise
        return cursor

    def executescript(self, script):
        """Does not commit an open transaction."""
        if not self.connection.in_transaction:
            self.connection.executescript(script)
            return
        for sql in script.split(";"):
            self.connection.execute(sql)

    def leave(self, kind):
        try:
            self.connection.__exit__(kind, kind and kind(), None)
        except sqlite3.Error:
            self.connection.rollback()  # as Python does from 3.11 on
            raise

    def close(self):
        self.connection.close()
        self.reader.close()


class Driver:
    def __init__(self, node, database):
        self.connection = self.reader = self.call(self.connect(node, database))

    connect = staticmethod(db.connect)

    def call(self, result):
        return result

    def execute(self, sql, parameters):
        return self.call(self.connection.execute(sql, parameters))

    def executemany(self, sql, sets):
        return self.call(self.connection.executemany(sql, iter(sets)))

    def executescript(self, script):
        self.call(self.connection.executescript(script))

    def leave(self, kind):
        self.connection.__exit__(kind, None, None)

    def close(self):
        self.call(self.connection.close())


class AsyncDriver(Driver):
    """Makes each call in an event loop of its own."""

    connect = staticmethod(aio.connect)

    def call(self, result):
        async def wait():
            return await result

        return asyncio.run(wait()) if inspect.isawaitable(result) else result

    def leave(self, kind):
        self.call(self.connection.__aexit__(kind, None, None))


def plain(rows):
    """Rows in a form that can be compared, with the types of their values."""
    if isinstance(rows, sqlite3.Row | db.Row):
        return rows.keys(), plain(tuple(rows)), [plain(rows[name.swapcase()]) for name in dict(rows)], plain(rows[:1])
    if isinstance(rows, list | tuple):
        return type(rows), [plain(each) for each in rows]
    return type(rows), rows


def run_statement(side, sql, parameters):
    cursor = side.execute(sql, parameters)
    rows = side.call(cursor.fetchall()) if cursor.description else None
    has_id = sql.upper().startswith(("INSERT", "REPLACE")) and cursor.rowcount > 0 and "RETURNING" not in sql
    count = cursor.rowcount if IS_RECENT or "RETURNING" not in sql else None
    return [column[0] for column in cursor.description or ()], plain(rows), count, has_id and cursor.lastrowid


def set_factories(side, rows, text):
    for connection in (side.connection, side.reader):
        connection.row_factory, connection.text_factory = rows, text
    if not IS_RECENT:  # the sqlite3 of Python 3.10 has already converted the next row, with the old text_factory
        start_reading(side, 5, 1)


def set_level(side, level):
    if level is None and type(side) is not Driver:  # if this commit fails, the level stays
        side.call(side.connection.commit())
    if level and type(side) is Reference and not IS_RECENT:  # the sqlite3 of Python 3.10 keeps the caller's spelling
        level = level.upper()
    side.connection.isolation_level = level


def start_reading(side, count, size):
    side.cursor = side.call(side.reader.execute(LONG, [count]))
    side.cursor.arraysize = size


def random_parameters(choose):
    values = [choose.choice(VALUES[:-2] if choose.random() < 0.9 else VALUES) for _ in range(2)]
    named = {"a": values[0], "b": values[1], "returning": 1}
    return choose.choices([named, defaultdict(int, a=values[0]), {"a": 1}], [20, 2, 1])[0]


def random_step(choose):
    """A description, and a function that makes the call on one side."""
    sql, change, parameters = choose.choice(CHANGES + OTHERS), choose.choice(CHANGES), random_parameters(choose)
    word, sets = choose.choice(PLAIN), [random_parameters(choose) for _ in range(choose.randrange(4))]
    script = f"DELETE FROM child; INSERT INTO parent (a) VALUES ({choose.randrange(5)}); UPDATE parent SET b = 's'"
    level, kind = choose.choice([None, "", "deferred", "IMMEDIATE", "EXCLUSIVE", "never"]), choose.choice([None, KeyError])
    rows = choose.choice([None, None, sqlite3.Row, lambda _, row: row[0], lambda cursor, row: (len(cursor.description), row)])
    text = choose.choice([str, str, bytes, bytearray, lambda data: data.decode("latin-1")])
    count, size = choose.choice([0, 1, 5, 1500]), choose.choice([1, 2, 700])
    steps = [
        (12, (sql, parameters), lambda side: run_statement(side, sql, parameters)),
        (5, word, lambda side: run_statement(side, word, ())),
        (3, (change, sets), lambda side: side.executemany(change, sets).rowcount),
        (1, script, lambda side: side.executescript(script)),
        (1, "commit", lambda side: side.call(side.connection.commit())),
        (1, "rollback", lambda side: side.call(side.connection.rollback())),
        (2, ("with", kind), lambda side: side.leave(kind)),
        (1, ("level", level), lambda side: set_level(side, level)),
        (1, ("factories", rows, text), lambda side: set_factories(side, rows, text)),
        (1, ("read", count), lambda side: start_reading(side, count, size)),
        (1, "fetchone", lambda side: plain(side.call(side.cursor.fetchone()))),
        (1, "fetchmany", lambda side: plain(side.call(side.cursor.fetchmany()))),
        (1, ("fetchmany", size), lambda side: plain(side.call(side.cursor.fetchmany(size)))),
        (0.3, "fetchall", lambda side: plain(side.call(side.cursor.fetchall()))),
        (0.1, "close", lambda side: side.call(side.cursor.close())),
    ]
    return choose.choices(steps, [step[0] for step in steps])[0][1:]


def outcome(side, step):
    try:
        result = step(side)
    except (sqlite3.Error, sqlite3.Warning, db.Error, OverflowError, ValueError) as error:
        name = type(error).__name__
        result = (name, getattr(error, "sqlite_errorname", None))
        if not IS_RECENT:
            result = "ProgrammingError" if name in ("Warning", "InterfaceError") else name
    connection = side.connection
    return result, connection.in_transaction, connection.isolation_level, run_statement(side, STATE, ())


@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.parametrize("driver", [Driver, AsyncDriver])
def test_random_calls(node, database, driver, seed):
    choose, history = random.Random(f"{driver.__name__} {seed}"), []
    with closing(Reference()) as theirs, closing(driver(node, database)) as ours:
        for side in (theirs, ours):
            side.executescript(SCHEMA)
            start_reading(side, 3, 1)
        for _ in range(STEPS):
            description, step = random_step(choose)
            history.append(description)
            assert outcome(ours, step) == outcome(theirs, step), history[-5:]
