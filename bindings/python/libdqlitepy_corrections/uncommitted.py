"""Follows a thread's writes after a connection's begin(). In uncorrected dqlitepy, every read would see them."""

from __future__ import annotations

import contextlib
import sys
import threading
import weakref
from typing import Any

_MISSED = (
    "this read would miss what this thread has changed since another connection's begin(), because that is not committed. "
    "Read through that connection's cursors, or after its commit()"
)


class Uncommitted(threading.local):
    """Each thread has its own content."""

    def __init__(self) -> None:
        self.writers: dict[str | None, tuple[weakref.ref[Any], int, int]] = {}
        """For each database: the connection, the moment of its begin(), and the task that has written."""

    def note(self, connection: Any) -> None:
        self.writers[connection.database] = weakref.ref(connection), connection._bypass.begun_at, _task()

    def has_changes(self, database: str) -> bool:
        """Returns true if this thread has changed rows in a transaction that is still open."""
        writer = self._writer(database)
        return bool(writer and writer._session.has_changes)

    def check_read(self, database: str | None, reader: object, text: str, rows: list[tuple[Any, ...]]) -> None:
        """Raises if the query has other `rows` inside that transaction. Call it without any lock.

        Another task of asyncio is another user of the database, like another thread.
        """
        writer = self._writer(database)
        if writer is None or writer is reader or self.writers[database][2] != _task():
            return
        inside = rows
        # The query may use the reader's temporary tables.
        with writer._lock, contextlib.suppress(Exception):
            if self._writer(database):
                inside = writer._session.query(text)[1]
        if inside != rows:
            raise RuntimeError(_MISSED)

    def _writer(self, database: str | None) -> Any:
        if noted := self.writers.get(database):
            writer = noted[0]()
            if writer and writer._bypass.begun_at == noted[1] and writer._session.is_inside():
                return writer
            del self.writers[database]
        return None


def _task() -> int:
    if asyncio := sys.modules.get("asyncio"):
        with contextlib.suppress(RuntimeError):  # no loop is running
            return id(asyncio.current_task())
    return 0
