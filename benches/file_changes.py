#!/usr/bin/env python3
"""Counts what changes of ordinary files cost on three hosts, with and without the mount.

It exits with 1 if a count misses its target. It needs `ss`, and the right to mount a FUSE file system.
"""

import argparse
import os
import re
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from pathlib import Path

from ordinary_files import FILES, Host, new_hosts, wait

Figures = Iterator[tuple[str, float, float]]
MB = 1_000_000
TIMED = "a synced append against an INSERT, in time"
# The kernel locks a file during its sync, so its scheduler decides how many threads share a commit.
ONE_FILE = "the same to one file"


class Trio:
    def __init__(self, hosts: list[Host]) -> None:
        self.hosts = hosts
        self.active, self.follower, _ = sorted(hosts, key=Host.starts, reverse=True)

    def query(self, sql: str) -> int:
        return int(self.active.call(self.active.address, "dqlitepy-files", sql))

    def received(self, name: str) -> int:
        """Returns the bytes that the follower has got, once it has the file."""
        paths = [host.folder / name for host in self.hosts]
        wait(self.hosts, lambda: len({path.exists() and path.stat().st_mtime_ns for path in paths}) == 1, 0.05)
        sockets = subprocess.run(["ss", "-tinpOH"], check=True, capture_output=True, text=True).stdout
        return sum(map(int, re.findall(rf"pid={self.follower.pid},.*bytes_received:(\d+)", sockets)))

    def write(self, name: str, at: int, size: int) -> int:
        """Returns the bytes that a synced write sends to the follower."""
        before, file = self.received(name), os.open(self.active.folder / name, os.O_WRONLY | os.O_CREAT)
        os.pwrite(file, os.urandom(size), at)
        os.fsync(file)
        os.close(file)
        return self.received(name) - before

    def overwrite(self, name: str) -> float:
        return statistics.median(self.write(name, 100_001 * step, 8) for step in range(7)) / 1000


@contextmanager
def trio(program: Path, work: Path, *options: str) -> Iterator[Trio]:
    with new_hosts(program, work, 3) as hosts, ExitStack() as stack:
        for host in hosts:
            stack.enter_context(host.running(*FILES, *options, "--cluster", host.list))
        wait(hosts, lambda: any(map(Host.starts, hosts)) and all(" serves " in host.log() for host in hosts))
        check = [str(program), "status", "--check", hosts[0].address]
        wait(hosts, lambda: subprocess.run(check, check=False, capture_output=True).returncode == 0, 0.3)
        yield Trio(hosts)


def growth(counter: Callable[[], float], work: Callable[[], object]) -> float:
    before = counter()
    work()
    return counter() - before


def mounted(hosts: Trio) -> Figures:
    def append(log: int) -> None:
        os.write(log, b"x" * 99 + b"\n")
        os.fsync(log)

    def append_to_own_file(number: int) -> None:
        with (hosts.active.folder / str(number)).open("ab") as own:
            for _ in range(25):
                append(own.fileno())

    def line_and_commit() -> None:
        os.write(log, b"a line\n")
        hosts.active.commit(1)

    def bytes_read() -> int:
        return int(Path(f"/proc/{hosts.active.pid}/io").read_text().split()[1])

    hosts.active.commit(1)
    hosts.write("small", 0, MB)
    yield "bytes to a follower for each byte of a new file", hosts.write("log", 0, 40 * MB) / (40 * MB), 1.1
    yield "kB to a follower for 8 synced bytes in 1 MB", hosts.overwrite("small"), 56
    yield "the same in 40 MB", hosts.overwrite("log"), 56
    with (hosts.active.folder / "log").open("ab") as file, ThreadPoolExecutor(8) as pool:
        log = file.fileno()
        read = min(growth(bytes_read, line_and_commit) for _ in range(3))
        yield "kB that `run` reads for a commit after a line was added to 40 MB", read / 1000, 1000
        commits = growth(lambda: hosts.query("SELECT stamp FROM state"), lambda: list(pool.map(append_to_own_file, range(8))))
        yield "commits for 200 synced appends by 8 threads to 8 files", commits, 100
        commits = growth(lambda: hosts.query("SELECT stamp FROM state"), lambda: list(pool.map(append, [log] * 200)))
        yield ONE_FILE, commits, 100
        ratios = [
            statistics.median(growth(time.perf_counter, lambda: append(log)) for _ in range(40)) / hosts.active.commit(40)
            for _ in range(3)
        ]
        yield TIMED, statistics.median(ratios), 1.5


def watched(hosts: Trio) -> Figures:
    hosts.write("file", 0, 16 * MB)
    yield "without the mount: kB to a follower for 8 bytes in 16 MB", hosts.overwrite("file"), 100


def measure(program: Path, base: Path | None) -> Figures:
    with tempfile.TemporaryDirectory(dir=base) as work:
        with trio(program, Path(work, "mounted"), "--mount") as hosts:
            yield from mounted(hosts)
        with trio(program, Path(work, "watched")) as hosts:
            yield from watched(hosts)


def row(name: str, value: float, target: float) -> str:
    return f"| {name} | {round(value, 2):g} | <= {target} |"


def table(library: Path, base: Path | None) -> str:
    if not os.access("/dev/fuse", os.W_OK):
        return "skipped: this process may not open /dev/fuse"
    rows = [row(*figure) for figure in measure(library.resolve().with_name("dqlitepy"), base)]
    return "\n".join(["| | measured | target |", "| --- | --- | --- |", *rows])


if __name__ == "__main__":
    arguments = argparse.ArgumentParser(description=__doc__)
    arguments.add_argument("--program", default=Path(__file__).parents[1] / "target/release/dqlitepy", type=Path)
    figures = list(measure(arguments.parse_args().program.resolve(), None))
    print("\n".join(row(*figure) for figure in figures))
    sys.exit(any(value > target for name, value, target in figures if name not in (TIMED, ONE_FILE)))
