"""The driver for asyncio. No thread waits: the library's queues tell the event loop when a result is there.

    async with libdqlitepy.aio.connect(node, "app.db") as connection:
        async for row in await connection.execute("SELECT * FROM t"):
            print(row)

Names, values, errors and transactions are those of libdqlitepy.connect. Tasks that share a connection wait for each other,
and share its transaction: tasks that write beside each other take a connection each. A task that is cancelled ends its
statement.
"""

from __future__ import annotations

import asyncio
import weakref
from collections.abc import AsyncIterator, Callable, Generator, Iterable
from ctypes import byref, c_int, c_uint64
from typing import NamedTuple

from libdqlitepy import errors
from libdqlitepy._library import Completion, Handle, check, finalizer, lib, taken, text
from libdqlitepy._statement import Cache, Parameters, Statement, sql_bytes
from libdqlitepy._values import Page, Row
from libdqlitepy.dbapi import (
    COUNT_ORPHANS,
    FOREIGN_KEYS_OFF,
    FOREIGN_KEYS_ON,
    MODES,
    AnyNode,
    Description,
    describe,
    milliseconds,
    orphans_error,
    parse_read_mode,
    session_target,
)

__all__ = ["Connection", "Cursor", "connect"]


class _Result(NamedTuple):
    handle: int
    last_insert_id: int
    rows_affected: int
    tail: int


class _Queue:
    """Where the requests of a connection go, and their results come from."""

    def __init__(self) -> None:
        handle, descriptor = Handle(), c_int()
        check(lib.dqlitepy_queue_open(16, byref(handle)))
        check(lib.dqlitepy_queue_fd(handle, byref(descriptor)))
        self._handle, self._descriptor = handle.value, descriptor.value
        self._close = finalizer(self, lib.dqlitepy_queue_close, self._handle)
        self._waiting: dict[int, asyncio.Future[_Result]] = {}
        self._token = 0
        self._loop = asyncio.get_running_loop()
        self._loop.add_reader(self._descriptor, self._take_results)

    async def request(
        self, function: Callable[..., int], *arguments: object, unwanted: Callable[..., int] | None = None
    ) -> _Result:
        """Submits a request and waits for its result.

        If the task is cancelled, so is the request; `unwanted` closes what it gives all the same.
        """
        if not self._handle:
            raise errors.ProgrammingError("the connection is closed")
        self._token += 1
        token = self._token
        future: asyncio.Future[_Result] = self._loop.create_future()
        check(function(self._handle, token, *arguments))
        self._waiting[token] = future
        try:
            await asyncio.wait([future])
        except asyncio.CancelledError:
            lib.dqlitepy_queue_cancel(self._handle, token)
            while not future.done():  # soon, and the connection is free only then
                try:
                    await asyncio.wait([future])
                except asyncio.CancelledError:
                    continue
            if not future.cancelled() and not future.exception() and unwanted and future.result().handle:
                unwanted(future.result().handle)
            raise
        return future.result()

    def _take_results(self) -> None:
        results, count = (Completion * 16)(), c_uint64()
        check(lib.dqlitepy_queue_poll(self._handle, results, len(results), byref(count)))
        for result in results[: count.value]:
            future, message = self._waiting.pop(result.token, None), taken(result.message)
            if not future:
                continue
            if result.code == errors.OK:
                future.set_result(_Result(result.handle, result.last_insert_id, result.rows_affected, result.tail))
            else:
                future.set_exception(errors.from_code(result.code, result.sqlite_code, message))

    def close_rows(self, rows: int) -> None:
        """Closes rows before the next request on their session. Nobody waits for the result."""
        if self._handle:
            lib.dqlitepy_queue_rows_close(self._handle, 0, rows)
        else:
            lib.dqlitepy_rows_close(rows)

    def close(self) -> None:
        """Ends what is under way."""
        if self._handle:
            self._handle = 0
            if not self._loop.is_closed():
                self._loop.remove_reader(self._descriptor)
            self._close()
            for future in self._waiting.values():
                if not self._loop.is_closed():
                    future.set_exception(errors.ProgrammingError("the connection was closed"))
            self._waiting.clear()


