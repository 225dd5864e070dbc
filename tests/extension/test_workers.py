"""A worker on the leader's host reads without a request while nothing changes, and never reads an old state that way."""

import os
import signal
import subprocess
from contextlib import ExitStack
from pathlib import Path

import pytest
import support
from support.program import run
from support.tools import need

from .hosts import Host, marker

COUNTER = "CREATE TABLE t AS SELECT 0 AS v"
READS = 1000
READ = f"result = {{one(db, 'SELECT v FROM t') for _ in range({READS})}}.pop()"


def ask(host, code):
    host.send(code)
    return host.receive()


def segments(host):
    """Returns the permissions of the shared memory segments that a process has."""
    return [line.split()[1] for line in Path(f"/proc/{host.process.pid}/maps").read_text().splitlines() if "SYSV" in line]


class Node(Host):
    """A process that runs a node, which holds a counter."""

    def __init__(self, folder, **settings):
        super().__init__(marker(folder / "node.db", database="app", dir="data", **settings))
        self.sql(COUNTER.replace("TABLE", "TABLE IF NOT EXISTS"))
        ask(self, f"node = libdqlitepy.Node({settings['address']!r}, {str(folder / 'data')!r}); node.start()")

    def requests(self):
        samples = ask(self, "result = node.metrics()['dqlitepy_node_served_requests_total']['samples']")
        return sum(sample["value"] for sample in samples)

    def requests_during(self, action):
        before = self.requests()
        action()
        return self.requests() - before


@pytest.fixture
def pair(tmp_path):
    """A node, and a worker that has its shared state."""
    address = support.free_address()
    with Node(tmp_path, address=address) as node, Host(marker(tmp_path / "app", cluster=address)) as worker:
        assert ask(worker, READ) == 0 and segments(worker) == ["r--s"]
        yield node, worker


def test_a_worker_sends_requests_only_after_a_change(pair):
    node, worker = pair
    assert node.requests_during(lambda: ask(worker, READ)) < READS / 10
    for value in range(1, 100):
        node.sql("UPDATE t SET v = v + 1")
        assert worker.sql("SELECT v FROM t") == [(value,)]


def test_a_worker_of_another_user_does_so_with_tls(tmp_path):
    need("root")
    address = support.free_address()
    assert run("certs", tmp_path / "tls", support.host_and_port(address)[0]).returncode == 0
    (certificate,) = tmp_path.glob("tls/*/cluster.crt")
    tls = {"tls_cert": certificate, "tls_key": certificate.with_suffix(".key")}
    with Node(tmp_path, address=address, **tls) as node, Host(marker(tmp_path / "app", cluster=address, **tls)) as worker:
        ask(worker, "os.setuid(54321)")
        assert node.requests_during(lambda: ask(worker, READ)) < READS / 10


@pytest.mark.parametrize("namespace", ["--ipc", "--time --boottime=-5"])
def test_a_worker_with_other_memory_or_another_clock_sends_requests(tmp_path, namespace):
    unshare = ["unshare", *namespace.split()]
    if subprocess.run([*unshare, "true"], capture_output=True, check=False).returncode:
        pytest.skip("this needs root, and a kernel with such namespaces")
    address = support.free_address()
    with Node(tmp_path, address=address) as node, Host(marker(tmp_path / "app", cluster=address), *unshare) as worker:
        assert node.requests_during(lambda: ask(worker, READ)) >= READS


def test_the_state_of_a_killed_node_is_not_used_although_its_child_lives(pair, tmp_path):
    node, worker = pair
    with ExitStack() as stack:
        child = ask(node, "result = os.fork() or __import__('time').sleep(60) or os._exit(0)")
        stack.callback(os.kill, child, signal.SIGKILL)
        successor = stack.enter_context(Host(tmp_path / "node.db"))
        successor.sql("SELECT v FROM t")
        ask(worker, READ)
        node.kill()
        successor.sql("UPDATE t SET v = 1")
        assert worker.sql("SELECT v FROM t") == [(1,)]
        assert ask(worker, READ) == 1 and segments(worker) == ["r--s"]


def test_the_state_of_a_stopped_node_is_not_used(pair):
    node, worker = pair
    ask(node, "node.stop(); node.start(); db.execute('UPDATE t SET v = 1')")
    assert worker.sql("SELECT v FROM t") == [(1,)]


def test_the_state_of_a_paused_leader_ends_with_its_lease(three, tmp_path):
    path = marker(tmp_path / "app", cluster=three.list)
    with Host(path) as worker, Host(path) as writer:
        worker.sql(COUNTER)
        three.settle()
        leader = three.leader()
        ask(worker, READ)
        assert segments(worker) == ["r--s"]
        leader.worker.pause()
        writer.sql("UPDATE t SET v = 1")
        assert worker.sql("SELECT v FROM t") == [(1,)]


def test_a_queueing_writer_asks_again_seldom(pair):
    node, worker = pair
    node.sql("BEGIN IMMEDIATE")
    worker.sql("PRAGMA busy_timeout = 30")

    def wait_in_vain():
        with pytest.raises(AssertionError, match="locked"):
            worker.sql("BEGIN IMMEDIATE")

    # SQLite's busy handler sleeps five times in these 30 ms.
    assert node.requests_during(wait_in_vain) <= 3
