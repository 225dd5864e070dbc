"""Measures round trips (RT) and bytes between three hosts with delayed links, beside PostgreSQL. Needs root and a quiet machine.

A figure in RT is the shortest of several times, less the shortest time without delay, divided by the links' round trip.
The parts `costs` and `faults` compare the systems. The others check targets of `run`, and a miss gives the exit code 1.
"""

import argparse
import itertools
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any

HERE = Path(__file__).resolve().parent
sys.path.insert(0, str(HERE.parent / "tests"))
import postgres  # noqa: E402
from network_targets import INDEXED_ROW, INSERT, MOUNTED, MOVE_LEADERSHIP, RETURNING, TARGETS  # noqa: E402
from orm import POSTGRESQL_KEY, SQLITE_KEY, orm_table  # noqa: E402
from run.distant import Program, leader_first, three_hosts  # noqa: E402
from run.hosts import unmount_below  # noqa: E402
from support.slow_links import why_no_slow_links  # noqa: E402
from targets import Figure, check  # noqa: E402

SYSTEMS = ("session", "run", "PostgreSQL")
COMPARISONS = ("costs", "faults")
SELECT = "SELECT v FROM one WHERE id = 1"
# The code that each row times, and the pause before it in seconds.
TIMED = {
    "open, SELECT, close": (f"other = connect(); finish(other.execute({SELECT!r})); other.close()", 0),
    "30 SELECTs": (f"ask(*[{SELECT!r}] * 30)", 0),
    "an INSERT after a pause": (f"ask({INSERT!r})", 0.3),
    "BEGIN, SELECT, UPDATE, COMMIT": (f"ask('BEGIN', {SELECT!r}, 'UPDATE one SET v = v + 1', 'COMMIT')", 0),
}
TOOLS = """
def finish(cursor):
    return cursor and cursor.description and cursor.fetchall()
def ask(*statements):
    for sql in statements:
        finish(db.execute(sql))
def timed(source, pause=0):
    time.sleep(pause)
    began = time.monotonic()
    exec(source, globals())
    return time.monotonic() - began
def open_writers(sql, count):
    connections = [connect() for _ in range(count)]
    side_by_side(*[lambda db=db: finish(db.execute(sql)) for db in connections])
    return connections
def commits(connections, sql, begins, seconds):
    times = []
    def write(db):
        while time.monotonic() < begins + seconds:
            finish(db.execute(sql))
            times.append(time.monotonic())
        db.close()
    side_by_side(*[lambda db=db: write(db) for db in connections])
    return sum(begins <= it < begins + seconds for it in times)
db = connect()
"""
# The 2 MB of the table `wide` lie between the pages of another table, so that reading ahead does not help.
FILL = """
ask("BEGIN", "CREATE TABLE wide(v text)", "CREATE TABLE filler(v text)")
ask(*[f"INSERT INTO wide VALUES ('{'x' * 4000}')", f"INSERT INTO filler VALUES ('{'x' * 16500}')"] * 500, "COMMIT")
"""


