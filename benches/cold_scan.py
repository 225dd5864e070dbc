#!/usr/bin/env python3
"""Measures a cold scan of a database in file mode that random updates have scattered, against plain SQLite."""

import argparse
import os
import random
import sqlite3
import statistics
import sys
import tempfile
import time
from contextlib import closing
from pathlib import Path

import large_data
from file_mode import ROWS_PER_MB
from large_data import ADD_MEGABYTE, TABLES, Cluster

SCAN = "SELECT sum(length(b)) FROM big"
ROUNDS = 5


def evict(path: Path) -> None:
    with path.open("rb") as file:
        os.fsync(file.fileno())
        os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)


def requests(folder: Path) -> int:
    """Returns the reads that the folder's device has completed for all processes, or 0 if it has no counter."""
    device = folder.stat().st_dev
    counters = Path(f"/sys/dev/block/{os.major(device)}:{os.minor(device)}/stat")
    return int(counters.read_text().split()[0]) if counters.exists() else 0


def measure(cluster: Cluster, megabytes: int) -> str:
    copy, keys, variables = cluster.folder / "copy.db", random.Random(1), {"DQLITEPY_STORAGE": "file"}
    with cluster.node(0, large_data.__file__, variables) as node:
        node("start", TABLES)
        node("run", ADD_MEGABYTE, megabytes)
        # Two updates for each page.
        for _ in range(2 * megabytes):
            ids = ",".join(str(keys.randint(1, megabytes * ROWS_PER_MB)) for _ in range(ROWS_PER_MB // 4))
            node("run", f"UPDATE big SET b = randomblob(980) WHERE id IN ({ids})")
        node("force_snapshot")
        node("dump", cluster.addresses[0], str(copy))
    turns = []
    for _ in range(ROUNDS):
        with cluster.node(0, large_data.__file__, variables) as node, closing(sqlite3.connect(copy)) as plain:
            node("start", "SELECT 1")
            evict(cluster.folder / "0/pages")
            evict(copy)
            before = requests(cluster.folder)
            [ours] = node("run", SCAN)
            between, began = requests(cluster.folder), time.perf_counter()
            plain.execute(SCAN).fetchall()
            turns.append((ours, time.perf_counter() - began, between - before, requests(cluster.folder) - between))
    ours, theirs, our_reads, their_reads = map(statistics.median, zip(*turns, strict=True))
    return (
        f"A cold scan of {megabytes} MB in file mode, after two random updates for each page, takes {ours / theirs:.2f} times as "
        f"long as with plain SQLite ({ours * 1000:.0f} ms / {theirs * 1000:.0f} ms; {our_reads} / {their_reads} disk requests). "
        "Target: at most 2."
    )


def add_options(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--scanned", type=int, default=48, metavar="MEGABYTES", help="0: none")


def sentence(given: argparse.Namespace, folder: Path) -> str:
    folder.mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory(prefix="scan-", dir=folder) as work:
        return measure(Cluster(given.library.resolve(), Path(work)), given.scanned) if given.scanned else ""


if __name__ == "__main__":
    options = argparse.ArgumentParser(description=__doc__)
    options.add_argument("--library", default=large_data.TOP / "target/release/libdqlitepy.so", type=Path)
    add_options(options)
    sys.stdout.write(sentence(options.parse_args(), large_data.TOP / "build/bench") + "\n")
