"""The driver of PEP 249 (DB-API 2.0): connect(), connections and cursors."""

from __future__ import annotations

import datetime
import os
import threading
import time
import weakref
from collections.abc import Callable, Iterable, Iterator
from ctypes import byref, c_char_p, c_int, c_int64, c_uint64
from typing import Protocol

from libdqlitepy._library import Handle, Progress, check, finalizer, lib, text, text_from
from libdqlitepy._statement import Cache, Parameters, Statement, numbers_of, sql_bytes
from libdqlitepy._values import PARSE_DECLTYPES, Page, Row, register_adapter
from libdqlitepy.errors import (
    DONE,
    DatabaseError,
    DataError,
    Error,
    IntegrityError,
    InterfaceError,
    InternalError,
    NoLeaderError,
    NotSupportedError,
    OperationalError,
    OutcomeUnknownError,
    ProgrammingError,
    RetryError,
    TransactionLostError,
    Warning,  # noqa: A004 (PEP 249 names it so)
)
from libdqlitepy.node import Client, Node, addresses_csv

__all__ = [
    "BINARY",
    "DATETIME",
    "NUMBER",
    "PARSE_DECLTYPES",
    "ROWID",
    "STRING",
    "Binary",
    "Connection",
    "Cursor",
    "DataError",
    "DatabaseError",
    "Date",
    "DateFromTicks",
    "Error",
    "IntegrityError",
    "InterfaceError",
    "InternalError",
    "NoLeaderError",
    "NotSupportedError",
    "OperationalError",
    "OutcomeUnknownError",
    "ProgrammingError",
    "RetryError",
    "Time",
    "TimeFromTicks",
    "Timestamp",
    "TimestampFromTicks",
    "TransactionLostError",
    "Warning",
    "apilevel",
    "connect",
    "paramstyle",
    "register_adapter",
    "sqlite_version",
    "sqlite_version_info",
    "threadsafety",
]

apilevel = "2.0"
threadsafety = 2  # threads may share the module and connections
paramstyle = "qmark"  # and named: a mapping for :name

sqlite_version: str = lib.dqlitepy_engine_version().decode().rpartition("SQLite ")[2]
sqlite_version_info = tuple(int(part) for part in sqlite_version.split("."))

Date, Time, Timestamp, Binary = datetime.date, datetime.time, datetime.datetime, bytes


def DateFromTicks(ticks: float) -> datetime.date:  # noqa: N802 (PEP 249 names it so)
    return Date(*time.localtime(ticks)[:3])


def TimeFromTicks(ticks: float) -> datetime.time:  # noqa: N802
    return Time(*time.localtime(ticks)[3:6])


def TimestampFromTicks(ticks: float) -> datetime.datetime:  # noqa: N802
    return Timestamp(*time.localtime(ticks)[:6])


# The type objects of PEP 249, which are compared with the type codes of a description. A column of SQLite can hold values of
# any type, so its type code is equal to each of them.
STRING = BINARY = NUMBER = DATETIME = ROWID = "ANY"

MODES = {"DEFERRED": 0, "IMMEDIATE": 1, "EXCLUSIVE": 2, "READ ONLY": 3}
READ_MODES = {"leader": 0, "linearizable": 1, "bounded": 2}
FOREIGN_KEYS_OFF, FOREIGN_KEYS_ON = "PRAGMA foreign_keys = OFF", "PRAGMA foreign_keys = ON"
COUNT_ORPHANS = "SELECT count(*) FROM pragma_foreign_key_check"

Description = tuple[tuple[str, str, None, None, None, None, None], ...]
Report = Callable[[int, int], object]


class AnyNode(Protocol):
    """A Node of this package or of dqlitepy."""

    @property
    def address(self) -> str: ...


def session_target(node: AnyNode | None, addresses: str | Iterable[str] | None) -> tuple[int, bytes]:
    """Where a session is opened: the handle of a node of this package, else 0, and the addresses that are known.

    A node of dqlitepy is reached by its address: dqlitepy may have loaded another copy of the library, in which its handle
    means something else.
    """
    if node is not None and addresses is None and hasattr(node, "address"):
        return node.handle if isinstance(node, Node) else 0, addresses_csv(node.address)
    if node is None and addresses is not None:
        return 0, addresses_csv(addresses)
    raise InterfaceError("connect needs a node as in connect(node, 'app.db'), or connect(addresses=[...], database='app.db')")


def milliseconds(seconds: float, what: str) -> int:
    if not 0 <= seconds <= 4_000_000:
        raise ProgrammingError(f"{what} must be 0 to 4000000 seconds, not {seconds}")
    return int(seconds * 1000 + 0.999)


