"""Open transactions end before a planned change of the leader."""

from contextlib import ExitStack

import pytest
from support import wait_until, wire

NOT_LEADER = 10250
INSERT = "INSERT INTO t VALUES (1)"


@pytest.fixture
def connect(steady):
    """Opens a database with the table t on the first leader."""
    address = steady.settle().address
    with ExitStack() as stack:

        def connect(name="test.db"):
            link = stack.enter_context(wire.Wire(address).open(name))
            link.execute("CREATE TABLE IF NOT EXISTS t(a)")
            return link

        yield connect


def send(link, sql):
    link.send(wire.message(wire.EXEC_SQL, wire.word(0) + wire.text(sql)))


def let_the_loop_turn(link):
    """After these answers the node has read the requests that were sent before, and has run the timers that they started."""
    for _ in range(3):
        link.call(wire.STATUS, wire.word(0), wire.STATUS)


def begin_transfer(operator, other):
    operator.send(wire.message(wire.TRANSFER, wire.word(0)))
    let_the_loop_turn(other)


def is_sent_to_the_next_leader(link):
    kind, _, body = link.response()
    return (kind, body[:8]) == (wire.FAILURE, wire.word(NOT_LEADER))


def count_rows(node):
    return len(node.open_db().query("SELECT a FROM t"))


@pytest.mark.parametrize("begin", ["BEGIN IMMEDIATE", "BEGIN", "SAVEPOINT s"])
def test_a_transfer_waits_for_an_open_transaction(steady, connect, begin):
    leader, operator, early, late = (steady.leader(), connect(), connect(), connect("other.db"))
    early.execute(begin)
    begin_transfer(operator, early)
    send(late, begin)
    early.execute(INSERT)
    early.execute("COMMIT")
    if not is_sent_to_the_next_leader(late):
        # The first transaction took so long that it might have waited for this one, which the transfer now awaits too.
        late.execute(INSERT)
        late.execute("COMMIT")
        send(late, begin)
        assert is_sent_to_the_next_leader(late)
    assert operator.response()[0] == wire.EMPTY
    assert steady.settle() is not leader and count_rows(leader) == 1


def test_the_holder_of_a_lock_can_write_to_a_second_database(steady, connect):
    operator, first, second = connect(), connect(), connect("other.db")
    first.execute(f"BEGIN IMMEDIATE; {INSERT}")
    begin_transfer(operator, first)
    for sql in [INSERT, INSERT, "BEGIN", "COMMIT"]:
        second.execute(sql)
    first.execute("COMMIT")
    assert operator.response()[0] == wire.EMPTY
    assert count_rows(steady.settle()) == 1


def test_idle_and_vanished_clients_do_not_prevent_a_transfer(steady, connect):
    leader, (operator, reader, writer, held) = (steady.leader(), [connect() for _ in range(4)])
    reader.execute("BEGIN")
    writer.execute(f"BEGIN IMMEDIATE; {INSERT}")
    begin_transfer(operator, reader)
    send(held, "BEGIN")
    let_the_loop_turn(reader)
    held.reset()
    operator.reset()
    wait_until(lambda: steady.leader() is not leader)
    assert count_rows(leader) == 0
    leader.stop()
