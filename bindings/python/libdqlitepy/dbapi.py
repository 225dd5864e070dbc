"""The driver of PEP 249 (DB-API 2.0): connect(), connections and cursors."""

from __future__ import annotations

import datetime
import itertools
import math
import os
import sys
import time
from collections.abc import Callable, Iterable, Iterator
from contextlib import AbstractContextManager, contextmanager, suppress
from typing import Any, TypeVar, cast

from libdqlitepy._base import (
    LEGACY_TRANSACTION_CONTROL,
    AnyNode,
    Options,
    check_wait,
    parse_mode,
)
from libdqlitepy._blocking import BlockingConnection
from libdqlitepy._candidate import LeaseStatus
from libdqlitepy._columns import Column, StatementInfo, describe, register_converter
from libdqlitepy._cursor import BlockingCursor
from libdqlitepy._forks import follow_forks
from libdqlitepy._held import Hold
from libdqlitepy._inference import leave_ended_grants, may_roll_back, refuse_late_work
from libdqlitepy._inquiries import Inquiry, count_orphans
from libdqlitepy._lease import BaseLease, Lease
from libdqlitepy._library import Progress, check, lib, text, text_from
from libdqlitepy._repeat import Repeats, refuse_open_transaction
from libdqlitepy._restriction import restrict
from libdqlitepy._row import TYPE_CODE, Row
from libdqlitepy._state import ConnectionState, state_of
from libdqlitepy._statement import Parameters, sql_bytes
from libdqlitepy._target import connect_arguments
from libdqlitepy._turns import Level
from libdqlitepy._values import PARSE_COLNAMES, PARSE_DECLTYPES, register_adapter
from libdqlitepy._waiting import Request, interruptible, open_session, with_progress
from libdqlitepy.errors import (
    DatabaseError,
    DataError,
    Error,
    IntegrityError,
    InterfaceError,
    InternalError,
    LeaseLostError,
    LeaseTakenError,
    NoLeaderError,
    NotSupportedError,
    OperationalError,
    OutcomeUnknownError,
    PortingWarning,
    ProgrammingError,
    RetryError,
    TransactionLostError,
    Warning,  # noqa: A004 (PEP 249 names it so)
)

