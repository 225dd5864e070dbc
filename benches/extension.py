#!/usr/bin/env python3
"""What `run` and the SQLite extension cost through Python's sqlite3, against a plain file in WAL mode with synchronous=FULL.

The parts `sessions` and `leases` compare sessions with each other instead. Both sides of a row take turns, and the ratios are
medians of the rounds. CPU time includes all processes of the row. TMPDIR chooses the disk, and DQLITEPY_LIBRARY the library.
A missed target gives the exit code 1.
"""

import argparse
import os
import sqlite3
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from functools import partial
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "tests"))
from orm import orm_table
from support import free_address, wait_until
from support.paths import PROGRAM
from targets import Figure, check

# isort: split
import libdqlitepy  # support has made it importable

ROWS = 100_000
WORKERS = 16
INSERTS_OF_WORKER = 50
TEXT = "a value of the usual length"
PREPARED = 1000
TABLES = "; ".join(orm_table(table, owner="integer", created="datetime", name="text") for table in ("items", "added"))
INSERT = "INSERT INTO {}(owner, created, name) VALUES (7, CURRENT_TIMESTAMP, ?)"
# Does some work, and returns the number of operations.
Work = Callable[[], int]
Process = subprocess.Popen[bytes]
# Prints a row, and returns its ratio of wall times.
Compare = Callable[[str, Work, Work, Sequence[Process]], float]


def marker(path: Path, address: str, **more: str) -> Path:
    settings = {"database": "bench.db", "address": address, "dir": f"{path.stem}-data", **more}
    text = "".join(["dqlitepy marker 1\n", *(f"{key} = {value}\n" for key, value in settings.items()), "end\n"])
    path.write_text(text + "\n" * (len(text.encode()) % 512 == 0))
    return path


def open_filled(path: Path) -> sqlite3.Connection:
    db = sqlite3.connect(path, isolation_level=None, timeout=60)
    db.executescript(f"PRAGMA journal_mode = WAL; PRAGMA synchronous = FULL; {TABLES}")
    insert_many(db, "items")
    return db


def select_by_key(db: sqlite3.Connection) -> int:
    keys = range(1, ROWS, 20)
    for key in keys:
        db.execute("SELECT name FROM items WHERE id = ?", (key,)).fetchall()
    return len(keys)


def fetch_all(db: sqlite3.Connection) -> int:
    assert len(db.execute("SELECT id, name FROM items").fetchall()) == ROWS
    return 1


def insert_singly(db: sqlite3.Connection | libdqlitepy.Connection, count: int = 200) -> int:
    for _ in range(count):
        db.execute(INSERT.format("added"), (TEXT,))
    return count


def insert_many(db: sqlite3.Connection, table: str = "added") -> int:
    db.execute("BEGIN IMMEDIATE")
    db.executemany(INSERT.format(table), [(TEXT,)] * ROWS)
    db.execute("COMMIT")
    return 1


def read_only(session: libdqlitepy.Connection, count: int = 500) -> int:
    for _ in range(count):
        session.execute("BEGIN READ ONLY")
        session.execute("SELECT count(*) FROM items").fetchall()
        session.execute("COMMIT")
    return count


@contextmanager
def other_processes(*markers: Path, under: Sequence[str] = ()) -> Iterator[list[Process]]:
    """Opens each database in a process of its own, and yields the processes once they answer."""
    with ExitStack() as stack:
        commands = [[*under, sys.executable, __file__, "--hold", str(path)] for path in markers]
        pipe = subprocess.PIPE
        processes = [stack.enter_context(subprocess.Popen(command, stdin=pipe, stdout=pipe)) for command in commands]
        for process in processes:
            assert process.stdout
            assert process.stdout.readline(), "a node did not start"
        yield processes


