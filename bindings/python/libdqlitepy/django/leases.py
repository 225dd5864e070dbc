"""A lease that fences the connections of Django (docs/using/leases.md)."""

# Django has no type annotations.
# mypy: disable-error-code="import-untyped, import-not-found, misc"

from __future__ import annotations

import os
import sqlite3
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager
from ctypes import c_void_p, cast
from typing import Any

from django.core.exceptions import ImproperlyConfigured
from django.db import DEFAULT_DB_ALIAS, OperationalError, connections
from django.db.transaction import TransactionManagementError
from django.utils.asyncio import async_unsafe

from libdqlitepy import errors
from libdqlitepy._leases.candidate import Candidate, LeaseStatus, Wait
from libdqlitepy._library import lib
from libdqlitepy.django.grants import Grant, caller, grants, grants_of, join, leave

__all__ = ["LeaseLostError", "lease"]


class LeaseLostError(OperationalError, errors.LeaseLostError):
    """A fence has refused a commit. Handlers for Django's errors and for libdqlitepy.LeaseLostError both catch it."""

    code = errors.LEASE_LOST


class _Lease(Candidate):
    """What lease() gives to its block."""

    _fence = ""

    def status(self) -> LeaseStatus | None:
        """Asks the leader who has the lease; None if it is free."""
        return self._status()

    def _ask(self, wait_ms: int) -> int:
        number = super()._ask(wait_ms)
        status = self._status() if number else None
        if not status or not status.fence:
            return 0
        self._fence = status.fence
        return number

    @contextmanager
    def _held(self, wait: Wait, aliases: list[str]) -> Iterator[None]:
        try:
            if not self._wait_for_grant(wait):
                raise self._taken()
            grant, has_failed = Grant(self.name, self._fence, aliases), True
            try:
                join(grant)
                yield
                # A framework may run a generator's steps in copies of a context. Then no connection has seen the grant.
                if not grant.has_ended and grant not in grants():
                    raise errors.ProgrammingError(
                        f"the block of the lease {self.name!r} began in another context, so its work was not fenced: put the "
                        "with statement into the function that does the work"
                    )
                has_failed = False
            finally:
                self._end_grant(grant, has_failed=has_failed)
        finally:
            if self._process == os.getpid():
                self._give_up()

    def _end_grant(self, grant: Grant, *, has_failed: bool) -> None:
        """Ends the grant. Work that still runs under it is then late, except for the code that has acquired the lease."""
        if not grant.has_ended and self.remaining:
            if grant.caller is caller():
                grant.has_ended_orderly = not has_failed
            else:
                grant.aliases.clear()  # the context that began the block is out of reach, and has to continue
        grant.is_released = True
        leave(lambda other: other is grant)


@contextmanager
def lease(
    name: str,
    *,
    seconds: float = 10,
    holder: str | None = None,
    timeout: float | None = None,
    using: str | Sequence[str] | None = None,
) -> Iterator[_Lease]:
    """Holds a lease in `with` or as a decorator, and fences each connection that the block or its tasks and threads use.

    `using` names the aliases to fence, which belong to one cluster; default: all that have this backend. The other arguments
    are those of libdqlitepy.Connection.hold_lease. Blocks of different leases can be nested. A block has SQLite connections
    of its own, so it cannot use earlier cursors or temporary tables. With `timeout=0` the call still waits for its node and a
    leader, as any connection does. The block gets an object with `number`, `remaining` and `status()`.
    """
    wait, databases = Wait(timeout), async_unsafe(_databases)(using)
    if any(database.has_transaction() for database in databases):
        raise TransactionManagementError("a lease cannot be acquired inside a transaction: put atomic() inside its block")
    if any(grant.name == name and grant.caller is caller() and not grant.has_ended for grant in grants_of(databases[0].alias)):
        raise errors.ProgrammingError(f"this block has the lease {name!r} already")
    parameters = databases[0].get_connection_params()

    def create() -> _Lease:
        candidate = _Lease(name, seconds, holder, timeout)
        with closing(sqlite3.connect(**parameters)) as connection:
            session = _open_session(connection)
        try:
            candidate._open(session)
        finally:
            lib.dqlitepy_session_close(session)
        return candidate

    with ExitStack() as stack:
        with databases[0].wrap_database_errors:
            # A job that tries once may have to start its node first, which can take long on every run.
            held = wait.connect(create) if wait.timeout else create()
        for database in databases:
            stack.callback(database.follow_grants)
        stack.enter_context(held._held(wait, [database.alias for database in databases]))
        for database in databases:
            database.follow_grants()  # at once, for code that uses `connection.connection`
        yield held


def _databases(using: str | Sequence[str] | None) -> list[Any]:
    def is_replicated(alias: str) -> bool:
        return hasattr(connections[alias], "follow_grants")

    if using is None:
        using = sorted(filter(is_replicated, connections), key=lambda alias: alias != DEFAULT_DB_ALIAS)
    aliases = [using] if isinstance(using, str) else using
    if not aliases or not all(map(is_replicated, aliases)):
        raise ImproperlyConfigured("a lease can only fence databases whose ENGINE is libdqlitepy.django")
    return [connections[alias] for alias in aliases]


def _open_session(connection: sqlite3.Connection) -> int:
    """Opens a session with the connection's node and certificate, which only the extension knows."""
    closer = cast(lib.dqlitepy_session_close, c_void_p).value  # tells this copy of the library from others
    answer = connection.execute(f"PRAGMA dqlitepy_session = '{closer}'").fetchone()
    if not answer:
        raise errors.NotSupportedError("a lease needs a replicated database, but this connection has a local file")
    code, _, result = answer[0].partition(" ")
    if int(code):
        raise errors.from_code(int(code), 0, result)
    return int(result)
