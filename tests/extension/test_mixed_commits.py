"""Commits of every form meet on a slow disk, and the databases hold exactly the acknowledged ones (docs/internals/commit.md)."""

from __future__ import annotations

import random
import sqlite3
import zlib
from collections import Counter
from concurrent.futures import Future, ThreadPoolExecutor, wait
from contextlib import ExitStack, closing
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import libdqlitepy
import pytest
from support.seeds import chosen_seed
from support.storage import HELD_LOG, faulty_disk, stored

from .hosts import connect, marker, one

pytestmark = pytest.mark.needs("sqlite_3.39")
COPIES = 150
# SQLite cannot be stopped in a program without jumps and reads, so one attempt makes all the copies.
SCHEMA = f"""
    CREATE TABLE small (x); CREATE TABLE source (x); CREATE TABLE copies (x);
    CREATE TABLE counter (n); INSERT INTO counter VALUES (0);
    CREATE TRIGGER copy AFTER INSERT ON source BEGIN {"INSERT INTO copies VALUES (new.x);" * COPIES} END
"""
INSERT, COPY, COUNT = "INSERT INTO small VALUES (?)", "INSERT INTO source VALUES (?)", "UPDATE counter SET n = n + 1"
# The statements of each kind of write, and the sizes of its value. From about 56,000 bytes on, the copies are sent in parts.
KINDS = {
    "insert": ([INSERT], [10, 100, 5000]),
    "count": ([COUNT], [0]),
    "medium": ([COPY], [100, 5000, 20_000]),
    "huge": ([COPY], [57_000, 60_000]),
    "explicit": (["BEGIN IMMEDIATE", INSERT, COUNT, "COMMIT"], [10, 300_000]),
    "large": (["BEGIN IMMEDIATE", COUNT, COPY, "COMMIT"], [55_000, 56_000, 90_000]),
    "undone": (["BEGIN IMMEDIATE", COUNT, COPY, "ROLLBACK"], [100, 60_000]),
    "vacuum": (["VACUUM"], [0]),
}
WEIGHTS = [50, 20, 4, 1, 10, 1, 1, 1]
FAULTS = ["stall", "kill while slow", "slow", "kill while stalled"]


@dataclass
class Database:
    """The writes commute, so the acknowledged ones determine the content."""

    name: str
    acknowledged: list[tuple[str, int]] = field(default_factory=list)

    def write(self, db: Any, kinds: list[str], seed: float, may_fail: bool = False) -> None:
        """With `may_fail`, a kill may end one open transaction, which must leave no trace. Any other error is needless."""
        chance, is_extension = random.Random(seed), isinstance(db, sqlite3.Connection)
        for kind in kinds:
            statements, sizes = KINDS[kind]
            size = chance.choice(sizes)
            value = chance.randbytes(chance.choice([size, min(size, 10)])).ljust(size, b"x")
            try:
                for sql in statements:
                    db.execute(sql, (value,) * sql.count("?"))
            except (sqlite3.OperationalError, libdqlitepy.OperationalError) as error:
                print(kind, sql, error, one(db, "PRAGMA dqlitepy_error") if is_extension else "")
                if not may_fail or sql.startswith("BEGIN") or not (is_extension or len(statements) > 1):
                    raise
                may_fail = False
                db.rollback()
            else:
                self.acknowledged.extend([(sql, zlib.crc32(value)) for sql in statements if kind != "undone"])

    def check(self, db: Any) -> None:
        assert one(db, "PRAGMA integrity_check") == "ok"
        assert one(db, "SELECT n FROM counter") == sum(sql == COUNT for sql, _ in self.acknowledged)
        for table, statement, times in (("small", INSERT, 1), ("source", COPY, 1), ("copies", COPY, COPIES)):
            expected = Counter([value for sql, value in self.acknowledged if sql == statement] * times)
            assert Counter(zlib.crc32(x) for (x,) in db.execute(f"SELECT x FROM {table}")) == expected, table

    def shrink(self, db: Any) -> None:
        db.executescript("DELETE FROM source; DELETE FROM copies; VACUUM")
        self.acknowledged = [it for it in self.acknowledged if it[0] != COPY]


