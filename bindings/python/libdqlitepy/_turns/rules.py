"""Decides whether a call runs, waits or fails. Nothing here changes anything, so it also works without the lock.

A commit that returns has stored all of its caller's changes, and none of another's. A rollback undoes only its caller's.
Nobody reads another's uncommitted rows. Where the driver cannot know what is meant, the call fails and stores nothing.
"""

from __future__ import annotations

from enum import Enum, auto

from libdqlitepy import errors
from libdqlitepy._sql.statement import kind_of
from libdqlitepy._turns import callers, messages
from libdqlitepy._turns.ownership import Ownership
from libdqlitepy._turns.scopes import Block, Call, Level, Purpose, Scope, read_only_error


class Verdict(Enum):
    RUN = auto()
    WAIT = auto()
    FAIL = auto()
    SKIP = auto()  # a commit or rollback that finds only the work of others
    SPARE = auto()  # run on a spare session
    DROP = auto()  # roll back, and fail because an ended caller has left changes
    END = auto()  # roll the empty transaction back, and ask again
    PROBE = auto()  # find out whether the leader has ended the empty transaction, and ask again


RUN, WAIT, FAIL, SKIP, SPARE, DROP, END, PROBE = Verdict

# A row is the open transaction as the caller sees it. A column is the call's purpose; "no end" is the commit or rollback of a
# block without changes. A "begin" that runs inside a transaction becomes a savepoint, or `levels.plan` refuses it.
# fmt: off
_COLUMNS =               ("read", "snapshot", "call", "change", "begin", "commit", "rollback", "no end")
_TABLE = {
    "free":              (RUN,    SPARE,      RUN,    RUN,      RUN,     RUN,      RUN,        RUN),
    "beginning":         (SPARE,  SPARE,      WAIT,   WAIT,     WAIT,    WAIT,     WAIT,       SKIP),
    "own":               (RUN,    RUN,        RUN,    RUN,      RUN,     RUN,      RUN,        RUN),
    "own snapshot":      (SPARE,  SPARE,      FAIL,   FAIL,     FAIL,    FAIL,     SKIP,       FAIL),
    "own has ended":     (FAIL,   FAIL,       FAIL,   FAIL,     FAIL,    FAIL,     SKIP,       FAIL),
    "level":             (SPARE,  SPARE,      WAIT,   WAIT,     WAIT,    WAIT,     WAIT,       SKIP),
    "related level":     (WAIT,   WAIT,       WAIT,   WAIT,     WAIT,    WAIT,     WAIT,       SKIP),
    "enclosing block":   (RUN,    RUN,        RUN,    WAIT,     WAIT,    WAIT,     WAIT,       SKIP),
    "foreign":           (WAIT,   SPARE,      WAIT,   WAIT,     WAIT,    WAIT,     WAIT,       SKIP),
    "left":              (DROP,   SPARE,      DROP,   DROP,     DROP,    DROP,     RUN,        DROP),
    "handed over":       (RUN,    SPARE,      RUN,    RUN,      WAIT,    RUN,      RUN,        SKIP),
    "empty":             (RUN,    SPARE,      RUN,    RUN,      END,     RUN,      RUN,        RUN),
    "empty, in use":     (RUN,    SPARE,      WAIT,   WAIT,     WAIT,    WAIT,     WAIT,       SKIP),
    "empty, doubtful":   (PROBE,  SPARE,      PROBE,  PROBE,    END,     PROBE,    RUN,        PROBE),
    "rows kept by FAIL": (END,    SPARE,      END,    END,      END,     END,      END,        END),
}
# fmt: on


def decide(turns: Ownership, call: Call, *, in_transaction: bool) -> Verdict:
    column = "no end" if has_nothing_to_end(turns, call, in_transaction) else call.purpose
    row, scope = row_of_transaction(turns, call, in_transaction), call.scope.live()
    if turns.heirs and call.wake and row in ("free", "own", "empty") and not turns.has_own_transaction(scope):
        row = "left" if means_dropped_changes(turns, call, in_transaction) else row
    return _TABLE[row][_COLUMNS.index(column)]


def means_dropped_changes(turns: Ownership, call: Call, in_transaction: bool) -> bool:
    if call.purpose != "commit":
        return call.purpose == "change" and not call.ends_losses and call.flow in turns.heirs.invited
    if in_transaction or call.scope.live() is turns.outside:
        return turns.heirs.owes(call, has_changes=in_transaction) or call.flow in turns.heirs.invited
    return turns.heirs.is_heir(call)


