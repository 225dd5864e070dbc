"""Clusters in which only heartbeats can replace a silent leader.

A follower waits for beats for as long as its leader asks, but its raft timers follow its own setting. So the first node has
ordinary timers and leads, and the timers of the others last minutes.
"""

from __future__ import annotations

import re

from support import before_timer, wait_until
from support.harness import OK, SLOW_TIMERS, Cluster, Node
from support.network import PORT, run

# With wait_until's allowance this is 90 s. A follower with SLOW_TIMERS that has had no beat gives its leader up after 103 s.
FAILOVER = 15
# The kernel may end the connections to a vanished host after 22 s, which also causes an election.
BEFORE_TCP_GIVES_UP = 20


def start_with_slow_followers(three: Cluster) -> Node:
    """Starts the cluster, and returns the first node once it leads."""
    leader, *followers = three.nodes
    for node in followers:
        node.options |= SLOW_TIMERS
    three.start().make_leader(leader)
    return leader


def segments_received(leader: Node, follower: Node) -> dict[str, int]:
    """Returns the number of TCP segments with data for each connection that the leader has opened to the follower."""
    net = leader.cluster.net
    which = ["state", "established", "dst", f"{net.host(follower.number)}:{PORT}"]
    listing = run(*net.enter(leader.number), "ss", "--tcp", "--info", "--numeric", "--oneline", "--no-header", *which).stdout
    return {local: int(count) for local, count in re.findall(r"^\d+ +\d+ +(\S+) .* data_segs_in:(\d+)", listing, re.MULTILINE)}


def wait_for_beats(leader: Node, followers: list[Node]) -> None:
    """Waits until the followers answer beats. No other connection of a leader keeps receiving: raft's only send."""
    first: dict[str, int] = {}

    def answers(follower: Node) -> bool:
        return any(count >= first.setdefault(local, count) + 3 for local, count in segments_received(leader, follower).items())

    waiting = list(followers)

    def all_answer() -> bool:
        waiting[:] = [follower for follower in waiting if not answers(follower)]
        # A leader that stood still has been replaced, which also takes beats.
        return not waiting or leader.cluster.leader() is not leader

    wait_until(all_answer, 10, lambda: f"{waiting} answer beats")


def expect_new_leader(old: Node, term: int) -> None:
    """Waits until the others have elected one of them after that term, and can write. Call it right after the fault."""
    cluster = old.cluster
    others = [node for node in cluster.nodes if node is not old]
    with before_timer(BEFORE_TCP_GIVES_UP):
        wait_until(lambda: any(cluster.status(node)["term"] > term for node in others), FAILOVER, "an election")
    new = cluster.settle(without=[old], seconds=FAILOVER)
    assert cluster.status(new)["term"] > term
    wait_until(lambda: new.worker.call("open_db").code == OK, FAILOVER, "the database opens")
    new.exec("CREATE TABLE written_after_the_failover(a)")
