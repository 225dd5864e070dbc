"""Follows which of SQLAlchemy's Connections have changes in a transaction. Pools such as StaticPool let several share one."""

from __future__ import annotations

import threading
import weakref
from typing import Any

SHARED = (
    "another Session or Connection that shares this connection has rolled back its changes: call rollback(), and repeat them"
)
RAW_UNDONE = (
    "this rollback has also undone the write of a raw cursor, which may belong to another user of this shared connection: "
    "write through the Session or Connection"
)

_ending = threading.local()


def note_ending(core: Any) -> None:
    """Listens for SQLAlchemy's commit and rollback, because the dialect's methods do not learn who calls them."""
    _ending.core = weakref.ref(core)


def take_ending() -> Any:
    """Returns the Connection whose commit or rollback this thread is running, or None for the pool's."""
    reference = vars(_ending).pop("core", None)
    return reference and reference()


class Writers:
    """Belongs to one DB-API connection, whose lock the caller has."""

    def __init__(self) -> None:
        self._cores: set[weakref.ref[Any]] = set()
        self.losers: weakref.WeakSet[Any] = weakref.WeakSet()
        """The Connections whose changes another one has rolled back."""
        self.checkouts: weakref.WeakSet[Any] = weakref.WeakSet()
        """The proxies that the pool has handed out."""
        self.is_in_dialect = self.has_raw_write = False

    def add(self, core: Any) -> None:
        self._cores.add(weakref.ref(core))

    def note_write(self) -> None:
        """Call it for each write in the dialect's transaction. A raw cursor does not tell whose it is."""
        if not self.is_in_dialect:
            # SingletonThreadPool hands out one proxy several times.
            self.has_raw_write |= sum(getattr(it, "_counter", 1) for it in self.checkouts if it.is_valid) > 1

    def has_collected(self) -> bool:
        return any(reference() is None for reference in self._cores)

    def are_others(self, core: Any, checkout: Any = None) -> bool:
        """Returns true if all changes belong to open transactions of others than `core`, or else than the pool's `checkout`."""

        def is_other(it: Any) -> bool:
            if it is None or it is core or it.invalidated or not it.in_transaction():
                return False
            return core is not None or it.connection is not checkout

        return bool(self._cores) and all(is_other(reference()) for reference in self._cores)

    def note_commit(self) -> None:
        self._cores.clear()

    def note_rollback(self, core: Any) -> None:
        writers = [reference() for reference in self._cores]
        self.losers.update(it for it in writers if it is not None and it is not core and it.in_transaction())
        self._cores.clear()
