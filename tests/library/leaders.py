"""A cluster of three, and wire connections that follow its leader."""

import contextlib

import pytest
import support
from support import wire
from support.harness import OK, voters

NOT_LEADER, LEADERSHIP_LOST = 10250, 10506


@pytest.fixture
def three(tmp_path, request):
    # With these timers, the leadership would follow a writing follower after three seconds.
    with voters(tmp_path, 3, network_latency_ms=getattr(request, "param", 20), sticky_leader=1) as cluster:
        for node in cluster.nodes:
            node.open_db()
        make_so(cluster[1], "CREATE TABLE IF NOT EXISTS t (a); DELETE FROM t; INSERT INTO t VALUES ('')")
        yield cluster


def changes(node, sql):
    """How many rows it changed; None if it failed."""
    reply = node.worker.call("exec", sql=sql)
    return reply.value[1] if reply.code == OK else None


def make_so(node, sql):
    """As soon as somebody leads; to do it twice is the same as once."""
    support.wait_until(lambda: changes(node, sql) == 1)


def leader_and_other(three):
    leader = three.leader()
    return leader, next(node for node in three.nodes if node is not leader)


def open_at_leader(three, count=1):
    """The leader, another node, and connections to the leader. Only a leader opens a database, and with short timers the lead
    may move on before all are open."""

    def opened():
        leader, other = leader_and_other(three)
        with contextlib.ExitStack() as stack:
            try:
                connections = [stack.enter_context(wire.Wire(leader.address)).open() for _ in range(count)]
            except wire.Failure as failure:
                assert failure.code == NOT_LEADER, failure
                return None
            stack.pop_all()
        return leader, other, connections

    return support.wait_until(opened, 20, "connections to a leader")
