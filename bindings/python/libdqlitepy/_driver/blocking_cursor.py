"""Runs the statements of a blocking cursor, and reads their rows.

A Python call costs about 2 % of a short query, so the usual path tests a condition before it calls a function that would do
nothing. tests/test_call_counts.py counts the calls.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Any, TypeVar

from libdqlitepy import _steps
from libdqlitepy._binding.closer import Closer
from libdqlitepy._columns import Layout, converters
from libdqlitepy._driver.blocking import Batch, BlockingConnection, Reader, has_run
from libdqlitepy._driver.cursor import BaseCursor
from libdqlitepy._driver.procedures import complete
from libdqlitepy._library import check, last_error
from libdqlitepy._sql.inquiries import target_of
from libdqlitepy._sql.statement import Parameters, Statement
from libdqlitepy._values import PARSE_DECLTYPES, Values, adapters
from libdqlitepy.errors import DONE, NOTFOUND, OK, ROW, Error, ProgrammingError

T = TypeVar("T")

_RECURSIVE = "recursive use of a cursor is not allowed: use another one, such as connection.execute()"


class BlockingCursor(BaseCursor):
    """The parts of the blocking cursor that run under the connection's lock."""

    connection: BlockingConnection
    _source: BlockingConnection

    def _use(self, call: Callable[..., T], *arguments: object) -> T:
        """Makes a call during which no nested one can change this cursor. The caller has the connection's lock."""
        if self._is_in_use:
            raise ProgrammingError(_RECURSIVE)
        try:
            try:
                self._is_in_use = True
                return call(*arguments)
            finally:
                self._is_in_use = False
        finally:
            self._is_in_use = False

    def _execute(self, source: BlockingConnection, sql: str, parameters: Parameters) -> Any:
        """Includes what `_use` does, without the cost of a call."""
        if self._is_in_use:
            raise ProgrammingError(_RECURSIVE)
        try:
            try:
                self._is_in_use = True
                if not self._is_new or not source._session:
                    self._reset()
                self._is_new, self._source = False, source
                cached = source._statements.pop(sql, None)
                if not (statement := cached or source._prepare(sql)):
                    return
                kind = statement.kind
                try:
                    if (code := _steps.bind_plain(statement.handle, parameters, statement.plain_count, adapters)) != OK:
                        self._bind(statement, parameters, code)
                    if (source._has_temporary or kind.names_temporary) and source._may_be_temporary(statement):
                        statement.target = complete(source._ask, target_of(statement))
                    if source._expects_open_transaction:
                        complete(source._before_statement, statement)
                    if kind.reads:
                        self._read(statement)
                    elif kind.lacks_rows:
                        last_id, count = statement.changes
                        source._run_statement(statement, source._calls.change, last_id, count)
                        if kind.counts:
                            has_id = last_id.value or (kind.inserts and source._calls.has_id(statement.handle))
                            self._note_changes(statement, last_id.value if has_id else None, count.value)
                    else:
                        self._query(statement)
                    if kind.begins and source._first_reads:
                        complete(source._after_statement, statement)
                except BaseException as error:
                    self._note_failure(statement, error)
                    raise
                finally:
                    if cached:
                        source._statements[sql] = statement
                    else:
                        source._statements.keep(statement)
                if not kind.reads or source._watch:
                    source._note_statement(statement)
            finally:
                self._is_in_use = False
        finally:
            self._is_in_use = False

    def _bind(self, statement: Statement, parameters: Parameters, code: int | None) -> None:
        """Continues after the result `code` of `_steps.bind_plain`."""
        if code is None and (values := statement.values(parameters)):
            code = _steps.bind(statement.handle, values)
        if code:
            raise last_error(code)

    def _note_failure(self, statement: Statement, error: BaseException) -> None:
        source = self._source
        self._forget_result()
        self._release_rows()  # the open rows of a change hold the write lock
        if watch := source._watch:
            watch.note_failure(statement, error)
        source._check_watch()
        complete(source._note_failure, statement, error)

    def _execute_many(self, sql: str, sets: Iterable[Parameters]) -> None:
        connection = self.connection
        self._use(self._reset)
        if statement := connection._statements.pop(sql, None) or connection._prepare(sql):
            if connection._may_be_temporary(statement):
                statement.target = complete(connection._ask, target_of(statement))
            batch = Batch(statement)
            if type(sets) in (list, tuple):
                batch.has_unsent = statement.set_batch(sets)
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
                    values = batch.statement.values(parameters)
                    # Hide the batch while it changes, so that a signal handler's call sends no set that is not yet recorded.
                    connection._batch = None
                    batch.statement.add_set(values)
                    batch.has_unsent = True
                    connection._batch = batch
            finally:
                connection._batch = outer
        finally:
            connection._batch = outer

    def _execute_script(self, script: str) -> None:
        self._use(self._reset)
        self.connection._note_script(script)
        try:
            complete(self.connection._run_script, script)
        finally:
            self.connection._check_watch()

    def _leave_source(self) -> None:
        if self._rows or self._is_in_use:
            self._source._locked(self._use, (self._reset,), purpose="fetch", reader=self)

    def _reset(self) -> None:
        if self._closed or not self.connection._session:
            self._open()
        self._forget_result()
        if self._closer or self._rows:
            self._close_rows()

    def _read(self, statement: Statement) -> None:
        """Runs a SELECT. A small result arrives whole, and then nothing has to keep track of its rows."""
        connection, rows = self._source, self._rows
        while True:
            guard = connection._ready(statement, True)
            connection._new_rows[self] = rows
            code, heading, page = _steps.read(guard, rows, connection._detect_types & PARSE_DECLTYPES)
            if heading is not None:
                break
            if rows:  # the leader sends no declared types
                self._keep_rows()
                del connection._new_rows[self]
                self._describe(statement)
                self._fetch()
                self._has_row()
                return
            has_run(guard, code)  # raises, unless a nested call came first
        if code != DONE:
            self._keep_rows()
            self._parses_times = False
        del connection._new_rows[self]
        if heading != (layout := statement.layout).heading or layout.converters != converters:
            layout = statement.layout = Layout(heading, connection._detect_types)
        self.description, self._conversions, self._places = layout.description, layout.conversions, layout.places
        self._fetched.extend(page)
        if code == DONE:
            self._is_whole = True
        elif code != ROW:
            self._failure = last_error(code)
            self._release_rows()
            self._has_row()

    def _query(self, statement: Statement) -> None:
        connection = self._source
        self._keep_rows()
        connection._run_statement(statement, connection._calls.query, self._rows)
        self._describe(statement)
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

    def _keep_rows(self) -> None:
        """Lets the rows outlast the call. They are closed when the cursor is dropped."""
        reader = Reader(self)
        self._closer = Closer(list, reader.closing())
        self._source._readers[id(self._rows)] = reader

    def _all_rows(self) -> list[Values]:
        self._readable()
        if self._rows or self._spool:
            self._buffer_all()
        return self._all_values()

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
        def spool() -> None:
            while self._rows.value:
                self._fetch(for_other=True)

        self._use(spool)

    def _release_rows(self) -> int:
        """Closes the rows if they are open, and returns the library's code. It can be called again after any exception."""
        code: int = _steps.close_rows(self._rows.value) if self._rows.value else 0
        if self._closer:
            self._closer.disarm()
        self._rows.value = 0
        self._source._readers.pop(id(self._rows), None)
        self._source._new_rows.pop(self, None)
        self._closer = None
        return code

    def _close_rows(self) -> None:
        if (code := self._release_rows()) and code != NOTFOUND:
            check(code)

    def _close(self) -> None:
        self._discard()
        self._close_rows()
