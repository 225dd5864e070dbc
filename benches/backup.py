#!/usr/bin/env python3
"""Measures backups against their targets, with one node and a folder as the store:  benches/backup.py --megabytes 1000

Times are compared with `sqlite3 .backup` of the same file, and write rates with those without a backup, in alternating rounds.
A restore into a node always checks the database first. The figure without the check subtracts the time of the same
`PRAGMA quick_check` in `sqlite3`. The checksums of files and pages are part of every figure.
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
from contextlib import closing, contextmanager
from datetime import datetime
from functools import partial
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "tests"))
from support import LIBRARY, PROGRAM, free_address, wait_until
from support.memory import memory_bytes
from targets import number, print_table

ROW_BYTES = 1000


def create_database(path: Path, megabytes: int) -> int:
    """Writes rows that are half text and half random bytes, and returns their number."""
    chance, rows = random.Random(1), megabytes * 10**6 // 1024
    words = [chance.randbytes(4).hex() for _ in range(1000)]
    texts = [" ".join(chance.choices(words, k=ROW_BYTES // 18)) for _ in range(1000)]
    with closing(sqlite3.connect(path)) as connection, connection:
        connection.execute("CREATE TABLE t(id INTEGER PRIMARY KEY, counter, text, bytes)")
        values = ((chance.choice(texts), chance.randbytes(ROW_BYTES // 2)) for _ in range(rows))
        connection.executemany("INSERT INTO t(counter, text, bytes) VALUES (0, ?, ?)", values)
    return rows


def timed(*command: object) -> float:
    start = time.perf_counter()
    subprocess.run([str(word) for word in command], check=True, capture_output=True)
    return time.perf_counter() - start


@contextmanager
def running(*command: object) -> Iterator[subprocess.Popen[bytes]]:
    process = subprocess.Popen([str(word) for word in command], stderr=subprocess.DEVNULL)
    try:
        yield process
    finally:
        process.terminate()
        process.wait()


def resident_mb(pid: int) -> float:
    return int(memory_bytes("VmRSS", pid=pid)) / 1e6


def is_idle(pid: int) -> bool:
    """Whether the process writes less than a megabyte in a second."""

    def written() -> int:
        return int(Path(f"/proc/{pid}/io").read_text().split("wchar:")[1].split()[0])

    before = written()
    time.sleep(1)
    return written() - before < 10**6


@contextmanager
def sampling(measure: Callable[[], float], pause: float) -> Iterator[list[float]]:
    """Collects values on another thread."""
    values, done = [measure()], threading.Event()

    def sample() -> None:
        while not done.wait(pause):
            values.append(measure())

    thread = threading.Thread(target=sample)
    thread.start()
    try:
        yield values
    finally:
        done.set()
        thread.join()


def newest_state(store: Path) -> float:
    """The time of the newest step in the store, from its name; 0 if there is none."""
    times = [path.name.split("-")[1] for path in store.glob("v*/*/*/*.lz4")]
    return datetime.strptime(max(times), "%Y%m%dT%H%M%S.%f%z").timestamp() if times else 0


def age(store: Path, first_write: float) -> float:
    """The age of the newest state while writes arrive all the time."""
    return time.time() - max(first_write, newest_state(store))


class Bench:
    def __init__(self, program: Path, library: Path, folder: Path, megabytes: int) -> None:
        self.program, self.library = program, ctypes.CDLL(str(library))
        self.folder, self.file, self.store = folder, folder / "app.db", folder / "store"
        self.rows = create_database(self.file, megabytes)
        self.address = free_address()

    @contextmanager
    def node(self, *options: object) -> Iterator[int]:
        """Runs the node, and yields its pid once it answers."""
        with running(self.program, "serve", self.folder / "node", "--address", self.address, *options) as process:
            command = [str(self.program), "databases", "--json", self.address]
            wait_until(lambda: subprocess.run(command, check=False, capture_output=True).returncode == 0, 100, "the node's start")
            yield process.pid

    def sqlite_backup(self) -> float:
        seconds = timed("sqlite3", self.file, f".backup '{self.folder}/copy.db'")
        (self.folder / "copy.db").unlink()
        return seconds

    def measure_copies(self, rounds: int) -> dict[str, float]:
        """Each round restores into a new node, and backs that up."""
        with self.node():
            timed(self.program, "--create", self.address, "app.db", f".restore '{self.file}'")
            timed(self.program, "backup", self.address, self.store)
        found: dict[str, list[float]] = {}
        for _ in range(rounds):
            shutil.rmtree(self.folder / "node")
            with self.node() as pid:
                restore = timed(self.program, "restore", self.address, self.store, "--yes")
                wait_until(partial(is_idle, pid), 100, "the end of the node's snapshots")
                sqlite = self.sqlite_backup()
                check = timed("sqlite3", self.file, "PRAGMA cell_size_check = ON; PRAGMA quick_check(1)")
                seconds = {"restore into a node without the check": restore - check}
                seconds["restore into a file"] = timed(self.program, "restore", self.store, "--output", self.folder / "out.db")
                (self.folder / "out.db").unlink()
                shutil.rmtree(self.store)
                with sampling(lambda: resident_mb(pid), 0.01) as memory:
                    seconds["full backup"] = timed(self.program, "backup", self.address, self.store)
            found.setdefault("sqlite3 .backup, s", []).append(sqlite)
            found.setdefault("restore into a node with the check, times sqlite3 .backup", []).append(restore / sqlite)
            found.setdefault("extra memory of the node, MB (target <= 64)", []).append(max(memory) - memory[0])
            for name, value in seconds.items():
                found.setdefault(f"{name}, times sqlite3 .backup (target <= 2)", []).append(value / sqlite)
        return {name: statistics.median(values) for name, values in found.items()}

    def write_rate(self, seconds: float) -> float:
        """Transactions a second from one session, each of which changes a random row."""
        session, chance = ctypes.c_uint64(), random.Random()
        code = self.library.dqlitepy_session_open_addresses(self.address.encode(), b"app.db", ctypes.byref(session))
        count, start = 0, time.perf_counter()
        while code == 0 and time.perf_counter() < start + seconds:
            sql = f"UPDATE t SET counter = counter + 1 WHERE id = {chance.randint(1, self.rows)}".encode()
            code = self.library.dqlitepy_session_exec(session, sql, ctypes.c_int64(-1), None, None)
            count += 1
        if code:
            sys.exit(f"backup: a write failed with code {code}")
        rate = count / (time.perf_counter() - start)
        self.library.dqlitepy_session_close(session)
        return rate

    def measure_following(self, rounds: int, seconds: float) -> dict[str, float]:
        ratios, rates, ages = [], [], []
        with self.node():
            for _ in range(rounds):
                before = self.write_rate(seconds / 2)
                shutil.rmtree(self.store)
                with running(self.program, "backup", self.address, self.store, "--follow"):
                    wait_until(lambda: newest_state(self.store), 100, "the full copy")
                    with sampling(partial(age, self.store, time.time()), 0.1) as sampled:
                        rate = self.write_rate(seconds)
                rates.append((before + self.write_rate(seconds / 2)) / 2)
                ratios.append(100 * rate / rates[-1])
                ages += sampled
        return {
            "writes a second without a backup": statistics.median(rates),
            "write rate with --follow, % (target >= 90)": statistics.median(ratios),
            "greatest age of the newest state, s (target <= 2)": max(ages),
        }


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--megabytes", type=int, default=1000, help="the size of the database")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--seconds", type=float, default=10, help="how long each round writes while following")
    parser.add_argument("--build", type=Path, help="the folder of the program and the library")
    parser.add_argument("--json", action="store_true")
    parser.add_argument("--storage", choices=("memory", "file"), help="the node's storage mode")
    options = parser.parse_args()
    if options.storage:
        os.environ["DQLITEPY_STORAGE"] = options.storage
    program, library = PROGRAM, LIBRARY
    if options.build:
        program, library = (options.build.resolve() / name for name in ("dqlitepy", "libdqlitepy.so"))
    with tempfile.TemporaryDirectory() as folder:
        bench = Bench(program, library, Path(folder), options.megabytes)
        results = bench.measure_copies(options.rounds) | bench.measure_following(options.rounds, options.seconds)
    if options.json:
        print(json.dumps(results))
    else:
        rows = {}
        for key, value in results.items():
            name, _, target = key.partition(" (target ")
            rows[name] = {"measured": number(value), "target": target.removesuffix(")")}
        print_table(f"backups of {options.megabytes} MB", rows)


if __name__ == "__main__":
    main()
