"""Descriptions of columns, converters, and the names of codes."""

import asyncio
import datetime
import marshal
import pickle
import re
import sqlite3
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from types import SimpleNamespace

import pytest
from support import ROOT

import libdqlitepy as db
from libdqlitepy import _columns, aio

SCHEMA = """
CREATE TABLE t (id INTEGER PRIMARY KEY, price MONEY(10, 2), place point of sale, plain, day DATE);
CREATE VIEW v AS SELECT price AS cost FROM t;
INSERT INTO t VALUES (1, 1.5, 'x', 'y', '2024-02-29'), (2, NULL, x'00ff', 3, NULL), (3, 7, '', NULL, 5);
"""
MANY = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 3000) SELECT price, i FROM t, n ORDER BY id, i"


@pytest.fixture
def converters(monkeypatch):
    for name in ("MONEY", "POINT", "DATE"):
        monkeypatch.setitem(sqlite3.converters, name, lambda value, name=name: (name, value))
        db.register_converter(name.lower(), sqlite3.converters[name])
    yield
    _columns.converters.clear()


def test_a_statement_is_described_without_running(connection):
    connection.executescript(SCHEMA)
    assert connection.describe("SELECT cost, plain AS p, ? + 1 AS e FROM v, t WHERE p REGEXP 'a'") == (
        [("cost", "MONEY(10, 2)", "t", "price"), ("p", None, "t", "plain"), ("e", None, None, None)],
        True,
    )
    deletion = connection.describe("DELETE FROM t RETURNING id")
    assert (deletion.columns[0].name, deletion.read_only) == ("id", False)
    assert connection.describe("DROP TABLE t") == connection.describe("BEGIN") == ([], False)
    assert connection.execute("SELECT count(*) FROM t").fetchall() == [(3,)]
    assert connection.describe("PRAGMA writable_schema = RESET").columns == []
    with pytest.raises(db.OperationalError, match="only serves"):
        connection.execute("SELECT dqlitepy_describe('PRAGMA writable_schema = RESET') FROM t")
    wide = "SELECT " + ", ".join(f"price AS {'c' * 50}{number}" for number in range(1500)) + " FROM t"
    assert [column.origin for column in connection.describe(wide).columns] == ["price"] * 1500


def test_descriptions_follow_the_schema(node, database, connection, converters):
    typed = db.connect(node, database, detect_types=db.PARSE_DECLTYPES)
    for name in ("MONEY", "POINT"):
        connection.executescript(f"DROP TABLE IF EXISTS t; CREATE TABLE t (a {name}); INSERT INTO t VALUES (1)")
        for _ in range(5):
            assert typed.describe("SELECT * FROM t").columns == [("a", name, "t", "a")]
            assert typed.execute("SELECT * FROM t").fetchall() == [((name, b"1"),)]
    connection.executescript("DROP TABLE t")
    with pytest.raises(db.OperationalError, match="no such table: t"):
        typed.describe("SELECT * FROM t")


def test_a_repeated_query_follows_the_converters(steps, node, database, converters):
    typed = db.connect(node, database, detect_types=db.PARSE_DECLTYPES)
    typed.executescript("CREATE TABLE t (a LATER); INSERT INTO t VALUES (1)")
    assert typed.execute("SELECT * FROM t").fetchall() == [(1,)]
    for converter, value in ((bytes, b"1"), (float, 1.0)):
        db.register_converter("LATER", converter)
        assert [(type(it), it) for (it,) in typed.execute("SELECT * FROM t")] == [(type(value), value)]


def test_a_row_finds_its_columns_as_in_sqlite3(connection):
    def values(connection, factory, copy):
        connection.row_factory = factory
        row = copy(connection.execute('SELECT 1 AS Ab, 2 AS aB, 3 AS "É", 4 AS "é", 5 AS k').fetchone())
        for missing in ("\N{KELVIN SIGN}", "c"):
            with pytest.raises(IndexError):
                row[missing]
        return [row[key] for key in ("Ab", "aB", "AB", "ab", "É", "é", "K", -1)], dict(row)

    with closing(sqlite3.connect(":memory:")) as theirs:
        expected = values(theirs, sqlite3.Row, lambda it: it)
    assert values(connection, db.Row, lambda it: it) == expected
    assert values(connection, db.Row, lambda it: pickle.loads(pickle.dumps(it))) == expected


@pytest.mark.parametrize("read_mode", ["leader", "bounded:1000"])
@pytest.mark.parametrize("detect_types", [db.PARSE_DECLTYPES, db.PARSE_COLNAMES, db.PARSE_DECLTYPES | db.PARSE_COLNAMES])
def test_converters_work_as_in_sqlite3(node, database, converters, detect_types, read_mode):
    queries = ["SELECT * FROM t", "SELECT * FROM v", 'SELECT price "a [point]", price "b [other]", +price FROM t', MANY]

    def results(connection):
        with closing(connection):
            connection.executescript(SCHEMA)
            connection.text_factory = bytes
            return [cursor.fetchall() for cursor in [connection.execute(query) for query in queries]]

    ours = db.connect(node, database, detect_types=detect_types, read_mode=read_mode)
    assert results(ours) == results(sqlite3.connect(":memory:", detect_types=detect_types))


def test_asyncio_and_times_beside_converters(node, database, converters):
    async def main():
        async with aio.connect(node, database, detect_types=db.PARSE_DECLTYPES) as connection:
            await connection.executescript("CREATE TABLE t (a MONEY, b TIMESTAMP); INSERT INTO t VALUES (1, '2024-02-29')")
            assert await connection.describe("SELECT a FROM t") == ([("a", "MONEY", "t", "a")], True)
            return await connection.execute_fetchall("SELECT * FROM t")

    assert asyncio.run(main()) == [(("MONEY", b"1"), datetime.date(2024, 2, 29))]


def test_a_description_is_a_plain_tuple(connection):
    description = connection.execute("SELECT 1 AS a").description
    assert marshal.loads(marshal.dumps(description)) == description  # like other serializers, it refuses subclasses


def test_rows_look_up_names_without_a_common_lock():
    """A child that is forked while another thread has such a lock would wait forever."""

    def look_up(name):
        return db.Row(SimpleNamespace(description=((name,),)), (1,))["a"]

    class Name(str):
        def lower(self):
            assert pool.submit(look_up, "A").result(timeout=20) == 1
            return super().lower()

    with ThreadPoolExecutor(1) as pool:
        assert look_up(Name("A")) == 1


def test_each_code_has_its_name():
    header = (ROOT / "include/dqlitepy_ffi.h").read_text()
    codes = re.findall(r"(DQLITEPY_\w+) = (\d+)", header[header.index("DQLITEPY_OK") : header.index("DQLITEPY_INTEGER")])
    assert len(codes) > 20
    assert [db.code_name(int(code)) for _, code in codes] == [name for name, _ in codes]
    assert [db.code_name(code) for code in (1019, 1026, -1, 99)] == ["SQLITE_CONSTRAINT", "SQLITE_NOTADB", None, None]