def hold(path: Path) -> None:
    """Keeps the database open, and does the work that each line of its input names."""
    db = sqlite3.connect(path, isolation_level=None, timeout=60, cached_statements=2 * PREPARED)
    db.executescript("PRAGMA synchronous = FULL; PRAGMA schema_version")
    print("running", flush=True)
    works: dict[str, Work] = {
        "fill": lambda: open_filled(path).total_changes,
        "prepare": lambda: sum(len(db.execute(f"SELECT {number}").fetchall()) for number in range(PREPARED)),
        "select": partial(select_by_key, db),
        "insert": partial(insert_singly, db, INSERTS_OF_WORKER),
    }
    for line in sys.stdin:
        print(works[line.strip()](), flush=True)


def ask(work: str, workers: Sequence[Process]) -> int:
    for worker in workers:
        assert worker.stdin
        os.write(worker.stdin.fileno(), f"{work}\n".encode())
    return sum(int(worker.stdout.readline()) for worker in workers if worker.stdout)


def with_descendants(pid: int) -> Iterator[int]:
    yield pid
    for child in Path(f"/proc/{pid}/task/{pid}/children").read_text().split():
        yield from with_descendants(int(child))


def measure(work: Work, others: Sequence[Process]) -> tuple[float, float]:
    """Returns the wall and CPU seconds of one operation."""
    pids = [pid for other in others for pid in with_descendants(other.pid)]

    def cpu() -> float:
        # Linux derives the id of another process's CPU clock from its pid.
        return time.process_time() + sum(time.clock_gettime(~pid << 3 | 2) for pid in pids)

    wall_before, cpu_before = time.perf_counter(), cpu()
    count = work()
    return (time.perf_counter() - wall_before) / count, (cpu() - cpu_before) / count


def compare(rounds: int, name: str, work: Work, baseline: Work, others: Sequence[Process]) -> float:
    work()  # fills the caches
    baseline()
    pairs = [(measure(work, others), measure(baseline, others)) for _ in range(rounds)]
    wall, cpu = (statistics.median(ours[at] / theirs[at] for ours, theirs in pairs) for at in (0, 1))
    ours_us, theirs_us = (statistics.median(pair[side][0] for pair in pairs) * 1e6 for side in (0, 1))
    print(f"| {name} | {ours_us:,.1f} | {theirs_us:,.1f} | {wall:.2f} | {cpu:.2f} |", flush=True)
    return wall


def wait_for_voters(addresses: list[str]) -> str:
    """Returns the leader's address."""
    with libdqlitepy.Client(addresses) as client:
        wait_until(lambda: [member.role for member in client.cluster()] == [libdqlitepy.VOTER] * len(addresses))
        return str(client.leader())


def files(folder: Path, row: Compare) -> None:
    alone, shared, *three = [free_address() for _ in range(5)]
    plain = open_filled(folder / "plain.db")
    db = open_filled(marker(folder / "alone.db", alone))
    for name, work in [
        ("SELECT by key, one node", select_by_key),
        ("fetching 100,000 rows", fetch_all),
        ("one INSERT in the node's process", insert_singly),
        ("100,000 INSERTs in one transaction", insert_many),
    ]:
        row(name, partial(work, db), partial(work, plain), ())

    path = marker(folder / "shared.db", shared)
    with other_processes(path) as others:
        db = open_filled(path)
        row("SELECT by key in a worker", partial(select_by_key, db), partial(select_by_key, plain), others)
        row("one INSERT in a worker", partial(insert_singly, db), partial(insert_singly, plain), others)
        with other_processes(*[path] * WORKERS) as ours, other_processes(*[folder / "plain.db"] * WORKERS) as theirs:
            everybody = [*others, *ours, *theirs]
            row(f"INSERTs of {WORKERS} workers", partial(ask, "insert", ours), partial(ask, "insert", theirs), everybody)

    settings = {"cluster": ",".join(three), "read_mode": "bounded:500"}
    # This process starts its node only after the others answer, so that it does not lead.
    *first, last = [
        marker(folder / f"member{at}.db", address, bootstrap="never" if at else "force", **settings)
        for at, address in enumerate(three)
    ]
    with other_processes(*first) as others:
        db = open_filled(last)
        assert wait_for_voters(three) != three[-1], "this process has become the leader"
        # A bounded read may miss the rows that were just written; a write begins at the newest state.
        db.executescript("BEGIN IMMEDIATE; COMMIT")
        row("SELECT by key, bounded on a follower", partial(select_by_key, db), partial(select_by_key, plain), others)


