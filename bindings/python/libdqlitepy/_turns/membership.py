"""Finds the scope of the running code. Nothing here needs the connection's lock.

A block and a transaction() have the same members: their own code, and the work to which that code passes its context. But
Python also copies contexts by itself, so a context alone is no proof:

* A new thread inherits no scope, because it may serve a pool.
* After a failure, members cannot store the remaining changes. Of the event loop's tasks, only those that exist at the failure
  stay members, with the tasks that they start. Any other task has its context from a socket or a timer.
* The loop over a generator is outside that generator's snapshot, because it may have abandoned the generator.
"""

from __future__ import annotations

import sys
import weakref
from collections.abc import Mapping
from contextvars import ContextVar
from types import MappingProxyType

from libdqlitepy._turns import callers, threads
from libdqlitepy._turns.scopes import Block, Level, Scope


class _Tracer:
    """Shows whether a copy of a scope's context still exists, because only contexts refer to a tracer.

    Without such a copy, a failure need not search thousands of tasks.
    """

    def __init__(self, scope: Scope) -> None:
        self.scope, scope.tracer = scope, weakref.ref(self)
        self.outer = scope.parent.tracer() if isinstance(scope.parent, Level) and scope.parent.tracer else None


entered: ContextVar[Mapping[Membership, Scope]] = ContextVar("libdqlitepy_scopes", default=MappingProxyType({}))
_tracers: ContextVar[tuple[_Tracer, ...]] = ContextVar("libdqlitepy_tracers", default=())
_survived: ContextVar[tuple[weakref.ref[Scope], ...]] = ContextVar("libdqlitepy_failures", default=())


def _drop_tracers() -> None:
    _tracers.set(tuple([it for it in _tracers.get() if not it.scope.is_left and not it.scope.has_failed]))


def _is_late_member(scope: Scope) -> bool:
    if not scope.keeps_members or scope.is_of_caller():
        return False
    task = callers.running_task()
    is_known = task and scope.searched_loop and scope.searched_loop() is task.get_loop()
    return not is_known or weakref.ref(scope) in _survived.get()


def continued(scope: Scope) -> Scope:
    """As `Scope.live`, but the members of a failed scope stay in it."""
    while scope.is_left and scope.parent and not _is_late_member(scope):
        scope = scope.parent
    return scope


class Membership:
    """The scopes of one connection. Contexts can outlive the connection, so nothing here refers to it."""

    def __init__(self) -> None:
        self.outside = Scope(None)
        self._of_generators: dict[int, list[Scope]] = {}  # the open `with db:` statements of each generator
        if getattr(sys.flags, "thread_inherit_context", False):
            threads.empty_in_new_threads(entered)

    def origin(self) -> Scope:
        return entered.get().get(self, self.outside)

    def current(self, named: Level | None = None) -> Scope:
        """Returns the caller's scope."""
        scope = entered.get().get(self, self.outside)
        if scope.is_left:
            origin, scope = scope, continued(scope)
            # The scope's generator was closed elsewhere, so work that starts now is outside the scope.
            if origin.is_of_caller():
                self._set(scope)
        while scope.snapshot and scope.generator and scope.is_of_caller() and not callers.is_running(scope.generator):
            scope = continued(scope.previous or self.outside)
        return scope if named is None or named is scope or named in scope.outwards() else named

    def _set(self, scope: Scope) -> None:
        scopes = {**entered.get(), self: scope}
        if scope is self.outside:
            del scopes[self]
        entered.set(scopes)

    def enter(self, scope: Scope) -> None:
        scope.previous = continued(self.origin())
        self._set(scope)
        if scope.task and not scope.tracer:
            _tracers.set((*_tracers.get(), _Tracer(scope)))

    def enter_block(self, scope: Scope) -> Scope:
        """Begins a `with db:` outside transaction(). A nested block of the same thread or task is the same block."""
        if not scope.exits or not scope.is_of_caller():
            self.enter(scope := Block(scope))
        scope.exits += 1
        return scope

    def note_generator(self, generator: int, scope: Scope) -> None:
        self._of_generators.setdefault(generator, []).append(scope)

    def ending_block(self, generator: int) -> Scope | None:
        """Returns the scope that ends with a `with db:`, and makes it the caller's. None if it is nested or unknown."""
        scope = present = self.current()
        if scopes := self._of_generators.get(generator):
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
            scope.acts_for = scope.parent
        if scope is not present and not (isinstance(scope, Level) and scope in present.outwards()):
            self.enter(scope)
        return scope

    def fail(self, scope: Scope, *, keeps_members: bool) -> None:
        """Marks a scope as failed. Call it before the rollback, so that no member's change can follow the rollback."""
        if scope.has_failed:
            return
        scope.keeps_members, scope.has_failed = keeps_members, True
        if keeps_members and scope.tracer and (task := callers.running_task()):
            _drop_tracers()
            if not scope.tracer() or self._mark_tasks(scope, task):
                scope.searched_loop = weakref.ref(task.get_loop())

    def _mark_tasks(self, scope: Scope, own: object) -> bool:
        """Marks the contexts of the scope's tasks, which pass the mark on. Returns False if a context cannot be reached."""
        for task in sys.modules["asyncio"].all_tasks() - {own, scope.task and scope.task()}:
            if (context := callers.context_of(task)) is None:
                return False
            if (origin := context.get(entered, {}).get(self)) and scope in origin.outwards():
                marks = (*[it for it in context.get(_survived, ()) if it()], weakref.ref(scope))
                try:
                    context.run(_survived.set, marks)
                except RuntimeError:  # the context is in use
                    return False
        return True

    def leave(self, scope: Scope, *, is_abandoned: bool) -> None:
        scope.is_left, scope.is_abandoned = True, is_abandoned
        present = self.origin()
        # A KeyboardInterrupt may have skipped the exit of an inner `with db:`.
        if present is scope or (
            isinstance(scope, Level) and scope in present.outwards() and not callers.is_closing_generator()
        ):
            self._set(scope.previous or self.outside)
        if scope.tracer:
            _drop_tracers()
        if isinstance(scope, Block) and scope.parent:  # tasks that start each other in blocks would form an endless chain
            scope.parent = scope.previous = scope.parent.live()
        elif scope.snapshot:  # abandoned generators would form such a chain too
            scope.previous = scope.parent
