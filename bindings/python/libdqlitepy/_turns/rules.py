"""Decides whether a call runs, waits, fails or takes over. `decide` changes nothing, so it also works without the lock."""

from __future__ import annotations

from enum import Enum, auto

from libdqlitepy import _turns, errors
from libdqlitepy._sql.counters import counters_of
from libdqlitepy._sql.statement import kind_of
from libdqlitepy._turns import blocks, messages
from libdqlitepy._turns.ownership import Ownership
from libdqlitepy._turns.scopes import Block, Call, Level, Purpose, Scope, read_only_error


class Verdict(Enum):
    RUN = auto()
    WAIT = auto()
    FAIL = auto()
    SKIP = auto()  # a commit or rollback that finds only the work of others
    SPARE = auto()  # run on a spare session
    TAKE = auto()  # take the owner's transaction over, and run
    SEIZE = auto()  # the same, with a warning
    END = auto()  # roll the empty transaction back, and ask again
    PROBE = auto()  # find out whether the leader has ended the empty transaction, and ask again


RUN, WAIT, FAIL, SKIP, SPARE, TAKE, SEIZE, END, PROBE = Verdict

# `_situation` defines the rows. A "begin" that runs inside a transaction becomes a savepoint, or `levels.plan` refuses it.
# fmt: off
_PURPOSES =                  ("read", "snapshot", "call", "change", "begin", "commit", "rollback")
_TABLE = {
    "free":                  (RUN,    SPARE,      RUN,    RUN,      RUN,     RUN,      RUN),
    "beginning":             (SPARE,  SPARE,      WAIT,   WAIT,     WAIT,    WAIT,     WAIT),
    "own":                   (RUN,    RUN,        RUN,    RUN,      RUN,     RUN,      RUN),
    "own snapshot":          (SPARE,  SPARE,      FAIL,   FAIL,     FAIL,    FAIL,     SKIP),
    "own has ended":         (FAIL,   FAIL,       FAIL,   FAIL,     FAIL,    FAIL,     SKIP),
    "level":                 (SPARE,  SPARE,      WAIT,   WAIT,     WAIT,    WAIT,     WAIT),
    "related level":         (WAIT,   WAIT,       WAIT,   WAIT,     WAIT,    WAIT,     WAIT),
    "block":                 (WAIT,   SPARE,      WAIT,   WAIT,     WAIT,    WAIT,     WAIT),
    "related block":         (TAKE,   RUN,        TAKE,   TAKE,     RUN,     TAKE,     TAKE),
    "absent block":          (SEIZE,  SPARE,      SEIZE,  SEIZE,    WAIT,    SEIZE,    SEIZE),
    "implicit":              (RUN,    SPARE,      RUN,    RUN,      WAIT,    RUN,      RUN),
    "empty":                 (PROBE,  SPARE,      PROBE,  PROBE,    END,     PROBE,    RUN),
}
# fmt: on


def decide(turns: Ownership, call: Call, *, in_transaction: bool, is_behind: bool = False) -> Verdict:
    """`is_behind` means that an earlier call has been woken, and comes first."""
    owner, purpose = turns.owner, call.purpose
    verdict = _TABLE[_situation(turns, owner, call, in_transaction)][_PURPOSES.index(purpose)]
    if verdict in (FAIL, SKIP, SPARE):
        return verdict
    if verdict is PROBE and not turns.empty.may_have_expired():
        verdict = RUN
    if verdict is RUN and turns.empty.must_forbid_replay(call):
        verdict = PROBE
    if purpose == "rollback" and owner and blocks.has_nothing_to_end(turns, call, in_transaction):
        return SKIP  # a takeover would only destroy the owner's work
    if verdict is WAIT and isinstance(owner, Level) and _keeps_from_ending(turns, owner, call):
        return FAIL
    if not call.wake:
        return TAKE if verdict in (WAIT, TAKE, SEIZE) and owner and purpose != "begin" else RUN
    # Without a leader, each transaction of a queue would otherwise add its own timeout to the wait of the next.
    if verdict is WAIT or is_behind or (purpose == "begin" and _turns.monotonic() >= call.since + call.timeout):
        return SKIP if purpose in ("commit", "rollback") and blocks.has_nothing_to_end(turns, call, in_transaction) else WAIT
    return verdict


