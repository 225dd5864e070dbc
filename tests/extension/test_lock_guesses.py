"""The extension guesses from earlier transactions whether the next one writes."""

import sqlite3
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import libdqlitepy
import pytest
from support import wait_until

from .hosts import connect, one

READ, WRITE = "SELECT n FROM t", "UPDATE t SET n = n + 1"


@pytest.fixture
def other(path):
    with closing(connect(path, timeout=0)) as db:
        db.executescript("CREATE TABLE t(n); INSERT INTO t VALUES (0)")
        yield db


def writes(db):
    try:
        db.execute(WRITE)
    except sqlite3.OperationalError as error:
        assert "locked" in str(error)
        return False
    return True


def request(path, other, first=READ, then=writes):
    """Returns whether `other` could write after a new connection's BEGIN and `first`, and the result of `then`."""
    with closing(connect(path, uri=True)) as db, db, ThreadPoolExecutor(1) as pool:
        db.execute("BEGIN")
        one(db, first)
        return pool.submit(writes, other).result(), then and then(db)


def test_new_connections_lock_early_after_a_failure_until_one_only_reads(path, other):
    assert [request(path, other) for _ in range(3)] == [(True, False), (False, True), (False, True)]
    assert [request(path, other, then=None) for _ in range(2)] == [(False, None), (True, None)]
    assert one(other, READ) == 4


def test_other_readers_neither_lock_early_nor_end_that(path, other):
    request(path, other)
    assert request(path, other, first="SELECT count(*) FROM t", then=None) == (True, None)
    assert request(f"file:{path}?mode=ro", other, then=None) == (True, None)
    one(other, READ)
    assert request(path, other) == (False, True)


def test_a_thread_can_write_beside_its_own_reader(path, other):
    request(path, other)
    assert request(path, other, then=lambda db: (writes(other), one(db, READ), writes(db))) == (False, (True, 1, False))
    assert one(other, READ) == 2


def test_a_thread_can_nest_transactions_that_lock_early(path, other):
    request(path, other)
    assert request(path, other, then=lambda _: request(path, other)) == (False, (False, True))


@pytest.mark.parametrize("timeout", [0, 86400])
def test_a_transaction_that_cannot_lock_early_still_reads(path, other, timeout):
    request(path, other)
    other.execute("BEGIN IMMEDIATE")
    with closing(connect(path, timeout=timeout)) as db:
        db.execute("BEGIN")
        assert one(db, READ) == 1


def test_the_oldest_of_too_many_statements_is_forgotten(path, other):
    for number in range(65):
        request(path, other, f"{READ} -- {number}")
    assert [request(path, other, f"{READ} -- {number}")[1] for number in (64, 1, 0)] == [True, True, False]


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
