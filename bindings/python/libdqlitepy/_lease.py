"""Leases, with which one process of a cluster does a job at a time (docs/using/leases.md)."""

from __future__ import annotations

import json
import math
import os
import socket
import sys
import threading
import time
from collections.abc import Callable, Iterable
from contextlib import suppress
from contextvars import copy_context
from ctypes import c_uint, c_uint64
from typing import NamedTuple, TypeVar

from libdqlitepy import errors
from libdqlitepy._base import BaseConnection, milliseconds
from libdqlitepy._blocking import BlockingConnection
from libdqlitepy._closer import Closer
from libdqlitepy._grants import Grant, PoolName, caller, grants, join, leave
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
            thread.start()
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


class BaseLease:
    """What the leases of both drivers share. With a session's handle in place of a connection, a lease fences only `pools`."""

    def __init__(
        self,
        connection: BaseConnection | int,
        name: str,
        seconds: float,
        holder: str | None,
        timeout: float | None,
        *,
        pools: Iterable[PoolName] = (),
    ) -> None:
        self.name = name
        self.holder = f"{socket.gethostname()}:{os.getpid()}" if holder is None else holder
        self.number = 0
        """The number of the last grant, which exceeds all earlier ones in the cluster."""
        session = connection if isinstance(connection, int) else connection._open()
        self._owner = None if isinstance(connection, int) else connection
        self._pools = [self._owner._pool] if self._owner and self._owner._pool else list(pools)
        self._handle, self._process, self._timeout = Handle(), os.getpid(), timeout
        Wait(timeout)  # checks it
        self._grant: Grant | None = None
        self._user: object = None  # the task or thread that waits for the lease, has it, or is in its block
        self._user_lock, self._is_in_block = threading.RLock(), False
        self._close = Closer(lib.dqlitepy_lease_close, self._handle)
        names = text(name, "the lease's name"), text(self.holder, "the holder")
        check(lib.dqlitepy_lease_open(session, *names, milliseconds(seconds, "seconds"), self._handle))

    @property
    def remaining(self) -> float:
        """Seconds for which no other holder can get the lease; 0 if it is not held."""
        ms = c_uint()
        check(lib.dqlitepy_lease_remaining(self._handle, ms))
        return ms.value / 1000

    def _claim(self) -> None:
        """Checks that the connection can be fenced, and keeps others from this object: they would share its one grant."""
        if self._owner and self._owner.in_transaction:
            raise errors.ProgrammingError("a lease cannot be acquired inside a transaction: commit or roll back first")
        if self._owner and self._owner._lease is not None:
            raise errors.ProgrammingError("the connection has a lease already: release that, or use another connection")
        with self._user_lock:
            if self._user not in (None, caller()):
                raise errors.ProgrammingError(
                    f"another task or thread is using this object for the lease {self.name!r}: give each one a connection "
                    "and a lease of its own"
                )
            self._user = caller()

    def _unclaim(self, user: object) -> None:
        with self._user_lock:
            if self._user is user and not self._grant and not self._is_in_block:
                self._user = None

    def _attempt(self, wait: Wait) -> bool | None:
        """Returns whether the lease was acquired, or None if there is time for another attempt."""
        if self._owner:
            self._owner._open()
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

    def _begin_grant(self) -> Grant:
        if self._grant and self._grant.number != self.number:
            self._grant.is_released = True
        if not self._grant or self._grant.is_released:
            targets = [*self._pools, self._owner] if self._owner else self._pools
            self._grant = Grant(self.name, self._handle, self.number, targets)
            # Programs for 0.5 rely on a child's own connections being free of the lease of a parent's connection.
            self._grant.binds_forks = not self._owner
        join(self._grant)
        return self._grant

    def _end_grant(self, *, has_failed: bool) -> object:
        """Makes the grant's work late, except for the code that has acquired it. Returns the user whose claim ends."""
        grant, user = self._grant, caller()
        if grant:
            if not grant.has_ended and self.remaining:
                if grant.caller is user:
                    grant.has_ended_orderly = not has_failed
                elif not self._is_in_block:
                    # The context that has acquired the lease is out of reach, and continues after an orderly release.
                    grant.targets.clear()
            grant.is_released = True
        if not self._is_in_block or self._user is user:
            leave(lambda other: other.handle == self._handle.value)
        return grant.caller if grant else user

    def _end_block(self, *, has_failed: bool) -> object:
        self._is_in_block = False
        user = self._user
        self._end_grant(has_failed=has_failed)
        return user

    def _has_connection(self) -> bool:
        """Whether the transaction of the lease's connection belongs to the block."""
        return bool(self._owner and self._owner._lease is self and not self._owner._is_lent)

    def _forget_grant(self, user: object) -> None:
        if self._owner and self._owner._lease is self and self._owner._is_lent:
            self._owner._lease = None
        self._grant = None
        self._unclaim(user)

    def _check_context(self) -> None:
        """A framework may run a generator's steps in copies of a context. Then the pools have never seen the grant."""
        if not self._owner and self._grant and self._grant not in grants():
            raise errors.ProgrammingError(
                f"the block of the lease {self.name!r} began in another context, so its work was not fenced: put the with "
                "statement into the function that does the work"
            )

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


class Lease(BaseLease):
    """A candidate for a lease. `with` acquires it, and at its end commits or rolls back, and releases it.

    One task or thread uses it at a time. Tasks that begin in the block cannot write after its end, nor can its threads after
    an exception or a loss.
    """

    _owner: BlockingConnection | None

    def acquire(self) -> bool:
        """Waits for the lease, and fences the connection with it. Returns False if another holder remains after the timeout."""
        return self._acquire(Wait(self._timeout))

    def _acquire(self, wait: Wait) -> bool:
        self._claim()
        try:
            while (is_held := self._attempt(wait)) is None:
                time.sleep(POLL_SECONDS)
            if is_held:
                self._begin_grant()
                if self._owner:
                    self._owner._locked(self._owner._set_lease, self)
            else:
                self._unclaim(caller())
        except BaseException:
            self.release()
            raise
        return is_held

    def release(self) -> None:
        """Rolls back an open transaction, removes the fence, and lets another holder have the lease."""
        self._release(self._end_grant(has_failed=sys.exc_info()[0] is not None))

    def _release(self, user: object) -> None:
        try:
            self._on_connection(_remove_fence)
        finally:
            try:
                self._give_up()
            finally:
                self._forget_grant(user)

    def _on_connection(self, call: Callable[[BlockingConnection], None]) -> None:
        if (owner := self._owner) and self._has_connection():
            owner._locked(lambda: call(owner) if self._has_connection() else None)

    def status(self) -> LeaseStatus | None:
        """Asks the leader who has the lease; None if it is free."""
        return self._status()

    def __enter__(self) -> Lease:
        return self._enter(Wait(self._timeout))

    def _enter(self, wait: Wait) -> Lease:
        if not self._acquire(wait):
            raise self._taken()
        self._is_in_block = True
        return self

    def __exit__(self, kind: type[BaseException] | None, *_: object) -> None:
        if self._process != os.getpid():
            self._end_block(has_failed=True)
            return
        has_failed = True
        try:
            if kind is None:
                self._check_context()
                self._on_connection(lambda connection: connection._commit())
                has_failed = False
        finally:
            self._release(self._end_block(has_failed=has_failed))


def _remove_fence(connection: BlockingConnection) -> None:
    connection._rollback()
    connection._set_lease(None)
