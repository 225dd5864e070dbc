"""More than 255 parameters need an encoding that dqlite 1.11 neither knows nor refuses."""

import itertools
import sqlite3
from contextlib import closing

import libdqlitepy
import pytest

from .mixed import start

CALLS = {
    "write": lambda db, rows, values: db.execute(f"INSERT INTO t VALUES {rows}", values),
    "returning": lambda db, rows, values: db.execute(f"INSERT INTO t VALUES {rows} RETURNING a", values),
    "batch": lambda db, rows, values: db.executemany(f"INSERT INTO t VALUES {rows}", [values, values]),
    "read": lambda db, rows, values: db.execute(f"SELECT * FROM (VALUES {rows})", values),
}


@pytest.mark.parametrize("way", CALLS)
def test_many_parameters_are_bound_or_refused(place, way):
    """A refusal keeps the transaction. The second round finds the statements prepared."""
    (theirs,) = start(place, "theirs", voters=1)
    db = libdqlitepy.connect(addresses=theirs.address, database="many.db", autocommit=True)
    with closing(db), closing(sqlite3.connect(":memory:")) as model:
        for it in (db, model):
            it.execute("CREATE TABLE t(a)")
        for is_inside, count in itertools.product([way == "returning", True], [255, 256, 257, 512, 999]):
            if is_inside and not db.in_transaction:
                db.execute("BEGIN")
            arguments = ", ".join(["(?)"] * count), list(range(count))
            try:
                cursor = CALLS[way](db, *arguments)
            except libdqlitepy.ProgrammingError as error:
                assert count > 255 and "255 parameters" in str(error)
            except libdqlitepy.TransactionLostError as error:  # dqlite 1.18
                assert way == "returning" and "Leave RETURNING out" in str(error)
                db.rollback()
                db.execute("BEGIN")
            else:
                assert way in ("write", "batch") or cursor.fetchall() == [(it,) for it in range(count)]
                # Python's SQLite may lack RETURNING.
                CALLS["write" if way == "returning" else way](model, *arguments)
            assert db.in_transaction == is_inside
            assert db.execute("SELECT a FROM t").fetchall() == model.execute("SELECT a FROM t").fetchall()
