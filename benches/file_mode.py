#!/usr/bin/env python3
"""Measures file mode against its targets, with each node in a cgroup of 256 MiB of its own.

The script needs the right to create cgroups, and disk space for the largest of --alone, three times --three,
five times --rewritten, and ten times --interrupted.
"""

import argparse
import ctypes
import json
import os
import random
import shutil
import sqlite3
import statistics
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path
from typing import Any

import large_data
from large_data import ADD_MEGABYTE, INSERT, MB, TABLES, Cluster, wait_until

LIMIT = 256 << 20
ROWS_PER_MB = 976
Call = Callable[..., Any]
Rows = list[tuple[str, str, str]]


class Node(large_data.Node):
    def enter(self, group: str) -> None:
        Path(group, "cgroup.procs").write_text(str(os.getpid()))

    def select(self, rows: int, count: int) -> float:
        """Returns the mean seconds of a SELECT by a random key."""
        began = time.perf_counter()
        for _ in range(count):
            self.run(f"SELECT length(b) FROM big WHERE id = {random.randint(1, rows)}")
        return (time.perf_counter() - began) / count

    def select_plain(self, path: str, rows: int, count: int) -> float:
        with closing(sqlite3.connect(path)) as plain:
            began = time.perf_counter()
            for _ in range(count):
                plain.execute(f"SELECT length(b) FROM big WHERE id = {random.randint(1, rows)}").fetchall()
            return (time.perf_counter() - began) / count

    def wait_for_snapshot(self) -> None:
        """Waits until a snapshot contains the whole log."""
        wait_until(lambda: self._snapshot() >= self.metric("last_index"))

    def repeat(self, method: str, argument: str) -> None:
        self._open("bench.db")
        getattr(self, method)(argument)

    def begin(self, method: str, argument: str) -> None:
        threading.Thread(target=self.repeat, args=(method, argument), daemon=True).start()

    def count(self, database: str) -> int:
        """Returns the number of rows in the large table."""
        changed = ctypes.c_uint64()
        self._open(database)
        self.run("DROP TABLE IF EXISTS counted; CREATE TABLE counted(n)")
        sql = b"INSERT INTO counted SELECT 1 FROM big WHERE length(b) = 980"
        self._call("session_exec", self.session, sql, ctypes.c_int64(-1), None, ctypes.byref(changed))
        return changed.value

    def restore(self, path: str) -> None:
        self._open("restored.db")
        self._call("session_restore", self.session, path.encode(), ctypes.c_uint(0), None, None, None)
        self._open("bench.db")


@contextmanager
def cgroup() -> Iterator[str]:
    groups = dict(line.split(":", 2)[1:] for line in Path("/proc/self/cgroup").read_text().splitlines())
    own = Path("/sys/fs/cgroup/memory" + groups["memory"] if "memory" in groups else "/sys/fs/cgroup" + groups.get("", "/"))
    group = Path(tempfile.mkdtemp(prefix="dqlitepy-bench-", dir=own))
    try:
        (group / ("memory.limit_in_bytes" if "memory" in groups else "memory.max")).write_text(str(LIMIT))
        yield str(group)
    finally:
        group.rmdir()


@contextmanager
def limited(cluster: Cluster, number: int, mode: str = "file") -> Iterator[Call]:
    with cgroup() as group, cluster.node(number, __file__, {"DQLITEPY_STORAGE": mode}) as node:
        node("enter", group)
        yield node


def timed(node: Call, *call: object) -> str:
    began = time.monotonic()
    node(*call)
    return f"{time.monotonic() - began:.1f} s"


def directory(cluster: Cluster, data: float) -> str:
    size = sum(path.stat().st_blocks * 512 for path in (cluster.folder / "0").iterdir())
    return f"{size / MB:,.0f} MB ({size / data:.2f})"


