"""Loads the library as an extension of the SQLite behind Python's sqlite3 module."""

from __future__ import annotations

import ctypes
from contextlib import closing

from libdqlitepy import _library

ENTRY_POINT = "sqlite3_dqlitepy_init"


def register_vfs() -> None:
    """Lets the standard sqlite3 module open replicated databases (docs/using/extension.md). Further calls do nothing.

    Call it before sqlite3.connect. It raises sqlite3.NotSupportedError if this Python's SQLite cannot load extensions.
    From then on the library's warnings go to stderr, unless the program calls log_to.
    """
    # Imported here, because the driver also works in a Python that was built without the module.
    import _sqlite3  # noqa: PLC0415
    import sqlite3  # noqa: PLC0415

    if sqlite3.sqlite_version_info < (3, 37):
        raise sqlite3.NotSupportedError(f"dqlitepy needs SQLite 3.37 or later, and this Python has {sqlite3.sqlite_version}")
    _library.check(_library.lib.dqlitepy_print_warnings(0))
    if hasattr(sqlite3.Connection, "load_extension"):
        with closing(sqlite3.connect(":memory:")) as loader:
            loader.enable_load_extension(True)
            loader.execute("SELECT load_extension(?, ?)", (_library.lib._name, ENTRY_POINT))
        return
    # Many builds of Python lack load_extension, although their SQLite has it. The module's handle finds SQLite's functions.
    host = ctypes.CDLL(getattr(_sqlite3, "__file__", None))
    if not hasattr(host, "sqlite3_auto_extension"):
        raise sqlite3.NotSupportedError("this Python's sqlite3 has no load_extension, and hides its SQLite: use another build")
    entry_point = _library.lib[ENTRY_POINT]
    host.sqlite3_auto_extension(entry_point)
    try:
        sqlite3.connect(":memory:").close()
    finally:
        host.sqlite3_cancel_auto_extension(entry_point)
