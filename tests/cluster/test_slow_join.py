"""A node that takes long to catch up when it joins."""

from support import wait_until
from support.harness import OK


def test_the_founders_snapshot_does_not_make_a_joining_node_stop(cluster):
    """The snapshot names the founder as the only member. The entry that adds the node follows megabytes later on a slow link."""
    two = cluster(2, options={"snapshot_params": [64, 64, 0]})
    founder, joiner = two.nodes
    founder.start().open_db().exec("CREATE TABLE t(a)")
    for _ in range(135):
        founder.exec("INSERT INTO t VALUES (0)")
    # A snapshot that is due while another is written begins only with the next write.
    wait_until(lambda: len(list(founder.dir.glob("snapshot-*.meta"))) == 2 or not founder.exec("UPDATE t SET a = a + 1"), 10)
    for _ in range(8):
        founder.exec("INSERT INTO t VALUES (randomblob(1000000))")
    two.net.limit(joiner.number, "8mbit")
    joiner.start()

    def has_caught_up():
        log = joiner.worker.log.read_text()
        assert "founded a cluster of its own" not in log, log
        return two.members()[joiner.id][1] == 0

    wait_until(has_caught_up, 30, "the second node votes")
    assert list(joiner.dir.glob("snapshot-*.meta"))
    assert joiner.worker.call("open_db").code == OK
    assert joiner.query("SELECT count(*) AS n FROM t") == [{"n": 143}]