def alone(cluster: Cluster, megabytes: int) -> Rows:
    with limited(cluster, 0) as node:
        node("start", TABLES)
        filled = timed(node, "run", ADD_MEGABYTE, megabytes)
        rows = [
            ("loading: time; peak memory", f"{filled}; {node('peak') / MB:.0f} MB", "works"),
            ("data directory (times the data)", directory(cluster, node("metric", "database_bytes")), "1.1 times + 200 MB"),
            ("longest small write during a checkpoint", f"{node('run_until_snapshot', INSERT, 64)[1] * 1000:.0f} ms", "50 ms"),
        ]
        node("run", ADD_MEGABYTE, 12)
    with limited(cluster, 0) as node:
        return [*rows, ("start to first write after kill -9", f"{node('start', INSERT)[0]:.2f} s", "1 s")]


def rewritten(cluster: Cluster, megabytes: int) -> Rows:
    copy, keys = str(cluster.folder / "copy.db"), megabytes * ROWS_PER_MB
    with limited(cluster, 0) as node:
        node("start", TABLES)
        node("run", ADD_MEGABYTE, megabytes)
        node("dump", cluster.addresses[0], copy)
        rows = []
        # The dump has left the session connected through a socket.
        for through, target in ("a socket", ""), ("the node's own session", "1.5"):
            turns = [(node("select", keys, 5000), node("select_plain", copy, keys, 5000)) for _ in range(7)]
            ours, plain = (statistics.median(times) * 1e6 for times in zip(*turns, strict=True))
            figure = f"{ours / plain:.2f} ({ours:.0f} us / {plain:.0f} us)"
            rows.append((f"SELECT by random key through {through}, against plain SQLite", figure, target))
            node("repeat", "run", "SELECT 1")
        rows.append(("restore", timed(node, "restore", copy), "works"))
        Path(copy).unlink()
        rows.append(("CREATE INDEX", timed(node, "run", "CREATE INDEX i ON big(substr(b, 1, 200))"), "works"))
        rows.append(("VACUUM", timed(node, "run", "VACUUM"), "works"))
        return [*rows, ("peak memory", f"{node('peak') / MB:.0f} MB", "256 MiB")]


def three(cluster: Cluster, megabytes: int) -> Rows:
    def sent() -> float:
        return float(first("metric", "served_sent_bytes_total"))

    def catch_up(node: Call) -> None:
        index = first("metric", "last_index")
        wait_until(lambda: node("metric", "applied_index") >= index and node("metric", "role", {"role": "voter"}))

    with limited(cluster, 0) as first, limited(cluster, 1) as second:
        with limited(cluster, 2) as third:
            first("start", TABLES), second("start"), third("start")
            catch_up(third)
            rows = [("loading", timed(first, "run", ADD_MEGABYTE, megabytes), "works")]
            catch_up(third)
        first("run", "UPDATE big SET b = randomblob(980) WHERE id % 400 = 0")
        # The same pages again and again, until the leader has discarded the log.
        first("run", large_data.change(ROWS_PER_MB), 400)
        with limited(cluster, 2) as third:
            before = sent()
            third("start")
            catch_up(third)
            share = (sent() - before) / first("metric", "database_bytes")
    return [*rows, ("bytes that a member fetches which has missed changes to 1 % of the pages", f"{share:.1%}", "2 %")]


def after_vacuum(cluster: Cluster, megabytes: int) -> Rows:
    rows = []
    for when, waits in ("killed at once", False), ("killed after the snapshot that follows", True):
        with cluster.node(0, __file__) as node:
            node("start", INSERT if waits else TABLES), node("run", ADD_MEGABYTE, 0 if waits else megabytes)
            node("force_snapshot"), node("run", "VACUUM")
            data = node("metric", "database_bytes")
            if waits:
                node("wait_for_snapshot")
        with cluster.node(0) as node:
            node("start", INSERT)
            peak = node("peak")
        rows.append((f"peak at a start after VACUUM, {when}", f"{peak / MB:,.0f} MB ({peak / data:.2f})", "1.3 times + 100 MB"))
    return rows


