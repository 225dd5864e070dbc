"""Starts the systems that busy_hosts.py compares. Each has three hosts of its own, with delayed links and slow flushes."""

import fcntl
import os
import struct
import subprocess
import sys
import tempfile
from collections.abc import Iterable, Sequence
from contextlib import ExitStack, closing
from itertools import permutations
from pathlib import Path
from typing import Any, NamedTuple

import postgres
import schemas
from systems import Process, answer_of, ask, run

# isort: split
from support import ROOT, wait_until  # systems has made it importable
from support.network import Namespaces, call_in
from support.slow_links import TUNSETIFF

HOSTS, WORKERS = (1, 2, 3), 6
IFF_TUN_NO_PI = 0x1001


class Build(NamedTuple):
    library: Path
    program: Path


class Tools(NamedTuple):
    folder: Path
    """For the data."""
    relay: Path
    variables: dict[str, str]
    """They make the flushes slow."""
    certificate: Path | None
    """It has its key in the same file."""


class Hosts(Namespaces):
    """Each host has an IPC namespace, so that its programs cannot read another host's shared memory."""

    def __init__(self, stack: ExitStack, tools: Tools) -> None:
        super().__init__(len(HOSTS))
        stack.enter_context(closing(self))
        self.stack, self.tools, self.lanes = stack, tools, 0
        self.holders = [self.spawn("unshare", "--ipc", "sh", "-c", "echo; exec cat") for _ in HOSTS]
        assert all(it.stdout and it.stdout.readline() for it in self.holders), "no IPC namespace"

    def spawn(self, *words: object, **options: Any) -> Process:
        """The process must end with its input."""
        process = subprocess.Popen([*map(str, words)], stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True, **options)
        return self.stack.enter_context(process)

    def enter(self, number: int) -> list[str]:
        variables = [f"{name}={value}" for name, value in self.tools.variables.items()]
        ipc = f"--ipc=/proc/{self.holders[number - 1].pid}/ns/ipc"
        return ["nsenter", f"--net=/run/netns/{self.name(number)}", ipc, "env", *variables]

    def delay(self, rtt: float, links: Iterable[tuple[int, int]]) -> None:
        """Routes the packets from each link's first host to its second through a new relay."""
        self.lanes += 1
        lane = f"lane{self.lanes}"
        devices = [call_in(self.name(it), lambda: os.open("/dev/net/tun", os.O_RDWR | os.O_NONBLOCK)) for it in HOSTS]
        for host, device in zip(HOSTS, devices, strict=True):
            self.stack.callback(os.close, device)
            fcntl.ioctl(device, TUNSETIFF, struct.pack("16sH22x", lane.encode(), IFF_TUN_NO_PI))
            self.inside(host, f"link set {lane} mtu 9000 up")
        self.spawn(self.tools.relay, int(rtt * 500), *devices, pass_fds=devices)
        for source, target in links:
            # The machine's default may pace packets, which adds to the round trips.
            window = "congctl cubic initcwnd 100 initrwnd 100"
            self.inside(source, f"route replace {self.host(target)} dev {lane} src {self.host(source)} {window}")


def ask_all(processes: Sequence[Process], line: str) -> list[Any]:
    """The processes work at the same time."""
    for process in processes:
        print(line, file=process.stdin, flush=True)
    return [answer_of(process, line) for process in processes]


