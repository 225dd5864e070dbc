"""The native module and ctypes give the same values, columns and errors, and the package works without the module."""

import enum
import gc
import random
import sqlite3
import tracemalloc
from contextlib import closing

import pytest
from support import LIBRARY, run_python
from support.seeds import chosen_seed

import libdqlitepy as db
from libdqlitepy import _native, _values

only_native = pytest.mark.parametrize("steps", ["native"], indirect=True)


class Level(enum.IntEnum):
    HIGH = 7


class Name(str):
    pass


class Weight(float):
    pass


def random_value(choose):
    size = choose.choice([0, 1, 7, 8, 9, 300, 3000])
    text, blob = "".join(choose.choices("aé€😀", k=size)), choose.randbytes(size)
    numbers = [-1, 2**63 - 1, -(2**63), choose.getrandbits(40), True, Level.HIGH, -1.0, float("inf"), float("nan"), Weight(0.5)]
    return choose.choice([None, *numbers, text, text, Name(text), blob, bytearray(blob), memoryview(blob)])


@pytest.mark.parametrize(("width", "height"), [(1, 0), (1, 1100), (3, 1), (3, 2), (3, 50), (1100, 2)])
def test_random_rows_are_those_of_sqlite3(steps, connection, width, height):
    choose = random.Random(chosen_seed(width * height))
    rows = [choose.choice([list, tuple])(random_value(choose) for _ in range(width)) for _ in range(height)]
    insert = f"INSERT INTO t VALUES ({','.join('?' * width)})"

    def stored(side):
        side.execute(f"CREATE TABLE t ({','.join(f'é{column}' for column in range(width))})")
        side.executemany(insert, rows)
        for row in rows[:20]:
            side.execute(insert, row)
        cursor = side.execute("SELECT * FROM t")
        return [column[0] for column in cursor.description], [[(type(it), it) for it in row] for row in cursor]

    with closing(sqlite3.connect(":memory:")) as theirs:
        assert stored(connection) == stored(theirs)


def test_unusual_parameters(steps, connection, monkeypatch):
    assert connection.execute("SELECT ?1, hex(?1)", ["a\udcff"]).fetchone() == ("a\udcff", "61FF")
    for value, error in [(2**63, OverflowError), ("\0", db.DataError), ("\ud800", UnicodeError), ([], db.ProgrammingError)]:
        with pytest.raises(error):
            connection.execute("SELECT ?", [value])
    monkeypatch.setitem(_values.adapters, bool, str)
    assert connection.execute("SELECT ?, ?", (True, 1)).fetchone() == ("True", 1)


def test_a_description_follows_the_schema(steps, connection, node, database):
    changes = {"CREATE TABLE t (a)": ["a"], "ALTER TABLE t RENAME a TO b": ["b"], "ALTER TABLE t ADD ''": ["b", ""]}
    with closing(db.connect(node, database, autocommit=True)) as other:
        for change, names in changes.items():
            other.executescript(f"{change}; INSERT INTO t DEFAULT VALUES")
            cursor = connection.execute("SELECT * FROM t")
            assert ([column[0] for column in cursor.description], len(cursor.fetchone())) == (names, len(names))
            assert connection.execute("SELECT * FROM t").description is cursor.description


@only_native
def test_the_module_keeps_no_objects(steps, connection):
    connection.execute("CREATE TABLE t (a, b, c)")

    def allocated_after(rounds):
        for number in range(1000, 1000 + rounds):
            row = [f"{number}\udcff" if number % 2 else str(number), number, number / 2]
            connection.executemany("INSERT INTO t VALUES (?, ?, ?)", [row])
            connection.execute("INSERT INTO t (rowid, a, b, c) VALUES (2 * ?2, ?1, ?2, ?3)", row)
            connection.execute("SELECT ?, ?, ?, zeroblob(3000 * (?2 % 2))", row).fetchall()
        of_driver = tracemalloc.Filter(True, "*/libdqlitepy/_*.py")
        connection.execute("DELETE FROM t")
        gc.collect()  # also empties the interpreter's lists of free objects
        return len(tracemalloc.take_snapshot().filter_traces([of_driver, tracemalloc.Filter(True, __file__)]).traces)

    tracemalloc.start()
    try:
        before = allocated_after(10)
        assert allocated_after(200) - before < 100
    finally:
        tracemalloc.stop()


DAEMONS = """
import gc, sys, threading
import libdqlitepy as db
node = db.Node(sys.argv[1], sys.argv[2])
node.start()
for switch in (gc.disable, gc.enable):
    switch()
    db.connect(node).execute("SELECT 1")
    print(gc.isenabled())
has_read = threading.Semaphore(0)

def read(connection):
    while connection.execute("SELECT 1").fetchone():
        has_read.release()

for _ in range(3):
    threading.Thread(target=read, args=[db.connect(node)], daemon=True).start()
for _ in range(100):
    has_read.acquire()
"""


@only_native
def test_the_module_leaves_the_collector_and_the_exit_alone(steps, address, tmp_path):
    assert run_python(DAEMONS, address, tmp_path)[:2] == (0, "False\nTrue\n")


@only_native
@pytest.mark.parametrize("obstacle", [None, "missing", "damaged", "free-threaded"])
def test_the_module_is_optional(steps, obstacle, address, tmp_path):
    (tmp_path / "library.so").symlink_to(LIBRARY)
    if obstacle == "damaged":
        (tmp_path / _native.FILE_NAME).write_text("no module")
    elif obstacle != "missing":
        (tmp_path / _native.FILE_NAME).symlink_to(_native.path)
    code = f"""
import os, sys
os.environ["DQLITEPY_LIBRARY"], sys.abiflags = sys.argv[2] + "/library.so", {"t" * (obstacle == "free-threaded")!r}
import libdqlitepy as db
with db.Node(sys.argv[1], sys.argv[2] + "/node") as node:
    print(*db.connect(node).execute("SELECT ?", [7]).fetchone(), bool(db._native.module))
"""
    assert run_python(code, address, tmp_path) == (0, f"7 {not obstacle}\n", "")
