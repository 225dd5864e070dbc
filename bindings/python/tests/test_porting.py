"""A difference from sqlite3 that can cost data without an error gives a warning."""

import asyncio
import sqlite3
import warnings
from contextlib import closing, contextmanager

import pytest
from support import run_python
from support.tools import RECIPES

import libdqlitepy as db
from libdqlitepy import aio

INSERT = "INSERT INTO t VALUES (1)"
# Texts that end with a semicolon are scripts.
PROGRAMS = [
    ["SAVEPOINT a", INSERT, 'RELEASE SAVEPOINT "A"'],
    ["SAVEPOINT a", "SAVEPOINT b", INSERT, "RELEASE b"],
    ["SAVEPOINT a", "RELEASE a"],
    [INSERT, "SAVEPOINT a", INSERT, "RELEASE a"],
    [INSERT],
    [INSERT, "SELECT 1;"],
    [f"{INSERT};", INSERT],
    ["BEGIN", f"{INSERT};"],
    ["CREATE TABLE IF NOT EXISTS t (a)", f"{INSERT};"],
    ["CREATE TABLE IF NOT EXISTS new (a)"],
    ["CREATE TABLE new (a)", INSERT],
    ["CREATE TABLE new (a)", INSERT, "COMMIT"],
    ["ALTER TABLE t ADD b"],
    ["CREATE TABLE copy AS SELECT 1"],
    ["CREATE UNIQUE INDEX i ON t (a)", INSERT],
    ["CREATE UNIQUE INDEX i ON t (a)", INSERT, "COMMIT", "DELETE FROM t"],
    [INSERT, "CREATE UNIQUE INDEX i ON t (a)"],
    ["WITH n AS (SELECT 1) INSERT INTO t SELECT * FROM n"],
]
STATE = "SELECT a FROM t UNION ALL SELECT sql FROM sqlite_master"


@pytest.fixture(autouse=True)
def table(connection):
    connection.executescript("CREATE TABLE t (a)")


def run(connection, program):
    return [(connection.executescript if sql.endswith(";") else connection.execute)(sql) for sql in program]


@contextmanager
def warns_if(condition):
    with warnings.catch_warnings(record=True) as caught:
        warnings.simplefilter("always")
        yield
    assert ["sqlite3" in str(each.message) for each in caught if each.category is not ResourceWarning] == [True] * condition()


@pytest.mark.parametrize("ending", ["close", "drop", "asyncio"])
@pytest.mark.parametrize("program", PROGRAMS, ids=" ".join)
def test_a_warning_comes_exactly_if_sqlite3_keeps_more(node, database, connection, program, ending):
    with closing(sqlite3.connect(":memory:")) as theirs:
        run(theirs, ["CREATE TABLE t (a)", *program])
        theirs.rollback()
        kept = theirs.execute(STATE).fetchall()

    async def main():
        async with aio.connect(node, database) as ours:
            for call in run(ours, program):
                await call

    with warns_if(lambda: connection.execute(STATE).fetchall() != kept):
        if ending == "asyncio":
            asyncio.run(main())
        elif ending == "drop":
            run(db.connect(node, database), program)
        else:
            with closing(db.connect(node, database)) as ours:
                run(ours, program)


def test_a_worker_that_keeps_the_lock_and_those_that_it_locks_out(node, database):
    async def start(sql):
        async with aio.connect(node, database, busy_timeout=0) as worker:
            await worker.execute(sql)

    create, first = "CREATE TABLE IF NOT EXISTS t (a)", db.connect(node, database)
    first.execute(create)
    for execute in (db.connect(node, database, busy_timeout=0).execute, lambda sql: asyncio.run(start(sql))):
        with warns_if(lambda: True), pytest.raises(db.OperationalError, match="locked"):
            execute(create)
        with warns_if(lambda: False), pytest.raises(db.OperationalError, match="locked"):
            execute(INSERT)
    with warns_if(lambda: True):
        first.close()


def test_the_warning_is_printed_at_exit(node):
    code = "import sys, libdqlitepy; c = libdqlitepy.connect(addresses=sys.argv[1]); c.execute('CREATE TABLE t AS SELECT 1')"
    assert "PortingWarning: a transaction was rolled back" in run_python(code, node.address)[2]