def interrupted(cluster: Cluster, megabytes: int) -> Rows:
    """Kills the leader in the middle of each large transaction, and repeats that under the next leader."""
    copy, rows, nodes, running = str(cluster.folder / "copy.db"), [], {}, [ExitStack() for _ in range(3)]

    def start(number: int, first_write: str = "") -> None:
        nodes[number] = running[number].enter_context(limited(cluster, number))
        nodes[number]("start", first_write)

    def settle() -> int:
        wait_until(lambda: all(node("metric", "role", {"role": "voter"}) for node in nodes.values()))
        wait_until(lambda: len({node("metric", "applied_index") for node in nodes.values()}) == 1)
        return next(number for number, node in nodes.items() if node("metric", "leads"))

    try:
        for number in range(3):
            start(number, "" if number else TABLES)
        nodes[settle()]("run", ADD_MEGABYTE, megabytes)
        nodes[1]("dump", cluster.addresses[0], copy)
        index = "CREATE INDEX IF NOT EXISTS i ON big(substr(b, 1, 200))"
        for name, call in {"VACUUM": ("run", "VACUUM"), "CREATE INDEX": ("run", index), "restore": ("restore", copy)}.items():
            leader = settle()
            other, began = nodes[(leader + 1) % 3], time.monotonic()
            nodes[leader]("begin", *call)
            middle = other("metric", "applied_index") + megabytes // 20
            wait_until(lambda: other("metric", "applied_index") >= middle)  # noqa: B023
            running[leader].close()
            start(leader)
            nodes[settle()]("repeat", *call)
            took, count = time.monotonic() - began, nodes[leader]("count", "restored.db" if name == "restore" else "bench.db")
            result = f"{took:.0f} s" if count == megabytes * ROWS_PER_MB else f"WRONG: {count} rows"
            rows.append((f"{name}, repeated after its leader was killed", result, "works"))
        return [*rows, ("peak memory", f"{max(node('peak') for node in nodes.values()) / MB:.0f} MB", "256 MiB")]
    finally:
        for node in running:
            node.close()


PARTS: dict[str, tuple[Callable[[Cluster, int], Rows], int, str]] = {
    "alone": (alone, 20_000, "one node"),
    "rewritten": (rewritten, 2500, "one node"),
    "three": (three, 4000, "three nodes"),
    "interrupted": (interrupted, 2000, "three nodes"),
    "vacuumed": (after_vacuum, 300, "memory mode, no cgroup"),
}


def add_options(parser: argparse.ArgumentParser) -> None:
    for name, (_, megabytes, _) in PARTS.items():
        parser.add_argument(f"--{name}", type=int, default=megabytes, metavar="MEGABYTES", help="0: none")


def table(given: argparse.Namespace, folder: Path) -> str:
    """Runs the measurements in a temporary folder below this one, and returns their Markdown tables."""
    lines = []
    folder.mkdir(parents=True, exist_ok=True)
    for name, (measure, _, title) in PARTS.items():
        if not (megabytes := getattr(given, name)):
            continue
        work = Path(tempfile.mkdtemp(prefix="files-", dir=folder))
        try:
            rows = measure(Cluster(given.library.resolve(), work), megabytes)
        except PermissionError as error:
            rows = [("all", f"skipped: this process may not create a cgroup ({error})", "")]
        finally:
            shutil.rmtree(work)
        print(name, json.dumps(rows), f"load {os.getloadavg()[0]:.1f}", file=sys.stderr)
        lines += ["", f"| {megabytes:,} MB, {title} | measured | target: at most |", "|" + " --- |" * 3]
        lines += [f"| {' | '.join(row)} |" for row in rows]
    return "\n".join(lines)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--library", default=large_data.LIBRARY, type=Path)
    parser.add_argument("--out", default=large_data.TOP / "build/bench", type=Path, help="for the data; it has to be on a disk")
    add_options(parser)
    given = parser.parse_args()
    try:
        print(table(given, given.out))
    except (RuntimeError, subprocess.SubprocessError) as error:
        sys.exit(f"file mode: {error}")


if __name__ == "__main__":
    large_data.serve(Node(*sys.argv[2:])) if sys.argv[1:2] == ["node"] else main()
