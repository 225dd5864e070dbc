"""Compares the Python driver with sqlite3, aiosqlite and psycopg, and prints a Markdown table. Fails if it misses a target.

The figures are processor times, of PostgreSQL's server too. All data is on tmpfs, and the subjects take turns in short runs, so
other load affects them alike. `make bench-python` installs the packages; PostgreSQL is left out if Debian's is not installed.
"""

import argparse
import asyncio
import importlib
import os
import socket
import sqlite3
import statistics
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, contextmanager, nullcontext
from dataclasses import dataclass
from pathlib import Path
from typing import Any
from unittest.mock import patch

import postgres
import sqlalchemy
from orm import POSTGRESQL_KEY, SQLITE_KEY, orm_table
from sqlalchemy.orm import DeclarativeBase, Mapped, Session, mapped_column

TOP = Path(__file__).resolve().parent.parent
os.environ.setdefault("DQLITEPY_LIBRARY", str(TOP / "target/release/libdqlitepy.so"))
sys.path += [str(TOP / folder) for folder in ("bindings/python", "tests/support/installed", "build/bench/python")]
ours, aio, steps, dqlitepy, aiosqlite = map(
    importlib.import_module, ("libdqlitepy", "libdqlitepy.aio", "libdqlitepy._steps", "dqlitepy", "aiosqlite")
)

ROWS = [(number, f"the name of row {number}") for number in range(1000)]
SELECT, INSERT = "SELECT id, n, name FROM t WHERE id = ?", "INSERT INTO {} (n, name) VALUES (?, ?)"
NATIVE, CTYPES, SQLITE, POSTGRESQL = "driver", "without its native module", "`sqlite3`", "psycopg"

Run = Callable[[range], object]


class Base(DeclarativeBase):
    pass


class Item(Base):
    __tablename__ = "t"
    id: Mapped[int] = mapped_column(primary_key=True)
    n: Mapped[int]
    name: Mapped[str]


@dataclass
class Subject:
    """One database, with a connection of each kind."""

    blocking: Any
    asynchronous: Any
    engine: sqlalchemy.Engine
    loop: asyncio.AbstractEventLoop
    unmodified: Any = None
    placeholder: str = "?"
    server_seconds: Callable[[], float] = float

    def create_tables(self, key: str) -> None:
        indexed = [orm_table(name, key, n="integer", name="text") for name in ("t", "indexed_log")]
        for statement in ";".join([*indexed, "CREATE TABLE log (n integer, name text)"]).split(";"):
            self.blocking.execute(statement)
        self.insert_many("t")(range(1))

    def empty_logs(self) -> None:
        for table in ("log", "indexed_log"):
            self.blocking.execute(f"DELETE FROM {table}")
        self.blocking.commit()

    def by_key(self) -> Run:
        execute, sql = self.blocking.execute, SELECT.replace("?", self.placeholder)
        return lambda keys: [execute(sql, (key,)).fetchone() for key in keys]

    def scan(self) -> Run:
        return lambda keys: [len(self.blocking.execute("SELECT id, n, name FROM t").fetchall()) for _ in keys]

    def insert_many(self, table: str) -> Run:
        connection, sql = self.blocking, INSERT.format(table).replace("?", self.placeholder)
        return lambda keys: [(connection.cursor().executemany(sql, ROWS), connection.commit()) for _ in keys]

    def insert(self, table: str, end: Callable[[], object]) -> Run:
        execute, sql = self.blocking.execute, INSERT.format(table).replace("?", self.placeholder)
        return lambda keys: [(execute(sql, ROWS[key]).rowcount, end()) for key in keys]

    def insert_alone(self, table: str) -> Run:
        name, value = ("isolation_level", None) if self.placeholder == "?" else ("autocommit", True)

        def run(keys: range) -> None:
            former = getattr(self.blocking, name)
            setattr(self.blocking, name, value)
            self.insert(table, int)(keys)
            setattr(self.blocking, name, former)

        return run

    def get(self, keys: range) -> None:
        with Session(self.engine) as session:
            for key in keys:
                session.get(Item, key)

    def by_key_in_task(self, keys: range) -> None:
        async def read(sql: str) -> None:
            for key in keys:
                await (await self.asynchronous.execute(sql, (key,))).fetchone()

        self.loop.run_until_complete(read(SELECT.replace("?", self.placeholder)))

    def by_key_unmodified(self) -> Run | None:
        if not self.unmodified:
            return None
        cursor = self.unmodified.cursor()
        return lambda keys: [(cursor.execute(SELECT, (key,)), cursor.fetchone()) for key in keys]


# The calls in a run, the highest wanted ratio to sqlite3, and the run of a subject.
LOADS: dict[str, tuple[int, float | None, Callable[[Subject], Run | None]]] = {
    "`execute` and `fetchone` by key": (500, 2.5, Subject.by_key),
    "`fetchall` of 1,000 rows": (5, 0.8, Subject.scan),
    "`executemany` of 1,000 rows": (2, 1.4, lambda it: it.insert_many("log")),
    "`executemany` of 1,000 rows, with a key and two indexes": (2, 1.4, lambda it: it.insert_many("indexed_log")),
    "one INSERT into that table, in autocommit": (100, 2.2, lambda it: it.insert_alone("indexed_log")),
    "one INSERT into that table, and `commit`": (100, 2.2, lambda it: it.insert("indexed_log", it.blocking.commit)),
    "one INSERT into that table, inside a transaction": (300, None, lambda it: it.insert("indexed_log", int)),
    "SQLAlchemy's `get`": (50, 1.1, lambda it: it.get),
    "asyncio, by key (`sqlite3`: aiosqlite)": (100, 1.0, lambda it: it.by_key_in_task),
    "unmodified dqlitepy, by key": (200, None, Subject.by_key_unmodified),
}
WAITING, WAITING_TARGET = "asyncio / blocking, by key", 2.5


