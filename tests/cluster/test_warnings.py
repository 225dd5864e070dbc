"""Warnings about settings that are dangerous outside of one host."""

from support import wait_until

from .member_lists import START

WARNING = "does not use TLS"


def test_a_node_that_others_reach_without_tls_warns_once(cluster):
    one = cluster(1, listed=False)
    one.net.is_trusted = False
    one[1].start(START).open_db()
    # The log has a thread of its own.
    wait_until(lambda: WARNING in one[1].log(), what=one[1].log)
    log = one[1].worker.log.read_text()
    assert log.count(WARNING) == 1 and one[1].address in log, log
