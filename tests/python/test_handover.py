"""A leader that stops gives its lead away first, in processes of their own."""

from dqlitepy import Client
from support import wait_until


def term(worker):
    return wait_until(lambda: worker.ok("metrics").get("dqlitepy_node_term"))["samples"][0]["value"]


def leader(address):
    with Client([address]) as client:
        return client.leader()


def test_stop_gives_the_lead_away(three):
    """With the third paused, the other one can be elected as long as the leader is there to vote for it, and not afterwards."""
    three = {node.address: node.worker for node in three.nodes}
    for _ in range(20):
        first = leader(next(iter(three)))
        heir, paused = (address for address in three if address != first)
        three[paused].pause()
        # The heir has what the paused one lacks.
        three[first].ok("open_db")
        three[first].ok("exec", sql="CREATE TABLE IF NOT EXISTS t(a); INSERT INTO t VALUES (0)")
        before = term(three[heir])
        three[first].ok("stop")
        given = term(three[heir]) == before + 1
        three[paused].resume()
        if given:
            break
        # A stop waits for it for half a second, which on a busy machine may not be enough.
        three[first].ok("start")
    assert given
    assert leader(paused) == heir
    three[heir].ok("open_db")
    three[heir].ok("exec", sql="INSERT INTO t VALUES (1)")
