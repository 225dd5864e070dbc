"""The last program of a host hands its vote over when it exits, so that the other host of two continues."""

from contextlib import ExitStack

import libdqlitepy
import pytest
from support import free_address, wait_until

from .embedded_nodes import TABLE
from .hosts import Host, marker


@pytest.mark.parametrize(
    "order", [[[0]], [[0], [1]], [[1], [0]], [[0, 1]]], ids=["one", "keeper first", "keeper last", "together"]
)
@pytest.mark.parametrize("leads", [False, True])
def test_the_other_host_continues_after_the_last_exit(tmp_path, order, leads):
    addresses = [free_address(), free_address()]
    markers = {
        address: marker(tmp_path / f"{at}.db", database="app", address=address, dir=f"data{at}", cluster=",".join(addresses))
        for at, address in enumerate(addresses)
    }
    with ExitStack() as stack:
        first = {address: stack.enter_context(Host(path)) for address, path in markers.items()}
        first[addresses[1]].sql(TABLE)
        client = stack.enter_context(libdqlitepy.Client(addresses))

        def both_vote():
            return [member.role for member in client.cluster()] == [libdqlitepy.VOTER] * 2

        wait_until(both_vote, 30)
        leaving, staying = sorted(addresses, key=lambda address: (address == client.leader()) != leads)
        programs = [first[leaving], *(stack.enter_context(Host(markers[leaving])) for _ in range(sum(map(len, order)) - 1))]
        for program in programs:
            program.sql("INSERT INTO t(a) VALUES (1)")
        for group in order:
            assert both_vote()
            for at in group:
                programs[at].process.stdin.close()
            assert [programs[at].process.wait(30) for at in group] == [0] * len(group)
            first[staying].sql("INSERT INTO t(a) VALUES (2)")
        assert first[staying].sql("SELECT count(*) FROM t") == [(len(programs) + len(order),)]
        stack.enter_context(Host(markers[leaving])).sql("INSERT INTO t(a) VALUES (3)")
        wait_until(both_vote, 30)
