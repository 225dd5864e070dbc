"""Shows whether the memory of three nodes levels off, under a load that keeps 5 MB of data and changes everything else.

Each round has new connections, SQL texts, tables and databases, and every fifth a new leader. Memory rises and falls with the
log, so the table has the range of the largest node in each quarter of the run. The heap counts the bytes that are allocated.
"""

import argparse
import ctypes
import multiprocessing
import random
import sys
import tempfile
from collections.abc import Iterator
from concurrent.futures import ProcessPoolExecutor
from contextlib import ExitStack, closing
from pathlib import Path
from typing import Any

sys.path.extend(str(Path(__file__).resolve().parents[1] / it) for it in ("tests", "bindings/python"))
import libdqlitepy
from schemas import fill
from support import free_address, wait_until
from support.memory import memory_bytes
from targets import print_table

ROWS = 5000
# Each node's process has its own.
node: Any
lasting: Any


class Mallinfo(ctypes.Structure):
    _fields_ = [(name, ctypes.c_size_t) for name in "arena ordblks smblks hblks hblkhd usmblks fsmblks uordblks free top".split()]


def sizes() -> tuple[int, int]:
    mallinfo = ctypes.CDLL(None).mallinfo2
    mallinfo.restype = Mallinfo
    heap = mallinfo()
    return heap.uordblks + heap.hblkhd, memory_bytes("RssAnon")


def start(address: str, folder: Path, members: list[str], mode: str) -> None:
    global node
    node = libdqlitepy.Node(address, folder, cluster=members, storage=mode)
    resume()


def resume() -> None:
    global lasting
    node.start()
    lasting = libdqlitepy.connect(node, "app.db", autocommit=True, read_mode="linearizable")


def restart() -> None:
    lasting.close()
    node.stop()
    resume()


def execute(sql: str) -> None:
    if (cursor := lasting.execute(sql)).description:
        cursor.fetchall()


def churn(number: int) -> None:
    for _ in range(5):
        with closing(libdqlitepy.connect(node, "app.db")) as brief, brief:
            brief.execute("UPDATE t SET b = randomblob(980) WHERE id % 500 = ?", [random.randrange(500)])
        execute(f"UPDATE t SET b = randomblob(980) WHERE id = {random.randrange(ROWS)} -- {number}")
        execute(f"SELECT *, {number} FROM t WHERE id > {random.randrange(ROWS)} LIMIT 100")
    lasting.executescript(f"CREATE TABLE t{number}(a UNIQUE); ALTER TABLE t{number} ADD b; DROP TABLE t{number}")
    with closing(libdqlitepy.connect(node, f"{number}.db", autocommit=True)) as brief:
        brief.executescript("CREATE TABLE t(a); BEGIN IMMEDIATE; PRAGMA delete_database; COMMIT")


def measure(mode: str, given: argparse.Namespace) -> Iterator[list[float]]:
    """Yields the largest heap and resident size in MB after each round."""
    members = [free_address() for _ in range(3)]
    with tempfile.TemporaryDirectory() as folder, ExitStack() as stack:
        hosts = [stack.enter_context(ProcessPoolExecutor(1, multiprocessing.get_context("spawn"))) for _ in members]
        for started in [host.submit(start, members[at], Path(folder, str(at)), members, mode) for at, host in enumerate(hosts)]:
            started.result()
        client = stack.enter_context(libdqlitepy.Client(members))
        wait_until(lambda: [it.role for it in client.cluster()] == [libdqlitepy.VOTER] * 3)
        for sql in ("CREATE TABLE t(id INTEGER PRIMARY KEY, b)", *fill("t", "n, randomblob(980)", ROWS, 500)):
            hosts[0].submit(execute, sql).result()
        for number in range(1, given.rounds + 1):
            if number % 5 == 0:
                client.transfer(random.choice([it.id for it in client.cluster() if it.address != client.leader()]))
            if given.restart_every and number % given.restart_every == 0:
                hosts[0].submit(restart).result()
            hosts[number % 3].submit(churn, number).result()
            heaps, residents = zip(*(host.submit(sizes).result() for host in hosts), strict=True)
            if given.verbose:
                print(mode, number, *heaps, *residents, file=sys.stderr)
            yield [max(heaps) / 1e6, max(residents) / 1e6]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rounds", type=int, default=2000)
    parser.add_argument("--modes", nargs="+", choices=["memory", "file"], default=["memory", "file"])
    parser.add_argument("--restart-every", type=int, metavar="ROUNDS", help="restart one node inside its process")
    parser.add_argument("--verbose", action="store_true", help="print each node's heap and resident bytes after each round")
    given = parser.parse_args()
    if (quarter := given.rounds // 4) < 1:
        parser.error("the least is four rounds")
    rows = {}
    for mode in given.modes:
        for name, values in zip(("heap", "resident"), zip(*measure(mode, given), strict=True), strict=True):
            parts = {end: values[end - quarter : end] for end in range(quarter, given.rounds + 1, quarter)}
            rows[f"{mode} mode, {name}"] = {f"{end:,}": f"{min(it):.0f} to {max(it):.0f}" for end, it in parts.items()}
    print_table("MB, up to round", rows)


if __name__ == "__main__":
    main()
