"""Keeps other threads out of a transaction of the Node, whose rollback would undo their acknowledged writes."""

from __future__ import annotations

import threading
import time
from collections.abc import Callable
from typing import Any, TypeVar

T = TypeVar("T")

# A waiter polls at this interval, because nothing signals the end of the thread that holds the transaction.
_LOOK_AGAIN_S = 0.05


class Begun:
    """A transaction of the Node, which the calling thread has just begun."""

    def __init__(self, starts: int) -> None:
        self.thread, self.starts = threading.current_thread(), starts
        self.ended = threading.Event()
        """Is also set when the node stops."""

    def is_foreign(self) -> bool:
        return self.thread is not threading.current_thread() and not self.ended.is_set()

    def refusal(self) -> str:
        return (
            f"database is locked by the node.begin() of the thread {self.thread.name!r}, which this thread cannot join. "
            "Try again when that transaction has ended. "
            "To pass a transaction between threads, use one connection for all of it"
        )


class Turns:
    """Queues the Node's writes, so that a thread that begins one transaction after the other does not starve them."""

    def __init__(self, lock: Any, transactions: dict[str | None, Begun]) -> None:
        self._changed, self._transactions = threading.Condition(lock), transactions
        self.waiting: list[tuple[str | None, threading.Thread]] = []

    def holder(self, database: str | None) -> Begun | None:
        """Returns the transaction that keeps this thread out. Any thread may continue that of a thread that has ended."""
        begun = self._transactions.get(database)
        return begun if begun and begun.is_foreign() and begun.thread.is_alive() else None

    def run(self, database: str | None, seconds: float, call: Callable[[Begun | None], T]) -> T:
        """Waits for this thread's turn, and then passes to `call` the transaction that still keeps it out, if any.

        The caller has the node's lock, which the wait releases.
        """
        ticket, deadline = (database, threading.current_thread()), time.monotonic() + seconds
        self.waiting.append(ticket)
        try:
            while self._must_wait(ticket) and (left := deadline - time.monotonic()) > 0:
                self._changed.wait(min(left, _LOOK_AGAIN_S))
            return call(self.holder(database))
        finally:
            self.waiting.remove(ticket)
            self.wake()

    def wake(self) -> None:
        """The caller has the node's lock."""
        self._changed.notify_all()

    def _must_wait(self, ticket: tuple[str | None, threading.Thread]) -> bool:
        database, thread = ticket
        if (begun := self._transactions.get(database)) and begun.thread is thread:
            return False
        return bool(self.holder(database)) or next(it for it in self.waiting if it[0] == database) != ticket
