"""Hides a context variable from new threads, which inherit their starter's context on free-threaded Python.

`threading` keeps this module alive at exit, so it must not refer to `typing` (see closer.py).
"""

from __future__ import annotations

import threading
from contextvars import ContextVar, copy_context
from functools import cache, wraps

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any


@cache
def empty_in_new_threads(mapping: ContextVar[Any]) -> None:
    """Wraps Thread.start, because threads offer no hook. A thread that is given a `context` explicitly keeps that context."""
    start = threading.Thread.start

    @wraps(start)
    def start_without(thread: threading.Thread) -> None:
        context = copy_context()
        context.run(mapping.set, {})
        context.run(start, thread)

    threading.Thread.start = start_without  # type: ignore[method-assign, assignment]
