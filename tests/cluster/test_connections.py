"""Connections between members."""

import time

from support import wait_until
from support.network import PORT, run


def test_followers_are_connected_before_an_election(cluster):
    """Otherwise the request for a vote and its answer would wait for a new connection each."""
    three = cluster(3)
    three.start()
    three.settle()
    one, other = three.followers()

    def is_connected(source, target):
        to = ["dst", three.net.host(target.number), "dport", "=", f":{PORT}"]
        return run(*three.net.enter(source.number), "ss", "-Hnt", "state", "established", *to).stdout

    def stay_connected():
        """Those of clients are short."""
        for _ in range(5):
            if not (is_connected(one, other) and is_connected(other, one)):
                return False
            time.sleep(0.1)
        return True

    wait_until(stay_connected, 10, "connections between the followers")
