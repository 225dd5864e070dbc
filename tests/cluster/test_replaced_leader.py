"""A client without a node finds the new leader and stays with it, while the old one still claims to lead."""

import pytest
from support import before_timer
from support.harness import OK, SLOW_TIMERS, SQL

from .heartbeats import BEFORE_TCP_GIVES_UP

BUSY = SQL + 5


def start(make):
    """No timer makes the leader step down."""
    three = make(3, options=SLOW_TIMERS).start()
    three.settle().open_db().exec("CREATE TABLE t(a)")
    return three, three.settle()


def replace(three, old):
    """Only the members lose the leader. Returns the new one."""
    three.net.reject(old.number, [node.number for node in three.nodes if node is not old])
    return three.settle(without=[old])


def connect(three):
    three.observer.ok("session", addresses=three.list, timeout=60_000)
    return lambda sql: three.observer.call("session_exec", sql=sql)


@pytest.mark.parametrize("rtt", [0, pytest.param(400, marks=pytest.mark.long)])
def test_a_session_does_not_return_to_the_old_leader(distant, rtt):
    """With the delay, the old leader is the first to answer each search."""
    three, old = start(distant)
    execute = connect(three)
    execute("INSERT INTO t VALUES (1)").ok()
    replace(three, old)
    three.net.shape(*[node.number for node in three.nodes if node is not old], rtt=rtt)
    execute("SELECT count(*) FROM t").ok()


def test_a_transaction_that_waits_does_not_take_the_old_leader_for_a_successor(cluster):
    three, old = start(cluster)
    new = replace(three, old)
    three.net.refuse(three.observer_host, old.number)
    execute = connect(three)
    execute("PRAGMA busy_timeout = 1000; BEGIN").ok()
    three.net.accept(three.observer_host, old.number)
    assert three.status(old)["leader"] == old.id
    new.open_db().exec("BEGIN IMMEDIATE")
    refused = execute("INSERT INTO t VALUES (1)")
    assert refused.code == BUSY, str(refused)
    new.exec("ROLLBACK")
    execute("INSERT INTO t VALUES (1); COMMIT").ok()


@pytest.mark.long
def test_a_request_that_exceeds_the_buffers_of_a_vanished_leader_goes_to_its_successor(cluster):
    three, old = start(cluster)
    execute = connect(three)
    execute("INSERT INTO t VALUES (1)").ok()
    three.net.cut(three.observer_host, old.number)
    with before_timer(BEFORE_TCP_GIVES_UP):
        large = three.observer.send("session_exec", sql=f"INSERT INTO t VALUES (2 /*{' ' * 900_000}*/)")
        new = replace(three, old)
        assert large.wait().code == OK, large.error
    assert new.open_db().query("SELECT a FROM t") == [{"a": 1}, {"a": 2}]