class Bench:
    def __init__(self, cluster: Any, system: str, rtt: float, stack: ExitStack, has_large_tables: bool) -> None:
        self.cluster, self.net, self.system, self.rtt, self.stack = cluster, cluster.net, system, rtt, stack
        self.net.shape()
        self.hosts = leader_first(cluster)
        if system == "PostgreSQL":
            stack.enter_context(postgres.replicated(self.net, [host.number for host in self.hosts]))
        key = POSTGRESQL_KEY if system == "PostgreSQL" else SQLITE_KEY
        notes = orm_table("notes", key, owner="integer", created="timestamp", title="text")
        script = f"{notes}; {orm_table('log', key, v='text')}; {orm_table('one', key, v='int')}; INSERT INTO one(v) VALUES (0)"
        self.program(self.hosts[0])(f"ask(*{script.split(';')!r}){FILL if has_large_tables else ''}")
        cluster.settle()
        self.pair = [self.program(host) for host in self.hosts[:2]]
        self.net.shape(rtt=rtt)

    def on_all_hosts(self) -> list[Any]:
        return [*self.pair, self.program(self.hosts[2])]

    def program(self, host: Any) -> Any:
        program = self.stack.enter_context(Program(host, attached=self.system == "run"))
        if self.system == "session":
            arguments = f"addresses={self.cluster.list!r}, database='bench', autocommit=True"
            program(f"import libdqlitepy; connect = lambda: libdqlitepy.connect({arguments})")
        elif self.system == "PostgreSQL":
            program(f"sys.path.append({str(HERE)!r}); import postgres")
            program(f"connect = lambda: postgres.Connection({self.net.host(self.hosts[0].number)!r})")
        else:
            program("import functools; connect = functools.partial(connect, timeout=60)")
        program(TOOLS)
        return program

    def in_round_trips(self, plain: float, delayed: float) -> float:
        return max(0, delayed - plain) * 1e3 / self.rtt

    def timed(self, program: Any, source: str, pause: float) -> float:
        times = []
        for rtt in (0, self.rtt):
            self.net.shape(rtt=rtt)
            times.append(program(f"result = min(timed({source!r}, {pause}) for _ in range(4))"))
        return self.in_round_trips(*times)

    def cold_scan(self, host: Any) -> float:
        """Counts exchanges, because computing takes most of its time. The node's own questions can only add to them."""
        exchanges = []
        for program in (self.program(host) for _ in range(2)):
            program(f"ask({SELECT!r})")
            with self.net.counting(host.number) as counts:
                program("ask('SELECT count(v) FROM wide')")
            exchanges.append(counts["exchanges"])
        return float(min(exchanges))

    def kilobytes(self, program: Any, sql: str) -> float:
        """Leaves out the first commits, which open connections and send pages for the first time."""
        program(f"ask(*[{sql!r}] * 3)")
        with self.net.counting() as counts:
            program(f"ask(*[{sql!r}] * 50)")
        return float(counts["sent"] / 50e3)

    def commits(self, programs: list[Any], sql: str) -> float:
        """Returns the commits in each RT of 16 writers, which are dealt out to these programs."""
        for at, program in enumerate(programs):
            program(f"writers = open_writers({sql!r}, {len(range(at, 16, len(programs)))})")
        begins = time.monotonic() + 50e-3 * self.rtt
        for program in programs:
            program.send(f"result = commits(writers, {sql!r}, {begins}, {100e-3 * self.rtt})")
        return float(sum(program.receive() for program in programs) / 100)

    def costs(self) -> Iterator[tuple[str, list[float]]]:
        for name, (source, pause) in TIMED.items():
            yield f"RT for {name}", [self.timed(it, source, pause) for it in self.pair]
        yield "RT for a cold scan of 2 MB", [self.cold_scan(host) for host in self.hosts[:2]]
        for name, sql in [("16 writers in autocommit", INSERT), ("the same with RETURNING", RETURNING)]:
            yield f"commits in each RT, {name}", [self.commits([it], sql) for it in self.pair]
        for name, sql in [("an indexed row of 100 bytes", INDEXED_ROW), ("an ORM's INSERT", RETURNING)]:
            yield f"KB on all links for {name}", [self.kilobytes(it, sql) for it in self.pair]

    def faults(self) -> Iterator[tuple[str, list[float]]]:
        writer, done = self.program(self.hosts[0]), self.cluster.work / f"done-{self.system}"
        self.net.shape(rtt=self.rtt, mbit=10)
        for reader in self.pair:
            read = f"ask({SELECT!r})"
            reader.send(
                f"import os\nresult = 0\nwhile not os.path.exists({str(done)!r}): result = max(result, timed({read!r}, 0.02))"
            )
        writer("import os; ask(f\"INSERT INTO filler VALUES ('{os.urandom(4_000_000).hex()}')\")")
        done.touch()
        yield "longest read during a commit of 8 MB at 10 Mbit/s, in s", [it.receive() for it in self.pair]
        # PostgreSQL waits for TCP's keepalive, which takes hours by default.
        if self.system != "PostgreSQL":
            self.net.shape(rtt=self.rtt)
            self.cluster.settle()
            self.pair[1]("ask('BEGIN IMMEDIATE')")
            self.net.unplug(self.hosts[1].number)
            began = time.monotonic()
            writer(f"ask('PRAGMA busy_timeout = 20000', {INSERT!r})")
            yield "writers wait after a follower vanishes with the lock, in s", [time.monotonic() - began]
            self.net.heal()


@contextmanager
def new_bench(system: str, part: str, rtt: float) -> Iterator[Bench]:
    # A preferred leader yields neither to another preferred node nor to the host that writes.
    pinning = () if part in MOVE_LEADERSHIP else ("--preferred-leader",)
    mounting = ("--mount",) if system == "mount" else ()
    with tempfile.TemporaryDirectory() as work, ExitStack() as stack:
        stack.callback(unmount_below, Path(work))
        cluster = stack.enter_context(three_hosts(work, *pinning, *mounting))
        bench = Bench(cluster, system, rtt, stack, has_large_tables=part in COMPARISONS)
        yield bench
        if pinning and cluster.leader() is not bench.hosts[0]:
            sys.exit("the leader has changed, so the figures are void")


def compare(systems: list[str], parts: list[str], rtt: float) -> None:
    if "PostgreSQL" in systems and not postgres.PROGRAMS:
        sys.exit("PostgreSQL is missing. What to do: apt-get install postgresql, or say --systems run session")
    rows: dict[str, dict[str, str]] = {}
    for system, part in itertools.product(systems, parts):
        with new_bench(system, part, rtt) as bench:
            for name, figures in getattr(bench, part)():
                cells = {f"{system}, {place}": f"{figure:.1f}" for place, figure in zip("LF", figures, strict=False)}
                rows.setdefault(name, {}).update(cells)
                print(f"{name}: {cells}", file=sys.stderr)
    columns = [f"{system}, {place}" for system in systems for place in "LF"]
    print("| L: leader's host, F: follower's host |", " | ".join(columns), "|\n|" + " --- |" * (1 + len(columns)))
    for name, cells in rows.items():
        print("|", " | ".join([name, *(cells.get(column, "") for column in columns)]), "|")


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rtt", type=float, default=20, help="the round trip in ms (default: 20)")
    parser.add_argument("--systems", nargs="+", choices=SYSTEMS, default=SYSTEMS, help="for costs and faults")
    parser.add_argument("--parts", nargs="+", choices=[*COMPARISONS, *TARGETS], default=[*COMPARISONS, *TARGETS])
    options = parser.parse_args()
    if reason := why_no_slow_links():
        sys.exit(reason)
    if parts := [part for part in options.parts if part in COMPARISONS]:
        compare(options.systems, parts, options.rtt)
    figures: list[Figure] = []
    for part in (part for part in options.parts if part in TARGETS):
        with new_bench("mount" if part in MOUNTED else "run", part, options.rtt) as bench:
            for figure in TARGETS[part](bench):
                print(f"run: {figure.name}: {figure.value:.3g}", file=sys.stderr)
                figures.append(figure)
    return check(figures)


if __name__ == "__main__":
    sys.exit(main())
