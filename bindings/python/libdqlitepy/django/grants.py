"""Infers which work belongs to the block of a lease, also after its end.

Django chooses its connections itself, so it needs this inference, which can err (docs/reference/python-rules.md).

A context variable lists the grants under which the running code began. Tasks inherit it. The end of a block removes its grant
only from the block's own context, so the block's tasks keep the grant, and the code after the block does not. A thread may
be a service that only happened to start in the block, so it has a weaker `Tie`.
"""

from __future__ import annotations

import os
import threading
from collections.abc import Callable, Iterable
from contextvars import ContextVar
from enum import IntEnum
from functools import cache, partial, wraps
from types import MethodType
from typing import Any

from libdqlitepy._turns.callers import running_task

OUTSIDE_THE_BLOCK = "start or schedule it with contextvars.Context().run(...)"


class Tie(IntEnum):
    """How long work stays under a grant. Work passes on no stronger tie than its own."""

    UNTIL_END = 1
    UNTIL_ORDERLY_END = 2
    FOREVER = 3


class Grant:
    """One acquisition of a lease."""

    def __init__(self, name: str, fence: str, aliases: Iterable[str]) -> None:
        self.name, self.fence = name, fence
        self.aliases = set(aliases)
        """The databases on which the grant's work is fenced."""
        self.caller, self.is_released, self._process = caller(), False, os.getpid()
        self.has_ended_orderly = False  # without an exception or a loss

    @property
    def has_ended(self) -> bool:
        return self.is_released or self._process != os.getpid()

    def binds(self, tie: Tie) -> bool:
        if tie is Tie.UNTIL_END:
            return not self.has_ended
        return tie is Tie.FOREVER or not self.has_ended_orderly


Ties = tuple[tuple[Grant, Tie], ...]
ties: ContextVar[Ties] = ContextVar("libdqlitepy_grants", default=())

# The threads of these modules serve every user of their pool, whoever has started them.
_POOL_MODULES = ("multiprocessing.pool", "concurrent.futures.process")


def grants() -> list[Grant]:
    """Returns the grants that fence the running code."""
    return [grant for grant, tie in ties.get() if grant.binds(tie)]


def grants_of(alias: str) -> frozenset[Grant]:
    """Returns the grants that fence the running code's work on a database."""
    return frozenset(grant for grant in grants() if alias in grant.aliases)


def caller() -> object:
    """Returns the running task, or else the thread."""
    return running_task() or threading.current_thread()


def join(grant: Grant) -> None:
    """Makes the running code part of the grant's work, in place of an earlier grant of the same lease."""
    _follow_threads()
    _follow_executors()
    leave(lambda other: not other.aliases or (other.name == grant.name and other.has_ended))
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
    """Passes grants on to new threads by wrapping Thread.start. The wrapper also weakens the ties of an inherited context."""
    start = threading.Thread.start

    @wraps(start)
    def start_under_grants(thread: threading.Thread) -> None:
        if inherited := ties.get():
            module = getattr(getattr(thread, "_target", None) or thread, "__module__", None)
            strongest = Tie.UNTIL_END if module in _POOL_MODULES else Tie.UNTIL_ORDERLY_END
            inherited = tuple((grant, min(tie, strongest)) for grant, tie in inherited)
            # `run` stays a method, because other wrappers, such as Sentry's, call its function with the thread.
            vars(thread)["run"] = MethodType(partial(_run_thread, inherited, thread.run), thread)
        start(thread)

    threading.Thread.start = start_under_grants  # type: ignore[method-assign, assignment]


@cache
def _follow_executors() -> None:
    """Passes grants on to each call, because one thread of an executor runs work from inside a block and from after it."""
    try:
        from concurrent.futures import Future, ThreadPoolExecutor  # noqa: PLC0415 (this import fails in an atexit function)
    except RuntimeError:  # the main thread has ended, so the program cannot import executors either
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
    vars(thread).pop("run", None)  # breaks a reference cycle
    _run_under(inherited, run)
