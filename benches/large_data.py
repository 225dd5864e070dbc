#!/usr/bin/env python3
"""Measures memory, disk writes and pauses with a large database and with many databases, against their targets.

Each node has a process of its own, which is this file with the argument "node". Only functions that the first releases have are
called, so that --earlier can name the library of one.
"""

import argparse
import ctypes
import json
import os
import resource
import shutil
import statistics
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from typing import Any

from orm import orm_table

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "tests"))
import support
from support.memory import memory_bytes
from support.metrics import metric_values

TOP, LIBRARY = support.ROOT, support.LIBRARY
MB = 1_000_000
BOOTSTRAP_FORCE = 2
PATIENCE = 1800
MOST_LOG_MB = 20_000
FOR_CALLS, FOR_START = 1, 3
TABLES = "CREATE TABLE big(id INTEGER PRIMARY KEY, b); CREATE TABLE small(id INTEGER PRIMARY KEY, n)"
# A row has 1 KB and compresses to half.
ROW = "CAST(randomblob(490) || zeroblob(490) AS BLOB)"
ADD_MEGABYTE = (
    f"INSERT INTO big(b) WITH RECURSIVE s(n) AS (VALUES (1) UNION ALL SELECT n + 1 FROM s LIMIT 976) SELECT {ROW} FROM s"
)
INSERT = "INSERT INTO small(n) VALUES (7)"

Figures = dict[str, str]


def change(rows: int) -> str:
    return f"UPDATE big SET b = {ROW} WHERE id <= {rows}"


wait_until = partial(support.wait_until, seconds=PATIENCE / support.BUSY)


class Node:
    """A node in this process. The parent calls the public methods."""

    def __init__(self, library: str, number: str, address: str, folder: str, members: str) -> None:
        resource.setrlimit(resource.RLIMIT_NOFILE, (1024, 1024))
        self.library, self.folder = ctypes.CDLL(library), Path(folder)
        self.library.dqlitepy_last_error.restype = ctypes.c_char_p
        self.node, self.session = ctypes.c_uint64(), ctypes.c_uint64()
        self.times: list[float] = []
        self.writes = False
        place = ctypes.c_uint64(int(number)), address.encode(), folder.encode(), members.encode()
        for kind in FOR_CALLS, FOR_START:
            self._call("set_default_timeout", kind, PATIENCE * 1000)
        self._call("node_create_with_cluster", *place, ctypes.byref(self.node))
        if members.startswith(f"{address},"):
            # The first node is measured alone, before the others join.
            self._call("node_set_bootstrap", self.node, BOOTSTRAP_FORCE)

    def _call(self, name: str, *arguments: object) -> None:
        if getattr(self.library, f"dqlitepy_{name}")(*arguments):
            raise RuntimeError(self.library.dqlitepy_last_error().decode())

    def _open(self, database: str) -> None:
        if self.session:
            self._call("session_close", self.session)
        self._call("session_open", self.node, database.encode(), ctypes.byref(self.session))

    def _snapshot(self) -> int:
        """Returns the index of the newest complete snapshot."""
        whole = [path for path in self.folder.glob("snapshot-*.meta") if path.with_suffix("").exists()]
        return max((int(path.name.split("-")[2]) for path in whole), default=0)

    def start(self, first_write: str = "") -> tuple[float, float]:
        """Returns the seconds by the clock and of processor time."""
        began, cpu = time.monotonic(), time.process_time()
        self._call("node_start", self.node)
        if first_write:
            self._open("bench.db")
            self.run(first_write)
        return time.monotonic() - began, time.process_time() - cpu

    def run(self, sql: str, count: int = 1) -> list[float]:
        """Returns the seconds of each execution."""
        text, whole, times = sql.encode(), ctypes.c_int64(-1), []
        for _ in range(count):
            began = time.perf_counter()
            self._call("session_exec", self.session, text, whole, None, None)
            times.append(time.perf_counter() - began)
        return times

    def metric(self, name: str, labels: dict[str, str] | None = None) -> float:
        """Returns the sum of the metric's samples that have these labels."""
        out = ctypes.c_char_p()
        self._call("node_metrics", self.node, 1, ctypes.byref(out))
        text = (out.value or b"").decode()
        self.library.dqlitepy_free(out)
        return sum(metric_values(text, f"node_{name}", **(labels or {})))

    def run_until_snapshot(self, sql: str, at_once: int) -> tuple[int, float]:
        """Writes until another snapshot is complete. Returns the number of writes, and the longest one during the snapshot."""
        before, times, end = self._snapshot(), [], time.monotonic() + PATIENCE
        while self._snapshot() == before and time.monotonic() < end:
            times += self.run(sql, at_once)
        since = int(self.metric("last_index")) - self._snapshot()
        return len(times), max(times[-since - 1 :])

    def force_snapshot(self) -> int:
        """Writes 1 MB at a time until a snapshot begins, and waits for its end without writing. Returns the megabytes."""

        def begun() -> int:
            return max((int(path.name.split("-")[2]) for path in self.folder.glob("snapshot-*.meta")), default=0)

        wait_until(lambda: self._snapshot() == begun())
        before, megabytes = begun(), 0
        while begun() == before and megabytes < MOST_LOG_MB:
            megabytes += len(self.run(change(976)))
        wait_until(lambda: self._snapshot() > before)
        return megabytes

    def create_databases(self, count: int) -> None:
        for number in range(count):
            self._open(f"tenant{number}.db")
            self.run("CREATE TABLE t AS SELECT 1 AS n")
        self._open("bench.db")

    def begin_writing(self) -> None:
        def write() -> None:
            while self.writes:
                self.times += self.run(INSERT)
                time.sleep(0.002)

        self.times, self.writes, self.writer = [], True, threading.Thread(target=write, daemon=True)
        self.writer.start()

    def end_writing(self) -> float:
        """Returns the longest write."""
        wait_until(lambda: self.times)
        if not self.writer.is_alive():
            raise RuntimeError("a write has failed")
        self.writes = False
        self.writer.join()
        return max(self.times)

    def dump(self, address: str, path: str) -> None:
        self._call("session_open_addresses", address.encode(), b"bench.db", ctypes.byref(self.session))
        self._call("session_dump", self.session, path.encode(), None, None)

    def peak(self) -> int:
        """Returns the most resident bytes since the last call."""
        peak: int = memory_bytes("VmHWM")
        Path("/proc/self/clear_refs").write_text("5")
        return peak

    def written(self) -> int:
        return int(Path("/proc/self/io").read_text().split("\nwrite_bytes: ")[1].split()[0])


