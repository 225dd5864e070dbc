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
    is_lost = False  # whether its transaction has ended without it
    is_abandoned = False  # whether the next caller has to undo what it still owns
    exits = 0  # how many `with db:` statements have yet to leave it
    attempt_depth = 0  # the value of `exits` for the function of a run_transaction, while that call runs in it
    snapshot: Snapshot | None = None
    generator = 0  # that has begun this level, and may yield inside it
    has_changes_of_loop = False  # over that generator

    acts_for: Scope | None = None  # the block from which a generator leaves in another thread or task
    keeps_members = False  # after its failure
    tracer: weakref.ref[Any] | None = None  # lives as long as a context that was copied inside it
    searched_loop: weakref.ref[Any] | None = None  # in which all its tasks are marked

    def __init__(self, parent: Scope | None) -> None:
        self.parent = self.previous = parent  # the context returns to `previous`, which differs after tx.transaction()
        self.task, self.thread = callers.task(), threading.get_ident()
        self.waiters: list[Call] = []  # with those of the scopes inside it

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
        """No TransactionLostError, which invites a repetition: an operator may have ended the transaction."""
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
        """Who iterates over its generator."""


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
        """The scope in which its work was started, and which may have been left since."""
        self.flow, self.thread, self.since = callers.flow(), threading.get_ident(), since
        self.task_or_thread, self.thread_of_task = callers.task_or_thread(), callers.thread_of_task()
        self.wake: Callable[[], object] | None = None
        """Ends its pause. A call inside another call has none, because it cannot wait."""
        self.pause = 0.0
        self.queues: list[list[Call]] = []


def read_only_error() -> errors.Error:
    return errors.from_code(errors.SQL + _SQLITE_READONLY, _SQLITE_READONLY, "cannot write inside transaction(read_only=True)")
