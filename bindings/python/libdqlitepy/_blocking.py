"""Orders the calls on a blocking connection: those of several threads, and those that begin inside another one.

Python can run a finalizer or a signal handler between any two bytecodes. It may use the connection, and it may raise.

* A nested call cannot wait for the outer one. It runs at once, and may undo what that has arranged: it can end the transaction,
  or leave rows open. So a call first copies its handle into a *guard*, then arranges the session, and passes the guard to the
  library. A nested call sets the guard to 0. The library refuses that without doing anything, and the outer call starts again.
* An exception can arrive inside `finally`. So what must be released is released in two `finally` blocks around each other.
"""

from __future__ import annotations

import _thread
import threading
import weakref
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from ctypes import byref, c_int64, c_uint64
from functools import cached_property, partial
from operator import methodcaller
from time import monotonic
from typing import Any, Protocol, TypeVar, cast

from libdqlitepy._base import BaseConnection, Options
from libdqlitepy._calls import choose_calls
from libdqlitepy._inference import AnyLease, needed_fence, refuse_late_work, set_lease, switch_fence, ties
from libdqlitepy._inquiries import Inquiry, refuse_new_orphans
from libdqlitepy._library import Handle, check, lib, taken
from libdqlitepy._statement import Statement, prepared, sql_bytes
from libdqlitepy._turns import Level, Purpose, Scope, Turns, Waiter, entered
from libdqlitepy._values import Stored
from libdqlitepy.errors import NOTFOUND, TIMEOUT, Error, OperationalError, TransactionLostError, from_code

T = TypeVar("T")

_call = methodcaller("__call__")


def has_run(guard: Handle, code: int) -> bool:
    """Returns False if a nested call has kept a function of the library from running. Raises the function's own error."""
    if code == NOTFOUND and not guard.value:
        return False
    try:
        check(code)
    except Error:
        if (saved := vars(guard).get("last_error")) and saved[0] == code:
            raise from_code(*saved) from None
        raise
    return True


def _revoke(guard: Handle) -> None:
    """Stops an outer call that has not reached the library. One that has just failed there keeps its error in the guard."""
    if guard.value and (code := lib.dqlitepy_last_error_code()):
        # The library has one error per thread. A call that is nested in this line saves it first.
        vars(guard).setdefault("last_error", (code, lib.dqlitepy_last_sqlite_code(), taken(lib.dqlitepy_last_error())))
    guard.value = 0


def _buffer_in_library(rows: Handle) -> None:
    """Frees the session from rows into which an outer call may hold pointers. That call gets a failure when it reads on."""
    if rows.value and hasattr(lib, "dqlitepy_rows_buffer"):
        lib.dqlitepy_rows_buffer(rows)


def _ring(bell: threading.Lock) -> None:
    with suppress(RuntimeError):  # it has been rung already
        bell.release()


class _Cursor(Protocol):
    _rows: Handle
    _is_in_use: bool

    def _spool_all(self) -> None: ...


class Reader:
    """Rows that may occupy the session."""

    __slots__ = ("_steps", "cursor", "rows")

    def __init__(self, cursor: _Cursor) -> None:
        self.cursor, self.rows = weakref.ref(cursor), cursor._rows
        lock = _thread.RLock()
        self._steps = (lock.acquire, partial(lib.dqlitepy_rows_close, self.rows), lock.release)

    def closing(self) -> Iterator[object]:
        """Returns an iterator that closes the rows of a dropped cursor without running Python code.

        A thread that drops a cursor lacks the connection's lock. So a second one waits here until the session is free.
        """
        return map(_call, self._steps)


class Batch:
    """The state of one executemany."""

    def __init__(self, statement: Statement) -> None:
        self.statement = statement
        self.unsent: list[Sequence[Stored]] = []
        self.rowcount, self.has_run = 0, False
        self.failure: Error | None = None  # of rows that a nested call has sent