def parse_read_mode(mode: str) -> tuple[int, int]:
    """The numbers of a mode such as "linearizable" or "bounded:500", whose age is in milliseconds."""
    name, _, age = mode.partition(":")
    if name not in READ_MODES or (name == "bounded") != age.isdecimal() or int(age or 0) >= 2**32:
        raise ProgrammingError(f"read_mode is 'leader', 'linearizable' or 'bounded:MILLISECONDS', not {mode!r}")
    return READ_MODES[name], int(age or 0)


def connect(
    node: AnyNode | None = None,
    database: str = "db.sqlite",
    *,
    addresses: str | Iterable[str] | None = None,
    timeout: float | None = None,
    busy_timeout: float | None = None,
    autocommit: bool = False,
    detect_types: int = 0,
    read_mode: str | None = None,
) -> Connection:
    """Opens a database, and creates it if it does not exist: of a node in this process, or of the cluster at `addresses`.

    `timeout` is how many seconds a call may take in all (default: 30, 0: the default), `busy_timeout` how long it waits for
    the transactions of other connections (default: 10). With `autocommit` each statement is committed by itself; without it
    the first one that changes something begins a transaction, which commit() or rollback() ends. `read_mode` is where reads
    are answered: by the "leader" (default), or by `node` itself, "linearizable" or "bounded:500" (at most 500 ms old); see
    docs/reads.md.
    """
    reads = parse_read_mode(read_mode) if read_mode else None
    (handle, members), name, session = session_target(node, addresses), text(database, "the database's name"), Handle()
    if timeout:
        # Opening has the library's own limit. So a leader is looked for first.
        with Client(members.decode(), timeout_ms=milliseconds(timeout, "timeout")) as client:
            client.leader()
    if handle:
        check(lib.dqlitepy_session_open(handle, name, byref(session)))
    else:
        check(lib.dqlitepy_session_open_addresses(members, name, byref(session)))
    connection = Connection(session.value, node, autocommit, detect_types)
    if timeout is not None:
        check(lib.dqlitepy_session_set_timeout(session, milliseconds(timeout, "timeout")))
    if busy_timeout is not None:
        check(lib.dqlitepy_session_set_busy_timeout(session, milliseconds(busy_timeout, "busy_timeout")))
    if reads:
        check(lib.dqlitepy_session_set_read_mode(session, *reads))
    return connection