def _situation(turns: Ownership, owner: Scope | None, call: Call, in_transaction: bool) -> str:
    """Describes the open transaction as the caller sees it."""
    scope = call.scope.live()
    if _has_ended(turns, scope, call):
        return "own has ended"
    if scope.snapshot:
        return "own snapshot"
    if isinstance(owner, Level):
        # One that was left is about to be committed or undone. Only a call inside that call cannot wait for this.
        if not call.wake if owner.is_left else scope is owner:
            return "own"
        return "related level" if _needs_changes_of(turns, owner, call) else "level"
    if not in_transaction and not (owner and isinstance(scope, Block)):
        return "beginning" if call.is_locked_out else "free"
    if owner:
        return _situation_of_block(turns, owner, call)
    if not turns.empty.is_open:
        return "own" if blocks.has_written_last(turns, call) else "implicit"
    # Even a stranger's query joins it: a replay could not check one that has run on a spare.
    return "implicit" if turns.empty.is_in_use(call) else "empty"


def _situation_of_block(turns: Ownership, owner: Scope, call: Call) -> str:
    scope = call.scope.live()
    is_another_block = isinstance(scope, Block) and scope is not owner
    if blocks.would_wait_in_vain(turns, owner, call):
        return "related block" if is_another_block else "own"
    if call.is_locked_out and turns.blocks_thread and turns.repeats:
        return "level"  # this run_transaction keeps the lock, so nobody can join it
    if not is_another_block:
        return "block" if blocks.is_about_to_roll_back(turns, call) else "implicit"
    return "absent block" if blocks.is_owner_away(turns, call) else "block"


def _has_ended(turns: Ownership, scope: Scope, call: Call) -> bool:
    if call.named and call.named.is_left:
        return True
    if call.purpose == "rollback":
        return (call.scope.is_left and call.scope.has_failed) or (scope.is_lost and scope not in turns.writers)
    return scope.is_lost and (isinstance(scope, Level) or call.purpose == "commit")


def _needs_changes_of(turns: Ownership, owner: Scope, call: Call) -> bool:
    """Whether the call is part of the owner's transaction, or was started in it and expects to see its commit."""
    while isinstance(owner, Level) and owner.is_nested and owner.parent:
        owner = owner.parent
    may_join = isinstance(owner, Block) and not turns.blocks_thread
    return may_join or owner in call.scope.outwards() or owner in call.origin.outwards()


def _keeps_from_ending(turns: Ownership, owner: Level, call: Call) -> bool:
    return not call.wake or bool(turns.blocks_thread and owner.task and owner.thread == call.thread)


def refusal(call: Call) -> errors.Error:
    """Explains the verdict FAIL."""
    scope = call.scope.live()
    if call.named and call.named.is_left:
        return errors.ProgrammingError(messages.LATE)
    if scope.is_lost:
        return scope.loss()
    if not scope.snapshot:
        return errors.from_code(errors.RETRY, 0, messages.NEEDS_THREAD)
    if message := {"begin": messages.ALREADY_OPEN, "commit": messages.ENDS_ITSELF}.get(call.purpose):
        return errors.ProgrammingError(message)
    return read_only_error()


def purpose_of(sql: str, scope: Scope) -> Purpose:
    kind = kind_of(sql)
    if kind.reads or (scope.snapshot and kind.verb in ("PRAGMA", "EXPLAIN", "") and not kind.writes):
        return "read" if scope.snapshot or not counters_of(sql) else "call"
    return "commit" if scope.snapshot and kind.verb in ("COMMIT", "END", "ROLLBACK") else "change"
