"""Leases, with which one process of a cluster does a job at a time (docs/using/leases.md)."""

from __future__ import annotations

import json
import math
import os
import socket
import time
from contextlib import suppress
from ctypes import c_uint, c_uint64
from typing import TYPE_CHECKING, NamedTuple

from libdqlitepy import errors
from libdqlitepy._base import BaseConnection, milliseconds
from libdqlitepy._closer import Closer
from libdqlitepy._library import Handle, check, lib, text, text_from

if TYPE_CHECKING:
    from libdqlitepy.dbapi import Connection

POLL_SECONDS = 0.1  # the wait is in Python, where signals, greenlets and tasks can run
TRANSIENT = (errors.NoLeaderError, errors.RetryError, errors.OutcomeUnknownError)


class LeaseStatus(NamedTuple):
    """Who has a lease, according to the leader."""

    holder: str
    number: int
    expires_in: float
    """Seconds until others can take the lease, unless it is renewed."""
    fence: str | None
    """For the setting `fence` of register_vfs(), if the grant belongs to the lease that has asked."""


class BaseLease:
    """What the leases of both drivers share."""

    def __init__(
        self, connection: BaseConnection, name: str, seconds: float, holder: str | None, timeout: float | None
    ) -> None:
        self.name = name
        self.holder = f"{socket.gethostname()}:{os.getpid()}" if holder is None else holder
        self.number = 0
        """The number of the last grant, which exceeds all earlier ones in the cluster."""
        self._owner, self._handle = connection, Handle()
        self._timeout = math.inf if timeout is None else milliseconds(timeout, "timeout") / 1000
        self._close = Closer(lib.dqlitepy_lease_close, self._handle)
        names = text(name, "the lease's name"), text(self.holder, "the holder")
        check(lib.dqlitepy_lease_open(connection._open(), *names, milliseconds(seconds, "seconds"), self._handle))

    @property
    def remaining(self) -> float:
        """Seconds for which no other holder can get the lease; 0 if it is not held."""
        ms = c_uint()
        check(lib.dqlitepy_lease_remaining(self._handle, ms))
        return ms.value / 1000

    def _deadline(self) -> float:
        """Checks that the connection can be fenced, and returns the end of the wait."""
        if self._owner.in_transaction:
            raise errors.ProgrammingError("a lease cannot be acquired inside a transaction: commit or roll back first")
        if self._owner._lease is not None:
            raise errors.ProgrammingError("the connection has a lease already: release that, or use another connection")
        return time.monotonic() + self._timeout

    def _attempt(self, deadline: float) -> bool | None:
        """Returns whether the lease was acquired, or None if there is time for another attempt."""
        number = c_uint64()
        self._owner._open()
        try:
            check(lib.dqlitepy_lease_acquire(self._handle, 0, number))
        except TRANSIENT:
            if time.monotonic() >= deadline:
                raise
            return None
        self.number = number.value or self.number
        return bool(number.value) if number.value or time.monotonic() >= deadline else None

    def _give_up(self) -> None:
        with suppress(errors.OperationalError):  # then it expires
            check(lib.dqlitepy_lease_release(self._handle))

    def _status(self) -> LeaseStatus | None:
        found = json.loads(text_from(lib.dqlitepy_lease_status, self._handle.value))
        if found["holder"] is None:
            return None
        return LeaseStatus(found["holder"], found["number"], found["expires_in_ms"] / 1000, found["fence"])

    def _taken(self) -> errors.LeaseTakenError:
        return errors.LeaseTakenError(f"another holder still has the lease {self.name!r} after {self._timeout:g} s")


def fence(connection: BaseConnection, lease: BaseLease | None) -> None:
    check(lib.dqlitepy_session_set_lease(connection._open(), lease._handle if lease else 0))
    connection._lease = lease


class Lease(BaseLease):
    """A candidate for a lease. `with` acquires it, and at its end commits or rolls back, and releases it."""

    _owner: Connection

    def acquire(self) -> bool:
        """Waits for the lease, and fences the connection with it. Returns False if another holder remains after the timeout."""
        deadline = self._deadline()
        try:
            while (is_held := self._attempt(deadline)) is None:
                time.sleep(POLL_SECONDS)
            if is_held:
                self._owner.set_lease(self)
        except BaseException:
            self.release()
            raise
        return is_held

    def release(self) -> None:
        """Rolls back an open transaction, removes the fence, and lets another holder have the lease."""
        try:
            if self._owner._lease is self:
                self._owner.rollback()
                self._owner.set_lease(None)
        finally:
            self._give_up()

    def status(self) -> LeaseStatus | None:
        """Asks the leader who has the lease; None if it is free."""
        return self._status()

    def __enter__(self) -> Lease:
        if not self.acquire():
            raise self._taken()
        return self

    def __exit__(self, kind: type[BaseException] | None, *_: object) -> None:
        if self._owner._is_inherited:
            return
        try:
            if kind is None and self._owner._lease is self:
                self._owner.commit()
        finally:
            self.release()
