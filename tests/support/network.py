"""Gives tests their addresses: on the loopback network, or in network namespaces between which links can fail."""

import ctypes
import itertools
import os
import re
import shutil
import socket
import subprocess
import sys
from collections.abc import Callable, Iterable
from concurrent.futures import ThreadPoolExecutor
from typing import TypeVar

T = TypeVar("T")

PREFIX = "dqlitepy"
PORT = 9001  # of the node in each namespace
CLONE_NEWNET = 0x40000000

_networks = itertools.count(1)
_ports = itertools.count(9001)


def free_address() -> str:
    """Returns an unused "host:port". The host is made from this process's id, so no other process takes the port meanwhile."""
    pid = os.getpid()
    host = f"127.{64 + (pid >> 16 & 63)}.{pid >> 8 & 255}.{pid & 255}"
    while (port := next(_ports)) < 32768:  # where the kernel's own choices begin
        with socket.socket() as probe:
            probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            try:
                probe.bind((host, port))
            except OSError:
                continue
        return f"{host}:{port}"
    raise RuntimeError("no free port")


def host_and_port(address: str) -> tuple[str, int]:
    host, port = address.rsplit(":", 1)
    return host, int(port)


class Loopback:
    """Hosts 1 to n that are addresses on the loopback network. It has no faults, and needs no privileges."""

    def __init__(self, size: int = 0) -> None:
        self.addresses = [free_address() for _ in range(size)]

    def grow(self) -> int:
        self.addresses.append(free_address())
        return len(self.addresses)

    def address(self, number: int) -> str:
        return self.addresses[number - 1]

    def enter(self, number: int) -> list[str]:
        return []

    def close(self) -> None:
        pass


def run(*command: str, stdin: str | None = None, check: bool = True) -> subprocess.CompletedProcess[str]:
    done = subprocess.run(command, input=stdin, capture_output=True, text=True, timeout=120, check=False)
    if check and done.returncode:
        raise RuntimeError(f"{' '.join(command)}: {done.stderr.strip() or done.returncode}; stdin: {stdin}")
    return done


def why_no_namespaces() -> str | None:
    """Returns the reason why network namespaces cannot be made here, or None."""
    for program, package in (("ip", "iproute2"), ("nsenter", "util-linux")):
        if not shutil.which(program):
            return f"{program} is missing (package {package})"
    name = f"{PREFIX}-{os.getpid()}-try"
    tried = run("ip", "netns", "add", name, check=False)
    if tried.returncode:
        return f"no network namespaces here{' without root' if os.geteuid() else ''}: {tried.stderr.strip()}"
    try:
        for command in (["ip", "-n", name, "link", "add", "br0", "type", "bridge"], [*enter(name), "true"]):
            tried = run(*command, check=False)
            if tried.returncode:
                return f"no networks of our own here: {' '.join(command)}: {tried.stderr.strip()}"
    finally:
        run("ip", "netns", "del", name)
    return None


def why_not_even_unshared() -> str | None:
    """The same, but if a user namespace has the rights that are missing here, this program starts anew in one."""
    reason = why_no_namespaces()
    if reason and "DQLITEPY_UNSHARED" not in os.environ and shutil.which("unshare"):
        # The names of network namespaces are files in /run, which is ours only if it is mounted anew.
        unshare = ["unshare", "--map-root-user", "--net", "--mount", "sh", "-c", 'mount -t tmpfs none /run && exec "$@"', "sh"]
        tried = run(*unshare, "true", check=False)
        if tried.returncode == 0:
            os.environ["DQLITEPY_UNSHARED"] = reason
            sys.stdout.flush()
            os.execvp(unshare[0], [*unshare, *sys.orig_argv])
        reason += f"; nor in a user namespace: {tried.stderr.strip()}"
    return reason


def enter(name: str) -> list[str]:
    """What comes before a command that is to run in that network namespace."""
    return ["nsenter", f"--net=/run/netns/{name}"]


def call_in(name: str, action: Callable[[], T]) -> T:
    """Calls `action` on a thread in that network namespace."""

    def there() -> T:
        with open(f"/run/netns/{name}") as space:
            if ctypes.CDLL(None, use_errno=True).setns(space.fileno(), CLONE_NEWNET):
                raise OSError(ctypes.get_errno(), "setns")
        return action()

    with ThreadPoolExecutor(1) as thread:
        return thread.submit(there).result()


