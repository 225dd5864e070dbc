"""Runs `executemany` in batches, with the outcome that dqlitepy has row by row."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator, Sequence
from typing import Any

from libdqlitepy_corrections.batches import FEWEST_ROWS, MOST_ROWS, Batch, batch_of, takes_values
from libdqlitepy_corrections.sql import Sql, parse

_SQL_ERRORS, _BUSY = 1000, 1005  # from dqlitepy.h
_DEFERRED = " UNION ".join(f"SELECT 1 FROM {it}.sqlite_master WHERE sql LIKE '%deferred%'" for it in ("main", "temp"))


def suits(operation: str, rows: object) -> bool:
    """Returns true if `rows` can run in batches. Iterables other than lists and tuples may run code between the rows."""
    if (type(rows) is not list and type(rows) is not tuple) or len(rows) < FEWEST_ROWS:
        return False
    return type(operation) is str and takes_values(operation)


def run(cursor: Any, operation: str, rows: Sequence[Any]) -> Iterator[tuple[int | None, int]]:
    """Yields the last rowid and the number of changed rows of each step.

    The first row runs alone, so that it fails or waits like a single statement. The last one does too, to set changes().
    """
    connection = cursor.connection

    def singly(part: Sequence[Any]) -> Iterator[tuple[int | None, int]]:
        for row in part:
            cursor.execute(operation, row)
            yield cursor.lastrowid, cursor.rowcount

    yield from singly(rows[:1])
    sql, middle = parse(operation), rows[1:-1]
    for start in range(0, len(middle), MOST_ROWS):
        part = middle[start : start + MOST_ROWS]
        cursor._rowcount, cursor._lastrowid = -1, None
        with connection._lock:
            batch = batch_of(sql, part, connection.node._corrections.ffi) if _may_batch(connection) else None
            changes = batch and _try(connection, sql, batch)
        yield from [changes] if changes else singly(part)
    yield from singly(rows[-1:])


def _may_batch(connection: Any) -> bool:
    session = connection._session
    if connection._closed:
        return False
    with contextlib.suppress(Exception):  # the next row reports it
        # Outside a transaction, each row's commit checks the deferred foreign keys. A batch would check them once.
        return bool(connection._target().is_inside() or not (session.foreign_keys() and session.query(_DEFERRED)[1]))
    return False


def _try(connection: Any, sql: Sql, batch: Batch) -> tuple[int | None, int] | None:
    """Returns None if the batch has left nothing behind, and the rows must run singly to keep those before the failed one."""
    try:
        _, _, rowid, count = connection._run(sql, batch)
    except Exception as error:
        code = getattr(error, "code", 0)
        if code < _SQL_ERRORS or code == _BUSY or connection._has_failed:
            raise connection._dbapi.ProgrammingError(f"Failed to execute SQL: {error}") from error
        return None
    return rowid or None, count
