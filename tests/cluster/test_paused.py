"""A leader that others have replaced must not answer with what was true before."""

import struct
import threading
import time
from pathlib import Path

import pytest
from support import before_timer, wait_until
from support.harness import OK
from support.network import PORT, run

from support import wire
from support.releases import EARLIER, needs_earlier

from . import heartbeats
from .stale_reads import BACK, QUERY, Reader

READERS = 10


def begin(three):
    """Three nodes; who leads, and the others."""
    leader = three.start().settle().open_db()
    leader.exec("CREATE TABLE t(a)")
    leader.exec("INSERT INTO t VALUES('old')")
    three.settle()
    return three, leader, [node.open_db() for node in three.nodes if node is not leader]


def pause_reset_and_read(three, leader, followers, what):
    """The followers have lost it and would elect another one at once, but it knows nothing of that before it goes on; and what
    came before the end of its links it handles before."""
    old, new = f"{what} old", f"{what} new"
    readers = [Reader(three.net, three.observer_host, leader.number) for _ in range(READERS)]
    # How much is committed, asked by a member that has applied more than that. [protocol 5]
    question = wire.message(wire.INDEX, wire.word(followers[0].id) + wire.word(2**62) + wire.word(0))
    leader.exec(f"UPDATE t SET a = '{old}'")
    # From then on the loop answers such a query as soon as it is there.
    for reader in readers:
        for _ in range(20):
            reader.query("SELECT a FROM t")
    member = Reader(three.net, three.observer_host, leader.number)
    before = member.call(wire.INDEX, question[8:], wire.INDEX)
    leader.worker.pause()
    member.send(question[:8])
    for reader in readers:
        reader.send(QUERY[:8])
    three.net.reset(*[node.number for node in followers])
    wait_until(lambda: followers[0].worker.call("exec", sql=f"UPDATE t SET a = '{new}'").code == OK, BACK, "another leader")
    member.send(question[8:])
    for reader in readers:
        reader.send(QUERY[8:])
    leader.worker.resume()
    kind, _, body = member.response()
    assert kind == wire.FAILURE or struct.unpack("<Q", body) > struct.unpack("<Q", before), what
    member.close()
    for reader in readers:
        kind, _, body = reader.response()
        assert kind == wire.FAILURE or (new.encode() in body and old.encode() not in body), what
        reader.close()


@pytest.mark.long
def test_a_paused_leader_whose_connections_are_reset_reads_nothing_old(cluster):
    three, leader, followers = begin(cluster(3))
    for number in range(5):
        pause_reset_and_read(three, leader, followers, f"{number}")
        leader = three.settle().open_db()
        followers = [node.open_db() for node in three.nodes if node is not leader]


@pytest.mark.long
def test_nor_if_its_followers_took_it_for_lost_before(cluster):
    """The end of a link that did no harm counts for nothing at the next."""
    three, leader, followers = begin(cluster(3))
    three.net.reset(*[node.number for node in followers], to=leader.number)
    # Longer than they wait for a leader that they have lost; nothing shows when that is over.
    time.sleep(2.0)
    pause_reset_and_read(three, leader, followers, "later")


@pytest.mark.alone
@pytest.mark.long
def test_a_leader_whose_address_alone_is_dead_reads_nothing_old(cluster):
    """Its followers' links to it end, and new ones are refused; but it has its own to them. They wait until it notices that
    nobody answers, and says so: they have no timers."""
    three = cluster(3)
    heartbeats.start_with_slow_followers(three)
    three, leader, followers = begin(three)
    reader = Reader(three.net, three.observer_host, leader.number)
    for follower in followers:
        three.net.refuse(follower.number, leader.number)
    three.net.reset(*[node.number for node in followers], to=leader.number)
    write = followers[0].worker.send("exec", sql="UPDATE t SET a = 'new'")
    until, last = time.monotonic() + BACK, None
    while time.monotonic() < until:
        written = write.arrived.is_set()
        if written and not last:
            # It was another leader's, and the lease of this one is no longer than that.
            until = last = time.monotonic() + 2.0
        reader.send(QUERY)
        kind, _, body = reader.response()
        assert not written or kind == wire.FAILURE or b"new" in body, "an old row"
    write.ok()
    reader.close()


@pytest.mark.long
def test_a_leader_that_nobody_can_answer_is_replaced(cluster):
    """The same where it sees the end of its followers' links: it waits for half of the election timeout, which is 18 s here."""
    three = cluster(3, options={"network_latency_ms": 1200}).start()
    leader = three.settle().open_db()
    leader.exec("CREATE TABLE t(a)")
    followers = [node.open_db() for node in three.nodes if node is not leader]
    for follower in followers:
        three.net.refuse(follower.number, leader.number)
    run(*three.net.enter(leader.number), "ss", "--kill", "--tcp", "state", "established", "sport", "=", f":{PORT}")
    insert = "INSERT INTO t VALUES('new')"
    with before_timer(18):
        wait_until(lambda: followers[0].worker.call("exec", sql=insert).code == OK, BACK, "another leader")


def cut_off_and_read(three, leader):
    """The leader keeps a client that reads all the time. Returns for how many seconds it was answered, and when others wrote."""
    others = [node for node in three.nodes if node is not leader]
    leader.open_db().exec("CREATE TABLE t(a)")
    leader.exec("INSERT INTO t VALUES('old')")
    reader = Reader(three.net, three.observer_host, leader.number)
    for node in others:
        node.open_db()

    def read():
        reader.send(QUERY)
        kind, _, body = reader.response()
        return kind != wire.FAILURE and body

    # The lease is fresh, and all have heard of each other.
    until = time.monotonic() + 2.0
    while time.monotonic() < until:
        assert b"old" in read()
    written = []

    def write():
        wait_until(lambda: others[0].worker.call("exec", sql="UPDATE t SET a = 'new'").code == OK, BACK, "another leader")
        written.append(time.monotonic() - began)

    three.net.partition([leader.number, three.observer_host], [node.number for node in others])
    began, served = time.monotonic(), 0.0
    writer = threading.Thread(target=write)
    writer.start()
    while time.monotonic() < began + BACK:
        was_written, answer = bool(written), read()
        if not answer:
            break
        assert not was_written or b"new" in answer, "an old row"
        served = time.monotonic() - began
    writer.join()
    reader.close()
    return served, written[0]


@pytest.mark.long
def test_a_leader_that_is_cut_off_reads_nothing_old(cluster, capsys):
    three = cluster(3).start()
    served, wrote = cut_off_and_read(three, three.settle())
    with capsys.disabled():
        print(f"\ncut off: answers for {served:.2f} s, the others write after {wrote:.2f} s")
    assert served < wrote


@pytest.mark.long
@needs_earlier
@pytest.mark.parametrize("leads", [True, False])
def test_nor_does_one_amid_members_of_an_earlier_release(cluster, capsys, leads):
    three = cluster(3)
    three[1].library = Path(EARLIER)
    three.start().make_leader(three[1] if leads else three[2])
    served, wrote = cut_off_and_read(three, three.settle())
    with capsys.disabled():
        part = "led by" if leads else "with"
        print(f"\ncut off, {part} an earlier release: answers for {served:.2f} s, writes after {wrote:.2f} s")
    assert served < wrote
