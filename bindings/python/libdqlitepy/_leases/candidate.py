"""What all forms of leases share: the library's handle, and the wait for a grant."""

from __future__ import annotations

import json
import math
import os
import threading
import time
from collections.abc import Callable
from contextlib import suppress
from contextvars import copy_context
from ctypes import c_uint, c_uint64
from typing import NamedTuple, TypeVar

from libdqlitepy import errors
from libdqlitepy._binding.closer import Closer
from libdqlitepy._driver.options import milliseconds
from libdqlitepy._library import Handle, check, lib, text, text_from

POLL_SECONDS = 0.1  # the wait is in Python, where signals, greenlets and tasks can run
TRANSIENT = (errors.NoLeaderError, errors.RetryError, errors.OutcomeUnknownError)
# How long the library looks for a leader in an attempt with a wait of 1 ms, and in one without a wait.
_SHORT_ATTEMPT_SECONDS, _ATTEMPT_SECONDS = 1, 5

T = TypeVar("T")


class LeaseStatus(NamedTuple):
    """Who has a lease, according to the leader."""

    holder: str
    number: int
    expires_in: float
    """Seconds until others can take the lease, unless it is renewed."""
    fence: str | None
    """For the setting `fence` of register_vfs(), if the grant belongs to the lease that has asked."""


class Wait:
    """The time that is left of one wait for a lease."""

    def __init__(self, timeout: float | None) -> None:
        self.timeout = math.inf if timeout is None else milliseconds(timeout, "timeout") / 1000
        self._end = time.monotonic() + self.timeout

    @property
    def left(self) -> float:
        return max(self._end - time.monotonic(), 0)

    @property
    def for_connecting(self) -> float:
        return max(self.left, _SHORT_ATTEMPT_SECONDS) if self.timeout else _ATTEMPT_SECONDS

    def no_connection(self) -> errors.Error:
        message = f"no connection to a leader was available within the lease's timeout of {self.timeout:g} s"
        return errors.from_code(errors.NOLEADER, 0, message)

    def connect(self, function: Callable[[], T]) -> T:
        """Calls a function that connects. Its own time limits are a framework's, so it runs on a thread that can be left."""
        results: list[T] = []
        raised: list[BaseException] = []

        def run() -> None:
            try:
                results.append(function())
            except BaseException as error:  # raised again in the caller's thread
                raised.append(error)

        end = time.monotonic() + self.for_connecting
        while True:
            thread = threading.Thread(target=copy_context().run, args=[run], name="libdqlitepy", daemon=True)
            try:
                thread.start()
            except RuntimeError:  # Python 3.12 starts no thread in an atexit function
                run()
            while thread.is_alive():
                if time.monotonic() >= end:
                    raise self.no_connection()
                thread.join(POLL_SECONDS)
            if results:
                return results.pop()
            if not self.allows_retry(error := raised.pop()):
                raise error
            time.sleep(POLL_SECONDS)

    def allows_retry(self, error: BaseException) -> bool:
        return self.left > 0 and isinstance(getattr(error, "orig", error), TRANSIENT)  # SQLAlchemy wraps errors


class Candidate:
    """One holder of a lease. It fences nothing by itself."""

    def __init__(self, name: str, seconds: float, holder: str | None, timeout: float | None) -> None:
        self.name = name
        self.holder = f"{os.uname().nodename}:{os.getpid()}" if holder is None else holder
        self.number = 0
        """The number of the last grant, which exceeds all earlier ones in the cluster."""
        self._length_ms, self._timeout = milliseconds(seconds, "seconds"), timeout
        Wait(timeout)  # checks it
        self._handle, self._process = Handle(), os.getpid()
        self._close = Closer(lib.dqlitepy_lease_close, self._handle)

    def _open(self, session: int) -> None:
        """Takes the cluster and the certificate from a session, which may be closed afterwards."""
        names = text(self.name, "the lease's name"), text(self.holder, "the holder")
        check(lib.dqlitepy_lease_open(session, *names, self._length_ms, self._handle))
        self._process = os.getpid()

    @property
    def remaining(self) -> float:
        """Seconds for which no other holder can get the lease; 0 if it is not held."""
        ms = c_uint()
        if self._handle.value:
            check(lib.dqlitepy_lease_remaining(self._handle, ms))
        return ms.value / 1000

    def _wait_for_grant(self, wait: Wait) -> bool:
        while (is_held := self._attempt(wait)) is None:
            time.sleep(POLL_SECONDS)
        return is_held

    def _attempt(self, wait: Wait) -> bool | None:
        """Returns whether the lease was acquired, or None if there is time for another attempt."""
        try:
            number = self._ask(1 if wait.timeout and wait.left < _ATTEMPT_SECONDS else 0)
        except errors.Error as error:
            if not wait.allows_retry(error):
                raise
            return None
        self.number = number or self.number
        return bool(number) if number or not wait.left else None

    def _ask(self, wait_ms: int) -> int:
        number = c_uint64()
        check(lib.dqlitepy_lease_acquire(self._handle, wait_ms, number))
        return number.value

    def _give_up(self) -> None:
        with suppress(errors.OperationalError):  # then it expires
            check(lib.dqlitepy_lease_release(self._handle))

    def _status(self) -> LeaseStatus | None:
        if not self._handle.value:
            raise errors.ProgrammingError("the lease has not connected yet: use it in a with statement first")
        found = json.loads(text_from(lib.dqlitepy_lease_status, self._handle.value))
        if found["holder"] is None:
            return None
        return LeaseStatus(found["holder"], found["number"], found["expires_in_ms"] / 1000, found["fence"])

    def _taken(self) -> errors.LeaseTakenError:
        return errors.LeaseTakenError(f"another holder still has the lease {self.name!r} after {self._timeout:g} s")
