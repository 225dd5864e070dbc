"""Finds the counters that differ between sessions in a query, and replaces them with numbers, so that a spare can run it."""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import NamedTuple

from libdqlitepy._sql.inquiries import Inquiry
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
_AS = re.compile(r'(?<![\w$])AS(?![\w$"])', re.IGNORECASE)
# SQLite also takes a string for a name.
_NAME = r"""(?:"[^"]*")+|(?:'[^']*')+|(?:`[^`]*`)+|\[[^]]*]|[\w$\x80-\U0010ffff]+"""
_COMMENT_OR_NAME = re.compile(
    rf"""--[^\n]*|/\*.*?(?:\*/|\Z)|(?:["`[]?main["`\]]?\s*\.\s*)?({_NAME})""", re.DOTALL | re.IGNORECASE
)

ALL_VIEWS = (
    "SELECT name, sql FROM sqlite_master WHERE type = 'view' AND EXISTS (SELECT 1 FROM sqlite_master WHERE type = 'view' AND ("
    + " OR ".join(f"instr(lower(sql), '{word}')" for word in _MAY_COUNT.pattern.split("|"))
    + "))"
)
"""Has no rows unless one of them may use a counter."""


class View(NamedTuple):
    heading: str  # its name and columns, as WITH needs them
    query: str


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


def _key_of(name: str) -> str:
    if name[0] in "\"'`":
        return name[1:-1].replace(2 * name[0], name[0]).lower()
    return (name[1:-1] if name[0] == "[" else name).lower()


def _names_in(sql: str) -> set[str]:
    return {_key_of(name) for name in _COMMENT_OR_NAME.findall(sql) if name}


def _quoted(name: str) -> str:
    return '"' + name.replace('"', '""') + '"'


def counting_views(sql: str, definitions: Mapping[str, str]) -> Inquiry[dict[str, View]]:
    """Returns the views through which a query may reach a counter, by their names in lower case."""
    unseen, reached, wanted = {name.lower(): name for name in definitions}, {}, _names_in(sql)
    while wanted:
        if (name := unseen.pop(wanted.pop(), None)) and (start := _AS.search(_masked(definitions[name]))):
            reached[name] = definitions[name][start.end() :]
            wanted |= _names_in(reached[name])
    views: dict[str, View] = {}
    while name := next((it for it, query in reached.items() if counters_of(query) or _names_in(query) & views.keys()), None):
        columns = yield "SELECT name FROM pragma_table_info(?)", (name,)
        views[name.lower()] = View(f"{_quoted(name)}({', '.join(_quoted(it) for (it,) in columns)})", reached.pop(name))
    return views


def with_views(sql: str, views: Mapping[str, View]) -> str:
    """Hides the views behind common table expressions, so that their counters are part of the query's text."""
    masked = _masked(sql)
    sql = sql[len(masked) - len(masked.lstrip("; \t\r\n")) : len(masked.rstrip("; \t\r\n"))]
    if (start := _START.match(masked)) and start[1]:
        sql = f"SELECT * FROM ({sql})"  # the views must not see the query's own tables
    tables = ", ".join(f"{view.heading} AS ({view.query}\n)" for view in views.values())

    def without_schema(found: re.Match[str]) -> str:
        return f" {found[1]}" if found[1] and found[1] != found[0] and _key_of(found[1]) in views else found[0]

    return _COMMENT_OR_NAME.sub(without_schema, f"WITH {tables} {sql}")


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
