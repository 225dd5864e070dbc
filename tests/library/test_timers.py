"""When another one leads after the leader: at once where its connections end, by the timers where it only falls silent."""

import time

from support import wait_until
from support.harness import SLOW_TIMERS, Cluster


def test_a_killed_leader_is_not_waited_for(steady):
    leader = steady.settle()
    term = steady.status(leader)["term"]
    leader.kill()
    heir = steady.settle(seconds=10)
    assert steady.status(heir)["term"] > term
    heir.open_db().exec("CREATE TABLE t (a)")


def test_short_timers(tmp_path):
    """The followers wait for 150 ms, and the leader speaks every 30 s. With equal timers it would stay."""
    with Cluster(tmp_path, 3, {"network_latency_ms": 10}) as three:
        three[1].options |= SLOW_TIMERS
        three.start()
        wait_until(lambda: three.leader() is not three[1], 10, "another leader")


def test_long_timers(steady):
    """Without the option another one leads after 1 s."""
    leader = steady.settle()
    term = steady.status(leader)["term"]
    leader.worker.pause()
    time.sleep(2.5)  # the default timers would elect another leader within this time
    for node in steady.nodes:
        if node is not leader:
            status = steady.status(node)
            assert (status["leader"], status["term"]) == (leader.id, term)
