"""A release before 0.10 prevents a rolling upgrade, but a host that has missed the upgrade stops nothing."""

import json
import socket
import struct
import subprocess
import sys
from collections import deque
from contextlib import closing, suppress

import libdqlitepy
import pytest
from support import wait_until, wire
from support.forwarder import Forwarder, copy_both_ways, in_background, requests
from support.harness import Cluster
from support.log_formats import contents
from support.program import Server, addresses, all_vote, run, status
from support.proxy import PULSE

CAUSE = "runs libdqlitepy before 0.10, which does not work with"
REMEDY = "stop all members and workers, install the same release everywhere, and start them all"


class Disguise(Forwarder):
    """While `is_old` is set, gives the profile the flags of 0.9, which names no release."""

    is_old = False

    def serve(self, client):
        client.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        marks = deque()
        with self.connect(client) as server:
            try:
                for number, (kind, header, body) in enumerate(requests(client)):
                    if kind == wire.LEADER:
                        marks.append(body)
                    server.send(header + body)
                    if kind in (wire.CONNECT, PULSE):
                        return copy_both_ways(client, server.socket)
                    if number == 0:
                        in_background(self.answer, server, client, marks)
            finally:
                server.socket.shutdown(socket.SHUT_RDWR)

    def answer(self, server, client, marks):
        with suppress(OSError, wire.Closed):
            while True:
                kind, schema, body = server.response()
                if kind == wire.NODE and marks.popleft() == b"profile?" and self.is_old:
                    at = body.index(b"\0", 8) // 8 * 8 + 8
                    (flags,) = struct.unpack_from("<Q", body, at)
                    body = body[:at] + wire.word(flags & ~(7 << 37) | 1 << 36) + body[at + 8 :]
                client.sendall(wire.message(kind, body, schema, flags=server.flags))
        with suppress(OSError):
            client.shutdown(socket.SHUT_RDWR)


@pytest.fixture
def three(tmp_path, address):
    """Returns a cluster and the disguise of its last member, which is not old yet."""
    with Cluster(tmp_path, 3, node=Server) as cluster, closing(Disguise(cluster.nodes[2].address, address)) as disguise:
        cluster.nodes[2].arguments = ("--bind", address)
        for host in cluster.nodes:
            host.serve()
        wait_until(lambda: all(" serves " in it.log() for it in cluster.nodes) and all_vote(cluster), 60, "three voters")
        sql(cluster.list, "CREATE TABLE t(a)")
        yield cluster, disguise


def sql(listed, text):
    # After a restart without one member, the election can take longer than the shell waits by default.
    done = run("--create", "--timeout", "30", listed, "app.db", text)
    assert done.returncode == 0, done.stderr
    return done.stdout.strip()


@pytest.mark.long
def test_a_host_that_has_missed_the_upgrade_is_left_out_until_it_is_upgraded(three):
    cluster, disguise = three
    first, second, stale = cluster.nodes
    stale.stop()
    disguise.is_old = True
    stale.serve()
    wait_until(lambda: f"{stale.address}, because that one {CAUSE}" in first.log() + second.log(), 30, first.log)

    for host in (first, second):
        host.stop()
    for host in (first, second):
        host.serve()
    listed = addresses([stale, first, second])
    sql(listed, "INSERT INTO t VALUES (1)")
    checked = run("status", "--check", "--json", listed)
    assert checked.returncode == 1, checked.stderr
    assert any(fault.startswith(f"{stale.address} {CAUSE}") for fault in json.loads(checked.stdout)["faults"]), checked.stdout
    assert "cannot reach" not in checked.stdout

    cluster.nodes.append(newcomer := Server(cluster, cluster.net.grow()))
    newcomer.serve([stale, first, newcomer])
    newcomer.wait_for_log(" serves ")
    assert sql(newcomer.address, "SELECT count(*) FROM t") == "1"

    def applied():
        return {it["address"]: it.get("applied_index") for it in status(cluster)["members"]}

    assert applied()[stale.address] < max(applied()[it.address] for it in (first, second))
    disguise.is_old = False
    wait_until(lambda: run("status", "--check", listed).returncode == 0, 60, lambda: status(cluster))


def test_the_first_start_of_a_release_fails_beside_an_old_member_and_changes_nothing(three):
    cluster, disguise = three
    first, _, stale = cluster.nodes
    first.stop()
    path = first.dir / "cluster-id"
    whole = path.read_text()
    path.write_text("".join(line for line in whole.splitlines(True) if not line.startswith("release ")))
    path.with_suffix(".copy").unlink()
    before = contents(first.dir)

    disguise.is_old = True
    first.serve()
    assert first.wait_for_exit() == 1
    assert f"the member {stale.address} {CAUSE}" in first.log() and REMEDY in first.log()
    assert contents(first.dir) == before

    disguise.is_old = False
    first.serve()
    wait_until(lambda: path.read_text() == whole, 30, first.log)


WORKER = "import libdqlitepy, sys; libdqlitepy.Node(*sys.argv[1:3], bind_address=sys.argv[3], shared=True).start()"


def test_a_client_and_a_worker_refuse_a_lone_old_node(tmp_path, address):
    with Cluster(tmp_path, 1, node=Server) as cluster, closing(Disguise(cluster.list, address)) as disguise:
        (host,) = cluster.nodes
        with closing(libdqlitepy.Node(host.address, host.dir, bind_address=address, shared=True)) as node:
            node.start()
            disguise.is_old = True
            done = run("--timeout", 600, host.address, "app.db", "SELECT 1")
            assert done.returncode != 0 and CAUSE in done.stderr and REMEDY in done.stderr, done.stderr
            command = [sys.executable, "-c", WORKER, host.address, host.dir, address]
            done = subprocess.run(command, capture_output=True, text=True, timeout=60, check=False)
            assert done.returncode != 0 and f"the shared node in {host.dir} {CAUSE}" in done.stderr, done.stderr
