"""Measures how transactions share their replication, beside PostgreSQL. Needs root and `make bench-python`.

The hosts are those of orm_network.py. Their data is in memory, and a preloaded library adds the time of each flush. A missed
target gives the exit code 1.
"""

import argparse
import os
import statistics
import sys
import tempfile
import time
from contextlib import ExitStack
from pathlib import Path
from typing import NamedTuple

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "tests"))
import postgres  # noqa: E402
from orm_network import PACKAGES, SYSTEMS, Bench  # noqa: E402
from support.slow_flush import SlowFlush  # noqa: E402
from support.slow_links import why_no_slow_links  # noqa: E402
from targets import Figure, check, number, print_table  # noqa: E402

SHARED = "whole or pipelined"
TOOLS = """
pool, is_library = ThreadPoolExecutor(16), url.startswith("libdqlitepy")
engines = [sqlalchemy.create_engine(url + key * is_library, pool_size=clients) for key in ("", "&pipelined_commits=yes")]
def repeat(request, begins, ends):
    count = 0
    while time.monotonic() < ends:
        request()
        count += begins <= time.monotonic() < ends
    return count
def adds(shares, customer, *times):
    return repeat(lambda: serve(engines[shares], add, customer), *times)
def two_writes(shares, customer, *times):
    writes = [f"UPDATE customer SET visits = visits + 1 WHERE id = {customer}"]
    writes += [f"INSERT INTO purchase(customer) VALUES ({customer})"]
    script = ";".join(["BEGIN IMMEDIATE" if is_library else "BEGIN", *writes, "COMMIT"])
    with engines[0].connect().execution_options(isolation_level="AUTOCOMMIT") as connection:
        db = connection.connection.driver_connection
        run = db.executescript if is_library else db.execute
        return repeat(lambda: db.run_whole(writes) if shares else run(script), *times)
for it in engines:
    [connection.close() for connection in list(pool.map(lambda _: it.connect(), range(clients)))]
"""


class Case(NamedTuple):
    """Times are in ms. `unit` is the one in which commits are counted."""

    name: str
    request: str
    is_on_leader: bool
    rtt: float
    flush: float
    unit: float
    target: float = 0


def cases(wait: float) -> dict[str, list[Case]]:
    return {
        "distant": [
            Case("two writes on distant hosts, in each RT", "two_writes", False, wait, 0, wait, 7),
            Case("`add` on distant hosts, in each RT", "adds", False, wait, 0, wait, 1.2),
        ],
        "waits": [
            Case("`add` on the leader's host, in each RT", "adds", True, wait, 0, wait, 8),
            Case("`add` with slow disks, in each flush time of ten RT", "adds", False, wait / 10, wait, wait, 5),
        ],
        "cloud": [
            Case("two writes in a cloud, in each second", "two_writes", False, 0.5, 2, 1000),
            Case("`add` in a cloud, in each second", "adds", False, 0.5, 2, 1000),
            Case("the same with all clients on the leader's host", "adds", True, 0.5, 2, 1000),
        ],
    }


def measure(bench: Bench, flush: SlowFlush, case: Case, shares: bool, seconds: float) -> float:
    programs, clients = ([bench.programs[bench.leader()]], 16) if case.is_on_leader else (bench.programs, 6)
    # Each connection prepares its statements before the delays begin.
    for program in programs:
        program(f"list(pool.map(lambda _: {case.request}({shares}, 1, 0, time.monotonic() + 0.3), range({clients})))")
    bench.net.shape(rtt=case.rtt)
    flush.set(case.flush)
    begins = time.monotonic() + seconds / 3
    for at, program in enumerate(programs):
        job = f"pool.submit({case.request}, {shares}, {clients * at + 1} + it, {begins}, {begins + seconds})"
        program(f"writers = [{job} for it in range({clients})]")
    time.sleep(max(0, begins + seconds - time.monotonic()))
    bench.net.shape()
    flush.set(0)
    commits = sum(program("result = sum(it.result() for it in writers)") for program in programs)
    if bench.leader() != bench.first_leader:
        sys.exit("the leader has changed, so the figures are void")
    return float(commits * case.unit / 1e3 / seconds)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--wait", type=float, default=150, help="the long round trip or flush in ms (default: 150)")
    parser.add_argument("--seconds", type=float, default=3, help="the time for each figure (default: 3)")
    parser.add_argument("--rounds", type=int, default=1, help="each figure is their median (default: 1)")
    parser.add_argument("--parts", nargs="+", choices=list(cases(0)), default=list(cases(0)))
    parser.add_argument("--systems", nargs="+", choices=SYSTEMS, default=SYSTEMS)
    options = parser.parse_args()
    if reason := why_no_slow_links():
        sys.exit(reason)
    if "PostgreSQL" in options.systems and not (postgres.PROGRAMS and PACKAGES.exists()):
        sys.exit("PostgreSQL or psycopg is missing. What to do: apt-get install postgresql; make bench-python")
    rows: dict[str, dict[str, str]] = {}
    columns: dict[str, Bench] = {}
    figures = []
    with ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        folder.chmod(0o755)  # for PostgreSQL's user
        flush, tempfile.tempdir = SlowFlush(folder), "/dev/shm"
        os.environ.update(flush.variables)
        for system in options.systems:
            bench = Bench(system, 0, stack)
            for at, program in enumerate(bench.programs):
                program(f"clients = {16 if at == bench.first_leader else 6}{TOOLS}")
            columns |= dict.fromkeys(["ordinary", SHARED] if system == "library" else [system], bench)
        for case in (it for part in options.parts for it in cases(options.wait)[part]):
            rates: dict[str, list[float]] = {column: [] for column in columns}
            for column in [*columns] * options.rounds:
                rates[column].append(measure(columns[column], flush, case, column == SHARED, options.seconds))
            for column in columns:
                rate = statistics.median(rates[column])
                rows.setdefault(case.name, {})[column] = number(rate)
                if case.target and column == SHARED:
                    figures.append(Figure(case.name, rate, ">=", case.target))
            print(f"{case.name}: {rows[case.name]}", file=sys.stderr)
    print_table("commits", rows)
    return check(figures)


if __name__ == "__main__":
    sys.exit(main())
