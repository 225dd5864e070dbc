"""Questions that both drivers ask the database. Each is a generator, which yields queries and receives their rows."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Generator, Sequence
from itertools import groupby
from typing import NamedTuple, TypeVar

from libdqlitepy import errors
from libdqlitepy._quoting import quoted_identifier
from libdqlitepy._sql.statement import Statement, Target, says_fail
from libdqlitepy._values import Values

T = TypeVar("T")
Inquiry = Generator[tuple[str, Sequence[object]], list[Values], T]


class Orphans(NamedTuple):
    """The foreign keys that refer to nothing. SQLite ignores the case of names, so they are compared in small letters."""

    tables: frozenset[str]
    keys: Counter[tuple[str, str, str]]
    """The number of rows for each child table, parent table and value."""


NO_ORPHANS = Orphans(frozenset(), Counter())
_TABLES = "SELECT name, sql LIKE '%REFERENCES%' FROM main.sqlite_master WHERE type = 'table'"
_CHILDREN = 'SELECT DISTINCT "table" FROM pragma_foreign_key_check{}'
# Each column of a table's foreign keys. The parent's column is NULL if it does not exist.
_KEYS = """
SELECT key.id, key."table", key."from", parent.name
FROM pragma_foreign_key_list(?, 'main') AS key LEFT JOIN pragma_table_xinfo(key."table", 'main') AS parent
ON iif(key."to" IS NULL, parent.pk = key.seq + 1, parent.name = key."to" COLLATE NOCASE) ORDER BY key.id, key.seq
"""
# A rebuild may change a column's type, so 7, 7.0 and '7' give the same text.
_VALUE = "hex(iif(typeof({0}) = 'real' AND {0} = CAST({0} AS INTEGER), CAST({0} AS INTEGER), {0}))"


def find_orphans(*, is_start: bool) -> Inquiry[Orphans]:
    """A key to a missing column cannot be checked. At the start its values count as orphans, so that it may be corrected."""
    tables = yield _TABLES, ()
    orphans = Orphans(frozenset(table.lower() for table, _ in tables), Counter())
    suspects = yield from _check_keys(_CHILDREN.format(""), ())
    if suspects is None:
        # One foreign key to a column that is not unique fails SQLite's check of all tables.
        suspects = []
        for table in [table for table, is_child in tables if is_child]:
            if (yield from _check_keys(_CHILDREN.format("(?, 'main')"), (table,))) != []:
                suspects.append(table)
    for table in suspects:
        for (_, parent), key in groupby((yield _KEYS, (table,)), lambda column: column[:2]):
            columns = [(ours, theirs) for _, _, ours, theirs in key]
            if is_start or parent.lower() not in orphans.tables or all(theirs is not None for _, theirs in columns):
                for value, count in (yield _orphans_query(table, parent, columns), ()):
                    orphans.keys[table, parent.lower(), value] += count
    return orphans


def _check_keys(sql: str, parameters: Sequence[object]) -> Inquiry[list[str] | None]:
    try:
        return [table for (table,) in (yield sql, parameters)]
    except errors.OperationalError as error:
        if "foreign key mismatch" not in str(error):
            raise
        return None


def _orphans_query(table: str, parent: str, columns: list[tuple[str, str]]) -> str:
    """Finds what foreign_key_check does, but needs no unique columns. The parent's affinity and collation decide."""
    keys = [f"child.{quoted_identifier(ours)}" for ours, _ in columns]
    conditions = [f"{key} NOT NULL" for key in keys]
    if all(theirs is not None for _, theirs in columns):
        # IN always uses an index. A join reads the parent once per row if ANALYZE saw that table when it was small.
        # coalesce hides the child's affinity and collation. Unlike NOT IN, CASE does not search the parent for NULLs.
        sought = ", ".join(f"coalesce({key}, NULL)" for key in keys)
        present = ", ".join(f"parent.{quoted_identifier(theirs)}" for _, theirs in columns)
        parents = f"SELECT {present} FROM main.{quoted_identifier(parent)} AS parent"
        conditions.append(f"CASE WHEN ({sought}) IN ({parents}) THEN 0 ELSE 1 END")
    value = " || ' ' || ".join(map(_VALUE.format, keys))
    children = f"main.{quoted_identifier(table)} AS child"
    return f"SELECT {value}, count(*) FROM {children} WHERE {' AND '.join(conditions)} GROUP BY 1"


def _count_new(before: Orphans, after: Orphans) -> Counter[str]:
    """Pairs each orphan with an old one of the same value. A new name may be that of any renamed table."""
    gone: dict[str, Counter[tuple[str, str]]] = defaultdict(Counter)
    for (table, parent, value), count in (before.keys - after.keys).items():
        gone[value][table, parent] = count
    gains: Counter[str] = Counter()
    for (table, parent, value), count in (after.keys - before.keys).items():
        unpaired = count
        for (old_table, old_parent), old_count in gone[value].items():
            is_same = old_table.lower() == table.lower()
            is_new_parent = parent in after.tables and parent not in before.tables
            fits_parent = parent == old_parent or is_new_parent or (is_same and old_parent not in after.tables)
            if fits_parent and (is_same or table.lower() not in before.tables):
                paired = min(unpaired, old_count)
                gone[value][old_table, old_parent] -= paired
                unpaired -= paired
        gains[table] += unpaired
    return +gains


def refuse_new_orphans(before: Orphans) -> Inquiry[None]:
    if gains := _count_new(before, (yield from find_orphans(is_start=False))):
        raise errors.IntegrityError(
            f"after the transaction more foreign keys would refer to nothing ({gains.total()}), in {', '.join(sorted(gains))}. "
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
