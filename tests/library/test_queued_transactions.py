"""A transaction that is queued without waiting for results stores all of its statements or none."""

import random
import select
from contextlib import closing
from ctypes import byref, c_int, c_uint64

import libdqlitepy
import pytest
import support
from libdqlitepy._library import Completion, Handle, lib, taken
from support.seeds import chosen_seed

LOST, ERROR, ABORT, CONSTRAINT = 103, 1001, 1004, 1019
SCHEMA = "DROP TABLE IF EXISTS t; CREATE TABLE t(a UNIQUE); INSERT INTO t VALUES (0)"
DUPLICATE, ROLLS_BACK = "INSERT INTO t VALUES (0)", "INSERT OR ROLLBACK INTO t VALUES (0)"
ONE, TWO = "INSERT INTO t VALUES (1)", "INSERT INTO t VALUES (2)"


class Queued:
    def __init__(self, db, other):
        self.db, self.other, self.queue, self.descriptor, self.unpolled = db, other, Handle(), c_int(), 0
        assert lib.dqlitepy_queue_open(0, byref(self.queue)) == lib.dqlitepy_queue_fd(self.queue, byref(self.descriptor)) == 0

    def submit(self, *texts):
        for text in texts:
            assert lib.dqlitepy_queue_session_exec(self.queue, self.unpolled, self.db._open(), text.encode(), -1, None, 0) == 0
            self.unpolled += 1

    def run(self, *texts):
        """Returns the codes of all requests so far, in the order of submission."""
        self.submit(*texts)
        codes, result, count = {}, Completion(), c_uint64()
        while len(codes) < self.unpolled:
            assert select.select([self.descriptor.value], [], [], 60)[0]
            assert lib.dqlitepy_queue_poll(self.queue, byref(result), 1, byref(count)) == 0
            if count.value:
                codes[result.token] = result.code
                taken(result.message)
        self.unpolled = 0
        return [code for _, code in sorted(codes.items())]

    def stored(self):
        return [a for (a,) in self.other.execute("SELECT a FROM t WHERE a ORDER BY a")]


@pytest.fixture(scope="module")
def leader(tmp_path_factory):
    with libdqlitepy.Node(support.free_address(), tmp_path_factory.mktemp("node")) as node:
        yield node


@pytest.fixture
def queued(leader):
    db, other = (libdqlitepy.connect(leader, "queued.db", autocommit=True) for _ in range(2))
    with closing(db), closing(other):
        other.executescript(SCHEMA)
        queued = Queued(db, other)
        yield queued
        lib.dqlitepy_queue_close(queued.queue)


@pytest.mark.parametrize(("texts", "codes", "stored"), [
    (["BEGIN", ONE, DUPLICATE, TWO, "COMMIT", TWO, "ROLLBACK"], [0, 0, CONSTRAINT, 0, LOST, LOST, 0], []),
    (["SAVEPOINT s", ONE, "SELECT nothing", "RELEASE s", "ROLLBACK"], [0, 0, ERROR, LOST, 0], []),
    ([f"BEGIN; {ONE}; {DUPLICATE}", f"{TWO}; END", "ROLLBACK"], [CONSTRAINT, LOST, 0], []),
    (["BEGIN", ONE, ROLLS_BACK, TWO, "COMMIT"], [0, 0, CONSTRAINT, ABORT, ABORT], []),
    (["BEGIN WRONGLY", ONE, "COMMIT"], [ERROR, ABORT, ABORT], []),
    (["BEGIN", ONE, DUPLICATE, "ROLLBACK", "BEGIN", TWO, "COMMIT"], [0, 0, CONSTRAINT, 0, 0, 0, 0], [2]),
    ([DUPLICATE, ONE, "BEGIN", TWO, "COMMIT"], [CONSTRAINT, 0, 0, 0, 0], [1, 2]),
])  # fmt: skip
def test_nothing_commits_behind_an_unseen_failure(queued, texts, codes, stored):
    assert (queued.run(*texts), queued.stored()) == (codes, stored)
    assert queued.run("INSERT INTO t VALUES (3)") == [0]


@pytest.mark.parametrize("is_polled", [False, True])
def test_the_poll_counts_and_not_the_time_of_the_failure(queued, is_polled):
    assert queued.run("BEGIN", ONE) == [0, 0]
    queued.submit(DUPLICATE)
    assert select.select([queued.descriptor.value], [], [], 60)[0]
    if is_polled:
        queued.run()
    assert (queued.run("COMMIT")[-1], queued.stored()) == ((0, [1]) if is_polled else (LOST, []))


def test_a_cancelled_statement_counts_as_failed(queued):
    queued.other.execute("BEGIN IMMEDIATE")
    queued.submit("BEGIN IMMEDIATE", ONE, TWO, "COMMIT")
    assert lib.dqlitepy_queue_cancel(queued.queue, 2) == 0
    queued.other.execute("COMMIT")
    assert (queued.run()[-1], queued.stored()) == (LOST, [])


def test_random_transactions_are_stored_whole_or_not_at_all(queued):
    dice, expected = random.Random(chosen_seed(1)), []
    for first in range(10, 600, 10):
        values = range(first, first + dice.randrange(1, 5))
        texts = [f"INSERT INTO t VALUES ({value})" for value in values]
        if dice.random() < 0.5:
            texts.insert(dice.randrange(len(texts) + 1), dice.choice([DUPLICATE, ROLLS_BACK, "SELECT json('{')", "wrong"]))
        else:
            expected += values
        begin, end = dice.choice([("BEGIN", "COMMIT"), ("BEGIN IMMEDIATE", "END"), ("SAVEPOINT s", "RELEASE s")])
        queued.submit(begin, *texts, end, "ROLLBACK")
        if dice.random() < 0.3:
            queued.run()
    queued.run()
    assert queued.stored() == expected
