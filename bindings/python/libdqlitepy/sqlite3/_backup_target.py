"""Stands for a local file that a program opens only as the target of backup()."""

from __future__ import annotations

import copy
import os
import sqlite3
from contextlib import closing
from typing import TYPE_CHECKING, Any, Literal

from libdqlitepy._binding.causes import ask
from libdqlitepy._quoting import quoted_identifier
from libdqlitepy.sqlite3._uri import uri_of_local_file

if TYPE_CHECKING:
    from typing_extensions import Self


class BackupTarget(sqlite3.Connection):
    """A connection that the extension has refused. Every use but close() and a with statement raises that refusal."""

    def __init__(self, path: str, refusal: sqlite3.OperationalError, uri: str, options: dict[str, Any]) -> None:
        sqlite3.Connection.__init__(self, uri, **options)
        # The program may change its folder before the backup.
        self._path = os.path.join(os.getcwd(), path)
        self._refusal = copy.copy(refusal)
        self._timeout: float = options.get("timeout", 5.0)

    def __getattribute__(self, name: str) -> Any:
        if name.startswith("_") or name == "close":
            return super().__getattribute__(name)
        raise copy.copy(self._refusal)

    def __setattr__(self, name: str, value: object) -> None:
        if not name.startswith("_"):
            raise copy.copy(self._refusal)
        super().__setattr__(name, value)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> Literal[False]:
        return False

    def _is_allowed(self) -> bool:
        """Whether the process has a replicated database open, and the path can name a file and has never had a marker."""
        can_be_file = os.path.isdir(os.path.dirname(self._path)) and not os.path.isdir(self._path)
        return ask(self, "dqlitepy_takes_backup") == "1" and can_be_file

    def _fill(self, source: sqlite3.Connection, name: str, options: dict[str, Any]) -> None:
        if not (ask(source, f"{quoted_identifier(name)}.dqlitepy_database") and self._is_allowed()):
            raise copy.copy(self._refusal)
        with closing(sqlite3.Connection(uri_of_local_file(self._path), self._timeout, uri=True)) as file:
            sqlite3.Connection.backup(source, file, name=name, **options)