class connect:  # noqa: N801 (it is called like a function)
    """`await connect(...)` gives a Connection, `async with connect(...) as connection` closes it, too.

    The arguments are those of libdqlitepy.connect.
    """

    def __init__(
        self,
        node: AnyNode | None = None,
        database: str = "db.sqlite",
        *,
        addresses: str | Iterable[str] | None = None,
        timeout: float | None = None,
        busy_timeout: float | None = None,
        autocommit: bool = False,
        detect_types: int = 0,
        read_mode: str | None = None,
    ) -> None:
        self._node, (self._handle, self._members) = node, session_target(node, addresses)
        self._database = text(database, "the database's name")
        self._timeout = None if timeout is None else milliseconds(timeout, "timeout")
        self._busy_timeout = None if busy_timeout is None else milliseconds(busy_timeout, "busy_timeout")
        self._autocommit, self._detect_types = autocommit, detect_types
        self._reads = parse_read_mode(read_mode) if read_mode else None
        self._connection: Connection | None = None

    async def _connect(self) -> Connection:
        queue = _Queue()
        at: tuple[Callable[..., int], int | bytes] = (lib.dqlitepy_queue_session_open_addresses, self._members)
        if self._handle:
            at = (lib.dqlitepy_queue_session_open, self._handle)
        opening = queue.request(*at, self._database, unwanted=lib.dqlitepy_session_close)
        try:
            result = await asyncio.wait_for(opening, self._timeout / 1000 if self._timeout else None)
        except asyncio.TimeoutError:
            queue.close()
            raise errors.NoLeaderError(f"no leader was found within {self._timeout} ms") from None
        except BaseException:
            queue.close()
            raise
        connection = Connection(queue, result.handle, self._node, self._autocommit, self._detect_types)
        if self._timeout is not None:
            check(lib.dqlitepy_session_set_timeout(result.handle, self._timeout))
        if self._busy_timeout is not None:
            check(lib.dqlitepy_session_set_busy_timeout(result.handle, self._busy_timeout))
        if self._reads:
            check(lib.dqlitepy_session_set_read_mode(result.handle, *self._reads))
        return connection

    def __await__(self) -> Generator[object, None, Connection]:
        return self._connect().__await__()

    async def __aenter__(self) -> Connection:
        self._connection = await self._connect()
        return self._connection

    async def __aexit__(self, kind: type[BaseException] | None, *_: object) -> None:
        if self._connection:
            await self._connection.close()