def plan(chance: random.Random, databases: list[Database], is_ordered: bool) -> list[tuple[Database, bool, list[str]]]:
    """Returns each writer's database, whether it uses the extension, and its writes, in the order in which the writers begin."""
    # A writer that waits for its turn keeps later ones from running behind. So short writes begin, and a long one follows them.
    first = chance.choice(databases)
    writers = [(first, False, "insert") for _ in range(chance.randint(2, 3))]
    writers.append((first, False, "huge"))
    writers += [(it, extension, "insert") for it in databases for extension in (False, True, True)]
    if not is_ordered:
        writers.append((chance.choice(databases), chance.random() < 0.5, chance.choice(["huge", "large", "vacuum"])))
        chance.shuffle(writers)
    return [(it, extension, [kind, *chance.choices(list(KINDS), WEIGHTS, k=4)]) for it, extension, kind in writers]


def run_round(cluster: Any, work: Path, databases: list[Database], chance: random.Random, fault: str) -> None:
    held, leader, writers = work / "held", cluster.leader(), plan(chance, databases, fault == "stall" or chance.random() < 0.5)
    with ExitStack() as stack, ThreadPoolExecutor(len(writers)) as pool:
        connections = []
        for it, extension, _ in writers:
            db = (
                connect(work / it.name, timeout=60)
                if extension
                else cluster.connect(it.name, timeout=60, busy_timeout=50, check_same_thread=False)
            )
            connections.append(stack.enter_context(closing(db)))
            # The first write of a connection loads the schema, and so does not run behind others.
            it.write(db, ["insert"], chance.random())
        jobs: list[Future[None]] = []
        held.touch()
        try:
            for db, (it, _, kinds) in zip(connections, writers, strict=True):
                jobs.append(pool.submit(it.write, db, kinds, chance.random(), "kill" in fault))
                wait(jobs, 0.5 if kinds[0] == "huge" else chance.uniform(0.01, 0.04))
            for _ in range(chance.randint(1, 20) if "slow" in fault else 0):
                held.unlink()
                wait(jobs, chance.uniform(0.005, 0.02))
                held.touch()
                wait(jobs, chance.uniform(0, 0.03))
            if "kill" in fault:
                leader.kill()
        finally:
            held.unlink(missing_ok=True)
        if "kill" in fault:
            leader.start()
        for job in jobs:
            job.result()


@pytest.mark.parametrize(
    ("modes", "rounds"),
    [
        ("file", 2),
        ("packed", 2),
        *(pytest.param(it, 8, marks=pytest.mark.long) for it in ("file", "packed", "file packed packed", "file packed memory")),
    ],
)
def test_the_databases_hold_exactly_the_acknowledged_writes(tmp_path: Path, modes: str, rounds: int) -> None:
    chance = random.Random(chosen_seed(f"{modes} {rounds}"))
    databases = [Database("a.db"), Database("b.db")]
    with stored(tmp_path, modes.split(), faulty_disk(tmp_path, HELD_LOG) | {"HELD_LOG": str(tmp_path / "held")}) as cluster:
        for it in databases:
            marker(tmp_path / it.name, database=it.name, cluster=cluster.list, timeout_ms=60_000)
            with closing(cluster.connect(it.name)) as db:
                db.executescript(SCHEMA)
        for number in range(rounds):
            run_round(cluster, tmp_path, databases, chance, FAULTS[number % len(FAULTS)])
            if number % 3 == 1:
                cluster.leader().restart()
            cluster.settle()
            for it in databases:
                with closing(cluster.connect(it.name, timeout=60)) as db, closing(connect(tmp_path / it.name)) as host:
                    it.check(db)
                    it.check(host)
                    it.shrink(db)
