"""The driver for asyncio. No thread waits: the library's queues tell the event loop when a result is there.

    async with libdqlitepy.aio.connect(node, "app.db") as connection:
        async with connection.execute("SELECT * FROM t") as cursor:
            async for row in cursor:
                print(row)

Names, values, errors and transactions are those of libdqlitepy.connect. Tasks that share a connection wait for each other,
and should write in `async with connection.transaction() as tx:`. A task that is cancelled ends its
statement, and rolls back a transaction which that call has begun. rollback() finishes however often it is cancelled.
"""

from __future__ import annotations

import asyncio
import os
import sys
import weakref
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine, Generator, Iterable
from contextlib import AbstractAsyncContextManager, asynccontextmanager, suppress
from functools import cached_property
from time import monotonic
from typing import Any, TypeVar, cast

from libdqlitepy import _steps, errors
from libdqlitepy._aio_held import AsyncHold
from libdqlitepy._aio_lease import Lease
from libdqlitepy._aio_queue import OTHER_LOOP, Queue
from libdqlitepy._aio_shield import in_executor, on_thread, shielded
from libdqlitepy._base import (
    LEGACY_TRANSACTION_CONTROL,
    AnyNode,
    BaseConnection,
    BaseCursor,
    Options,
    check_wait,
    parse_mode,
)
from libdqlitepy._columns import StatementInfo, describe, register_converter
from libdqlitepy._forks import follow_forks
from libdqlitepy._held import Fence
from libdqlitepy._inference import (
    leave_ended_grants,
    may_roll_back,
    needed_fence,
    refuse_late_work,
    set_lease,
    switch_fence,
    ties,
)
from libdqlitepy._inquiries import Inquiry, count_orphans, refuse_new_orphans, target_of
from libdqlitepy._lease import BaseLease
from libdqlitepy._library import check, lib
from libdqlitepy._repeat import Repeats, refuse_open_transaction
from libdqlitepy._restriction import restrict
from libdqlitepy._row import Row
from libdqlitepy._state import ConnectionState, state_of
from libdqlitepy._statement import Parameters, Statement, prepared, sql_bytes
from libdqlitepy._target import connect_arguments
from libdqlitepy._turns import Level, Purpose, Scope, Turns, Waiter, entered, refuse_failed_level
from libdqlitepy._values import Values, register_adapter
from libdqlitepy.errors import (
    DatabaseError,
    Error,
    IntegrityError,
    NotSupportedError,
    OperationalError,
    ProgrammingError,
)

