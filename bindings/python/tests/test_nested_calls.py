"""Adapters, iterators, callbacks, log handlers, tasks and green threads that use a connection during another call."""

import asyncio
import logging
import sqlite3
import sys
import threading
from contextlib import closing, suppress

import anyio
import pytest
from support import NODE_TIMEOUT, before_timer, run_python

import libdqlitepy as db
from libdqlitepy import aio

INSERT = "INSERT INTO t VALUES (?)"
MANY = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT 2000) SELECT i, zeroblob(200) FROM n"


@pytest.fixture(autouse=True)
def table(connection):
    connection.executescript("CREATE TABLE t (a UNIQUE)")


@pytest.fixture(params=["ours", "sqlite3"])
def either(request, connection):
    with closing(sqlite3.connect(":memory:")) as theirs:
        theirs.execute("CREATE TABLE t (a UNIQUE)")
        yield connection if request.param == "ours" else theirs


def stored(connection):
    return [a for (a,) in connection.execute("SELECT a FROM t ORDER BY rowid")]


class Computed:
    def __init__(self, compute):
        self.compute = compute


for module in (db, sqlite3):
    module.register_adapter(Computed, lambda value: value.compute())


def test_an_adapter_leaves_rows_open(either):
    cursor = either.cursor()
    either.execute(INSERT, [Computed(lambda: cursor.execute(MANY).fetchone()[0])])
    assert (stored(either), len(cursor.fetchall())) == ([1], 1999)


def test_a_cursor_refuses_its_recursive_use(connection):
    cursor = connection.cursor()
    with pytest.raises(db.ProgrammingError, match="recursive"):
        cursor.execute(INSERT, [Computed(lambda: cursor.execute(INSERT, [1]).rowcount)])
    assert stored(cursor) == []


def test_a_generator_reads_its_own_rows(either):
    assert either.executemany(INSERT, ([len(stored(either)) + 1] for _ in range(3))).rowcount == 3
    assert stored(either) == [1, 2, 3]


def test_a_generator_commits_its_last_row(either):
    def rows():
        yield [1]
        either.commit()

    either.executemany(INSERT, rows())
    assert (stored(either), either.in_transaction) == ([1], False)


def test_a_generator_cannot_hide_the_failure_of_its_rows(either):
    def rows():
        for a in (1, 1, 2):
            yield [a]
            with suppress(db.Error):
                stored(either)

    with pytest.raises(either.IntegrityError):
        either.executemany(INSERT, rows())
    assert stored(either) == [1]


def test_a_progress_function_uses_and_closes_its_connection(node, database, tmp_path):
    connection = db.connect(node, database)
    with pytest.raises(db.ProgrammingError, match="callback"):
        connection.dump(tmp_path / "copy", lambda *_: connection.execute(INSERT, [1]))
    assert stored(connection) == []
    with before_timer(NODE_TIMEOUT), suppress(db.Error):
        connection.dump(tmp_path / "copy", lambda *_: connection.close())
    with pytest.raises(db.ProgrammingError, match="closed"):
        connection.cursor()


def test_ctrl_c_at_the_start_of_a_progress_report(connection, tmp_path):
    def trace(frame, *_):
        if frame.f_code.co_name == "report":
            raise KeyboardInterrupt

    sys.settrace(trace)
    try:
        with pytest.raises(KeyboardInterrupt):
            connection.dump(tmp_path / "copy", lambda *_: False)
    finally:
        sys.settrace(None)


def test_a_log_handler_and_a_transaction_wait_for_each_other(connection):
    connection._timeout = 0.1  # of the lock alone: on a busy machine a statement may take longer
    logger, has_handler, refused = logging.Logger("to the database"), threading.Event(), []

    class Handler(logging.Handler):
        def emit(self, record):
            has_handler.set()
            try:
                connection.execute(INSERT, [record.msg])
            except db.RetryError:
                refused.append(record.msg)

    def work(_):
        threading.Thread(target=logger.error, args=["other"], daemon=True).start()
        has_handler.wait()
        logger.error("own")

    logger.addHandler(Handler())
    thread = threading.Thread(target=connection.run_transaction, args=[work], daemon=True)
    thread.start()
    thread.join(NODE_TIMEOUT)
    assert not thread.is_alive()
    assert (stored(connection), refused) == (["own"], ["other"])


