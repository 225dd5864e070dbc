#!/usr/bin/env python3
"""Compares the library with hiqlite and etcd: three nodes of each on loopback, each node in a process, measured in turns."""

import argparse
import base64
import json
import os
import random
import select
import shutil
import socket
import statistics
import subprocess
import sys
import tempfile
import time
import urllib.request
from collections.abc import Callable, Sequence
from contextlib import ExitStack
from pathlib import Path
from typing import Any, NamedTuple

HERE = Path(__file__).resolve().parent
TOP = HERE.parents[1]
LIBRARY = os.environ.get("DQLITEPY_LIBRARY", TOP / "target/release/libdqlitepy.so")
ROWS = 1000
NODES = range(3)
PATIENCE = 90

Process = subprocess.Popen[str]
started: list[Process] = []


class Case(NamedTuple):
    title: str
    work: str  # write, local or linearizable
    on_follower: bool
    threads: int


class Result(NamedTuple):
    calls: float
    rate: float
    median_us: float
    p99_us: float
    cpu_us: float
    written: float


CASES = [
    Case("INSERT, 1 writer", "write", False, 1),
    Case("INSERT, 16 writers", "write", False, 16),
    Case("INSERT, 64 writers", "write", False, 64),
    Case("INSERT from a follower, 1 writer", "write", True, 1),
    Case("SELECT on a follower, own copy", "local", True, 1),
    Case("SELECT on a follower, linearizable", "linearizable", True, 1),
]


def spawn(*words: object, quiet: bool = False) -> Process:
    command = [str(word) for word in words]
    if os.geteuid() == 0:
        # With this capability hiqlite raises the priority of its writers above that of all other systems.
        command = ["setpriv", "--bounding-set=-sys_nice", "--inh-caps=-sys_nice", *command]
    errors = subprocess.DEVNULL if quiet else None
    started.append(subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=errors, text=True))
    return started[-1]


def answer(process: Process) -> list[str]:
    assert process.stdout
    line: str = process.stdout.readline() if select.select([process.stdout], [], [], PATIENCE)[0] else ""
    if not line:
        sys.exit(f"compare: no answer from {process.args!r}")
    return line.split()


def ask(process: Process, line: str) -> list[str]:
    print(line, file=process.stdin, flush=True)
    return answer(process)


def wait_until(ready: Callable[[], bool], what: str) -> None:
    end = time.monotonic() + PATIENCE
    while not ready():
        if time.monotonic() > end:
            sys.exit(f"compare: timed out waiting for {what}")
        time.sleep(0.02)


def free_ports() -> int:
    """Returns the first of 20 free ports, below those that the kernel gives to connections."""
    for _ in range(100):
        first = random.randrange(10_000, 30_000, 20)
        try:
            with ExitStack() as sockets:
                for port in range(first, first + 20):
                    sockets.enter_context(socket.socket()).bind(("127.0.0.1", port))
        except OSError:
            continue
        return first
    sys.exit("compare: there are no free ports")


class System:
    """Three nodes that are embedded in the processes that make the calls."""

    def __init__(self, name: str, durability: str, drivers: list[Process]) -> None:
        self.name, self.durability, self.rows = name, durability, ROWS
        self.drivers, self.processes = drivers, list(drivers)
        for driver in drivers:
            answer(driver)

    def leads(self, node: int) -> bool:
        return ask(self.drivers[node], "state") == ["3", "1"]

    def count(self, node: int) -> int:
        return int(ask(self.drivers[node], "count")[0])

    def fill(self) -> None:
        ask(self.drivers[self.leader()], "setup")

    def leader(self) -> int:
        wait_until(lambda: any(map(self.leads, NODES)), f"a leader of {self.name}")
        return max(NODES, key=self.leads)

    def settle(self) -> None:
        """Waits until every node has exactly the rows that were acknowledged."""
        wait_until(lambda: all(self.count(node) == self.rows for node in NODES), f"{self.rows} rows on all nodes of {self.name}")

    def used(self) -> tuple[float, int]:
        """Returns the seconds of processor time and the bytes sent to the disk, of all processes."""
        ticks = written = 0
        for process in self.processes:
            fields = Path(f"/proc/{process.pid}/stat").read_text().rsplit(")", 1)[1].split()
            ticks += int(fields[11]) + int(fields[12])
            written += int(Path(f"/proc/{process.pid}/io").read_text().split("\nwrite_bytes: ")[1].split()[0])
        return ticks / os.sysconf("SC_CLK_TCK"), written

    def measure(self, case: Case, seconds: float) -> Result:
        driver = self.drivers[(self.leader() + case.on_follower) % len(NODES)]
        cpu_before, written_before = self.used()
        calls, wall, median, p99 = map(float, ask(driver, f"{case.work} {case.threads} {seconds}"))
        if case.work == "write":
            self.rows += int(calls)
            self.settle()
        cpu, written = self.used()
        return Result(calls, calls / wall, median, p99, (cpu - cpu_before) / calls * 1e6, written - written_before)


