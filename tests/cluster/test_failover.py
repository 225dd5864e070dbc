"""Writers on all nodes never stop while the leader goes. benches/failover.py measures how long they wait.

CLUSTER_ROUNDS repeats the faults more often.
"""

import itertools
import os
import random
import signal
import sys
import threading
import time

from support import checkers
import pytest
from . import heartbeats, storm
from support import before_timer, wait_until
from support.harness import OK, SLOW_TIMERS
from support.network import PORT, run
from support.seeds import chosen_seed
from .member_lists import one_has_not_heard_of_its_promotion

ROUNDS = int(os.environ.get("CLUSTER_ROUNDS", "5"))
SHORT_ROUNDS = int(os.environ.get("CLUSTER_ROUNDS", "2"))  # of the tests that are not long
LARGE_ROUNDS = int(os.environ.get("CLUSTER_LARGE_ROUNDS", "3"))
SNAPSHOT_MB = int(os.environ.get("CLUSTER_SNAPSHOT_MB", "100"))
SEED = int(os.environ.get("CLUSTER_SEED", chosen_seed(1)))  # when the leader goes amid a transaction
SOAK = float(os.environ.get("CLUSTER_SOAK", "20"))  # seconds
COUNT_TO_64 = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 64) SELECT i FROM n"
BACK = 30.0  # within this everything must be well again
TWO_TIMEOUTS = 6.0  # each follower draws its own patience from one to two of them
PATIENCE = 0.86  # seconds
SLOW_FOLLOWER_GIVES_UP = 100.0  # seconds of silence after which a follower with SLOW_TIMERS leaves its leader
TCP_GIVES_UP = 22.0  # seconds after which a connection to a vanished host may end


def writing(cluster):
    """A cluster under write load on all nodes: {node: name of its writer}."""
    cluster.start().settle().open_db().exec("CREATE TABLE rows(k TEXT)")
    return {node: start_writer(cluster, node) for node in cluster.nodes}


def start_writer(cluster, node):
    name = cluster.write(node, rate=200, options={"timeout": 10000})
    wait_for_write(cluster, name, time.monotonic())
    return name


def next_write(cluster, name, after):
    """When the first write that began after that moment was acknowledged, or None."""
    for operation in cluster.records(name):
        if operation.began > after and operation.outcome == checkers.DONE:
            return operation.ended
    return None


def wait_for_write(cluster, name, after):
    return wait_until(lambda: next_write(cluster, name, after), BACK, lambda: f"{name}: {trouble(cluster, name)}")


def trouble(cluster, name):
    return [str(operation) + str(operation.error) for operation in cluster.records(name)[-3:]]


def write_after(cluster, writers, victim, fault):
    """Waits until a write that began after the fault is acknowledged through each survivor."""
    cluster.note(f"fault on {victim}")
    fault(victim)
    # Not before: while a link is being taken down writes still get through.
    began = time.monotonic()
    for node, name in writers.items():
        if node is not victim:
            wait_for_write(cluster, name, began)


def kill(node):
    node.kill()


def settled_for_a_while(cluster, writers):
    """The leader, when the others have heard its heartbeats."""
    leader = cluster.settle()
    heartbeats.wait_for_beats(leader, [node for node in writers if node is not leader])
    return cluster.settle()


def check_rows(cluster):
    wait_until(lambda: sum(one.outcome == checkers.DONE for one in cluster.all_records("rows")) > 30, BACK, "some rows")
    for node in cluster.nodes:
        if node.alive:
            node.worker.ok("stop_writers")
    rows = cluster.leader().open_db().query("SELECT k FROM rows")
    operations = cluster.all_records("rows")
    wrong = checkers.check_rows(operations, [row["k"] for row in rows])
    assert not wrong, wrong[:10]
    assert len(rows) > 30


@pytest.mark.parametrize("encrypted", [False, True])
def test_leader_killed(cluster, monkeypatch, tmp_path, encrypted):
    """No timer expires in this test, so only the end of the leader's connections can cause the election."""
    for name, path in storm.create_certificate(tmp_path / "certificates", 3).items() if encrypted else ():
        monkeypatch.setenv(name, path)
    three = cluster(3, options=SLOW_TIMERS)
    writers = writing(three)
    for _ in range(SHORT_ROUNDS):
        leader = three.settle()
        term = term_of(leader)
        with before_timer(SLOW_FOLLOWER_GIVES_UP):
            write_after(three, writers, leader, kill)
        assert term_of(three.settle()) > term
        writers[leader] = start_writer(three, leader.start(BACK))
    check_rows(three)
    logs = [log.read_text() for log in three[1].dir.parent.glob("node*.log")]
    assert len(logs) == 3 and not any("is lost" in log for log in logs)


