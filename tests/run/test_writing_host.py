"""With the default timers, the only host that writes leads within a minute."""

import pytest
from support.slow_links import why_no_slow_links

from .distant import Program, leader_first, three_hosts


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
            writer("""
db, end = connect(), time.monotonic() + 50
db.execute("CREATE TABLE t(a)")
while time.monotonic() < end:
    db.executescript("BEGIN IMMEDIATE; INSERT INTO t VALUES (1); COMMIT")
    time.sleep(0.2)
""")
        assert cluster.leader() is (leader if options else follower)
