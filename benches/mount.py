"""What `run --mount` costs on one node, against a plain file in WAL mode with synchronous=FULL. Needs the right to mount.

Both sides take turns, and the ratios are medians of the rounds. Exits with 1 if a figure is above its target and above
what FUSE allows, and with 77 without FUSE. `scripts/fetch-run-programs pocketbase` installs PocketBase. The part `pgbench`
needs root and PostgreSQL, and `--profile` needs perf.
"""

import argparse
import math
import os
import re
import shutil
import sqlite3
import statistics
import subprocess
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, contextmanager, suppress
from functools import partial
from http.client import HTTPConnection
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "tests"))
import postgres
from orm import orm_table
from run.hosts import PROGRAMS
from run.recipes import Recipe
from support import PROGRAM, free_address, wait_until
from support.metrics import samples, scrape
from support.tools import works

POCKETBASE = PROGRAMS / "pocketbase/bin/pocketbase"
RECORDS = "/api/collections/notes/records"
REPEATS = 100
WITH_FILES = ("--one-instance", "--lease", "60s", "--files", "*")
# A name, a figure and its target.
Row = tuple[str, float, float]
INSERT, OPEN = "FUSE requests for an INSERT", "FUSE requests to open, read and close"
READS = "reading 1,000 small files, times as long"
# The kernel keeps these three figures from their targets, so they must only not get worse (docs/reference/performance.md).
# SQLite's own system calls exceed two targets (docs/internals/mount.md#requests). On a busy machine an open overtakes the release
# of the previous connection, and then costs as much as an open beside another connection. A small file needs four requests, each
# of which takes longer than reading the file from a plain folder.
REACHED = {INSERT: 7, OPEN: 56, READS: 8}


def request(address: str, path: str, body: str | None = None, times: int = 1) -> str:
    with closing(HTTPConnection(address, timeout=60)) as connection:
        for _ in range(times):
            connection.request("POST" if body else "GET", path, body, {"Content-Type": "application/json"})
            answer = connection.getresponse()
            text = answer.read().decode()
            if answer.status != 200:
                raise ConnectionError(f"{path}: {answer.status}: {text}")
    return text


@contextmanager
def serving(command: list[str | Path], address: str, path: str) -> Iterator[int]:
    """Yields the command's pid once that page answers."""

    def answers() -> bool:
        with suppress(ConnectionError):
            request(address, path)
            return True
        assert process.poll() is None, Path(log.name).read_text()
        return False

    with tempfile.NamedTemporaryFile() as log, subprocess.Popen(command, stdout=log, stderr=log) as process:
        try:
            wait_until(answers, 30)
            yield process.pid
        finally:
            process.terminate()


def mounted(folder: Path, http: str, *options: str) -> list[str | Path]:
    node = ["--dir", f"{folder}-node", "--address", free_address(), "--http", http]
    return [PROGRAM, "run", "--mount", *node, *options, "--databases", folder, "--"]


def median_ratio(rounds: int, ours: Callable[[], float], theirs: Callable[[], float]) -> float:
    """Leaves out a first round, which fills the caches."""
    return statistics.median([ours() / theirs() for _ in range(rounds + 1)][1:])


def open_filled(path: Path) -> sqlite3.Connection:
    db = sqlite3.connect(path, isolation_level=None)
    db.executescript(
        "PRAGMA journal_mode = WAL; PRAGMA synchronous = FULL; CREATE TABLE items(name); CREATE TABLE added(name);"
        "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 75000)"
        "INSERT INTO items SELECT hex(randomblob(50)) FROM n"
    )
    return db


def select(db: sqlite3.Connection) -> None:
    db.execute("SELECT name FROM items WHERE rowid = 1").fetchall()


def open_and_select(path: Path) -> None:
    with closing(sqlite3.connect(path)) as db:
        select(db)


def seconds_of_scans(db: sqlite3.Connection) -> float:
    began = time.perf_counter()
    for _ in range(3):
        db.execute("SELECT sum(length(name)) FROM items").fetchall()
    return time.perf_counter() - began


def requests(http: str) -> Counter[str]:
    counters = [(labels, count) for name, labels, count in samples(scrape(http)) if name == "dqlitepy_mount_requests_total"]
    assert counters
    return Counter({labels.split('"')[1]: int(count) for labels, count in counters})


