"""Followers answer linearizable reads under leases. The simulator checks the rules; these tests check the real connections."""

import os
import resource
import subprocess
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path

import libdqlitepy
import pytest
from support import wait_until, wire
from support.harness import FORCE, SLOW_TIMERS
from support.metrics import metric_value
from support.network import call_in
from support.releases import EARLIER, needs_earlier

from .own_copy import LINEARIZABLE, connect, fresh_index, question, with_table

LOCAL_ONLY = 0x100
NOTICE = "note 10"
WRITE = "UPDATE t SET a = a + 1"


def subscribe(link, node):
    link.call(wire.INDEX, wire.word(node.id) + wire.word(-1) + wire.word(60_000), wire.INDEX)


def reads_without_messages(node):
    """The node takes a connection's requests one by one, so without a lease each would cost a message."""
    with connect(node) as link, node.cluster.net.counting(node.number) as counts:
        link.send(200 * question())
        are_fresh = all(link.response()[0] == wire.INDEX for _ in range(200))
    return are_fresh and counts["packets"] < 100


def expect_each_write(nodes):
    for value in range(1, 6):
        nodes[0].exec(f"UPDATE t SET a = {value}")
        for node in reversed(nodes):
            assert node.query("SELECT a FROM t") == [{"a": value}]


@pytest.mark.parametrize(
    ("size", "voters", "rtt"),
    [(3, 3, 20), *(pytest.param(*case, marks=pytest.mark.long) for case in [(3, 3, 150), (5, 5, 60), (4, 3, 20)])],
)
def test_followers_read_without_messages_and_miss_no_write(distant, size, voters, rtt):
    nodes = with_table(cluster := distant(size, options={**SLOW_TIMERS, "voters": voters}))
    cluster.net.shape(rtt=rtt)
    for node in nodes[1:]:
        wait_until(lambda node=node: reads_without_messages(node), 5, f"{node} has a lease")
    # The others alone would commit before this one has an entry.
    cluster.net.shape(size, rtt=rtt + 100)
    expect_each_write(nodes)


@contextmanager
def reads_beside_writer(leader, query):
    """Yields a function that reads with `query`, and checks that it misses no write and never goes back."""
    ends, newest = threading.Event(), [0]

    def write():
        with connect(leader).open() as link:
            for value in range(1, 100_000):
                link.execute(WRITE)
                newest.append(value)
                if ends.is_set():
                    break

    def read():
        least = max(newest)
        newest.append(value := query("SELECT a FROM t")[0]["a"])
        assert value >= least
        return value

    with ThreadPoolExecutor(1) as threads:
        writer = threads.submit(write)
        try:
            yield read
        finally:
            ends.set()
        writer.result()


# A node chooses detours by their measured durations, so these two cases need an idle machine.
@pytest.mark.alone
def test_a_near_leader_answers_reads_while_commits_are_pending(distant):
    leader, *_, near = with_table(four := distant(4, options={**SLOW_TIMERS, "voters": 3}))
    four.net.shape(2, 3, rtt=80)

    def detours(reads):
        before = near.metric("detoured_reads_total")
        for _ in range(reads):
            read()
        return near.metric("detoured_reads_total") - before

    with reads_beside_writer(leader, near.query) as read:
        wait_until(lambda: detours(20) >= 15, 20, "most reads go to the leader")
        near.worker.ok("read_mode", mode=LINEARIZABLE | LOCAL_ONLY)
        assert detours(5) == 0
        near.worker.ok("read_mode", mode=LINEARIZABLE)
        wait_until(lambda: detours(20) >= 15, 20, "most reads go to the leader again")
    wait_until(lambda: detours(20) == 0, 20, "the copy answers again")


@pytest.mark.alone
def test_a_session_that_only_reads_connects_for_detours_and_needs_no_connection(distant):
    leader, *_, near = with_table(four := distant(4, options={**SLOW_TIMERS, "voters": 3}))
    four.net.shape(2, 3, rtt=80)

    def on_the_host():
        db = libdqlitepy.open("test.db", cluster=four.list, local_node=near.address, require_tls="no", timeout=60)

        def query(sql):
            return [{"a": a} for (a,) in db.execute(sql)]

        def count(kind):
            return metric_value(libdqlitepy.metrics(), f"{kind}_reads_total")

        def detours(reads):
            before = count("detoured")
            for _ in range(reads):
                read()
            return count("detoured") - before

        def on_leader():
            return [it.id for it in client.sessions().sessions if (it.member, it.pid) == (leader.address, os.getpid())]

        with closing(db), libdqlitepy.Client(four.addresses) as client, reads_beside_writer(leader, query) as read:
            wait_until(lambda: detours(20) >= 15, 20, "most reads go to the leader")
            (session,) = on_leader()
            client.end_session(session)
            wait_until(lambda: not on_leader(), 20, "the session has ended")
            redirected = count("redirected")
            wait_until(lambda: detours(1), 20, "a detour finds its connection closed")
            # On a busy machine the copy may refuse a read, which then needs a connection.
            assert (detours(5) == 0 and not on_leader()) or count("redirected") > redirected

    call_in(four.net.name(near.number), on_the_host)


