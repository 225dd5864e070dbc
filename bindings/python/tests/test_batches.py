"""executemany stores each row as it was when the iterator gave it."""

import asyncio
from itertools import chain

import pytest
from support import run_python

import libdqlitepy as db
from libdqlitepy import aio


class Counter:
    value = 0


db.register_adapter(Counter, lambda counter: counter.value)


def one_list():
    row = [0]
    for row[0] in range(3):
        yield row


def one_dict():
    row = {}
    for row["a"] in range(3):
        yield row


def one_buffer():
    buffer = bytearray(1)
    for buffer[0] in range(3):
        yield (memoryview(buffer),)


def one_adapted_object():
    counter = Counter()
    for counter.value in range(3):
        yield (counter,)


CASES = pytest.mark.parametrize(
    ("rows", "stored"),
    [(one_list, [0, 1, 2]), (one_dict, [0, 1, 2]), (one_buffer, [b"\0", b"\1", b"\2"]), (one_adapted_object, [0, 1, 2])],
)


@CASES
def test_an_iterator_may_reuse_its_row(connection, rows, stored):
    connection.execute("CREATE TABLE t (a)")
    connection.executemany("INSERT INTO t VALUES (:a)", rows())
    assert [a for (a,) in connection.execute("SELECT a FROM t")] == stored


@CASES
def test_an_iterator_may_reuse_its_row_with_asyncio(node, database, rows, stored):
    async def main():
        async with aio.connect(node, database) as connection:
            await connection.execute("CREATE TABLE t (a)")
            await connection.executemany("INSERT INTO t VALUES (:a)", rows())
            return [a async for (a,) in await connection.execute("SELECT a FROM t")]

    assert asyncio.run(main()) == stored


def test_an_iterator_may_use_the_connection(connection):
    connection.execute("CREATE TABLE t (a)")
    many = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT 50000) SELECT i FROM n"
    unfinished = []

    def rows():
        yield (1,)
        connection.executemany("INSERT INTO t VALUES (?)", [(2,)])
        unfinished.append(connection.execute(many))
        yield unfinished[0].fetchone()

    connection.executemany("INSERT INTO t VALUES (?)", rows())
    assert connection.execute("SELECT a FROM t ORDER BY a").fetchall() == [(1,), (1,), (2,)]


@pytest.mark.parametrize(
    ("schema", "insert"),
    [
        ("CREATE TABLE u (a UNIQUE)", "INSERT OR ROLLBACK INTO u VALUES (?)"),
        ("CREATE TABLE u (a UNIQUE ON CONFLICT ROLLBACK)", "INSERT INTO u VALUES (?)"),
        (
            "CREATE TABLE u (a); CREATE TRIGGER five BEFORE INSERT ON u WHEN NEW.a IN (SELECT a FROM u) "
            "BEGIN SELECT RAISE(ROLLBACK, 'no second five'); END",
            "INSERT INTO u VALUES (?)",
        ),
    ],
)
def test_nothing_follows_a_row_that_ends_the_transaction(connection, schema, insert):
    connection.executescript(f"{schema}; INSERT INTO u VALUES (5)")
    with pytest.raises(connection.IntegrityError):
        connection.executemany(insert, [(1,), (5,), (2,), (3,)])
    connection.rollback()
    assert connection.execute("SELECT a FROM u").fetchall() == [(5,)]


def large_rows():
    """Yields three parts of the library's temporary file, and a rest."""
    for number in range(26):
        yield number, number / 3, f"é{number}", None, bytes([number]) * 2**20


def test_a_batch_beyond_the_memory_for_it_is_atomic(connection):
    connection.executescript("CREATE TABLE t (a UNIQUE, b, c, d, e)")
    insert = "INSERT INTO t VALUES (?, ?, ?, ?, substr(?, -2))"
    with pytest.raises(db.IntegrityError):
        connection.executemany(insert, chain(large_rows(), [(0,) * 5]))
    assert connection.executemany(insert, large_rows()).rowcount == 26
    assert connection.execute("SELECT * FROM t").fetchall() == [(*row[:4], row[4][-2:]) for row in large_rows()]


GROWTH = """
import re, sys, libdqlitepy as db
def peak():
    with open("/proc/self/status") as status:
        return int(re.search(r"VmHWM:\\s*(\\d+)", status.read())[1]) >> 10
connection = db.connect(addresses=sys.argv[1], database=sys.argv[2], autocommit=True)
connection.execute("CREATE TABLE t (a)")
before = peak()
connection.executemany("INSERT INTO t VALUES (length(?))", ([b"x" * size] for size in [100_000] * 800))
print(peak() - before)
connection.close()
"""


def test_a_generators_rows_are_not_held_in_memory(node, database):
    code, growth, _ = run_python(GROWTH, node.address, database)
    assert code == 0
    assert int(growth) < 50, "MiB for 76 MiB of rows"
