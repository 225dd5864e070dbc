"""Sessions in the node's own process answer short reads on their threads, without requests (ADR 25)."""

import json
import os
import random
import signal
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing

import libdqlitepy
import pytest
from libdqlitepy._library import Handle, lib
from support import free_address, wait_until
from support.metrics import metric_value
from support.seeds import chosen_seed
from support.sharing import Interpreter

from .test_immediate_reads import READ, Queue, immediate_reads

BY_KEY = "SELECT a FROM t WHERE id = ?"
FILL = """
    CREATE TABLE t(id INTEGER PRIMARY KEY, a, padding);
    WITH RECURSIVE s(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM s WHERE i < {rows})
    INSERT INTO t SELECT i, {a}, zeroblob(900) FROM s
"""


def count(name):
    return metric_value(libdqlitepy.metrics(), f"{name}_total")


@pytest.fixture
def connect(tmp_path):
    """Returns a function that opens a connection to the test's node."""
    keys = {"dir": str(tmp_path / "node"), "address": free_address(), "autocommit": True, "timeout": 60, "busy_timeout": 60}
    with ExitStack() as stack:
        stack.callback(libdqlitepy.shutdown)
        yield lambda name="test.db", **more: stack.enter_context(closing(libdqlitepy.open(name, **keys | more)))


def attempts_in(db, reads, sql=BY_KEY, values=(1,)):
    before = count("worker_reads")
    for _ in range(reads):
        db.execute(sql, values).fetchall()
    return count("worker_reads") - before


def test_the_totals_include_each_attempt_at_once(connect):
    db = connect()
    db.executescript(FILL.format(rows=10, a="i"))
    for reads in 300, 600:
        assert attempts_in(db, 300) > 150
        with db.host.client() as client:
            text = client._text(lambda handle, out: lib.dqlitepy_client_statements(Handle(handle), out))
        lines = json.loads(text)["statements"]
        assert [(it["calls"], it["rows"]) for it in lines if it["text"] == BY_KEY] == [(reads, reads)]
    here = attempts_in(db, 50)
    assert metric_value(db.host.metrics(), "node_statement_duration_seconds_count", kind="read") >= 650 > here > 0


def test_a_node_that_keeps_statements_off_the_callers_threads_allows_no_attempt(connect):
    db = connect(caller_threads="no")
    db.executescript(FILL.format(rows=10, a="i"))
    assert attempts_in(db, 100) == 0


def test_scans_and_new_texts_stay_on_the_node(connect):
    db = connect()
    db.executescript(FILL.format(rows=500, a="i"))
    assert attempts_in(db, 100) > 0
    failed, here = count("repeated_worker_reads"), count("worker_reads")
    assert attempts_in(db, 200, "SELECT sum(a) FROM t", ()) == 0
    assert count("repeated_worker_reads") - failed < 15
    for number in range(600):
        db.execute(f"SELECT a + {number} FROM t WHERE id = 1").fetchall()
    assert count("worker_reads") - here < 60


def test_a_commit_before_each_read_does_not_end_the_attempts(connect):
    db, writer = connect(), connect()
    db.executescript(FILL.format(rows=10, a="i") + "; CREATE TABLE other(n); INSERT INTO other VALUES (0)")
    assert attempts_in(db, 200) > 0
    before = count("worker_reads")
    for _ in range(200):
        writer.execute("UPDATE other SET n = n + 1")
        assert db.execute(BY_KEY, (1,)).fetchall() == [(1,)]
    assert count("worker_reads") - before > 150


def test_a_session_that_was_ended_connects_again_and_misses_no_commit(connect):
    db = connect()
    db.executescript(FILL.format(rows=10, a="i"))
    with db.host.client() as client:

        def sessions():
            return {it.id for it in client.sessions().sessions if it.database == "test.db"}

        def end_session():
            wait_until(lambda: attempts_in(db, 50) == 50, 30)
            (session,) = sessions()
            client.end_session(session)
            wait_until(lambda: not sessions(), 30)

        end_session()
        wait_until(lambda: db.execute(BY_KEY, (1,)).fetchall() == [(1,)] and sessions(), 30)
        end_session()
    connect().execute("UPDATE t SET a = 0")
    assert db.execute(BY_KEY, (1,)).fetchall() == [(0,)]


def test_an_attempt_survives_the_time_without_a_processor(tmp_path):
    uri = f"file:test.db?dir={tmp_path}/node&address={free_address()}"
    with closing(Interpreter()) as node:
        node(f"c = db.open({uri!r}, autocommit=True); c.executescript({FILL.format(rows=20, a='i')!r})")
        node("def read(): return c.execute('SELECT sum(x.a * y.a) FROM t x, t y').fetchall()")
        node("len([read() for _ in range(300)])")
        before = node("db.metrics()")
        node.send(f"import os\nwhile not os.path.exists('{tmp_path}/end'): read()")
        for sent in [signal.SIGSTOP, signal.SIGCONT] * 100:
            os.kill(node.pid, sent)
            time.sleep(0.003)
        (tmp_path / "end").touch()
        node.receive()
        after = node("db.metrics()")
    names = "worker_reads_total", "repeated_worker_reads_total"
    answered, repeated = (metric_value(after, it) - metric_value(before, it) for it in names)
    assert answered > 0 and repeated < 3


def test_the_call_that_submits_a_read_compiles_nothing(connect):
    db = connect()
    db.executescript("CREATE TABLE t(id INTEGER PRIMARY KEY, v); INSERT INTO t VALUES (0, 0)")
    with closing(Queue()) as queue:
        queue.read_at_once(db)
        before = immediate_reads()
        for number in range(3):
            queue.query(db, READ.replace("?", f"0 * {number}"))
            assert queue.next() == (0, 0)
        assert immediate_reads() == before


def test_a_new_node_at_the_same_address_shows_nothing_of_the_earlier_one(connect, tmp_path):
    for a in range(2):
        db = connect(dir=str(tmp_path / str(a)))
        db.executescript(FILL.format(rows=10, a=a))
        before = count("worker_reads")
        assert {db.execute(BY_KEY, (1,)).fetchone() for _ in range(100)} == {(a,)}
        assert 0 < count("worker_reads") - before == metric_value(db.host.metrics(), "node_worker_reads_total")
        db.execute(BY_KEY, (1,))  # which the node never learns of
        libdqlitepy.shutdown()


@pytest.mark.parametrize("memory_limit_mb", [pytest.param(None, marks=pytest.mark.long), 32])
def test_sessions_that_lose_their_readers_read_their_own_database(connect, memory_limit_mb):
    """The pool has fewer seats than databases, and under the limit room for only a few readers."""
    limit = {"memory_limit_mb": memory_limit_mb} if memory_limit_mb else {}
    names, seed = [f"{number}.db" for number in range(36)], chosen_seed(1)
    sessions = [connect(name, **limit) for name in names]
    for number, db in enumerate(sessions):
        db.executescript(FILL.format(rows=8, a=number))

    def work(thread):
        dice, model = random.Random(seed + thread), {number: number for number in range(thread, len(names), 4)}
        for _ in range(40):
            number = dice.choice(list(model))
            if dice.random() < 0.3:
                model[number] = dice.getrandbits(32)
                sessions[number].execute("UPDATE t SET a = ?", (model[number],))
            found = {sessions[number].execute(BY_KEY, (dice.randint(1, 8),)).fetchone() for _ in range(40)}
            assert found == {(model[number],)}, seed

    before = count("worker_reads")
    with ThreadPoolExecutor(4) as threads:
        list(threads.map(work, range(4)))
    assert count("worker_reads") - before > 500
