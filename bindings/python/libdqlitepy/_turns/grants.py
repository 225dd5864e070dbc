"""Infers which work belongs to the block of `connection.lease`, `lease(engine)` or Django's `lease`, also after its end.

Only these released forms need the inference, which can err (docs/using/leases.md). `hold_lease` does without it.

A context variable lists the grants under which the running code began. Tasks inherit it. The end of a block removes its grant
only from the block's own context, so the block's tasks keep the grant, and the code after the block does not. A thread may
be a service that only happened to start in the block, so it has a weaker `Tie`.

A connection keeps the fence that `acquire` or `set_lease` has given it. Any other connection of a pool takes the fence of its
caller's grant. The leader cannot refuse work whose fence has left the session, so this module does.
"""

from __future__ import annotations

import os
import threading
import weakref
from collections.abc import Callable, Iterable
from contextvars import ContextVar
from enum import IntEnum
from functools import cache, partial, wraps
from types import MethodType
from typing import Any, Protocol

from libdqlitepy import errors
from libdqlitepy._library import Handle, check, lib
from libdqlitepy._turns.callers import running_task

OUTSIDE_THE_BLOCK = "start or schedule it with contextvars.Context().run(...)"


class PoolName:
    """Stands for all connections of an engine of SQLAlchemy, or of an alias of Django."""


class Tie(IntEnum):
    """How long work stays under a grant. Work passes on no stronger tie than its own."""

    UNTIL_END = 1
    UNTIL_ORDERLY_END = 2
    FOREVER = 3


class Grant:
    """One acquisition of a lease. It keeps neither the lease nor a connection alive."""

    def __init__(self, name: str, handle: Handle, number: int, targets: Iterable[object]) -> None:
        self.name, self.handle, self.number = name, handle.value, number
        self._kept_handle = weakref.ref(handle)  # ends with a lease that the program drops
        self.targets = weakref.WeakSet(targets)
        """The connections and pools on which the grant's work is fenced."""
        self.fence = ""  # for connections of the extension
        self.caller, self.is_released, self._process = caller(), False, os.getpid()
        self.has_ended_orderly = False  # without an exception or a loss
        self.binds_forks = True

    @property
    def has_ended(self) -> bool:
        return self.is_released or self._kept_handle() is None or self._process != os.getpid()

    def binds(self, tie: Tie) -> bool:
        if not self.binds_forks and self._process != os.getpid():
            return False
        if tie is Tie.UNTIL_END:
            return not self.has_ended
        return tie is Tie.FOREVER or not self.has_ended_orderly

    def refusal(self) -> errors.Error:
        return errors.from_code(
            errors.LEASE_LOST,
            0,
            f"this task or thread began under the lease {self.name!r}, which this process no longer has; the call changed "
            "nothing. Wait for such work inside the lease's block. If the work has nothing to do with the lease, "
            f"{OUTSIDE_THE_BLOCK}, or take the lease with hold_lease, which fences only held.engine and held.connect() "
            "(docs/using/leases.md)",
        )


class AnyLease(Protocol):
    """The parts of a lease that its connection uses."""

    _grant: Grant | None
    _handle: Handle

    @property
    def _owner(self) -> object: ...


class AnyConnection(Protocol):
    """The parts of a connection that decide about its fence."""

    _lease: AnyLease | None
    _fence: Grant | None
    _pool: PoolName | None
    _is_lent: bool
    _handed_out_by: str

    @property
    def _in_transaction(self) -> bool: ...

    def _open(self) -> int: ...

    def _check_fence_may_change(self) -> None: ...


Ties = tuple[tuple[Grant, Tie], ...]
ties: ContextVar[Ties] = ContextVar("libdqlitepy_grants", default=())

# The threads of these modules serve every user of their pool, whoever has started them.
_POOL_MODULES = ("multiprocessing.pool", "concurrent.futures.process")


def grants() -> list[Grant]:
    """Returns the grants that fence the running code."""
    return [grant for grant, tie in ties.get() if grant.binds(tie)]


def caller() -> object:
    """Returns the running task, or else the thread."""
    return running_task() or threading.current_thread()


def join(grant: Grant) -> None:
    """Makes the running code part of the grant's work, in place of an earlier grant of the same lease."""
    _follow_threads()
    _follow_executors()
    leave(lambda other: other is grant or not other.targets or (other.name == grant.name and other.has_ended))
    ties.set((*ties.get(), (grant, Tie.FOREVER)))


def leave(is_left: Callable[[Grant], bool]) -> None:
    ties.set(tuple((grant, tie) for grant, tie in ties.get() if not is_left(grant)))


def _run_under(inherited: Ties, function: Callable[..., Any], /, *arguments: Any, **options: Any) -> Any:
    token = ties.set(inherited)
    try:
        return function(*arguments, **options)
    finally:
        ties.reset(token)


