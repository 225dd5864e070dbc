"""The guesses for `with db:`. Blocks cannot be as strict as levels, because programs wait in one block for another.

1. A block owns the transaction from its first change. The calls of other blocks wait for that transaction's end.
2. They take it over instead if the owner encloses them, needs their thread, or has spent PATIENCE_S outside the driver.
3. A block whose changes somebody else has rolled back cannot commit. Calls outside blocks wait only for a cancelled block.
"""

from __future__ import annotations

from libdqlitepy import _turns
from libdqlitepy._turns.ownership import Ownership
from libdqlitepy._turns.scopes import Block, Call, Level, Scope


def _runner(turns: Ownership, caller: Scope | Call) -> object:
    """Identifies what stands still while this caller waits."""
    return caller.thread if turns.blocks_thread else caller.task


def has_written_last(turns: Ownership, call: Call) -> bool:
    own: list[Scope | Call] = [call, *call.scope.live().outwards()[:-1]]
    return turns.last_writer in [_runner(turns, it) for it in own]


def would_wait_in_vain(turns: Ownership, owner: Scope, call: Call) -> bool:
    if _runner(turns, owner) == _runner(turns, call):
        return True
    return owner in call.scope.outwards() and (call.purpose != "begin" or has_written_last(turns, call))


def is_owner_away(turns: Ownership, call: Call) -> bool:
    # The calls of others extend the patience, because the owner may be behind them. Endless reads must not do so for ever.
    return _turns.monotonic() >= min(turns.patient_until, turns.active_at + max(call.timeout, _turns.PATIENCE_S))


def is_about_to_roll_back(turns: Ownership, call: Call) -> bool:
    """A cancellation may have ended the owner's transaction. That error is only for those who have changes in it."""
    if turns.cancelled is not turns.owner or turns.outside in turns.writers or call.purpose == "rollback":
        return False
    return not is_owner_away(turns, call)


def has_nothing_to_end(turns: Ownership, call: Call, in_transaction: bool) -> bool:
    """Changes from outside blocks count, because the block's own threads may have made them."""
    scope = call.scope.live()
    if not isinstance(scope, Block) or (call.purpose == "commit" and scope.waiters not in ([], [call])):
        return False
    return turns.writers.isdisjoint(scope.outwards()) if turns.owner else not in_transaction


def deadline(turns: Ownership, call: Call) -> float:
    if isinstance(call.scope.live(), Block) and not isinstance(turns.owner, Level) and call.purpose != "begin":
        # Programs start thousands of blocks at once, and a short timeout must not come before the takeover.
        return max(call.since, turns.progress_at) + call.timeout + _turns.PATIENCE_S
    return call.since + call.timeout
