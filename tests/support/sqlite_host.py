"""Connections of a worker through Python's sqlite3 and the extension."""

from __future__ import annotations

import sqlite3
import time
from pathlib import Path
from typing import Any

import libdqlitepy

UNKNOWN, SQL = 101, 1000  # DQLITEPY_UNKNOWN, DQLITEPY_SQL
SECONDS = 5  # the busy timeout, and the limit of each wait for the cluster

libdqlitepy.register_vfs()


class Error(Exception):
    """A failed statement, with the code that the checkers expect: only SQLITE_IOERR_FSYNC leaves the outcome open."""

    def __init__(self, error: sqlite3.Error, cause: object) -> None:
        super().__init__(f"{error}: {cause}")
        self.code = UNKNOWN if error.sqlite_errorcode == sqlite3.SQLITE_IOERR_FSYNC else SQL + error.sqlite_errorcode


class Connection:
    """Opens a database by a marker of its own."""

    def __init__(self, marker: Path, cluster: dict[str, str], read_mode: str = "linearizable", database: str = "test.db") -> None:
        settings = {**cluster, "database": database, "read_mode": read_mode, "timeout_ms": SECONDS * 1000}
        text = "".join(["dqlitepy marker 1\n", *(f"{key} = {value}\n" for key, value in settings.items()), "end\n"])
        marker.write_text(text + "\n" * (len(text.encode()) % 512 == 0))
        self.db = sqlite3.connect(marker, timeout=SECONDS, isolation_level=None, check_same_thread=False)
        self.db.row_factory = sqlite3.Row
        self.marker, self.schemas = marker, ["main"]

    def attach(self, other: Connection, schema: str) -> None:
        """Does nothing if that schema is attached already."""
        if schema not in self.schemas:
            self.exec(f"ATTACH '{other.marker}' AS {schema}")
            self.schemas.append(schema)

    def query(self, sql: str) -> list[dict[str, Any]]:
        try:
            return [dict(row) for row in self.db.execute(sql)]
        except sqlite3.Error as error:
            raise Error(error, self.cause()) from error

    def exec(self, sql: str) -> list[int | None]:
        """Returns the last rowid and the number of changed rows."""
        try:
            cursor = self.db.execute(sql)
        except sqlite3.Error as error:
            raise Error(error, self.cause()) from error
        return [cursor.lastrowid, cursor.rowcount]

    def cause(self) -> object:
        try:
            return [tuple(row) for schema in self.schemas for row in self.db.execute(f"PRAGMA {schema}.dqlitepy_error")]
        except sqlite3.Error as error:  # interrupted
            return error

    def insist(self, sql: str, seconds: float = 50) -> list[dict[str, Any]]:
        """Repeats a query while the cluster has no leader."""
        deadline = time.monotonic() + seconds
        while True:
            try:
                return self.query(sql)
            except Error as error:
                if (error.code - SQL) & 0xFF != sqlite3.SQLITE_IOERR or time.monotonic() > deadline:
                    raise
            time.sleep(0.1)