def free_address() -> str:
    with socket.create_server(("127.0.0.1", 0)) as unused:
        return f"127.0.0.1:{unused.getsockname()[1]}"


def steps_of(subject: str) -> Any:
    return patch.multiple(steps, **steps.WITH_CTYPES) if subject == CTYPES else nullcontext()


@contextmanager
def all_subjects(with_postgresql: bool) -> Iterator[dict[str, Subject]]:
    with tempfile.TemporaryDirectory(dir="/dev/shm") as folder, closing(asyncio.new_event_loop()) as loop, ExitStack() as stack:
        subjects: dict[str, Subject] = {}

        def add(name: str, blocking: Any, opening: Any, url: str, **arguments: object) -> Subject:
            engine = sqlalchemy.create_engine(url, connect_args=arguments)
            subject = subjects[name] = Subject(blocking, loop.run_until_complete(opening), engine, loop)
            stack.callback(engine.dispose)
            stack.callback(blocking.close)
            stack.callback(lambda: loop.run_until_complete(subject.asynchronous.close()))
            return subject

        address = free_address()
        keys = f"dir={folder}/node&address={address}"
        stack.callback(ours.shutdown)
        for name, database in ((NATIVE, "native"), (CTYPES, "ctypes")):
            with steps_of(name):
                uri = f"file:{database}?{keys}"
                add(name, ours.open(uri), aio.open(uri), f"libdqlitepy:///{database}?{keys}")
        theirs = stack.enter_context(dqlitepy.Node(address, f"{folder}/node"))  # a second handle of the same node
        subjects[NATIVE].unmodified = importlib.import_module("dqlitepy.dbapi").connect(theirs, "native")

        file = f"{folder}/plain.db"
        plain = add(SQLITE, sqlite3.connect(file), aiosqlite.connect(file), f"sqlite:///{file}")
        plain.blocking.executescript("PRAGMA journal_mode = WAL; PRAGMA synchronous = FULL")
        plain.unmodified = plain.blocking

        if with_postgresql:
            psycopg, server = importlib.import_module("psycopg"), stack.enter_context(postgres.local("/dev/shm"))
            login = {"host": str(server), "user": "postgres"}
            opening = psycopg.AsyncConnection.connect(**login, autocommit=True)
            remote = add(POSTGRESQL, psycopg.connect(**login), opening, "postgresql+psycopg://", **login)
            remote.placeholder, remote.server_seconds = "%s", lambda: postgres.processor_seconds(server)
        for name, subject in subjects.items():
            subject.create_tables(POSTGRESQL_KEY if name == POSTGRESQL else SQLITE_KEY)
        yield subjects


def microseconds(subject: Subject, run: Run, calls: int) -> float:
    run(range(1, 2))
    server_began, began = subject.server_seconds(), time.process_time()
    run(range(1, calls + 1))
    spent = time.process_time() - began + subject.server_seconds() - server_began
    subject.empty_logs()
    return spent / calls * 1e6


def print_row(*cells: str) -> None:
    print("|", " | ".join(cells), "|", flush=True)


def compare(subjects: dict[str, Subject], load: str, rounds: int) -> float:
    """Prints the row of a load, and returns the driver's ratio to sqlite3."""
    calls, _, run_of = LOADS[load]
    runs = [(name, run) for name, subject in subjects.items() if (run := run_of(subject))]
    times: dict[str, list[float]] = {name: [] for name in subjects}
    for _ in range(rounds):
        runs.reverse()
        for name, run in runs:
            with steps_of(name):
                times[name].append(microseconds(subjects[name], run, calls))
    ratio = statistics.median(own / plain for own, plain in zip(times[NATIVE], times[SQLITE], strict=True))
    medians = [statistics.median(each or [0]) for each in times.values()]
    cells = [f"{median:,.{int(median < 100)}f} us" if median else "" for median in medians]
    print_row(load, f"{ratio:.2f}", *cells)
    return ratio


def compare_waiting(subject: Subject, rounds: int) -> float:
    """Prints and returns the ratio of a read by key under asyncio to one with the blocking driver."""
    pairs = [[microseconds(subject, run, 1000) for run in (subject.by_key_in_task, subject.by_key())] for _ in range(rounds)]
    ratio = statistics.median(in_task / blocking for in_task, blocking in pairs)
    in_task, blocking = map(statistics.median, zip(*pairs, strict=True))
    print(f"\n{WAITING}: {ratio:.2f} ({in_task:.1f} us and {blocking:.1f} us)")
    return ratio


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rounds", default=31, type=int)
    parser.add_argument("--only", default="", help="a part of the names of the rows to measure")
    parser.add_argument("--no-postgresql", action="store_true")
    given = parser.parse_args()
    if not ours._native.module:
        sys.exit("the native module is not beside the library. What to do: run make python-module")
    with all_subjects(bool(postgres.PROGRAMS) and not given.no_postgresql) as subjects:
        print_row("processor time", f"{NATIVE} / {SQLITE}", *subjects)
        print_row(*["---"] * (2 + len(subjects)))
        rows = {load: compare(subjects, load, given.rounds) for load in LOADS if given.only in load}
        if given.only in WAITING:
            rows[WAITING] = compare_waiting(subjects[NATIVE], given.rounds)
    targets = {load: target for load, (_, target, _) in LOADS.items()} | {WAITING: WAITING_TARGET}
    missed = [f"{load} (target: {target})" for load, ratio in rows.items() if (target := targets[load]) and ratio > target]
    if missed:
        print("\nMissed:", "; ".join(missed))
    return int(bool(missed))


if __name__ == "__main__":
    sys.exit(main())