class Connection:
    """A session with a database."""

    def __init__(self, queue: _Queue, session: int, node: AnyNode | None, autocommit: bool, detect_types: int) -> None:
        self._queue, self._session = queue, session
        self._close_session = finalizer(self, lib.dqlitepy_session_close, session)
        self._node = node  # which would stop if nobody held it
        self.autocommit = autocommit
        self._lock = asyncio.Lock()
        self._page = Page(detect_types)
        self._statements = Cache()
        self._reading: weakref.ref[Cursor] | None = None  # whose rows keep the session from doing anything else
        self._orphans: int | None = None  # in a transaction without foreign keys: how many there were at its begin

    def _open(self) -> int:
        if not self._session:
            raise errors.ProgrammingError("the connection is closed")
        return self._session

    @property
    def in_transaction(self) -> bool:
        inside = c_int()
        check(lib.dqlitepy_session_in_transaction(self._open(), byref(inside)))
        return bool(inside.value)

    def cursor(self) -> Cursor:
        self._open()
        return Cursor(self)

    async def execute(self, sql: str, parameters: Parameters = ()) -> Cursor:
        return await self.cursor().execute(sql, parameters)

    async def executemany(self, sql: str, sets: Iterable[Parameters]) -> Cursor:
        return await self.cursor().executemany(sql, sets)

    async def executescript(self, script: str) -> None:
        """Runs all statements of a text. Each is committed by itself, unless a transaction is open or the text begins one."""
        async with self._lock:
            await self._run(script)

    async def _run(self, sql: str) -> None:
        await self._buffer_rows()
        encoded = sql_bytes(sql)
        await self._queue.request(lib.dqlitepy_queue_session_exec, self._open(), encoded, len(encoded), None, 0)

    async def begin(self, mode: str = "DEFERRED", *, foreign_keys: bool = True) -> None:
        """As begin() of a connection that waits."""
        if mode.upper() not in MODES:
            raise errors.ProgrammingError(f"the mode must be one of {', '.join(MODES)}, not {mode!r}")
        async with self._lock:
            if foreign_keys:
                await self._run(f"BEGIN {mode}")
                return
            if self.in_transaction:
                raise errors.ProgrammingError("foreign keys cannot be switched off inside a transaction")
            await self._run(FOREIGN_KEYS_OFF)
            self._orphans = 0
            try:
                await self._run(f"BEGIN {mode}")
                self._orphans = await self._count_orphans()
            except BaseException:
                await self._end("ROLLBACK")
                raise

    async def _count_orphans(self) -> int:
        cursor = self.cursor()
        await cursor._execute(COUNT_ORPHANS, ())
        return int((await cursor._all_rows())[0][0])

    async def commit(self) -> None:
        """Commits the transaction, if one is open."""
        async with self._lock:
            if self.in_transaction:
                if self._orphans is not None and (orphans := await self._count_orphans()) > self._orphans:
                    raise orphans_error(orphans - self._orphans)
                await self._end("COMMIT")

    async def rollback(self) -> None:
        """Rolls the transaction back, if one is open."""
        async with self._lock:
            await self._end("ROLLBACK")

    async def _end(self, sql: str) -> None:
        if self.in_transaction:
            await self._run(sql)
        if self._orphans is not None:
            self._orphans = None
            await self._run(FOREIGN_KEYS_ON)

    def interrupt(self) -> None:
        """Ends the statement that another task is running on this connection."""
        check(lib.dqlitepy_session_interrupt(self._open()))

    def terminate(self) -> None:
        """Closes the connection at once, without waiting for the event loop; an open transaction is rolled back."""
        self._session = 0
        self._statements.clear()
        self._queue.close()
        self._close_session()

    async def close(self) -> None:
        """Closes the connection; an open transaction is rolled back."""
        self.terminate()

    async def __aenter__(self) -> Connection:
        return self

    async def __aexit__(self, kind: type[BaseException] | None, *_: object) -> None:
        """Commits, or after an exception rolls back. The connection stays open."""
        if kind is None:
            await self.commit()
        else:
            await self.rollback()

    async def _buffer_rows(self) -> None:
        reading, self._reading = self._reading, None
        cursor = reading and reading()
        if cursor:
            await cursor._buffer_all()

    async def _prepare(self, sql: str) -> Statement | None:
        statement = self._statements.get(sql)
        if not statement:
            encoded, finalize = sql_bytes(sql), lib.dqlitepy_statement_finalize
            result = await self._queue.request(
                lib.dqlitepy_queue_session_prepare, self._open(), encoded, len(encoded), unwanted=finalize
            )
            statement = self._statements.add(sql, result.handle, result.tail, len(encoded))
        return statement


