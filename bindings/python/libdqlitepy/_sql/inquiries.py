"""Questions that both drivers ask the database. Each is a generator, which yields queries and receives their rows."""

from __future__ import annotations

from collections.abc import Generator, Sequence
from typing import TypeVar

from libdqlitepy import errors
from libdqlitepy._sql.statement import Statement, Target, says_fail
from libdqlitepy._values import Values

T = TypeVar("T")
Inquiry = Generator[tuple[str, Sequence[object]], list[Values], T]
Orphans = dict[str, int | None]
"""For each table, how many of its foreign keys refer to nothing; None if SQLite cannot check them."""

_ORPHANS = 'SELECT "table", count(*) FROM pragma_foreign_key_check{} GROUP BY 1'
_CHILDREN = "SELECT name FROM sqlite_master WHERE type = 'table' AND sql LIKE '%REFERENCES%'"


def count_orphans() -> Inquiry[Orphans]:
    """One foreign key to a column that is not unique fails the check of all tables, so they are then checked one by one."""
    if (orphans := (yield from _check_keys(_ORPHANS.format(""), ()))) is not None:
        return orphans
    orphans = {}
    for (table,) in (yield _CHILDREN, ()):
        found = yield from _check_keys(_ORPHANS.format("(?, 'main')"), (table,))
        orphans[table] = None if found is None else found.get(table, 0)
    return orphans


def _check_keys(sql: str, parameters: Sequence[object]) -> Inquiry[Orphans | None]:
    try:
        return dict((yield sql, parameters))
    except errors.OperationalError as error:
        if "foreign key mismatch" not in str(error):
            raise
        return None


def refuse_new_orphans(before: Orphans) -> Inquiry[None]:
    """Compares the sums, because tables may have been renamed."""
    after = yield from count_orphans()
    unchecked = {table for table, count in (*before.items(), *after.items()) if count is None}
    old, new = (sum(count or 0 for table, count in each.items() if table not in unchecked) for each in (before, after))
    if new > old:
        tables = [table for table, count in after.items() if table not in unchecked and (count or 0) > (before.get(table) or 0)]
        raise errors.IntegrityError(
            f"after the transaction more foreign keys would refer to nothing ({new - old}), in {', '.join(tables)}. Actions "
            "such as ON DELETE CASCADE do not run in an Alembic migration or after begin(foreign_keys=False), even with "
            "PRAGMA foreign_keys = ON. So the migration must delete the children first, or correct their keys; "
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