def has_nothing_to_end(turns: Ownership, call: Call, in_transaction: bool) -> bool:
    """Whether the call commits or rolls back a block that has no changes.

    Changes from outside blocks count, because the block's own threads may have made them.
    """
    if call.purpose not in ("commit", "rollback") or not isinstance(scope := call.scope.live(), Block):
        return False
    has_waiters = call.purpose == "commit" and scope.waiters not in ([], [call])
    if has_waiters or turns.heirs.is_heir(call) or _has_ended(turns, scope, call):
        return False
    return turns.outermost() not in (scope, scope.acts_for) if turns.owner else not in_transaction


def row_of_transaction(turns: Ownership, call: Call, in_transaction: bool) -> str:
    scope, owner = call.scope.live(), turns.owner
    if _has_ended(turns, scope, call):
        return "own has ended"
    if scope.snapshot:
        return "own snapshot"
    if isinstance(owner, Level):
        return _row_of_level(turns, owner, call)
    if owner and (in_transaction or isinstance(scope, Block)):
        return _row_of_block(turns, owner, call)
    if not in_transaction:
        return "beginning" if call.is_locked_out else "free"
    return _row_of_empty(turns, call) if turns.empty.is_open else _row_of_flow(turns, call)


def _row_of_level(turns: Ownership, owner: Level, call: Call) -> str:
    # A level that was left is about to be committed or undone. All calls wait for that, except one nested in the ending call.
    if not call.wake if owner.is_left else call.scope.live() is owner:
        return "own"
    # Work that was started in the transaction expects to see its commit.
    return "related level" if turns.outermost() in (*call.scope.outwards(), *call.origin.outwards()) else "level"


def _row_of_block(turns: Ownership, owner: Scope, call: Call) -> str:
    scope = call.scope.live()
    if owner in (scope, scope.acts_for):
        return "own"
    if call.is_locked_out and turns.blocks_thread and turns.repeats:
        return "level"  # this run_transaction keeps the connection's lock, so no other thread can join it
    if owner in call.scope.outwards():
        return "enclosing block"
    return "handed over" if turns.allows_handover and scope is turns.outside and not turns.repeats else "foreign"


def _row_of_flow(turns: Ownership, call: Call) -> str:
    if turns.writer is call.flow:
        return "own"
    if turns.allows_handover:
        return "handed over"
    return "left" if call.wake and callers.has_ended(turns.writer) else "foreign"


def _row_of_empty(turns: Ownership, call: Call) -> str:
    """Returns the row for an empty transaction.

    Any flow's query may run in that transaction, so that a helper of the failed caller reads under the same write lock.
    """
    empty = turns.empty
    is_foreign = call.flow not in empty.failed and not turns.allows_handover
    if is_foreign and empty.says_fail:
        return "foreign" if empty.is_in_use(call) or not call.wake else "rows kept by FAIL"
    if not call.wake:
        return "free"  # a call inside another call can neither wait nor end the transaction
    if empty.is_in_use(call):
        return "empty, in use" if is_foreign else "handed over"
    return "empty, doubtful" if empty.may_have_expired() else "empty"


def _has_ended(turns: Ownership, scope: Scope, call: Call) -> bool:
    if call.named and call.named.is_left:
        return True
    if call.purpose == "rollback":
        return (call.scope.is_left and call.scope.has_failed) or (scope.is_lost and scope is not turns.outermost())
    return scope.is_lost and (isinstance(scope, Level) or call.purpose == "commit")


def refusal(call: Call) -> errors.Error:
    """Explains the verdict FAIL."""
    scope = call.scope.live()
    if call.named and call.named.is_left:
        return errors.ProgrammingError(messages.LATE)
    if scope.is_lost:
        return scope.loss()
    if message := {"begin": messages.ALREADY_OPEN.format("this call"), "commit": messages.ENDS_ITSELF}.get(call.purpose):
        return errors.ProgrammingError(message)
    return read_only_error()


def purpose_of(turns: Ownership, sql: str, scope: Scope) -> Purpose:
    kind = kind_of(sql)
    if kind.reads or (scope.snapshot and kind.verb in ("PRAGMA", "EXPLAIN", "") and not kind.writes):
        return "read" if scope.snapshot or not kind.has_counters else "call"
    if kind.verb in ("COMMIT", "END") and turns.heirs and not isinstance(scope, Level):
        return "commit"
    return "commit" if scope.snapshot and kind.verb in ("COMMIT", "END", "ROLLBACK") else "change"