class Cursor:
    """Runs statements and reads their rows, which come from the node as they are needed."""

    def __init__(self, connection: Connection) -> None:
        self.connection = connection
        self.arraysize = 1
        self.description: Description | None = None
        self.rowcount = -1
        self.lastrowid: int | None = None
        self._rows = 0
        self._fetched: list[Row] = []  # in reverse order: the next row is the last
        self._failure: errors.Error | None = None  # what came instead of further rows
        self._closed = False

    async def execute(self, sql: str, parameters: Parameters = ()) -> Cursor:
        async with self.connection._lock:
            await self._execute(sql, parameters)
        return self

    async def _execute(self, sql: str, parameters: Parameters) -> None:
        queue = self.connection._queue
        if statement := await self._prepare(sql):
            values = statement.values(parameters)
            await self._begin_for(statement)
            statement.bind(values)
            if statement.kind.counts:
                result = await queue.request(lib.dqlitepy_queue_statement_exec, statement.handle)
                self.rowcount = result.rows_affected
                self.lastrowid = result.last_insert_id if statement.kind.inserts and self.rowcount else None
            else:
                close = lib.dqlitepy_rows_close
                result = await queue.request(lib.dqlitepy_queue_statement_query, statement.handle, unwanted=close)
                self._rows, self.description = result.handle, describe(result.handle)
                if self.description:
                    self.connection._reading = weakref.ref(self)
                    await self._fetch()
                    if statement.kind.changes:
                        await self._buffer_all()
                        if self._failure:
                            raise self._failure
                else:
                    rows, self._rows = self._rows, 0
                    await queue.request(lib.dqlitepy_queue_rows_close, rows)

    async def executemany(self, sql: str, sets: Iterable[Parameters]) -> Cursor:
        """Runs a statement for all sets of parameters in one call to the cluster: for all of them, or for none."""
        async with self.connection._lock:
            if statement := await self._prepare(sql):
                batch = [statement.values(parameters) for parameters in sets]  # an iterator may reuse its row
                await self._begin_for(statement)
                statement.add_batch(batch)
                result = await self.connection._queue.request(lib.dqlitepy_queue_statement_exec_batch, statement.handle)
                self.rowcount = result.rows_affected
        return self

    async def _prepare(self, sql: str) -> Statement | None:
        self._open()
        self._drop_rows()
        await self.connection._buffer_rows()
        self.description, self.rowcount, self.lastrowid = None, -1, None
        self._fetched, self._failure = [], None
        return await self.connection._prepare(sql)

    async def _begin_for(self, statement: Statement) -> None:
        if statement.kind.begins and not self.connection.autocommit and not self.connection.in_transaction:
            await self.connection._run("BEGIN IMMEDIATE")

    async def fetchone(self) -> Row | None:
        self._readable()
        if not self._fetched:
            async with self.connection._lock:
                await self._fetch()
        return self._fetched.pop() if self._fetched else None

    async def fetchmany(self, size: int | None = None) -> list[Row]:
        size = self.arraysize if size is None else size
        rows: list[Row] = []
        while len(rows) < size and (row := await self.fetchone()):
            rows.append(row)
        return rows

    async def fetchall(self) -> list[Row]:
        self._readable()
        async with self.connection._lock:
            return await self._all_rows()

    async def __aiter__(self) -> AsyncIterator[Row]:
        while row := await self.fetchone():
            yield row

    async def _fetch(self) -> None:
        """Takes the next rows, as many as have come."""
        if self._failure:
            raise self._failure
        while self._rows and not self._fetched:
            assert self.description
            code, self._fetched = self.connection._page.fetch(self._rows, len(self.description))
            if code == errors.MORE:
                await self.connection._queue.request(lib.dqlitepy_queue_rows_more, self._rows)
            elif code == errors.DONE:
                rows, self._rows = self._rows, 0
                check(lib.dqlitepy_rows_close(rows))
        self._fetched.reverse()

    async def _all_rows(self) -> list[Row]:
        await self._buffer_all()
        if self._failure:
            raise self._failure
        rows, self._fetched = self._fetched, []
        rows.reverse()
        return rows

    async def _buffer_all(self) -> None:
        """Reads the rest. A failure is raised when those rows are fetched, and not by whoever else needs the session."""
        parts = [self._fetched]
        try:
            while self._rows:
                self._fetched = []
                await self._fetch()
                parts.append(self._fetched)
        except errors.Error as error:
            self._failure = error
            self._drop_rows()
        parts.reverse()
        self._fetched = [row for part in parts for row in part]

    def _drop_rows(self) -> None:
        rows, self._rows = self._rows, 0
        if rows:
            self.connection._queue.close_rows(rows)

    def _readable(self) -> None:
        self._open()
        if self.description is None:
            raise errors.ProgrammingError("there are no rows to fetch: no statement was run, or the last one yields none")

    def _open(self) -> None:
        if self._closed:
            raise errors.ProgrammingError("the cursor is closed")
        self.connection._open()

    async def close(self) -> None:
        self._closed, self._fetched = True, []
        self._drop_rows()

    def __del__(self) -> None:
        if getattr(self, "_rows", 0):
            self._drop_rows()

    async def __aenter__(self) -> Cursor:
        return self

    async def __aexit__(self, kind: type[BaseException] | None, *_: object) -> None:
        await self.close()
