"""Starting on the directory of a node that runs: refused, and the running node keeps what is written to it. Engines before
1.16.5, under which go-dqlite of Debian 12 runs, take no lock on their directory."""

import shutil
import signal
import socket
import threading

import pytest
import support
from dqlitepy import Node, NodeError
from support import godqlite


class Idle(godqlite.Demo):
    """One that is asked for nothing."""

    def answers(self):
        with socket.socket() as probe:
            return probe.connect_ex(support.host_and_port(self.api)) == 0


def names_in(directory):
    """Leaves out the temporary file through which go-dqlite replaces cluster.yaml."""
    return {path.name for path in directory.iterdir() if not path.name.startswith(".cluster.yaml")}


def refused(address, directory):
    before = names_in(directory)
    node = Node(address, directory, bind_address=support.free_address())
    try:
        with pytest.raises(NodeError, match="in use by"):
            node.start()
    finally:
        support.end(node)
    # The running node prepares open segments in the background.
    assert {name for name in names_in(directory) if name in before or not name.startswith("open-")} == before


def test_a_running_go_dqlite(go, tmp_path, address):
    demo = godqlite.Demo(go, tmp_path, address)
    try:
        for n in range(20):
            assert demo.put(f"key{n}", "before")
        refused(address, tmp_path / address)
        for n in range(20):
            assert demo.put(f"key{n}", "after")
    finally:
        demo.end()
    node = support.running_node(address, tmp_path / address, bind_address=support.free_address())
    node.open_db("demo")
    assert node.query("SELECT count(*) AS n FROM model WHERE value = 'after'") == [{"n": 20}]
    support.end(node)


def test_a_go_dqlite_that_has_written_nothing_since_its_start(go, tmp_path, address):
    """Such a follower has no file open."""
    others = [support.free_address() for _ in range(2)]
    demos = [godqlite.Demo(go, tmp_path, address)]
    try:
        demos += [godqlite.Demo(go, tmp_path, other, join=address) for other in others]
        demos.pop().end()
        demos.append(Idle(go, tmp_path, others[1]))
        refused(others[1], tmp_path / others[1])
        # Also if it is slow to answer.
        demos[-1].process.send_signal(signal.SIGSTOP)
        threading.Timer(1, demos[-1].process.send_signal, [signal.SIGCONT]).start()
        refused(others[1], tmp_path / others[1])
    finally:
        for demo in demos:
            demo.end()


def test_a_directory_that_was_in_use(go, tmp_path, address):
    """After a crash, and as a copy, it starts."""
    demo = godqlite.Demo(go, tmp_path, address)
    assert demo.put("key", "value")
    demo.end(signal.SIGKILL)
    shutil.copytree(tmp_path / address, tmp_path / "copy")
    for directory in (address, "copy"):
        node = support.running_node(address, tmp_path / directory, bind_address=support.free_address())
        node.open_db("demo")
        assert node.query("SELECT value FROM model WHERE key = 'key'") == [{"value": "value"}]
        support.end(node)