@cache
def _follow_threads() -> None:
    """Passes grants on to new threads, which offer no hook. That also weakens the ties of an inherited context."""
    start = threading.Thread.start

    @wraps(start)
    def start_under_grants(thread: threading.Thread) -> None:
        if inherited := ties.get():
            module = getattr(getattr(thread, "_target", None) or thread, "__module__", None)
            strongest = Tie.UNTIL_END if module in _POOL_MODULES else Tie.UNTIL_ORDERLY_END
            inherited = tuple((grant, min(tie, strongest)) for grant, tie in inherited)
            # It stays a method, because other wrappers, such as Sentry's, call its function with the thread.
            vars(thread)["run"] = MethodType(partial(_run_thread, inherited, thread.run), thread)
        start(thread)

    threading.Thread.start = start_under_grants  # type: ignore[method-assign, assignment]


@cache
def _follow_executors() -> None:
    """Passes grants on to each call, because one thread of an executor runs work from inside a block and from after it."""
    try:
        from concurrent.futures import Future, ThreadPoolExecutor  # noqa: PLC0415 (programs without leases need not load it)
    except RuntimeError:  # the main thread has ended, so the program cannot load it either
        return
    add_done_callback = Future.add_done_callback
    submit: Callable[..., Any] = ThreadPoolExecutor.submit

    @wraps(submit)
    def submit_under_grants(executor: ThreadPoolExecutor, function: Any, /, *arguments: Any, **options: Any) -> Any:
        # Work for another interpreter is pickled, and shares no connection.
        if not (inherited := ties.get()) or type(executor).__name__ == "InterpreterPoolExecutor":
            return submit(executor, function, *arguments, **options)
        # A thread that this call starts belongs to the executor, and not to the block.
        return _run_under((), submit, executor, partial(_run_under, inherited, function), *arguments, **options)

    @wraps(add_done_callback)
    def add_callback_under_grants(future: Future[Any], fn: Any) -> None:
        add_done_callback(future, partial(_run_under, ties.get(), fn) if ties.get() else fn)

    ThreadPoolExecutor.submit = submit_under_grants  # type: ignore[method-assign, assignment]
    Future.add_done_callback = add_callback_under_grants  # type: ignore[method-assign, assignment]


def _run_thread(inherited: Ties, run: Callable[[], None], thread: threading.Thread) -> None:
    vars(thread).pop("run", None)  # a reference cycle
    _run_under(inherited, run)


# -- the fence that a session needs for its caller

_UNKNOWN = Grant("", Handle(), 0, ())


def _covers(grant: Grant, connection: AnyConnection) -> bool:
    return connection in grant.targets or (connection._pool is not None and connection._pool in grant.targets)


def _outlived(connection: AnyConnection) -> Grant | None:
    """Returns an ended grant of the caller that the session's fence does not enforce."""
    for grant in grants():
        if grant is not connection._fence and grant.has_ended and _covers(grant, connection):
            return grant
    return None


def refuse_late_work(connection: AnyConnection) -> None:
    if grant := _outlived(connection):
        raise grant.refusal()


def may_roll_back(connection: AnyConnection) -> bool:
    """Late work cannot begin a transaction, so the one on a shared connection belongs to the code after the block."""
    return connection._pool is not None or not _outlived(connection)


def needed_fence(connection: AnyConnection, *, only_reads: bool) -> Grant | None:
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
        # The leader would refuse the commit under an ended fence too, but could not name the ways out.
        if not only_reads and (present not in ended or not connection._in_transaction):
            raise ended[0].refusal()
        return present
    needed = own[-1] if own else None
    if needed is present or not connection._in_transaction:
        return needed
    if needed and present not in own and not only_reads:
        raise errors.ProgrammingError(
            f"the transaction began outside the block of the lease {needed.name!r}, which cannot fence it: commit or roll "
            "back first"
        )
    return present


def switch_fence(connection: AnyConnection, grant: Grant | None) -> None:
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


def set_lease(connection: AnyConnection, lease: AnyLease | None) -> None:
    """Gives an idle session a fence that stays, whoever uses it."""
    connection._check_fence_may_change()
    follows_caller = connection._lease is None or connection._is_lent
    if connection._fence and follows_caller and not connection._in_transaction:
        switch_fence(connection, None)
    grant = lease._grant if lease else None
    check(lib.dqlitepy_session_set_lease(connection._open(), lease._handle if lease else 0))
    connection._lease, connection._fence, connection._is_lent = lease, grant, False
    if grant:
        grant.targets.add(connection)


def leave_ended_grants(connection: AnyConnection) -> None:
    """For a caller that has chosen the connection's fence itself."""
    leave(lambda grant: grant.has_ended and _covers(grant, connection))


def check_out(connection: AnyConnection, pool: PoolName) -> None:
    """Notes that a pool gives the connection to the caller, who may have nothing to do with a lease that it has acquired."""
    if connection._handed_out_by:
        return
    connection._pool = pool
    if (lease := connection._lease) and lease._owner is connection and (grant := lease._grant):
        connection._is_lent = grant.caller is not caller()
