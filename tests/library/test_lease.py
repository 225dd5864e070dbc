"""A leader that was paused must not answer with what was true before, while the others went on without it."""

import time

import pytest

import support
from support import wire
from support.harness import SLOW_TIMERS
from .leaders import LEADERSHIP_LOST, NOT_LEADER, changes, leader_and_other, make_so, open_at_leader
from . import leaders

three = leaders.three

READS, ROUNDS, EACH, BEFORE_QUICK = 40, 5, 8, 5
ENDLESS = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n) SELECT count(*) FROM n"
# For tests that need one leader throughout.
steady_leader = pytest.mark.parametrize("three", [SLOW_TIMERS["network_latency_ms"]], indirect=True, ids=["slow timers"])


def test_a_paused_leader_does_not_read_what_is_old(three):
    for number in range(ROUNDS):
        pause_and_read(three, f"{number} old", f"{number} new")


# What each answered before the others went on, and what is so since. A leader that does not lead any more may say neither.
# The number is the round's.
STATEMENTS = {
    "a constraint": (wire.EXEC_SQL, "INSERT INTO keys{0} VALUES (1)"),
    "a constraint with rows": (wire.QUERY_SQL, "INSERT INTO keys{0} VALUES (1) RETURNING k"),
    "a table that is not there": (wire.QUERY_SQL, "SELECT * FROM later{0}"),
    "a table that is not there, to write": (wire.EXEC_SQL, "INSERT INTO later{0} VALUES (1)"),
    "a table that is not there, prepared": (wire.PREPARE, "SELECT * FROM later{0}"),
    "a value that is wrong": (wire.QUERY_SQL, "SELECT json(j) FROM documents{0}"),
    "a table that is there already": (wire.EXEC_SQL, "CREATE TABLE IF NOT EXISTS dropped{0} (a)"),
    "a table that is not there, to drop": (wire.EXEC_SQL, "DROP TABLE IF EXISTS later{0}"),
    "nothing to change": (wire.EXEC_SQL, "UPDATE documents{0} SET j = '[]' WHERE j = '{{}}'"),
}
BEFORE = (
    "CREATE TABLE IF NOT EXISTS keys{0} (k PRIMARY KEY); INSERT OR REPLACE INTO keys{0} VALUES (1); "
    "CREATE TABLE IF NOT EXISTS documents{0} (k PRIMARY KEY, j); INSERT OR REPLACE INTO documents{0} VALUES (1, '{{'); "
    "CREATE TABLE IF NOT EXISTS dropped{0} (a)"
)
SINCE = (
    "DELETE FROM keys{0}; CREATE TABLE IF NOT EXISTS later{0} (a); DROP TABLE IF EXISTS dropped{0}; "
    "UPDATE documents{0} SET j = '{{}}'"
)


def test_a_paused_leader_does_not_fail_for_what_is_old(three):
    """Nor does it find nothing to change."""
    for number in range(ROUNDS):
        pause_and_fail(three, number)


def pause_and_fail(three, number):
    make_so(three[1], BEFORE.format(number))
    three.settle()
    leader, other, connections = open_at_leader(three, EACH * len(STATEMENTS))
    asked = list(zip(EACH * list(STATEMENTS), connections))
    # The event loop runs short statements at once.
    for what, connection in asked:
        for _ in range(BEFORE_QUICK):
            connection.send(request(what, number))
            connection.response()
    leader.worker.pause()
    for what, connection in asked:
        connection.send(request(what, number)[:8])
    make_so(other, SINCE.format(number))
    for what, connection in asked:
        connection.send(request(what, number)[8:])
    leader.worker.resume()
    old = {}
    for what, connection in asked:
        kind, _, body = connection.response()
        if kind != wire.FAILURE or wire.Failure(body).code != NOT_LEADER:
            old[what] = kind, body
        connection.close()
    assert not old, f"round {number}: {old}"


@steady_leader
def test_a_leader_that_was_not_asked_for_long_still_says_why_it_fails(three):
    make_so(three[1], BEFORE.format(0))
    leader, _ = leader_and_other(three)
    with wire.Wire(leader.address).open() as connection:
        for _ in range(2):
            with pytest.raises(wire.Failure, match="UNIQUE"):
                connection.execute("INSERT INTO keys0 VALUES (1)")
            with pytest.raises(wire.Failure, match="no such table: later0"):
                connection.query("SELECT * FROM later0")
            with pytest.raises(wire.Failure, match="malformed JSON"):
                connection.query("SELECT json(j) FROM documents0")
            assert connection.execute("UPDATE documents0 SET j = '[]' WHERE j = '{}'")[1] == 0
            time.sleep(2)  # more than what is covered


def test_a_write_that_is_not_replicated_returns_no_rows(three):
    leader, _, [connection] = open_at_leader(three)
    others = [node for node in three.nodes if node is not leader]
    with connection:
        for node in others:
            node.worker.pause()
        connection.send(wire.message(wire.QUERY_SQL, wire.word(0) + wire.text("INSERT INTO t VALUES ('x') RETURNING a")))
        # Without the others it gives the lead up.
        kind, _, body = connection.response()
        for node in others:
            node.worker.resume()
    assert kind == wire.FAILURE
    failure = wire.Failure(body)
    # Or it was lost before, as a busy machine loses it with such timers.
    assert (failure.code, failure.text) in [(LEADERSHIP_LOST, "leadership lost"), (NOT_LEADER, "not leader")]


@steady_leader
@pytest.mark.parametrize("kind", [wire.EXEC_SQL, wire.QUERY_SQL], ids=["exec", "query"])
def test_a_statement_that_the_loss_of_the_lead_stops(three, kind):
    leader, _ = leader_and_other(three)
    heir = next(number for number, node in enumerate(three.nodes, 1) if node is not leader)
    with wire.Wire(leader.address).open() as connection, wire.Wire(leader.address) as other:
        connection.send(wire.message(kind, wire.word(0) + wire.text(f"INSERT INTO t {ENDLESS}")))
        other.call(wire.TRANSFER, wire.word(heir), wire.EMPTY)
        answer, _, body = connection.response()
    assert answer == wire.FAILURE
    assert (wire.Failure(body).code, wire.Failure(body).text) == (NOT_LEADER, "not leader")


def request(what, number):
    kind, sql = STATEMENTS[what]
    return wire.message(kind, wire.word(0) + wire.text(sql.format(number)))


def pause_and_read(three, old, new):
    write(three.leader(), old)
    three.settle()
    leader, other, readers = open_at_leader(three, READS)
    query = wire.message(wire.QUERY_SQL, wire.word(0) + wire.text("SELECT a FROM t"))
    term = three.status(leader)["term"]
    leader.worker.pause()
    # What is complete only after the write still stands first in line, before the news of the other leader.
    for reader in readers:
        reader.send(query[:8])
    failures = write(other, new) - 1
    # A try fails only with the leader that it was sent to.
    assert failures <= three.status(other)["term"] - term
    for reader in readers:
        reader.send(query[8:])
    leader.worker.resume()
    for reader in readers:
        kind, _, body = reader.response()
        if kind == wire.ROWS:
            assert new.encode() in body and old.encode() not in body
        else:
            assert wire.Failure(body).code == NOT_LEADER
        reader.close()


def write(node, text):
    """How many tries it took."""
    answers = []
    support.wait_until(lambda: answers.append(changes(node, f"UPDATE t SET a = '{text}'")) or answers[-1] == 1)
    return len(answers)
