"""A cluster that has nothing to do writes nothing, and still notices that its leader is gone. benches/idle.py has its cost."""

import os
import statistics
import threading
import time
from pathlib import Path

from support import wait_until
from support.harness import OK

from .test_failover import until_one_is_quick

ROUNDS = int(os.environ.get("CLUSTER_ROUNDS", "1"))
WINDOW = 4.0  # seconds
REST = 20.0  # within this the cluster has come to rest


def written(node):
    """Bytes that this node has caused to be written to a disk so far."""
    lines = Path(f"/proc/{node.worker.process.pid}/io").read_text().splitlines()
    return next(int(line.split()[1]) for line in lines if line.startswith("write_bytes"))


def come_to_rest(three):
    def rests():
        before = [written(node) for node in three.nodes]
        threading.Event().wait(WINDOW)
        return before == [written(node) for node in three.nodes]

    wait_until(rests, REST, f"no byte is written for {WINDOW} s")


def with_a_row(cluster):
    three = cluster(3).start().wait_for_voters()
    for node in three.nodes:
        node.open_db()
    three[1].exec("CREATE TABLE rows(k); INSERT INTO rows VALUES (0)")
    return three


def next_write(node):
    """Seconds until this node can write."""
    began = time.monotonic()
    wait_until(lambda: node.worker.call("exec", sql="INSERT INTO rows VALUES (1)").code == OK, REST, "a write")
    return time.monotonic() - began


def test_an_idle_cluster_writes_nothing_and_replaces_its_leader(cluster, capsys):
    """Fewer heartbeats must not make this slower. With raft's timers it would take 3 s at least."""
    three, gaps = with_a_row(cluster), []
    for _ in until_one_is_quick(lambda: min(gaps) <= 2.0, ROUNDS):
        come_to_rest(three)
        leader = three.settled_leader()
        survivor = next(node for node in three.nodes if node is not leader)
        three.net.unplug(leader.number)
        gaps.append(next_write(survivor))
        three.net.plug(leader.number)
    with capsys.disabled():
        print(f"\nnext write after median {statistics.median(gaps):.3f} s, max {max(gaps):.3f} s")
