"""A cluster that has nothing to do writes nothing, and still notices that its leader is gone. benches/idle.py has its cost."""

import threading
from pathlib import Path

from support import wait_until

from . import heartbeats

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


def test_an_idle_cluster_writes_nothing_and_replaces_its_leader(cluster):
    """There are fewer heartbeats at rest, and they still decide."""
    three = cluster(3)
    leader = heartbeats.start_with_slow_followers(three)
    term = three.status(leader)["term"]
    leader.open_db().exec("CREATE TABLE rows(k); INSERT INTO rows VALUES (0)")
    three.settle()
    come_to_rest(three)
    heartbeats.wait_for_beats(leader, three.nodes[1:])
    three.net.unplug(leader.number)
    heartbeats.expect_new_leader(leader, term)
