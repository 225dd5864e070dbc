"""Decides whose turn it is on a connection that threads or tasks share. Both drivers ask under their lock, and do the waiting.

A context variable names the *scope* of the running code: a `Block` of `with db:`, a `Level` of `db.transaction()`, or neither.
A level owns the connection from its begin to its end, and all other calls wait. Blocks cannot be as strict, because programs
wait in one block for another. They follow four rules:

1. A nested block of the same thread or task is the same block.
2. A block owns the transaction from its first change. The calls of other blocks wait for that transaction's end.
3. They take it over instead if the owner encloses them, needs their thread, or has spent PATIENCE_S outside the driver.
4. A block whose changes somebody else has rolled back cannot commit. Calls outside blocks never wait for a block.
"""

from __future__ import annotations

import sys
import threading
import weakref
from collections.abc import Callable, Mapping
from contextvars import ContextVar
from itertools import chain
from time import monotonic
from types import FrameType, MappingProxyType
from typing import Literal

from libdqlitepy import _steps, errors
from libdqlitepy._porting import warn
from libdqlitepy._statement import Statement, ending_of

PATIENCE_S = 3.0
# Waiters are woken in their order. They also look by themselves, for an owner that stays away, a closed connection or a signal.
# The second time keeps a long queue from using up the processor.
_LOOK_AGAIN_S, _LOOK_LATER_PER_WAITER_S = 0.2, 0.005
_SQLITE_READONLY = 8
_GENERATOR_FLAGS = 0x20 | 0x200  # CO_GENERATOR and CO_ASYNC_GENERATOR of `inspect`, which is slow to import

# "begin" needs a connection without a transaction. "fetch" only continues earlier work, so it takes no turn.
Purpose = Literal["call", "begin", "commit", "rollback", "fetch"]

_TAKEN_OVER = (
    "a `with` block has taken over the transaction of another thread or task, which had spent {:g} s outside the driver. "
    "That block may be stored in part. Use `with db.transaction() as tx:`, or commit before slow work"
)
_BLOCK_LOST = (
    "another thread or task has rolled this block's changes back: leave the block or call rollback(), and begin again. "
    "`with db.transaction() as tx:` prevents this"
)
_LEVEL_LOST = "the transaction has ended before its block, by rollback(), close(), a generator or a statement: leave the block"
_LATE = (
    "the `with` block to which this call belongs has ended; nothing was changed. Wait for such work inside the block, "
    "and start independent tasks outside it"
)
_ENDS_ITSELF = "transaction() commits at the end of its block, and rolls back after an exception: do not end it inside"
_ALREADY_OPEN = "transaction() begins a transaction of its own: commit or roll back the open one first"
_NEEDS_THREAD = (
    "another transaction() has the connection, and cannot end while this call waits; nothing was changed. "
    "Use libdqlitepy.aio in tasks, and a separate connection in signal handlers and finalizers"
)
_TIMED_OUT = (
    "transactions of other threads or tasks kept the connection busy for {:g} s; nothing was changed. Work for a transaction() "
    "must use the `tx` of its innermost block, and changes outside blocks need commit() or rollback()"
)


def _task() -> object:
    """Identifies the running task, if any, without keeping it alive. A later task would get the same id()."""
    asyncio = sys.modules.get("asyncio")
    # Another thread may be in the middle of importing it.
    task = asyncio and hasattr(asyncio, "current_task") and asyncio._get_running_loop() and asyncio.current_task()
    return weakref.ref(task) if task else None


def _generator(frame: FrameType | None) -> int:
    """Identifies the frame of a generator, which anybody may finish or collect, even inside another block. Otherwise 0."""
    return id(frame) if frame and frame.f_code.co_flags & _GENERATOR_FLAGS else 0


def _is_closing_generator() -> bool:
    """Nobody sees this exception. The generator's caller continues, and has run inside the generator's blocks so far."""
    return sys.exc_info()[0] is GeneratorExit


class Scope:
    """Code that shares a transaction. Each connection has one object of this class itself, for the code outside blocks."""

    is_left = has_failed = has_changes = False
    is_lost = False  # whether its transaction has ended without it
    is_abandoned = False  # whether the next caller has to undo what it still owns
    exits = 0  # how many `with db:` statements have yet to leave it

    def __init__(self, parent: Scope | None) -> None:
        self.parent = self.previous = parent  # the context returns to `previous`, which differs after tx.transaction()
        self.task, self.thread = _task(), threading.get_ident()
        self.waiters: list[Waiter] = []  # with those of the scopes inside it

    def is_of_caller(self) -> bool:
        return self.thread == threading.get_ident() and self.task == _task()

    def live(self) -> Scope:
        """Returns the innermost scope that has not been left."""
        scope = self
        while scope.is_left and scope.parent:
            scope = scope.parent
        return scope

    def continued(self) -> Scope:
        """As `live`, but the tasks of a failed level stay in it, so that they cannot store its second half."""
        scope = self
        while scope.is_left and scope.parent:
            if isinstance(scope, Level) and scope.has_failed and not scope.read_only and not scope.is_of_caller():
                break
            scope = scope.parent
        return scope

    def outwards(self) -> list[Scope]:
        scopes = [self]
        while parent := scopes[-1].parent:
            scopes.append(parent)
        return scopes


