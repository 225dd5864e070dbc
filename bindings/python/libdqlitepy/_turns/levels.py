"""The strict rule of transaction(): a level owns the session from its begin to its end, and a nested one is a savepoint."""

from __future__ import annotations

import itertools

from libdqlitepy import errors
from libdqlitepy._sql.porting import warn
from libdqlitepy._turns import callers, messages
from libdqlitepy._turns.membership import continued
from libdqlitepy._turns.ownership import Ownership
from libdqlitepy._turns.scopes import Level, Scope, read_only_error

_savepoints = itertools.count(1)


def refuse_late_member(scope: Scope) -> None:
    """Raises if a member of a failed level or of a lost run_transaction begins a transaction.

    That transaction would have been a savepoint of the failed one. The transaction of a `with db:` block's member is
    independent.
    """
    scope = continued(scope)
    if (isinstance(scope, Level) and scope.has_failed) or (scope.attempt_depth and scope.is_lost):
        raise scope.loss()


def plan(turns: Ownership, level: Level, *, in_transaction: bool) -> None:
    """Decides whether a level whose turn has come is a transaction or a savepoint."""
    parent, running = level.parent or turns.outside, turns.running
    if not level.read_only:
        refuse_late_member(parent)
    parent = level.parent = running if isinstance(running, Level) and not running.is_left else parent.live()
    # A savepoint in any other transaction would report success for changes that nobody may ever commit.
    if in_transaction and not (parent is turns.owner and (isinstance(parent, Level) or turns.repeats)):
        raise errors.ProgrammingError(messages.ALREADY_OPEN.format("this call"))
    if isinstance(parent, Level) and parent.read_only and not level.read_only:
        raise read_only_error()
    level.is_nested = in_transaction
    if in_transaction and not level.read_only:
        level.savepoint = f"libdqlitepy_{next(_savepoints)}"


def push(turns: Ownership, level: Level) -> None:
    turns.scopes.enter(level)
    turns.owner = level


def close(turns: Ownership, level: Level) -> None:
    """Leaves a level that is about to be committed."""
    if turns.owner is not level:
        raise errors.ProgrammingError("a transaction() cannot commit while a generator keeps a block inside it open")
    turns.scopes.leave(level, is_abandoned=True)


def abandon(turns: Ownership, level: Level) -> bool:
    """Leaves a level after an exception. Returns whether it still has to be undone."""
    if level.has_changes and not level.has_failed and callers.is_closing_generator():
        if level.is_nested and level.parent:
            level.parent.is_lost = True
        elif level.has_changes_of_loop and level.loop:  # committing instead could store half of the generator's own work
            turns.untold[level.loop] = messages.GENERATOR_CLOSED
            warn(messages.GENERATOR_CLOSED, category=RuntimeWarning)
    turns.scopes.fail(level, keeps_members=not level.read_only)
    turns.scopes.leave(level, is_abandoned=True)
    return level in (turns.owner or turns.outside).outwards()


def pop(turns: Ownership, scope: Scope) -> None:
    """Ends a scope that is committed or undone, and the levels inside it."""
    owners = turns.owner.outwards() if turns.owner else []
    if scope in owners:
        for inner in owners[: owners.index(scope)]:
            inner.is_lost = True
        if isinstance(scope, Level) and scope.is_nested:
            turns.owner = scope.parent
        else:
            turns.end(is_lost=True)
