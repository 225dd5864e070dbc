"""Opens the replicated database that an entry of DATABASES names, and adds the cause to its errors."""

# Django has no type annotations.
# mypy: disable-error-code="import-untyped, import-not-found, misc"

from __future__ import annotations

import os
import sqlite3
from collections.abc import Mapping
from contextlib import suppress
from functools import cached_property
from types import TracebackType
from typing import Any
from urllib.parse import quote, urlencode

import django
from django.core.exceptions import ImproperlyConfigured
from django.db.backends.signals import connection_created
from django.db.backends.sqlite3 import base
from django.db.transaction import TransactionManagementError
from django.db.utils import DatabaseErrorWrapper

from libdqlitepy import register_vfs
from libdqlitepy._binding.causes import add_cause, ask, cause_of, require_replicated
from libdqlitepy.django.client import DatabaseClient
from libdqlitepy.django.creation import DatabaseCreation
from libdqlitepy.django.grants import OUTSIDE_THE_BLOCK, Grant, grants_of, ties
from libdqlitepy.django.leases import LeaseLostError
from libdqlitepy.django.options import extension_options

_FENCED_OFF = 1032  # SQLITE_READONLY_DBMOVED, with which the extension reports the refusal of a fence
_TRANSACTION_MODES = ("DEFERRED", "EXCLUSIVE", "IMMEDIATE")
# Django before 5.1 lacks the options transaction_mode and init_command, so this backend implements them there.
_HAS_NEW_OPTIONS = django.VERSION >= (5, 1)

register_vfs()


class ReplicatedConnection(sqlite3.Connection):
    """A connection that refuses a local database before any statement can change it."""

    def __init__(self, database: str, *arguments: Any, **options: Any) -> None:
        super().__init__(database, *arguments, **options)
        advice = f"{database} is a local file and no marker: replicate it with `dqlitepy convert`"
        require_replicated(self, ImproperlyConfigured(advice))

    def execute(self, sql: str, parameters: Any = (), /) -> sqlite3.Cursor:
        """Adds the cause to errors. Django runs its first statements here, before its error wrapper knows the connection."""
        try:
            return super().execute(sql, parameters)
        except sqlite3.OperationalError as error:
            add_cause(error, self)
            raise


def _is_fenced_off(error: BaseException | None, connection: sqlite3.Connection) -> bool:
    if not isinstance(error, sqlite3.OperationalError):
        return False
    if hasattr(error, "sqlite_errorcode"):
        return bool(error.sqlite_errorcode == _FENCED_OFF)
    # Python 3.10 gives only SQLite's text for the primary code. The extension's last code alone may belong to an earlier error.
    with suppress(sqlite3.Error):
        return "readonly" in str(error) and ask(connection, "dqlitepy_error_code") == str(_FENCED_OFF)
    return False


class _ErrorsWithCause(DatabaseErrorWrapper):
    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None) -> None:
        connection = self.wrapper.connection
        if self.wrapper.fenced_by and connection and _is_fenced_off(error, connection):
            cause = cause_of(connection)
            if any(grant.has_ended for grant in self.wrapper.fenced_by):
                cause += f". If this work has nothing to do with the lease, {OUTSIDE_THE_BLOCK}"
            raise LeaseLostError(cause) from error
        if isinstance(error, sqlite3.OperationalError) and connection:
            add_cause(error, connection)
        super().__exit__(kind, error, trace)


def _uri(settings: Mapping[str, Any], fences: list[str]) -> str:
    if unused := [key for key in ("HOST", "PORT", "USER", "PASSWORD") if settings.get(key)]:
        raise ImproperlyConfigured(f"libdqlitepy.django has no {unused[0]}: set address, dir or cluster in OPTIONS")
    path = os.path.abspath(settings["NAME"])
    options = extension_options(settings)
    if options and os.path.exists(path):
        raise ImproperlyConfigured(
            f"the file {path} exists, and OPTIONS has {', '.join(options)}. A marker holds all settings itself, "
            "and `dqlitepy convert` replicates a local database: use one of them, or another NAME"
        )
    if not options and not os.path.isfile(path):
        raise ImproperlyConfigured(
            f"there is no marker {path}: create it with `dqlitepy marker`, or set address and dir, or cluster, in OPTIONS"
        )
    # mode=rw never creates a local file.
    query = {"vfs": "dqlitepy", **options} if options else {"mode": "rw"}
    # The library refuses a path whose folder has no effect. `alias=yes` says that NAME had no folder.
    if options and "/" not in os.fspath(settings["NAME"]):
        query["alias"] = "yes"
    # The next request's connection must not follow another project that has taken the addresses.
    query["_dqlitepy_keeps_cluster"] = "1"
    if fences:
        query["fence"] = ",".join(filter(None, [query.get("fence"), *fences]))
    return f"file://{quote(os.fsencode(path))}?{urlencode(query, quote_via=quote)}"