def requests_of(http: str, work: Callable[[], object]) -> int:
    """Rounds the mean, because attributes expire and pages split now and then."""
    work()
    before = requests(http)
    for _ in range(REPEATS):
        work()
    return round((requests(http) - before).total() / REPEATS)


def statements(folder: Path, rounds: int) -> Iterator[Row]:
    http, path = free_address(), folder / "mount/app.db"
    with (
        serving([*mounted(path.parent, http), "sleep", "3600"], http, "/active"),
        closing(open_filled(path)) as db,
        closing(open_filled(folder / "plain.db")) as plain,
    ):
        yield "FUSE requests for a cached SELECT", requests_of(http, partial(select, db)), 2
        yield INSERT, requests_of(http, partial(db.execute, "INSERT INTO added VALUES (1)")), 6
        ratio = median_ratio(rounds, partial(seconds_of_scans, db), partial(seconds_of_scans, plain))
        yield "repeated scan of 8 MB, times as long", ratio, 2
        db.execute("PRAGMA synchronous = NORMAL")
        yield f"{INSERT} with synchronous=NORMAL", requests_of(http, partial(db.execute, "INSERT INTO added VALUES (1)")), 6
        db.executescript(f"PRAGMA synchronous = FULL; {orm_table('notes', owner='integer', created='datetime', name='text')}")
        insert = partial(db.execute, "INSERT INTO notes VALUES (NULL, 7, CURRENT_TIMESTAMP, 'name')")
        # SQLite writes each of the four further pages and its header to the WAL.
        yield f"{INSERT} with a key and three indexes", requests_of(http, insert), REACHED[INSERT] + 4 * 2
        db.close()
        yield OPEN, requests_of(http, partial(open_and_select, path)), 30


def small_files(folder: Path) -> list[Path]:
    paths = [folder / f"a/b/c/d/e/{number}.ics" for number in range(1000)]
    paths[0].parent.mkdir(parents=True)
    for path in paths:
        path.write_text("an event\n" * 50)
    return paths


def seconds_of_reads(paths: list[Path]) -> float:
    began = time.perf_counter()
    for path in paths:
        path.read_text()
    return time.perf_counter() - began


def files(folder: Path, rounds: int) -> Iterator[Row]:
    def stat_and_read() -> None:
        path = next(unread)
        path.stat()
        path.read_text()

    http = free_address()
    with serving([*mounted(folder / "files", http, *WITH_FILES), "sleep", "3600"], http, "/active"):
        ours, theirs = small_files(folder / "files"), small_files(folder / "plain")
        unread = iter(ours)
        yield "FUSE requests for a stat and a first read, five directories deep", requests_of(http, stat_and_read), 6
        yield READS, median_ratio(rounds, partial(seconds_of_reads, ours), partial(seconds_of_reads, theirs)), 3


def as_postgres(program: str, *arguments: str | Path) -> str:
    assert postgres.PROGRAMS
    words = [postgres.PROGRAMS.with_name(program), *arguments]
    return subprocess.check_output(words, user="postgres", group="postgres", cwd="/", text=True, timeout=600)


def seconds_of_transaction(sockets: Path, *options: str) -> float:
    report = as_postgres("pgbench", "--host", sockets, "--no-vacuum", "--transactions", str(REPEATS), *options)
    return 1 / float(re.findall(r"tps = (\S+)", report)[0])


def print_profile(folder: Path, pid: int, http: str, work: Callable[[], object]) -> None:
    """Prints the requests of one client's transaction, and the processor time of `run` by thread and by function."""
    data, before = folder / "perf.data", requests(http)
    # perf ends with `cat`, at the end of the block.
    with subprocess.Popen(["perf", "record", "-q", "-o", data, "-p", str(pid), "cat"], stdin=subprocess.PIPE):
        for _ in range(10):
            work()
    print({name: count / 10 / REPEATS for name, count in (requests(http) - before).items()}, file=sys.stderr)
    for key in ("comm", "symbol"):
        subprocess.run(["perf", "report", "-q", "--stdio", "-i", data, "-s", key, "--percent-limit", "1"], stdout=sys.stderr)


