"""Limits the Python calls of common statements. Unlike their times, these numbers do not depend on the machine."""

import asyncio
import gc
import os
import subprocess
import sys
from contextlib import contextmanager
from contextvars import Context

import pytest

from libdqlitepy import aio

SELECT, INSERT = "SELECT * FROM t WHERE rowid = ?", "INSERT INTO t VALUES (?, ?)"
ROWS = [(number, "text") for number in range(100)]


def in_snapshot(connection):
    with connection.transaction(read_only=True):
        connection.execute(SELECT, (1,)).fetchall()


# The most calls with the native module and with ctypes. Python 3.12 needs fewer, because it inlines comprehensions.
LOADS = {
    "by key": (lambda it: it.execute(SELECT, (1,)).fetchone(), {"native": 8, "ctypes": 19}),
    "fetchall": (lambda it: it.execute("SELECT * FROM t").fetchall(), {"native": 8, "ctypes": 37}),
    "insert": (lambda it: it.execute(INSERT, ROWS[0]), {"native": 12, "ctypes": 22}),
    "commit": (lambda it: (it.execute(INSERT, ROWS[0]), it.commit()), {"native": 17, "ctypes": 29}),
    "savepoint": (lambda it: (it.execute("SAVEPOINT s"), it.execute("RELEASE s")), {"native": 40, "ctypes": 55}),
    "all by key": (lambda it: it.execute(SELECT, (1,)).fetchall(), {"native": 8, "ctypes": 19}),
    "120 texts": (lambda it: [it.execute(f"SELECT {number}") for number in range(120)], {"native": 720, "ctypes": 1800}),
    "snapshot": (in_snapshot, {"native": 65, "ctypes": 81}),
    "executemany": (lambda it: it.executemany(INSERT, ROWS), {"native": 28, "ctypes": 731}),
}


@contextmanager
def calls_of_driver():
    calls = []

    def note(frame, event, _):
        if event == "call" and frame.f_globals["__name__"].startswith("libdqlitepy"):
            calls.append(frame.f_code.co_name)

    gc.disable()  # the garbage of other tests may have finalizers
    sys.setprofile(note)
    try:
        yield calls
    finally:
        sys.setprofile(None)
        gc.enable()


@pytest.fixture(autouse=True)
def table(steps, connection):
    with connection:
        connection.execute("CREATE TABLE t (n, name)").executemany(INSERT, ROWS)


@pytest.mark.parametrize("load", LOADS)
def test_blocking_calls(steps, connection, load):
    run, most = LOADS[load]
    context = Context()  # without the leases that other tests have left in this thread
    context.run(run, connection)
    with calls_of_driver() as calls:
        context.run(run, connection)
    assert 0 < len(calls) <= most[steps], calls


def test_the_import_leaves_slow_modules_out():
    code = "import sys; known = set(sys.modules); import libdqlitepy; print(*set(sys.modules) - known)"
    environment = {**os.environ, "PYTHONPATH": os.path.dirname(os.path.dirname(aio.__file__))}
    imported = subprocess.check_output([sys.executable, "-S", "-c", code], env=environment, text=True).split()
    assert "libdqlitepy.dbapi" in imported
    assert {"asyncio", "logging", "socket", "tempfile"}.isdisjoint(imported)


def test_calls_in_a_task(steps, node, database):
    async def main():
        async with aio.connect(node, database) as connection:
            await connection.execute_fetchall(SELECT, (1,))
            with calls_of_driver() as calls:
                await (await connection.execute(SELECT, (1,))).fetchone()
        return calls

    calls = Context().run(asyncio.run, main())
    assert 0 < len(calls) <= {"native": 56, "ctypes": 64}[steps], calls
