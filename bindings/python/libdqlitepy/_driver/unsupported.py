"""Explains why connections lack some parts of sqlite3.Connection."""

from __future__ import annotations

from functools import partial
from typing import NoReturn, TypeVar

from libdqlitepy import errors

T = TypeVar("T")

_NO_CALLBACKS = "SQL runs on the leader, which cannot call Python. For native code, use Node(extensions=[...])"
USE_SQLITE3 = """libdqlitepy.sqlite3 opens the same database, with the keys of libdqlitepy.open (docs/using/python-drivers.md):
    from libdqlitepy import sqlite3
    db = sqlite3.connect("app.db", dir=..., address=...)"""
_NO_FILE = "the database is no file of this process; use dump() and load_file()"
_UNSUPPORTED = {
    **dict.fromkeys(("create_function", "create_aggregate", "create_window_function", "create_collation"), _NO_CALLBACKS),
    **dict.fromkeys(("set_authorizer", "set_progress_handler", "set_trace_callback"), _NO_CALLBACKS),
    **dict.fromkeys(("backup", "iterdump", "serialize", "deserialize"), _NO_FILE),
    **dict.fromkeys(("enable_load_extension", "load_extension"), "only a node's owner loads code: Node(extensions=[...])"),
    **dict.fromkeys(("getlimit", "setlimit", "getconfig", "setconfig"), "SQLite's settings are the leader's"),
    "blobopen": "values travel whole; read parts with substr()",
    "total_changes": "the count would restart with each new leader; use Cursor.rowcount",
}


class _UnsupportedAttributeError(errors.NotSupportedError, AttributeError):
    """Is an AttributeError too, so that hasattr() tells the truth."""


def explain_unsupported(connection_class: type[T]) -> type[T]:
    """Lets a class of connections say why it lacks parts of sqlite3.Connection. A __getattr__ would slow every access down."""

    def refuse(name: str, _connection: object) -> NoReturn:
        raise _UnsupportedAttributeError(f"{name} is not supported: {_UNSUPPORTED[name]}. {USE_SQLITE3}")

    for name, reason in _UNSUPPORTED.items():
        setattr(connection_class, name, property(partial(refuse, name), doc=f"Not supported: {reason}."))
    return connection_class
