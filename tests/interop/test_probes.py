"""The probes and the check of our members under a leader of go-dqlite."""

import time
from contextlib import closing
from http.client import HTTPConnection

from support import free_address, wait_until
from support.harness import Cluster
from support.program import Server, run


def test_members_are_ready_and_pass_the_check(place, tmp_path):
    def readiness():
        with closing(HTTPConnection(http, timeout=30)) as web:
            web.request("GET", "/readyz")
            answer = web.getresponse()
            return answer.status, answer.read()

    leader, http = place.start("theirs").address, free_address()
    with Cluster(tmp_path / "ours", 2, node=Server) as ours:
        for server, options in zip(ours.nodes, (["--http", http], []), strict=True):
            server.serve(f"{leader},{ours.list}", *options)
            server.wait_for_log(" serves ")
        place.wait_for_roles(3)
        place.lead(leader)
        wait_until(lambda: readiness()[0] == 200, 10, readiness)
        wait_until(lambda: run("status", "--check", leader).returncode == 0 or time.sleep(0.2), 20, lambda: run("status", leader))
        assert place.leader() == leader
