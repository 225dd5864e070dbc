"""Decides which fence a session needs for the task or thread that is about to use it.

A connection keeps the fence that `acquire` or `set_lease` has given it. Any other connection of a pool takes the fence of its
caller's grant. The leader cannot refuse work whose fence has left the session, so this module does.
"""

from __future__ import annotations

from libdqlitepy import errors
from libdqlitepy._base import BaseConnection
from libdqlitepy._grants import AnyLease, Grant, PoolName, caller, grants, leave
from libdqlitepy._library import Handle, check, lib

_UNKNOWN = Grant("", Handle(), 0, ())


def _covers(grant: Grant, connection: BaseConnection) -> bool:
    return connection in grant.targets or (connection._pool is not None and connection._pool in grant.targets)


def _outlived(connection: BaseConnection) -> Grant | None:
    """Returns an ended grant of the caller that the session's fence does not enforce."""
    for grant in grants():
        if grant is not connection._fence and grant.has_ended and _covers(grant, connection):
            return grant
    return None


def refuse_late_work(connection: BaseConnection) -> None:
    if grant := _outlived(connection):
        raise grant.refusal()


def may_roll_back(connection: BaseConnection) -> bool:
    """Late work cannot begin a transaction, so the one on a shared connection belongs to the code after the block."""
    return connection._pool is not None or not _outlived(connection)


def needed_fence(connection: BaseConnection, *, only_reads: bool) -> Grant | None:
    """Returns the grant that has to fence the next statement. Raises if no fence can."""
    if not only_reads:
        refuse_late_work(connection)
    present = connection._fence
    if connection._pool is None:
        return present
    own = [grant for grant in grants() if _covers(grant, connection)]
    if (lease := connection._lease) and not connection._is_lent:
        if lease._owner is not connection or not (acquired := lease._grant):
            return present
        own.append(acquired)  # a borrower may have changed the fence
    if ended := [grant for grant in own if grant.has_ended]:
        if present not in ended and not only_reads:  # it has ended during this call
            raise ended[0].refusal()
        return present
    needed = own[-1] if own else None
    if needed is present or not connection.in_transaction:
        return needed
    if needed and present not in own and not only_reads:
        raise errors.ProgrammingError(
            f"the transaction began outside the block of the lease {needed.name!r}, which cannot fence it: commit or roll "
            "back first"
        )
    return present


def switch_fence(connection: BaseConnection, grant: Grant | None) -> None:
    """Changes the fence of an idle session in a pool. The grant may end meanwhile, so ask `needed_fence` again."""
    # If an exception interrupts the change, the next statement repeats it.
    connection._fence = _UNKNOWN
    check(lib.dqlitepy_session_set_lease(connection._open(), 0))
    if grant:
        code = lib.dqlitepy_session_set_lease(connection._open(), grant.handle)
        if grant.has_ended:  # the handle has no grant now, or the next one
            return
        check(code)
    connection._fence = grant


def set_lease(connection: BaseConnection, lease: AnyLease | None) -> None:
    """Gives an idle session a fence that stays, whoever uses it."""
    follows_caller = connection._lease is None or connection._is_lent
    if connection._fence and follows_caller and not connection.in_transaction:
        switch_fence(connection, None)
    grant = lease._grant if lease else None
    check(lib.dqlitepy_session_set_lease(connection._open(), lease._handle if lease else 0))
    connection._lease, connection._fence, connection._is_lent = lease, grant, False
    if grant:
        grant.targets.add(connection)


def leave_ended_grants(connection: BaseConnection) -> None:
    """For a caller that has chosen the connection's fence itself."""
    leave(lambda grant: grant.has_ended and _covers(grant, connection))


def check_out(connection: BaseConnection, pool: PoolName) -> None:
    """Notes that a pool gives the connection to the caller, who may have nothing to do with a lease that it has acquired."""
    connection._pool = pool
    if (lease := connection._lease) and lease._owner is connection and (grant := lease._grant):
        connection._is_lent = grant.caller is not caller()
