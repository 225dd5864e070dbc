"""Hosts whose nodes run inside the extension."""

from contextlib import ExitStack

import libdqlitepy
import pytest
import support

from .hosts import Host, marker

TABLE = "CREATE TABLE t(id INTEGER PRIMARY KEY, a)"


@pytest.fixture
def hosts(tmp_path):
    """Three programs, each with a node, by address."""
    addresses = [support.free_address() for _ in range(3)]
    with ExitStack() as stack:
        markers = [
            marker(tmp_path / f"{at}.db", database="app", address=address, dir=f"data{at}", cluster=",".join(addresses))
            for at, address in enumerate(addresses)
        ]
        hosts = {address: stack.enter_context(Host(path)) for address, path in zip(addresses, markers, strict=True)}
        hosts[addresses[2]].sql(TABLE)
        with libdqlitepy.Client(addresses) as client:
            support.wait_until(lambda: [member.role for member in client.cluster()] == [0] * 3, 30)
        yield hosts


def leader_of(hosts):
    with libdqlitepy.Client(list(hosts)) as client:
        return client.leader()
