"""Tries to make a replaced leader answer with old data, and lets leaders vanish at awkward moments.

With CLUSTER_EARLIER_LIBRARY the same runs with a leader, or with voters, of that release.
"""

import threading
import time
from contextlib import contextmanager
from pathlib import Path

import pytest
from support import before_timer, wait_until, wire
from support.harness import OK
from support.releases import EARLIER, needs_earlier

from . import heartbeats
from .member_lists import one_has_not_heard_of_its_promotion
from .stale_reads import BACK, QUERY, Reader

# A follower that has had no beat gives its leader up after a third of its own election timeout, so that cannot last minutes.
ELECTION_TIMEOUT = 18


@pytest.fixture(
    params=[
        pytest.param([], id="current"),
        pytest.param([1], id="earlier leader", marks=needs_earlier),
        pytest.param([2, 3], id="earlier voters", marks=needs_earlier),
    ]
)
def three(cluster, request):
    """Three voters. Node 1 leads, and the table has the row 'old'."""
    made = cluster(3)
    for number in request.param:
        made[number].library = Path(EARLIER)
    made.start().make_leader(made[1])
    made[1].open_db().exec("CREATE TABLE t(a); INSERT INTO t VALUES ('old')")
    for node in made.nodes:
        node.open_db()
    made.make_leader(made[1])
    return made


def write(node, sql="UPDATE t SET a = 'new'"):
    wait_until(lambda: node.worker.call("exec", sql=sql).code == OK, BACK, "a write")
    return time.monotonic()


class Connection(wire.Wire):
    def __init__(self, three, number):
        self.socket = three.net.dial(three.observer_host, number)
        self.send(wire.VERSION)


def follows_node_1(three, number):
    with Connection(three, number) as connection:
        return three[1].address.encode() in connection.call(wire.LEADER, wire.word(0), wire.NODE)


@contextmanager
def no_stale_read(three, writer):
    """Reads on node 1 all the time. After the body, which is the fault, `writer` writes through another leader."""
    reader = Reader(three.net, three.observer_host, 1)
    old_reads, answered, done = [], [], threading.Event()

    def read():
        while not done.wait(0.002):
            began = time.monotonic()
            reader.send(QUERY)
            kind, _, body = reader.response()
            if kind == wire.ROWS and b"old" in body:
                old_reads.append(began)
            answered.append(began)

    thread = threading.Thread(target=read)
    thread.start()
    try:
        wait_until(lambda: len(old_reads) > 100, BACK, "reads")
        yield
        acknowledged = write(writer)
        # The read that is under way may have begun before the acknowledgement.
        count = len(answered)
        wait_until(lambda: len(answered) >= count + 2, BACK, "a later read")
    finally:
        done.set()
        thread.join()
        reader.close()
    assert old_reads[-1] < acknowledged, f"old data {old_reads[-1] - acknowledged:.3f} s after the write"


@pytest.mark.long
def test_a_leader_that_seems_to_refuse_connections_reads_nothing_old(three):
    """The followers see resets and refusals, as from a dead process. The leader sees nothing."""
    with no_stale_read(three, three[2]):
        three.net.reject(1, [2, 3])


@pytest.mark.long
def test_a_leader_whose_transfer_has_failed_reads_nothing_old(three):
    """The paused member finds the old TimeoutNow when it continues."""
    three[2].worker.pause()
    three.watch("transfer", id=three[2].id)
    wait_until(lambda: follows_node_1(three, 1), BACK, "the transfer has failed")
    # The member may also drop the message. Then the leader has to go before the member can write.
    unplug = threading.Timer(3.0, three.net.partition, [[1, three.observer_host], [2, 3]])
    try:
        with no_stale_read(three, three[2]):
            three.net.cut(2, 1)
            three[2].worker.resume()
            unplug.start()
    finally:
        unplug.cancel()


@pytest.mark.long
def test_a_leader_whose_last_follower_restarts_reads_nothing_old(three):
    follower, running = three[2], three[2].worker
    follower.worker = None
    follower.spawn()
    with no_stale_read(three, three[3]):
        three.net.cut(1, 3)
        wait_until(lambda: not follows_node_1(three, 3), BACK, "node 3 has lost its leader")
        three.net.cut(2, 1)
        running.kill()
        follower.worker.send("start")


def last_index(node):
    return node.metric("last_index")


@pytest.mark.long
def test_reads_without_a_lease_write_nothing(three):
    before = last_index(three[1])
    for _ in range(5):
        assert three[1].query("SELECT a FROM t") == [{"a": "old"}]
        time.sleep(0.15)  # longer than the lease
    assert last_index(three[1]) == before


def with_patient_followers(cluster):
    """The first node speaks every 0.6 s, so the others' raft timers expire no earlier than ELECTION_TIMEOUT - 0.6 s after it."""
    made = cluster(3, options={"network_latency_ms": ELECTION_TIMEOUT * 1000 // 15})
    made[1].options["network_latency_ms"] = 400
    return made


def vanish(leader):
    """The others elect a leader before raft's timers expire."""
    others = [node for node in leader.cluster.nodes if node is not leader]
    term = leader.cluster.status(leader)["term"]
    with before_timer(ELECTION_TIMEOUT - 1):
        leader.cluster.net.unplug(leader.number)
        wait_until(lambda: any(leader.cluster.status(node)["term"] > term for node in others), BACK, "an election")
    heartbeats.expect_new_leader(leader, term)


def test_the_leader_vanishes_before_a_new_voter_has_had_a_beat(cluster):
    """Every new cluster passes through this state. Here it lasts, because the leader cannot reach the new voter."""
    leader, other, _ = one_has_not_heard_of_its_promotion(with_patient_followers(cluster))
    heartbeats.wait_for_beats(leader, [other])
    vanish(leader)


@pytest.mark.long
def test_the_leader_of_a_new_cluster_vanishes(cluster):
    made = with_patient_followers(cluster)
    made.start().make_leader(made[1])
    vanish(made[1])


@pytest.mark.long
def test_the_leader_vanishes_when_a_voter_has_just_returned(cluster):
    made = with_patient_followers(cluster)
    made.start().make_leader(made[1])
    made[2].kill()
    made[2].start()
    vanish(made[1])
