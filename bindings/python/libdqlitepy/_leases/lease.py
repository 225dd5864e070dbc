"""The leases that fence the work of their block, as `_turns.grants` finds it (docs/using/leases.md)."""

from __future__ import annotations

import os
import sys
import threading
from collections.abc import Callable, Iterable

from libdqlitepy import errors
from libdqlitepy._driver.blocking import BlockingConnection
from libdqlitepy._driver.procedures import Steps, complete, procedure
from libdqlitepy._driver.session import Session
from libdqlitepy._leases.candidate import Candidate, LeaseStatus, Wait
from libdqlitepy._turns.grants import Grant, PoolName, caller, grants, join, leave


class BaseLease(Candidate):
    """What the leases of both drivers share. With a session's handle in place of a connection, a lease fences only `pools`."""

    def __init__(
        self,
        connection: Session | int,
        name: str,
        seconds: float,
        holder: str | None,
        timeout: float | None,
        *,
        pools: Iterable[PoolName] = (),
    ) -> None:
        super().__init__(name, seconds, holder, timeout)
        self._owner = None if isinstance(connection, int) else connection
        self._pools = [self._owner._pool] if self._owner and self._owner._pool else list(pools)
        self._grant: Grant | None = None
        self._user: object = None  # the task or thread that waits for the lease, has it, or is in its block
        self._user_lock, self._is_in_block = threading.RLock(), False
        self._open(connection if isinstance(connection, int) else connection._open())

    def _claim(self) -> None:
        """Checks that the connection can be fenced, and keeps others from this object: they would share its one grant."""
        if self._owner:
            self._owner._check_fence_may_change()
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
        if self._owner:
            self._owner._open()
        return super()._attempt(wait)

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

    @procedure
    def _on_connection(self, steps: Callable[[Session], Steps[None]]) -> Steps[None]:
        @procedure
        def unless_lent(owner: Session) -> Steps[None]:
            if self._has_connection():
                yield from steps(owner)

        if self._owner and self._has_connection():
            yield from self._owner._turn(unless_lent, self._owner)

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
            if is_held := self._wait_for_grant(wait):
                self._begin_grant()
                if self._owner:
                    self._owner._locked(complete, (self._owner._set_lease, self))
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
            complete(self._on_connection, Session._remove_fence)
        finally:
            try:
                self._give_up()
            finally:
                self._forget_grant(user)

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
                complete(self._on_connection, Session._commit)
                has_failed = False
        finally:
            self._release(self._end_block(has_failed=has_failed))
