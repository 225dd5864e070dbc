"""Times the reads of a web service's workers through the Python driver. Fails if it misses a target.

    worker      a second process beside a follower of three nodes, which talk over TCP without TLS
    in-node     the process that runs that follower
    earlier     like `worker`, with the build that --earlier names and a cluster of its own
    sqlite3     Python's module, on a file with a WAL
    PostgreSQL  psycopg over a Unix socket

The sides take turns. A cell is the median of their rounds, each of which gives a mean wall time in us, so the machine must be
quiet. Commits come from another process, which is the leader's. A cell also shows their rate if that is a tenth too low.

It needs `make shell python-module`, `unshare`, PostgreSQL and 5 GB of disk.
"""

import argparse
import json
import os
import random
import signal
import statistics
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing
from importlib import import_module
from pathlib import Path
from typing import Any, NamedTuple

import postgres
from cases.side import LIBRARY, TOP, free_port
from sides import FAR
from targets import Figure, check, number, print_table

BY_KEY = "SELECT * FROM item WHERE id = ?"
CHANGE = "UPDATE item SET kind = kind + 1 WHERE id = ?"
HOT_ROWS = 20_000
SIDES = ["worker", "in-node", "earlier", "sqlite3", "PostgreSQL"]


class Case(NamedTuple):
    method: str
    database: str = "hot"
    commits: int = 0  # per second


CASES = {
    "by key": Case("by_key"),
    "by key, 100 commits/s": Case("by_key", commits=100),
    "by key, 1,000 commits/s": Case("by_key", commits=1000),
    "ten reads after a pause": Case("ten_reads"),
    "ten reads, 100 commits/s": Case("ten_reads", commits=100),
    "ten reads, 1,000 commits/s": Case("ten_reads", commits=1000),
    "read after a write": Case("after_write"),
    "scan, 20,000 rows": Case("scan"),
    "connect, 200 tables": Case("connect", "wide"),
    "large data: by key": Case("by_key", "large"),
    "large data: 100 keys joined": Case("join", "large"),
    "large data: scan, 20 MB": Case("scan", "large"),
}
# The highest wanted ratios of `worker` to other sides. Every other case is compared with `earlier`.
TARGETS = {
    "by key": {"PostgreSQL": 0.25, "sqlite3": 3},
    "by key, 100 commits/s": {"PostgreSQL": 0.25, "sqlite3": 3},
    "ten reads after a pause": {"PostgreSQL": 0.5},
    "ten reads, 1,000 commits/s": {"PostgreSQL": 1.5},
}
OTHER_TARGETS = {"earlier": 1.25}


def series(first: int, last: int) -> str:
    return f"(WITH RECURSIVE s(i) AS (SELECT {first} UNION ALL SELECT i + 1 FROM s WHERE i < {last}) SELECT i FROM s) AS s"


class Database:
    """A connection without implicit transactions, through one of the three drivers."""

    def __init__(self, driver: str, keys: dict[str, str], name: str) -> None:
        module, self.is_postgres = import_module(driver), driver == "psycopg"
        if self.is_postgres:
            self.db = module.connect(dbname=name, autocommit=True, **keys)
        elif driver == "sqlite3":
            self.db = module.connect(f"{keys['dir']}/{name}", isolation_level=None, timeout=120)
        else:
            self.db = module.open(name, isolation_level=None, timeout=120, **keys)
        self.execute: Callable[..., Any] = self.db.execute
        self.close: Callable[[], None] = self.db.close
        self.by_key, self.change = self.text(BY_KEY), self.text(CHANGE)

    def text(self, sql: str) -> str:
        return sql.replace("%", "%%").replace("?", "%s") if self.is_postgres else sql


