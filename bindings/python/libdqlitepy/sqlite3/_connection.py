"""Opens a replicated database with the standard module's classes, and adds the causes to their errors."""

from __future__ import annotations

import os
import sqlite3
import sys
from collections.abc import Callable, Iterable
from sqlite3 import OperationalError
from types import TracebackType
from typing import TYPE_CHECKING, Any, Literal, TypeVar, overload

from libdqlitepy._binding.causes import add_cause, ask, require_replicated
from libdqlitepy._binding.extension import register_vfs
from libdqlitepy._quoting import quoted_identifier
from libdqlitepy.sqlite3._backup_target import BackupTarget
from libdqlitepy.sqlite3._transactions import Transactions
from libdqlitepy.sqlite3._uri import IN_MEMORY, Name, uri_of

if TYPE_CHECKING:
    from typing_extensions import Self

AnyConnection = TypeVar("AnyConnection", bound=sqlite3.Connection)
AnyCursor = TypeVar("AnyCursor", bound=sqlite3.Cursor)

# The arguments of sqlite3.connect after the name, in their order. All other ones are keys.
_OPTIONS = ("timeout", "detect_types", "isolation_level", "check_same_thread", "factory", "cached_statements", "uri")
_connect, _cursor, _execute = sqlite3.connect, sqlite3.Connection.cursor, sqlite3.Cursor.execute

register_vfs()


class Cursor(sqlite3.Cursor):
    """A cursor whose statements report the cause of an error. Fetches do not, so that rows cost no call of Python code."""

    def execute(self, sql: str, parameters: Any = (), /) -> Self:
        try:
            _execute(self, sql, parameters)
        except OperationalError as error:
            add_cause(error, self.connection)
            raise
        return self

    def executemany(self, sql: str, parameters: Iterable[Any], /) -> Self:
        try:
            return super().executemany(sql, parameters)
        except OperationalError as error:
            add_cause(error, self.connection)
            raise

    def executescript(self, script: str, /) -> Self:
        try:
            super().executescript(script)
        except OperationalError as error:
            add_cause(error, self.connection)
            raise
        return self


class Connection(Transactions):
    """A sqlite3.Connection to a replicated database. It takes the arguments of connect(), and so can be a `factory`."""

    def __init__(self, database: Name, *arguments: Any, **keys: Any) -> None:
        uri, options = _split(database, arguments, keys)
        super().__init__(uri, **options)
        _check(self, uri)

    @overload
    def cursor(self, factory: None = None) -> Cursor: ...
    @overload
    def cursor(self, factory: Callable[[sqlite3.Connection], AnyCursor]) -> AnyCursor: ...
    def cursor(self, factory: Any = Cursor) -> Any:
        return _cursor(self, factory)

    def execute(self, sql: str, parameters: Any = (), /) -> Cursor:
        cursor = _cursor(self, Cursor)
        try:
            _execute(cursor, sql, parameters)
        except OperationalError as error:
            add_cause(error, self)
            raise
        return cursor

    def executemany(self, sql: str, parameters: Iterable[Any], /) -> Cursor:
        return _cursor(self, Cursor).executemany(sql, parameters)

    def executescript(self, script: str, /) -> Cursor:
        return _cursor(self, Cursor).executescript(script)

    def commit(self) -> None:
        self._refuse_in_block("commit()")
        try:
            super().commit()
        except OperationalError as error:
            add_cause(error, self)
            raise
        self._settled_changes = self.total_changes

    def rollback(self) -> None:
        if self._depth:  # the standard method may fail or do nothing, and the block would then commit
            self._abandon()
        else:
            super().rollback()
        self._settled_changes = self.total_changes

    def backup(self, target: sqlite3.Connection, *, name: str = "main", **options: Any) -> None:
        try:
            if isinstance(target, BackupTarget):
                target._fill(self, name, options)
            else:
                super().backup(target, name=name, **options)
        except OperationalError as error:
            add_cause(error, self)
            raise

    if sys.version_info >= (3, 11):

        def deserialize(self, data: Any, /, *, name: str = "main") -> None:
            if ask(self, f"{quoted_identifier(name)}.dqlitepy_database"):
                raise sqlite3.NotSupportedError(
                    "deserialize() would put a database in this process's memory in the place of the replicated one: "
                    "call it on a connection to :memory:, and copy that with backup()"
                )
            super().deserialize(data, name=name)

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None, /
    ) -> Literal[False]:
        if kind is None:
            self._refuse_in_block("`with connection`")
        elif self._depth:
            self._abandon()
            return False
        try:
            super().__exit__(kind, error, trace)
        except OperationalError as failure:
            add_cause(failure, self)
            raise
        self._settled_changes = self.total_changes
        return False


class _BackupTarget(BackupTarget, Connection):
    """Has the type that connect() promises."""


@overload
def connect(database: Name, *arguments: Any, factory: Callable[..., AnyConnection], **keys: Any) -> AnyConnection: ...
@overload
def connect(database: Name, *arguments: Any, **keys: Any) -> Connection: ...
def connect(database: Name, *arguments: Any, **keys: Any) -> sqlite3.Connection:
    """Takes the arguments of sqlite3.connect and the keys of libdqlitepy.open, and opens a replicated database.

    Without keys, `database` is a marker, a "file:" URI with keys, or ":memory:". A local file is an OperationalError, and so
    is a wrong key. The call starts this host's node, and waits for no other host. `timeout` is the wait for the write lock in
    seconds, and `timeout_ms` the wait for the cluster.

    While the process has a replicated database open, the path of a local file gives a connection that can only be the target
    of a replicated connection's backup(). Any other use of it raises that OperationalError.
    """
    uri, options = _split(database, arguments, keys)
    try:
        connection: sqlite3.Connection = _connect(uri, **{"factory": Connection, **options})
    except OperationalError as refusal:
        path = os.fsdecode(database)
        is_plain = not path.startswith("file:") and uri == uri_of(path, {}) and options.pop("factory", Connection) is Connection
        if is_plain:
            target = _BackupTarget(path, refusal, uri, options)
            if target._is_allowed():
                return target
            target.close()
        raise
    if not isinstance(connection, Connection):
        _check(connection, uri)
    return connection


def _split(database: Name, arguments: tuple[Any, ...], keys: dict[str, Any]) -> tuple[str, dict[str, Any]]:
    """Returns the URI, and the other arguments for the standard module."""
    options = dict(zip(_OPTIONS, arguments, strict=False))
    if len(arguments) > len(_OPTIONS) or options.keys() & keys.keys():
        raise TypeError(f"connect() takes each of these arguments once: database, {', '.join(_OPTIONS)}")
    options |= {name: keys.pop(name) for name in (*_OPTIONS, "autocommit") if name in keys}
    uri = uri_of(database, keys)
    options["uri"] = True
    return uri, options


def _check(connection: sqlite3.Connection, uri: str) -> None:
    if uri != IN_MEMORY:
        require_replicated(connection, OperationalError('the database is not replicated: name a marker, or ":memory:"'))
