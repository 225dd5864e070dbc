"""An entry that takes long to reach the followers neither stops reads nor deposes the leader."""

import pytest
from support import wait_until
from support.harness import SLOW_TIMERS
from support.network import run

from . import storm
from .own_copy import connect, fresh_index, neighbour, with_table

pytestmark = pytest.mark.long
SIZE = 2_000_000


@pytest.mark.parametrize("encrypted", [False, True], ids=["plain", "tls"])
def test_reads_continue_while_an_entry_travels(distant, tmp_path, monkeypatch, encrypted):
    for name, path in storm.create_certificate(tmp_path / "certificates", 3).items() if encrypted else ():
        monkeypatch.setenv(name, path)
    leader, follower, _ = with_table(three := distant(3, options={**SLOW_TIMERS, "timeout": 300_000}))
    three.net.shape(rtt=20, mbit=1)
    start = three.net.counts(2, 3)["received"]

    def received():
        return three.net.counts(2, 3)["received"] - start

    commit = leader.worker.send("exec", sql=f"INSERT INTO t VALUES (randomblob({SIZE}))")
    wait_until(lambda: received() > SIZE / 10, 10, "the entry is on its way")
    for node in 3 * [leader, follower]:
        assert node.query("SELECT count(*) AS n FROM t") == [{"n": 1}]
    if not encrypted:
        with connect(leader) as link:
            link.open("first-use.db").query("SELECT * FROM sqlite_schema")
        with connect(follower) as link:
            wait_until(lambda: fresh_index(link), 10, "a grant")
    assert all(three.net.counts(number)["received"] < SIZE for number in (2, 3)), "a read has waited for the entry"
    three.net.shape()
    commit.ok()
    assert follower.query("SELECT count(*) AS n FROM t") == [{"n": 2}]


@pytest.mark.alone
def test_an_entry_that_travels_for_long_deposes_nobody(distant):
    """It takes 40 s, and heartbeats alone keep a leader for 30 s."""
    leader, *_ = with_table(three := distant(3, options={"timeout": 300_000}))
    term = three.status(leader)["term"]
    three.net.shape(2, 3, rtt=20, mbit=0.8)
    leader.exec(f"INSERT INTO t VALUES (randomblob({2 * SIZE}))")
    assert three.status(leader)["term"] == term


def test_a_large_commit_of_the_extension_may_outlast_its_timeout(distant):
    """It travels for 8 s, and the timeout is 5 s."""
    leader, *_ = with_table(three := distant(3, options=SLOW_TIMERS))
    three.net.shape(2, 3, rtt=20, mbit=2)
    neighbour(leader).ok("sqlite_exec", sql=f"INSERT INTO t VALUES (randomblob({SIZE}))")
    assert leader.query("SELECT count(*) AS n FROM t") == [{"n": 2}]


def test_a_writer_behind_a_commit_that_is_lost_keeps_nothing_of_it(distant):
    """The first writer dies with the leader, so the next leader has exactly the state before both commits."""
    leader, follower, _ = with_table(three := distant(3, options=SLOW_TIMERS))
    second = neighbour(leader)
    second.ok("sqlite_query", sql="PRAGMA busy_timeout = 60000")
    second.ok("sqlite_query", sql="SELECT * FROM t")
    last = three.status(leader)["last_index"]
    # The bucket drops all full packets. A slow link would also lose heartbeats, and let the entry arrive in the end.
    qdisc = ["tc", "-n", three.net.name(leader.number), "qdisc"]
    run(*qdisc, "add", "dev", "eth0", "root", "tbf", "rate", "1gbit", "burst", "1000", "limit", "1m")
    leader.worker.send("exec", sql="INSERT INTO t VALUES (randomblob(240000))")
    wait_until(lambda: three.status(leader)["last_index"] == last + 1)
    behind = second.send("sqlite_exec", sql="INSERT INTO t SELECT count(*) FROM t")
    wait_until(lambda: three.status(leader)["last_index"] == last + 2)
    leader.worker.pause()
    # The kernel would send the rest of the entries.
    three.net.reset(leader.number)
    leader.kill()
    run(*qdisc, "del", "dev", "eth0", "root")
    assert behind.ok() == [2, 1]
    assert follower.query("SELECT a FROM t") == [{"a": 0}, {"a": 1}]
    assert follower.query("PRAGMA integrity_check") == [{"integrity_check": "ok"}]