class Connection:
    """A session with a database. Threads that share it wait for each other."""

    Warning, Error, InterfaceError, DatabaseError = Warning, Error, InterfaceError, DatabaseError
    DataError, OperationalError, IntegrityError = DataError, OperationalError, IntegrityError
    InternalError, ProgrammingError, NotSupportedError = InternalError, ProgrammingError, NotSupportedError

    def __init__(self, session: int, node: AnyNode | None, autocommit: bool, detect_types: int) -> None:
        self._session = session
        self._close_session = finalizer(self, lib.dqlitepy_session_close, session)
        self._node = node  # which would stop if nobody held it
        self.autocommit = autocommit
        self._lock = threading.RLock()
        self._page = Page(detect_types)
        self._statements = Cache()
        self._reading: weakref.ref[Cursor] | None = None  # whose rows keep the session from doing anything else
        self._orphans: int | None = None  # in a transaction without foreign keys: how many there were at its begin

    def _open(self) -> int:
        if not self._session:
            raise ProgrammingError("the connection is closed")
        return self._session

    @property
    def in_transaction(self) -> bool:
        inside = c_int()
        check(lib.dqlitepy_session_in_transaction(self._open(), byref(inside)))
        return bool(inside.value)

    @property
    def leader(self) -> str:
        """The address of the node that runs the statements."""
        with self._lock:
            self._buffer_rows()
            return text_from(lib.dqlitepy_session_leader, self._open())

    def cursor(self) -> Cursor:
        self._open()
        return Cursor(self)

    def execute(self, sql: str, parameters: Parameters = ()) -> Cursor:
        return self.cursor().execute(sql, parameters)

    def executemany(self, sql: str, sets: Iterable[Parameters]) -> Cursor:
        return self.cursor().executemany(sql, sets)

    def executescript(self, script: str) -> None:
        """Runs all statements of a text. Each is committed by itself, unless a transaction is open or the text begins one."""
        with self._lock:
            self._buffer_rows()
            self._run(sql_bytes(script))

    def _run(self, sql: bytes) -> None:
        check(lib.dqlitepy_session_exec(self._open(), sql, len(sql), None, None))

    def begin(self, mode: str = "DEFERRED", *, foreign_keys: bool = True) -> None:
        """Begins a transaction: DEFERRED, IMMEDIATE, EXCLUSIVE or READ ONLY.

        Without `foreign_keys` tables can be rebuilt: dropping one leaves the rows that refer to it alone. What refers to
        nothing is looked for at commit(), which refuses (IntegrityError) if there is more of it than at the begin.
        """
        if mode.upper() not in MODES:
            raise ProgrammingError(f"the mode must be one of {', '.join(MODES)}, not {mode!r}")
        with self._lock:
            self._buffer_rows()
            if foreign_keys:
                check(lib.dqlitepy_session_begin(self._open(), MODES[mode.upper()]))
                return
            if self.in_transaction:
                raise ProgrammingError("foreign keys cannot be switched off inside a transaction")
            self._run(FOREIGN_KEYS_OFF.encode())
            try:
                check(lib.dqlitepy_session_begin(self._open(), MODES[mode.upper()]))
                self._orphans = self._count_orphans()
            except Error:
                self._orphans = 0
                self.rollback()
                raise

    def _count_orphans(self) -> int:
        return int(self.execute(COUNT_ORPHANS).fetchall()[0][0])

    def commit(self) -> None:
        """Commits the transaction, if one is open."""
        with self._lock:
            if not self.in_transaction:
                return
            self._buffer_rows()
            if self._orphans is not None and (orphans := self._count_orphans()) > self._orphans:
                raise orphans_error(orphans - self._orphans)
            check(lib.dqlitepy_session_commit(self._open()))
            self._check_foreign_keys_again()

    def rollback(self) -> None:
        """Rolls the transaction back, if one is open."""
        with self._lock:
            if self.in_transaction:
                self._buffer_rows()
                check(lib.dqlitepy_session_rollback(self._open()))
            self._check_foreign_keys_again()

    def _check_foreign_keys_again(self) -> None:
        if self._orphans is not None:
            self._orphans = None
            self._run(FOREIGN_KEYS_ON.encode())

    def interrupt(self) -> None:
        """Ends the statement that another thread is running on this connection."""
        check(lib.dqlitepy_session_interrupt(self._open()))

    def dump(self, path: str | os.PathLike[str], progress: Report | None = None) -> None:
        """Writes a copy of the database as a SQLite file. progress(done, total) ends it by returning something true."""
        self._copy(lib.dqlitepy_session_dump, progress, text(path, "the path"))

    def load_file(self, path: str | os.PathLike[str], progress: Report | None = None) -> None:
        """Loads a SQLite file into a database that has nothing of the same names."""
        self._copy(lib.dqlitepy_session_load_file, progress, text(path, "the path"))

    def load_script(self, script: str, progress: Report | None = None) -> None:
        """Runs a script of any size, such as sqlite3's .dump writes it, in transactions of bounded size."""
        sql = sql_bytes(script)
        self._copy(lib.dqlitepy_session_load_script, progress, sql, len(sql))

    def _copy(self, function: Callable[..., int], progress: Report | None, *arguments: object) -> None:
        raised: list[BaseException] = []

        def report(_data: int | None, done: int, total: int) -> bool:
            try:
                return bool(progress and progress(done, total))
            except BaseException as error:  # C has no exceptions
                raised.append(error)
                return True

        with self._lock:
            self._buffer_rows()
            code = function(self._open(), *arguments, Progress(report) if progress else Progress(), None)
            if raised:
                raise raised[0]
            check(code)

    def close(self) -> None:
        """Closes the connection; an open transaction is rolled back. Calls of other threads on it end.

        A second call is an error, as PEP 249 has it for anything that is done with a closed connection.
        """
        self._open()
        self._session = 0
        self._statements.clear()
        self._close_session()

    def __enter__(self) -> Connection:
        return self

    def __exit__(self, kind: type[BaseException] | None, *_: object) -> None:
        """Commits, or after an exception rolls back. The connection stays open, as in the module sqlite3."""
        if kind is None:
            self.commit()
        else:
            self.rollback()

    def _buffer_rows(self) -> None:
        """Reads the rest of a cursor's rows, so that the session can do something else."""
        reading, self._reading = self._reading, None
        cursor = reading and reading()
        if cursor:
            cursor._buffer_all()

    def _prepare(self, sql: str) -> Statement | None:
        statement = self._statements.get(sql)
        if not statement:
            encoded, handle, tail = sql_bytes(sql), Handle(), c_uint64()
            check(lib.dqlitepy_session_prepare(self._open(), encoded, len(encoded), byref(handle), byref(tail)))
            statement = self._statements.add(sql, handle.value, tail.value, len(encoded))
        return statement

    def _begin_for(self, statement: Statement) -> None:
        # Immediate: it waits for other transactions here, where waiting is safe, and not in the middle.
        if statement.kind.begins and not self.autocommit and not self.in_transaction:
            check(lib.dqlitepy_session_begin(self._open(), MODES["IMMEDIATE"]))


