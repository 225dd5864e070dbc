"""What is not replicated yet must be nowhere but in the transaction: SQLite's own checkpoints would carry it into the database."""

import support
from support import wire
from .leaders import changes, make_so, open_at_leader, three  # noqa: F401

# More than the thousand pages at which SQLite copies the log to the database, unless it is told not to; and more than two
# sockets hold, so that it cannot reach a node that is paused.
ROWS, SIZE = 2500, 12_000
NUMBERS = f"WITH RECURSIVE s (n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM s WHERE n < {ROWS})"
FILL = f"CREATE TABLE IF NOT EXISTS big (a INTEGER PRIMARY KEY, b); INSERT OR REPLACE INTO big {NUMBERS} SELECT n, zeroblob({SIZE}) FROM s"
CHANGE = f"UPDATE big SET b = randomblob({SIZE})"
STATE = f"SELECT count(*), sum(b != zeroblob({SIZE})), (SELECT group_concat(integrity_check) FROM pragma_integrity_check) FROM big"


def state(address):
    with wire.Wire(address).open() as client:
        client.send(wire.message(wire.QUERY_SQL, wire.word(0) + wire.text(STATE)))
        return client.parts()


def state_when_it_leads(node, three):
    """None if it does not lead for so long: with such timers a busy machine goes from one leader to the next."""
    three.make_leader(node)
    try:
        return state(node.address)
    except (wire.Closed, wire.Failure):
        return None


def test_a_large_write_that_came_to_nothing(three):  # noqa: F811
    # All of it is in the database then: the engine copies its log when a transaction of a thousand pages is applied.
    support.wait_until(lambda: changes(three[1], FILL) == ROWS)
    three.settle()
    # Before the pause, because without the others it leads for only 300 ms.
    leader, other, [client] = open_at_leader(three)
    others = [node for node in three.nodes if node is not leader]
    for node in others:
        node.worker.pause()
    with client:
        client.send(wire.message(wire.EXEC_SQL, wire.word(0) + wire.text(CHANGE)))
        # It is given up with the lead, after an election timeout without the others.
        try:
            kind, _, body = client.response()
            assert kind == wire.FAILURE, (kind, body)
        except wire.Closed:
            pass
    # It must not lead again before the others do.
    leader.worker.pause()
    for node in others:
        node.worker.resume()
    make_so(other, "INSERT OR REPLACE INTO t VALUES (1)")
    leader.worker.resume()
    make_so(other, "INSERT OR REPLACE INTO t VALUES (2)")
    seen = {}
    for node in three.nodes:
        seen[node.address] = support.wait_until(lambda: state_when_it_leads(node, three), 20)
    assert b"ok" in seen[other.address]
    assert len(set(seen.values())) == 1, "the nodes hold different databases"