def pgbench(folder: Path, rounds: int, profiles: bool) -> Iterator[Row]:
    if not postgres.PROGRAMS or os.geteuid():
        print("pgbench is left out: it needs root and PostgreSQL", file=sys.stderr)
        return
    folder.chmod(0o755)
    http, homes = free_address(), [folder / "postgres-mounted/home", folder / "postgres-plain"]
    command = [*mounted(homes[0].parent, http, *WITH_FILES), "sleep", "3600"]
    with serving(command, http, "/active") as pid, ExitStack() as stack:
        homes[0].parent.chmod(0o755)
        for home in homes:
            home.mkdir()
            shutil.chown(home, "postgres")
            as_postgres("initdb", "--no-sync", "--auth=trust", home / "data")
            as_postgres("pg_ctl", "start", "-D", home / "data", "-l", home / "log", "-o", f"-h '' -k {home}")
            stack.callback(as_postgres, "pg_ctl", "stop", "-m", "immediate", "-D", home / "data")
            as_postgres("pgbench", "--host", home, "--initialize", "--quiet")
        for options in ("--client=1", "--client=4 --skip-some-updates", "--select-only"):
            ours, theirs = (partial(seconds_of_transaction, home, *options.split()) for home in homes)
            yield f"pgbench {options}, times as long", median_ratio(rounds, ours, theirs), math.inf
        if profiles:
            print_profile(folder, pid, http, partial(seconds_of_transaction, homes[0]))


def family(pid: int) -> list[int]:
    children = subprocess.run(["ps", "-o", "pid=", "--ppid", str(pid)], stdout=subprocess.PIPE).stdout.split()
    return [pid, *(member for child in children for member in family(int(child)))]


def processor_time_of_requests(address: str, pids: list[int], body: str | None) -> float:
    def used() -> float:
        # Linux derives the id of another process's CPU clock from its pid.
        return sum(time.clock_gettime(~pid << 3 | 2) for pid in pids)

    before = used()
    # PocketBase commits its log of requests in batches of 200, so each round has one.
    request(address, RECORDS, body, 200)
    return used() - before


def pocketbase(folder: Path, rounds: int) -> Iterator[Row]:
    if not POCKETBASE.exists():
        print("PocketBase is left out: scripts/fetch-run-programs pocketbase", file=sys.stderr)
        return
    Recipe("PocketBase").install(folder, folder)
    with ExitStack() as stack:
        sides = []
        for data, wrapper in [(folder / "ours", mounted(folder / "ours", free_address())), (folder / "theirs", [])]:
            address = free_address()
            options = ["--dev=false", f"--http={address}", f"--dir={data}", f"--migrationsDir={folder}/etc/migrations"]
            pid = stack.enter_context(serving([*wrapper, POCKETBASE, "serve", *options], address, RECORDS))
            sides.append(partial(processor_time_of_requests, address, family(pid)))
        for name, body, target in [("creating", '{"text": "a value of the usual length"}', 1.7), ("listing", None, 1.3)]:
            ratio = median_ratio(rounds, partial(sides[0], body), partial(sides[1], body))
            yield f"PocketBase with its own settings, {name} records, CPU ratio", ratio, target


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rounds", type=int, default=9)
    parts: dict[str, Callable[[Path, int], Iterator[Row]]] = {
        "statements": statements,
        "pocketbase": pocketbase,
        "files": files,
        "pgbench": lambda folder, rounds: pgbench(folder, rounds, options.profile),
    }
    parser.add_argument("--parts", nargs="+", choices=parts, default=list(parts))
    parser.add_argument("--profile", action="store_true", help="profile `run` under pgbench")
    options: argparse.Namespace = parser.parse_args()
    if not works("fuse"):
        print("The mount is left out: it needs /dev/fuse and fusermount3", file=sys.stderr)
        return 77
    print("\n| the mount | measured | target | |\n| --- | --- | --- | --- |")
    missed = False
    with tempfile.TemporaryDirectory(prefix="dqlitepy-bench-") as folder:
        for part in options.parts:
            for name, figure, target in parts[part](Path(folder), options.rounds):
                verdict = "" if figure <= target else "limit" if figure <= REACHED.get(name, 0) else "MISSED"
                print(f"| {name} | {figure:.3g} | {'' if math.isinf(target) else target} | {verdict} |", flush=True)
                missed |= verdict == "MISSED"
    return int(missed)


if __name__ == "__main__":
    sys.exit(main())
