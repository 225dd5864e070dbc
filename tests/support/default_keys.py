"""A connection of sqlite3 whose foreign keys are on by default, and follow `PRAGMA foreign_keys` as those of a session do."""

import _sqlite3
import ctypes
import sqlite3
from collections import Counter
from contextlib import closing
from pathlib import Path
from typing import Any

NEW_ORPHANS = "more foreign keys would refer to nothing"
ENABLE_FKEY = 1002


def orphans(connection: sqlite3.Connection) -> Counter[tuple[str, object]]:
    """A foreign key must be the first column of its table."""
    found = connection.execute('SELECT "table", rowid FROM pragma_foreign_key_check').fetchall()
    return Counter((table, connection.execute(f"SELECT * FROM {table} WHERE rowid = {at}").fetchone()[0]) for table, at in found)


class DefaultKeys(sqlite3.Connection):
    """Knows one spelling of each statement, and one name of savepoints. Only `execute` follows the rule."""

    def __init__(self, file: Path, **options: Any) -> None:
        super().__init__(file, **options)
        self.file = file
        self.chosen: str | None = None  # the latest PRAGMA that took effect
        self.requested: str | None = None  # the latest of all
        self.has_read_default = self.was_suspended = False
        self.levels: list[str] = []
        self.enforce(is_on=True)

    def enforce(self, *, is_on: bool) -> None:
        """Unlike the PRAGMA, this works inside a transaction."""
        if hasattr(self, "setconfig"):
            self.setconfig(ENABLE_FKEY, is_on)
        else:  # before Python 3.12; the object's first field is SQLite's handle
            handle = ctypes.c_void_p.from_address(id(self) + object.__basicsize__)
            assert ctypes.CDLL(getattr(_sqlite3, "__file__", None)).sqlite3_db_config(handle, ENABLE_FKEY, is_on, None) == 0

    def execute(self, sql: str, parameters: Any = (), /) -> sqlite3.Cursor:
        if not self.in_transaction:
            self.levels = []
            if self.was_suspended:
                self.was_suspended = False
                self.enforce(is_on=True)
        if self.was_suspended and (sql == "COMMIT" or (sql.startswith("RELEASE") and self.levels == ["SAVEPOINT"])):
            with closing(sqlite3.connect(self.file)) as committed:
                if orphans(self) - orphans(committed):
                    raise sqlite3.IntegrityError(NEW_ORPHANS)
        cursor, verb = super().execute(sql, parameters), sql.partition(" ")[0]
        if verb in ("BEGIN", "SAVEPOINT"):
            self.levels.append(verb)
        elif verb == "RELEASE":
            self.levels.pop()
        elif sql == "PRAGMA foreign_keys":
            self.has_read_default |= self.chosen != "ON" and self.requested != "OFF"
        elif sql.startswith("PRAGMA foreign_keys = "):
            self.note_request(sql.split()[-1])
        return cursor

    def note_request(self, value: str) -> None:
        if not self.in_transaction:
            self.chosen = None if (self.has_read_default, self.requested, value) == (True, "OFF", "ON") else value
            self.has_read_default &= self.chosen != "ON"
        elif not self.chosen:
            self.was_suspended |= value == "OFF"
            self.enforce(is_on=value == "ON")
        self.requested = value
