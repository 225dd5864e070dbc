"""Measures 18 worker processes on three hosts with a cloud's round trips and flushes, beside replicated PostgreSQL.

It needs root, PostgreSQL and `make bench-python`. The systems take short turns. A missed target gives the exit code 1.
"""

import argparse
import itertools
import signal
import statistics
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import NamedTuple

from busy_systems import WORKERS, Build, Library, Postgres, System, Tools, ask_all, build_relay, create_certificate
from schemas import SHOP
from systems import Process, answer_of, ask, build_host, check_requirements
from targets import Figure, check, number, print_table

# isort: split
from support import LIBRARY  # systems has made it importable
from support.slow_flush import SlowFlush

ACCOUNTS, READ_ACCOUNTS = 300_000, 20_000
DISTANT_RTT = 30
CLOUD = (0.5, 2)
SYSTEMS = {"library": "library", "earlier": "earlier", "postgres": "PostgreSQL"}


class Row(NamedTuple):
    title: str
    command: str
    """The name in host/transactions.c and its parameter, or a request of orm_host.py."""
    place: str = "all"
    """The clients are on all hosts, on a follower's, or on one to which the leadership has moved. Or one is alone."""
    target: float = 0
    """The least rate, divided by PostgreSQL's."""

    def is_orm(self) -> bool:
        return " " not in self.command


ROWS = {
    "one-row": Row("all clients change one row", "change 1", target=2.5),
    "orm-add": Row("SQLAlchemy's add", "add", target=0.6),
    "orm-order": Row("SQLAlchemy's order with three lines", "order", target=0.6),
    "tpcb": Row("TPC-B", "tpcb 0", target=0.6),
    "insert": Row("one INSERT from C", "add 0", target=0.25),
    "change": Row("read and update any row", "change 10000"),
    "order": Row("an order with three lines from C", "order 0"),
    "follower": Row("TPC-B from a follower's host", "tpcb 0", "follower"),
    "alone": Row("TPC-B, one writer in the leader's process", "tpcb 0", "alone on the leader"),
    "alone-follower": Row("TPC-B, one writer on a follower's host", "tpcb 0", "alone"),
    "reads": Row("ten reads beside 1,000 commits a second", "reads 10", "reader"),
    "node-reads": Row("ten such reads in the node's process", "reads 10", "reader in the node"),
    "read": Row("one read beside 1,000 commits a second", "reads 1", "reader"),
    "moved": Row("TPC-B from one host, after the leadership has moved", "tpcb 0", "moved", 1.5),
}
Results = dict[Row, dict[str, float]]


class Measurement:
    """The turns of one system in one row."""

    def __init__(self, system: System, row: Row) -> None:
        self.system, self.writer = system, None
        self.turns: list[float] = []
        self.clients, threads = self.clients_of(row)
        command = f"{row.command} 0" if row.is_orm() else row.command
        reads = row.place.startswith("reader")
        ask_all(self.clients, f"connect {command} {READ_ACCOUNTS if reads else ACCOUNTS} {threads}")
        if reads:
            # One thread cannot commit that often with slow flushes.
            self.writer = system.workers(system.order[0], 1)[0]
            ask(self.writer, f"connect paced 50 {READ_ACCOUNTS} 20")
        self.run(0.3)
        if row.place == "moved" and isinstance(system, Library):
            self.await_leadership(system)

    def clients_of(self, row: Row) -> tuple[list[Process], int]:
        system, (leader, follower) = self.system, self.system.order[:2]
        if row.is_orm():
            return [system.orm_workers(host) for host in system.order], WORKERS
        if row.place == "all":
            return [it for host in system.order for it in system.workers(host)], 1
        if row.place in ("follower", "moved"):
            return system.workers(follower), 3
        if row.place == "reader in the node":
            return system.workers(follower, 1), 1
        return system.workers(leader, 1) if row.place == "alone on the leader" else system.workers(follower, 2)[1:], 1

    def await_leadership(self, system: Library) -> None:
        deadline = time.monotonic() + 12
        while not system.leads(system.order[1]) and time.monotonic() < deadline:
            self.run(0.5)
        if not system.leads(system.order[1]):
            print("the leadership has not moved", file=sys.stderr)
        system.settle()

    def run(self, seconds: float) -> float:
        """Returns the transactions a second. A reader's pauses do not count."""
        command = f"run {seconds} {sys.maxsize}"
        if self.writer:
            print(command, file=self.writer.stdin, flush=True)
        done = ask_all(self.clients, command)
        if self.writer and (rate := (it := answer_of(self.writer, command))["writes"] / it["seconds"]) < 900:
            print(f"the writers made only {rate:.0f} commits a second", file=sys.stderr)
        return float(sum(it["transactions"] for it in done) / max(it.get("busy") or it["seconds"] for it in done))

    def take_turn(self, seconds: float) -> None:
        self.turns.append(self.run(seconds))
        if not self.system.leads(self.system.order[0]):
            sys.exit("the leader has changed, so the figures are void")


