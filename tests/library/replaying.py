"""Breaks the connections of sessions with replay at chosen moments."""

import contextlib
import socket

import libdqlitepy
import pytest
import support
from support import wire
from support.metrics import metric_values
from support.proxy import Proxy


class Cutter(Proxy):
    def __init__(self, address, target):
        # Each number is a count of messages that pass before the next one is lost.
        self.countdowns = []
        self.counts_only_rows = False
        # For a column's name, a function that runs after the first message with it. The proxy reads no rows meanwhile.
        self.amid_rows = {}
        super().__init__(address, target)

    def answers(self, server):
        for answer in Proxy.answers(server):
            if (countdowns := self.countdowns) and (answer[0] == wire.ROWS or not self.counts_only_rows):
                countdowns[0] -= 1
                if countdowns[0] < 0:
                    countdowns.pop(0)
                    raise ConnectionResetError
            yield answer
            for name in list(self.amid_rows):
                if answer[0] == wire.ROWS and name in answer[2]:
                    self.amid_rows.pop(name)()

    def cut(self, marker, meanwhile=lambda: None):
        """Loses the next request with `marker`. `meanwhile` can take the write lock before the client notices."""

        def release():
            self.held.pop()[0].close()
            meanwhile()

        self.lose("request", marker, release)


def as_distant(address):
    """Returns the IPv6 form of a loopback address. The library takes it for another host's, and so joins requests."""
    try:
        socket.socket(socket.AF_INET6).close()
    except OSError:
        pytest.skip("needs IPv6")
    return "[::ffff:{}]:{}".format(*support.host_and_port(address))


@contextlib.contextmanager
def proxied_node(folder, is_distant=False, **options):
    address, bind = support.free_address(), support.free_address()
    with libdqlitepy.Node(as_distant(address) if is_distant else address, folder, bind_address=bind, **options) as node:
        node.proxy = Cutter(address, bind)
        with contextlib.closing(node.proxy):
            yield node


def metric(name, **labels):
    return sum(metric_values(libdqlitepy.metrics(), f"{name}_total", **labels))