def under_run(folder: Path, row: Compare) -> list[Figure]:
    run = [str(PROGRAM), "run", "--databases", str(folder / "run"), "--address", free_address(), "--"]
    with other_processes(folder / "run/bench.db", under=run) as ours, other_processes(folder / "unreplicated.db") as theirs:
        ask("fill", ours + theirs)
        selects, inserts = ((partial(ask, it, ours), partial(ask, it, theirs), ours + theirs) for it in ("select", "insert"))
        alone = row("SELECT by key under run", *selects)
        row("one INSERT under run", *inserts)
        ask("prepare", ours + theirs)
        beside = row(f"SELECT by key under run, beside {PREPARED:,} prepared statements", *selects)
    return [
        Figure("SELECT by key under `run` / plain file", alone, "<=", 0.7),
        Figure(f"the same beside {PREPARED:,} prepared statements", beside, "<=", 1),
    ]


@contextmanager
def three_sessions(folder: Path) -> Iterator[list[libdqlitepy.Connection]]:
    """Yields a session on each node of a new cluster, the leader's first."""
    three = [free_address() for _ in range(3)]
    folder.mkdir()
    with ExitStack() as stack:
        nodes = {
            address: stack.enter_context(libdqlitepy.Node(address, folder / f"node{at}", cluster=three))
            for at, address in enumerate(three)
        }
        leader = nodes.pop(wait_for_voters(three))
        connect = partial(libdqlitepy.connect, database="bench.db", autocommit=True, read_mode="linearizable")
        connections = [connect(node) for node in (leader, *nodes.values())]
        connections[0].executescript(TABLES)
        yield connections


def sessions(folder: Path, row: Compare) -> None:
    with three_sessions(folder / "sessions") as (on_leader, on_follower, _):
        name = "BEGIN READ ONLY, SELECT, COMMIT: follower against leader"
        row(name, partial(read_only, on_follower), partial(read_only, on_leader), ())


def leases(folder: Path, row: Compare) -> list[Figure]:
    """Takes two clusters, because a follower renews its lease for 10 s after a read."""

    def write(writer: libdqlitepy.Connection, *readers: libdqlitepy.Connection) -> int:
        for reader in readers:
            read_only(reader, 1)
        return insert_singly(writer, 500)

    with three_sessions(folder / "leased") as leased, three_sessions(folder / "unleased") as (unleased, *_):
        name = "INSERT on three nodes: followers with leases against none"
        ratio = row(name, partial(write, *leased), partial(write, unleased), ())
    return [Figure("write rate while followers hold leases / without", 1 / ratio, ">=", 0.93)]


# The nodes of `files` stay until the process ends, so it comes last.
PARTS: dict[str, Callable[[Path, Compare], list[Figure] | None]] = {
    "run": under_run,
    "sessions": sessions,
    "leases": leases,
    "files": files,
}


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rounds", type=int, default=9)
    parser.add_argument("--parts", nargs="+", choices=PARTS, default=PARTS)
    parser.add_argument("--hold", type=Path, help=argparse.SUPPRESS)
    options = parser.parse_args()
    # The worker of under_run stands for an unmodified program.
    if not (options.hold and options.hold.parent.name == "run"):
        libdqlitepy.register_vfs()
    if options.hold:
        hold(options.hold)
        return 0
    print("| time in us | library | baseline | wall ratio | CPU ratio |\n| --- | --- | --- | --- | --- |")
    with tempfile.TemporaryDirectory(prefix="dqlitepy-bench-", ignore_cleanup_errors=True) as folder:
        results = [part(Path(folder), partial(compare, options.rounds)) for name, part in PARTS.items() if name in options.parts]
    return check([figure for figures in results for figure in figures or ()])


if __name__ == "__main__":
    sys.exit(main())
