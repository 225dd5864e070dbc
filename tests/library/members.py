"""Fixtures for nodes and clusters in this process."""

import cffi
import pytest
import support
from dqlitepy import Client, Node
from support import LIBRARY

from .header import BEGIN, END, HEADER


@pytest.fixture(scope="module")
def ours():
    ffi = cffi.FFI()
    ffi.cdef(HEADER.read_text().split(BEGIN)[1].split(END)[0])
    return ffi, ffi.dlopen(str(LIBRARY))


@pytest.fixture
def cluster(tmp_path, request):
    """Three nodes in this process, started one after another, and a client. An indirect parameter gives their options."""
    addresses = [support.free_address() for _ in range(3)]
    nodes = [
        Node(address, tmp_path / str(number), node_id=number, cluster=addresses, **getattr(request, "param", {}))
        for number, address in enumerate(addresses, 1)
    ]
    for node in nodes:
        node.start()
    with Client(addresses) as client:
        yield nodes, client
    for node in nodes:
        support.end(node)