def serve(node: Node) -> None:
    for line in sys.stdin:
        method, *arguments = json.loads(line)
        try:
            print(json.dumps({"value": getattr(node, method)(*arguments)}), flush=True)
        except (AssertionError, RuntimeError) as error:
            print(json.dumps({"error": str(error)}), flush=True)


class Cluster:
    """Starts nodes in processes. The first one creates the cluster."""

    def __init__(self, library: Path, folder: Path) -> None:
        self.library, self.folder, self.addresses = library, folder, [support.free_address() for _ in range(3)]

    @contextmanager
    def node(self, number: int, program: str = __file__, variables: dict[str, str] | None = None) -> Iterator[Callable[..., Any]]:
        """Yields a function that calls a method of the node. The process is killed at the end."""
        place = [self.addresses[number], self.folder / str(number), ",".join(self.addresses[: number + 1])]
        command = [sys.executable, program, "node", *map(str, [self.library, number + 1, *place])]
        environment = os.environ | (variables or {})
        with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True, env=environment) as process:

            def call(*words: object) -> Any:
                assert process.stdout
                print(json.dumps(words), file=process.stdin, flush=True)
                answer = json.loads(process.stdout.readline() or '{"error": "the process has ended"}')
                if "error" in answer:
                    raise RuntimeError(answer["error"])
                return answer["value"]

            try:
                yield call
            finally:
                process.kill()


