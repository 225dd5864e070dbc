#!/usr/bin/env python3
"""Measures `diff` and `changes` against their targets, with one node:  benches/changed_rows.py --megabytes 1000

It needs SQLite's sqldiff (Debian: sqlite3-tools), and disk space for ten times the size. Rounds alternate.
The time of a changed row runs from its commit to its delivery. The consumer itself writes the next row, so that time
does not include the pause between two polls.
"""

import argparse
import json
import shlex
import shutil
import sqlite3
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import closing, contextmanager
from functools import partial
from itertools import islice
from pathlib import Path
from statistics import median

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "tests"))
from backup import Bench, create_database, is_idle, running, timed
from support import ROOT, wait_until
from support.memory import memory_bytes

SMALL_MEGABYTES = 10
SAMPLES = 21


def measure_diff(bench: Bench, rounds: int) -> dict[str, float]:
    other = shutil.copy(bench.file, bench.folder / "other.db")
    with closing(sqlite3.connect(other)) as connection, connection:
        connection.execute("UPDATE t SET counter = 7 WHERE id % 100 = 0")
    pairs = [
        (timed(bench.program, "diff", bench.file, other, "--sql"), timed("sqldiff", bench.file, other)) for _ in range(rounds)
    ]
    Path(other).unlink()
    return {
        "diff --sql with 1 % of the rows changed, s": median(ours for ours, _ in pairs),
        "the same, times sqldiff (target < 1)": median(ours / theirs for ours, theirs in pairs),
    }


def command(bench: Bench, database: str, *options: str) -> list[str]:
    return [str(bench.program), "changes", bench.address, database, "--state", str(bench.folder / f"state-{database}"), *options]


def read_step(process: subprocess.Popen[bytes]) -> int:
    """Returns the number of the step's events."""
    return next(int(json.loads(line)["events"]) for line in process.stdout or [] if line.startswith(b'{"op":"commit"'))


@contextmanager
def following(bench: Bench, database: str, *options: str) -> Iterator[subprocess.Popen[bytes]]:
    with subprocess.Popen(command(bench, database, *options), stdout=subprocess.PIPE) as process:
        try:
            yield process
        finally:
            process.terminate()


def measure_one_row(bench: Bench) -> dict[str, float]:
    # After each step, the command changes the next row and then prints the time of its start and of its end.
    seconds: dict[str, list[float]] = {"small.db": [], "app.db": []}
    for database in [*seconds] * 2:
        update = shlex.join([str(bench.program), bench.address, database, "UPDATE t SET counter = counter + 1 WHERE id = 500"])
        subprocess.run(update, shell=True, check=True)
        with following(bench, database, "--interval-ms", "0", "--exec", f"date +%s.%N; {update}; date +%s.%N") as process:
            times = [float(line) for line in islice(process.stdout or [], 2 * SAMPLES)]
        seconds[database] += [delivered - written for written, delivered in zip(times[1::2], times[2::2], strict=False)]
    small, large = map(median, seconds.values())
    return {"changes, one row, ms": 1000 * large, f"the same, times that in {SMALL_MEGABYTES} MB (target <= 2)": large / small}


def measure_write_rate(bench: Bench, rounds: int, seconds: float) -> dict[str, float]:
    ratios, delivered = [], bench.folder / "delivered"
    for _ in range(rounds):
        timed(*command(bench, "app.db", "--once"))
        delivered.unlink(missing_ok=True)
        before = bench.write_rate(seconds / 2)
        with running(*command(bench, "app.db", "--exec", f"wc -l > {shlex.quote(str(delivered))}")):
            wait_until(delivered.exists, 300, "the first step")
            rate = bench.write_rate(seconds)
        ratios.append(2 * rate / (before + bench.write_rate(seconds / 2)))
    return {"write rate with one consumer, times that without (target >= 0.9)": median(ratios)}


def measure_memory(bench: Bench) -> dict[str, float]:
    timed(*command(bench, "app.db", "--once"))
    for first in range(0, bench.rows + 1, 50_000):
        timed(bench.program, bench.address, "app.db", f"UPDATE t SET counter = -1 WHERE id BETWEEN {first} AND {first + 49_999}")
    start = time.perf_counter()
    with following(bench, "app.db") as process:
        if read_step(process) != bench.rows:
            sys.exit("changed_rows: the step does not have all rows")
        peak = memory_bytes("VmHWM", pid=process.pid)
    return {"a step that changes all rows, s": time.perf_counter() - start, "its memory, MB (target <= 200)": peak / 1e6}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--megabytes", type=int, default=1000, help="the size of the database")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--seconds", type=float, default=10, help="how long each round writes with a consumer")
    parser.add_argument("--build", type=Path, default=ROOT / "target/release", help="the folder of the program and the library")
    parser.add_argument("--json", action="store_true")
    options = parser.parse_args()
    if not shutil.which("sqldiff"):
        sys.exit("changed_rows: sqldiff is missing. What to do: install sqlite3-tools")
    with tempfile.TemporaryDirectory() as folder:
        build = options.build.resolve()
        bench = Bench(build / "dqlitepy", build / "libdqlitepy.so", Path(folder), options.megabytes)
        create_database(bench.folder / "small.db", SMALL_MEGABYTES)
        results = measure_diff(bench, options.rounds)
        with bench.node() as pid:
            for database in ("app.db", "small.db"):
                timed(bench.program, "--create", bench.address, database, f".restore '{bench.folder / database}'")
            wait_until(partial(is_idle, pid), 300, "the end of the node's snapshots")
            results |= measure_one_row(bench) | measure_write_rate(bench, options.rounds, options.seconds) | measure_memory(bench)
    print(json.dumps(results) if options.json else "\n".join(f"{value:10.2f}  {name}" for name, value in results.items()))


if __name__ == "__main__":
    main()
