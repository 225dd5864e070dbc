"""A client on another host sends its first requests together, and must still learn that the node is full."""

import subprocess
import sys

from support import PROGRAM

POOL = """
import sys, libdqlitepy
pool = [libdqlitepy.connect(addresses=[sys.argv[1]], database="a.db", timeout=2) for _ in range(65)]
"""


def test_a_distant_client_learns_of_the_limit(site):
    [host] = site.add("a")
    host.spawn_command("sh", "-c", 'ulimit -n 256 && exec "$@"', "sh", PROGRAM, "serve", host.dir, "--address", host.address)
    host.wait_for_log(" serves ")
    command = site.client.command(sys.executable, "-c", POOL, host.address)
    assert "connection limit of 64" in subprocess.run(command, capture_output=True, text=True, timeout=120, check=False).stderr
