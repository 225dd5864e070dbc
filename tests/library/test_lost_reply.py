"""The leader has taken a node in, and its answer never arrives."""

import socket
import threading

import pytest
from dqlitepy import Client, Node

import support
from support import wire
from support.forwarder import Forwarder, copy, in_background, requests


class AnswerLoser(Forwarder):
    """Stands before a node. The answer to the first ADD is kept back: `lost` is called then, and both ends are closed."""

    def __init__(self, address, bind):
        self.lost = lambda: None
        self.adds, self.done = 0, threading.Event()
        super().__init__(address, bind)

    def serve(self, client):
        keep_back = threading.Event()

        def may_pass():
            if not keep_back.is_set():
                return True
            self.lost()
            self.done.set()
            return False

        with self.connect(client) as server:
            in_background(copy, server.socket, client, may_pass)
            try:
                for kind, header, body in requests(client):
                    if kind == wire.ADD:
                        self.adds += 1
                        if self.adds == 1:
                            keep_back.set()
                    server.send(header + body)
                    if kind == wire.CONNECT:
                        return copy(client, server.socket)  # raft's, in another format
            finally:
                server.socket.shutdown(socket.SHUT_RDWR)


@pytest.fixture
def leader(tmp_path):
    """Its address is a forwarder's."""
    address, bind = support.free_address(), support.free_address()
    node = Node(address, tmp_path / "leader", node_id=1, bind_address=bind)
    node.start()
    node.forwarder = AnswerLoser(address, bind)
    yield node
    node.forwarder.close()
    support.end(node)


def check_members(leader, address):
    with Client([leader.forwarder.target]) as client:
        assert [(member.id, member.address) for member in client.cluster()] == [(1, leader.address), (2, address)]


def test_the_start_goes_on(tmp_path, address, leader):
    node = Node(address, tmp_path / "node", node_id=2, cluster=[leader.address, address])
    try:
        node.start()
        assert leader.forwarder.done.is_set() and leader.forwarder.adds == 1
        check_members(leader, address)
        node.open_db("app.db")
        node.exec("CREATE TABLE t(a)")
    finally:
        support.end(node)


def test_a_client_looks_whether_it_is_done(leader):
    nobody = support.free_address()
    with Client([leader.address]) as client:
        client.add(2, nobody)
        assert leader.forwarder.done.is_set() and leader.forwarder.adds == 1
    check_members(leader, nobody)


START = """
import sys
from dqlitepy import Node
Node(sys.argv[1], sys.argv[2], node_id=2, cluster=[sys.argv[3], sys.argv[1]]).start()
"""


def test_the_next_start_goes_on(tmp_path, address, leader):
    """The process ends before it knows that it is a member."""
    processes = []

    def lost():
        processes[0].kill()
        processes[0].wait()

    leader.forwarder.lost = lost
    processes.append(support.python(START, address, tmp_path / "node", leader.address))
    assert leader.forwarder.done.wait(80)
    processes[0].communicate()
    node = Node(address, tmp_path / "node", node_id=2, cluster=[leader.address, address])
    try:
        node.start()
        assert leader.forwarder.adds == 1
        check_members(leader, address)
        node.open_db("app.db")
        node.exec("CREATE TABLE t(a)")
    finally:
        support.end(node)
