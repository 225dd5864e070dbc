"""Makes SQLAlchemy insert several new objects with one statement, because each one costs a round trip under the write lock.

SQLAlchemy needs the generated keys in the order of the objects. SQLite does not document the order of RETURNING, so its dialect
inserts them one by one. In fact SQLite inserts and returns the rows of VALUES in their order, and the tests check that.

SQLAlchemy's own switch, `insertmanyvalues_implicit_sentinel`, is not safe: it sorts the rows by key, and SQLite chooses random
keys once a table has the largest one.
"""

from __future__ import annotations

from inspect import signature
from typing import Any

import sqlalchemy
from sqlalchemy.dialects.sqlite.base import SQLiteCompiler

# A leader with dqlite 1.11 accepts no more. This also bounds the prepared statements, one for each number of rows,
# and keeps RETURNING's rows few enough to survive a failover.
_MOST_PARAMETERS = 255
# Large values gain nothing, and together they could exceed the limits of a request or of the leader's memory.
_MOST_LENGTH = 1 << 20
# SQLite computes all of VALUES before it inserts a row, so an expression that reads the table would miss the earlier rows.
_INDEPENDENT_VALUES = {"?", "NULL", "CURRENT_TIMESTAMP", "CURRENT_DATE", "CURRENT_TIME"}


class JoiningCompiler(SQLiteCompiler):
    def _deliver_insertmanyvalues_batches(  # noqa: PLR0917
        self,
        statement: str,
        parameters: Any,
        compiled_parameters: Any,
        generic_setinputsizes: Any,
        batch_size: int,
        sort_by_parameter_order: bool,
        schema_translate_map: Any,
    ) -> Any:
        if sort_by_parameter_order and self._can_join():
            sort_by_parameter_order = False
            batch_size = min(batch_size, _most_rows(parameters))
        return super()._deliver_insertmanyvalues_batches(
            statement,
            parameters,
            compiled_parameters,
            generic_setinputsizes,
            batch_size,
            sort_by_parameter_order,
            schema_translate_map,
        )

    def _can_join(self) -> bool:
        insert = self._insertmanyvalues
        return (
            insert is not None
            and self.positional
            # With such columns, SQLAlchemy joins and matches the rows by itself.
            and insert.sentinel_columns is None
            # In an upsert or in RETURNING, parameters would come from the first row, and a subquery might run only once.
            and not insert.includes_upsert_behaviors
            and all(isinstance(column, sqlalchemy.Column) for column in self.effective_returning or ())
            and _INDEPENDENT_VALUES.issuperset(insert.single_values_expr.split(", "))
        )


def _most_rows(rows: Any) -> int:
    longest = max(sum(len(value) for value in row if isinstance(value, str | bytes | bytearray | memoryview)) for row in rows)
    return max(1, min(_MOST_PARAMETERS // max(1, len(rows[0])), _MOST_LENGTH // max(1, longest)))


def _is_known_version() -> bool:
    """The overridden method is private, and has changed even between patch releases."""
    theirs = getattr(SQLiteCompiler, "_deliver_insertmanyvalues_batches", None)
    return (
        sqlalchemy.__version__.startswith(("2.0.", "2.1."))
        and theirs is not None
        and list(signature(theirs).parameters) == list(signature(JoiningCompiler._deliver_insertmanyvalues_batches).parameters)
    )


if not _is_known_version():
    del JoiningCompiler._deliver_insertmanyvalues_batches
