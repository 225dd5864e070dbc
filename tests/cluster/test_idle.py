"""A cluster that has nothing to do writes nothing, and still notices that its leader is gone. benches/idle.py has its cost."""

import socket
import struct
import time
from pathlib import Path

from support import wait_until
from support.network import call_in

from . import heartbeats

WINDOW = 4.0  # seconds
REST = 20.0  # within this the cluster has come to rest
INTERVAL_AT_REST, PATIENCE_AT_REST = 375, 1035  # of heartbeats, in ms
ETH_P_IP = 0x0800


def written(node):
    """Bytes that this node has caused to be written to a disk so far."""
    lines = Path(f"/proc/{node.worker.process.pid}/io").read_text().splitlines()
    return next(int(line.split()[1]) for line in lines if line.startswith("write_bytes"))


def come_to_rest(three):
    def rests():
        before = [written(node) for node in three.nodes]
        time.sleep(WINDOW)  # the period in which nothing may be written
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


def beats_at(tap):
    """Yields the leader's clock and the requested timeout of each arriving heartbeat, for up to a minute."""
    tap.settimeout(60)
    end = time.monotonic() + 60
    while time.monotonic() < end:
        for words in tap.recv(2048).split(b"beatbeat")[1:]:
            yield struct.unpack_from("<8xQQ", words)


def test_the_first_write_after_a_rest_shortens_the_timeout_before_the_next_beat_is_due(cluster):
    three = cluster(3)
    leader = heartbeats.start_with_slow_followers(three).open_db()
    leader.exec("CREATE TABLE rows(k)")
    rested_at, gaps = None, []
    with call_in(three.net.name(2), lambda: socket.socket(socket.AF_PACKET, socket.SOCK_DGRAM, socket.htons(ETH_P_IP))) as tap:
        # On a busy machine a write may come too late, so the next rest gives it another chance.
        for sent_at, patience in beats_at(tap):
            if patience == PATIENCE_AT_REST:
                leader.exec("INSERT INTO rows VALUES (0)")
                rested_at = sent_at
            elif rested_at:
                gaps.append(sent_at - rested_at)
                rested_at = None
                # The thread reads the clock once for its schedule and once for the beat.
                if gaps[-1] < INTERVAL_AT_REST / 2:
                    break
    assert gaps and gaps[-1] < INTERVAL_AT_REST / 2, gaps
