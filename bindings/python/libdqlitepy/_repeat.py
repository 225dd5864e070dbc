"""Decides whether run_transaction runs its function again."""

from __future__ import annotations

import time

from libdqlitepy.errors import ProgrammingError

# The transaction itself may be what ends its connection.
MOST_ATTEMPTS = 10


class Repeats:
    """Counts the attempts of one call."""

    def __init__(self, timeout: float, *, in_transaction: bool) -> None:
        if in_transaction:
            raise ProgrammingError("run_transaction begins a transaction of its own: commit or roll back the open one first")
        self._deadline, self._attempts = time.monotonic() + timeout, 0

    def allows_another(self) -> bool:
        self._attempts += 1
        return self._attempts < MOST_ATTEMPTS and time.monotonic() < self._deadline
