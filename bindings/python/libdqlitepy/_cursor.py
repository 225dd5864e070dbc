"""The cursor of the blocking driver."""

from __future__ import annotations

import itertools
import weakref
from collections.abc import Callable, Iterable, Iterator
from ctypes import byref, c_int64
from typing import TYPE_CHECKING, Any

from libdqlitepy._base import BaseCursor
from libdqlitepy._library import Handle, check, lib
from libdqlitepy._statement import Parameters, Statement, numbers_of
from libdqlitepy._values import Values
from libdqlitepy.errors import DONE, NOTFOUND, Error

if TYPE_CHECKING:
    from libdqlitepy.dbapi import Connection


def release_rows(rows: Handle, close: Callable[[Handle], int] = lib.dqlitepy_rows_close) -> int:
    """Closes rows if they are open, and returns the library's code. It can be called again after any exception."""
    code = close(rows) if rows.value else 0
    rows.value = 0
    return code


class Cursor(BaseCursor):
    """Runs statements and reads their rows, which come from the node as they are needed."""

    def __init__(self, connection: Connection) -> None:
        super().__init__(connection)
        self.connection = connection

    def execute(self, sql: str, parameters: Parameters = ()) -> Cursor:
        connection = self.connection
        with connection._lock:
            self._reset()
            if statement := connection._prepare(sql):
                statement.bind(statement.values(parameters))
                connection._begin_for(statement)
                if statement.kind.counts:
                    self._note_changes(statement, *numbers_of(lib.dqlitepy_statement_exec, statement.handle))
                else:
                    self._query(statement)
        return self

    def executemany(self, sql: str, sets: Iterable[Parameters]) -> Cursor:
        """Runs a statement for all sets of parameters in one call to the cluster: for all of them, or for none."""
        connection = self.connection
        with connection._lock:
            self._reset()
            if statement := connection._prepare(sql):
                # An iterator may reuse its row, and may use this connection and this statement.
                batch = [statement.values(parameters) for parameters in sets]
                self._reset()
                statement.add_batch(batch)
                affected = c_int64()
                try:
                    connection._begin_for(statement)
                    check(lib.dqlitepy_statement_exec_batch(statement.handle, byref(affected)))
                finally:
                    lib.dqlitepy_statement_reset(statement.handle)
                self.rowcount = affected.value
        return self

    def executescript(self, script: str) -> Cursor:
        """As executescript() of the connection."""
        with self.connection._lock:
            self._reset()
            self.connection._run(script)
        return self

    def _reset(self) -> None:
        self._open()
        self._forget_result()
        self._close_rows()
        self.connection._make_ready()

    def _query(self, statement: Statement) -> None:
        self.connection._reading = (weakref.ref(self), self._rows)
        check(lib.dqlitepy_statement_query(statement.handle, byref(self._rows)))
        self._describe()
        if not self.description:
            self._close_rows()
        elif statement.kind.changes:
            self._buffer_all()
            if self._failure:
                raise self._failure
            self.rowcount = len(self._fetched)
        else:
            self._fetch()
            self._has_row()

    def fetchone(self) -> Any:
        """Returns the next row, or None."""
        return next(self, None)

    def fetchmany(self, size: int | None = None) -> list[Any]:
        return list(itertools.islice(self, self._limit(size)))

    def fetchall(self) -> list[Any]:
        return self._convert_all(self._all_rows())

    def _all_rows(self) -> list[Values]:
        with self.connection._lock:
            self._readable()
            self._buffer_all()
            return self._all_values()

    def __iter__(self) -> Iterator[Any]:
        return self

    def __next__(self) -> Any:
        with self.connection._lock:
            self._readable()
            if not self._fetched:
                if self._rows.value:
                    self._fetch()
                if not self._has_row():
                    raise StopIteration
            row = self._fetched.popleft()
        return self._convert(row)

    def _fetch(self) -> None:
        """Takes the next rows. A failure is raised when those rows are fetched, and not by whoever else needs the session."""
        try:
            if self._take_page() == DONE:
                self._close_rows()
        except Error as error:
            self._failure = error
            release_rows(self._rows)

    def _buffer_all(self) -> None:
        while self._rows.value:
            self._fetch()

    def _close_rows(self) -> None:
        if (code := release_rows(self._rows)) != NOTFOUND:
            check(code)

    def close(self) -> None:
        with self.connection._lock:
            self._closed = True
            self._fetched.clear()
            self._close_rows()

    def setinputsizes(self, sizes: object) -> None:
        """Does nothing: no sizes are needed."""

    def setoutputsize(self, size: int, column: int | None = None) -> None:
        """Does nothing: values of any size are read whole."""

    def __enter__(self) -> Cursor:
        return self

    def __exit__(self, kind: type[BaseException] | None, *_: object) -> None:
        self.close()

    def __del__(self, _close: Callable[[Handle], int] = release_rows) -> None:
        if rows := getattr(self, "_rows", None):
            _close(rows)