class Commands:
    """What a side's process can do. The method of a case yields one step for each key, and only that step is timed."""

    def __init__(self, driver: str, keys: dict[str, str], large_rows: int) -> None:
        self.driver, self.keys = driver, keys
        self.rows = {"hot": HOT_ROWS, "wide": 1000, "large": large_rows}
        self.databases: dict[str, Database] = {}
        self.random = random.Random(os.getpid())

    def open(self, name: str) -> Database:
        if name not in self.databases:
            self.databases[name] = Database(self.driver, self.keys, name)
        return self.databases[name]

    def leader(self) -> object:
        return self.open("hot").db.leader

    def load(self, name: str) -> None:
        if self.driver == "psycopg":
            self.open("postgres").execute(f"CREATE DATABASE {name}")
        db, note = self.open(name), "n" * (950 if name == "large" else 40)
        if self.driver == "sqlite3":
            db.execute("PRAGMA journal_mode = WAL")
        db.execute("CREATE TABLE item(id INTEGER PRIMARY KEY NOT NULL, kind INT, name TEXT, price FLOAT, note TEXT)")
        for at in range(0, self.rows[name], 20_000):
            keys = series(at + 1, min(self.rows[name], at + 20_000))
            db.execute(f"INSERT INTO item SELECT i, i / 20, 'item ' || i, i / 8.0, '{note}' FROM {keys}")
        db.execute("BEGIN")
        for at in range(200 if name == "wide" else 0):
            db.execute(f"CREATE TABLE t{at}(id INTEGER PRIMARY KEY, parent INT REFERENCES t{at // 2}, name TEXT, at DATE)")
            db.execute(f"CREATE INDEX t{at}_parent ON t{at}(parent)")
        db.execute("COMMIT")
        if db.is_postgres:
            db.execute("VACUUM ANALYZE")
            db.execute("CHECKPOINT")

    def start_commits(self, rate: int) -> None:
        def commit() -> None:
            with closing(Database(self.driver, self.keys, "hot")) as db:
                began, count = time.perf_counter(), 0
                while not self.ends.wait(began + count / rate - time.perf_counter()):
                    db.execute(db.change, (self.key("hot"),))
                    count += 1
                self.rate = count / (time.perf_counter() - began)

        self.ends, self.writer = threading.Event(), threading.Thread(target=commit, daemon=True)
        self.writer.start()

    def stop_commits(self) -> float:
        """Returns the rate that was reached. Fails if the writer has."""
        self.ends.set()
        self.writer.join()
        return float(vars(self).pop("rate"))

    def key(self, name: str, room: int = 0) -> int:
        return 1 + int(self.random.random() * max(1, self.rows[name] - room))

    def time(self, method: str, name: str, seconds: float) -> float:
        """Returns the mean time of a step in us."""
        total, count, clock = 0.0, 0, time.perf_counter
        end = clock() + seconds
        for step, argument in getattr(self, method)(name):
            began = clock()
            rows = step(argument)
            total, count = total + clock() - began, count + 1
            if not rows or not rows[0][0]:
                raise RuntimeError(f"{method} has found nothing for {argument}")
            if began > end:
                break
        return total / count * 1e6

    def reader(self, name: str, sql: str) -> Callable[[Any], Any]:
        execute, text = self.open(name).execute, self.open(name).text(sql)
        return lambda values: execute(text, values).fetchall()

    def by_key(self, name: str) -> Iterator[object]:
        read = self.reader(name, BY_KEY)
        while True:
            yield read, (self.key(name),)

    def ten_reads(self, name: str) -> Iterator[object]:
        """Stands for a web request every 5 ms."""
        read = self.reader(name, BY_KEY)
        while True:
            time.sleep(0.005)
            yield lambda keys: [read(key)[0] for key in keys], [(self.key(name),) for _ in range(10)]

    def after_write(self, name: str) -> Iterator[object]:
        db, read = self.open(name), self.reader(name, BY_KEY)
        while True:
            db.execute(db.change, key := (self.key(name),))
            yield read, key

    def scan(self, name: str) -> Iterator[object]:
        read = self.reader(name, "SELECT sum(price) FROM item" + " WHERE id BETWEEN ? AND ?" * (name == "large"))
        while True:
            first = self.key(name, 20_000)
            yield read, (first, first + 19_999) if name == "large" else ()

    def join(self, name: str) -> Iterator[object]:
        sql = f"SELECT sum(price) FROM {series(1, 100)} CROSS JOIN item WHERE id = 1 + (? + i * 7919) % {self.rows[name]}"
        read = self.reader(name, sql)
        while True:
            yield read, (self.key(name),)

    def connect(self, name: str) -> Iterator[object]:
        def visit(key: object) -> Any:
            with closing(Database(self.driver, self.keys, name)) as db:
                return db.execute(db.by_key, key).fetchall()

        while True:
            yield visit, (self.key(name),)

    def mebibytes(self) -> float:
        return int(Path("/proc/self/status").read_text().split("RssAnon:")[1].split()[0]) / 1024


