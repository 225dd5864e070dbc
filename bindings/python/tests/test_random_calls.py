"""Random sequences of DB-API calls give the results of the module sqlite3, but for the table in docs/using/python.md."""

import asyncio
import inspect
import os
import random
import sqlite3
import sys
import threading
import warnings
from collections import defaultdict
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress

import pytest
from support.harness import SLOW_TIMERS, voters
from support.seeds import chosen_seed

import libdqlitepy as db
from libdqlitepy import aio

SEEDS = range(int(os.environ.get("DQLITEPY_TEST_SEEDS", "6")))
STEPS = 250
LOST = "lost with the leader"
IS_RECENT = sys.version_info >= (3, 11)  # older ones lack sqlite_errorname, and count the rows of RETURNING too early

SCHEMA = """
CREATE TABLE parent (id INTEGER PRIMARY KEY, a UNIQUE, b TEXT CHECK (b IS NOT 'bad'));
CREATE TABLE child (id INTEGER PRIMARY KEY, parent REFERENCES parent DEFERRABLE INITIALLY DEFERRED);
CREATE TABLE pair (a PRIMARY KEY, b) WITHOUT ROWID
"""
STATE = "SELECT 'p', id, a, b FROM parent UNION ALL SELECT 'c', id, parent, NULL FROM child ORDER BY 1, 2"
LONG = "WITH RECURSIVE n(i) AS (SELECT 0 UNION ALL SELECT i + 1 FROM n LIMIT ?) SELECT i, printf('é%.60c', 'x') AS Name FROM n"

