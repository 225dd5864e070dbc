"""Identifies the thread, task or generator that is calling the driver."""

from __future__ import annotations

import sys
import threading
import weakref
from types import FrameType
from typing import Any

Caller = weakref.ref[Any]
"""Does not keep its task or thread alive. A later one would get the same id()."""

_GENERATOR_FLAGS = 0x20 | 0x200  # CO_GENERATOR and CO_ASYNC_GENERATOR of `inspect`, which is slow to import
_WRAPPERS = ("__enter__", "__exit__", "__aenter__", "__aexit__", "<genexpr>")


def running_task() -> Any:
    asyncio = sys.modules.get("asyncio")
    # Another thread may be in the middle of importing it.
    return (asyncio and hasattr(asyncio, "current_task") and asyncio._get_running_loop() and asyncio.current_task()) or None


def task() -> Caller | None:
    return weakref.ref(running) if (running := running_task()) else None


def task_or_thread() -> Caller:
    """A task that is only one `execute`, as those of `gather` and `wait_for` are, counts as the task that has made the call."""
    if not (running := running_task()):
        return weakref.ref(threading.current_thread())
    maker = getattr(running.get_coro(), "_made_by", None)
    return weakref.ref((maker and maker()) or running)


def forget_ended(records: dict[Caller, Any]) -> None:
    for caller in records.copy():
        if caller() is None:
            records.pop(caller, None)


def _is_wrapper(frame: FrameType) -> bool:
    return frame.f_code.co_name in _WRAPPERS or frame.f_globals.get("__name__") == "contextlib"


def generator_of(frame: FrameType | None, *, iterated: bool = False) -> int:
    """Identifies the generator for which a frame enters or leaves a block, even through an ExitStack. Otherwise 0.

    Anybody may finish or collect a generator, even inside another block. `iterated` skips those that are context managers.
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
    """Nobody sees this exception. The generator's caller continues, and has run inside the generator's blocks so far."""
    return sys.exc_info()[0] is GeneratorExit
