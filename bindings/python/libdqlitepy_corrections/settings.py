"""Shares PRAGMAs among a Node and its connections. Programs rely on that, because uncorrected dqlitepy has one session."""

from __future__ import annotations

from collections.abc import Callable

from libdqlitepy_corrections.sql import Sql

FOREIGN_KEYS = "FOREIGN_KEYS"
# These PRAGMAs decide which rows a statement changes.
OF_CONNECTIONS = frozenset(
    (
        FOREIGN_KEYS,
        "CASE_SENSITIVE_LIKE",
        "IGNORE_CHECK_CONSTRAINTS",
        "LEGACY_ALTER_TABLE",
        "RECURSIVE_TRIGGERS",
        "SECURE_DELETE",
    )
)
OF_NODE = OF_CONNECTIONS | {"BUSY_TIMEOUT", "QUERY_ONLY"}


class Settings:
    """Compares the shared PRAGMAs of one database with those that one session has."""

    def __init__(self, values: dict[str, str]) -> None:
        self.values = values
        self._applied: dict[str, tuple[int, str]] = {}

    def apply(self, run: Callable[[str], object], starts: int, *, is_inside: bool) -> None:
        """Runs the shared PRAGMAs that the session lacks. SQLite would ignore foreign_keys inside a transaction."""
        for name, value in self.values.copy().items():
            if self._applied.get(name) != (starts, value) and not (is_inside and name == FOREIGN_KEYS):
                run(f"PRAGMA {name} = {value}")
                self._applied[name] = starts, value

    def publish(self, sql: Sql, names: frozenset[str]) -> None:
        """Shares the values that `sql` has set, except foreign_keys, which SQLite ignores inside a transaction."""
        for name, value in sql.pragmas:
            if name in names and name != FOREIGN_KEYS:
                self.values[name] = value
                self._applied.pop(name, None)

    def publish_foreign_keys(self, value: int) -> None:
        self.values[FOREIGN_KEYS] = str(value)
        self._applied.pop(FOREIGN_KEYS, None)


def foreign_keys(sql: Sql) -> list[int]:
    """Returns the values that `sql` gives to foreign_keys, as 0 or 1."""
    values = [value.strip("'\"`[]+ ") for name, value in sql.pragmas if name == FOREIGN_KEYS]
    return [int(value in ("ON", "YES", "TRUE") or (value.isdecimal() and int(value) != 0)) for value in values]
