"""Finds the counters that differ between sessions in a query, and replaces them with numbers, so that a spare can run it."""

from __future__ import annotations

import re
from collections.abc import Mapping

from libdqlitepy._sql.statement import kind_of

DATA_VERSION = "data_version"

_MAY_COUNT = re.compile("last_insert_rowid|changes|data_version", re.IGNORECASE)
_TEXT_OR_COMMENT = re.compile(r"""--[^\n]*|/\*.*?(?:\*/|\Z)|'[^']*'|"[^"]*"|`[^`]*`|\[[^]]*]|\ufeff""", re.DOTALL)
# These search the result of `_masked`.
_COUNTER = re.compile(
    r""" "?(?<![\w$:@]) (last_insert_rowid|(?:total_)?changes) "? \s*\(\s*\)
    | (?:"?\b(?:main|temp)"?\s*\.\s*)? "?(?<![\w$:@]) pragma_(data_version)\b "? (?:\s*\(\s*\))?""",
    re.IGNORECASE | re.VERBOSE,
)
_START = re.compile(r"[\s;]*(WITH\b(?:\s+RECURSIVE\b)?)?", re.IGNORECASE)


def _masked(sql: str) -> str:
    """Hides comments and strings, and quotes all names alike. Everything keeps its position."""

    def mask(found: re.Match[str]) -> str:
        token = found[0]
        if token[0] in '"`[' and token[1:-1].isidentifier():
            return f'"{token[1:-1]}"'
        return (" " if token[0] in "-/\ufeff" else "'") * len(token)

    return _TEXT_OR_COMMENT.sub(mask, sql)


def counters_of(sql: str) -> set[str]:
    """Returns their names in lower case."""
    if not (_MAY_COUNT.search(sql) and kind_of(sql).reads):
        return set()
    return {(it[1] or it[2]).lower() for it in _COUNTER.finditer(_masked(sql))}


class FilledQuery:
    """A query in which numbers stand for the counters."""

    def __init__(self, sql: str, values: Mapping[str, int]) -> None:
        self._originals: dict[str, str] = {}
        for it in reversed(list(_COUNTER.finditer(_masked(sql)))):
            # ORDER BY would take a bare number for a column. The comment makes the text unique.
            new = f"({values[it[1].lower()]:d} + 0 /*{it.start()}*/)" if it[1] else '"pragma_data_version"'
            self._originals[new] = sql[it.start() : it.end()]
            sql = sql[: it.start()] + new + sql[it.end() :]
        if DATA_VERSION in values and (start := _START.match(_masked(sql))):
            table = f"pragma_data_version(data_version) AS (SELECT {values[DATA_VERSION]:d})"  # hides SQLite's own
            sql = (f"{start[1]} {table}, " if start[1] else f"WITH {table} ") + sql[start.end() :]
        self.sql = sql

    def original_name(self, column: str) -> str:
        """SQLite names a column without AS after the text of its expression."""
        for new, original in self._originals.items():
            column = column.replace(new, original)
        return column
