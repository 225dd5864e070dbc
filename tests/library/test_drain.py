"""Open transactions end before a planned change of the leader."""

import time
from contextlib import ExitStack

import pytest
from support import wait_until, wire
from support.harness import Worker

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


@pytest.mark.parametrize("sql", [INSERT, "BEGIN IMMEDIATE"])
def test_writers_that_wait_for_the_lock_get_it_before_a_transfer(steady, connect, sql):
    """On the next leader, later writers could overtake them."""
    operator, holder, *queued = (connect() for _ in range(4))
    holder.execute("BEGIN IMMEDIATE")
    for link in queued:
        send(link, sql)
        let_the_loop_turn(holder)
    begin_transfer(operator, holder)
    holder.execute("COMMIT")
    for link in queued:
        assert link.response()[0] == wire.RESULT
        if sql != INSERT:
            link.execute(f"{INSERT}; COMMIT")
    assert operator.response()[0] == wire.EMPTY
    assert count_rows(steady.settle()) == 2


def wait_for_queue(leader, length):
    def waiting():
        samples = leader.worker.ok("metrics").get("dqlitepy_node_sessions", {}).get("samples", ())
        return sum(sample["value"] for sample in samples if sample["labels"]["state"] == "waiting")

    wait_until(lambda: waiting() == length, 10, f"{length} writers wait")


def test_a_writer_keeps_its_place_on_the_next_leader(steady, connect):
    first, early = steady.leader(), Worker(steady.net, steady.observer_host, steady.work, "early")
    steady.workers.append(early)
    early.ok("session", addresses=steady.list, timeout=60_000)
    connect().execute("BEGIN IMMEDIATE")
    begun = early.send("session_exec", sql="BEGIN IMMEDIATE")
    wait_for_queue(first, 1)
    early.pause()
    first.kill()
    second = steady.settle()
    time.sleep(1)  # its lead over the late writer; the search for the new leader does not count
    with wire.Wire(second.address).open() as holder, wire.Wire(second.address).open() as late:
        holder.execute("BEGIN IMMEDIATE")
        send(late, "INSERT INTO t VALUES ('late')")
        wait_for_queue(second, 1)
        early.resume()
        wait_for_queue(second, 2)
        holder.execute("COMMIT")
        begun.ok()
        early.ok("session_exec", sql="INSERT INTO t VALUES ('early'); COMMIT")
        assert late.response()[0] == wire.RESULT
    assert [row["a"] for row in second.open_db().query("SELECT a FROM t")] == ["early", "late"]