__all__ = [
    "Connection",
    "Cursor",
    "DatabaseError",
    "Error",
    "HeldLease",
    "IntegrityError",
    "Lease",
    "NotSupportedError",
    "OperationalError",
    "ProgrammingError",
    "Row",
    "Transaction",
    "connect",
    "register_adapter",
    "register_converter",
]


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
    ) -> None:
        self._options = Options(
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
        self._connection: Connection | None = None
        self._fence: Fence | None = None  # of the lease that hands the connection out

    async def _new_connection(self) -> Connection:
        options, queue = self._options, Queue()
        if target := options.target:
            # If the task is cancelled, the collector closes the connection.
            return await in_executor(lambda: follow_forks(Connection(queue, target.open_session(options.database), options)))
        opening = queue.request(*options.opening, unwanted=lib.dqlitepy_session_close)
        try:
            result = await asyncio.wait_for(opening, options.timeout_ms / 1000 if options.timeout_ms else None)
        except asyncio.TimeoutError:
            queue.close()
            raise errors.NoLeaderError(f"no leader was found within {options.timeout_ms} ms") from None
        except BaseException:
            queue.close()
            raise
        return Connection(queue, result.handle, options)

    async def _connect(self) -> Connection:
        options, connection = self._options, await self._new_connection()
        if self._fence:
            try:
                self._fence.attach(connection)
            except BaseException:
                connection.terminate()
                raise
        if options.pragma:
            await connection._run(options.pragma)
            connection._keep_first_state()
        return connection

    def __await__(self) -> Generator[object, None, Connection]:
        return self._connect().__await__()

    async def __aenter__(self) -> Connection:
        self._connection = await self._connect()
        return self._connection

    async def __aexit__(self, kind: type[BaseException] | None, *_: object) -> None:
        if self._connection:
            await self._connection.close()


def open(database: str | os.PathLike[str], **keys: Any) -> connect:  # noqa: A001 (__all__ leaves it out)
    """As libdqlitepy.open. Use it with `await`, or in `async with`, which closes the connection. Since 0.7.0."""
    return connect(**connect_arguments(database, keys))


class _Execution(Coroutine[Any, Any, "Cursor"]):
    """A coroutine that gives a cursor. In `async with` it closes the cursor at the end."""

    def __init__(self, coroutine: Coroutine[Any, Any, Cursor]) -> None:
        self._coroutine = coroutine

    def send(self, value: Any) -> Any:
        return self._coroutine.send(value)

    def throw(self, *exception: Any) -> Any:
        return self._coroutine.throw(*exception)

    def close(self) -> None:
        self._coroutine.close()

    def __await__(self) -> Generator[Any, None, Cursor]:
        return self._coroutine.__await__()

    async def __aenter__(self) -> Cursor:
        self._cursor = await self._coroutine
        return self._cursor

    async def __aexit__(self, *_: object) -> None:
        await self._cursor.close()


T = TypeVar("T")


class _Shortcuts:
    """The calls of connections and transactions that make their own cursor."""

    __slots__ = ()

    def _new_cursor(self) -> Cursor:
        raise NotImplementedError

    def execute(self, sql: str, parameters: Parameters | None = ()) -> _Execution:
        """Runs one statement on a new cursor, and returns that cursor."""
        return _Execution(self._new_cursor().execute(sql, parameters))

    def executemany(self, sql: str, sets: Iterable[Parameters]) -> _Execution:
        """Calls `executemany` of a new cursor, and returns that cursor."""
        return _Execution(self._new_cursor().executemany(sql, sets))

    def executescript(self, script: str) -> _Execution:
        """Runs all statements of a text. Each is committed by itself, unless a transaction is open or the text begins one."""
        return _Execution(self._new_cursor().executescript(script))

    async def execute_fetchall(self, sql: str, parameters: Parameters | None = ()) -> list[Any]:
        """Runs a statement and returns its rows, if it has any."""
        cursor = await self.execute(sql, parameters)
        return await cursor.fetchall() if cursor.description else []

    async def execute_insert(self, sql: str, parameters: Parameters | None = ()) -> tuple[int] | None:
        """Runs an INSERT and returns a tuple of its `lastrowid`; None without one."""
        cursor = await self.execute(sql, parameters)
        return None if cursor.lastrowid is None else (cursor.lastrowid,)


class Connection(BaseConnection, _Shortcuts):
    """A session with a database. It can be used in one event loop after another."""

    def __init__(self, queue: Queue, session: int, options: Options) -> None:
        super().__init__(session, options)
        self._turns = Turns(blocks_thread=False)
        self._queue = queue
        self._loop: asyncio.AbstractEventLoop | None = None
        self._lock = asyncio.Lock()
        self._reading: weakref.ref[Cursor] | None = None  # whose rows keep the session from doing anything else

    @cached_property
    def _queue(self) -> Queue:
        """Replaces the parent's queue in a forked child."""
        return Queue()

    def _state_for_child(self, patience: float) -> str | None:
        return None if self._lock.locked() else super()._state_for_child(patience)

    def _leave_parent(self, saved: str) -> None:
        super()._leave_parent(saved)
        vars(self).pop("_queue", None)
        self._loop, self._lock, self._turns = None, asyncio.Lock(), Turns(blocks_thread=False)

    def _loop_lock(self) -> asyncio.Lock:
        """Returns the lock at which tasks wait for each other. A lock belongs to one event loop."""
        if (loop := asyncio.get_running_loop()) is not self._loop:
            if (self._lock.locked() or self._turns.waiters) and not self._is_inherited:
                raise ProgrammingError(OTHER_LOOP)
            self._loop, self._lock = loop, asyncio.Lock()
        return self._lock

    async def _in_turn(
        self, call: Callable[..., Awaitable[T]], *arguments: object, level: Level | None = None, purpose: Purpose = "call"
    ) -> T:
        """Makes a call while other tasks wait. If it is cancelled, a transaction that it has begun is rolled back."""
        lock, turns = self._loop_lock(), self._turns
        scope = turns.scope(level) if level or entered.get() else turns.outside
        since = monotonic()
        await lock.acquire()
        takes_turn = turns.owner or turns.waiters or scope is not turns.outside or purpose == "begin"
        if purpose == "begin" or (takes_turn and not turns.is_free(scope, purpose, self._session)):
            waiter = Waiter(scope, level, purpose, self._timeout, since)
            if not await self._wait_for_turn(waiter, lock):
                return cast("T", None)
            scope = waiter.scope
        began, has_failed, was_inside = monotonic(), True, True
        try:
            turns.running = scope if takes_turn else None
            if not (was_inside := _steps.in_transaction(self._session) == 1):
                turns.last_writer = weakref.ref(asyncio.current_task() or self)
            result = await call(*arguments)
            has_failed = False
            return result
        except asyncio.CancelledError:
            if not was_inside and self._session and self.in_transaction:
                with suppress(Error):  # then the transaction has ended with its connection
                    await shielded(self, self._rollback)
            raise
        finally:
            lock.release()
            if turns.running:
                turns.finish(self._session, began, has_failed)
                turns.running = None
            if self._watch:
                self._check_watch()

    async def _wait_for_turn(self, waiter: Waiter, lock: asyncio.Lock) -> bool:
        """Gives the lock up meanwhile. The caller has it again only if the result is True."""
        turns, bell, has_lock, will_run = self._turns, asyncio.Event(), True, False
        waiter.wake = bell.set
        try:
            while True:
                if turns.abandoned():
                    await shielded(self, self._undo_abandoned)
                bell.clear()
                if not (seconds := turns.pause_for(waiter, in_transaction=self.in_transaction)):
                    will_run = not waiter.is_needless
                    return will_run
                has_lock = False
                lock.release()
                timer = asyncio.get_running_loop().call_later(seconds, bell.set)
                try:
                    await bell.wait()
                finally:
                    timer.cancel()
                has_lock = await lock.acquire()
        finally:
            if has_lock and not will_run:
                lock.release()
            turns.dismiss(waiter, will_run=will_run)

    def cursor(self) -> Cursor:
        """Returns a new cursor; `await` in front of the call is allowed."""
        self._open()
        return Cursor(self)

    def _new_cursor(self) -> Cursor:
        return Cursor(self)

    async def _run(self, sql: str) -> None:
        await self._buffer_rows()
        encoded = sql_bytes(sql)
        await self._queue.request(lib.dqlitepy_queue_session_exec, self._open(), encoded, len(encoded), None, 0)

    async def begin(self, mode: str = "DEFERRED", *, foreign_keys: bool = True) -> None:
        """As begin() of a connection that waits."""
        await self._in_turn(self._begin_for_caller, f"BEGIN {parse_mode(mode)}", foreign_keys)

    async def _begin_for_caller(self, sql: str, foreign_keys: bool) -> None:
        self._turns.note_change(self._session)
        await self._begin(sql, foreign_keys)

    async def _begin(self, sql: str, foreign_keys: bool) -> None:
        await self._make_ready()
        await self._follow_grants()
        if foreign_keys:
            await self._run(sql)
        else:
            await self._begin_without_foreign_keys(sql)
        self._want_transaction()

    async def _begin_without_foreign_keys(self, sql: str) -> None:
        if self.in_transaction:
            raise ProgrammingError("foreign keys cannot be switched off inside a transaction")
        self._orphans = {}
        try:
            await self._run(self._switch_foreign_keys(off=True))
            await self._run(sql)
            self._orphans = await self._ask(count_orphans())
        except Exception:
            await self._rollback()
            raise

    async def _ask(self, inquiry: Inquiry[T]) -> T:
        cursor = self.cursor()
        try:
            query = next(inquiry)
            while True:
                try:
                    await cursor._execute(*query)
                    rows = await cursor._all_rows()
                except Error as error:
                    query = inquiry.throw(error)
                else:
                    query = inquiry.send(rows)
        except StopIteration as end:
            return cast("T", end.value)

    async def commit(self) -> None:
        """Commits the transaction, if one is open."""
        await self._in_turn(self._commit, purpose="commit")

    async def _commit(self) -> None:
        refuse_late_work(self)
        self._turns.check_commit()
        self._has_unprotected_read = False
        self._end_watch()  # the program does not rely on an implicit commit
        if self.in_transaction:
            if self._orphans is not None:
                await self._ask(refuse_new_orphans(self._orphans))
            await self._run("COMMIT")

    def _commit_for_autocommit(self) -> None:
        if self.in_transaction:
            raise ProgrammingError("a transaction is open: await commit() or rollback() before you switch to autocommit")

    async def rollback(self) -> None:
        """Rolls the transaction back, if one is open. A cancellation takes effect only afterwards."""
        self._has_unprotected_read = False
        if self._loop_lock().locked() or self.in_transaction or self._turns.scope().is_lost:
            await shielded(self, lambda: self._in_turn(self._rollback_own, purpose="rollback"))

    async def _rollback_own(self) -> None:
        if may_roll_back(self):
            await self._rollback()

    async def _rollback(self) -> None:
        if self.in_transaction:
            self._turns.note_rollback()
            if repeats := self._repeats:
                with suppress(Error):
                    await self._run("")  # waits for the requests that close rows
                repeats.note_state(self._session)
            try:
                await self._run("ROLLBACK")
            except errors.TransactionLostError:  # from a library before 0.6
                await self._run("ROLLBACK")
            self._end_watch(by_rollback=True)

    async def reset(self) -> None:
        """As reset() of a connection that waits. A cancellation takes effect only afterwards."""
        await self.resume(self._first_state)

    async def state(self) -> ConnectionState:
        """As state() of a connection that waits."""
        return await self._in_turn(self._state)

    async def _state(self) -> ConnectionState:
        await self._run("")  # waits for the requests that close rows
        return state_of(self._open())

    async def resume(self, saved: str) -> None:
        """As resume() of a connection that waits. A cancellation takes effect only afterwards."""
        await shielded(self, lambda: self._in_turn(self._resume, saved))

    async def _resume(self, saved: str) -> None:
        if not may_roll_back(self):
            refuse_late_work(self)
        await self._run("")  # waits for the requests that close rows
        if self.in_transaction:
            self._turns.note_rollback()
            await on_thread(self, self._resume_session, saved)
        else:
            self._resume_session(saved)
        self._end_watch(by_rollback=True)

    def transaction(self, *, read_only: bool = False) -> AbstractAsyncContextManager[Transaction]:
        """As transaction() of a connection that waits, in `async with`. The block's tasks belong to it. Since 0.8.0."""
        return self._transaction(None, read_only)

    @asynccontextmanager
    async def _transaction(self, outer: Level | None, read_only: bool) -> AsyncIterator[Transaction]:
        level = Level(self._turns.scope(outer), read_only=read_only)
        await self._in_turn(self._begin_level, level, level=outer, purpose="begin")
        try:
            yield Transaction(self, level)
            await self._in_turn(self._commit_level, level, level=level)
        except BaseException:
            await self._abandon(level)
            raise

    async def _begin_level(self, level: Level) -> None:
        if mode := self._plan_level(level):
            await self._begin_or_undo(mode)
        elif level.savepoint:
            await self._run(f"SAVEPOINT {level.savepoint}")
        self._turns.push(level)

    async def _begin_or_undo(self, mode: str) -> None:
        """Leaves no transaction without an owner, for which all others would wait."""
        try:
            await self._begin(f"BEGIN {mode}", foreign_keys=True)
        except Error:
            if self._session:
                await self._rollback()
            raise

    async def _commit_level(self, level: Level) -> None:
        self._turns.close(level)
        try:
            if not level.is_nested:
                await self._commit()
            elif level.savepoint:
                await self._run(f"RELEASE {level.savepoint}")
        except Error:
            with suppress(Error):  # before another task gets the lock, and waits for a leader with it
                await shielded(self, self._undo_abandoned)
            raise
        self._turns.pop(level)

    async def _abandon(self, level: Level) -> None:
        async def undo() -> None:
            async with self._loop_lock():
                await self._undo_abandoned()

        if self._turns.abandon(level):
            with suppress(Error):  # it would hide an unknown outcome, and the next caller tries again
                await shielded(self, undo)

    async def _undo_abandoned(self) -> None:
        while scope := self._turns.abandoned():
            if not await self._undo_savepoint(scope):
                await self._rollback()
            self._turns.note_undone(scope, in_transaction=self.in_transaction)

    async def _undo_savepoint(self, scope: Scope) -> bool:
        """Returns False if the whole transaction has to be rolled back instead."""
        if not isinstance(scope, Level) or not scope.is_nested:
            return False
        try:
            if scope.savepoint:
                await self._run(f"ROLLBACK TO {scope.savepoint}; RELEASE {scope.savepoint}")
        except Error as error:
            return isinstance(error, errors.TransactionLostError)  # the outer level gets that error too
        return True

    async def run_transaction(self, function: Callable[[Connection], Awaitable[T]], *, timeout: float = 30) -> T:
        """Runs function(connection) in a transaction that begins IMMEDIATE, commits, and returns the function's result.

        If the transaction is lost with its leader, the function runs again, for `timeout` seconds and ten times at most. So it
        must not commit, and must have no other effects that may not happen twice. Any other exception rolls back and is raised.
        A transaction that interrupt(), an operator or a limit has ended is not repeated.
        """
        repeats = Repeats(timeout)
        while True:
            try:
                # Before `with`: if this fails, an open transaction is not this call's to roll back.
                await self._in_turn(self._begin_attempt, repeats, purpose="begin")
                async with self:
                    self._turns.claim(self._turns.scope())
                    return await function(self)
            except errors.TransactionLostError:
                if not repeats.allows_another():
                    raise
            finally:
                if self._repeats is repeats:
                    self._repeats = None

    async def _begin_attempt(self, repeats: Repeats) -> None:
        refuse_open_transaction(self.in_transaction)
        refuse_failed_level(self._turns.scope())
        self._repeats = repeats
        await self._begin_or_undo("IMMEDIATE")

    async def describe(self, sql: str) -> StatementInfo:
        """Returns the columns of a statement, and whether it only reads, without running it."""
        return await self._in_turn(self._describe, sql)

    async def _describe(self, sql: str) -> StatementInfo:
        await self._make_ready()
        statement = await self._prepare(sql)
        return await on_thread(self, describe, statement.handle) if statement else StatementInfo([], read_only=True)

    async def restrict(self, restriction: str) -> None:
        """As restrict() of a connection that waits. Since 0.6.0."""
        await self._in_turn(self._restrict, restriction)

    async def _restrict(self, restriction: str) -> None:
        await self._make_ready()
        await self._run("")  # waits for the requests that close rows
        await on_thread(self, restrict, self._open(), restriction)
        self._restrictions.add(restriction)
        self._arguments = None

    def hold_lease(
        self, name: str, *, seconds: float = 10, holder: str | None = None, timeout: float | None = None
    ) -> HeldLease:
        """As hold_lease() of a connection that waits. Use it in `async with`. Since 0.7.0."""
        return HeldLease(self, name, seconds, holder, timeout)

    def lease(self, name: str, *, seconds: float = 10, holder: str | None = None, timeout: float | None = None) -> Lease:
        """As lease() of a connection that waits. Use it in `async with`."""
        return Lease(self, name, seconds, holder, timeout)

    async def set_lease(self, lease: BaseLease | None) -> None:
        """As set_lease() of a connection that waits."""
        await self._in_turn(self._set_lease, lease)
        leave_ended_grants(self)

    async def _set_lease(self, lease: BaseLease | None) -> None:
        await self._run("")  # waits for the requests that close rows
        set_lease(self, lease)

    async def _follow_grants(self, *, only_reads: bool = False) -> None:
        while (grant := needed_fence(self, only_reads=only_reads)) is not self._fence:
            await self._run("")
            switch_fence(self, grant)

    async def database_version(self) -> int:
        """Returns a number that grows with every change of the database, for wait_for_change."""
        return await in_executor(self._database_version)

    async def wait_for_change(self, since: int = 0, timeout: float | None = None) -> int | None:
        """As wait_for_change() of a connection that waits. Other tasks can use the connection meanwhile."""
        check_wait(since, timeout)
        request = self._queue.request(lib.dqlitepy_queue_session_await_change, self._open(), since)
        try:
            return (await asyncio.wait_for(request, timeout)).tail
        except asyncio.TimeoutError:
            version = await self.database_version()
        return version if version > since else None

    def interrupt(self) -> None:
        """Ends the statement that another task is running on this connection, and waits for changes."""
        self._interrupt_session()
        self._queue.cancel_all()

    def terminate(self) -> None:
        """Closes the connection at once, without waiting for the event loop; an open transaction is rolled back."""
        self._close(self._queue.close)

    async def close(self) -> None:
        """Closes the connection; an open transaction is rolled back."""
        self.terminate()

    async def __aenter__(self) -> Connection:
        """Begins a block, which takes turns with those of other tasks. Inside transaction() it is a savepoint."""
        if level := self._turns.enter_block(sys._getframe().f_back):
            await self._in_turn(self._begin_level, level, purpose="begin")
        return self

    async def __aexit__(self, kind: type[BaseException] | None, *_: object) -> None:
        """Commits; rolls back after an exception, also one of the commit. The connection stays open."""
        scope = self._turns.ending_block(sys._getframe().f_back)
        if kind is not None:
            await self._fail_block(scope)
            return
        try:
            await (self._in_turn(self._commit_level, scope, level=scope) if isinstance(scope, Level) else self.commit())
        except BaseException:
            with suppress(Error):  # it would hide an unknown outcome
                await self._fail_block(scope)
            raise
        if scope:
            self._turns.leave(scope, has_failed=False, is_abandoned=False)

    async def _fail_block(self, scope: Scope | None) -> None:
        if isinstance(scope, Level):
            await self._abandon(scope)
            return
        is_abandoned = True
        try:
            if scope:
                scope.has_failed = True  # so that no change of its tasks follows the rollback
            if self._session:
                await self.rollback()
            is_abandoned = False
        finally:
            if scope:
                self._turns.leave(scope, has_failed=True, is_abandoned=is_abandoned)

    async def _make_ready(self) -> None:
        """Prepares the session for the next statement."""
        await self._buffer_rows()
        if self._lacks_foreign_keys():
            await self._run(self._switch_foreign_keys(off=False))
            self._orphans = None

    def _is_reading(self) -> bool:
        cursor = self._reading and self._reading()
        return bool(cursor and cursor._rows.value)

    async def _buffer_rows(self) -> None:
        if cursor := self._reading and self._reading():
            await cursor._spool_all()
        self._reading = None

    async def _prepare(self, sql: str) -> Statement | None:
        statement = self._statements.pop(sql, None)
        if not statement:
            encoded, finalize = sql_bytes(sql), lib.dqlitepy_statement_finalize
            result = await self._queue.request(
                lib.dqlitepy_queue_session_prepare, self._open(), encoded, len(encoded), unwanted=finalize
            )
            statement = prepared(sql, result.handle, result.tail, len(encoded))
        if statement:
            self._statements.keep(statement)  # at once, because tasks take turns
        return statement

    async def _begin_for(self, statement: Statement) -> None:
        if self._fence or ties.get():
            await self._follow_grants(only_reads=statement.kind.reads)
        if self._may_be_temporary(statement):
            statement.target = await self._ask(target_of(statement))
        if (mode := self._mode_for(statement)) != statement.begin and not statement.set_begin(mode):
            await self._run(f"BEGIN {mode}")


class Transaction(_Shortcuts):
    """As libdqlitepy.Transaction, for any task of the connection's event loop. Since 0.8.0."""

    __slots__ = ("_connection", "_level")

    def __init__(self, connection: Connection, level: Level) -> None:
        self._connection, self._level = connection, level

    def cursor(self) -> Cursor:
        """Returns a new cursor whose statements belong to the transaction. Its rows can be read after the block too."""
        cursor = self._connection.cursor()
        cursor._level = self._level
        return cursor

    _new_cursor = cursor

    def transaction(self, *, read_only: bool = False) -> AbstractAsyncContextManager[Transaction]:
        """Sets a savepoint in `async with`. Calls of tasks outside that block wait, because a failure would undo them too."""
        return self._connection._transaction(self._level, read_only)


class HeldLease(AsyncHold):
    """As libdqlitepy.HeldLease, with `await` and `async with`. Since 0.7.0."""

    def __init__(self, first: Connection, name: str, seconds: float, holder: str | None, timeout: float | None) -> None:
        super().__init__(name, seconds, holder, timeout)
        self._open(first._open())
        self._arguments = first._arguments_for_lease()

    def connect(self, **changes: Any) -> connect:
        """As libdqlitepy.HeldLease.connect. Use it with `await`, or in `async with`, which closes without a commit."""
        fence = self._granted_fence()
        fence.check()
        opening = connect(**self._arguments | changes)
        opening._fence = fence
        return opening


class Cursor(BaseCursor):
    """Runs statements and reads their rows, which come from the node as they are needed."""

    connection: Connection

    def __init__(self, connection: Connection) -> None:
        super().__init__(connection)
        self._is_loading = False  # whether a request for more rows may be running

    def __await__(self) -> Generator[Any, None, Cursor]:
        return self.__aenter__().__await__()

    async def execute(self, sql: str, parameters: Parameters | None = ()) -> Cursor:
        """Runs one statement. The parameters are a sequence for `?`, or a mapping for `:name`."""
        await self.connection._in_turn(self._execute, sql, () if parameters is None else parameters, level=self._level)
        return self

    async def _execute(self, sql: str, parameters: Parameters) -> None:
        await self._reset()
        if statement := await self.connection._prepare(sql):
            values = statement.values(parameters)
            await self.connection._begin_for(statement)
            check(_steps.bind(statement.handle, values))
            if statement.kind.counts:
                result = await self.connection._queue.request(lib.dqlitepy_queue_statement_exec, statement.handle)
                self._note_changes(statement, result.last_insert_id, result.rows_affected)
            else:
                try:
                    await self._query(statement)
                except BaseException as error:
                    self._forget_result()
                    self._drop_rows()  # those of a change hold the write lock
                    if watch := self.connection._watch:
                        watch.note_failure(statement, error)
                    raise
            self.connection._note_statement(statement)

    async def _query(self, statement: Statement) -> None:
        queue = self.connection._queue
        self.connection._reading = weakref.ref(self)
        result = await queue.request(lib.dqlitepy_queue_statement_query, statement.handle, unwanted=queue.close_rows)
        self._rows.value, self._closer, self._is_loading = result.handle, queue.closer_of(result.handle), False
        self._describe(statement)
        if not self.description:
            await queue.request(lib.dqlitepy_queue_rows_close, self._detach_rows())
        elif statement.kind.changes:
            await self._buffer_all()
            if self._failure:
                raise self._failure
            self._note_changes(statement, None, len(self._fetched))
        else:
            await self._fill()

    async def executemany(self, sql: str, sets: Iterable[Parameters]) -> Cursor:
        """Runs a statement for all sets of parameters in one call to the cluster: for all of them, or for none."""
        await self.connection._in_turn(self._execute_many, sql, sets, level=self._level)
        return self

    async def _execute_many(self, sql: str, sets: Iterable[Parameters]) -> None:
        await self._reset()
        if statement := await self.connection._prepare(sql):
            batch = statement.all_values(sets)  # an iterator may reuse its row
            await self.connection._begin_for(statement)
            statement.add_batch(batch)
            result = await self.connection._queue.request(lib.dqlitepy_queue_statement_exec_batch, statement.handle)
            self.rowcount = result.rows_affected
            self.connection._note_statement(statement)

    async def executescript(self, script: str) -> Cursor:
        """As executescript() of the connection."""
        await self.connection._in_turn(self._execute_script, script, level=self._level)
        return self

    async def _execute_script(self, script: str) -> None:
        await self._reset()
        await self.connection._follow_grants()
        self.connection._note_script(script)
        await self.connection._run(script)

    async def _reset(self) -> None:
        self._open()
        self._forget_result()
        self._drop_rows()
        await self.connection._make_ready()

    async def fetchone(self) -> Any:
        """Returns the next row, or None."""
        return self._convert(self._fetched.popleft()) if await self._has_next() else None

    async def fetchmany(self, size: int | None = None) -> list[Any]:
        """Returns up to `size` further rows; default: `arraysize`."""
        limit = self._limit(size)
        # No row is taken before the last wait, so a cancelled call loses none.
        if len(self._fetched) < limit and self._has_more():
            async with self.connection._loop_lock():
                while len(self._fetched) < limit and self._has_more():
                    await self._fetch()
        if len(self._fetched) < limit:
            return self._convert_all(self._all_values())
        return [self._convert(self._fetched.popleft()) for _ in range(limit)]

    async def fetchall(self) -> list[Any]:
        """Returns the remaining rows."""
        self._readable()
        async with self.connection._loop_lock():
            return self._convert_all(await self._all_rows())

    async def __aiter__(self) -> AsyncIterator[Any]:
        while await self._has_next():
            yield self._convert(self._fetched.popleft())

    async def _has_next(self) -> bool:
        self._readable()
        if not self._fetched and self._has_more():
            async with self.connection._loop_lock():
                await self._fill()
        return self._has_row()

    async def _fill(self) -> None:
        """Waits for a row, the end or an error."""
        while not self._fetched and self._has_more():
            await self._fetch()
        self._has_row()

    async def _fetch(self, *, for_other: bool = False) -> None:
        """Takes the next rows. A failure is raised when those rows are fetched, and not by whoever else needs the session.

        `for_other` means that this task only needs the session, so its cancellation must not end the statement.
        """
        try:
            is_pending = self._is_loading and (for_other or not self._spool)
            code = errors.MORE if is_pending else self._take_page(for_other)
            if code == errors.MORE:
                self._is_loading, began = True, monotonic()
                await self.connection._queue.request(lib.dqlitepy_queue_rows_more, self._rows, runs_on=for_other)
                self._is_loading = False
                if (turns := self.connection._turns).owner and not turns.running:
                    turns.note_time(turns.scope(), began)
            elif code == errors.DONE:
                check(_steps.close_rows(self._detach_rows()))
        except Error as error:
            self._failure = error
            self._drop_rows()

    async def _all_rows(self) -> list[Values]:
        await self._buffer_all()
        return self._all_values()

    async def _buffer_all(self) -> None:
        while self._has_more():
            await self._fetch()

    async def _spool_all(self) -> None:
        while self._rows.value:
            await self._fetch(for_other=True)

    def _detach_rows(self) -> int:
        """Returns the handle of the rows, which the caller has to close."""
        if self._closer:
            self._closer.disarm()
        rows, self._rows.value = self._rows.value, 0
        return rows

    def _drop_rows(self) -> None:
        self._rows.value = 0
        if self._closer:
            self._closer()

    async def close(self) -> None:
        """Closes the cursor, and discards its unread rows."""
        self._discard()
        self._drop_rows()

    async def __aenter__(self) -> Cursor:
        return self

    async def __aexit__(self, kind: type[BaseException] | None, *_: object) -> None:
        await self.close()
