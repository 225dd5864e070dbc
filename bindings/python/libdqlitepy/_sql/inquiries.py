"""Questions that both drivers ask the database. Each is a generator, which yields queries and receives their rows."""

from __future__ import annotations

from collections.abc import Generator, Sequence
from itertools import groupby
from typing import TypeVar

from libdqlitepy import errors
from libdqlitepy._sql.statement import Statement, Target, says_fail
from libdqlitepy._values import Values

T = TypeVar("T")
Inquiry = Generator[tuple[str, Sequence[object]], list[Values], T]
Orphans = dict[str, int | None]
"""For each table, how many of its foreign keys refer to nothing; None if one of them names a missing column."""

_TABLES = "SELECT name, sql LIKE '%REFERENCES%' FROM main.sqlite_master WHERE type = 'table'"
_ORPHANS = 'SELECT "table", count(*) FROM pragma_foreign_key_check{} GROUP BY 1'
# Each column of a table's foreign keys. The parent's column is NULL if it does not exist.
_KEYS = """
SELECT key.id, key."table", key."from", parent.name
FROM pragma_foreign_key_list(?, 'main') AS key LEFT JOIN pragma_table_xinfo(key."table", 'main') AS parent
ON iif(key."to" IS NULL, parent.pk = key.seq + 1, parent.name = key."to" COLLATE NOCASE) ORDER BY key.id
"""


def count_orphans() -> Inquiry[Orphans]:
    """One foreign key to a column that is not unique fails SQLite's check of all tables, so each is then checked alone."""
    tables = yield _TABLES, ()
    orphans: Orphans = {table: 0 for table, _ in tables}
    if (found := (yield from _check_keys(_ORPHANS.format(""), ()))) is not None:
        return orphans | found
    for table in [table for table, is_child in tables if is_child]:
        found = yield from _check_keys(_ORPHANS.format("(?, 'main')"), (table,))
        orphans[table] = (yield from _count_by_joins(table)) if found is None else found.get(table, 0)
    return orphans


def _check_keys(sql: str, parameters: Sequence[object]) -> Inquiry[Orphans | None]:
    try:
        return dict((yield sql, parameters))
    except errors.OperationalError as error:
        if "foreign key mismatch" not in str(error):
            raise
        return None


def _count_by_joins(table: str) -> Inquiry[int | None]:
    """Counts as foreign_key_check does, but needs no unique columns. The parent's affinity and collation decide."""
    orphans = 0
    for (_, parent), key in groupby((yield _KEYS, (table,)), lambda column: column[:2]):
        columns = [(ours, theirs) for _, _, ours, theirs in key]
        if any(theirs is None for _, theirs in columns):
            return None
        matches = " AND ".join(f"parent.{_quoted(theirs)} = +child.{_quoted(ours)}" for ours, theirs in columns)
        is_set = " AND ".join(f"child.{_quoted(ours)} NOT NULL" for ours, _ in columns)
        join = f"main.{_quoted(table)} AS child LEFT JOIN main.{_quoted(parent)} AS parent ON {matches}"
        [(count,)] = yield f"SELECT count(*) FROM {join} WHERE {is_set} AND parent.{_quoted(columns[0][1])} IS NULL", ()
        orphans += count
    return orphans


def _quoted(name: str) -> str:
    return '"' + name.replace('"', '""') + '"'


def refuse_new_orphans(before: Orphans) -> Inquiry[None]:
    """No table may gain orphans. A new name may be that of a renamed table, so it may have those that other names have lost."""
    after = yield from count_orphans()
    counts = {table: (before.get(table, 0), after.get(table, 0)) for table in before | after}
    growth = {table: new - old for table, (old, new) in counts.items() if old is not None and new is not None}
    gains = {table: count for table, count in growth.items() if count > 0 and (table in before or sum(growth.values()) > 0)}
    if gains:
        raise errors.IntegrityError(
            f"after the transaction more foreign keys would refer to nothing ({sum(gains.values())}), in {', '.join(gains)}. "
            "Actions such as ON DELETE CASCADE do not run in an Alembic migration or after begin(foreign_keys=False), even "
            "with PRAGMA foreign_keys = ON. So the migration must delete the children first, or correct their keys; "
            "PRAGMA foreign_key_check lists them before the commit."
        )


def schema_says_fail() -> Inquiry[bool]:
    definitions = yield "SELECT sql FROM sqlite_master WHERE sql LIKE '%FAIL%'", ()
    return any(says_fail(sql) for (sql,) in definitions)


def target_of(statement: Statement) -> Inquiry[Target]:
    """Which database a statement changes, with its triggers. SQLite numbers them: 0 is main, and 1 is temp."""
    try:
        program = yield f"EXPLAIN {statement.sql}", (None,) * statement.parameter_count
    except errors.Error as error:
        if error.code != errors.SQL + 1:
            raise
        return "main"  # the statement reports its own faults
    writes = {schema: bool(mode) for _, opcode, schema, mode, *_ in program if opcode == "Transaction"}
    # If it only reads main, as DROP TABLE IF EXISTS does, it may write there after another connection's change.
    if 0 in writes and (writes[0] or not any(writes.values())):
        return "main"
    return "attached" if max(writes, default=1) > 1 else "temp"