def orphans_error(count: int) -> IntegrityError:
    return IntegrityError(
        f"after the transaction more foreign keys would refer to nothing ({count}); PRAGMA foreign_key_check lists them. "
        "Delete or correct them before the commit, or roll back."
    )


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
        self._failure: Error | None = None  # what came instead of further rows
        self._closed = False

    def execute(self, sql: str, parameters: Parameters = ()) -> Cursor:
        connection = self.connection
        with connection._lock:
            self._reset()
            if statement := connection._prepare(sql):
                statement.bind(statement.values(parameters))
                connection._begin_for(statement)
                if statement.kind.counts:
                    last, self.rowcount = numbers_of(lib.dqlitepy_statement_exec, statement.handle)
                    self.lastrowid = last if statement.kind.inserts and self.rowcount else None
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

    def _reset(self) -> None:
        self._open()
        self._close_rows()
        self.connection._buffer_rows()
        self.description, self.rowcount, self.lastrowid = None, -1, None
        self._fetched, self._failure = [], None

    def _query(self, statement: Statement) -> None:
        rows = Handle()
        check(lib.dqlitepy_statement_query(statement.handle, byref(rows)))
        self._rows = rows.value
        self.description = describe(self._rows)
        if self.description:
            self.connection._reading = weakref.ref(self)
            self._fetch()
            if statement.kind.changes:
                self._buffer_all()
                if self._failure:
                    raise self._failure
        else:
            self._close_rows()

    def fetchone(self) -> Row | None:
        with self.connection._lock:
            self._readable()
            if not self._fetched:
                self._fetch()
            return self._fetched.pop() if self._fetched else None

    def fetchmany(self, size: int | None = None) -> list[Row]:
        size = self.arraysize if size is None else size
        rows: list[Row] = []
        while len(rows) < size and (row := self.fetchone()):
            rows.append(row)
        return rows

    def fetchall(self) -> list[Row]:
        with self.connection._lock:
            self._readable()
            self._buffer_all()
            if self._failure:
                raise self._failure
            rows, self._fetched = self._fetched, []
        rows.reverse()
        return rows

    def __iter__(self) -> Iterator[Row]:
        return self

    def __next__(self) -> Row:
        if row := self.fetchone():
            return row
        raise StopIteration

    def _fetch(self) -> bool:
        """Takes the next rows, as many as have come; False if there are no more."""
        if self._failure:
            raise self._failure
        if not self._rows:
            return False
        assert self.description
        code, rows = self.connection._page.fetch(self._rows, len(self.description))
        if code == DONE:
            self._close_rows()
            return False
        rows.reverse()
        self._fetched = rows + self._fetched if self._fetched else rows
        return True

    def _buffer_all(self) -> None:
        """Reads the rest. A failure is raised when those rows are fetched, and not by whoever else needs the session."""
        parts = [self._fetched]
        self._fetched = []
        try:
            while self._fetch():
                parts.append(self._fetched)
                self._fetched = []
        except Error as error:
            self._failure = error
            rows, self._rows = self._rows, 0
            lib.dqlitepy_rows_close(rows)
        parts.reverse()
        self._fetched = [row for part in parts for row in part]

    def _readable(self) -> None:
        self._open()
        if self.description is None:
            raise ProgrammingError("there are no rows to fetch: no statement was run, or the last one yields none")

    def _open(self) -> None:
        if self._closed:
            raise ProgrammingError("the cursor is closed")
        self.connection._open()

    def _close_rows(self) -> None:
        rows, self._rows = self._rows, 0
        if rows:
            check(lib.dqlitepy_rows_close(rows))

    def close(self) -> None:
        with self.connection._lock:
            self._closed, self._fetched = True, []
            self._close_rows()

    def setinputsizes(self, sizes: object) -> None:
        """Does nothing: no sizes are needed."""

    def setoutputsize(self, size: int, column: int | None = None) -> None:
        """Does nothing: values of any size are read whole."""

    def __enter__(self) -> Cursor:
        return self

    def __exit__(self, kind: type[BaseException] | None, *_: object) -> None:
        self.close()

    def __del__(self, _close: Callable[[int], int] = lib.dqlitepy_rows_close) -> None:
        if getattr(self, "_rows", 0):
            _close(self._rows)


def describe(rows: int) -> Description | None:
    """The columns of rows, as PEP 249 has them; None for a statement that yields no rows."""
    count, name = c_int(), c_char_p()
    check(lib.dqlitepy_rows_column_count(rows, byref(count)))
    columns = []
    for column in range(count.value):
        check(lib.dqlitepy_rows_column_name(rows, column, byref(name)))
        columns.append(((name.value or b"").decode("utf-8", "surrogateescape"), STRING, None, None, None, None, None))
    return tuple(columns) or None