class Namespaces:
    """Hosts 1 to n, each a network namespace with the address 10.77.0.N. Needs root and iproute2.

    A further namespace holds the bridges that connect them, so that nothing appears in the machine's network. A partition puts
    the parties on different bridges, silently, as a broken switch would.
    """

    is_trusted = True
    """Whether nodes may run on these hosts without a certificate."""

    def __init__(self, size: int = 0) -> None:
        self.base = f"{PREFIX}-{os.getpid()}-{next(_networks)}"
        self.size = 0
        self.switch = f"{self.base}-sw"
        self.bridges = 1
        self.cuts: set[tuple[int, int]] = set()
        remove_leftovers()
        try:
            run("ip", "netns", "add", self.switch)
            self.on_switch("link add br0 type bridge", "link set br0 up")
            for _ in range(size):
                self.grow()
        except BaseException:
            self.close()
            raise

    def grow(self) -> int:
        """One more namespace; its number."""
        number = self.size = self.size + 1
        run("ip", "netns", "add", self.name(number))
        self.wire(number)
        self.inside(number, "link set lo up", f"addr add {self.host(number)}/24 dev eth0", "link set eth0 up")
        self.on_switch(f"link set v{number} master br0", f"link set v{number} up")
        return number

    def wire(self, number: int) -> None:
        """Joins the host's device eth0 to the switch's device vN."""
        self.on_switch(f"link add v{number} type veth peer name eth0 netns {self.name(number)}")

    def close(self) -> None:
        for number in range(1, self.size + 1):
            run("ip", "netns", "del", self.name(number), check=False)
        run("ip", "netns", "del", self.switch, check=False)

    def name(self, number: int) -> str:
        return f"{self.base}-{number}"

    def enter(self, number: int) -> list[str]:
        """What comes before a command that is to run there."""
        waiver = ["env", "DQLITEPY_REQUIRE_TLS=no"] if self.is_trusted else []
        return [*waiver, *enter(self.name(number))]

    def host(self, number: int) -> str:
        return f"10.77.0.{number}"

    def address(self, number: int) -> str:
        return f"{self.host(number)}:{PORT}"

    def dial(self, source: int, target: int | str, port: int = PORT) -> socket.socket:
        """Returns a connection from one host to a port of another, which is given by its number or its IP address."""
        host = target if isinstance(target, str) else self.host(target)
        return call_in(self.name(source), lambda: socket.create_connection((host, port), 30))

    def on_switch(self, *lines: str) -> None:
        run("ip", "-n", self.switch, "-batch", "-", stdin="\n".join(lines))

    def inside(self, number: int, *lines: str) -> None:
        run("ip", "-n", self.name(number), "-batch", "-", stdin="\n".join(lines))

    # Faults. Each has a method that ends it.

    def unplug(self, number: int) -> None:
        """The link is down: to the others this host has vanished."""
        self.on_switch(f"link set v{number} down")

    def plug(self, number: int) -> None:
        self.on_switch(f"link set v{number} up")

    def partition(self, *parties: Iterable[int]) -> None:
        """Only members of one group reach each other; who is in no group is alone."""
        groups = [list(party) for party in parties]
        listed = set(itertools.chain(*groups))
        groups += [[number] for number in range(1, self.size + 1) if number not in listed]
        while self.bridges < len(groups):
            self.on_switch(f"link add br{self.bridges} type bridge", f"link set br{self.bridges} up")
            self.bridges += 1
        moves = [(number, bridge) for bridge, group in enumerate(groups) for number in group]
        self.on_switch(*[f"link set v{number} master br{bridge}" for number, bridge in moves])

    def cut(self, source: int, target: int) -> None:
        """What `source` sends no longer arrives at `target`; the way back stays open."""
        self.cuts.add((source, target))
        self.inside(source, f"neigh replace {self.host(target)} lladdr 02:00:00:00:00:01 dev eth0 nud permanent")

    def mend(self, source: int, target: int) -> None:
        self.cuts.discard((source, target))
        self.inside(source, f"neigh del {self.host(target)} dev eth0")

    def reset(self, *numbers: int, to: int | None = None) -> None:
        """Every connection of those hosts ends with a reset, at both ends; new ones are fine. `to`: only those that they opened
        to the node of that host."""
        which = ["dst", self.host(to), "dport", "=", f":{PORT}"] if to else []
        kill = ["ss", "--kill", "--tcp", "state", "established", *which]
        kills = [subprocess.Popen([*self.enter(number), *kill], stdout=subprocess.DEVNULL) for number in numbers]
        for process in kills:
            assert process.wait(30) == 0, "ss --kill"

    def refuse(self, source: int, target: int) -> None:
        """To `source` nobody listens at the target's address any more, as if a forwarder before it had died: what `source` sends
        there comes to itself. Links that the target opens are fine, and what it had of others it keeps."""
        self.inside(
            source,
            f"route add local {self.host(target)} dev lo table 77",
            f"rule add to {self.host(target)} ipproto tcp dport {PORT} table 77",
        )

    def accept(self, source: int, target: int) -> None:
        self.inside(
            source,
            f"rule del to {self.host(target)} ipproto tcp dport {PORT} table 77",
            f"route del local {self.host(target)} dev lo table 77",
        )

    def reject(self, target: int, sources: Iterable[int]) -> None:
        """To `sources` the target seems to reset their connections and to refuse new ones. It hears nothing of them any more.
        `admit` ends that."""
        host = self.host(target)
        script = f"ip route add local {host} dev lo && ss --kill --tcp state established dst {host}"
        changes = [subprocess.Popen([*self.enter(one), "sh", "-c", script], stdout=subprocess.DEVNULL) for one in sources]
        for change in changes:
            assert change.wait(30) == 0, script

    def admit(self, target: int, sources: Iterable[int]) -> None:
        for source in sources:
            self.inside(source, f"route del local {self.host(target)} dev lo")

    def limit(self, number: int, rate: str | None) -> None:
        """Both ways: `rate` such as "1gbit", None for no limit."""
        ends = [("-n", self.switch, f"v{number}"), ("-n", self.name(number), "eth0")]
        for *where, device in ends:
            if rate is None:
                run("tc", *where, "qdisc", "del", "dev", device, "root", check=False)
            else:
                kind = ("tbf", "rate", rate, "burst", "256kb", "latency", "50ms")
                run("tc", *where, "qdisc", "replace", "dev", device, "root", *kind)

    def heal(self) -> None:
        """Everything as it was."""
        for source, target in list(self.cuts):
            self.mend(source, target)
        everyone = range(1, self.size + 1)
        self.on_switch(*[f"link set v{number} master br0" for number in everyone])
        self.on_switch(*[f"link set v{number} up" for number in everyone])


def remove_leftovers() -> None:
    """Namespaces of runs that were killed; what lived in them has ended with its controller."""
    for name in run("ip", "netns", "list").stdout.split():
        match = re.match(rf"{PREFIX}-(\d+)-", name)
        if match and not os.path.exists(f"/proc/{match[1]}"):
            run("ip", "netns", "del", name, check=False)
