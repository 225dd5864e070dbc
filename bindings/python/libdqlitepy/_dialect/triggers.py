"""Keeps Alembic's batch mode from committing the loss of a rebuilt table's triggers.

Creating them again would be no cure: SQLite accepts a trigger that names a dropped column, and then fails every write.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from sqlalchemy import exc

from libdqlitepy._quoting import quoted_identifier

Trigger = tuple[str, str]  # the trigger's name and its table's name

_ALL = "SELECT name, tbl_name FROM sqlite_schema WHERE type = 'trigger' ORDER BY name"
_EXISTENCE = """
    SELECT EXISTS (SELECT 1 FROM sqlite_schema WHERE type = 'trigger' AND name = ?1 COLLATE NOCASE),
    EXISTS (SELECT 1 FROM sqlite_schema WHERE type = 'table' AND name = ?2 COLLATE NOCASE)"""


def triggers_of_copied_table(connection: Any, copy: str) -> list[Trigger]:
    """Returns the triggers of the table that a batch's INSERT, `copy`, reads.

    Fails at once in autocommit mode, where the DROP TABLE that follows could not be undone.
    """
    triggers = [(name, table) for name, table in connection.execute(_ALL).fetchall() if _ends_with_table(copy, table)]
    if triggers and connection.autocommit and not connection.in_transaction:
        raise _refusal(triggers, "drop them before batch_alter_table, and create them again after it")
    return triggers


def check_triggers(connection: Any, triggers: list[Trigger]) -> None:
    """Raises if one of the triggers no longer exists. Call it before the commit."""
    if lost := [trigger for trigger in triggers if not _existence(connection, trigger)[0]]:
        raise _refusal(lost, "create them again after batch_alter_table, in the same revision, or drop them before it")


def run_drop(connection: Any, triggers: list[Trigger], execute: Callable[[], object]) -> None:
    """Runs the program's own DROP, and removes from the list the triggers that it drops, or whose table it drops."""
    before = {trigger: _existence(connection, trigger) for trigger in triggers}
    execute()
    triggers[:] = [trigger for trigger in triggers if _existence(connection, trigger) == before[trigger]]


def _existence(connection: Any, trigger: Trigger) -> tuple[bool, ...]:
    """Whether the trigger exists, and whether its table does."""
    return tuple(map(bool, connection.execute(_EXISTENCE, trigger).fetchall()[0]))


def _refusal(triggers: list[Trigger], remedy: str) -> exc.InvalidRequestError:
    names = ", ".join(name for name, _ in triggers)
    return exc.InvalidRequestError(
        f"Alembic's batch mode would lose these triggers with the table that it rebuilds: {names}. What to do: {remedy}"
    )


def _ends_with_table(statement: str, table: str) -> bool:
    spellings = table, quoted_identifier(table)
    return statement.rstrip().lower().endswith(tuple(before + name.lower() for before in " ." for name in spellings))
