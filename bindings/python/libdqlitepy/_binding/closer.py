"""Gives handles back when their owners are freed.

Closers keep this module alive at the interpreter's exit. So it must not refer to `typing`, or to a module that does: the caches
there hold the program's classes and with them its globals, whose finalizers would then run too late or never.
"""

from __future__ import annotations

import ctypes
from functools import partial

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable
    from typing import Any

# Only CPython has it, and only CPython finalizes an object before those that refer to it.
_untrack: Callable[[object], object] = id
if hasattr(getattr(ctypes, "pythonapi", None), "PyObject_GC_UnTrack"):
    _untrack = ctypes.PYFUNCTYPE(None, ctypes.py_object)(("PyObject_GC_UnTrack", ctypes.pythonapi))


class Closer:
    """Calls a C function that gives a handle back: when it is called, or else when it is collected.

    The collection runs no Python code, in which Python would discard a KeyboardInterrupt. If an exception interrupts a call,
    the function may run twice. That is harmless, because handles are never reused.

    The cycle collector runs finalizers in any order, also at the interpreter's exit, and the program's own may still need the
    handle. So a closer hides from it, and ends only when its owner is freed. Its arguments must not refer to that owner.
    """

    __slots__ = ("__del__",)

    def __init__(self, function: Callable[..., Any], argument: object) -> None:
        self.__del__: Callable[[], int] = partial(function, argument)
        _untrack(self)

    def __call__(self) -> int:
        code = self.__del__()
        self.__del__ = int
        return code

    def disarm(self) -> None:
        self.__del__ = int  # returns 0
