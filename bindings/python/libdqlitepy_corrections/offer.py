"""Lets a waiting writer end an implicit transaction in which every change has failed (docs/operating/sessions.md)."""

from __future__ import annotations

import contextlib
import re

from libdqlitepy_corrections.session import Session
from libdqlitepy_corrections.sql import Sql

_FAIL = re.compile(r"\bFAIL\b", re.IGNORECASE)
_SCHEMA = " UNION ALL ".join(f"SELECT sql FROM {it}.sqlite_master WHERE sql LIKE '%fail%'" for it in ("main", "temp"))
_LOCK_LOST = (
    "another writer has taken the lock that this transaction had kept after its failed change, so the rows that it has read "
    "since may be outdated: call rollback(), and repeat it"
)


class Offer:
    """Follows such a transaction from its failed change until the program ends it, or a change succeeds."""

    def __init__(self, session: Session) -> None:
        self._session = session
        self.forget()

    def forget(self) -> None:
        self.is_active = self.is_lost = self._has_read = False

    def make(self, text: str) -> None:
        """Call it after a change has failed. The library declines if another one has succeeded."""
        self.is_active = False
        with contextlib.suppress(RuntimeError):  # the caller reports the change's own error
            # A statement that ends by FAIL keeps its earlier rows.
            if not _FAIL.search(text) and not any(_FAIL.search(sql) for (sql,) in self._session.query(_SCHEMA)[1]):
                self.is_active = self._session.offer_lock()

    def renew(self, sql: Sql) -> bool:
        """Call it before each statement while the offer is active. Rolls back if the lock is lost.

        Returns true if `sql` then needs a new transaction. Raises instead if rows were read under the lost lock.
        """
        if not self.is_lost and not self._session.offer_lock():
            self.is_lost = True
            if self._session.is_inside():
                self._session.exec("ROLLBACK")
        if not sql.needs_turn:
            self._has_read |= sql.is_query and not self.is_lost
        elif self.is_lost and self._has_read:
            raise RuntimeError(_LOCK_LOST)
        return self.is_lost and sql.needs_turn