def test_detours_neither_take_other_clients_places_nor_change_a_result(distant):
    four, places = distant(4, options={**SLOW_TIMERS, "voters": 3}), 40
    resource.prlimit(four[1].spawn().process.pid, resource.RLIMIT_NOFILE, (4 * places, 4 * places))
    four[1].worker.ok("set_option", option="bootstrap", value=FORCE)
    four[1].worker.send("start").ok(60)
    leader, *_, near = with_table(four)
    four.net.shape(2, 3, rtt=80)

    def detours():
        return metric_value(libdqlitepy.metrics(), "detoured_reads_total")

    def take_detours(db):
        before = detours()
        wait_until(lambda: [db.execute("SELECT a FROM t").fetchall() for _ in range(20)] and detours() > before, 20)

    def on_the_host():
        keys = {"cluster": four.list, "local_node": near.address, "require_tls": "no", "timeout": 60}
        with ExitStack() as stack:
            client = stack.enter_context(libdqlitepy.Client(four.addresses))
            reader, writer, other = (stack.enter_context(closing(libdqlitepy.open("test.db", **keys))) for _ in range(3))

            def on_leader():
                return sum((it.member, it.pid) == (leader.address, os.getpid()) for it in client.sessions().sessions)

            with reads_beside_writer(leader, None):
                for db in reader, writer, other:
                    take_detours(db)
                # Only the connection to the leader compiles this.
                other.describe("PRAGMA case_sensitive_like = ON")
                before = detours()
                assert {other.execute("SELECT 'a' LIKE 'A' FROM t").fetchall()[0] for _ in range(30)} == {(1,)}
                assert detours() == before
            writer.executescript("CREATE TEMP TABLE own(a)")
            assert on_leader() == 3
            for _ in range(places * 3 // 4 + 1):
                stack.enter_context(connect(leader).open())
            # On a busy machine the copy may refuse a read, which then needs an ordinary connection.
            wait_until(lambda: on_leader() == 2 or metric_value(libdqlitepy.metrics(), "redirected_reads_total") > redirected, 20)
            assert reader.execute("SELECT count(*) FROM t").fetchall() == [(1,)]
            assert writer.execute("SELECT count(*) FROM own").fetchall() == [(0,)]

    redirected = metric_value(libdqlitepy.metrics(), "redirected_reads_total")
    call_in(four.net.name(near.number), on_the_host)


def test_a_leader_in_another_time_zone_answers_reads_in_the_readers_zone(distant, monkeypatch):
    four = distant(4, options={**SLOW_TIMERS, "voters": 3})
    monkeypatch.setenv("TZ", "EAST-11")
    four[1].start()
    monkeypatch.setenv("TZ", "UTC0")
    leader, *_, near = with_table(four)
    leader.exec("CREATE VIEW clock AS SELECT time(0, 'unixepoch', 'localtime') AS time FROM t")
    assert leader.query("SELECT * FROM clock") == [{"time": "11:00:00"}]
    four.net.shape(2, 3, rtt=80)
    with reads_beside_writer(leader, None):
        for _ in range(60):
            assert near.query("SELECT * FROM clock") == [{"time": "00:00:00"}]


def test_a_distant_leader_answers_no_reads_while_commits_are_pending(distant):
    three = distant(3, options=SLOW_TIMERS)
    leader, far, _ = three.start().nodes
    three.make_leader(leader)
    leader.open_db().exec("CREATE TABLE t(a); INSERT INTO t VALUES (0)")
    # A proof that takes two such round trips is refused, so not even a busy machine makes a detour worthwhile.
    three.net.shape(rtt=200)
    far.open_db().worker.ok("read_mode", mode=LINEARIZABLE)
    with reads_beside_writer(leader, far.query) as read:
        wait_until(lambda: read() >= 15, 20, "fifteen commits")
    assert far.metric("detoured_reads_total") == 0 < far.metric("linearizable_reads_total")


@pytest.mark.parametrize("way", ["lease", "subscription"])
def test_a_follower_does_not_answer_the_notice_of_a_commit(distant, way):
    leader, follower, _ = with_table(three := distant(3, options=SLOW_TIMERS))
    with connect(leader).open() as link, connect(follower) as reader:
        if way == "subscription":
            subscribe(link, follower)
        with three.net.counting(follower.number) as answers, three.net.counting(leader.number) as sent:
            for _ in range(40):
                assert way != "lease" or wait_until(lambda: fresh_index(reader))
                link.execute(WRITE)
    assert sent[NOTICE] > 0 and 0 < answers["acknowledgements"] < 50, (sent, answers)


def test_entries_that_follow_closely_carry_the_commit_index(distant, tmp_path, monkeypatch):
    """While the nodes' clocks stand, every entry is prompt and no timer fires."""
    library, stopped_at = tmp_path / "stopped_clock.so", tmp_path / "stopped"
    source = Path(__file__).with_name("stopped_clock.c")
    subprocess.run(["cc", "-shared", "-fPIC", f'-DSTOPPED_AT="{stopped_at}"', source, "-o", library], check=True)
    three = distant(3, options=SLOW_TIMERS)
    monkeypatch.setenv("LD_PRELOAD", str(library))
    leader, follower, _ = with_table(three)

    def notices():
        return three.net.counts(leader.number)[NOTICE]

    def commit(count):
        """Returns the number of notices so far. The last entry tells the follower of the commit before it."""
        link.execute(count * f"{WRITE};")
        last = three.status(leader)["last_index"]
        wait_until(lambda: three.status(follower)["last_index"] == last)
        wait_until(lambda: three.status(follower)["applied_index"] >= last - 1)
        return notices()

    with connect(leader).open() as link:
        subscribe(link, follower)
        wait_until(lambda: commit(1))
        # The clocks stop in the future, so that none runs backwards.
        ends = [time.clock_gettime_ns(it) + 500_000_000 for it in (time.CLOCK_MONOTONIC, time.CLOCK_BOOTTIME)]
        stopped_at.symlink_to(" ".join(map(str, ends)))
        try:
            wait_until(lambda: time.clock_gettime_ns(time.CLOCK_BOOTTIME) > ends[1])
            before = commit(12)
            assert commit(40) == before
        finally:
            stopped_at.unlink()
        wait_until(lambda: notices() == before + 1, 10, "the notice of the last commit")


def test_writes_continue_without_a_holder_and_it_answers_only_bounded_reads(cluster):
    leader, _, holder = with_table(three := cluster(3, options=SLOW_TIMERS))
    with connect(holder) as link:
        before = wait_until(lambda: fresh_index(link))
        three.net.cut(leader.number, holder.number)
        leader.exec("UPDATE t SET a = 1")
        assert fresh_index(link) == 0
        assert fresh_index(link, age=600_000) == before
        three.net.heal()
        assert wait_until(lambda: fresh_index(link)) > before


@pytest.mark.long
@pytest.mark.parametrize("reader", [1, 2], ids=["leader", "follower"])
def test_a_lease_is_renewed_after_a_read_until_the_cluster_is_idle(distant, reader):
    with_table(three := distant(3, options=SLOW_TIMERS))

    def packets_in_two_seconds():
        with three.net.counting(reader) as counts:
            time.sleep(2)  # the period of the count
        return counts["packets"]

    wait_until(lambda: packets_in_two_seconds() == 0, 15, "silence")
    three[reader].query("SELECT a FROM t")
    packets_in_two_seconds()
    assert packets_in_two_seconds() >= 10
    wait_until(lambda: packets_in_two_seconds() == 0, 15, "silence")


@needs_earlier
@pytest.mark.long
@pytest.mark.parametrize("earlier", [1, 2], ids=["leader", "voter"])
def test_reads_beside_an_earlier_release(distant, earlier):
    three = distant(3)
    three[earlier].library = Path(EARLIER)
    three.start().make_leader(three[1])
    three[1].open_db().exec("CREATE TABLE t(a); INSERT INTO t VALUES (0)")
    three[3].open_db().worker.ok("read_mode", mode=1)
    three.net.shape(3, rtt=80)
    expect_each_write([three[1], three[3]])
    if earlier == 2:
        wait_until(lambda: reads_without_messages(three[3]), 5, "a lease")
