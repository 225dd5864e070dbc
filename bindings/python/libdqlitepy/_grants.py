"""Tells the work of a lease's block from all other work, also after the block has ended.

A context variable lists the grants under which the running code began. Tasks inherit it. The end of a block removes its grant
only from the block's own context, so the block's tasks keep the grant, and the code after the block does not. A thread may
be a service that only happened to start in the block, so it has a weaker `Tie`.
"""

from __future__ import annotations

import os
import sys
import threading
import weakref
from collections.abc import Callable, Iterable
from contextvars import ContextVar
from enum import IntEnum
from functools import cache, partial, wraps
from typing import Any, Protocol

from libdqlitepy import errors
from libdqlitepy._library import Handle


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
            "nothing. Wait for such work inside the lease's block, or start it outside",
        )


class AnyLease(Protocol):
    """The parts of a lease that its connection uses."""

    _grant: Grant | None
    _handle: Handle

    @property
    def _owner(self) -> object: ...


Ties = tuple[tuple[Grant, Tie], ...]
ties: ContextVar[Ties] = ContextVar("libdqlitepy_grants", default=())

# The threads of these modules serve every user of their pool, whoever has started them.
_POOL_MODULES = ("multiprocessing.pool", "concurrent.futures.process")


def grants() -> list[Grant]:
    """Returns the grants that fence the running code."""
    return [grant for grant, tie in ties.get() if grant.binds(tie)]


def caller() -> object:
    """Returns the running task, or else the thread."""
    asyncio = sys.modules.get("asyncio")
    return (asyncio and asyncio._get_running_loop() and asyncio.current_task()) or threading.current_thread()


def join(grant: Grant) -> None:
    """Makes the running code part of the grant's work, in place of an earlier grant of the same lease."""
    _follow_threads()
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
    """Passes grants on to new threads and to the work of executors, which inherit no context and offer no hook.

    Watching the threads would not do: one thread of an executor runs work from inside a block, and then work from after it.
    Outside a block the wrappers only forward, and no other context variable is passed on.
    """
    from concurrent.futures import Future, ThreadPoolExecutor  # noqa: PLC0415 (programs without leases need not load it)

    start, add_done_callback = threading.Thread.start, Future.add_done_callback
    submit: Callable[..., Any] = ThreadPoolExecutor.submit

    @wraps(start)
    def start_under_grants(thread: threading.Thread) -> None:
        if inherited := ties.get():
            module = getattr(getattr(thread, "_target", None) or thread, "__module__", None)
            strongest = Tie.UNTIL_END if module in _POOL_MODULES else Tie.UNTIL_ORDERLY_END
            inherited = tuple((grant, min(tie, strongest)) for grant, tie in inherited)
            vars(thread)["run"] = partial(_run_thread, thread, inherited, thread.run)
        start(thread)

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

    threading.Thread.start = start_under_grants  # type: ignore[method-assign, assignment]
    ThreadPoolExecutor.submit = submit_under_grants  # type: ignore[method-assign, assignment]
    Future.add_done_callback = add_callback_under_grants  # type: ignore[method-assign, assignment]


def _run_thread(thread: threading.Thread, inherited: Ties, run: Callable[[], None]) -> None:
    vars(thread).pop("run", None)  # a reference cycle
    _run_under(inherited, run)