class _Cursor(base.SQLiteCursorWrapper):
    """A cursor stays with its connection, so it must not run the statements of a lease that this connection lacks."""

    alias: str
    fenced_by: frozenset[Grant]

    def _check_fences(self) -> None:
        if not grants_of(self.alias) <= self.fenced_by:
            raise sqlite3.ProgrammingError("the cursor was created outside the lease's block, and is not fenced: use a new one")

    def execute(self, query: str, params: Any = None) -> Any:
        if ties.get():
            self._check_fences()
        return super().execute(query, params)

    def executemany(self, query: str, param_list: Any) -> Any:
        self._check_fences()
        return super().executemany(query, param_list)

    def executescript(self, script: str) -> Any:
        self._check_fences()
        return super().executescript(script)


class DatabaseWrapper(base.DatabaseWrapper):
    """A connection of the extension gets its fences when it opens. So each set of grants has a connection of its own."""

    client_class = DatabaseClient
    creation_class = DatabaseCreation
    connection: Any

    def __init__(self, *arguments: Any, **options: Any) -> None:
        super().__init__(*arguments, **options)
        self.fenced_by: frozenset[Grant] = frozenset()
        self._set_aside: dict[frozenset[Grant], sqlite3.Connection] = {}

    def ensure_connection(self) -> None:
        super().ensure_connection()
        if self.fenced_by or ties.get():
            self.follow_grants()

    def has_transaction(self) -> bool:
        return bool(self.in_atomic_block or (self.connection and self.connection.in_transaction))

    def follow_grants(self) -> None:
        """Switches to the connection that has the caller's fences."""
        needed = grants_of(self.alias)
        if needed == self.fenced_by or self.connection is None:
            return
        if self.has_transaction():
            if not needed <= self.fenced_by:
                raise TransactionManagementError("the transaction began outside the lease's block, which cannot fence it")
            return
        self.validate_thread_sharing()
        known = self._set_aside.pop(needed, None)
        with self.wrap_database_errors:
            chosen = known or self.get_new_connection(self.get_connection_params())
        self._set_aside[self.fenced_by] = self.connection
        self.connection, self.fenced_by = chosen, needed
        for ended in [key for key in self._set_aside if any(grant.is_released for grant in key)]:
            self._set_aside.pop(ended).close()
        self._set_autocommit(self.autocommit)
        if not known:
            connection_created.send(sender=type(self), connection=self)

    def connect(self) -> None:
        self.fenced_by = grants_of(self.alias)
        super().connect()

    def _close(self) -> None:
        while self._set_aside:
            self._set_aside.popitem()[1].close()
        super()._close()

    def create_cursor(self, name: str | None = None) -> Any:
        cursor = self.connection.cursor(factory=_Cursor)
        cursor.alias, cursor.fenced_by = self.alias, self.fenced_by
        return cursor

    def get_connection_params(self) -> dict[str, Any]:
        parameters = super().get_connection_params()
        options = self.settings_dict["OPTIONS"]
        if not _HAS_NEW_OPTIONS:
            self._take_new_options(parameters)
        if "transaction_mode" not in options:
            # A deferred transaction that reads and then writes fails if another host has written in between.
            self.transaction_mode = "IMMEDIATE"
        factory = options.get("factory", ReplicatedConnection)
        if not (isinstance(factory, type) and issubclass(factory, ReplicatedConnection)):
            raise ImproperlyConfigured("factory has to be a subclass of libdqlitepy.django.base.ReplicatedConnection")
        for key in extension_options(self.settings_dict):
            del parameters[key]
        fences = sorted(grant.fence for grant in grants_of(self.alias))
        return {**parameters, "database": _uri(self.settings_dict, fences), "factory": factory}

    def _take_new_options(self, parameters: dict[str, Any]) -> None:
        mode = parameters.pop("transaction_mode", None)
        if mode is not None and str(mode).upper() not in _TRANSACTION_MODES:
            raise ImproperlyConfigured(f"transaction_mode is {mode!r}: use {', '.join(_TRANSACTION_MODES)} or None")
        self.transaction_mode = mode
        parameters.pop("init_command", None)

    def get_new_connection(self, conn_params: dict[str, Any]) -> Any:
        connection = super().get_new_connection(conn_params)
        if not _HAS_NEW_OPTIONS:
            connection.executescript(self.settings_dict["OPTIONS"].get("init_command", ""))
        return connection

    def _start_transaction_under_autocommit(self) -> None:
        self.cursor().execute(f"BEGIN {self.transaction_mode}" if self.transaction_mode else "BEGIN")

    @cached_property
    def wrap_database_errors(self) -> _ErrorsWithCause:
        return _ErrorsWithCause(self)