class Etcd(System):
    """Three servers, and a gRPC client for each. A row is a key."""

    FILLS = 10

    def __init__(self, program: str, driver: Path, folder: Path) -> None:
        self.port = free_ports()
        self.web = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        clients, peers = ([f"http://127.0.0.1:{self.port + first + node}" for node in NODES] for first in (1, 11))
        servers = [
            spawn(
                program,
                f"--name=n{node}",
                f"--data-dir={folder}/etcd{node}",
                f"--listen-client-urls={clients[node]}",
                f"--advertise-client-urls={clients[node]}",
                f"--listen-peer-urls={peers[node]}",
                f"--initial-advertise-peer-urls={peers[node]}",
                "--initial-cluster=" + ",".join(f"n{other}={peers[other]}" for other in NODES),
                quiet=True,
            )
            for node in NODES
        ]
        version = subprocess.run([program, "--version"], capture_output=True, text=True, check=True).stdout.split()[2]
        drivers = [spawn(driver, "etcd", self.port + 1 + node) for node in NODES]
        super().__init__(f"etcd {version}", "default: fdatasync of the log on a majority before the answer", drivers)
        self.processes += servers

    def post(self, node: int, path: str, body: object) -> Any:
        return json.load(self.web.open(f"http://127.0.0.1:{self.port + 1 + node}/v3/{path}", json.dumps(body).encode(), 30))

    def leads(self, node: int) -> bool:
        try:
            status = self.post(node, "maintenance/status", {})
        except OSError:
            return False
        return bool(status.get("leader") == status["header"]["member_id"])

    def count(self, node: int) -> int:
        """Each put is one revision, and the first revision is 1."""
        try:
            revision = int(self.post(node, "kv/range", {"key": "AA==", "serializable": True})["header"]["revision"])
        except OSError:
            return -1
        return revision - 1 - self.FILLS + ROWS

    def fill(self) -> None:
        def encode(text: str) -> str:
            return base64.b64encode(text.encode()).decode()

        for part in range(self.FILLS):
            keys = range(part + 1, ROWS + 1, self.FILLS)
            puts = [{"requestPut": {"key": encode(f"k0{key:09}"), "value": encode("text value")}} for key in keys]
            self.post(self.leader(), "kv/txn", {"success": puts})


def build_driver(library: Path, folder: Path) -> Path:
    for name in ("libdqlitepy.so", "libdqlitepy.so.0"):
        (folder / name).symlink_to(library.resolve())
    linking = [f"-L{folder}", "-ldqlitepy", f"-Wl,-rpath,{folder}", "-pthread"]
    subprocess.run(["cc", "-O2", "-Wall", f"-I{TOP}/include", HERE / "compare.c", *linking, "-o", folder / "compare"], check=True)
    return folder / "compare"


def build_hiqlite() -> Path:
    """Builds in a copy, because the lock file and some hundred crates do not belong into the sources."""
    copy = TOP / "build/bench/hiqlite"
    shutil.copytree(HERE / "hiqlite", copy, dirs_exist_ok=True)
    subprocess.run([TOP / "scripts/cargo", "build", "--release"], cwd=copy, check=True)
    return copy / "target/release/hiqlite-node"