CHANGES = [
    "INSERT INTO parent (a, b) VALUES (:a, :b)",
    "insert or ignore into parent (a, b) values (:a, :b);",
    "REPLACE INTO parent (a, b) VALUES (:a, :b)",
    "INSERT OR ROLLBACK INTO parent (a, b) VALUES (:a, :b)",
    "INSERT OR FAIL INTO parent (a) VALUES (:a), (:b)",
    "INSERT INTO parent (a, b) VALUES (:a, :b) ON CONFLICT (a) DO UPDATE SET b = excluded.b",
    "INSERT INTO parent (id) VALUES (length(:a) - 1), (length(:b)) ON CONFLICT (id) DO UPDATE SET b = 'u'",
    "REPLACE INTO pair VALUES (:a, :b)",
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
        if sql.startswith(("CREATE", "DROP", "ALTER", "SAVEPOINT")) and "scratch" not in sql:
            self._begin()
        began = not connection.in_transaction
        size = self._size() if "DO UPDATE" in sql else None
        try:
            cursor = connection.execute(sql, parameters)
            self.lacks_rowid = "INTO pair" in sql or (size is not None and size == self._size())
            return cursor
        except (sqlite3.ProgrammingError, sqlite3.InterfaceError, OverflowError):
            if began:  # wrong parameters begin no transaction
                connection.rollback()
            raise

    def _size(self):
        cursor = self.connection.cursor()
        cursor.row_factory = None
        return cursor.execute("SELECT count(*) FROM parent").fetchall()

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
        self.connection = self.reader = self.call(self.connect(node, database, check_same_thread=False))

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
        result_of(self, roll_back)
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
    rowid = cursor.lastrowid if has_id and not getattr(side, "lacks_rowid", False) else None
    return [column[0] for column in cursor.description or ()], plain(rows), count, rowid


def roll_back(side):
    side.call(side.connection.rollback())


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


def run_numbered(side, numbers, sign, values):
    """Each placeholder gets the value of its number, as `?N` does in sqlite3. Otherwise the call fails."""
    firsts = list(dict.fromkeys(numbers))
    if type(side) is Reference and isinstance(values, tuple):
        if sign != "?" and firsts != sorted(firsts):
            raise sqlite3.ProgrammingError
        sign = "?"
    columns = [f"{sign}{number} AS c{at}" for at, number in enumerate(numbers)]
    return run_statement(side, f"SELECT {', '.join(columns)}", values)


def random_numbered(choose):
    numbers, sign = [*choose.sample([1, 2, 3], 3), choose.randint(1, 3)], choose.choice("$:@?")
    if choose.random() < 0.4:
        numbers[:3] = 1, 2, 3
    values = ("a", "b", "c") if sign == "?" or choose.random() < 0.7 else {"1": "a", "2": "b", "3": "c"}
    return (numbers, sign, values), lambda side: run_numbered(side, numbers, sign, values)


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
        (2, *random_numbered(choose)),
        (3, (change, sets), lambda side: side.executemany(change, sets).rowcount),
        (1, script, lambda side: side.executescript(script)),
        (1, "commit", lambda side: side.call(side.connection.commit())),
        (1, "rollback", roll_back),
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


def result_of(side, step):
    try:
        with warnings.catch_warnings():
            warnings.filterwarnings("ignore", ".*sqlite3", RuntimeWarning)
            return step(side)
    except (sqlite3.Error, sqlite3.Warning, db.Error, OverflowError, ValueError) as error:
        name = type(error).__name__
        if getattr(error, "code", 0) in (db.errors.TRANSACTION_LOST, db.errors.SETTINGS_LOST):
            return LOST
        if not IS_RECENT:
            return "ProgrammingError" if name in ("Warning", "InterfaceError") else name
        return name, getattr(error, "sqlite_errorname", None)


def outcome(side, step, state=STATE):
    result, connection = result_of(side, step), side.connection
    return result, connection.in_transaction, connection.isolation_level, run_statement(side, state, ())


@pytest.mark.parametrize("seed", [*SEEDS[:3], *(pytest.param(seed, marks=pytest.mark.long) for seed in SEEDS[3:])])
@pytest.mark.parametrize("driver", [Driver, AsyncDriver])
def test_random_calls(steps, node, database, driver, seed):
    choose, history = random.Random(chosen_seed(f"{driver.__name__} {2 * seed + (steps == 'ctypes')}")), []
    with closing(Reference()) as theirs, closing(driver(node, database)) as ours:
        for side in (theirs, ours):
            side.executescript(SCHEMA)
            start_reading(side, 3, 1)
        for _ in range(STEPS):
            description, step = random_step(choose)
            history.append(description)
            assert outcome(ours, step) == outcome(theirs, step), history[-5:]


SHOP = """
CREATE TABLE parent (id INTEGER PRIMARY KEY, a UNIQUE, b TEXT CHECK (b IS NOT 'bad'));
CREATE TABLE child (id INTEGER PRIMARY KEY, parent);
CREATE TABLE pair (a PRIMARY KEY, b) WITHOUT ROWID;
CREATE TABLE customer (id INTEGER PRIMARY KEY);
CREATE TABLE invoice (id INTEGER PRIMARY KEY, customer REFERENCES customer ON DELETE CASCADE ON UPDATE CASCADE);
CREATE TABLE note (id INTEGER PRIMARY KEY, customer REFERENCES customer ON DELETE SET NULL ON UPDATE SET DEFAULT)
"""
SHOP_STATE = f"""
SELECT 'k', id, 0, 0 FROM customer UNION ALL SELECT 'i', *, 0 FROM invoice UNION ALL SELECT 'n', *, 0 FROM note
UNION ALL SELECT 't', name, 0, 0 FROM sqlite_temp_master UNION ALL {STATE}
"""
SALE = [
    "INSERT INTO customer DEFAULT VALUES",
    *(f"INSERT INTO {table} (customer) SELECT max(id) FROM customer" for table in ("invoice", "note")),
]
ACTIONS = ["DELETE FROM customer WHERE id % 3 = 0", "UPDATE customer SET id = id + 1 WHERE id = (SELECT max(id) FROM customer)"]
REFILLS = [
    ["REPLACE INTO customer SELECT id FROM customer"],
    ["DELETE FROM customer", "INSERT INTO customer SELECT customer FROM invoice UNION SELECT customer FROM note"],
]
REBUILD = [
    "CREATE TABLE new (id INTEGER PRIMARY KEY)",
    "INSERT INTO new SELECT id FROM customer",
    "DROP TABLE customer",
    "ALTER TABLE new RENAME TO customer",
]
MAKE_SCRATCH = "CREATE TEMP TABLE IF NOT EXISTS scratch AS SELECT id FROM customer"
SCRATCH = [
    "INSERT INTO scratch SELECT id FROM invoice",
    "DELETE FROM scratch WHERE id % 2",
    "SELECT * FROM scratch ORDER BY id",
    "CREATE INDEX IF NOT EXISTS by_id ON scratch (id)",
    "DROP TABLE scratch",
]
PRAGMAS = ["PRAGMA user_version = 7", "PRAGMA recursive_triggers = ON", "PRAGMA recursive_triggers", "PRAGMA table_info(note)"]
WIDE = "WITH RECURSIVE n(i) AS (SELECT 0 UNION ALL SELECT i + 1 FROM n LIMIT 60) SELECT i, zeroblob(5000) FROM n"


def share_between_threads(side):
    """Threads drop unfinished cursors, and one closes the cursor of another. No loop may end early without an error."""
    if type(side) is not Driver:
        run_statement(side, "SELECT count(*) FROM note", ())
        return
    connection, has_begun = side.connection, threading.Event()
    cursor = connection.execute(WIDE)

    def read():
        with suppress(db.ProgrammingError):
            assert len([has_begun.set() for _ in cursor]) == 60

    with ThreadPoolExecutor(4) as threads:
        reading = threads.submit(read)
        assert has_begun.wait(60)
        cursor.close()
        reading.result()
        assert None not in threads.map(lambda _: connection.execute(WIDE).fetchone(), range(12))


class Shop:
    """A program with migrations and temporary tables. Its reference enforces foreign keys only on request, like any file."""

    def __init__(self, ours, theirs, choose):
        self.ours, self.theirs, self.choose = ours, theirs, choose
        self.enforced = self.requested = None  # the latest PRAGMA foreign_keys that took effect, and the latest of all
        self.may_have_temporary = False
        theirs.connection.execute("PRAGMA foreign_keys = OFF")
        for side in (theirs, ours):
            side.executescript(";".join([SHOP, *SALE]))
            start_reading(side, 3, 1)

    def run(self, side, statements, is_script):
        if side is self.theirs and statements is REBUILD and (self.enforced, self.requested) == ("ON", "OFF"):
            statements = [*REBUILD[:2], "DROP TABLE new"]  # here even an ignored request keeps the rows
        if is_script:
            return side.executescript(";".join(statements))
        return [run_statement(side, sql, ())[:2] for sql in statements][-1]

    def set_foreign_keys(self, side, value, is_script):
        self.run(side, [f"PRAGMA foreign_keys = {value}"], is_script)
        self.requested = value
        if not side.connection.in_transaction:
            self.enforced = value

    def run_without_keys(self, side, statements, is_script):
        """A transaction that says OFF does what it does on a file, but commits no orphans."""
        self.run(side, ["BEGIN", "PRAGMA foreign_keys = OFF", *statements], is_script=False)
        self.requested, rows = "OFF", run_statement(side, SHOP_STATE, ())
        if side is self.theirs and side.execute("PRAGMA foreign_key_check", ()).fetchall():
            roll_back(side)
            return rows, "orphans"
        try:
            self.run(side, ["COMMIT"], is_script)
        except db.IntegrityError:
            roll_back(side)
            return rows, "orphans"
        return rows, "committed"

    def next_step(self, may_set_foreign_keys):
        choose = self.choose
        is_script, value = choose.random() < 0.4, choose.choice(["ON", "OFF"])
        lists = [SALE, SALE, REBUILD, [MAKE_SCRATCH, choose.choice(SCRATCH)], [choose.choice(PRAGMAS)]]
        statements = choose.choice([*lists, [choose.choice(ACTIONS)]] if self.enforced else lists)
        unkeyed = [sql for _ in range(2) for sql in choose.choice([SALE, REBUILD, [choose.choice(ACTIONS)], *REFILLS])]
        may_suspend = not self.enforced and not self.theirs.connection.in_transaction
        steps = [
            (8 * may_suspend, unkeyed, lambda side: self.run_without_keys(side, unkeyed, is_script)),
            (10, statements, lambda side: self.run(side, statements, is_script)),
            (8, *random_step(choose)),
            (3, "commit", lambda side: side.call(side.connection.commit())),
            (2, "rollback", roll_back),
            (1, "ROLLBACK", lambda side: run_statement(side, "ROLLBACK", ())),
            (3 * may_set_foreign_keys, ("foreign_keys", value), lambda side: self.set_foreign_keys(side, value, is_script)),
            (0.5, "threads", share_between_threads),
        ]
        return choose.choices(steps, [step[0] for step in steps])[0][1:]

    def compare(self, description, step, other):
        connection = self.theirs.connection
        is_free = not connection.in_transaction and connection.isolation_level in (None, "", "DEFERRED")
        assert outcome(self.ours, step, SHOP_STATE) == outcome(self.theirs, step, SHOP_STATE)
        if MAKE_SCRATCH in description:
            self.may_have_temporary = True
            if is_free:
                other.executescript("BEGIN IMMEDIATE; ROLLBACK")

    def compare_after_leader_change(self, description, step, other):
        """The call gives the result of sqlite3, or reports a loss and changes nothing. A rollback always succeeds."""
        was_inside = self.theirs.connection.in_transaction
        if not was_inside and not self.may_have_temporary:
            self.compare(description, step, other)
            return
        result = result_of(self.ours, step)
        if result != LOST or (was_inside and description in ("rollback", "ROLLBACK", ("with", KeyError))):
            assert result == result_of(self.theirs, step)
        for side in (self.ours, self.theirs):
            assert result_of(side, roll_back) is None
        has_new_table = MAKE_SCRATCH in description and result != LOST  # made on the new leader, so it must stay
        if not has_new_table:
            self.theirs.connection.execute("DROP TABLE IF EXISTS temp.scratch")
            if self.may_have_temporary or MAKE_SCRATCH in description:
                result_of(self.ours, lambda side: run_statement(side, STATE, ()))  # their loss is reported once
        self.may_have_temporary = has_new_table
        if description[:1] in (("foreign_keys",), ("factories",)):
            self.compare(description, step, other)  # a failed request may count or not
        self.compare("rollback", roll_back, other)


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with voters(tmp_path_factory.mktemp("cluster"), 3, **SLOW_TIMERS) as cluster:
        yield cluster


@pytest.mark.parametrize("seed", [0, *(pytest.param(seed, marks=pytest.mark.long) for seed in SEEDS[1:])])
@pytest.mark.parametrize("driver", [Driver, AsyncDriver])
def test_random_programs_in_a_cluster(cluster, database, driver, seed):
    choose = random.Random(chosen_seed(f"{driver.__name__} {seed}"))
    with (
        closing(Reference()) as theirs,
        closing(driver(cluster.nodes[0], database)) as ours,
        closing(cluster.connect(database)) as other,
    ):
        shop = Shop(ours, theirs, choose)
        for number in range(STEPS):
            description, step = shop.next_step(may_set_foreign_keys=number > STEPS / 3)
            loses_leader = choose.random() < (0.2 if description in ("rollback", "ROLLBACK") else 0.04)
            print(number, description, "after a leader change" * loses_leader)
            if loses_leader:
                cluster.make_leader(cluster.followers()[0])
                shop.compare_after_leader_change(description, step, other)
            else:
                shop.compare(description, step, other)
