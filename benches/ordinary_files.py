#!/usr/bin/env python3
"""Measures `run --files` against its targets: the cost of a commit, and a takeover with many files.

Each `run` of the takeover is in a cgroup of 256 MiB, so the script needs the right to create cgroups. It needs disk space for
seven times the files.
"""

import argparse
import filecmp
import os
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "tests"))
from file_mode import Rows, cgroup
from orm import orm_table
from support.harness import Cluster
from support.memory import memory_bytes
from support.program import Server

FILES = ("--one-instance", "--files", "*")
COMMITS = f"""
import sqlite3, statistics, sys, time
db = sqlite3.connect("app.db", isolation_level=None, timeout=60)
db.executescript({orm_table("t", a="integer")!r})
def commit():
    began = time.perf_counter()
    db.execute("INSERT INTO t(a) VALUES (1)")
    return time.perf_counter() - began
print(statistics.median(commit() for _ in range(int(sys.argv[1]))))
"""


class Host(Server):
    program: Path

    @property
    def folder(self) -> Path:
        return Path(self.dir, "folder")

    @property
    def pid(self) -> int:
        return int(self.worker.process.pid)

    @contextmanager
    def running(self, *options: str, group: str = "") -> Iterator[None]:
        enter = ["sh", "-c", 'echo $$ > "$0/cgroup.procs" && exec "$@"', group] if group else []
        self.folder.mkdir(parents=True)
        options += () if "--mount" in options else ("--no-mount",)
        run = [self.program, "run", "--databases", self.folder, "--address", self.address, *options]
        self.spawn_command(*enter, *run, "--", "sh", "-c", "echo STARTED; exec sleep 1d")
        try:
            yield
        finally:
            self.kill()
            wait([], lambda: not group or not Path(group, "cgroup.procs").read_text())
            for _ in ("the mount", "its cover") if "--mount" in options else ():
                # This waits for the warden, which may still change the folder.
                subprocess.run(["stat", "--file-system", self.folder], check=False, capture_output=True)
                subprocess.run(["fusermount3", "-uzq", self.folder], check=False)

    def starts(self) -> int:
        return int(self.log().count("STARTED"))

    def call(self, *words: str) -> str:
        return subprocess.run([self.program, *words], cwd=self.folder, check=True, stdout=subprocess.PIPE, text=True).stdout

    def commit(self, count: int) -> float:
        return float(self.call("run", "--attach", ".", "--", sys.executable, "-c", COMMITS, str(count)))

    def peak_mib(self) -> int:
        return int(memory_bytes("VmHWM", pid=self.pid)) >> 20


@contextmanager
def new_hosts(program: Path, work: Path, count: int) -> Iterator[list[Host]]:
    with closing(Cluster(work, count, node=Host)) as cluster:
        for host in cluster.nodes:
            host.program = program
        yield cluster.nodes


def wait(hosts: list[Host], ready: Callable[[], object], pause: float = 0.01) -> None:
    deadline = time.monotonic() + 1800
    while not ready():
        if time.monotonic() > deadline or not all(host.alive for host in hosts):
            raise RuntimeError("`run` has ended or hangs:\n" + "\n".join(host.log()[-2000:] for host in hosts))
        time.sleep(pause)


def commits(program: Path, work: Path) -> Rows:
    with new_hosts(program, work / "commits", 2) as (plain, watched), plain.running(), watched.running(*FILES):
        wait([plain, watched], lambda: plain.starts() and watched.starts())
        ratio = statistics.median(watched.commit(200) / plain.commit(200) for _ in range(11))
    return [("a commit with `--one-instance --files` against one without, on one node", f"{ratio:.2f}", "<= 1.1")]


def takeover(hosts: list[Host]) -> float:
    """Makes each host active in turn, the first one last. Returns the median seconds."""

    def switch(host: Host) -> float:
        began, before = time.monotonic(), host.starts()
        host.call("activate", host.address, host.address)
        wait(hosts, lambda: host.starts() > before)
        return time.monotonic() - began

    return statistics.median(map(switch, hosts[1:] + hosts[:1]))


def fill(folder: Path, count: int, megabytes: int) -> list[str]:
    names = [f"{number // 100}/{number}" for number in range(count)]
    for name in names:
        (folder / name).parent.mkdir(exist_ok=True)
        (folder / name).write_bytes(os.urandom(1000))
    with (folder / "large").open("wb") as large:
        for _ in range(megabytes):
            large.write(os.urandom(1_000_000))
    return [*names, "large"]


def many(program: Path, work: Path, count: int, megabytes: int, options: list[str]) -> Rows:
    with new_hosts(program, work, 3) as hosts, ExitStack() as stack:
        for host in hosts:
            group = stack.enter_context(cgroup())
            stack.enter_context(host.running(*FILES, *options, "--cluster", host.list, group=group))
        wait(hosts, lambda: any(map(Host.starts, hosts)) and all(" serves " in host.log() for host in hosts))
        hosts.sort(key=Host.starts, reverse=True)
        empty, began, folder = takeover(hosts), time.monotonic(), hosts[0].folder
        names = fill(folder, count, megabytes)
        hosts[0].commit(1)
        stored = time.monotonic() - began
        (folder / "last").touch()
        wait(hosts, lambda: all((host.folder / "last").exists() for host in hosts), 0.2)
        placed = time.monotonic() - began
        equal = min(len(filecmp.cmpfiles(folder, host.folder, names, shallow=False)[0]) for host in hosts[1:])
        full = takeover(hosts)
        return [
            (f"{count:,} files and one of {megabytes:,} MB: equal on three hosts", f"{equal:,}", f"{len(names):,}"),
            ("until they are stored; until they are in all folders", f"{stored:.1f} s; {placed:.1f} s", ""),
            ("the most memory of a `run`", f"{max(map(Host.peak_mib, hosts))} MiB", "< 256 MiB"),
            ("a takeover without them; with them", f"{empty:.2f} s; {full:.2f} s", "at most 1 s longer"),
            ("unplanned starts of the program", str(sum(map(Host.starts, hosts)) - 7), "0"),
        ]


def add_options(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--files", default=100_000, type=int, help="the number of small files under run --files")
    parser.add_argument("--file-megabytes", default=1000, type=int, help="the size of the large one")
    parser.add_argument("--files-mounted", action="store_true", help="write those files through --mount")


def table(given: argparse.Namespace, base: Path | None) -> str:
    program = given.library.resolve().with_name("dqlitepy")
    with tempfile.TemporaryDirectory(dir=base) as work:
        rows = commits(program, Path(work))
        try:
            rows += many(program, Path(work), given.files, given.file_megabytes, ["--mount"] * given.files_mounted)
        except PermissionError as error:
            rows.append(("many files", f"skipped: this process may not create a cgroup ({error})", ""))
    return "\n".join("| " + " | ".join(row) + " |" for row in [("", "measured", "target"), ("---", "---", "---"), *rows])


if __name__ == "__main__":
    arguments = argparse.ArgumentParser(description=__doc__)
    arguments.add_argument("--library", default=Path(__file__).parents[1] / "target/release/libdqlitepy.so", type=Path)
    add_options(arguments)
    print(table(arguments.parse_args(), None))