class Process:
    """Runs `Commands` in a child, which ends with `stack`."""

    def __init__(self, stack: ExitStack, build: dict[str, str], *arguments: object) -> None:
        command = [sys.executable, __file__, "--serve", json.dumps(arguments)]
        child = subprocess.Popen(command, text=True, stdin=subprocess.PIPE, stdout=subprocess.PIPE, env=os.environ | build)
        self.child = stack.enter_context(child)
        stack.callback(child.kill)

    def send(self, *command: object) -> None:
        print(json.dumps(command), file=self.child.stdin, flush=True)

    def receive(self) -> Any:
        line = self.child.stdout.readline() if self.child.stdout else ""
        return json.loads(line or sys.exit("a side's process has failed"))

    def ask(self, *command: object) -> Any:
        self.send(*command)
        return self.receive()


class Side(NamedTuple):
    reader: Process
    writer: Process


def ask_all(processes: list[Process], *command: object) -> list[Any]:
    for process in processes:
        process.send(*command)
    return [process.receive() for process in processes]


def start_cluster(stack: ExitStack, folder: str, build: dict[str, str], large_rows: int) -> tuple[Side, Side]:
    """Returns the sides of a second worker, and of the follower's own process."""
    members = [f"{FAR}:{free_port()}" for _ in range(3)]
    shared = {"cluster": ",".join(members), "storage": "file", "require_tls": "no", "sticky_leader": "yes"}
    keys = [{"dir": f"{folder}/{address.split(':')[1]}", "address": address, **shared} for address in members]
    nodes = [Process(stack, build, "libdqlitepy", it, large_rows) for it in keys]
    leader = members.index(ask_all(nodes, "leader")[0])
    worker = Process(stack, build, "libdqlitepy", keys[leader - 1], large_rows)
    return Side(worker, nodes[leader]), Side(nodes[leader - 1], nodes[leader])


def start_sides(stack: ExitStack, given: argparse.Namespace) -> dict[str, Side]:
    def build(library: Path, package: Path) -> dict[str, str]:
        if not library.with_name("libdqlitepy_python.so").exists():
            sys.exit(f"the native module is not beside {library}. What to do: run make python-module")
        return {"DQLITEPY_LIBRARY": str(library), "PYTHONPATH": str(package)}

    def pair(driver: str, **keys: str) -> Side:
        drivers = {"PYTHONPATH": f"{TOP}/build/bench/python"}
        return Side(*(Process(stack, drivers, driver, keys, given.large_rows) for _ in range(2)))

    folder, sides = stack.enter_context(tempfile.TemporaryDirectory(prefix="workers-", dir=given.dir)), {}
    if {"worker", "in-node"} & set(given.sides):
        current = build(LIBRARY, TOP / "bindings/python")
        sides["worker"], sides["in-node"] = start_cluster(stack, folder, current, given.large_rows)
    if given.earlier and "earlier" in given.sides:
        earlier = build(given.earlier.absolute() / "libdqlitepy.so", given.earlier.absolute() / "python")
        sides["earlier"], _ = start_cluster(stack, tempfile.mkdtemp(dir=folder), earlier, given.large_rows)
    if "sqlite3" in given.sides:
        sides["sqlite3"] = pair("sqlite3", dir=folder)
    if "PostgreSQL" in given.sides:
        sides["PostgreSQL"] = pair("psycopg", host=given.isolated, user="postgres")
    return {name: side for name, side in sides.items() if name in given.sides}


def take_turn(side: Side, case: Case, seconds: float) -> tuple[float, float]:
    """Returns the mean time, and the rate of commits."""
    if case.database == "hot":
        # Another side of the same cluster may have changed pages.
        side.reader.ask("time", "by_key", "hot", seconds / 6)
    if not case.commits:
        return side.reader.ask("time", case.method, case.database, seconds), 0
    side.writer.ask("start_commits", case.commits)
    side.reader.ask("time", case.method, case.database, seconds / 3)
    return side.reader.ask("time", case.method, case.database, seconds), side.writer.ask("stop_commits")