@pytest.mark.parametrize("is_intended", [False, True])
@pytest.mark.parametrize(
    "program", [PROGRAMS[0], [INSERT, f"{INSERT};"], ["CREATE TABLE new (a)", INSERT], ["ALTER TABLE t ADD b"]]
)
def test_a_rollback_undoes_what_sqlite3_has_committed(connection, program, is_intended):
    if is_intended:
        connection.begin()
    run(connection, program)
    with warns_if(lambda: not is_intended):
        connection.rollback()


def test_a_missing_lastrowid(connection):
    assert connection.execute("INSERT INTO t SELECT 1 WHERE 0").lastrowid is None
    with warns_if(lambda: True):
        assert connection.execute(f"{INSERT} RETURNING a").lastrowid is None


@pytest.mark.parametrize("end", ["", ";"])
@pytest.mark.parametrize("first", ["SELECT 1", "CREATE TABLE IF NOT EXISTS t (a)"])
def test_a_deletion_after_an_ignored_pragma(connection, first, end):
    with warns_if(lambda: False):
        run(connection, [first, f"PRAGMA foreign_keys=OFF{end}", INSERT, f"DELETE FROM t{end}", "COMMIT", INSERT])
    with warns_if(lambda: "CREATE" in first):
        run(connection, [f"DELETE FROM t{end}", "COMMIT"])


@pytest.mark.parametrize("end", ["", ";"])
@pytest.mark.parametrize("before", ["OFF", "ON"])
def test_a_change_after_foreign_keys_have_stayed_off(connection, before, end):
    run(connection, [f"PRAGMA foreign_keys={before}", "CREATE INDEX i ON t (a)", f"PRAGMA foreign_keys=ON{end}", "COMMIT"])
    with warns_if(lambda: before == "OFF"):
        run(connection, [INSERT + end, INSERT])


@pytest.mark.parametrize("options", [{}, {"autocommit": False}])
def test_a_drop_after_a_pragma_that_sqlite3_would_ignore(node, database, options):
    with closing(db.connect(node, database, **options)) as connection:
        run(connection, ["PRAGMA foreign_keys=ON", INSERT])
        with warns_if(lambda: bool(options)):
            connection.execute("DROP TABLE t")


def test_a_warning_about_the_past_is_never_raised(node, database):
    connection = db.connect(node, database, autocommit=True)
    with warnings.catch_warnings(record=True) as shown:
        warnings.simplefilter("error", db.PortingWarning)
        assert connection.execute(f"{INSERT} RETURNING a").lastrowid is None
        for end in (connection.rollback, connection.close):
            run(connection, ["BEGIN", f"{INSERT};"])
            end()
    assert [each.filename for each in shown if each.category is db.PortingWarning] == [__file__] * 3


PANDAS = """
import sys, warnings
sys.path.append(sys.argv[3])
import libdqlitepy, pandas, sqlalchemy
warnings.filterwarnings("ignore", "pandas only supports")
address, database = sys.argv[1:3]
engine = sqlalchemy.create_engine(f"libdqlitepy://{address}/{database}")
for table, target in (("a", libdqlitepy.connect(addresses=address, database=database)), ("b", engine)):
    for name in ("Bob", "Eve"):  # after the first time the key is not unique
        pandas.DataFrame({"id": [1], "name": [name]}).to_sql(table, target, if_exists="replace", index=False)
"""


@pytest.mark.long
@pytest.mark.needs(RECIPES / "pandas")
def test_pandas_replaces_a_table_and_keeps_its_children(node, database, connection):
    for table in "ab":
        connection.executescript(f"""
            CREATE TABLE {table} (id INTEGER PRIMARY KEY, name); INSERT INTO {table} VALUES (1, 'Ada');
            CREATE TABLE of_{table} (id REFERENCES {table} (id) ON DELETE CASCADE); INSERT INTO of_{table} VALUES (1)""")
    assert run_python(PANDAS, node.address, database, RECIPES / "pandas") == (0, "", "")
    assert connection.execute("SELECT * FROM a, of_a UNION ALL SELECT * FROM b, of_b").fetchall() == [(1, "Eve", 1)] * 2
