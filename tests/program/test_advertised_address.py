"""A node with a bind address joins if its advertised address leads to it, and is refused if that leads to another node."""

import contextlib
import itertools
import json
import os
import time
from pathlib import Path

import pytest
from support import PROGRAM, free_address, wait_until
from support.forwarder import Forwarder
from support.program import Server, run, servers


def comes_from(server, client):
    """Returns whether the other end of an accepted connection belongs to the process of `server`."""
    links = set()
    for path in Path(f"/proc/{server.worker.process.pid}/fd").iterdir():
        with contextlib.suppress(FileNotFoundError):
            links.add(os.readlink(path))
    ports = [f"{end[1]:04X}" for end in (client.getpeername(), client.getsockname())]
    rows = map(str.split, Path("/proc/net/tcp").read_text().splitlines())
    return any([row[1][-4:], row[2][-4:]] == ports and f"socket:[{row[9]}]" in links for row in rows)


@contextlib.contextmanager
def proxy(target, dropped=(), delay=0.0, uncounted=None):
    """Yields an address that leads to `target` after `delay` seconds, except for the connections with the `dropped` numbers.

    Those of the server `uncounted` get no number.
    """
    numbers = itertools.count(1)

    class Unreliable(Forwarder):
        def serve(self, client):
            if (uncounted and comes_from(uncounted, client)) or next(numbers) not in dropped:
                time.sleep(delay)
                super().serve(client)

    with contextlib.closing(Unreliable(free_address(), target)) as forwarder:
        yield forwarder.address


def join(cluster, joining, address):
    """Returns the log of the node, once it serves or has exited."""
    where = ("--address", address, "--bind", joining.address, "--cluster", cluster[1].address)
    joining.spawn_command(PROGRAM, "serve", joining.dir, *where)
    wait_until(lambda: " serves " in joining.log() or not joining.alive, 30, joining.log)
    return joining.log()


def members(cluster):
    return [it["address"] for it in json.loads(run("status", "--json", cluster[1].address).stdout)["members"]]


def test_a_node_whose_address_begins_to_work_does_not_take_itself_for_another(node):
    joining = Server(node, node.net.grow())
    with proxy(joining.address, dropped={1}) as address:
        assert " serves " in join(node, joining, address)
        assert members(node) == [node[1].address, address]


def test_a_node_whose_address_is_slow_does_not_take_itself_for_another(tmp_path, monkeypatch):
    """The TLS handshake waits for the proxy, as a connection waits for a slow lookup of a name."""
    assert run("secret", tmp_path / "secret").returncode == 0
    monkeypatch.setenv("DQLITEPY_TLS_SECRET", (tmp_path / "secret").read_text())
    with servers(tmp_path, 1) as cluster:
        joining = Server(cluster, cluster.net.grow())
        with proxy(joining.address, delay=0.6) as address:
            assert " serves " in join(cluster, joining, address)
            assert members(cluster) == [cluster[1].address, address]


def expect_refusal(cluster, dropped=()):
    joining = Server(cluster, cluster.net.grow())
    with proxy(cluster[1].address, dropped, uncounted=cluster[1]) as address:
        assert "another node answers there" in join(cluster, joining, address)
    assert joining.wait_for_exit() == 1
    assert members(cluster) == [cluster[1].address]


@pytest.mark.parametrize("dropped", [(), (1,), (3,), (4,), (3, 4), (3, 4, 5, 6)], ids=str)
def test_an_address_at_which_another_node_has_answered_is_refused(node, dropped):
    """Each of the two checks has two connections. The lone node also asks that address who has connected to it."""
    assert run("--create", node.list, "app.db", "CREATE TABLE t(a)").returncode == 0
    expect_refusal(node, dropped)


def test_an_empty_node_keeps_its_cluster_if_the_address_of_a_newcomer_leads_to_it(node):
    """It asks the newcomer for the members, and gets its own answer."""
    expect_refusal(node)
    assert run("--create", node.list, "app.db", "CREATE TABLE t(a)").returncode == 0


def test_the_check_reports_an_address_that_leads_to_another_member(node):
    """The address leads nowhere while the node joins, so the node cannot notice the mistake."""
    joining = Server(node, node.net.grow())
    with proxy(node[1].address, dropped={1, 2}) as address:
        assert " serves " in join(node, joining, address)
        done = run("status", "--check", node[1].address)
    assert done.returncode == 1
    assert f"{address} leads to another node" in done.stdout + done.stderr
