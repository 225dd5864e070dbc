"""The manual's two ways to reach the active host without fixed addresses: keepalived, and HAProxy with the names of pods."""

import os
import sys

import pytest
from support import PROGRAM
from support.harness import Process

from .hosts import PROGRAMS, need
from .recipes import Recipe, wait_for_active, wait_slowly
from .visitors import NO_ANSWER, Visitor

pytestmark = pytest.mark.long

SERVER = """
import http.server, socketserver, sys
class Handler(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        self.wfile.write(b"HTTP/1.0 200 OK\\r\\n\\r\\n" + sys.argv[1].encode())
socketserver.TCPServer.allow_reuse_address = True
socketserver.ThreadingTCPServer(("", 8080), Handler).serve_forever()
"""
# A name server whose zone is a folder: each name is a file with its address.
NAME_SERVER = """
import pathlib, re, socket, sys
server = socket.socket(type=socket.SOCK_DGRAM)
server.bind(("127.0.0.1", 53))
while True:
    query, client = server.recvfrom(4096)
    end = query.index(0, 12)
    file = pathlib.Path(sys.argv[1], re.sub(rb"[\\0-\\x1f]", b".", query[13:end]).decode())
    address = file.read_text() if file.exists() and query[end + 2] == 1 else ""
    record = bytes.fromhex("c00c 0001 0001 00000001 0004") + socket.inet_aton(address) if address else b""
    head = bytes([0x85, 0x80 if file.exists() else 0x83, 0, 1, 0, bool(record), 0, 0, 0, 0])
    server.sendto(query[:2] + head + query[12 : end + 5] + record, client)
"""


def start(cluster):
    for it in cluster.nodes:
        options = ("--one-instance", "--http=9090", "--check=http://127.0.0.1:8080/")
        it.start(*options, program=(sys.executable, "-c", SERVER, it.number), PATH=os.environ["PATH"])
    return wait_for_active(cluster.nodes)


def spawn(cluster, number, package, script):
    """Runs a program of an unpacked Debian package, with a /run of its own."""
    root = PROGRAMS / package
    variables = {"PATH": f"{root}/usr/sbin:{os.environ['PATH']}", "LD_LIBRARY_PATH": ":".join(map(str, root.rglob("lib/*-gnu*")))}
    words = [*cluster.net.enter(number), "unshare", "--mount", "sh", "-ec", f"mount -t tmpfs none /run; {script}"]
    cluster.workers.append(Process(words, cluster.work / f"node{number}-{package}.log", env=variables))


def wait_for_answer(visitor, machine):
    def answer():
        try:
            return visitor.request("/").text
        except NO_ANSWER as error:
            return error

    wait_slowly(lambda: answer() == str(machine.number), 30, answer)


@pytest.mark.downloads
def test_the_floating_address_follows_the_active_host(machines):
    need(PROGRAMS / "keepalived/complete", "curl")
    command = Recipe("keepalived", "../operating/balancers.md").install(machines.work, machines.work)
    for it in machines.nodes:
        spawn(machines, it.number, "keepalived", f"exec {command}")

    def is_only_at(active):
        def holders():
            return [it for it in machines.nodes if it.alive and "10.77.0.100" in it.inside("ip", "address")]

        wait_slowly(lambda: holders() == [active], 30, holders)
        wait_for_answer(Visitor(machines, "10.77.0.100", 8080), active)

    def others(machine):
        return [it for it in machines.nodes if it is not machine]

    is_only_at(first := start(machines))
    second = others(first)[0]
    first.inside(PROGRAM, "activate", machines.list, second.address)
    is_only_at(second)

    # Its link stays up, so only /active tells it to give the address up.
    machines.net.partition([machines.observer_host, *(it.number for it in others(second))])
    is_only_at(third := wait_for_active(others(second)))
    machines.net.partition([machines.observer_host, 1, 2, 3])
    is_only_at(third)

    third.crash()
    is_only_at(wait_for_active(others(third)))


def test_the_balancer_follows_the_names_of_pods(machines):
    need(PROGRAMS / "haproxy/complete")
    work, observer = machines.work, machines.observer_host
    (zone := work / "zone").mkdir()
    (work / "resolv.conf").write_text("nameserver 127.0.0.1\n")
    machines.workers.append(
        Process([*machines.net.enter(observer), sys.executable, "-c", NAME_SERVER, str(zone)], work / "dns.log")
    )
    command = Recipe("HAProxy on Kubernetes", "../operating/balancers.md").install(work, work)
    spawn(machines, observer, "haproxy", f"mount --bind {work}/resolv.conf /etc/resolv.conf; exec {command}")
    start(machines)
    # Each name resolves only after the balancer's start. The last one then changes its address.
    for pod, machine in [(0, machines[1]), (1, machines[2]), (2, machines[3]), (2, machines[1])]:
        for name in zone.iterdir():
            name.write_text("10.77.0.99")
        (zone / f"dqlitepy-{pod}.dqlitepy-members.default.svc.cluster.local").write_text(machines.net.host(machine.number))
        machine.inside(PROGRAM, "activate", "--timeout=120", machines.list, machine.address)
        wait_for_answer(Visitor(machines, observer, 8080), machine)
