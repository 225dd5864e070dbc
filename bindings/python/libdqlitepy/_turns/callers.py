"""Identifies the thread, task or generator that is calling the driver."""

from __future__ import annotations

import gc
import sys
import threading
import weakref
from collections.abc import Coroutine, Generator
from contextvars import Context, ContextVar
from types import FrameType
from typing import Any, TypeVar

T = TypeVar("T")
Caller = weakref.ref[Any]
"""A weak reference to a task, thread or flow. An id() would not do, because a later object can get the same one."""

_GENERATOR_FLAGS = 0x20 | 0x200  # CO_GENERATOR and CO_ASYNC_GENERATOR of `inspect`, which is slow to import
_WRAPPERS = ("__enter__", "__exit__", "__aenter__", "__aexit__", "<genexpr>")


def running_task() -> Any:
    asyncio = sys.modules.get("asyncio")
    # Another thread may be in the middle of importing asyncio.
    return (asyncio and hasattr(asyncio, "current_task") and asyncio._get_running_loop() and asyncio.current_task()) or None


def task() -> Caller | None:
    return weakref.ref(running) if (running := running_task()) else None


def context_of(task: Any) -> Context | None:
    get_context = getattr(task, "get_context", None)  # since Python 3.12
    candidates = [get_context()] if get_context else [getattr(task, "_context", None), *gc.get_referents(task)]
    return next(iter([it for it in candidates if type(it) is Context]), None)


class Flow:
    """What can own a transaction: a task, a thread, or a job with its own context, as under `to_thread` and FastAPI.

    Only contexts refer to a flow, so the flow disappears with its thread or job. The class has no methods, because the main
    thread's context would keep their module alive at exit (see closer.py).
    """

    task: Caller | None
    thread: int
    thread_lives: Caller  # since Python 3.14, the Thread object of an ended thread keeps its context
    context: Caller | None  # the context of the flow's task or job
    ref: Caller


_flow: ContextVar[Flow | None] = ContextVar("libdqlitepy_flow", default=None)
_of_thread = threading.local()


def flow(loop: Any = None) -> Caller:
    """Returns the caller's flow. A caller that knows the running `loop` passes it, because finding it may take a system call.

    A task that is only one call of the driver, as those of `gather` and `wait_for` are, counts as the flow that made the call.
    """
    known, asyncio = _flow.get(), sys.modules.get("asyncio")
    # As `running_task`, without the cost of a call.
    loop = loop or (asyncio and hasattr(asyncio, "current_task") and asyncio._get_running_loop())
    if not (running := asyncio and loop and asyncio.current_task(loop)):
        try:  # As `_is_entered`, also without a call. asgiref copies a job's variables to the next job.
            is_stale = known and known.context and not (type(job := known.context()) is Context and job.run(bool))
        except RuntimeError:
            is_stale = False
        if known and not is_stale and not known.task and known.thread == threading.get_ident() and known.thread_lives():
            return known.ref
    elif known and known.task and known.task() is running:
        return known.ref
    elif isinstance(call := running.get_coro(), OfMaker):
        return call.maker.ref
    context = context_of(running) if running else None
    # A notebook's cells are tasks that run one after another in the very same context.
    if context is None or not (known and known.context and known.context() is context and has_ended(known.ref)):
        # Only the token reveals the current context. That of a plain thread or a greenlet is not "entered".
        token = _flow.set(known := Flow())
        context = context if running else next(filter(_is_entered, gc.get_referents(token)), None)
    known.task, known.context = weakref.ref(running) if running else None, None if context is None else weakref.ref(context)
    hash(known.task)  # caches the hash, which a dead reference cannot compute. A call can outlast its task
    known.thread, known.ref = threading.get_ident(), weakref.ref(known)
    # At exit, `_of_thread` is collected before the finalizers of the program's globals run, which may still commit.
    is_main = known.thread == threading.main_thread().ident
    known.thread_lives = known.ref if is_main else weakref.ref(vars(_of_thread).setdefault("sign", Flow()))
    return known.ref


def _is_entered(context: object) -> bool:
    try:
        return type(context) is Context and context.run(bool)
    except RuntimeError:
        return True


def has_ended(flow: Caller | None) -> bool:
    if not (it := flow and flow()):
        return True
    if not it.task:
        return not it.thread_lives() or bool(it.context and not _is_entered(it.context()))  # a traceback keeps a job's context
    return not (running := it.task()) or running.done()


class OfMaker(Coroutine[Any, Any, T]):
    """A coroutine that belongs to its maker, even if `gather`, `wait_for` or `shield` runs it as a task."""

    def __init__(self, coroutine: Coroutine[Any, Any, T]) -> None:
        self._coroutine = coroutine
        self.maker: Flow = flow()()  # type: ignore[assignment]  # the context keeps it alive

    def send(self, value: Any) -> Any:
        return self._coroutine.send(value)

    def throw(self, *exception: Any) -> Any:
        return self._coroutine.throw(*exception)

    def close(self) -> None:
        self._coroutine.close()

    def __await__(self) -> Generator[Any, None, T]:
        return self._coroutine.__await__()


def task_or_thread() -> Caller:
    """Returns the caller's task, or else its thread. Unlike a flow, a thread outlasts its jobs."""
    own = flow()() if running_task() else None
    return (own and own.task) or weakref.ref(threading.current_thread())


def thread_of_task() -> Caller | None:
    return weakref.ref(threading.current_thread()) if running_task() else None


def living_threads() -> list[Caller]:
    return [weakref.ref(it) for it in threading.enumerate()]


def living_tasks() -> list[Caller]:
    """Lists the tasks of the caller's event loop. Other loops cannot be reached."""
    return [weakref.ref(it) for it in sys.modules["asyncio"].all_tasks()]


def forget_ended(records: dict[Caller, Any]) -> None:
    for caller in records.copy():
        if caller() is None:
            records.pop(caller, None)


def _is_wrapper(frame: FrameType) -> bool:
    return frame.f_code.co_name in _WRAPPERS or frame.f_globals.get("__name__") == "contextlib"


def generator_of(frame: FrameType | None, *, iterated: bool = False) -> int:
    """Identifies the generator for which a frame enters or leaves a block, even through an ExitStack. Otherwise 0.

    Anybody may finish or collect a generator, even inside another block. `iterated` skips generators that are context managers.
    """
    while frame:
        if not _is_wrapper(frame):
            if not frame.f_code.co_flags & _GENERATOR_FLAGS:
                break
            if not (iterated and frame.f_back and frame.f_back.f_code.co_name in ("__enter__", "__aenter__")):
                return id(frame)
        frame = frame.f_back
    return 0


def is_running(generator: int) -> bool:
    """Whether the present call comes from this generator, and not from the loop over it."""
    frame = sys._getframe().f_back
    while frame and id(frame) != generator:
        frame = frame.f_back
    return frame is not None


def is_closing_generator() -> bool:
    """Whether a GeneratorExit is being handled.

    The program never sees that exception. The generator's caller continues, and has run inside the generator's blocks so far.
    """
    return sys.exc_info()[0] is GeneratorExit