def test_anyio_cancels_a_transaction(node, database, connection):
    async def main():
        async with aio.connect(node, database) as own:
            for _ in range(20):
                with anyio.CancelScope() as scope:
                    async with own:
                        await own.execute(INSERT, [1])
                        other = asyncio.create_task(own.execute_fetchall(MANY))
                        await asyncio.sleep(0)
                        scope.cancel()
                        await anyio.sleep_forever()
                assert (own.in_transaction, len(await other)) == (False, 2000)

    anyio.run(main)
    assert stored(connection) == []


def test_a_refused_transaction_leaves_that_of_another_task_alone(node, database, connection):
    async def work(own):
        await own.execute(INSERT, [1])
        await own.execute(INSERT, [2])

    async def main():
        async with aio.connect(node, database) as own:
            # Both wait behind the read. The second runs after the first, whose rows then refuse it.
            calls = (own.execute_fetchall("SELECT 1"), own.run_transaction(work), own.run_transaction(work))
            return await asyncio.gather(*calls, return_exceptions=True)

    _, first, second = asyncio.run(main())
    assert (first, type(second), stored(connection)) == (None, db.IntegrityError, [1, 2])


HANDLERS = """
import gc, itertools, signal, sys
import libdqlitepy as db
node = db.Node(sys.argv[1], sys.argv[2])
node.start()
connection, numbers = db.connect(node), itertools.count()
connection.executescript("CREATE TABLE t (a)")

def log():
    line = str(next(numbers))
    connection.execute("INSERT INTO t VALUES (?)", [line])
    rows = connection.execute("SELECT ?1, zeroblob(70000) UNION ALL SELECT ?1, 0", [line])
    assert [text for text, _ in rows] == [line, line]

class Garbage:
    def __init__(self):
        self.cycle = self
    def __del__(self):
        log()

signal.signal(signal.SIGALRM, lambda *_: log())
for turn in range(400):
    gc.collect(0)
    gc.set_threshold(3 + turn % 17, 10, 1000)
    Garbage()
    signal.setitimer(signal.ITIMER_REAL, 1e-6 * (1 + turn))
    log()
signal.setitimer(signal.ITIMER_REAL, 0)
gc.collect()
assert sorted(int(a) for (a,) in connection.execute("SELECT a FROM t")) == list(range(next(numbers)))
"""


def test_real_signal_handlers_and_finalizers_run_the_same_statements(address, tmp_path):
    assert run_python(HANDLERS, address, tmp_path) == (0, "", "")


PATCHES = {
    "gevent": "from gevent import Timeout, monkey; monkey.patch_all()",
    "eventlet": "import warnings; warnings.simplefilter('ignore'); from eventlet import Timeout, monkey_patch; monkey_patch()",
}
GREEN = """
import sys, threading, time
import libdqlitepy as db
node = db.Node(sys.argv[1], sys.argv[2])
node.start()
holder = db.connect(addresses=node.address, timeout=60)
holder.executescript("CREATE TABLE t (a)")
writes = [
    lambda c: c.execute("INSERT INTO t VALUES (?)", [1]).rowcount,
    lambda c: c.executemany("INSERT INTO t VALUES (?)", [[1], [1]]).rowcount,
    lambda c: len(c.execute("INSERT INTO t VALUES (1), (1), (1) RETURNING zeroblob(200000)").fetchall()),
    lambda c: c.executescript("INSERT INTO t VALUES (1)") and 1,
    lambda c: c.run_transaction(writes[0]),
]
counts = []

def wait_for_lock(write, connection):
    with connection:
        counts.append(write(connection))

holder.begin("IMMEDIATE")
connections = [(write, db.connect(node, autocommit=alone)) for write in writes for alone in (False, True)]
threads = [threading.Thread(target=wait_for_lock, args=each) for each in connections]
for thread in threads:
    thread.start()
impatient = db.connect(node)
with Timeout(0.1, False):  # fires only if all waits let the hub run
    wait_for_lock(writes[0], impatient)
assert counts == [] and not impatient.in_transaction
holder.commit()
for thread in threads:
    thread.join()
print(sum(counts), *impatient.execute("SELECT count(*) FROM t").fetchone())
"""


@pytest.mark.parametrize("library", PATCHES)
def test_green_threads_run_while_one_waits_for_the_write_lock(library, address, tmp_path):
    assert run_python(PATCHES[library] + GREEN, address, tmp_path) == (0, "16 16\n", "")
