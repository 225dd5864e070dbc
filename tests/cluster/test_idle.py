"""What a cluster costs that has nothing to do, and how soon it notices then that its leader is gone."""

import os
import statistics
import threading
import time
from pathlib import Path

from support import wait_until
from support.harness import OK

ROUNDS = int(os.environ.get("CLUSTER_ROUNDS", "3"))

# Of all three nodes together, each second. Heartbeats are most of them. They are counted, and not the processor time, because
# that depends on what else the machine does.
MOST_WAKE_UPS = 20
WINDOW = 4.0  # seconds
REST = 20.0  # within this the cluster has come to rest


def wake_ups(node):
    """How often the threads of this node have gone to sleep so far."""
    count = 0
    for status in Path(f"/proc/{node.worker.process.pid}/task").glob("*/status"):
        try:
            lines = status.read_text().splitlines()
        except OSError:  # the thread has ended
            continue
        count += sum(int(line.split()[1]) for line in lines if line.startswith("voluntary_ctxt_switches"))
    return count


def written(node):
    """Bytes that this node has caused to be written to a disk so far."""
    lines = Path(f"/proc/{node.worker.process.pid}/io").read_text().splitlines()
    return next(int(line.split()[1]) for line in lines if line.startswith("write_bytes"))


def measure(three):
    """Wake-ups each second, and bytes written, while nobody asks for anything."""
    began, before = time.monotonic(), [(wake_ups(node), written(node)) for node in three.nodes]
    threading.Event().wait(WINDOW)
    after, lasted = [(wake_ups(node), written(node)) for node in three.nodes], time.monotonic() - began
    wakes = sum(now[0] - then[0] for now, then in zip(after, before, strict=True))
    return wakes / lasted, sum(now[1] - then[1] for now, then in zip(after, before, strict=True))


def come_to_rest(three):
    seen = []

    def rests():
        seen.append(measure(three))
        return seen[-1][0] <= MOST_WAKE_UPS and seen[-1][1] == 0

    wait_until(rests, REST, lambda: f"at most {MOST_WAKE_UPS} wake-ups a second and no byte written; seen: {seen}")
    return seen[-1]


def with_a_row(cluster):
    three = cluster(3).start()
    for node in three.nodes:
        node.open_db()
    three[1].exec("CREATE TABLE rows(k); INSERT INTO rows VALUES (0)")
    return three


def test_an_idle_cluster_sleeps_and_writes_nothing(cluster, capsys):
    wakes, _ = come_to_rest(with_a_row(cluster))
    with capsys.disabled():
        print(f"\nthree idle nodes: {wakes:.1f} wake-ups a second")


def next_write(node):
    """Seconds until this node can write."""
    began = time.monotonic()
    wait_until(lambda: node.worker.call("exec", sql="INSERT INTO rows VALUES (1)").code == OK, REST, "a write")
    return time.monotonic() - began


def test_the_leader_of_an_idle_cluster_disappears(cluster, capsys):
    """Fewer heartbeats must not make this slower. With raft's timers it would take 3 s at least."""
    three, gaps = with_a_row(cluster), []
    for _ in range(ROUNDS):
        come_to_rest(three)
        leader = three.settled_leader()
        survivor = three.followers()[0]
        three.net.unplug(leader.number)
        gaps.append(next_write(survivor))
        three.net.plug(leader.number)
    with capsys.disabled():
        print(f"\nnext write after median {statistics.median(gaps):.3f} s, max {max(gaps):.3f} s")
    assert min(gaps) <= 2.0, gaps
