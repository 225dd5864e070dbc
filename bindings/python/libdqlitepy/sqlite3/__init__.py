"""The standard module sqlite3, on a replicated database (docs/using/python-drivers.md).

    from libdqlitepy import sqlite3

    connection = sqlite3.connect("app.db", dir="/var/lib/app", address="127.0.0.1:9001")

All names except connect, Connection and Cursor are those of the standard module.
"""

import sqlite3 as _standard
import sys as _sys
from typing import TYPE_CHECKING as _TYPE_CHECKING

# isort: off
# mypy keeps the first definition of a name, and Python the last one.
from libdqlitepy.sqlite3._connection import Connection as Connection, Cursor as Cursor, connect as connect
from sqlite3 import *  # type: ignore[assignment, no-redef]  # noqa: F403
from libdqlitepy.sqlite3._connection import Connection as Connection, Cursor as Cursor, connect as connect  # noqa: F811
# isort: on

# The standard dbapi2.connect would open a local file.
globals()["dbapi2"] = _sys.modules[f"{__name__}.dbapi2"] = _sys.modules[__name__]

if not _TYPE_CHECKING:  # for a type checker, `__getattr__` would hide mistyped names

    def __getattr__(name: str) -> object:
        """Returns the deprecated names, which the standard module also has only in this way."""
        return getattr(_standard, name)
