"""Keeps the sessions of a few closed connections, because opening one costs as much as many reads."""

from __future__ import annotations

import os
from typing import Any

_MOST = 4


class Spares:
    """The spare sessions of one Node. It needs no lock: a handle belongs to the thread that pops it."""

    def __init__(self) -> None:
        self._kept: dict[int, tuple[str, int, int]] = {}
        """For each handle, oldest first: the database, the node's `starts`, and the process."""
        self._lib: Any = None

    def keep(self, lib: Any, handle: int, database: str, starts: int) -> None:
        """Takes over a session. The next connection must not see its temporary objects, PRAGMAs or counters."""
        self._lib = lib
        if lib.dqlitepy_session_reset(handle):
            lib.dqlitepy_session_close(handle)
            return
        self._kept[handle] = database, starts, os.getpid()
        if len(self._kept) > _MOST:
            self._close(list(self._kept)[:-_MOST])

    def take(self, database: str, starts: int) -> int:
        """Returns a handle, or 0."""
        wanted = database, starts, os.getpid()
        for handle, purpose in self._kept.copy().items():
            if purpose == wanted and self._kept.pop(handle, None) is not None:
                return handle
        return 0

    def close(self) -> None:
        self._close(list(self._kept))

    __del__ = close

    def _close(self, handles: list[int]) -> None:
        for handle in handles:
            if self._kept.pop(handle, None):
                self._lib.dqlitepy_session_close(handle)