def start(given: argparse.Namespace, folder: Path) -> list[System]:
    hiqlite = given.hiqlite or (build_hiqlite() if "hiqlite" in given.peers else None)
    driver, port = build_driver(given.library, folder), free_ports()
    nodes = [spawn(driver, "node", node + 1, port, folder / f"library{node}") for node in NODES]
    systems = [System("library", "the log is on the disks of a majority before the answer", nodes)]
    if given.earlier:
        (other := folder / "earlier").mkdir()
        earlier, port = build_driver(given.earlier, other), free_ports()
        nodes = [spawn(earlier, "node", node + 1, port, other / str(node)) for node in NODES]
        systems.append(System("earlier library", systems[0].durability, nodes))
    for mode, name, durability in [
        ("immediate", "hiqlite, synchronous", "LogSync::Immediate: fsync of the log before the answer"),
        ("default", "hiqlite, default", "LogSync::IntervalMillis(200): the answer comes before the fsync"),
    ]:
        if "hiqlite" in given.peers:
            port = free_ports()
            systems.append(System(name, durability, [spawn(hiqlite, n + 1, port, folder / f"{mode}{n}", mode) for n in NODES]))
    if "etcd" in given.peers:
        systems.append(Etcd(given.etcd, driver, folder))
    return systems


def report(systems: Sequence[System], results: dict[tuple[Case, System], list[Result]]) -> None:
    print("| work | system | calls/s | median, us | 99 %, us | CPU, us/call | disk, KiB/call | library is faster by (range) |")
    print("|" + " --- |" * 8)
    for case in CASES:
        for system in systems:
            rounds = results[case, system]
            middle = Result(*(statistics.median(values) for values in zip(*rounds, strict=True)))
            written = sum(it.written for it in rounds) / sum(it.calls for it in rounds) / 1024
            ratios = [
                other.median_us / own.median_us if case.threads == 1 else own.rate / other.rate
                for own, other in zip(results[case, systems[0]], rounds, strict=True)
            ]
            ratio = (
                f"{statistics.median(ratios):.2f} ({min(ratios):.2f} to {max(ratios):.2f})" if system is not systems[0] else ""
            )
            print(
                f"| {case.title} | {system.name} | {middle.rate:,.0f} | {middle.median_us:,.1f} | {middle.p99_us:,.0f} "
                f"| {middle.cpu_us:,.1f} | {written:.1f} | {ratio} |"
            )
    print("\nThe ratio compares medians for one thread and rates for several. CPU and disk are those of all nodes and callers.\n")
    print("| calls a second |", " | ".join(system.name for system in systems), "|\n|" + " --- |" * (1 + len(systems)))
    for case in CASES:
        rates = (statistics.median(it.rate for it in results[case, system]) for system in systems)
        print(f"| {case.title} |", " | ".join(f"{rate:,.0f}" for rate in rates), "|")
    print("\n| system | durability |\n| --- | --- |")
    for system in systems:
        print(f"| {system.name} | {system.durability} |")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--library", default=LIBRARY, type=Path)
    parser.add_argument("--earlier", type=Path, metavar="LIBRARY", help="another build to compare with")
    parser.add_argument("--peers", nargs="*", choices=["hiqlite", "etcd"], default=["hiqlite", "etcd"])
    parser.add_argument("--hiqlite", help="the built program of benches/peer/hiqlite (default: build it, which takes minutes)")
    parser.add_argument("--etcd", default="etcd", help="the program (default: etcd in PATH)")
    parser.add_argument("--indexes", action="store_true", help="give the table two indexes, as an ORM would; etcd has none")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--seconds", type=float, default=2, help="for each system and kind of work in each round")
    parser.add_argument("--dir", default=TOP / "build/bench", type=Path, help="for the data; it has to be on a disk")
    given = parser.parse_args()
    if "etcd" in given.peers and not shutil.which(given.etcd):
        sys.exit("compare: etcd was not found. Install it (Debian: etcd-server), name it with --etcd, or use --peers hiqlite")
    given.dir.mkdir(parents=True, exist_ok=True)
    folder, load = Path(tempfile.mkdtemp(prefix="compare-", dir=given.dir.resolve())), os.getloadavg()[0]
    try:
        systems = start(given, folder)
        for system in systems:
            system.fill()
            if given.indexes and not isinstance(system, Etcd):
                ask(system.drivers[system.leader()], "index")
            system.settle()
            system.measure(CASES[1], min(given.seconds, 0.2))
        results: dict[tuple[Case, System], list[Result]] = {}
        for number in range(given.rounds):
            first = number % len(systems)
            for case in CASES:
                for system in systems[first:] + systems[:first]:
                    results.setdefault((case, system), []).append(system.measure(case, given.seconds))
        report(systems, results)
        print(f"\nMedians of {given.rounds} rounds of {given.seconds:g} s; {os.cpu_count()} processors, load {load:.1f} before.")
    finally:
        for process in started:
            process.kill()
            process.wait()
        shutil.rmtree(folder)


if __name__ == "__main__":
    main()
