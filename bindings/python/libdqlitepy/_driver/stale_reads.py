"""With autocommit=False, records the reads before a transaction begins. sqlite3 would have run them inside it."""

from __future__ import annotations

import re

from libdqlitepy._turns.callers import Caller, flow

# These patterns may match too much, which only costs a check.
_NAMES_TABLE = r"(?i)(?<![A-Z_])(?:FROM|IN)\b"
_READING_PRAGMA = (
    r"(?i)\s*PRAGMA\s+(?:\w+\.)?"
    r"(?:(?:user_version|application_id|schema_version)[\s;]*$|(?:table|index|foreign_key)_(?:x?info|list|check)\b)"
)
MAY_CHANGE = r"(?i)\b(?:INSERT|REPLACE|UPDATE|DELETE|CREATE|DROP|ALTER)\b"

OPENING = r"""(?is)(?:\s|--[^\n]*\n|/\*(?:(?!\*/).)*\*/)*(?:BEGIN|SAVEPOINT)\b[\w\s]*;"""
"""Matches the first statement of a script that begins its own transaction."""
NEED_NO_TRANSACTION = frozenset(("BEGIN", "SAVEPOINT", "PRAGMA", "VACUUM", "ATTACH", "DETACH"))
"""A script with one of these words may behave differently inside a transaction."""

Versions = dict[Caller | None, object]


def reads_table(sql: str) -> bool:
    """SQLite takes no snapshot for a query without a table, such as a pool's SELECT 1."""
    return bool(re.search(_NAMES_TABLE, sql)) or is_reading_pragma(sql)


def is_reading_pragma(sql: str) -> bool:
    """Such a PRAGMA counts as a read, because a migration decides by its value what to change."""
    return bool(re.match(_READING_PRAGMA, sql))


class FirstReads:
    """The database's data_version at the first read outside a transaction.

    The entry None is the connection's, because one flow may read and another one write. Any flow's commit or rollback removes
    it. So each flow that has read also has an entry that only this flow removes.
    """

    def __init__(self) -> None:
        self.versions: Versions = {}
        self.has_unchecked_change = False  # a failed change may have kept rows

    def note(self, readers: list[Caller | None], version: object) -> None:
        for reader in self.versions.copy():
            if reader and not reader():
                self.versions.pop(reader, None)
        self.versions.update(dict.fromkeys(readers, version))

    def of_caller(self) -> Versions:
        versions = self.versions.copy()
        return {it: versions[it] for it in (None, flow()) if it in versions}

    def forget(self) -> None:
        self.versions.pop(None, None)
        self.versions.pop(flow(), None)
