"""The state of a cursor, and the conversion of its rows."""

from __future__ import annotations

import sys
from collections import deque
from collections.abc import Callable
from typing import Any, TypeVar

from libdqlitepy import _steps, errors
from libdqlitepy._binding.closer import Closer
from libdqlitepy._columns import Conversion, Layout, converters
from libdqlitepy._driver.connection import BaseConnection
from libdqlitepy._driver.procedures import Pending
from libdqlitepy._library import Handle, check, last_error
from libdqlitepy._row import Description, Row
from libdqlitepy._sql.porting import NO_LASTROWID, warn
from libdqlitepy._sql.spool import ROWS_LOST, Spool
from libdqlitepy._sql.statement import Parameters, Statement
from libdqlitepy._turns.empty import lock_lost
from libdqlitepy._turns.scopes import Level
from libdqlitepy._values import PARSE_DECLTYPES, Values, parse_time

T = TypeVar("T")


class BaseCursor:
    """The parts of a cursor that do not wait."""

    # Each statement makes a cursor, so `__init__` sets only the attributes that every statement uses.
    arraysize = 1
    _level: Level | None = None  # the level of the `tx` that has made the cursor
    _lastrowid: int | None = None
    _has_id_in_sqlite3 = False
    _places: dict[str, int] | None = None  # the columns' indexes by name, for Row
    _closer: Closer | None = None  # closes the rows
    _spool: Spool | None = None  # the rows between those that are fetched and those in the library
    _failure: errors.Error | None = None  # the error that came instead of further rows
    _is_taking = False  # stays set if an exception has lost rows on their way from the library
    _parses_times = False  # whether times are parsed by the values' types, because go-dqlite sends no declared types

    def __init__(self, connection: BaseConnection) -> None:
        self.connection = connection
        self._source: Any = connection  # the connection or spare that has run the latest statement
        self._rows = Handle()  # the library writes the handle here, so an exception cannot lose rows that are open
        self.row_factory = connection.row_factory
        self.description: Description | None = None
        self.rowcount = -1
        self._fetched: deque[Values] = deque()
        self._conversions: dict[int, Conversion] | None = None  # by the index of their column
        self._is_whole = False  # whether all rows are fetched, so that taking them needs no lock
        self._is_in_use = False  # whether a blocking call is using the cursor, which a nested call must not disturb
        self._is_new = True  # whether the cursor is open and has no result to forget
        self._closed = False

    @property
    def lastrowid(self) -> int | None:
        """The rowid of the last row that the statement has inserted.

        It is None if there is none, as after an upsert that only updates or for a table WITHOUT ROWID, and with RETURNING.
        """
        if self._lastrowid is None and self._has_id_in_sqlite3:
            warn(NO_LASTROWID)
        return self._lastrowid

    @lastrowid.setter
    def lastrowid(self, value: int | None) -> None:
        self._lastrowid, self._has_id_in_sqlite3 = value, False

    def _execute(self, source: Any, sql: str, parameters: Parameters) -> Pending:
        """Runs a statement on `source`, whose lock the caller must have."""
        raise NotImplementedError

    def _leave_source(self) -> Pending:
        """Closes the rows under their session's lock, because the next statement may run on another session."""
        raise NotImplementedError

    def _open(self) -> None:
        if self._closed:
            raise errors.ProgrammingError("the cursor is closed")
        self.connection._open()

    def _readable(self) -> None:
        if self._closed or not self.connection._session:
            self._open()
        if self.description is None:
            reason = "no statement was run" if self._is_new else "the last statement has returned none"
            raise errors.ProgrammingError(f"there are no rows to fetch: {reason}")

    def _forget_result(self) -> None:
        self._is_new = self._is_whole = False
        self.description, self.rowcount, self._lastrowid = None, -1, None
        self._fetched.clear()
        self._spool, self._failure, self._is_taking = None, None, False

    def _note_changes(self, statement: Statement, last_insert_id: int | None, count: int) -> None:
        if not count and self.connection._turns.empty.needs_row is statement:
            raise lock_lost()
        self.rowcount = count
        if statement.kind.inserts:
            self._lastrowid = last_insert_id
            self._has_id_in_sqlite3 = last_insert_id is not None or (bool(count) and not statement.kind.lacks_rows)

    def _describe(self, statement: Statement, known_heading: bytes | None = None) -> None:
        """Sets the description of new rows; None for a statement that yields no rows."""
        wants_types = self.connection._detect_types & PARSE_DECLTYPES
        heading = known_heading or _steps.heading(self._rows.value, wants_types)
        self._parses_times = bool(wants_types) and heading == errors.MISUSE and not converters
        if self._parses_times:
            heading = _steps.heading(self._rows.value, False)
        if isinstance(heading, int):
            raise last_error(heading)
        if heading != (layout := statement.layout).heading or layout.converters != converters:
            layout = statement.layout = Layout(heading, self.connection._detect_types)
        self.description, self._conversions, self._places = layout.description, layout.conversions, layout.places

    def _take_page(self, for_other: bool) -> int:
        """Takes the next rows, as many as have come. Returns ROW, DONE or MORE.

        `for_other` means that the caller only needs the session, so the rows go to the spool.
        """
        if self._spool and not for_other:
            self._use_spool(self._spool.move_page, self._fetched)
            self._spool = self._spool or None  # drops an empty spool, and with it the file
            return errors.ROW
        if self._is_taking or not self.description:
            raise errors.OperationalError(ROWS_LOST)
        self._is_taking = True
        fetch = _steps.fetch_with_times if self._parses_times else _steps.fetch
        code, rows = fetch(self._rows.value)
        if for_other and rows:
            self._spool = self._spool or Spool()
            self._use_spool(self._spool.append, rows)
        else:
            self._fetched.extend(rows)
        self._is_taking = False
        return code if code == errors.DONE else check(code)

    def _use_spool(self, call: Callable[[T], None], rows: T) -> None:
        """Calls a method of the spool. After a failure it discards the spool, which may have filled the disk."""
        try:
            call(rows)
            return
        except OSError as error:
            if error.errno is None:  # a TimeoutError of a signal handler
                raise
            cause = f"the temporary file of the cursor's unread rows failed ({error}): set TMPDIR to a folder with room"
        except errors.Error as error:
            cause = str(error)
        del call  # the traceback would keep the file
        self._failure, self._is_taking = errors.OperationalError(cause), True
        self._spool = None
        raise self._failure

    def _has_more(self) -> bool:
        """Returns whether rows may follow those that are fetched."""
        return bool(self._rows.value or self._spool)

    def _discard(self) -> None:
        self._is_new, self._is_whole, self._closed, self._spool = False, False, True, None
        self._fetched.clear()

    def _has_row(self) -> bool:
        """Returns whether a fetched row is available. Raises the error that came instead of a row."""
        if self._fetched:
            return True
        self._open()  # another thread or task may have discarded the rows while this one waited
        if self._failure:
            raise self._failure
        return False

    def _all_values(self) -> list[Values]:
        """Returns and removes the remaining rows, all of which must have been fetched."""
        self._open()
        if self._failure:
            raise self._failure
        rows = list(self._fetched)
        self._fetched.clear()
        return rows

    def _limit(self, size: int | None) -> int:
        """Returns how many rows fetchmany takes; a negative size means all, as in sqlite3."""
        self._readable()
        size = self.arraysize if size is None else size
        return sys.maxsize if size < 0 else size

    def _convert_all(self, rows: list[Values]) -> list[Any]:
        is_plain = self.row_factory is None and self.connection.text_factory is str and not self._conversions
        return rows if is_plain else [self._convert(row) for row in rows]

    def _convert(self, row: Values) -> Any:
        """Applies the factories as they are set now."""
        conversions, make = self._conversions, self.connection.text_factory
        if conversions or make is not str:
            values = list(row)
            for at, conversion in conversions.items() if conversions else ():
                values[at] = conversion(values[at])
            for at, value in enumerate(values) if make is not str else ():
                if isinstance(value, str) and (not conversions or conversions.get(at) in (None, parse_time)):
                    values[at] = make(value.encode("utf-8", "surrogateescape"))
            row = tuple(values)
        if (factory := self.row_factory) is None:
            return row
        # sqlite3.Row accepts only the cursors of its own module.
        is_row = factory is Row or factory is getattr(sys.modules.get("sqlite3"), "Row", None)
        return Row(self, row) if is_row else factory(self, row)