class System:
    dialect = schemas.SQLITE
    arguments: dict[int, tuple[str, str]]
    """For the program of each host's workers."""
    urls: dict[int, str]
    """For SQLAlchemy."""

    def __init__(self, stack: ExitStack, tools: Tools, program: Path, rtt: float) -> None:
        self.net, self.program = Hosts(stack, tools), program
        self.folder = Path(stack.enter_context(tempfile.TemporaryDirectory(dir=tools.folder)))
        self.folder.chmod(0o755)
        self.order = list(HOSTS)
        """The leader's host comes first."""
        self.variables: list[str] = []
        self.processes: dict[int, list[Process]] = {host: [] for host in HOSTS}
        self.orm_hosts: dict[int, Process] = {}
        if rtt:
            self.net.delay(rtt, permutations(HOSTS, 2))

    def workers(self, host: int, count: int = WORKERS) -> list[Process]:
        """The first one runs the host's node."""
        while len(self.processes[host]) < count:
            self.processes[host].append(self.net.spawn(*self.net.enter(host), self.program, *self.arguments[host]))
        return self.processes[host][:count]

    def orm_workers(self, host: int) -> Process:
        if host not in self.orm_hosts:
            words = (*self.variables, sys.executable, ROOT / "benches/orm_host.py", self.urls[host], WORKERS)
            self.orm_hosts[host] = self.net.spawn(*self.net.enter(host), *words)
        return self.orm_hosts[host]

    def ask_leader(self, line: str) -> Any:
        return ask(self.workers(self.order[0], 1)[0], line)

    def leads(self, host: int) -> bool:
        return host == self.order[0]

    def load(self, schema: schemas.Schema, records: int) -> None:
        for sql in schema.statements(self.dialect, records):
            self.ask_leader(f"script {sql}")

    def distance_last_follower(self, rtt: float) -> None:
        self.net.delay(rtt, [link for link in permutations(HOSTS, 2) if self.order[-1] in link])
        self.order.pop()

    def unplug_last_follower(self) -> None:
        host = self.order.pop()
        self.net.inside(host, *(f"route replace blackhole {self.net.host(it)}" for it in self.order))


class Library(System):
    def __init__(self, stack: ExitStack, tools: Tools, build: Build, rtt: float, keys: Sequence[str]) -> None:
        super().__init__(stack, tools, build.program, rtt)
        security = f"tls_cert={tools.certificate}&tls_key={tools.certificate}" if tools.certificate else "require_tls=no"
        common = "&".join([f"cluster={','.join(map(self.net.address, HOSTS))}", security, *keys])
        places = {host: f"app.db?dir={self.folder}/{host}&address={self.net.address(host)}&{common}" for host in HOSTS}
        self.arguments = {host: ("uri", f"file:{place}") for host, place in places.items()}
        self.urls = {host: f"libdqlitepy:///{place}" for host, place in places.items()}
        self.variables = [f"DQLITEPY_LIBRARY={build.library.resolve()}"]
        self.nodes = [self.workers(host, 1)[0] for host in HOSTS]
        ask_all(self.nodes, "value SELECT 1")
        self.settle()

    def settle(self) -> None:
        def is_settled() -> bool:
            applied, last = (ask_all(self.nodes, f"metric {it}_index") for it in ("applied", "last"))
            return min(applied) >= max(last) > 0 and any(map(self.leads, HOSTS))

        wait_until(is_settled, 60, "three equal members")
        self.order.sort(key=lambda host: not self.leads(host))

    def leads(self, host: int) -> bool:
        return bool(ask(self.nodes[host - 1], "metric leads") == 1)

    def load(self, schema: schemas.Schema, records: int) -> None:
        super().load(schema, records)
        self.settle()


class Postgres(System):
    """A primary that waits for one of two replicas."""

    dialect = schemas.POSTGRESQL

    def __init__(self, stack: ExitStack, tools: Tools, program: Path, rtt: float) -> None:
        super().__init__(stack, tools, program, rtt)
        stack.enter_context(postgres.replicated(self.net, self.order, self.folder, tools.certificate))
        security = "require" if tools.certificate else "disable"
        login = f"host={self.net.host(1)} user=postgres sslmode={security} gssencmode=disable client_encoding=utf8"
        self.arguments = dict.fromkeys(HOSTS, ("postgres", login))
        self.urls = dict.fromkeys(HOSTS, f"postgresql+psycopg:///?{login.replace(' ', '&')}")

    def load(self, schema: schemas.Schema, records: int) -> None:
        super().load(schema, records)
        self.ask_leader("script VACUUM ANALYZE account, teller, branch, stock, customer")


def build_relay(folder: Path) -> Path:
    run("cc", "-O2", "-Wall", ROOT / "benches/relay.c", "-o", folder / "relay")
    return folder / "relay"


def create_certificate(folder: Path) -> Path:
    path, names = folder / "cluster.pem", ",".join(["DNS:cluster", *(f"IP:10.77.0.{host}" for host in HOSTS)])
    key = ("-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:prime256v1", "-nodes", "-keyout", path)
    subject = ("-subj", "/CN=cluster", "-addext", f"subjectAltName={names}", "-addext", "basicConstraints=CA:false")
    run("openssl", "req", "-x509", *key, *subject, "-days", 365, "-out", path, stderr=subprocess.DEVNULL)
    return path
