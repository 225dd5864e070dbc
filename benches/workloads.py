"""Measures TPC-B, YCSB and the pattern of Kubernetes' store on three nodes, beside SQLite and replicated PostgreSQL.

It needs root, PostgreSQL, and 50 times the data's size in memory. All systems run at once, and take short turns.
A missed target gives the exit code 1.
"""

import argparse
import itertools
import re
import statistics
import sys
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import NamedTuple

from schemas import BANK, REVISIONS, USERS, WIDE, Schema
from systems import Counters, Library, Postgres, Sqlite, System, ask, build_host, isolate
from targets import Figure, check, number, print_table

# isort: split
from support import LIBRARY  # systems has made it importable

MODES = {"memory": "memory mode", "file": "plain log"}
SYSTEMS = {"open": "library", **MODES, "packed": "packed log", "sqlite": "SQLite", "postgres": "PostgreSQL"}
TARGET_MEGABYTES, LARGE_MEGABYTES = 30, 300
MAX_ROUNDS = 2000
# PostgreSQL checkpoints every five minutes, which at ten writes a second is after this many.
WRITES_BETWEEN_CHECKPOINTS = 3000
WRITES_IN_A_STEADY_TURN = 100
PACKED_KILOBYTES = {"tpcb": 13, "ycsb-a": 11.5, "kubernetes": 34}


class Workload(NamedTuple):
    title: str
    schema: Schema
    command: str
    """The name in host/transactions.c, and its parameter."""
    clients: tuple[str, ...] = ("L1", "F16")
    spans_snapshots: bool = False
    is_cold: bool = False


WORKLOADS = {
    "tpcb": Workload("TPC-B", BANK, "tpcb 0", spans_snapshots=True),
    "ycsb-a": Workload("YCSB A", USERS, "ycsb 50", spans_snapshots=True),
    "ycsb-b": Workload("YCSB B", USERS, "ycsb 5"),
    "cold": Workload("UPDATE of cold pages", USERS, "update 0", ("L16", "F16"), is_cold=True),
    "kubernetes": Workload("Kubernetes", REVISIONS, "kubernetes 0", spans_snapshots=True),
    **{f"select-{it}": Workload(f"SELECT of {it} columns", WIDE, f"select {it}", ("L1",)) for it in (4, 8, 12, 16, 32)},
    "insert-32": Workload("INSERT of 32 columns", WIDE, "insert 32", ("L16", "F16")),
}
# Each figure is one counter divided by another.
FIGURES = {
    "time": ("processor time in us", "microseconds", "transactions"),
    "rate": ("transactions a second", "transactions", "seconds"),
    "bytes": ("KB on each disk for a write", "kilobytes", "writes"),
    "flushes": ("flushes for a write", "flushes", "writes"),
    "entries": ("log entries for a write", "entries", "writes"),
    "wakeups": ("wake-ups", "wakeups", "transactions"),
}
TITLES = {name: title for name, (title, _, _) in FIGURES.items()} | {"tail": "99th percentile of a write in us"}


class Case(NamedTuple):
    workload: str
    megabytes: int
    clients: str
    is_cached: bool = True
    """Whether the kernel's cache has the files at the start of each turn."""


Results = dict[Case, dict[str, Counters]]


class Measurement:
    """The turns of one system in one case."""

    def __init__(self, system: System, case: Case, given: argparse.Namespace) -> None:
        workload = WORKLOADS[case.workload]
        records = workload.schema.records_in_a_megabyte * case.megabytes
        self.system, self.rounds = system, int(given.rounds)
        self.sums_turns = workload.spans_snapshots and case.clients == "L1" and not given.quick
        self.turns: list[Counters] = []
        self.is_cached = case.is_cached and not workload.is_cold
        if workload.is_cold and isinstance(system, Library):
            system.restart()
        # Most pages stay cold if only a tenth of the records is used.
        self.command = f"run {given.seconds} {records // 10 // self.rounds if workload.is_cold else sys.maxsize}"
        self.is_steady = bool(given.steady)
        self.latencies: list[float] = []
        if self.is_steady:
            self.command, self.sums_turns = f"pace {given.steady} {WRITES_IN_A_STEADY_TURN}", True
            self.rounds = WRITES_BETWEEN_CHECKPOINTS // WRITES_IN_A_STEADY_TURN
        self.host = system.hosts[0 if case.clients[0] == "L" else -1]
        ask(self.host, f"connect {workload.command} {records} {case.clients[1:]}")
        ask(self.host, self.command)
        system.settle()
        system.prepare()

    def take_turn(self) -> None:
        self.system.set_kernel_cache(self.is_cached)
        before = self.system.counters()
        done = ask(self.host, self.command)
        self.latencies += done.pop("latencies", [])
        if self.is_steady and isinstance(self.system, Postgres):
            # The time before the first checkpoint is not counted. It leaves the segments that the WAL then recycles.
            done["snapshot"] = (len(self.turns) + 1) % self.rounds == 0
            if done["snapshot"]:
                self.system.checkpoint()
        done["seconds"] += self.system.settle()
        self.turns.append(done | {key: value - before[key] for key, value in self.system.counters().items()})

    def counted_turns(self) -> list[Counters]:
        """A sum must reach from the end of one snapshot to the end of another, to contain the right share of their cost."""
        if not (self.sums_turns and any("snapshot" in turn for turn in self.turns)):
            return self.turns
        ends = [at + 1 for at, turn in enumerate(self.turns) if turn["snapshot"]]
        return self.turns[ends[0] : ends[-1]] if ends else []

    def is_complete(self) -> bool:
        return len(self.counted_turns()) >= self.rounds

    def figures(self) -> Counters:
        turns = self.counted_turns()
        if self.sums_turns:
            turns = [{key: sum(turn[key] for turn in turns) for key in turns[0]}]
        tail = {"tail": statistics.quantiles(self.latencies, n=100)[-1]} if self.latencies else {}
        return tail | {
            name: statistics.median(ratios)
            for name, (_, over, under) in FIGURES.items()
            if (ratios := [turn[over] / turn[under] for turn in turns if over in turn and turn[under]])
        }


