"""Compares the processor time of statements through the Python driver with that through an earlier version of the driver.

Both use the same library and node in one process, and take turns, so other load on the machine affects them alike.
"""

import argparse
import importlib
import os
import socket
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

from orm import orm_table

TOP = Path(__file__).resolve().parent.parent
RELEASE_0_4, TARGET, CALLS = "815d2fb8", 1.05, 100
INSERT, SELECT = "INSERT INTO log(n, line) VALUES (?, ?)", "SELECT id, name FROM t WHERE id = ?"

STATEMENTS: dict[str, Callable[[Any], object]] = {
    "SELECT 1": lambda connection: connection.execute("SELECT 1").fetchall(),
    "SELECT by key, fetchone": lambda connection: connection.execute(SELECT, [7]).fetchone(),
    "SELECT by key, fetchall": lambda connection: connection.execute(SELECT, [7]).fetchall(),
    "loop over 50 rows": lambda connection: list(connection.execute("SELECT id, name FROM t")),
    "INSERT in a transaction": lambda connection: connection.execute(INSERT, [1, "line"]),
    "INSERT and commit": lambda connection: (connection.execute(INSERT, [1, "line"]), connection.commit()),
    "executemany, 10 rows": lambda connection: connection.executemany(INSERT, ((n, "line") for n in range(10))),
}


def load(checkout: Path) -> Any:
    """Imports the package of a checkout, beside those that were imported before."""
    for name in [name for name in sys.modules if name.startswith("libdqlitepy")]:
        del sys.modules[name]
    sys.path.insert(0, str(checkout / "bindings/python"))
    return importlib.import_module("libdqlitepy")


def connect(package: Any, address: str, folder: Path) -> Any:
    node = package.Node(address, folder / "node")  # the second handle shares the node of the first
    node.start()
    return package.connect(node)


def microseconds(statement: Callable[[Any], object], connection: Any) -> float:
    statement(connection)
    began = time.process_time()
    for _ in range(CALLS):
        statement(connection)
    spent = time.process_time() - began
    connection.rollback()
    return spent / CALLS * 1e6


def compare(old: Any, new: Any, rounds: int) -> float:
    """Prints the medians, and returns the highest ratio."""
    with new:
        new.executescript(f"{orm_table('t', name='text')}; {orm_table('log', n='integer', line='text')}")
        new.executemany("INSERT INTO t VALUES (?, 'name')", [[n] for n in range(50)])
    ratios = []
    for name, statement in STATEMENTS.items():
        times: dict[Any, list[float]] = {old: [], new: []}
        for number in range(rounds):
            for connection in (old, new) if number % 2 else (new, old):
                times[connection].append(microseconds(statement, connection))
        ratios.append(statistics.median(now / before for before, now in zip(times[old], times[new], strict=True)))
        before, now = (statistics.median(each) for each in times.values())
        print(f"{name:24} {before:7.1f} us before, {now:7.1f} now: {ratios[-1]:.2f}")
    return max(ratios)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--commit", default=RELEASE_0_4, help="of the earlier driver (default: that of 0.4.0)")
    parser.add_argument("--rounds", default=40, type=int)
    given = parser.parse_args()
    os.environ.setdefault("DQLITEPY_LIBRARY", str(TOP / "target/release/libdqlitepy.so"))
    with socket.create_server(("127.0.0.1", 0)) as unused:
        address = f"127.0.0.1:{unused.getsockname()[1]}"
    with tempfile.TemporaryDirectory(dir="/dev/shm") as folder:
        archive = subprocess.check_output(["git", "-C", str(TOP), "archive", given.commit, "bindings/python/libdqlitepy"])
        subprocess.run(["tar", "-xC", folder], input=archive, check=True)
        old, new = (connect(load(checkout), address, Path(folder)) for checkout in (Path(folder), TOP))
        highest = compare(old, new, given.rounds)
        for connection in (old, new):
            connection._node.close()
    print(f"highest ratio: {highest:.2f} (target: {TARGET})")
    return int(highest > TARGET)


if __name__ == "__main__":
    sys.exit(main())