class BlockingConnection(BaseConnection):
    """What the blocking connection and its cursors use to reach the session."""

    def __init__(self, session: int, options: Options) -> None:
        super().__init__(session, options)
        self._calls = choose_calls()
        self._lock = threading.RLock()  # every kind has _is_owned, for threading.Condition
        self._turns = Turns(blocks_thread=True)
        self._guard = Handle()
        self._readers: dict[int, Reader] = {}  # by the id() of their rows
        self._new_rows: dict[_Cursor, Handle] = {}  # of running queries, most of which end before they need a Reader
        self._batch: Batch | None = None  # of an executemany that is reading its iterator

    @cached_property
    def _lock(self) -> Any:
        """Replaces the parent's lock at a forked child's first call, because a worker of gevent patches after the fork."""
        return vars(self).setdefault("_lock", threading.RLock())

    def _locked(self, call: Callable[..., T], *arguments: object, level: Level | None = None, purpose: Purpose = "call") -> T:
        """Makes a call in its turn, while other threads wait. `level` is that of the `tx` on which it was made."""
        lock, turns, since = self._lock, self._turns, 0.0
        if lock._is_owned():
            _revoke(self._guard)
            self._calls.catch_up(self._session)
            return call(*arguments) if purpose == "fetch" else self._in_turn(call, arguments, level, purpose, None)
        try:
            try:
                if not lock.acquire(False):
                    since = monotonic()
                    self._wait_for_lock()
                turns.running = None
                if (turns.owner or turns.waiters or level or purpose == "begin" or entered.get()) and purpose != "fetch":
                    return self._in_turn(call, arguments, level, purpose, since or monotonic())
                return call(*arguments)
            finally:
                if lock._is_owned():
                    lock.release()
        finally:
            if lock._is_owned():
                lock.release()

    def _in_turn(
        self, call: Callable[..., T], arguments: tuple[object, ...], level: Level | None, purpose: Purpose, since: float | None
    ) -> T:
        """`since` is the time of the call, or None inside another call, where it cannot wait."""
        turns = self._turns
        outer = turns.running
        if outer and not level and isinstance(outer, Level) and not outer.is_left:
            level = outer
        scope = turns.scope(level)
        if not turns.is_free(scope, purpose, self._session):
            waiter = Waiter(scope, level, purpose, self._timeout, since or monotonic())
            if since is None:
                turns.pause_for(waiter, in_transaction=self.in_transaction)
            else:
                self._wait_for_turn(waiter)
            if waiter.is_needless:
                return cast("T", None)
            scope = waiter.scope
        began, has_failed = monotonic(), True
        try:
            turns.running = scope
            result = call(*arguments)
            has_failed = False
            return result
        finally:
            turns.finish(self._session, began, has_failed)
            turns.running = outer

    def _wait_for_turn(self, waiter: Waiter) -> None:
        """Gives the lock up meanwhile. After an exception the caller may lack it."""
        turns, will_run = self._turns, False
        bell = threading.Lock()  # unlike an Event, it may be used by a signal handler inside its own wait
        bell.acquire()
        waiter.wake = partial(_ring, bell)
        try:
            while True:
                self._undo_abandoned()
                if not (seconds := turns.pause_for(waiter, in_transaction=self.in_transaction)):
                    break
                self._lock.release()
                bell.acquire(timeout=seconds)
                self._wait_for_lock(monotonic() - waiter.since if isinstance(turns.owner, Level) else 0)
            will_run = not waiter.is_needless
        finally:
            turns.dismiss(waiter, will_run=will_run)

    def _begin_level(self, level: Level) -> None:
        self._send_early()
        mode = self._plan_level(level)
        try:
            if mode:
                self._ensure_transaction(mode)
                self._want_transaction()
            elif level.savepoint:
                self._run(f"SAVEPOINT {level.savepoint}")
            self._turns.push(level)
        except BaseException:
            if mode and self._session:
                self._rollback()
            raise

    def _commit_level(self, level: Level) -> None:
        self._send_early()
        self._turns.close(level)
        try:
            if not level.is_nested:
                self._commit()
            elif level.savepoint:
                self._run(f"RELEASE {level.savepoint}")
        except Error:
            self._abandon(level)  # before another thread gets the lock, and waits for a leader with it
            raise
        self._turns.pop(level)

    def _abandon(self, level: Level) -> None:
        if self._turns.abandon(level):
            with suppress(Error):  # it would hide an unknown outcome, and the next caller tries again
                self._locked(self._undo_abandoned, purpose="fetch")

    def _undo_abandoned(self) -> None:
        if scope := self._turns.abandoned():
            if not self._undo_savepoint(scope):
                self._rollback()
            self._turns.note_undone(scope, in_transaction=self.in_transaction)

    def _undo_savepoint(self, scope: Scope) -> bool:
        """Returns False if the whole transaction has to be rolled back instead."""
        if not isinstance(scope, Level) or not scope.is_nested:
            return False
        try:
            if scope.savepoint:
                self._run(f"ROLLBACK TO {scope.savepoint}; RELEASE {scope.savepoint}")
        except Error as error:
            return isinstance(error, TransactionLostError)  # the outer level gets that error too
        return True

    def _state_for_child(self, patience: float) -> str | None:
        if self._pool or self._is_inherited or self._lock._is_owned() or not self._lock.acquire(timeout=patience):
            return None
        try:
            return super()._state_for_child(patience)
        finally:
            self._lock.release()

    def _leave_parent(self, saved: str) -> None:
        super()._leave_parent(saved)
        vars(self).pop("_lock", None)
        self._turns, self._new_rows, self._batch = Turns(blocks_thread=True), {}, None

    def _reopen(self) -> int:
        self._calls = choose_calls()  # a worker of gevent patches its modules after the fork
        return super()._reopen()

    def _wait_for_lock(self, waited: float = 0) -> None:
        if self._is_inherited:
            # Its owner is a thread of the parent. The library will refuse the call.
            return
        # The owner may be waiting for this thread, for example for the lock of a log handler.
        if not self._lock.acquire(timeout=max(self._timeout - waited, 0)):
            raise from_code(
                TIMEOUT,
                0,
                f"another thread kept the connection busy for {self._timeout:g} s; nothing was changed. "
                "Give each thread and each log handler a connection of its own",
            )

    def _ready(self, handle: int, only_reads: bool = False) -> Handle:
        """Prepares the session for the next statement. Returns the guard for `handle`."""
        if self._batch:
            self._send_early()
        guard = self._guard = Handle(handle)
        if not only_reads:
            self._turns.last_writer = threading.get_ident()
        if self._readers or self._new_rows:
            self._buffer_rows()
        if self._orphans is not None and self._lacks_foreign_keys():
            sql = self._switch_foreign_keys(off=False)
            if not sql or self._try_sql(Handle(self._open()), sql):
                self._orphans = None
        if self._fence or ties.get():
            while (grant := needed_fence(self, only_reads=only_reads)) is not self._fence:
                switch_fence(self, grant)
        return guard

    def _is_reading(self) -> bool:
        return any(reader.rows.value for reader in self._readers.copy().values())

    def _buffer_rows(self) -> None:
        """Reads the rest of the cursors' rows, so that the session can do something else."""
        for rows in self._new_rows.copy().values():
            _buffer_in_library(rows)
        for key, reader in self._readers.copy().items():
            if not reader.rows.value:
                continue
            if (cursor := reader.cursor()) is None:
                if not self._is_inherited:  # a thread of the parent may have been closing them
                    list(reader.closing())
                self._readers.pop(key, None)
            elif not cursor._is_in_use:
                cursor._spool_all()
            else:
                _buffer_in_library(reader.rows)

    def _try_sql(self, guard: Handle, sql: str) -> bool:
        encoded = sql_bytes(sql)
        return has_run(guard, self._calls.script(guard, encoded, len(encoded), None, None))

    def _run(self, sql: str) -> None:
        while not self._try_sql(self._ready(self._open()), sql):
            pass

    def _ensure_transaction(self, mode: str) -> None:
        while True:
            guard = self._ready(self._open())
            if self.in_transaction or self._try_sql(guard, f"BEGIN {mode}"):
                return

    def _end_transaction(self, function: Callable[[Handle], int]) -> None:
        self._has_unprotected_read = False
        if self._batch:
            self._send_early()
        while True:
            guard = self._guard = Handle(self._open())
            if not self.in_transaction:
                return
            if self._readers or self._new_rows:
                self._buffer_rows()
            if not (code := function(guard)) or has_run(guard, code):
                return

    def _commit(self) -> None:
        if ties.get():
            refuse_late_work(self)
        if self._turns.running:
            self._turns.check_commit()
        before = self._orphans
        try:
            if before is not None and self.in_transaction:
                self._ask(refuse_new_orphans(before))
            self._end_transaction(lib.dqlitepy_session_commit)
        finally:
            self._end_watch()  # the program did not rely on an implicit commit

    def _rollback(self) -> None:
        self._turns.note_rollback()
        if repeats := self._repeats:
            self._buffer_rows()
            repeats.note_state(self._session)
        try:
            self._end_transaction(lib.dqlitepy_session_rollback)
        except TransactionLostError:  # from a library before 0.6, or from rows of an executemany
            self._end_transaction(lib.dqlitepy_session_rollback)
        self._end_watch(by_rollback=True)

    def _set_lease(self, lease: AnyLease | None) -> None:
        self._ready(self._open(), only_reads=True)
        set_lease(self, lease)

    def _ask(self, inquiry: Inquiry[T]) -> T:
        """Runs the queries of an inquiry on a cursor of its own."""
        raise NotImplementedError

    def _prepare(self, sql: str) -> Statement | None:
        encoded, handle, tail = sql_bytes(sql), Handle(), c_uint64()
        while True:
            guard = self._ready(self._open(), only_reads=True)
            if has_run(guard, lib.dqlitepy_session_prepare(guard, encoded, len(encoded), byref(handle), byref(tail))):
                return prepared(sql, handle.value, tail.value, len(encoded))

    def _run_statement(self, statement: Statement, function: Callable[..., int], *outputs: object) -> None:
        """Runs a bound statement, in a transaction if it needs one."""
        while True:
            guard = self._ready(statement.handle, statement.kind.reads)
            mode = self._mode_for(statement)
            if mode != statement.begin and not statement.set_begin(mode) and mode:
                self._ensure_transaction(mode)
            elif not (code := function(guard, *outputs)) or has_run(guard, code):
                return

    def _send(self, batch: Batch) -> None:
        if batch.failure:
            raise batch.failure
        if batch.has_run and not batch.unsent:
            return  # it would begin a transaction for nothing
        count, batch.has_run = c_int64(), True
        try:
            batch.statement.add_batch(batch.unsent)
            batch.unsent.clear()
            self._run_statement(batch.statement, self._calls.batch, count)
        finally:
            lib.dqlitepy_statement_reset(batch.statement.handle)
        batch.rowcount += count.value
        self._note_statement(batch.statement)

    def _send_early(self) -> None:
        """Sends the rows that the iterator of an executemany has given so far, because a nested call must come after them."""
        batch, self._batch = self._batch, None
        if batch and batch.unsent:
            try:
                self._send(batch)
            except BaseException as error:  # the iterator may catch it
                batch.failure = error if isinstance(error, Error) else OperationalError("executemany was interrupted")
                batch.unsent.clear()
                raise
        self._batch = batch
