"""Reads the JSON of `diff` and `changes` as a consumer does, and the rows of SQLite files to compare it with."""

from __future__ import annotations

import base64
import json
import random
import sqlite3
from collections import Counter
from contextlib import closing
from pathlib import Path
from typing import Any

from stores import ok
from support.harness import Cluster

VALUES = ["NULL", "0", "-9223372036854775808", "9007199254740993", "0.1", "1.0", "1 / 3.0", "5e-324", "1.7e308 / 7", "-9e999"]
VALUES += [
    "''",
    "x''",
    "x'00ff'",
    "'it''s'",
    "'a' || char(0) || 'b'",
    "'2026-01-31 12:00:00'",
    "'ü' || char(13, 10, 27) || '[2J'",
]
VALUES += ["'''); DROP TABLE a; --'", "zeroblob(9000)"]
TABLES = {
    "a": "(k INTEGER PRIMARY KEY AUTOINCREMENT, v DATETIME, u UNIQUE, g AS (k + 1) STORED)",
    '"b ""; --"': "(v BOOLEAN, u UNIQUE, k TEXT, PRIMARY KEY (k COLLATE NOCASE DESC)) WITHOUT ROWID",
    "c": "(k, v, u)",
    "d": "(k TEXT COLLATE NOCASE PRIMARY KEY, h AS (u), v, u UNIQUE ON CONFLICT REPLACE)",
}
SCHEMA = "".join(f"CREATE TABLE IF NOT EXISTS {name}{definition};" for name, definition in TABLES.items())


def random_writes(dice: random.Random, count: int) -> str:
    """Statements for SCHEMA, which also move unique values between rows and change the case of keys."""
    statements = []
    for _ in range(count):
        table, value, number = dice.choice(list(TABLES)), dice.choice(VALUES), dice.randrange(20)
        key = number if table == "a" else f"'{dice.choice('kK')}{number}'"
        choices = [f"REPLACE INTO {table}(k, v, u) VALUES ({key}, {value}, {dice.randrange(30)})"] * 4
        choices += [f"UPDATE {table} SET v = {value} WHERE u % 5 = {number % 5}", f"DELETE FROM {table} WHERE u = {number}"]
        choices += [f"UPDATE {table} SET u = -1 - u; UPDATE {table} SET u = 30 + u"]
        statements.append(dice.choice(choices))
    return ";\n".join(statements) + ";"


def file_rows(path: str) -> dict[str, Counter[str]]:
    """The stored columns of each table. Rows are texts, so that 1 differs from 1.0."""
    tables = {}
    with closing(sqlite3.connect(path)) as db:
        db.text_factory = lambda text: text.decode(errors="surrogateescape")
        assert db.execute("PRAGMA integrity_check").fetchall() == [("ok",)]
        for (name,) in db.execute(
            "SELECT name FROM pragma_table_list WHERE type = 'table' AND name NOT LIKE 'sqlite%'"
        ).fetchall():
            columns = [column for (column,) in db.execute("SELECT name FROM pragma_table_xinfo(?) WHERE hidden != 2", [name])]
            rows = db.execute(f"SELECT [{'], ['.join(columns)}] FROM [{name}]")
            tables[name] = Counter(repr(dict(zip(columns, row, strict=True))) for row in rows)
    return tables


def cluster_rows(cluster: Cluster) -> dict[str, Counter[str]]:
    Path("now.db").unlink(missing_ok=True)
    ok(cluster.list, "app.db", ".backup now.db")
    return file_rows("now.db")


def events(text: str) -> list[Any]:
    return [json.loads(line) for line in text.split("\n")[:-1]]


def decode(value: Any) -> Any:
    if not isinstance(value, dict):
        assert not isinstance(value, int) or abs(value) < 2**53
        return value
    ((kind, text),) = value.items()
    if kind in ("integer", "real"):
        return int(text) if kind == "integer" else float(text)
    return base64.b64decode(text) if kind == "blob" else base64.b64decode(text).decode(errors="surrogateescape")


class Copy:
    """Tables that are built from events alone."""

    def __init__(self) -> None:
        self.tables: dict[str, list[dict[str, Any]]] = {}
        self.steps: list[list[Any]] = []

    def apply(self, event: Any) -> None:
        if event["op"] == "schema" and event["type"] == "table":
            rows = self.tables.pop(event["old_name"], [])
            if event["after"]:
                self.tables[event["name"]] = [
                    {it["name"]: row[it["old_name"]] if "old_name" in it else decode(it["default"]) for it in event["columns"]}
                    for row in rows
                ]
        elif "table" in event:
            rows = self.tables[event["table"]]
            before, after = ({name: decode(it) for name, it in (event[side] or {}).items()} for side in ("before", "after"))
            if before:
                del rows[list(map(repr, rows)).index(repr(before))]
            if after:
                rows.append(after)

    def take_step(self, step: list[Any]) -> None:
        """Accepts the next step, or an exact repetition of an earlier one."""
        begin, *changes, commit = step
        assert (begin["op"], commit["op"], commit["events"]) == ("begin", "commit", len(changes))
        assert {event["position"] for event in step} == {begin["position"]}
        index = begin["step"] - (self.steps[0][0] if self.steps else begin)["step"]
        assert 0 <= index <= len(self.steps)
        if index < len(self.steps):
            assert step == self.steps[index]
            return
        self.steps.append(step)
        for event in changes:
            self.apply(event)

    def rows(self) -> dict[str, Counter[str]]:
        return {name: Counter(map(repr, rows)) for name, rows in self.tables.items()}
