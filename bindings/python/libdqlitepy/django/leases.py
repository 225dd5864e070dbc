"""A lease that fences the connections of Django (docs/using/leases.md)."""

# Django has no type annotations.
# mypy: disable-error-code="import-untyped, import-not-found, misc"

from __future__ import annotations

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
from libdqlitepy._leases.candidate import Wait
from libdqlitepy._leases.lease import Lease
from libdqlitepy._library import lib
from libdqlitepy._turns.grants import Grant, PoolName, caller, grants

__all__ = ["LeaseLostError", "lease"]

_pools: dict[str, PoolName] = {}


class LeaseLostError(OperationalError, errors.LeaseLostError):
    """A fence has refused a commit. Handlers for Django's errors and for libdqlitepy.LeaseLostError both catch it."""

    code = errors.LEASE_LOST


def grants_of(alias: str) -> frozenset[Grant]:
    """Returns the grants that fence the caller's work on a database."""
    return frozenset(grant for grant in grants() if _pools.get(alias) in grant.targets)


class _Lease(Lease):
    """Adds the text of the fence to each grant."""

    _fence = ""

    def _ask(self, wait_ms: int) -> int:
        number = super()._ask(wait_ms)
        status = self._status() if number else None
        if not status or not status.fence:
            return 0
        self._fence = status.fence
        return number

    def _begin_grant(self) -> Grant:
        grant = super()._begin_grant()
        grant.fence = self._fence
        return grant


@contextmanager
def lease(
    name: str,
    *,
    seconds: float = 10,
    holder: str | None = None,
    timeout: float | None = None,
    using: str | Sequence[str] | None = None,
) -> Iterator[Lease]:
    """Holds a lease in `with` or as a decorator, and fences each connection that the block or its tasks and threads use.

    `using` names the aliases to fence, which belong to one cluster; default: all that have this backend. The other arguments
    are those of libdqlitepy.Connection.hold_lease. Blocks of different leases can be nested. A block has SQLite connections
    of its own, so it cannot use earlier cursors or temporary tables. With `timeout=0` the call still waits for its node and a
    leader, as any connection does. Since 0.6.0.
    """
    wait, databases = Wait(timeout), async_unsafe(_databases)(using)
    if any(database.has_transaction() for database in databases):
        raise TransactionManagementError("a lease cannot be acquired inside a transaction: put atomic() inside its block")
    if any(grant.name == name and grant.caller is caller() and not grant.has_ended for grant in grants_of(databases[0].alias)):
        raise errors.ProgrammingError(f"this block has the lease {name!r} already")
    pools = [_pools.setdefault(database.alias, PoolName()) for database in databases]
    parameters = databases[0].get_connection_params()

    def create() -> Lease:
        with closing(sqlite3.connect(**parameters)) as connection:
            session = _open_session(connection)
        try:
            return _Lease(session, name, seconds, holder, timeout, pools=pools)
        finally:
            lib.dqlitepy_session_close(session)

    with ExitStack() as stack:
        with databases[0].wrap_database_errors:
            # A job that tries once may have to start its node first, which can take long on every run.
            candidate = wait.connect(create) if wait.timeout else create()
        for database in databases:
            stack.callback(database.follow_grants)
        held = stack.push(candidate._enter(wait))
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
        raise errors.NotSupportedError("Django's leases need the extension of libdqlitepy 0.6 or later")
    code, _, result = answer[0].partition(" ")
    if int(code):
        raise errors.from_code(int(code), 0, result)
    return int(result)