__all__ = [
    "BINARY",
    "DATETIME",
    "NUMBER",
    "PARSE_COLNAMES",
    "PARSE_DECLTYPES",
    "ROWID",
    "STRING",
    "Binary",
    "Column",
    "Connection",
    "ConnectionState",
    "Cursor",
    "DataError",
    "DatabaseError",
    "Date",
    "DateFromTicks",
    "Error",
    "HeldLease",
    "IntegrityError",
    "InterfaceError",
    "InternalError",
    "Lease",
    "LeaseLostError",
    "LeaseStatus",
    "LeaseTakenError",
    "NoLeaderError",
    "NotSupportedError",
    "OperationalError",
    "OutcomeUnknownError",
    "PortingWarning",
    "ProgrammingError",
    "RetryError",
    "Row",
    "StatementInfo",
    "Time",
    "TimeFromTicks",
    "Timestamp",
    "TimestampFromTicks",
    "Transaction",
    "TransactionLostError",
    "Warning",
    "apilevel",
    "connect",
    "paramstyle",
    "register_adapter",
    "register_converter",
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
    """The local date at a Unix time."""
    return Date(*time.localtime(ticks)[:3])


def TimeFromTicks(ticks: float) -> datetime.time:  # noqa: N802
    """The local time of day at a Unix time."""
    return Time(*time.localtime(ticks)[3:6])


def TimestampFromTicks(ticks: float) -> datetime.datetime:  # noqa: N802
    """The local date and time at a Unix time, in whole seconds."""
    return Timestamp(*time.localtime(ticks)[:6])


# The type objects of PEP 249, which are compared with the type codes of a description. A column of SQLite can hold values of
# any type, so its type code is equal to each of them.
STRING = BINARY = NUMBER = DATETIME = ROWID = TYPE_CODE

Report = Callable[[int, int], object]


def connect(
    node: AnyNode | None = None,
    database: str = "db.sqlite",
    *,
    addresses: str | Iterable[str] | None = None,
    cluster_id: str | None = None,
    timeout: float | None = None,
    busy_timeout: float | None = None,
    autocommit: bool | int = LEGACY_TRANSACTION_CONTROL,
    detect_types: int = 0,
    read_mode: str | None = None,
    replay: bool | None = None,
    replay_limit: int | None = None,
    isolation_level: str | None = "",
    check_same_thread: bool = False,
) -> Connection:
    """Opens a database, and creates it if it does not exist: of a node in this process, or of the cluster at `addresses`.

    `timeout` is how many seconds a call may take in all (default: 30, 0: the default), `busy_timeout` how long it waits for
    the transactions of other connections (default: 10). With `autocommit=True` each statement is committed by itself; else
    the first one that changes something begins a transaction, which commit() or rollback() ends. `read_mode` is where reads
    are answered: by the "leader" (default), or by `node` itself, "linearizable" or "bounded:500" (at most 500 ms old); see
    docs/using/reads.md. `isolation_level` is as in the module sqlite3: None means `autocommit`. With `cluster_id` only that
    cluster is used, wherever `addresses` lead; see docs/operating/clusters.md. With `replay=True` a transaction of up to
    `replay_limit` bytes (default: 1 MiB) continues after a lost leader; see docs/using/replay.md.
    """
    options = Options(
        node,
        database,
        addresses=addresses,
        cluster_id=cluster_id,
        timeout=timeout,
        busy_timeout=busy_timeout,
        autocommit=autocommit,
        detect_types=detect_types,
        read_mode=read_mode,
        replay=replay,
        replay_limit=replay_limit,
        isolation_level=isolation_level,
        check_same_thread=check_same_thread,
    )
    if options.target:
        return follow_forks(Connection(options.target.open_session(database), options))
    connection = Connection(open_session(options.opening, options.timeout_ms), options)
    if options.pragma:
        connection._run(options.pragma)
        connection._keep_first_state()
    return connection


def open(database: str | os.PathLike[str], **keys: Any) -> Connection:  # noqa: A001 (__all__ leaves it out)
    """Opens a replicated database with the recommended defaults, and starts this host's node. Since 0.7.0.

    `database` is a name, a "file:" URI or the path of a marker. `dir` and `address` describe this host's node, and `cluster`
    lists the first members. With only `cluster`, the process is a client. docs/using/open.md has the other keys, which
    include the options of connect().

    Only statements wait for other hosts. The node runs until the process exits. A forked child can use the connection, unless
    that has a transaction, a fence or temporary state.
    """
    return connect(**connect_arguments(database, keys))


T = TypeVar("T")


class Connection(BlockingConnection):
    """A session with a database. Threads that share it should write in transaction()."""

    def __init__(self, session: int, options: Options) -> None:
        super().__init__(session, options)
        self._waits: set[Request] = set()

    @property
    def leader(self) -> str:
        """The address of the node that runs the statements."""
        return self._locked(self._leader, purpose="fetch")

    def _leader(self) -> str:
        self._buffer_rows()
        return text_from(lib.dqlitepy_session_leader, self._open())

    def cursor(self) -> Cursor:
        """Returns a new cursor."""
        self._open()
        return Cursor(self)

    def execute(self, sql: str, parameters: Parameters = ()) -> Cursor:
        """Runs one statement on a new cursor, and returns that cursor."""
        # A subclass may have cursors of its own.
        if type(self) is not Connection:
            return self.cursor().execute(sql, parameters)
        cursor = Cursor(self)
        self._locked(cursor._execute, sql, parameters)
        return cursor

    def executemany(self, sql: str, sets: Iterable[Parameters]) -> Cursor:
        """Calls `executemany` of a new cursor, and returns that cursor."""
        return self.cursor().executemany(sql, sets)

    def executescript(self, script: str) -> Cursor:
        """Runs all statements of a text. Each is committed by itself, unless a transaction is open or the text begins one."""
        return self.cursor().executescript(script)

    def begin(self, mode: str = "DEFERRED", *, foreign_keys: bool = True) -> None:
        """Begins a transaction: DEFERRED, IMMEDIATE, EXCLUSIVE or READ ONLY.

        Without `foreign_keys` tables can be rebuilt: dropping one leaves the rows that refer to it alone. What refers to
        nothing is looked for at commit(), which refuses (IntegrityError) if there is more of it than at the begin.
        """
        self._locked(self._begin, f"BEGIN {parse_mode(mode)}", foreign_keys)

    def _begin(self, sql: str, foreign_keys: bool) -> None:
        self._turns.note_change(self._session)
        if foreign_keys:
            self._run(sql)
        else:
            self._begin_without_foreign_keys(sql)
        self._want_transaction()

    def _begin_without_foreign_keys(self, begin: str) -> None:
        while True:
            guard = self._ready(self._open())
            if self.in_transaction:
                raise ProgrammingError("foreign keys cannot be switched off inside a transaction")
            self._orphans = {}
            try:
                if self._try_sql(guard, self._switch_foreign_keys(off=True)) and self._try_sql(guard, begin):
                    self._orphans = self._ask(count_orphans())
                    return
            except BaseException:
                self.rollback()
                raise

    def _ask(self, inquiry: Inquiry[T]) -> T:
        cursor = self.cursor()
        try:
            query = next(inquiry)
            while True:
                try:
                    cursor._execute(*query)
                    rows = cursor._use(cursor._all_rows)
                except Error as error:
                    query = inquiry.throw(error)
                else:
                    query = inquiry.send(rows)
        except StopIteration as end:
            return cast("T", end.value)

    def commit(self) -> None:
        """Commits the transaction, if one is open."""
        self._locked(self._commit, purpose="commit")

    def _commit_for_autocommit(self) -> None:
        # A pool resets the mode of each connection that it takes back, also from work that may no longer commit.
        if self._pool is None or self.in_transaction:
            self.commit()

    def rollback(self) -> None:
        """Rolls the transaction back, if one is open."""
        self._locked(self._rollback_own, purpose="rollback")

    def _rollback_own(self) -> None:
        if may_roll_back(self):
            self._rollback()

    def reset(self) -> None:
        """Rolls back, and discards all state that SQL has left (docs/using/pools.md). Since 0.6.0."""
        self.resume(self._first_state)

    def state(self) -> ConnectionState:
        """Reports the state that statements have left, without a round trip. Since 0.6.0."""
        return self._locked(self._state)

    def _state(self) -> ConnectionState:
        self._buffer_rows()
        return state_of(self._open())

    def resume(self, saved: str) -> None:
        """Resets the connection, and continues the one with this `state().saved` as after a lost leader. Since 0.6.0."""
        self._locked(self._resume, saved)

    def _resume(self, saved: str) -> None:
        if not may_roll_back(self):
            refuse_late_work(self)
        self._send_early()
        self._buffer_rows()
        self._turns.note_rollback()
        self._resume_session(saved)
        self._end_watch(by_rollback=True)

    def transaction(self, *, read_only: bool = False) -> AbstractContextManager[Transaction]:
        """`with db.transaction() as tx:` takes the write lock, and commits at its end or rolls back. Since 0.8.0.

        Calls on `tx` from any thread belong to the transaction, and so do calls on this connection from the block's context.
        All others wait, and raise RetryError after their timeout. Inside another transaction() or run_transaction it is a
        savepoint; any other open transaction of the caller is a ProgrammingError. With `read_only` it takes no write lock, and
        reads one state of the database, from this host's copy if the read mode allows that.
        """
        return self._transaction(None, read_only)

    @contextmanager
    def _transaction(self, outer: Level | None, read_only: bool) -> Iterator[Transaction]:
        """As a generator, it also rolls back if a KeyboardInterrupt has kept __exit__ from running."""
        level = Level(self._turns.scope(outer), read_only=read_only)
        try:
            try:
                self._locked(self._begin_level, level, level=outer, purpose="begin")
                yield Transaction(self, level)
                self._locked(self._commit_level, level, level=level)
            except BaseException:
                self._abandon(level)
                raise
        finally:
            if not level.is_left:
                self._abandon(level)

    def run_transaction(self, function: Callable[[Connection], T], *, timeout: float = 30) -> T:
        """Runs function(connection) in a transaction that begins IMMEDIATE, commits, and returns the function's result.

        If the transaction is lost with its leader, the function runs again, for `timeout` seconds and ten times at most. So it
        must not commit, and must have no other effects that may not happen twice. Any other exception rolls back and is raised.
        A transaction that interrupt(), an operator or a limit has ended is not repeated.
        """
        return self._locked(lambda: self._repeat_transaction(function, timeout), purpose="begin")

    def _repeat_transaction(self, function: Callable[[Connection], T], timeout: float) -> T:
        self._send_early()
        refuse_open_transaction(self.in_transaction)
        repeats = Repeats(timeout)
        while True:
            try:
                self._repeats = repeats
                with self:
                    self._ensure_transaction("IMMEDIATE")
                    self._turns.claim(self._turns.scope())
                    self._want_transaction()
                    return function(self)
            except TransactionLostError:
                if not repeats.allows_another():
                    raise
            except BaseException:
                if self._session:
                    self.rollback()  # a signal handler may have raised before __exit__ began
                raise
            finally:
                self._repeats = None

    def describe(self, sql: str) -> StatementInfo:
        """Returns the columns of a statement, and whether it only reads, without running it."""
        return self._locked(self._describe, sql)

    def _describe(self, sql: str) -> StatementInfo:
        statement = self._prepare(sql)
        return describe(statement.handle) if statement else StatementInfo([], read_only=True)

    def restrict(self, restriction: str) -> None:
        """Limits all later SQL to the connection's database ("own_database"), or to reading it ("read_only").

        Call it right after connect(). Nothing can loosen the restriction; see docs/using/restrictions.md. Since 0.6.0.
        """
        self._locked(self._restrict, restriction)

    def _restrict(self, restriction: str) -> None:
        self._ready(self._open(), only_reads=True)
        restrict(self._open(), restriction)
        self._restrictions.add(restriction)
        self._arguments = None

    def hold_lease(
        self, name: str, *, seconds: float = 10, holder: str | None = None, timeout: float | None = None
    ) -> HeldLease:
        """Holds a lease in `with`, which one holder in the cluster has at a time. Only `held.connect()` is fenced. Since 0.7.0.

        Others take over `seconds` after this process has died, and its commits then fail with LeaseLostError. They see it as
        `holder` (default: host name and process id). `timeout` limits the wait for the lease (default: no limit), which then
        raises LeaseTakenError. See docs/using/leases.md.
        """
        return HeldLease(self, name, seconds, holder, timeout)

    def lease(self, name: str, *, seconds: float = 10, holder: str | None = None, timeout: float | None = None) -> Lease:
        """Returns a candidate for a lease that fences this connection, and the work that its `with` block starts.

        The arguments are those of hold_lease, which is the better choice if other tasks or threads do the work.
        """
        return Lease(self, name, seconds, holder, timeout)

    def set_lease(self, lease: BaseLease | None) -> None:
        """Fences this connection with the present grant of another connection's lease; None removes the fence."""
        self._locked(self._set_lease, lease)
        leave_ended_grants(self)

    def database_version(self) -> int:
        """Returns a number that grows with every change of the database, for wait_for_change."""
        return self._database_version()

    def wait_for_change(self, since: int = 0, timeout: float | None = None) -> int | None:
        """Waits until the database has a version above `since`, and returns it; None if it has none after `timeout` seconds.

        Other threads can use the connection meanwhile. A call may return although nothing has changed (docs/using/reads.md).
        Without a leader, it can raise NoLeaderError after the timeout.
        """
        check_wait(since, timeout)
        with Request(lib.dqlitepy_queue_session_await_change, self._open(), since) as request:
            try:
                self._waits.add(request)
                self._open()  # close() may have missed this wait
                if request.wait(math.inf if timeout is None else timeout):
                    self._open()
                    return int(request.result().tail)
            finally:
                self._waits.discard(request)
        version = self._database_version()
        return version if version > since else None

    def interrupt(self) -> None:
        """Ends the statement that another thread is running on this connection, and waits for changes.

        Ctrl-C takes effect only when a statement's rows or result arrive, so not while it waits for the write lock or a leader.
        """
        self._interrupt_session()
        self._end_waits()

    def _end_waits(self) -> None:
        for request in self._waits.copy():
            request.cancel()

    def dump(self, path: str | os.PathLike[str], progress: Report | None = None) -> None:
        """Writes a copy of the database as a SQLite file. progress(done, total) ends it by returning something true."""
        self._copy(lib.dqlitepy_session_dump, progress, text(path, "the path"))

    def restore(
        self,
        path: str | os.PathLike[str],
        progress: Report | None = None,
        *,
        replace: bool = False,
        safety_copy: str | os.PathLike[str] | None = None,
        empty_first: bool = False,
    ) -> None:
        """Makes the database a copy of a SQLite file, atomically. See docs/operating/backup.md.

        A database with tables needs `replace`, and is first copied to `safety_copy`, which must not exist. Unless all members
        use file mode, a file above 480 MiB replaces it only with `empty_first`: other connections then see an empty database
        until the restore is done.
        """
        copy = None if safety_copy is None else text(safety_copy, "the safety copy")
        flags = bool(replace) | bool(empty_first) << 1
        self._copy(lib.dqlitepy_session_restore, progress, text(path, "the path"), flags, copy)

    def load_file(self, path: str | os.PathLike[str], progress: Report | None = None) -> None:
        """Adds the tables of a SQLite file to a database that has nothing of the same names."""
        self._copy(lib.dqlitepy_session_load_file, progress, text(path, "the path"))

    def load_script(self, script: str, progress: Report | None = None) -> None:
        """Runs a script of any size, such as sqlite3's .dump writes it, in transactions of bounded size."""
        sql = sql_bytes(script)
        self._copy(lib.dqlitepy_session_load_script, progress, sql, len(sql))

    def _copy(self, function: Callable[..., int], progress: Report | None, *arguments: object) -> None:
        def stop() -> None:
            lib.dqlitepy_session_interrupt(self._session)

        def call(report: object) -> int:
            return function(self._open(), *arguments, report, None)

        def copy() -> None:
            self._ready(self._open(), only_reads=function is lib.dqlitepy_session_dump)
            if progress:
                with_progress(call, progress, stop)  # the function expects the caller's thread, and lets signal handlers run
            else:
                interruptible(lambda: check(call(Progress())), stop)

        self._locked(copy)

    def close(self) -> None:
        """Closes the connection; an open transaction is rolled back. Calls of other threads on it end.

        A second call is an error, as PEP 249 has it for anything that is done with a closed connection.
        """
        if self._parents_state is None:
            self._open()
        self._close(self._end_waits)

    def __enter__(self) -> Connection:
        """Begins a block, which takes turns with those of other threads. Inside transaction() it is a savepoint."""
        if level := self._turns.enter_block(sys._getframe().f_back):
            try:
                self._locked(self._begin_level, level, purpose="begin")
            except BaseException:
                self._abandon(level)
                raise
        return self

    def __exit__(self, kind: type[BaseException] | None, *_: object) -> None:
        """Commits; rolls back after an exception, also one of the commit. The connection stays open, as in sqlite3."""
        scope, has_failed, is_abandoned = self._turns.ending_block(sys._getframe().f_back), True, True
        if isinstance(scope, Level):
            try:
                if kind is None:
                    self._locked(self._commit_level, scope, level=scope)
                    has_failed = False
            finally:
                if has_failed:
                    self._abandon(scope)
            return
        try:
            if kind is None:
                self.commit()
            else:
                self.rollback()
            has_failed, is_abandoned = kind is not None, False
        except BaseException:
            with suppress(Error):  # it would hide an unknown outcome
                self.rollback()
                is_abandoned = False
            raise
        finally:
            if scope:
                self._turns.leave(scope, has_failed=has_failed, is_abandoned=is_abandoned)


class Transaction:
    """The `tx` of Connection.transaction. Any thread may run statements on it until its block ends. Since 0.8.0."""

    __slots__ = ("_connection", "_level")

    def __init__(self, connection: Connection, level: Level) -> None:
        self._connection, self._level = connection, level

    def cursor(self) -> Cursor:
        """Returns a new cursor whose statements belong to the transaction. Its rows can be read after the block too."""
        cursor = self._connection.cursor()
        cursor._level = self._level
        return cursor

    def execute(self, sql: str, parameters: Parameters = ()) -> Cursor:
        """Runs one statement on a new cursor, and returns that cursor."""
        return self.cursor().execute(sql, parameters)

    def executemany(self, sql: str, sets: Iterable[Parameters]) -> Cursor:
        """Calls `executemany` of a new cursor, and returns that cursor."""
        return self.cursor().executemany(sql, sets)

    def executescript(self, script: str) -> Cursor:
        """Runs all statements of a text, which must not end the transaction."""
        return self.cursor().executescript(script)

    def transaction(self, *, read_only: bool = False) -> AbstractContextManager[Transaction]:
        """Sets a savepoint in `with`. Other threads' calls on the outer `tx` wait, because a failure would undo them too."""
        return self._connection._transaction(self._level, read_only)


class HeldLease(Hold):
    """The result of Connection.hold_lease. `with` acquires the lease, and releases it at its end. Since 0.7.0."""

    def __init__(self, first: Connection, name: str, seconds: float, holder: str | None, timeout: float | None) -> None:
        super().__init__(name, seconds, holder, timeout)
        self._open(first._open())
        self._arguments = first._arguments_for_lease()

    def connect(self, **changes: Any) -> Connection:
        """Opens a connection that can commit only while this grant lasts, whoever uses it. The caller commits and closes it.

        It gets the arguments with which the lease's first connection was opened, and `changes`, such as `database="other.db"`.
        """
        fence = self._granted_fence()
        fence.check()
        connection = connect(**self._arguments | changes)
        try:
            fence.attach(connection)
        except BaseException:
            connection.close()
            raise
        return connection


class Cursor(BlockingCursor):
    """Runs statements and reads their rows, which come from the node as they are needed."""

    connection: Connection

    def execute(self, sql: str, parameters: Parameters = ()) -> Cursor:
        """Runs one statement. The parameters are a sequence for `?`, or a mapping for `:name`."""
        self.connection._locked(self._execute, sql, parameters, level=self._level)
        return self

    def executemany(self, sql: str, sets: Iterable[Parameters]) -> Cursor:
        """Runs a statement for all sets of parameters in one call to the cluster: for all of them, or for none.

        If the connection is used while an iterator is read, the sets so far are run first, and stay if a later one fails.
        """
        self.connection._locked(self._execute_many, sql, sets, level=self._level)
        return self

    def executescript(self, script: str) -> Cursor:
        """As executescript() of the connection."""
        self.connection._locked(self._execute_script, script, level=self._level)
        return self

    def fetchone(self) -> Any:
        """Returns the next row, or None."""
        try:
            return self.__next__()  # next() would enter the interpreter anew
        except StopIteration:
            return None

    def fetchmany(self, size: int | None = None) -> list[Any]:
        """Returns up to `size` further rows; default: `arraysize`."""
        return list(itertools.islice(self, self._limit(size)))

    def fetchall(self) -> list[Any]:
        """Returns the remaining rows."""
        return self._convert_all(self.connection._locked(self._use, self._all_rows, purpose="fetch"))

    def __iter__(self) -> Iterator[Any]:
        return self

    def __next__(self) -> Any:
        if self._closed or not self.connection._session or self.description is None:
            self._readable()
        try:
            row = self._fetched.popleft() if self._fetched and not self._is_in_use else None
        except IndexError:  # a nested call or another thread was faster
            row = None
        if row is None and (row := self.connection._locked(self._use, self._next_row, purpose="fetch")) is None:
            raise StopIteration
        is_plain = self.row_factory is None and self.connection.text_factory is str and not self._conversions
        return row if is_plain else self._convert(row)

    def close(self) -> None:
        """Closes the cursor, and discards its unread rows."""
        if self._is_in_use or self._closer or self._rows or self._spool:
            self.connection._locked(self._use, self._close, purpose="fetch")
        else:
            self._discard()

    def setinputsizes(self, sizes: object) -> None:
        """Does nothing: no sizes are needed."""

    def setoutputsize(self, size: int, column: int | None = None) -> None:
        """Does nothing: values of any size are read whole."""

    def __enter__(self) -> Cursor:
        return self

    def __exit__(self, kind: type[BaseException] | None, *_: object) -> None:
        self.close()
