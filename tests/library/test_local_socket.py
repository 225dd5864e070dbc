"""A client on the node's host connects through the Unix socket beside the port."""

from contextlib import closing
from pathlib import Path

import libdqlitepy
import support

CONNECTED = "03"


def connections(address):
    rows = [line.split() for line in Path("/proc/net/unix").read_text().splitlines()]
    return sum(row[5] == CONNECTED and row[-1] == f"@dqlitepy/{address}" for row in rows)


def test_a_client_of_the_same_host_uses_the_socket(tmp_path, address):
    with libdqlitepy.Node(address, tmp_path), closing(libdqlitepy.connect(addresses=address)) as db:
        assert db.execute("SELECT 1").fetchall() == [(1,)]
        support.wait_until(lambda: connections(address))  # the table may skip lines while others change it
    support.wait_until(lambda: not connections(address))
