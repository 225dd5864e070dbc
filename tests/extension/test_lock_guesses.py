"""The extension guesses from earlier transactions whether the next one writes.

For another run of `-k plain_file`, set DQLITEPY_TEST_SEEDS=100.
"""

import os
import random
import signal
import sqlite3
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing

import libdqlitepy
import pytest
from support import wait_until
from support.harness import Cluster
from support.releases import EARLIER, needs_earlier
from support.seeds import chosen_seed

from .hosts import Host, connect, marker, one

READ, WRITE = "SELECT n FROM t", "UPDATE t SET n = n + 1"
CREATE, ROWS = "CREATE TABLE t(n); INSERT INTO t VALUES (0)", " UNION ALL ".join([READ] * 3)


@pytest.fixture
def other(path):
    with closing(connect(path, timeout=0)) as db:
        db.executescript(CREATE)
        yield db


def writes(db):
    try:
        db.execute(WRITE)
    except sqlite3.OperationalError as error:
        assert "locked" in str(error)
        return False
    return True


def in_thread(function, *arguments):
    with ThreadPoolExecutor(1) as pool:
        return pool.submit(function, *arguments).result()


def begin(db, first=READ):
    db.execute("BEGIN")
    return one(db, first)


def lose_race(db, other, first=READ):
    with db:
        begin(db, first)
        assert writes(other) and not writes(db)


@pytest.fixture
def is_locked(node, path, other):
    with libdqlitepy.Client([node["address"]]) as client:
        yield lambda: any(it.database == path.parent.name and it.write_lock_ms is not None for it in client.sessions().sessions)


@pytest.fixture
def serve(path, other, is_locked):
    def request(first=READ, then=writes, uri=path):
        """Returns whether `other` could write first, because BEGIN and `first` took no lock, and the result of `then`."""
        with closing(connect(uri, uri=True)) as db, db:
            begin(db, first)
            return not is_locked() and writes(other), then and then(db)

    return request


def test_new_connections_lock_early_after_a_failure_until_one_only_reads(serve, other):
    assert [serve() for _ in range(3)] == [(True, False), (False, True), (False, True)]
    assert [serve(then=None) for _ in range(2)] == [(False, None), (True, None)]
    assert one(other, READ) == 4


def test_other_readers_neither_lock_early_nor_end_that(serve, path, other):
    serve()
    assert serve(first="SELECT count(*) FROM t", then=None) == (True, None)
    assert serve(uri=f"file:{path}?mode=ro", then=None) == (True, None)
    one(other, READ)
    assert serve() == (False, True)


def test_a_thread_can_write_beside_its_own_reader(serve, other):
    serve()
    assert serve(then=lambda db: (writes(other), one(db, READ), writes(db))) == (False, (True, 1, False))
    assert one(other, READ) == 2


def test_a_thread_can_nest_transactions_that_lock_early(serve):
    serve()
    assert serve(then=lambda _: serve()) == (False, (False, True))


def test_a_slow_reader_yields_to_a_writer_without_a_busy_timeout(serve, other):
    serve()
    assert serve(then=lambda db: (in_thread(writes, other), one(db, READ), writes(db))) == (False, (True, 1, False))


def test_a_reader_that_has_yielded_can_write_if_nothing_has_changed(serve, other):
    serve()
    assert serve(then=lambda db: in_thread(other.executescript, "BEGIN IMMEDIATE; ROLLBACK") and writes(db)) == (False, True)


def test_a_used_lock_does_not_yield(serve, other):
    serve()
    other.execute("PRAGMA busy_timeout = 600")
    assert serve(then=lambda db: (writes(db), in_thread(writes, other))) == (False, (True, False))
    assert one(other, READ) == 2


def test_a_cursor_that_outlasts_its_commit_yields(path, other, is_locked):
    with closing(connect(path)) as db:
        lose_race(db, other, ROWS)
        db.execute("BEGIN")
        cursor = db.execute(ROWS)
        assert is_locked()
        db.execute("COMMIT")
        assert in_thread(writes, other)
        assert cursor.fetchall() == [(1,)] * 3


def test_a_frozen_reader_yields_to_a_session(node, path, other, is_locked):
    session = libdqlitepy.connect(addresses=[node["address"]], database=path.parent.name, autocommit=True)
    with closing(session), Host(path) as host:
        for is_frozen in (False, True):
            host.sql("BEGIN")
            rows = host.sql(READ)
            assert is_locked() == is_frozen
            if is_frozen:
                host.process.send_signal(signal.SIGSTOP)
            session.execute(WRITE)
            host.process.send_signal(signal.SIGCONT)
            assert host.sql(READ) == rows
            with pytest.raises(AssertionError, match="database is locked: .*another writer has changed"):
                host.sql(WRITE)
            host.sql("ROLLBACK")