def measure(sides: dict[str, Side], case: Case, given: argparse.Namespace) -> dict[str, list[float]]:
    """Returns each side's medians of `take_turn`."""
    turns: dict[str, list[tuple[float, float]]] = {name: [] for name in sides}
    for side in sides.values():
        side.reader.ask("time", "by_key" if case.database == "hot" else case.method, case.database, given.seconds)
    for at in range(given.rounds):
        for name in list(sides)[:: -1 if at % 2 else 1]:
            turns[name].append(take_turn(sides[name], case, given.seconds))
    return {name: [statistics.median(values) for values in zip(*it, strict=True)] for name, it in turns.items()}


def run(sides: dict[str, Side], given: argparse.Namespace) -> int:
    times: dict[str, dict[str, str]] = {}
    memory: dict[str, dict[str, str]] = {}
    figures = []
    for name, case in CASES.items():
        if not any(word in name for word in given.names):
            continue
        print(name, file=sys.stderr, flush=True)
        if case.database not in memory:
            ask_all(list({side.writer for side in sides.values()}), "load", case.database)
            os.sync()
        medians = measure(sides, case, given)
        times[name] = {
            side: number(mean) + (f" (at {rate:.0f}/s)" if rate < 0.9 * case.commits else "")
            for side, (mean, rate) in medians.items()
        }
        memory[case.database] = {it: number(side.reader.ask("mebibytes")) for it, side in sides.items()}
        for other, target in TARGETS.get(name, OTHER_TARGETS).items():
            if {"worker", other} <= medians.keys():
                figures.append(Figure(f"{name}: worker / {other}", medians["worker"][0] / medians[other][0], "<=", target))
    print_table("us", times)
    print_table("MiB of the reading process, after the database", memory)
    return check(figures)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("names", nargs="*", default=[""], help="parts of the cases' names, such as 'ten reads'")
    parser.add_argument("--sides", nargs="+", choices=SIDES, default=SIDES)
    parser.add_argument(
        "--earlier", type=Path, help="a folder with libdqlitepy.so, its native module, and its package in python/"
    )
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--seconds", type=float, default=0.3, help="of each turn")
    parser.add_argument("--large-rows", type=int, default=640_000, help="rows of 1 KB in the large database")
    parser.add_argument("--dir", default="/var/tmp", help="for the data")
    parser.add_argument("--isolated", help=argparse.SUPPRESS)  # the folder of PostgreSQL's socket
    parser.add_argument("--serve", help=argparse.SUPPRESS)
    given = parser.parse_args()
    if given.serve:
        commands = Commands(*json.loads(given.serve))
        for command, *arguments in map(json.loads, sys.stdin):
            print(json.dumps(getattr(commands, command)(*arguments)), flush=True)
        return 0
    if unknown := [word for word in given.names if not any(word in name for name in CASES)]:
        parser.error(f"no case contains {unknown[0]!r}. The cases are: {'; '.join(CASES)}")
    if "PostgreSQL" in given.sides and not postgres.PROGRAMS:
        parser.error("PostgreSQL is not installed. What to do: install it, or name the other sides with --sides")
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
    with ExitStack() as stack:
        if given.isolated is not None:
            subprocess.run(["ip", "-batch", "-"], input=f"link set lo up\naddress add {FAR}/32 dev lo", text=True, check=True)
            return run(start_sides(stack, given), given)
        # PostgreSQL starts outside the namespace, in which every user is root.
        socket = stack.enter_context(postgres.local(given.dir)) if "PostgreSQL" in given.sides else ""
        unshare = ["unshare", "--net", *["--map-root-user"] * (os.geteuid() != 0)]
        child = stack.enter_context(subprocess.Popen([*unshare, sys.executable, *sys.argv, f"--isolated={socket}"]))
        stack.callback(child.terminate)
        return child.wait()


if __name__ == "__main__":
    sys.exit(main())
