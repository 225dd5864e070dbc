"""A leader that the others have replaced must not acknowledge a transaction, even if that changes no page and needs no entry."""

from contextlib import ExitStack

import support
from support import wire
from support.harness import OK

NOT_LEADER = 10250
# The statements that have run when the leader is paused, and the one that it finds when it continues. The table holds v = 1.
TRANSACTIONS = {
    "commit": (["BEGIN", "UPDATE t SET v = 1"], "COMMIT"),
    "release": (["SAVEPOINT s", "UPDATE t SET v = 1"], "RELEASE s"),
    "first write": (["BEGIN"], "UPDATE t SET v = 1"),
    "lock after earlier changes": (["UPDATE t SET v = 1"], "BEGIN IMMEDIATE"),
}
# The leader may hear of its successor before it reaches a request, so each case has several connections.
EACH = 4


def prepare(stack, leader):
    """Returns the cases, each with a connection to a database of its own. Returns None if the leader has changed meanwhile."""
    cases = []
    try:
        for number, name in enumerate(EACH * list(TRANSACTIONS)):
            connection = stack.enter_context(wire.Wire(leader.address)).open(f"{number}.db")
            for sql in ["CREATE TABLE IF NOT EXISTS t AS SELECT 1 AS v", *TRANSACTIONS[name][0]]:
                connection.execute(sql)
            cases.append((name, connection))
    except wire.Failure:
        stack.close()
        return None
    return leader, cases


def test_a_replaced_leader_does_not_commit_a_transaction_that_changes_no_page(three):
    for node in three.nodes:
        node.open_db()
    with ExitStack() as stack:
        leader, cases = support.wait_until(lambda: prepare(stack, three.leader()), 60)
        other = next(node for node in three.nodes if node is not leader)
        requests = [wire.message(wire.EXEC_SQL, wire.word(0) + wire.text(TRANSACTIONS[name][1])) for name, _ in cases]
        leader.worker.pause()
        # The headers put these connections first in line, before the news of the next leader.
        for (_, connection), request in zip(cases, requests, strict=True):
            connection.send(request[:8])
        support.wait_until(lambda: other.worker.call("exec", sql="CREATE TABLE IF NOT EXISTS later(a)").code == OK, 60)
        for (_, connection), request in zip(cases, requests, strict=True):
            connection.send(request[8:])
        leader.worker.resume()
        answers = [(name, *connection.response()) for name, connection in cases]
    assert not {name for name, kind, _, _ in answers if kind != wire.FAILURE}
    assert NOT_LEADER in {wire.Failure(body).code for _, _, _, body in answers}