def large_database(cluster: Cluster, megabytes: int, found: Figures) -> None:
    def memory(*peaks: int) -> str:
        return "; ".join(f"{peak / MB:,.0f} MB ({peak / data:.2f})" for peak in peaks)

    def restart(node: Callable[..., Any], when: str) -> int:
        found[when] = "{:.2f} s; {:.2f} s".format(*node("start", INSERT))
        return int(node("peak"))

    with cluster.node(0) as node:
        node("start", TABLES)
        node("run", ADD_MEGABYTE, megabytes)
        data = node("metric", "database_bytes")
        found["load"] = memory(node("peak"))
        # From the end of one snapshot to the end of the next one, so that the figure includes its share of a snapshot.
        node("force_snapshot")
        before = node("written")
        count, longest = node("run_until_snapshot", INSERT, 64)
        found["written"], found["snapshot"] = f"{(node('written') - before) / count / 1000:.1f} KB", f"{longest * 1000:,.0f} ms"
        node("run", orm_table("notes", owner="integer", created="datetime", name="text"))
        before = node("written")
        count, _ = node("run_until_snapshot", "INSERT INTO notes VALUES (NULL, 7, CURRENT_TIMESTAMP, 'name')", 64)
        found["written by ORM"] = f"{(node('written') - before) / count / 1000:.1f} KB"
    with cluster.node(0) as node:
        peak = restart(node, "start")
        node("force_snapshot")
        count = node("force_snapshot")
        node("run", change(976), count * 3 // 4)
    with cluster.node(0) as node, cluster.node(1) as other:
        found["restart"] = memory(max(peak, restart(node, "late start")))
        node("begin_writing")
        other("dump", cluster.addresses[0], str(cluster.folder / "dump.db"))
        found["dump"] = f"{node('end_writing') * 1000:,.0f} ms"
        (cluster.folder / "dump.db").unlink()
        node("peak"), other("peak")
        index = node("metric", "last_index")
        node("begin_writing")
        other("start")
        wait_until(lambda: other("metric", "applied_index") >= index)
        found["join pause"] = f"{node('end_writing') * 1000:,.0f} ms"
        found["join"] = memory(node("peak"), other("peak"))


def many_databases(cluster: Cluster, count: int, found: Figures) -> None:
    with cluster.node(0) as node:
        node("start", f"{TABLES}; {ADD_MEGABYTE}")
        node("create_databases", count)
        peak = node("peak")
    with cluster.node(0) as node:
        from_log, _ = node("start", INSERT)
        _, longest = node("run_until_snapshot", change(64), 4)
        peak = max(peak, node("peak"))
    with cluster.node(0) as node:
        from_snapshot, _ = node("start", INSERT)
        found["many start"] = f"{from_log:.2f} s; {from_snapshot:.2f} s"
        found["many pause"], found["many memory"] = f"{longest * 1000:,.0f} ms", f"{max(peak, node('peak')) / MB:,.0f} MB"


def three_nodes(cluster: Cluster, count: int, found: Figures) -> None:
    with cluster.node(0) as first, cluster.node(1) as second, cluster.node(2) as third:
        first("start", TABLES), second("start"), third("start")
        wait_until(lambda: all(node("metric", "role", {"role": "voter"}) for node in (second, third)))
        times = sorted(first("run", INSERT, count))
        slow, median = times[count * 99 // 100], statistics.median(times)
        found["tail"] = f"{slow / median:.1f} ({slow * 1000:.2f} ms / {median * 1000:.2f} ms)"


MEMORY = "1.2 times the data + 100 MB"
LARGE = {
    "load": ("peak memory while loading (times the data)", MEMORY),
    "join": ("peak memory during a join: leader; new member", MEMORY),
    "restart": ("peak memory at a restart", MEMORY),
    "written": ("bytes written for a small INSERT", "25 KB"),
    "written by ORM": ("the same with a key and three indexes", "25 KB for each of its five pages"),
    "start": ("start after a snapshot: time; processor time", "the earlier release"),
    "late start": ("the same when a snapshot is nearly due", "the earlier release"),
    "snapshot": ("longest write during a snapshot", "50 ms"),
    "join pause": ("longest write during a join", "50 ms"),
    "dump": ("longest write during a dump", "50 ms"),
}
MANY = {
    "many start": ("start after they were created; after a snapshot", "1 s"),
    "many pause": ("longest write during a snapshot", "50 ms"),
    "many memory": ("peak memory", "200 MB"),
}
TAIL = {"tail": ("99th percentile / median", "4")}


def add_options(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--large", default="100,1000", metavar="MEGABYTES", help="sizes of the large database; empty: none")
    parser.add_argument("--databases", type=int, default=10_000, help="0: none")
    parser.add_argument("--writes", type=int, default=20_000, help="on three nodes; 0: none")
    parser.add_argument("--earlier", type=Path, metavar="LIBRARY", help="another build, for a column of its own")


def table(given: argparse.Namespace, folder: Path) -> str:
    """Runs the measurements in a temporary folder below this one, and returns their Markdown tables."""
    libraries = {"earlier": given.earlier, "library": given.library} if given.earlier else {"library": given.library}
    parts: list[tuple[str, Callable[[Cluster, int, Figures], None], int, dict[str, tuple[str, str]]]]
    parts = [(f"{size} MB", large_database, int(size), LARGE) for size in given.large.split(",") if size]
    parts += [(f"{given.databases:,} databases, 1,024 descriptors", many_databases, given.databases, MANY)]
    parts += [("one writer on three nodes", three_nodes, given.writes, TAIL)]
    lines = []
    folder.mkdir(parents=True, exist_ok=True)
    for title, measure, size, rows in parts:
        if size == 0:
            continue
        columns: list[Figures] = []
        for name, library in libraries.items():
            columns.append({})
            work = Path(tempfile.mkdtemp(prefix="large-", dir=folder))
            try:
                measure(Cluster(library.resolve(), work), size, columns[-1])
            except (AssertionError, RuntimeError) as error:
                if name == "library":
                    raise
                print(f"{title}: the earlier library fails: {error}", file=sys.stderr)
            finally:
                shutil.rmtree(work)
            print(title, name, columns[-1], f"load {os.getloadavg()[0]:.1f}", file=sys.stderr)
        lines += ["", f"| {title} | {' | '.join(libraries)} | target: at most |", "|" + " --- |" * (len(libraries) + 2)]
        for key, (figure, target) in rows.items():
            lines.append(f"| {figure} | {' | '.join(column.get(key, 'fails') for column in columns)} | {target} |")
    return "\n".join(lines)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--library", default=LIBRARY, type=Path)
    parser.add_argument("--out", default=TOP / "build/bench", type=Path, help="for the data; it has to be on a disk")
    add_options(parser)
    given = parser.parse_args()
    print(table(given, given.out))


if __name__ == "__main__":
    serve(Node(*sys.argv[2:])) if sys.argv[1:2] == ["node"] else main()
