"""Lets a pool's other connections wait for a write of unknown outcome, after its own connection was closed."""

from __future__ import annotations

from collections.abc import Callable
from ctypes import c_int

from libdqlitepy import errors
from libdqlitepy._binding.closer import Closer
from libdqlitepy._binding.waiting import Request
from libdqlitepy._driver.connection import BaseConnection
from libdqlitepy._library import lib

# The session has ended with its node, or belongs to the parent of a forked process.
_GONE = (errors.SHUTDOWN, errors.STOPPED, errors.MISUSE, errors.NOTFOUND)


class UndecidedWrite:
    """Takes over the session of a connection that is about to be closed. Only that session can ask for the outcome."""

    def __init__(self, connection: BaseConnection) -> None:
        self._session = connection._open()
        self._closer = Closer(lib.dqlitepy_session_close, self._session)
        connection._close_session.disarm()
        # If the commit was never sent, the session still has the write lock, and nobody may come to wait.
        self._rollback = Request(*self._request_for(b"ROLLBACK")) if self._is_in_transaction() else None

    def _is_in_transaction(self) -> bool:
        inside = c_int()
        lib.dqlitepy_session_in_transaction(self._session, inside)
        return bool(inside.value)

    def _request_for(self, sql: bytes) -> tuple[Callable[..., int], int, bytes, int, None, int]:
        return lib.dqlitepy_queue_session_exec, self._session, sql, len(sql), None, 0

    def wait(self, request: Callable[..., object]) -> None:
        """Waits until the write is applied or can no longer be, as any statement of its session does.

        `request` submits a request to a queue, and waits for the result. The requests of a session run in their order.
        """
        for sql in (b"ROLLBACK", b"SELECT 1") if self._is_in_transaction() else (b"SELECT 1",):
            try:
                request(*self._request_for(sql))
            except errors.Error as error:
                # The session reports a loss of settings, or a needless ROLLBACK, only after it has waited.
                if error.code not in (*_GONE, errors.SETTINGS_LOST, errors.SQL + 1):
                    raise