def takes_part(system: System, case: Case) -> bool:
    if WORKLOADS[case.workload].is_cold:
        return isinstance(system, Library)
    # SQLite has no follower, and its waiting writers sleep for longer than a turn.
    return case.clients == "L1" or not isinstance(system, Sqlite)


def measure(systems: dict[str, System], case: Case, given: argparse.Namespace) -> dict[str, Counters]:
    measurements = {name: Measurement(system, case, given) for name, system in systems.items() if takes_part(system, case)}
    for at in range(MAX_ROUNDS):
        if not (unfinished := [it for it in measurements.values() if not it.is_complete()]):
            return {name: it.figures() for name, it in measurements.items()}
        for measurement in reversed(unfinished) if at % 2 else unfinished:
            measurement.take_turn()
    sys.exit(f"{case}: the nodes wrote too few snapshots. What to do: raise --seconds")


def start(stack: ExitStack, folder: Path, programs: dict[str, Path], kinds: list[str]) -> Iterator[tuple[str, System]]:
    for kind in kinds:
        if kind in ("sqlite", "postgres"):
            yield SYSTEMS[kind], (Sqlite if kind == "sqlite" else Postgres)(stack, folder, programs[""])
        else:
            yield from ((SYSTEMS[kind] + build, Library(stack, folder, program, kind)) for build, program in programs.items())


def cases(name: str, megabytes: int, given: argparse.Namespace) -> Iterator[Case]:
    for clients in given.clients or WORKLOADS[name].clients:
        yield Case(name, megabytes, clients)
        if given.cold and not WORKLOADS[name].is_cold:
            yield Case(name, megabytes, clients, is_cached=False)


def measure_all(builds: Path, folder: Path, given: argparse.Namespace) -> Results:
    libraries = {"": given.library, ", earlier": given.earlier}
    programs = {build: build_host(library, builds) for build, library in libraries.items() if library}
    results: Results = {}
    for megabytes in given.megabytes:
        for schema, names in itertools.groupby(given.workloads, lambda name: WORKLOADS[name].schema):
            with ExitStack() as stack:
                systems = dict(start(stack, folder, programs, given.systems))
                for system in systems.values():
                    system.load(schema, schema.records_in_a_megabyte * megabytes)
                for case in (case for name in names for case in cases(name, megabytes, given)):
                    results[case] = measure(systems, case, given)
                    print(*case, {name: f"{number(it['time'])} us" for name, it in results[case].items()}, file=sys.stderr)
                if wrong := [name for name, system in systems.items() if ask(system.hosts[0], f"value {schema.violations}")]:
                    sys.exit(f"the data is inconsistent in: {', '.join(wrong)}")
    return results


def describe(clients: str) -> str:
    who = "one client" if clients[1:] == "1" else f"{clients[1:]} clients"
    return who + (" on a follower" if clients[0] == "F" else "")


def report(results: Results, is_steady: bool) -> None:
    for clients, (figure, title) in itertools.product(dict.fromkeys(it.clients for it in results), TITLES.items()):
        rows = {
            f"{WORKLOADS[case.workload].title}, {case.megabytes} MB{'' if case.is_cached else ', cold'}": cells
            for case, systems in results.items()
            if case.clients == clients and (cells := {name: number(it[figure]) for name, it in systems.items() if figure in it})
        }
        print_table(f"{title}, {'steady rate' if is_steady else describe(clients)}", rows)


