"""Measures SQLAlchemy's requests on three hosts with delayed links, beside PostgreSQL. Needs root and `make bench-python`.

Each host has one process, whose node has the defaults of `open` except that it needs no TLS. A figure in round trips (RT) is the
shortest of several times, less the shortest time without delay, divided by the links' round trip.
"""

import argparse
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import ExitStack, closing
from pathlib import Path
from types import SimpleNamespace
from typing import Any

TOP = Path(__file__).resolve().parents[1]
sys.path.insert(0, str(TOP / "tests"))
import postgres  # noqa: E402
from run.distant import Program  # noqa: E402
from support.slow_links import SlowLinks, why_no_slow_links  # noqa: E402
from support.waiting import wait_until  # noqa: E402
from targets import number, print_table  # noqa: E402

SYSTEMS, HOSTS = ("library", "PostgreSQL"), [1, 2, 3]
PACKAGES = TOP / "build/bench/python"
READS = "engine, read"
WRITES = {
    "add": "engine, add",
    "add, with AUTOCOMMIT": "autocommit, add",
    "get and update": "engine, update",
    "the same, all on one row": "engine, lambda session, _: update(session, 1)",
    "an order with three lines": "engine, order",
    "`add_all` of 20": "engine, add_all",
}
TOOLS = """
from concurrent.futures import ThreadPoolExecutor
import libdqlitepy, sqlalchemy
from run.orm_requests import *
engine = sqlalchemy.create_engine(url, pool_size=7)
autocommit = engine.execution_options(isolation_level="AUTOCOMMIT")
pool = ThreadPoolExecutor(6)
def timed(*request):
    began = time.monotonic()
    serve(*request)
    return time.monotonic() - began
def commits(engine, request, customer, begins, ends):
    count = 0
    while time.monotonic() < ends:
        serve(engine, request, customer)
        count += begins <= time.monotonic() < ends
    return count
"""


class Bench:
    def __init__(self, system: str, rtt: float, stack: ExitStack) -> None:
        self.system, self.rtt, self.stack = system, rtt, stack
        self.work = stack.enter_context(tempfile.TemporaryDirectory())
        self.net = stack.enter_context(closing(SlowLinks(3)))
        self.addresses = [f"{self.net.host(host)}:9001" for host in HOSTS]
        if system == "PostgreSQL":
            stack.enter_context(postgres.replicated(self.net, HOSTS))
        self.programs = [self.start(host) for host in HOSTS]
        for program in self.programs:
            program.receive()
        self.programs[0]("create(engine)")
        if system == "library":
            self.programs[0](f"client = libdqlitepy.Client({self.addresses!r})")
            voters = "result = sum(member.role == 0 for member in client.cluster())"
            wait_until(lambda: self.programs[0](voters) == 3, 60, "three voters")
        self.first_leader = self.leader()
        self.follower = self.programs[self.first_leader - 1]

    def start(self, host: int) -> Any:
        keys = f"dir=data{host}&address={self.addresses[host - 1]}&cluster={','.join(self.addresses)}&require_tls=no"
        login = "sslmode=disable&gssencmode=disable&client_encoding=utf8"
        url = {
            "library": f"libdqlitepy:///shop.db?{keys}",
            "PostgreSQL": f"postgresql+psycopg://postgres@{self.net.host(1)}?{login}",
        }[self.system]
        place = SimpleNamespace(folder=self.work, command=lambda *words: [*self.net.enter(host), *words])
        program = self.stack.enter_context(Program(place, attached=False))
        program.send(f"sys.path.append({str(PACKAGES)!r}); url = {url!r}{TOOLS}")
        return program

    def leader(self) -> int:
        return self.addresses.index(self.programs[0]("result = client.leader()")) if self.system == "library" else 0

    def shortest(self, request: str, rtt: float) -> float:
        self.net.shape(rtt=rtt)
        return float(self.follower(f"result = min(timed({request}) for _ in range(8))"))

    def round_trips(self, seconds: float) -> str:
        return f"{max(0, seconds) * 1e3 / self.rtt:.1f}"

    def start_writers(self, request: str) -> None:
        """They connect and prepare their statements for 60 RT, and then count their commits for 100."""
        begins = time.monotonic() + 60e-3 * self.rtt
        for at, program in enumerate(self.programs):
            job = f"pool.submit(commits, {request}, {6 * at + 1} + it, {begins}, {begins + 100e-3 * self.rtt})"
            program(f"writers = [{job} for it in range(6)]")
        time.sleep(max(0, begins - time.monotonic()))

    def commits(self) -> str:
        return number(sum(program("result = sum(it.result() for it in writers)") for program in self.programs) / 100)

    def figures(self, has_rates: bool) -> Iterator[tuple[str, str, str]]:
        plain = self.shortest(READS, 0)
        yield "three reads", self.round_trips(self.shortest(READS, self.rtt) - plain), ""
        self.start_writers(WRITES["add, with AUTOCOMMIT"])
        median = self.follower(f"result = sorted(timed({READS}) for _ in range(11))[5]")
        self.commits()
        yield "the same beside busy writers, median", self.round_trips(median - plain), ""
        for name, request in WRITES.items():
            plain = self.shortest(request, 0)
            delayed = self.shortest(request, self.rtt)
            if has_rates:
                self.start_writers(request)
            yield name, self.round_trips(delayed - plain), self.commits() if has_rates else ""
        if self.leader() != self.first_leader:
            sys.exit("the leader has changed, so the figures are void")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rtt", type=float, default=30, help="the round trip in ms (default: 30)")
    parser.add_argument("--systems", nargs="+", choices=SYSTEMS, default=SYSTEMS)
    parser.add_argument("--no-rates", action="store_true", help="leave out the commits of many clients")
    options = parser.parse_args()
    if reason := why_no_slow_links():
        sys.exit(reason)
    if "PostgreSQL" in options.systems and not (postgres.PROGRAMS and PACKAGES.exists()):
        sys.exit("PostgreSQL or psycopg is missing. What to do: apt-get install postgresql; make bench-python")
    rows: dict[str, dict[str, str]] = {}
    for system in options.systems:
        with ExitStack() as stack:
            for name, round_trips, commits in Bench(system, options.rtt, stack).figures(not options.no_rates):
                cells = {f"RT, {system}": round_trips, f"commits, {system}": commits}
                rows.setdefault(name, {}).update(cells)
                print(f"{name}: {cells}", file=sys.stderr)
    print_table("SQLAlchemy's request", rows)


if __name__ == "__main__":
    main()