def start(stack: ExitStack, tools: Tools, builds: dict[str, Build], moves: bool, given: argparse.Namespace) -> Iterator[System]:
    # The short latency shortens the leader's wait from 30 s to 6 s.
    keys = ["network_latency_ms=40" if moves else "sticky_leader=yes"]
    for name in given.systems:
        if name == "postgres":
            yield Postgres(stack, tools, builds["library"].program, given.rtt)
        else:
            yield Library(stack, tools, builds[name], given.rtt, keys + (given.set if name == "library" else []))


def measure_all(work: Path, folder: Path, given: argparse.Namespace) -> Iterator[tuple[Row, dict[str, float]]]:
    flush = SlowFlush(work)
    tools = Tools(folder, build_relay(work), flush.variables, create_certificate(work) if given.tls else None)
    libraries = {"library": given.library, "earlier": given.earlier}
    builds = {name: Build(it, build_host(it, work)) for name, it in libraries.items() if it}
    for moves, rows in itertools.groupby(map(ROWS.__getitem__, given.rows), lambda row: row.place == "moved"):
        with ExitStack() as stack:
            flush.set(0)
            systems = dict(zip(map(SYSTEMS.__getitem__, given.systems), start(stack, tools, builds, moves, given), strict=True))
            for system in systems.values():
                system.load(SHOP, ACCOUNTS)
                if given.third == "dead":
                    system.unplug_last_follower()
                elif given.third == "distant":
                    system.distance_last_follower(DISTANT_RTT)
            flush.set(given.flush)
            for row in rows:
                measurements = {name: Measurement(system, row) for name, system in systems.items()}
                for at in range(given.rounds):
                    for measurement in list(measurements.values())[:: -1 if at % 2 else 1]:
                        measurement.take_turn(given.seconds)
                print(row.title, {name: " ".join(map(number, it.turns)) for name, it in measurements.items()}, file=sys.stderr)
                yield row, {name: statistics.median(it.turns) for name, it in measurements.items()}
            flush.set(0)
            if wrong := [name for name, system in systems.items() if system.ask_leader(f"value {SHOP.violations}")]:
                sys.exit(f"the data is inconsistent in: {', '.join(wrong)}")


def cells(rates: dict[str, float]) -> dict[str, str]:
    others = [name for name in rates if name != "library" and "library" in rates]
    ratios = {f"library / {name}": f"{rates['library'] / rates[name]:.2f}" for name in others}
    return {name: number(rate) for name, rate in rates.items()} | ratios


def targets(results: Results, is_cloud: bool) -> Iterator[Figure]:
    for row, rates in results.items():
        if is_cloud and row.target and {"library", "PostgreSQL"} <= set(rates):
            yield Figure(f"{row.title}: rate / PostgreSQL's", rates["library"] / rates["PostgreSQL"], ">=", row.target)
        if {"library", "earlier"} <= set(rates):
            yield Figure(f"{row.title}: rate / the earlier build's", rates["library"] / rates["earlier"], ">=", 0.95)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rows", nargs="+", choices=ROWS, default=list(ROWS))
    parser.add_argument("--systems", nargs="+", choices=SYSTEMS, help="default: all, but earlier only with --earlier")
    parser.add_argument("--rtt", type=float, default=CLOUD[0], help="the round trip in ms (default: 0.5)")
    parser.add_argument("--flush", type=float, default=CLOUD[1], help="in ms (default: 2)")
    parser.add_argument("--tls", action="store_true")
    parser.add_argument("--third", choices=["dead", "distant"], help=f"one follower is cut off, or {DISTANT_RTT} ms away")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--seconds", type=float, default=0.5, help="for each turn")
    parser.add_argument("--library", type=Path, default=LIBRARY)
    parser.add_argument("--set", nargs="+", default=[], metavar="KEY=VALUE", help="settings in the URI of --library")
    parser.add_argument("--earlier", type=Path, metavar="LIBRARY", help="another build, for a column of its own")
    given = parser.parse_args()
    given.systems = given.systems or [it for it in SYSTEMS if it != "earlier" or given.earlier]
    if "earlier" in given.systems and not given.earlier:
        parser.error("the system earlier needs --earlier")
    if given.third and "moved" in given.rows:
        parser.error("--third needs --rows without moved")
    check_requirements()
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))  # PostgreSQL would stay
    # /dev/shm may forbid programs.
    with tempfile.TemporaryDirectory() as builds, tempfile.TemporaryDirectory(dir="/dev/shm") as folder:
        for it in builds, folder:
            Path(it).chmod(0o755)  # for PostgreSQL's user
        results = dict(measure_all(Path(builds), Path(folder), given))
    print_table("transactions a second", {row.title: cells(rates) for row, rates in results.items()})
    return check(list(targets(results, (given.rtt, given.flush) == CLOUD and not given.third)))


if __name__ == "__main__":
    sys.exit(main())