def steady_targets(results: Results) -> Iterator[Figure]:
    for case, systems in results.items():
        packed, plain = systems.get(SYSTEMS["packed"]), systems.get(SYSTEMS["file"])
        if packed and case.is_cached and case.megabytes == TARGET_MEGABYTES and case.workload in PACKED_KILOBYTES:
            name = f"{WORKLOADS[case.workload].title}, packed log"
            yield Figure(f"{name}: KB for a write", packed["bytes"], "<=", PACKED_KILOBYTES[case.workload])
            if plain:
                yield Figure(f"{name}: processor time / plain log", packed["time"] / plain["time"], "<", 1.1)
                yield Figure(f"{name}: 99th percentile / plain log", packed["tail"] / plain["tail"], "<", 1.1)


def targets(results: Results) -> Iterator[Figure]:
    small, large = (results.get(Case("kubernetes", it, "F16"), {}) for it in (TARGET_MEGABYTES, LARGE_MEGABYTES))
    for mode in (it for it in (SYSTEMS["open"], SYSTEMS["file"]) if it in small and it in large):
        name = f"Kubernetes, {describe('F16')}, {mode}: rate with {LARGE_MEGABYTES} MB / with {TARGET_MEGABYTES} MB"
        yield Figure(name, large[mode]["rate"] / small[mode]["rate"], ">=", 0.75)
    for (case, systems), mode in itertools.product(results.items(), MODES.values()):
        if case.megabytes != TARGET_MEGABYTES or not case.is_cached or mode not in systems:
            continue
        name, ours = f"{WORKLOADS[case.workload].title}, {describe(case.clients)}, {mode}", systems[mode]
        share = {"ycsb-b": 0.5, "tpcb": 0.65}.get(case.workload)
        if case.clients == "L1" and share and "PostgreSQL" in systems:
            yield Figure(f"{name}: processor time / PostgreSQL", ours["time"] / systems["PostgreSQL"]["time"], "<=", share)
        if case.clients == "L1" and case.workload.startswith("select"):
            # Heartbeats and the reading of the counters wake threads too.
            yield Figure(f"{name}: wake-ups", ours["wakeups"], "<", 0.05)
        if case.clients[1:] == "16" and case.workload in ("cold", "insert-32"):
            yield Figure(f"{name}: entries for a write", ours["entries"], "<=", 0.35)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--workloads", nargs="+", choices=WORKLOADS)
    parser.add_argument("--megabytes", nargs="+", type=int, default=[TARGET_MEGABYTES, LARGE_MEGABYTES])
    parser.add_argument("--systems", nargs="+", choices=SYSTEMS, help="open is the library with the defaults of `open`")
    parser.add_argument("--clients", nargs="+", help="L1 is one client on the leader's host, and F16 are 16 on a follower's")
    parser.add_argument("--rounds", type=int, default=5, help="the least number of turns")
    parser.add_argument("--seconds", type=float, default=0.2, help="for each turn")
    parser.add_argument("--quick", action="store_true", help="do not wait for snapshots, and so leave out their cost")
    parser.add_argument(
        "--cold", action="store_true", help="add rows whose files the kernel drops from its cache before each turn"
    )
    parser.add_argument("--steady", type=int, metavar="RATE", help="one client's writes a second, from checkpoint to checkpoint")
    parser.add_argument("--library", type=Path, default=LIBRARY)
    parser.add_argument("--earlier", type=Path, metavar="LIBRARY", help="another build, for columns of its own")
    parser.add_argument("--dir", default="/dev/shm", help="for the disks' images")
    given = parser.parse_args()
    given.workloads = given.workloads or list(PACKED_KILOBYTES if given.steady else WORKLOADS)
    given.systems = given.systems or [it for it in SYSTEMS if it not in ("open", "memory" if given.steady else "packed")]
    if given.steady is not None:
        if given.steady < 1 or given.clients or given.quick or not set(given.workloads) <= set(PACKED_KILOBYTES):
            parser.error(f"--steady needs a rate above 0, no --clients or --quick, and one of {', '.join(PACKED_KILOBYTES)}")
        given.clients = ["L1"]
    if min(given.megabytes) < 10 or given.rounds < 1:
        parser.error("the least is 10 MB, which is one branch of TPC-B, and one round")
    if not all(re.fullmatch(r"[LF][1-9]\d*", it) for it in given.clients or ()):
        parser.error("--clients takes L or F, followed by a number")
    isolate()
    # /dev/shm may forbid programs.
    with tempfile.TemporaryDirectory() as builds, tempfile.TemporaryDirectory(prefix="workloads-", dir=given.dir) as name:
        folder = Path(name).resolve()
        folder.chmod(0o755)  # for PostgreSQL's user
        results = measure_all(Path(builds), folder, given)
    report(results, bool(given.steady))
    return check(list((steady_targets if given.steady else targets)(results)))


if __name__ == "__main__":
    sys.exit(main())
