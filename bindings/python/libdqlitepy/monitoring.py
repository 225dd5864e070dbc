"""What the library has to say, for Python's logging, and its figures."""

from __future__ import annotations

import atexit
import ctypes
import logging
import os
from ctypes import byref, c_char_p, c_int, c_void_p
from typing import Any

from libdqlitepy._library import check, lib, taken

_LEVELS = {1: logging.DEBUG, 2: logging.INFO, 3: logging.WARNING, 4: logging.ERROR}
_Callback = ctypes.CFUNCTYPE(None, c_void_p, c_int, c_char_p)
_callback: Any = _Callback()  # has to live as long as the library may call it
_still_running: list[Any] = []  # removed callbacks whose last call had not returned
_REMOVAL_WAIT_MS = 2000


def log_to(logger: logging.Logger | None) -> None:
    """Gives the library's messages to a logger, such as that a member is behind; None, the default, drops them."""
    global _callback  # noqa: PLW0603 (the library has one, too)

    def receive(_data: int | None, level: int, message: bytes) -> None:
        if logger:
            logger.log(_LEVELS[level], "%s", message.decode("utf-8", "replace"))

    callback = _Callback(receive) if logger else _Callback()
    if logger or not hasattr(lib, "dqlitepy_remove_log_callback"):
        check(lib.dqlitepy_set_log_callback(callback, None))
    elif lib.dqlitepy_remove_log_callback(_REMOVAL_WAIT_MS):  # a handler may be waiting for a lock of this thread
        _still_running.append(_callback)
    _callback = callback


def _keep_logging() -> None:
    """Sets the callback again in a forked child, where the library begins without one."""
    if _callback:
        lib.dqlitepy_set_log_callback(_callback, None)


os.register_at_fork(after_in_child=_keep_logging)

# No message may come while the interpreter ends.
atexit.register(lib.dqlitepy_set_log_callback, _Callback(), None)


def metrics() -> str:
    """The figures of this process and its nodes in Prometheus' text format (docs/operating/metrics.md)."""
    out = c_void_p()
    check(lib.dqlitepy_metrics(1, byref(out)))
    return taken(out.value) or ""
