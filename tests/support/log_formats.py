"""Tells the format of a directory's log, and compares a cluster's databases with plain SQLite."""

import hashlib
import random
import sqlite3
from contextlib import closing
from pathlib import Path
from typing import Any

from . import damage
from .seeds import chosen_seed

MARK = "open-0"
GUARD = "999999999999999-999999999999999"
PACKED = "DQLITEPY_PACKED_LOG"
Statement = tuple[str, tuple[Any, ...]]


def format_of(segment: Path) -> int:
    """Returns 1 for a plain segment, 2 for a packed one, and 0 for one that is unused or gone."""
    try:
        with segment.open("rb") as file:
            return int.from_bytes(file.read(8), "little")
    except FileNotFoundError:
        return 0


def packed_segments(directory: Path) -> list[Path]:
    # A running node renames open segments to closed ones.
    return [path for pattern in ("open-*", "0*") for path in damage.in_order(directory, pattern) if format_of(path) == 2]


def is_packed(directory: Path) -> bool:
    """Also checks that packed segments have their mark."""
    is_marked = (directory / MARK).exists()
    assert is_marked or not packed_segments(directory)
    return is_marked


def contents(directory: Path) -> dict[str, object]:
    paths = (path for path in directory.rglob("*") if path.name not in ("reserve", "dqlite-lock"))
    return {str(path.relative_to(directory)): path.is_dir() or hashlib.sha1(path.read_bytes()).hexdigest() for path in paths}


class Model:
    """Random writes to two databases. Their pages repeat, and only some of their values can be compressed."""

    def __init__(self, cluster: Any) -> None:
        self.cluster, self.rng = cluster, random.Random(chosen_seed(1))
        self.statements: dict[str, list[Statement]] = {"a.db": [], "b.db": []}

    def write(self, count: int = 10) -> "Model":
        for name, statements in self.statements.items():
            new: list[Statement] = [("CREATE TABLE IF NOT EXISTS t(k INTEGER PRIMARY KEY, v)", ())]
            for _ in range(count):
                value = self.rng.randbytes(self.rng.choice((3, 200, 5000))) * self.rng.choice((1, 9))
                new.append(("REPLACE INTO t VALUES (?, ?)", (self.rng.randrange(50), value)))
            new.append(("DELETE FROM t WHERE k % 9 = ?", (self.rng.randrange(9),)))
            with closing(self.cluster.connect(name)) as connection:
                for statement in new:
                    connection.execute(*statement)
            statements += new
        return self

    def check(self, folder: Path | None = None) -> None:
        """Reads the cluster, or the SQLite files in a folder."""
        for name, statements in self.statements.items():
            ours = sqlite3.connect(folder / name) if folder else self.cluster.connect(name)
            with closing(ours), closing(sqlite3.connect(":memory:")) as plain:
                for statement in statements:
                    plain.execute(*statement)
                for query in ("SELECT * FROM t", "PRAGMA integrity_check"):
                    assert ours.execute(query).fetchall() == plain.execute(query).fetchall()