class Block(Scope):
    """A `with db:` statement outside transaction()."""


class Level(Scope):
    """A transaction(), or a `with` statement inside one."""

    is_nested = False
    savepoint = ""  # a nested level needs none if it only reads

    def __init__(self, parent: Scope, *, read_only: bool, generator: int = 0, exits: int = 0) -> None:
        super().__init__(parent)
        self.read_only, self.generator, self.exits = read_only, generator, exits


class Waiter:
    """A call that may have to wait. `named` is the level of the `tx` on which it was made."""

    def __init__(self, scope: Scope, named: Level | None, purpose: Purpose, timeout: float, since: float) -> None:
        self.scope, self.named, self.purpose, self.timeout = scope, named, purpose, timeout
        self.task, self.thread, self.since = _task(), threading.get_ident(), since
        self.wake: Callable[[], object] | None = None
        """Ends its pause. A call inside another call has none, because it cannot wait."""
        self.queues: list[list[Waiter]] = []
        self.is_needless = False
        """Whether the driver has to skip the call: a commit or rollback that finds only the work of others."""


entered: ContextVar[Mapping[Turns, Scope]] = ContextVar("libdqlitepy_scopes", default=MappingProxyType({}))


class Turns:
    """The turns on one connection. Contexts can outlive that, so nothing here refers to it."""

    def __init__(self, *, blocks_thread: bool) -> None:
        self._blocks_thread = blocks_thread
        self.outside = Scope(None)
        self.owner: Scope | None = None
        self.running: Scope | None = None
        """The scope of the call that has the lock. The drivers skip this module while no scope is involved."""
        self.waiters = self.outside.waiters
        self.last_writer: object = 0
        """The thread, or in asyncio the task, of the latest call that could begin a transaction."""
        self._is_changing = False  # whether the running call writes
        self._patient_until = self._active_at = 0.0
        self._of_generators: dict[int, list[Scope]] = {}  # their open `with db:` statements
        self._writers: set[Scope] = set()  # of the open transaction
        self._waiters_outside: list[Waiter] = []
        self._woken: Waiter | None = None
        self._woken_at = self._progress_at = 0.0
        self._savepoints = 0

    # -- entering and leaving, which need no lock

    def scope(self, named: Level | None = None) -> Scope:
        """Returns the caller's scope."""
        scope = entered.get().get(self, self.outside)
        if scope.is_left:
            scope = scope.continued()
        return scope if named is None or named is scope or named in scope.outwards() else named

    def enter_block(self, frame: FrameType | None) -> Level | None:
        """Begins a frame's `with db:`. Inside a transaction() it returns a level instead, which the driver has to begin."""
        scope = self.scope()
        if isinstance(scope, Level):
            return Level(scope, read_only=scope.read_only, generator=_generator(frame), exits=1)
        if not scope.exits or not scope.is_of_caller():
            scope = Block(scope)
            entered.set({**entered.get(), self: scope})
        scope.exits += 1
        if generator := _generator(frame):
            self._of_generators.setdefault(generator, []).append(scope)
        return None

    def ending_block(self, frame: FrameType | None) -> Scope | None:
        """Returns the scope that ends with a frame's `with db:`, and makes it the caller's. None if it is nested or unknown."""
        scope = present = self.scope()
        if self._of_generators and (scopes := self._of_generators.get(generator := _generator(frame))):
            scope = scopes.pop()
            if not scopes:
                del self._of_generators[generator]
        if not scope.exits:
            return None
        scope.exits -= 1
        if scope.exits:
            if scope is present and scope.is_of_caller():
                return None
            scope = Block(scope)  # the block continues elsewhere, and has to learn of a rollback
        if scope is not present and not (isinstance(scope, Level) and scope in present.outwards()):
            scope.previous = present
            entered.set({**entered.get(), self: scope})
        return scope

    def leave(self, scope: Scope, *, has_failed: bool, is_abandoned: bool) -> None:
        scope.is_left, scope.has_failed, scope.is_abandoned = True, has_failed, is_abandoned
        scopes = dict(entered.get())
        present = scopes.pop(self, self.outside)
        # A KeyboardInterrupt may have skipped the exit of an inner `with db:`.
        if present is scope or (isinstance(scope, Level) and scope in present.outwards() and not _is_closing_generator()):
            if scope.previous and scope.previous is not self.outside:
                scopes[self] = scope.previous
            entered.set(scopes)
        if isinstance(scope, Block) and scope.parent:  # tasks that start each other in blocks would form an endless chain
            scope.parent = scope.previous = scope.parent.live()

    def abandon(self, level: Level) -> bool:
        """Leaves a level after an exception. Returns whether it still has to be undone."""
        if level.is_nested and level.has_changes and level.parent and _is_closing_generator():
            level.parent.is_lost = True
        self.leave(level, has_failed=True, is_abandoned=True)
        return level in (self.owner or self.outside).outwards()

    # -- waiting

    def is_free(self, scope: Scope, purpose: Purpose, session: int) -> bool:
        """Whether a call can run without a `Waiter`."""
        if self._woken or scope.is_left or scope.is_lost:
            return False
        if self.owner:
            return self.owner is scope and purpose != "begin"
        return purpose != "begin" or _steps.in_transaction(session) == 0

    def pause_for(self, waiter: Waiter, *, in_transaction: bool) -> float:
        """Returns the seconds after which the caller has to ask again, or 0 if it may run now, as `waiter.scope`."""
        if self.owner and not in_transaction:  # an exception has skipped `finish`
            self._end(is_lost=False)
        scope, now = waiter.scope.live(), monotonic()
        if waiter.named and waiter.named.is_left:
            raise errors.ProgrammingError(_LATE)
        if scope.is_lost and (isinstance(scope, Level) or waiter.purpose in ("commit", "rollback")):
            if waiter.purpose != "rollback":
                raise _loss_of(scope)
            scope.is_lost, waiter.is_needless = isinstance(scope, Level), scope not in self._writers
            return 0
        if waiter.purpose == "rollback" and self.owner and self._has_nothing_to_end(scope, waiter, in_transaction):
            waiter.is_needless = True  # a takeover would only destroy the owner's work
            return 0
        # Without a leader, each transaction of a queue would otherwise add its own timeout to the wait of the next.
        is_late = waiter.purpose == "begin" and now >= waiter.since + waiter.timeout
        is_blocked = is_late or self._is_blocked(waiter, in_transaction)
        if is_blocked and isinstance(owner := self.owner, Level):
            if not waiter.wake or (self._blocks_thread and owner.task and owner.thread == waiter.thread):
                raise errors.from_code(errors.RETRY, 0, _NEEDS_THREAD)
        elif not waiter.wake or not (is_blocked or self._would_overtake(waiter, now)):
            self._admit(waiter, scope)
            return 0
        if waiter.purpose in ("commit", "rollback") and self._has_nothing_to_end(scope, waiter, in_transaction):
            waiter.is_needless = True
            return 0
        deadline = waiter.since + waiter.timeout
        if isinstance(scope, Block) and not isinstance(self.owner, Level) and waiter.purpose != "begin":
            # Programs start thousands of blocks at once, and a short timeout must not come before the takeover.
            deadline = max(waiter.since, self._progress_at) + waiter.timeout + PATIENCE_S
        if now >= deadline:
            raise errors.from_code(errors.TIMEOUT, 0, _TIMED_OUT.format(waiter.timeout))
        self._enqueue(waiter, scope, in_transaction)
        return min(deadline - now, _LOOK_AGAIN_S + _LOOK_LATER_PER_WAITER_S * len(self.waiters))

    def _runner(self, caller: Scope | Waiter) -> object:
        """Identifies what stands still while this caller waits."""
        return caller.thread if self._blocks_thread else caller.task

    def _is_blocked(self, waiter: Waiter, in_transaction: bool) -> bool:
        scope, owner = waiter.scope.live(), self.owner
        if isinstance(owner, Level):
            # One that was left is about to be committed or undone. Only a call inside that call cannot wait for this.
            return bool(waiter.wake) if owner.is_left else scope is not owner
        if waiter.purpose == "begin":
            # Waiting for the caller's own changes would be in vain.
            own: list[Scope | Waiter] = [waiter, *scope.outwards()[:-1]]
            is_own = any(self._runner(it) == self.last_writer for it in own)
            return in_transaction and not (self._cannot_wait_for(owner, waiter, is_own) if owner else is_own)
        if not owner or scope is self.outside or self._cannot_wait_for(owner, waiter):
            return False
        # The calls of others extend the patience, because the owner may be behind them. Endless reads must not do so for ever.
        return monotonic() < min(self._patient_until, self._active_at + max(waiter.timeout, PATIENCE_S))

    def _cannot_wait_for(self, owner: Scope, waiter: Waiter, may_enclose: bool = True) -> bool:
        return self._runner(owner) == self._runner(waiter) or (may_enclose and owner in waiter.scope.outwards())

    def _would_overtake(self, waiter: Waiter, now: float) -> bool:
        woken = self._woken
        if not woken or woken is waiter or now > self._woken_at + _LOOK_AGAIN_S:  # a signal handler may be holding it up
            return False
        return waiter.scope is not self.outside or "begin" in (waiter.purpose, woken.purpose) or woken.scope is self.outside

    def _has_nothing_to_end(self, scope: Scope, waiter: Waiter, in_transaction: bool) -> bool:
        """Changes from outside blocks count, because the block's own threads may have made them."""
        has_queued_calls = waiter.purpose == "commit" and any(it is not waiter for it in scope.waiters)
        if not isinstance(scope, Block) or has_queued_calls:
            return False
        return self._writers.isdisjoint(scope.outwards()) if self.owner else not in_transaction

    def _admit(self, waiter: Waiter, scope: Scope) -> None:
        if not waiter.scope.has_failed:
            waiter.scope = waiter.scope.continued()
        owner = self.owner
        if isinstance(owner, Block) and isinstance(scope, Block) and owner is not scope and waiter.purpose != "begin":
            self.claim(scope)
            if waiter.wake and not self._cannot_wait_for(owner, waiter):
                warn(_TAKEN_OVER.format(PATIENCE_S), category=RuntimeWarning)

    def _enqueue(self, waiter: Waiter, scope: Scope, in_transaction: bool) -> None:
        if not waiter.queues:
            waiter.queues = [it.waiters for it in scope.outwards()]
            if scope is self.outside and waiter.purpose != "begin":
                waiter.queues.append(self._waiters_outside)
            for queue in waiter.queues:
                queue.append(waiter)
        if self._woken is waiter:
            self._woken = None
            self._wake_next(in_transaction)

    def dismiss(self, waiter: Waiter, *, will_run: bool) -> None:
        """Ends a wait, with or without the lock."""
        for queue in waiter.queues:
            if waiter in queue:
                queue.remove(waiter)
        waiter.queues = []
        if (woken := self._woken) and (not woken.queues or monotonic() > self._woken_at + _LOOK_AGAIN_S):
            self._woken = None
        if not will_run:
            self._wake_next(bool(self.owner))

    def _wake_next(self, in_transaction: bool) -> None:
        if self._woken:
            return
        owner = self.owner
        for waiter in chain((owner or self.outside).waiters, self._waiters_outside if isinstance(owner, Block) else ()):
            if waiter.wake and not self._is_blocked(waiter, in_transaction):
                self._woken, self._woken_at = waiter, monotonic()
                waiter.wake()
                return

    # -- following the running call

    def claim(self, block: Scope) -> None:
        self._writers.add(block)
        self._active_at = monotonic()
        self.owner, self._patient_until = block, self._active_at + PATIENCE_S

    def note_time(self, scope: Scope | None, began: float) -> None:
        """Follows work of a scope inside the driver, which ends now."""
        now = monotonic()
        self._patient_until = min(self._patient_until + now - began, now + PATIENCE_S)
        if scope is self.owner or self._is_changing:
            self._active_at, self._is_changing = now, False

    def note_statement(self, statement: Statement, session: int) -> None:
        kind = statement.kind
        if kind.begins or kind.verb in ("BEGIN", "ANALYZE") or (kind.verb == "PRAGMA" and "=" in statement.sql):
            self.note_change(session)
        elif kind.verb in ("COMMIT", "END", "ROLLBACK"):
            self._note_ending(statement.sql)

    def note_script(self, script: str, session: int) -> None:
        if self.owner:
            self._note_ending(script)
        self.note_change(session)

    def _note_ending(self, sql: str) -> None:
        ending = ending_of(sql)
        if ending == "ROLLBACK" and not isinstance(self.running, Level):
            self.note_rollback()
        elif ending:
            self.check_commit()

    def note_change(self, session: int) -> None:
        if not (scope := self.running):
            return
        if scope.has_failed or scope.is_lost:
            raise _loss_of(scope)
        self._is_changing = True
        if isinstance(scope, Level):
            if scope.read_only:
                raise _read_only_error()
            if not scope.has_changes:
                for it in scope.outwards():
                    it.has_changes = True
        elif scope is not self.owner:
            if not self.owner:
                self._writers = {self.outside} if _steps.in_transaction(session) == 1 else set()
            self._writers.add(scope)
            if scope is not self.outside:
                self.claim(scope)

    def check_commit(self) -> None:
        if (scope := self.running) and (scope.has_failed or scope.is_lost):
            raise _loss_of(scope)
        if isinstance(scope, Level) and not scope.is_left:
            raise errors.ProgrammingError(_ENDS_ITSELF)

    def note_rollback(self) -> None:
        if self.owner:
            for writer in self._writers.copy():
                writer.is_lost |= writer not in (self.running, self.outside)

    def finish(self, session: int, began: float, has_failed: bool) -> None:
        """Follows the end of the running call, which began at the time `began`."""
        if in_transaction := _steps.in_transaction(session) == 1:
            self.note_time(self.running, began)
        elif self.owner:
            self._end(is_lost=has_failed)
        if self.waiters:
            self._wake_next(in_transaction)

    def _end(self, *, is_lost: bool) -> None:
        if is_lost:
            self.note_rollback()
        elif isinstance(self.running, Block):
            self._progress_at = monotonic()
        while isinstance(self.owner, Level):
            self.owner.is_lost, self.owner = True, self.owner.parent
        self.owner, self._writers = None, set()

    # -- levels

    def plan(self, level: Level, *, in_transaction: bool, in_run_transaction: bool) -> None:
        """Decides whether a level whose turn has come is a transaction or a savepoint."""
        parent = level.parent or self.outside
        if not level.read_only:
            refuse_failed_level(parent)
        parent = level.parent = self.running if isinstance(self.running, Level) and not self.running.is_left else parent.live()
        # A savepoint in any other transaction would report success for changes that nobody may ever commit.
        if in_transaction and not (parent is self.owner and (isinstance(parent, Level) or in_run_transaction)):
            raise errors.ProgrammingError(_ALREADY_OPEN)
        if isinstance(parent, Level) and parent.read_only and not level.read_only:
            raise _read_only_error()
        level.is_nested = in_transaction
        if not in_transaction:
            self._writers = set()
        elif not level.read_only:
            self._savepoints += 1
            level.savepoint = f"libdqlitepy_{self._savepoints}"

    def push(self, level: Level) -> None:
        level.previous = self.scope()
        entered.set({**entered.get(), self: level})
        self.owner = level
        if level.generator:
            self._of_generators.setdefault(level.generator, []).append(level)

    def close(self, level: Level) -> None:
        """Leaves a level that is about to be committed."""
        if self.owner is not level:
            raise errors.ProgrammingError("a transaction() cannot commit while a generator keeps a block inside it open")
        self.leave(level, has_failed=False, is_abandoned=True)

    def pop(self, scope: Scope) -> None:
        """Ends a scope that is committed or undone, and the levels inside it."""
        owners = self.owner.outwards() if self.owner else []
        if scope in owners:
            for inner in owners[: owners.index(scope)]:
                inner.is_lost = True
            if isinstance(scope, Level) and scope.is_nested:
                self.owner = scope.parent
            else:
                self._end(is_lost=True)

    def note_undone(self, scope: Scope, *, in_transaction: bool) -> None:
        self.pop(scope)
        if not in_transaction:
            running, self.running = self.running, None  # the caller's own block may have lost changes too
            self._end(is_lost=True)
            self.running = running
        self._wake_next(in_transaction)

    def abandoned(self) -> Scope | None:
        """Returns the outermost scope that was left with changes to undo. Nobody else may run before that."""
        owner, found = self.owner, None
        if isinstance(owner, Block) and owner.is_left and not owner.is_abandoned:
            self.owner = next((it for it in self._writers.copy() if isinstance(it, Block) and not it.is_left), None)
        while owner:
            found = owner if owner.is_abandoned else found
            owner = owner.parent if isinstance(owner, Level) and owner.is_nested else None
        return found


def refuse_failed_level(scope: Scope) -> None:
    if isinstance(level := scope.continued(), Level) and level.has_failed:
        raise _loss_of(level)


def _loss_of(scope: Scope) -> errors.Error:
    """No TransactionLostError, which invites a repetition: an operator may have ended the transaction."""
    if scope.has_failed:
        return errors.ProgrammingError(_LATE)
    return errors.OperationalError(_LEVEL_LOST if isinstance(scope, Level) else _BLOCK_LOST)


def _read_only_error() -> errors.Error:
    return errors.from_code(errors.SQL + _SQLITE_READONLY, _SQLITE_READONLY, "cannot write inside transaction(read_only=True)")
