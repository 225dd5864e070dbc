"""The cursor of the blocking driver."""

from __future__ import annotations

import itertools
from collections.abc import Callable, Iterable, Iterator
from ctypes import c_int64
from typing import TYPE_CHECKING, Any, TypeVar

from libdqlitepy._base import BaseCursor
from libdqlitepy._blocking import Batch, Reader
from libdqlitepy._closer import Closer
from libdqlitepy._inquiries import target_of
from libdqlitepy._library import check, lib
from libdqlitepy._statement import Parameters, Statement
from libdqlitepy._values import Values
from libdqlitepy.errors import DONE, NOTFOUND, Error, ProgrammingError

if TYPE_CHECKING:
    from libdqlitepy.dbapi import Connection

T = TypeVar("T")


class Cursor(BaseCursor):
    """Runs statements and reads their rows, which come from the node as they are needed."""

    def __init__(self, connection: Connection) -> None:
        BaseCursor.__init__(self, connection)
        self.connection = connection
        self._is_in_use = False

    def _use(self, call: Callable[..., T], *arguments: object) -> T:
        """Makes a call during which no nested one can change this cursor. The caller has the connection's lock."""
        if self._is_in_use:
            raise ProgrammingError("recursive use of a cursor is not allowed: use another one, such as connection.execute()")
        try:
            try:
                self._is_in_use = True
                return call(*arguments)
            finally:
                self._is_in_use = False
        finally:
            self._is_in_use = False

    def execute(self, sql: str, parameters: Parameters = ()) -> Cursor:
        """Runs one statement. The parameters are a sequence for `?`, or a mapping for `:name`."""
        self.connection._locked(self._use, self._execute, sql, parameters)
        return self

    def _execute(self, sql: str, parameters: Parameters) -> None:
        connection = self.connection
        self._reset()
        if statement := connection._statements.take(sql) or connection._prepare(sql):
            try:
                statement.bind(statement.values(parameters))
                if connection._may_be_temporary(statement):
                    statement.target = connection._ask(target_of(statement))
                if statement.kind.counts:
                    last_id, count = c_int64(), c_int64()
                    connection._run_statement(statement, connection._calls.change, last_id, count)
                    self._note_changes(statement, last_id.value, count.value)
                else:
                    self._query(statement)
            except BaseException:
                self._forget_result()
                self._release_rows()  # those of a change hold the write lock
                connection._check_watch()
                raise
            finally:
                connection._statements.keep(statement)
            connection._note_statement(statement)

    def executemany(self, sql: str, sets: Iterable[Parameters]) -> Cursor:
        """Runs a statement for all sets of parameters in one call to the cluster: for all of them, or for none.

        If the connection is used while an iterator is read, the sets so far are run first, and stay if a later one fails.
        """
        self.connection._locked(self._execute_many, sql, sets)
        return self

    def _execute_many(self, sql: str, sets: Iterable[Parameters]) -> None:
        connection = self.connection
        self._use(self._reset)
        if statement := connection._statements.take(sql) or connection._prepare(sql):
            if connection._may_be_temporary(statement):
                statement.target = connection._ask(target_of(statement))
            batch = Batch(statement)
            if type(sets) in (list, tuple):
                batch.unsent = [statement.values(parameters) for parameters in sets]
            else:
                self._collect(batch, sets)
            self._use(self._reset)  # the iterator may have used this cursor
            connection._send(batch)
            connection._statements.keep(statement)
            self.rowcount = batch.rowcount

    def _collect(self, batch: Batch, sets: Iterable[Parameters]) -> None:
        connection = self.connection
        connection._send_early()
        outer = connection._batch
        try:
            try:
                for parameters in sets:
                    if batch.failure:
                        break
                    connection._batch = batch
                    batch.unsent.append(batch.statement.values(parameters))
            finally:
                connection._batch = outer
        finally:
            connection._batch = outer

    def executescript(self, script: str) -> Cursor:
        """As executescript() of the connection."""
        self.connection._locked(self._execute_script, script)
        return self

    def _execute_script(self, script: str) -> None:
        self._use(self._reset)
        self.connection._note_script(script)
        try:
            self.connection._run(script)
        finally:
            self.connection._check_watch()

    def _reset(self) -> None:
        self._open()
        self._forget_result()
        if self._closer:
            self._close_rows()

    def _query(self, statement: Statement) -> None:
        connection, rows, reader = self.connection, self._rows, Reader(self)
        self._closer = Closer(list, reader.closing())
        connection._readers[id(rows)] = reader
        connection._run_statement(
            statement, lib.dqlitepy_statement_query if statement.kind.reads else connection._calls.query, rows
        )
        self._describe()
        if not self.description:
            self._close_rows()
        elif statement.kind.changes:
            self._buffer_all()
            if self._failure:
                raise self._failure
            self._note_changes(statement, None, len(self._fetched))
        else:
            self._fetch()
            self._has_row()

    def fetchone(self) -> Any:
        """Returns the next row, or None."""
        return next(self, None)

    def fetchmany(self, size: int | None = None) -> list[Any]:
        """Returns up to `size` further rows; default: `arraysize`."""
        return list(itertools.islice(self, self._limit(size)))

    def fetchall(self) -> list[Any]:
        """Returns the remaining rows."""
        return self._convert_all(self.connection._locked(self._use, self._all_rows))

    def _all_rows(self) -> list[Values]:
        self._readable()
        self._buffer_all()
        return self._all_values()

    def __iter__(self) -> Iterator[Any]:
        return self

    def __next__(self) -> Any:
        self._readable()
        try:
            row = self._fetched.popleft() if self._fetched and not self._is_in_use else None
        except IndexError:  # a nested call or another thread was faster
            row = None
        if row is None and (row := self.connection._locked(self._use, self._next_row)) is None:
            raise StopIteration
        return self._convert(row)

    def _next_row(self) -> Values | None:
        if not self._fetched and self._has_more():
            self._fetch()
        return self._fetched.popleft() if self._has_row() else None

    def _fetch(self, *, for_other: bool = False) -> None:
        """Takes the next rows. A failure is raised when those rows are fetched, and not by whoever else needs the session."""
        try:
            if self._take_page(for_other) == DONE:
                self._close_rows()
        except Error as error:
            self._failure = error
            self._release_rows()

    def _buffer_all(self) -> None:
        while self._has_more():
            self._fetch()

    def _spool_all(self) -> None:
        while self._rows.value:
            self._fetch(for_other=True)

    def _release_rows(self) -> int:
        """Closes the rows if they are open, and returns the library's code. It can be called again after any exception."""
        code: int = lib.dqlitepy_rows_close(self._rows) if self._rows.value else 0
        if self._closer:
            self._closer.disarm()
        self._rows.value = 0
        self.connection._readers.pop(id(self._rows), None)
        self._closer = None
        return code

    def _close_rows(self) -> None:
        if (code := self._release_rows()) and code != NOTFOUND:
            check(code)

    def close(self) -> None:
        """Closes the cursor, and discards its unread rows."""
        self.connection._locked(self._use, self._close)

    def _close(self) -> None:
        self._discard()
        self._close_rows()

    def setinputsizes(self, sizes: object) -> None:
        """Does nothing: no sizes are needed."""

    def setoutputsize(self, size: int, column: int | None = None) -> None:
        """Does nothing: values of any size are read whole."""

    def __enter__(self) -> Cursor:
        return self

    def __exit__(self, kind: type[BaseException] | None, *_: object) -> None:
        self.close()