def test_leader_stopped(cluster):
    three = cluster(3, options=SLOW_TIMERS)
    writers = writing(three)
    for number in range(SHORT_ROUNDS):
        leader = three.settle()
        stopped = []
        write_after(three, writers, leader, lambda node: stopped.append(node.worker.send("stop")))
        stopped[0].ok(BACK)
        if number % 2:
            leader.worker.quit()
            leader.start(BACK)
        else:
            leader.worker.ok("stop_writers")
            leader.worker.ok("start")
        writers[leader] = start_writer(three, leader)
    check_rows(three)


@pytest.mark.parametrize(
    ("fault", "encrypted"),
    [
        ("cut", False),
        pytest.param("cut", True, marks=pytest.mark.long),
        pytest.param("paused", False, marks=pytest.mark.long),
        ("paused", True),
    ],
)
def test_host_of_the_leader_disappears(cluster, monkeypatch, tmp_path, encrypted, fault):
    """Neither a cut network nor a stopped process says anything: the other members miss the leader's heartbeats."""
    for name, path in storm.create_certificate(tmp_path / "certificates", 3).items() if encrypted else ():
        monkeypatch.setenv(name, path)
    three = cluster(3)
    disappear, come_back = {
        "cut": (lambda node: three.net.unplug(node.number), lambda node: three.net.plug(node.number)),
        "paused": (lambda node: node.worker.pause(), lambda node: node.worker.resume()),
    }[fault]
    leader = heartbeats.start_with_slow_followers(three)
    term = term_of(leader)
    writers = writing(three)
    heartbeats.wait_for_beats(leader, three.nodes[1:])
    disappear(leader)
    gone = time.monotonic()
    heartbeats.expect_new_leader(leader, term)
    for node in three.nodes[1:]:
        wait_for_write(three, writers[node], gone)
    back = time.monotonic()
    come_back(leader)
    wait_for_write(three, writers[leader], back)
    check_rows(three)


@pytest.mark.long
def test_a_host_vanishes_and_one_follower_is_behind(cluster):
    """The one that is behind asks for votes in vain. The other one has no timer, so only that request can make it stand."""
    three = cluster(3, options=SLOW_TIMERS).start()
    leader = three.settle()
    behind, whole = (node for node in three.nodes if node is not leader)
    behind.kill()
    leader.open_db().exec("CREATE TABLE rows(k)")
    # Not the leader first: the end of its connections would make this one stand.
    whole.kill()
    leader.kill()
    behind.options["network_latency_ms"] = 50
    starts = [behind.begin(), whole.begin()]
    wait_until(lambda: three.is_up(whole), BACK, "it runs")
    wait_until(lambda: "this node is the leader" in whole.log(), 10, whole.log)
    for start in starts:
        start.ok()


@pytest.mark.long
def test_a_follower_killed_is_not_noticed(cluster):
    three = cluster(3, options=SLOW_TIMERS)
    writers = writing(three)
    leader = three.settle()
    term, follower = term_of(leader), three.followers()[0]
    for _ in range(ROUNDS):
        write_after(three, writers, follower, kill)
        writers[follower] = start_writer(three, follower.start(BACK))
        assert three.settle() is leader and term_of(leader) == term
    check_rows(three)


COUNT_FOR_TWO_SECONDS = """
import socket, sys, time
listener, until, count = socket.create_server((sys.argv[1], int(sys.argv[2]))), time.monotonic() + 2, 0
while (left := until - time.monotonic()) > 0:
    listener.settimeout(left)
    try:
        link = listener.accept()[0]
        count += 1
        link.settimeout(0.1)
        link.recv(1 << 16)
        link.close()
    except OSError:
        pass
print(count)
"""


@pytest.mark.long
def test_a_forwarder_of_a_dead_member_is_dialled_with_pauses(cluster):
    """It takes every connection, and ends it as nobody is behind it."""
    three = cluster(3)
    writing(three)
    three.settle()
    dead = three.followers()[0]
    dead.kill()
    count = [sys.executable, "-c", COUNT_FOR_TWO_SECONDS, three.net.host(dead.number), str(PORT)]
    dialled = int(run(*three.net.enter(dead.number), *count).stdout)
    # In each of 40 pauses the follower dials twice and the leader three times. The rest is for questions to the member.
    assert dialled < 250


def term_of(node):
    return node.metric("term")


