"""The kinds of code that share a transaction, and a call from such code."""

from __future__ import annotations

import threading
import weakref
from collections.abc import Callable
from typing import Any, Literal

from libdqlitepy import errors
from libdqlitepy._turns import callers, messages

Purpose = Literal["read", "snapshot", "call", "change", "begin", "commit", "rollback", "fetch"]
"""Any session can answer a "read", or begin the read-only transaction of a "snapshot". "begin" needs a session without a
transaction. "fetch" only continues earlier work, so it takes no turn. All else is a "change" or a "call"."""

_SQLITE_READONLY = 8


class Scope:
    """Code that shares a transaction. Each connection has one object of this class itself, for the code outside blocks."""

    is_left = has_failed = has_changes = False
    is_lost = False  # whether the scope's transaction has ended before the scope
    is_abandoned = False  # whether the next caller has to undo the changes that the scope still owns
    exits = 0  # how many `with db:` statements have yet to leave the scope
    attempt_depth = 0  # while a run_transaction runs in the scope: the value of `exits` for its function
    lost_base: errors.Error | None = None  # the error of its undo, which another caller may have made
    snapshot: Snapshot | None = None
    generator = 0  # identifies the generator that has begun this level, and may yield inside it
    has_changes_of_loop = False  # whether the loop over that generator has made changes

    acts_for: Scope | None = None  # the block from which a generator leaves in another thread or task
    keeps_members = False  # whether late members stay in the scope after its failure
    tracer: weakref.ref[Any] | None = None  # lives as long as a context copied inside the scope
    searched_loop: weakref.ref[Any] | None = None  # the event loop in which the scope's tasks are all marked

    def __init__(self, parent: Scope | None) -> None:
        self.parent = self.previous = parent  # the context returns to `previous`, which differs after tx.transaction()
        self.task, self.thread = callers.task(), threading.get_ident()
        self.waiters: list[Call] = []  # includes the waiters of inner scopes

    def is_of_caller(self) -> bool:
        return self.thread == threading.get_ident() and self.task == callers.task()

    def live(self) -> Scope:
        """Returns the innermost scope that has not been left."""
        scope = self
        while scope.is_left and scope.parent:
            scope = scope.parent
        return scope

    def outwards(self) -> list[Scope]:
        scopes = [self]
        while parent := scopes[-1].parent:
            scopes.append(parent)
        return scopes

    def loss(self) -> errors.Error:
        """Returns the error for a call in a failed or lost scope.

        It is no TransactionLostError, which invites a repetition, because an operator may have ended the transaction.
        """
        if self.has_failed:
            return errors.ProgrammingError(messages.LATE)
        return errors.OperationalError(messages.LEVEL_LOST if isinstance(self, Level) else messages.BLOCK_LOST)


class Block(Scope):
    """A `with db:` statement outside transaction()."""

    def __init__(self, parent: Scope) -> None:
        super().__init__(parent)
        self.flow = callers.flow()
        self.writers: set[callers.Caller] = set()  # the flows that have changes in its open transaction


class Level(Scope):
    """A transaction(), or a `with` statement inside one."""

    is_nested = False
    savepoint = ""  # a nested level needs none if it only reads

    def __init__(self, parent: Scope, *, read_only: bool, generator: int = 0) -> None:
        super().__init__(parent)
        self.read_only, self.generator = read_only, generator
        self.loop = callers.task_or_thread() if generator else None
        """The task or thread that iterates over the level's generator."""


class Snapshot:
    """A read-only transaction on a spare session. Its levels need no turns, and it ends with the last of them."""

    def __init__(self, first: Level) -> None:
        self.levels = {first}
        self.spare: Any = None  # the driver's connection, while the transaction is open

    def lose(self) -> None:
        for level in self.levels.copy():
            level.is_lost = True


class Call:
    """A call that may have to wait. `named` is the level of the `tx` on which it was made."""

    is_locked_out = False  # whether another's change or transaction has the connection's lock
    ends_losses = False  # whether it is the statement ROLLBACK after a failed first write

    def __init__(
        self, scope: Scope, origin: Scope, named: Level | None, purpose: Purpose, *, timeout: float, since: float
    ) -> None:
        self.scope, self.named, self.purpose, self.timeout = scope, named, purpose, timeout
        self.origin = origin
        """The scope in which the caller's work was started, and which may have been left since."""
        self.flow, self.thread, self.since = callers.flow(), threading.get_ident(), since
        self.task_or_thread, self.thread_of_task = callers.task_or_thread(), callers.thread_of_task()
        self.wake: Callable[[], object] | None = None
        """Ends the call's pause. None for a call inside another call, which cannot wait."""
        self.pause = 0.0
        self.queues: list[list[Call]] = []


def read_only_error() -> errors.Error:
    return errors.from_code(errors.SQL + _SQLITE_READONLY, _SQLITE_READONLY, "cannot write inside transaction(read_only=True)")
