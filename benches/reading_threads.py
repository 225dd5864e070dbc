"""Compares the rate of two threads that read by key with that of one, from C, in a process that runs a node.

Each thread has its own session. The numbers of threads take turns, and a cell is the median of their rounds in reads a second.
The machine needs two idle processors. Fails if it misses the target.

It needs `make shell` and a C compiler.
"""

import argparse
import ctypes
import os
import statistics
import subprocess
import sys
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from urllib.parse import urlencode

from cases.side import LIBRARY, TOP, free_port
from targets import Figure, check, number, print_table

sys.path.insert(0, str(TOP / "bindings/python"))
import libdqlitepy  # noqa: E402

ROWS = 20_000
TARGET = 1.5
# The keys are scattered, so that most reads need another page.
READ = f"SELECT * FROM item WHERE id = 1 + ? * 7919 % {ROWS}".encode()
LOAD = f"""
    CREATE TABLE item(id INTEGER PRIMARY KEY, name TEXT, price REAL);
    WITH RECURSIVE s(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM s WHERE i < {ROWS})
    INSERT INTO item SELECT i, 'item ' || i, i / 8.0 FROM s
"""


def build(folder: str) -> ctypes.CDLL:
    source = f"{TOP}/benches/cases/calls.c"
    subprocess.run(["cc", "-O2", "-shared", "-fPIC", source, f"-I{TOP}/include", LIBRARY, "-o", f"{folder}/ours.so"], check=True)
    calls = ctypes.CDLL(f"{folder}/ours.so")
    calls.attach.restype, calls.repeat.restype = ctypes.c_void_p, ctypes.c_long
    return calls


def rate(calls: ctypes.CDLL, sessions: list[ctypes.c_void_p], reads: int) -> float:
    def read(session: ctypes.c_void_p, processor: int) -> int:
        # The kernel may leave two new threads on one processor for longer than a round.
        os.sched_setaffinity(0, {processor})
        return int(calls.repeat(session, READ, 0, reads))

    with ThreadPoolExecutor(len(sessions)) as threads:
        began = time.perf_counter()
        rows = sum(threads.map(read, sessions, os.sched_getaffinity(0)))
        return float(rows / (time.perf_counter() - began))


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rounds", type=int, default=7)
    parser.add_argument("--reads", type=int, default=20_000, help="of each thread in a round")
    given = parser.parse_args()
    libdqlitepy.log_to(None)
    members, cells, figures = [f"127.0.0.1:{free_port()}" for _ in range(3)], {}, []
    with tempfile.TemporaryDirectory() as folder:
        calls, shared = build(folder), {"cluster": ",".join(members), "sticky_leader": "yes"}
        keys = [{"dir": f"{folder}/{at}", "address": address, **shared} for at, address in enumerate(members)]
        uris = [f"file:bench.db?{urlencode(it, safe='/:,')}" for it in keys]
        with ThreadPoolExecutor(len(uris)) as threads:
            first, *_ = threads.map(libdqlitepy.open, uris)
        first.executescript(LOAD)
        leader = members.index(first.leader)
        for role, uri in ("the leader's process", uris[leader]), ("a follower's process", uris[leader - 1]):
            sessions = [ctypes.c_void_p(calls.attach(uri.encode())) for _ in range(2)]
            rate(calls, sessions, given.reads)
            rounds = [[rate(calls, sessions[:count], given.reads) for count in (1, 2)] for _ in range(given.rounds)]
            one, two = map(statistics.median, zip(*rounds, strict=True))
            cells[role] = {"one thread": number(one), "two threads": number(two)}
            figures.append(Figure(f"two reading threads / one, {role}", two / one, ">=", TARGET))
            for session in sessions:
                calls.detach(session)
        libdqlitepy.shutdown()
    print_table("reads by key a second", cells)
    return check(figures)


if __name__ == "__main__":
    sys.exit(main())