@pytest.mark.alone
@pytest.mark.long
def test_links_that_drop_and_return_do_no_harm(cluster, capsys):
    """The same leader goes on after half a second. Its own carrier stays up: otherwise the kernel forgets its neighbours, and may
    ask for them again only after a second, in which the leader is replaced."""
    three = cluster(3)
    writers, pause = writing(three), threading.Event()
    leader = settled_for_a_while(three, writers)
    term = term_of(leader)
    everybody = range(1, three.net.size + 1)
    for number in itertools.islice(itertools.cycle(everybody[:3]), 3 * max(1, ROUNDS // 5)):
        three.net.partition([other for other in everybody if other != number])
        pause.wait(0.5)
        returned = time.monotonic()
        three.net.partition(everybody)
        for name in writers.values():
            wait_for_write(three, name, returned)
        assert three.settle() is leader and term_of(leader) == term, f"an election, link {number}"
    check_rows(three)


@pytest.mark.alone
@pytest.mark.long
def test_links_that_flap(cluster, capsys):
    """Down and up, again and again, for half of the time and under load: nothing is lost, and a leader is replaced only
    where it was silent for as long as its members wait. TCP sends again later, so several outages may be one to it."""
    three = cluster(3)
    writers, rng, pause = writing(three), random.Random(chosen_seed(7)), threading.Event()
    term, down = term_of(three.settle()), 0.0
    for number in range(4 * ROUNDS):
        node = rng.choice(three.nodes)
        length = rng.uniform(0.05, 0.8)
        down += length
        three.net.unplug(node.number)
        pause.wait(length)
        three.net.plug(node.number)
        pause.wait(length)
    plugged = time.monotonic()
    for name in writers.values():
        wait_for_write(three, name, plugged)
    elections = term_of(three.settle()) - term
    with capsys.disabled():
        print(f"\n{4 * ROUNDS} outages of {down:.1f} s in all: {elections} terms")
    check_rows(three)
    assert elections <= down / PATIENCE


def resets(cluster, choose):
    """Connections end, again and again; the leader's process lives, and so it leads on. choose(leader, followers, round)"""
    three = cluster(3)
    writers = writing(three)
    leader = three.settle()
    term, followers = term_of(leader), three.followers()
    for number in range(8 * ROUNDS):
        three.net.reset(*[node.number for node in choose(leader, followers, number)])
        done = time.monotonic()
        for name in writers.values():
            wait_for_write(three, name, done)
        assert term_of(leader) == term and three.settle() is leader, f"reset {number}"
    check_rows(three)


@pytest.mark.alone
@pytest.mark.long
def test_a_follower_whose_connections_are_reset_deposes_nobody(cluster):
    """It takes the end of its links for the leader's end; the others know better."""
    resets(cluster, lambda _, followers, number: [followers[number % 2]])


@pytest.mark.alone
@pytest.mark.long
def test_followers_whose_connections_are_reset_at_once_depose_nobody(cluster):
    """Neither of them has a leader for a while, and each would vote for the other."""
    resets(cluster, lambda _, followers, number: followers)


@pytest.mark.alone
@pytest.mark.long
def test_a_leader_whose_connections_are_reset_stays(cluster):
    resets(cluster, lambda leader, *_: [leader])


@pytest.mark.long
def test_a_member_that_has_not_heard_of_its_promotion_votes(cluster):
    """If the leader goes the other two are a majority, and find a leader."""
    leader, other, third = one_has_not_heard_of_its_promotion(cluster(3))
    leader.kill()
    wait_until(lambda: other.worker.call("open_db").code == OK, 2 * BACK, "there is a leader")
    other.exec("INSERT INTO t VALUES (1)")
    assert other.cluster.members()[third.id][1] == 0


@pytest.mark.long
def test_it_votes_when_the_leader_s_host_vanishes(cluster):
    """It has no timer, and until TCP notices, after half a minute, its link looks alive. With this latency there are no
    heartbeats, by which it would give the leader up, too."""
    leader, other, _ = one_has_not_heard_of_its_promotion(cluster(3, options={"network_latency_ms": 199}))
    with before_timer(TCP_GIVES_UP):
        leader.cluster.net.unplug(leader.number)
        wait_until(lambda: other.worker.call("open_db").code == OK, 2 * BACK, "there is a leader")


@pytest.mark.alone
@pytest.mark.long
def test_no_election_without_a_fault(cluster, capsys):
    """Full write load from all nodes: the machine has no core left, and still the leader stays. CLUSTER_SOAK=3600 for long."""
    three = cluster(3)
    writers = writing(three)
    for node in three.nodes:
        for _ in range(3):
            three.write(node, rate=100000, options={"timeout": 10000})
    term = term_of(three.leader())
    began = time.monotonic()
    done = threading.Event()
    while not done.wait(1.0) and time.monotonic() - began < SOAK:
        now = [term_of(node) for node in three.nodes]
        assert set(now) == {term}, f"an election after {time.monotonic() - began:.0f} s: terms {now}, before {term}"
    for name in writers.values():
        wait_for_write(three, name, began)
    for node in three.nodes:
        node.worker.ok("stop_writers")
    count = sum(operation.outcome == checkers.DONE for operation in three.all_records("rows"))
    with capsys.disabled():
        print(f"\n{SOAK:.0f} s of full load: {count} acknowledged writes, no election")
    check_rows(three)


@pytest.mark.alone
@pytest.mark.long
def test_large_transactions_on_a_slow_link_depose_nobody(cluster):
    """64 MB over 1 Gbit/s: nobody stands for election, not even to be refused."""
    three = slow_links(cluster)
    leader = three.settle()
    term = term_of(leader)
    for _ in range(3):
        sql = f"INSERT INTO large SELECT zeroblob(1000000) FROM ({COUNT_TO_64})"
        leader.open_db().worker.ok("exec", sql=sql)
        assert three.settle() is leader
        assert {term_of(node) for node in three.nodes} == {term}


@pytest.mark.alone
@pytest.mark.long
def test_members_that_store_slowly_depose_nobody(cluster):
    """The followers get a hundredth of a processor while they store 64 MB or more, and answer long after they have received it."""
    three = cluster(3, options={"timeout": 600_000}).start()
    leader = three.settle().open_db()
    leader.exec("CREATE TABLE large(a)")
    term, stored = term_of(leader), threading.Event()
    followers = [node.worker.process for node in three.nodes if node is not leader]

    def slow_down():
        while not stored.wait(0.002):
            for process in followers:
                process.send_signal(signal.SIGSTOP)
            stored.wait(0.198)
            for process in followers:
                process.send_signal(signal.SIGCONT)

    # A fast machine needs more data to be slow enough.
    for megabytes in (1, 2, 4, 6):
        stored.clear()
        slow = threading.Thread(target=slow_down)
        insert = leader.worker.send("exec", sql=f"INSERT INTO large SELECT zeroblob({megabytes}000000) FROM ({COUNT_TO_64})")
        slow.start()
        try:
            insert.ok(120)
        finally:
            stored.set()
            slow.join()
        if insert.seconds > TWO_TIMEOUTS:
            break
    assert insert.seconds > TWO_TIMEOUTS, "the followers were not slow"
    assert {term_of(node) for node in three.nodes} == {term}


def slow_links(cluster, **settings):
    three = cluster(3, **settings).start()
    three.settle()
    for node in three.nodes:
        three.net.limit(node.number, "1gbit")
    three[1].open_db().exec("CREATE TABLE large(a); CREATE TABLE rows(k TEXT)")
    return three


def amid_large_transactions(cluster, fault, back):
    """The leader goes while a transaction of 64 MB is somewhere between its first row and its last acknowledgement."""
    # The log in memory and on disk must not grow by 64 MB a round.
    three = slow_links(cluster, options={"snapshot_params": [512, 512, 0]})
    three[1].exec(f"INSERT INTO large SELECT zeroblob(1000000) FROM ({COUNT_TO_64})")
    writers, rng = {node: start_writer(three, node) for node in three.nodes}, random.Random(SEED)
    for number in range(LARGE_ROUNDS):
        leader = three.settle()
        survivor = next(node for node in three.nodes if node is not leader)
        # Always another letter: SQLite does not write what is the same already.
        letter = "abcdefghijklmnopqrstuvwxyz"[number % 26]
        large = survivor.open_db().worker.send("exec", sql=f"UPDATE large SET a = printf('%.*c', 1000000, '{letter}')")
        time.sleep(rng.uniform(0.0, 2.0))  # chooses the moment of the fault
        write_after(three, writers, leader, fault)
        large.wait()
        back(leader)
        writers[leader] = start_writer(three, leader)
    check_rows(three)


@pytest.mark.long
def test_leader_killed_amid_large_transactions(cluster):
    amid_large_transactions(cluster, kill, lambda leader: leader.start(BACK))


@pytest.mark.long
def test_leader_stopped_amid_large_transactions(cluster):
    stops = []

    def back(leader):
        stops.pop().ok(BACK)
        leader.worker.quit()
        leader.start(BACK)

    def stop(node):
        stops.append(node.worker.send("stop"))

    amid_large_transactions(cluster, stop, back)


@pytest.mark.long
def test_leader_killed_amid_snapshots(cluster):
    """Both survivors are writing one of their own, which has nothing to do with the leader."""
    three = cluster(3, options={"snapshot_params": [64, 64, 0]}).start()
    three[1].open_db().exec("CREATE TABLE large(a); CREATE TABLE rows(k TEXT)")
    for _ in range(SNAPSHOT_MB):
        three[1].exec("INSERT INTO large VALUES (randomblob(1000000))")
    writers = {node: start_writer(three, node) for node in three.nodes}
    for _ in range(LARGE_ROUNDS):
        leader, followers = three.settle(), three.followers()
        wait_until(lambda: all(any(node.dir.glob("tmp-*")) for node in followers), BACK, "both write a snapshot")
        write_after(three, writers, leader, kill)
        writers[leader] = start_writer(three, leader.start(BACK))
    check_rows(three)
