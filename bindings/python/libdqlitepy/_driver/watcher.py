"""Iterators that give the rows of a query at once, and again whenever they differ (docs/using/changes.md)."""

from __future__ import annotations

import math
import time
import weakref
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any, TypeVar

from libdqlitepy import _steps, errors
from libdqlitepy._binding.closer import Closer
from libdqlitepy._binding.waiting import Request
from libdqlitepy._driver.connection import BaseConnection
from libdqlitepy._driver.cursor import BaseCursor
from libdqlitepy._driver.options import check_wait
from libdqlitepy._library import Handle, check, lib
from libdqlitepy._row import Description
from libdqlitepy._sql.statement import Parameters, Statement, sql_bytes

W = TypeVar("W", bound="BaseWatcher")


class BaseWatcher:
    """The parts of a watcher that do not wait."""

    description: Description | None = None
    """The columns of the latest rows, as a cursor describes them."""
    _make_row: Callable[[Any], Any] | None = None

    def __init__(self, connection: BaseConnection, sql: str, parameters: Parameters, timeout: float | None) -> None:
        check_wait(0, timeout)
        session, encoded, handle = connection._open(), sql_bytes(sql), Handle()
        check(lib.dqlitepy_session_prepare_unchecked(session, encoded, len(encoded), handle))
        self._statement = Statement(handle.value, sql)

        def open_watcher(session: int, values: object, count: int) -> int:
            return check(lib.dqlitepy_watcher_open(session, encoded, len(encoded), values, count, handle))

        _steps.pass_values(open_watcher, session, self._statement.values(parameters))
        self._handle, self._close = handle.value, Closer(lib.dqlitepy_watcher_close, handle.value)
        self._connection, self._timeout = connection, timeout
        self._rows: list[Any] | None = None  # the latest ones, if the timeout may have to repeat them
        self._closed_by: str | None = None
        self._waits: set[Request] = set()  # a connection's set, if its interrupt() concerns this watcher

    def close(self) -> None:
        """Ends the iteration, also if another thread or task is waiting in it."""
        self._end("watcher")

    def _end(self, closed_by: str) -> None:
        self._closed_by = self._closed_by or closed_by
        self._close()

    def _end_with(self: W, connection: BaseConnection) -> W:
        self._waits = getattr(connection, "_waits", self._waits)
        connection._watchers.add(weakref.ref(self, connection._watchers.discard))
        if not connection._session:  # its close() may have missed this watcher
            self._end("connection")
        return self

    @contextmanager
    def _explaining_close(self) -> Iterator[None]:
        try:
            yield
        except errors.Error:
            if self._closed_by:
                raise errors.ProgrammingError(f"the {self._closed_by} is closed") from None
            raise

    def _take(self) -> list[Any] | None:
        """Returns the new rows, if the request that has just ended has found any."""
        cursor = BaseCursor(self._connection)
        try:
            if (code := lib.dqlitepy_watcher_take(self._handle, cursor._rows)) == errors.TIMEOUT:
                return None
            check(code)
            cursor._describe(self._statement)
            while cursor._take_page(False) != errors.DONE:
                pass
            rows = cursor._convert_all(list(cursor._fetched))
            rows = list(map(self._make_row, rows)) if self._make_row else rows
        except BaseException:
            # The library would not give these rows again, so a caller that continued could miss a change.
            if cursor._rows.value:
                self._end("watcher has lost rows to an exception, and")
            raise
        finally:
            if cursor._rows.value:
                lib.dqlitepy_rows_close(cursor._rows)
        self.description, self._rows = cursor.description, None if self._timeout is None else rows.copy()
        return rows

    def _or_latest(self, rows: list[Any] | None) -> list[Any] | None:
        return self._rows.copy() if rows is None and self._rows is not None else rows

    def _patience(self) -> float | None:
        """Returns how long the iterator waits. The first wait has no limit, because there are no rows to repeat yet."""
        return None if self._rows is None else self._timeout


class Watcher(BaseWatcher):
    """The result of `watch`: an iterator of lists of rows. The end of `with` closes it."""

    def poll(self, timeout: float | None = 0) -> list[Any] | None:
        """Returns the rows if they differ from the last ones, and None if they have not after `timeout` seconds.

        If a commit may have changed them, it also waits until the query has run.
        """
        check_wait(0, timeout)
        deadline = time.monotonic() + (math.inf if timeout is None else timeout)
        with self._explaining_close():
            while (left := deadline - time.monotonic()) > 0:
                if self._wait(lib.dqlitepy_queue_watcher_await, left) and (rows := self._take()) is not None:
                    return rows
            self._wait(lib.dqlitepy_queue_watcher_refresh, math.inf)
            return self._take()

    def _wait(self, function: Callable[..., int], seconds: float) -> bool:
        with Request(function, self._handle) as request:
            try:
                self._waits.add(request)
                if has_ended := request.wait(seconds):
                    request.result()
                return has_ended
            finally:
                self._waits.discard(request)

    def __iter__(self) -> Watcher:
        return self

    def __next__(self) -> list[Any]:
        try:
            return self._or_latest(self.poll(self._patience())) or []
        except errors.ProgrammingError:
            if self._closed_by == "watcher":
                raise StopIteration from None
            raise

    def __enter__(self) -> Watcher:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()