@pytest.mark.long
@needs_earlier
def test_a_reader_releases_the_lock_of_an_earlier_leader(tmp_path):
    with Cluster(tmp_path, 1, listed=False) as cluster:
        cluster[1].library = EARLIER
        path = marker(tmp_path / "app.db", database="app", cluster=cluster[1].start().address)
        with closing(connect(path)) as db, closing(connect(path, timeout=30)) as other:
            other.executescript(CREATE)
            lose_race(db, other)
            with db:
                assert (begin(db), writes(db)) == (1, True)
            with db:
                assert (begin(db), in_thread(writes, other), one(db, READ), writes(db)) == (2, True, 2, False)


class Actor:
    """A connection without a busy timeout."""

    def __init__(self, path):
        self.path, self.db, self.cursor = path, connect(path, timeout=0), None

    def close(self):
        self.cursor = None
        self.db.close()

    def step(self, action):
        if action == "reconnect":
            self.close()
            self.db = connect(self.path, timeout=0)
        elif action == "cursor":
            self.cursor = self.db.execute(ROWS)
        elif action == "fetch":
            return self.cursor and self.cursor.fetchall()
        else:
            return writes(self.db) if action == WRITE else self.db.execute(action).fetchall()
        return None


def actions(chance):
    while True:
        yield from ["BEGIN", chance.choice([ROWS, ROWS, "cursor"]), *chance.choices([WRITE, WRITE, READ], k=chance.randrange(3))]
        yield chance.choice(["COMMIT", "COMMIT", "ROLLBACK"])
        yield from chance.choice([[], [], [WRITE]])
        yield chance.choice(["fetch", "reconnect"])


@pytest.mark.parametrize("seed", range(int(os.environ.get("DQLITEPY_TEST_SEEDS", "1"))))
def test_guesses_change_no_result_of_a_plain_file(path, is_locked, seed):
    chance, plain, guesses = random.Random(chosen_seed(seed)), path.with_name("plain.db"), 0
    with ExitStack() as stack:
        stack.enter_context(closing(connect(plain))).executescript(f"PRAGMA journal_mode = WAL; {CREATE}")
        threads = [stack.enter_context(ThreadPoolExecutor(1)) for _ in range(3)]
        actors = [(actions(chance), [stack.enter_context(closing(Actor(it))) for it in (path, plain)]) for _ in range(4)]
        for number in range(300):
            script, (replicated, model) = chance.choice(actors)
            action, was_locked = next(script), is_locked()
            assert chance.choice(threads).submit(replicated.step, action).result() == model.step(action), (number, action)
            guesses += action != WRITE and not was_locked and is_locked()
    assert guesses > 0


@pytest.mark.parametrize("timeout", [0, 86400])
def test_a_transaction_that_cannot_lock_early_still_reads(serve, path, other, timeout):
    serve()
    other.execute("BEGIN IMMEDIATE")
    with closing(connect(path, timeout=timeout)) as db:
        assert begin(db) == 1


def test_the_oldest_of_too_many_statements_is_forgotten(serve):
    for number in range(65):
        serve(f"{READ} -- {number}")
    assert [serve(f"{READ} -- {number}")[1] for number in (64, 1, 0)] == [True, True, False]


@pytest.mark.parametrize("script", [WRITE, f"BEGIN IMMEDIATE; {WRITE}; COMMIT", f"CREATE TEMP TABLE own(a); {WRITE}"])
def test_a_write_after_many_reads_waits_for_another_writer(node, path, other, script):
    with closing(connect(path, timeout=60)) as db, ThreadPoolExecutor(1) as pool, libdqlitepy.Client([node["address"]]) as client:
        other.executescript(f"BEGIN; {WRITE}")
        assert [one(db, READ) for _ in range(50)] == [0] * 50
        job = pool.submit(db.executescript, script)
        wait_until(lambda: job.done() or any(it.state == "waiting" for it in client.sessions().sessions))
        other.execute("COMMIT")
        job.result()
        assert one(db, READ) == 2


def test_a_presumed_reader_sees_new_commits_and_overwrites_none(path, other):
    with closing(connect(path)) as db:
        assert [one(db, READ) for _ in range(50)] == [0] * 50
        other.execute(WRITE)
        assert [one(db, READ) for _ in range(50)] == [1] * 50
        with closing(db.execute(f"{READ} UNION ALL {READ}")):
            assert writes(other) and not writes(db)
        assert one(db, READ) == 2
