"""Questions that both drivers ask the database. Each is a generator, which yields queries and receives their rows."""

from __future__ import annotations

from collections.abc import Generator, Sequence
from typing import TypeVar

from libdqlitepy import errors
from libdqlitepy._sql.statement import Statement, Target, says_fail
from libdqlitepy._values import Values

T = TypeVar("T")
Inquiry = Generator[tuple[str, Sequence[object]], list[Values], T]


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
