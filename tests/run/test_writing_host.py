"""With the default timers, the only host that writes leads within a minute, unless that harms the others."""

import pytest
from support import wait_until
from support.slow_links import why_no_slow_links

from .distant import Program, leader_first, three_hosts

JOB = """
db, end = connect(), time.monotonic() + 50
db.execute("CREATE TABLE t(a)")
while time.monotonic() < end:
    db.executescript("BEGIN IMMEDIATE; INSERT INTO t VALUES (1); COMMIT")
    time.sleep(0.2)
"""


@pytest.mark.long
@pytest.mark.alone
@pytest.mark.parametrize("options", [[], ["--sticky-leader"]], ids=["default", "sticky"])
def test_the_only_writing_host_leads_unless_the_leader_is_sticky(tmp_path, options):
    if reason := why_no_slow_links():
        pytest.skip(reason)
    with three_hosts(tmp_path, *options) as cluster:
        leader, follower, _ = leader_first(cluster)
        cluster.net.shape(rtt=20)
        with Program(follower) as writer:
            writer(JOB)
        assert cluster.leader() is (leader if options else follower)


@pytest.mark.long
@pytest.mark.alone
def test_a_remote_host_leads_only_during_its_job(tmp_path):
    if reason := why_no_slow_links():
        pytest.skip(reason)
    with three_hosts(tmp_path) as cluster:
        leader, remote, _ = leader_first(cluster)
        cluster.net.shape(remote.number, rtt=200)
        with Program(remote) as writer:
            writer(JOB)
        assert cluster.leader() is remote
        wait_until(lambda: "returns the leadership" in remote.log(), 45)
        wait_until(lambda: cluster.leader() is leader)


@pytest.mark.long
@pytest.mark.alone
def test_a_host_with_a_broken_link_does_not_lead(tmp_path):
    if reason := why_no_slow_links():
        pytest.skip(reason)
    with three_hosts(tmp_path) as cluster:
        leader, follower, other = leader_first(cluster)
        cluster.net.cut(other.number, follower.number)
        with Program(follower) as writer:
            writer(JOB)
        assert cluster.leader() is leader
        other.sql("app.db", "INSERT INTO t VALUES (2)")
