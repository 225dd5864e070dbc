"""Follows an implicit transaction in which every change has failed. It has the write lock, and perhaps nobody will end it.

So transaction() may end it, and the leader may for another writer. But the threads and tasks whose changes have failed, its
*members*, may have caught the error, and may read and update under that lock. They get a moment for that. Later, a member's
next change is refused if it may depend on the lock.
"""

from __future__ import annotations

import sys
import weakref

from libdqlitepy import _turns, errors
from libdqlitepy._sql.statement import Statement, says_fail
from libdqlitepy._turns import callers, messages
from libdqlitepy._turns.scopes import Call

# Lets the leader end the transaction once it has been idle for 2 s while another writer waits. It fails once shorter pauses
# add up to that, as between a server's later requests.
ANNOUNCEMENT = "SELECT 'dqlitepy: empty transaction'"
_SURELY_ALIVE_S = 1.0
# From the latest failure. A read is a sign that the program continues.
_GRACE_S, _GRACE_AFTER_READ_S = 0.2, 0.8


class _Member:
    has_lock = True
    has_read = has_read_under_lock = False

    def __init__(self, sql: str) -> None:
        self.sql = sql
        self.errors: weakref.WeakSet[BaseException] = weakref.WeakSet()


class EmptyTransaction:
    def __init__(self) -> None:
        self.is_open = False
        self.members: dict[callers.Caller, _Member] = {}
        """With those of earlier transactions that have yet to learn of their loss."""
        self.says_fail = False
        """Whether a statement had OR FAIL, and so may have kept rows."""
        self.attempt: Statement | None = None
        """The running statement, if it would be its transaction's first change."""
        self.needs_row: Statement | None = None
        """The running UPDATE, if its caller has concluded from a failure that the row exists."""
        self._failed_at = self._grace = self.announced_at = 0.0

    def note_failure(self, statement: Statement, error: errors.Error) -> None:
        callers.forget_ended(self.members)
        self.members.setdefault(callers.task_or_thread(), _Member(statement.sql)).errors.add(error)
        self.says_fail |= says_fail(statement.sql)
        self._failed_at, self._grace = _turns.monotonic(), _GRACE_S
        self.is_open = self.attempt is statement  # unless a nested call has come between

    def admit_handler(self, call: Call) -> None:
        """Whoever handles a member's error continues its work, as after `asyncio.wait_for` or `Future.result`."""
        if isinstance(error := sys.exc_info()[1], errors.Error):
            for member in self.members.copy().values():
                if error in member.errors:
                    member.errors.discard(error)
                    self.members.setdefault(call.caller, _Member(member.sql)).has_lock &= member.has_lock

    def note_read(self, call: Call) -> None:
        if self.is_in_use(call):
            self._grace = _GRACE_AFTER_READ_S
        if member := self.members.get(call.caller):
            member.has_read = True
            member.has_read_under_lock |= member.has_lock

    def note_fresh_start(self) -> None:
        """The caller no longer relies on a lock that it has lost."""
        self._take_loss()

    def note_commit(self) -> None:
        """A query may have written too, through the function of an extension."""
        if (member := self._take_loss()) and member.has_read_under_lock:
            raise lock_lost()

    def _take_loss(self) -> _Member | None:
        member = self.members.get(caller := callers.task_or_thread())
        return self.members.pop(caller, None) if member and not member.has_lock else None

    def note_change(self, statement: Statement | None = None) -> None:
        """Raises if the change may depend on a lock that its caller has lost."""
        if member := self._take_loss():
            # The failed statement itself has run without the lock before, as it does in a handler's next request.
            if member.has_read_under_lock or (member.has_read and not (statement and statement.sql == member.sql)):
                raise lock_lost()
            if statement and statement.kind.verb == "UPDATE":
                self.needs_row = statement
        self.attempt, self.is_open = statement if self.is_open else None, False

    def has_member(self, call: Call) -> bool:
        return bool((member := self.members.get(call.caller)) and member.has_lock)

    def is_in_use(self, call: Call) -> bool:
        """Whether another member may be about to continue. Endless failures must not keep the call waiting."""
        end = min(self._failed_at + self._grace, call.since + min(_GRACE_AFTER_READ_S, call.timeout / 2))
        others = [caller for caller, it in self.members.copy().items() if it.has_lock and caller != call.caller]
        return bool(self.announced_at) and _turns.monotonic() < end and bool(others or call.purpose == "read")

    def may_have_expired(self) -> bool:
        return _turns.monotonic() > self.announced_at + _SURELY_ALIVE_S

    def give_up(self) -> list[callers.Caller]:
        """Returns the members that lose the lock."""
        losers = {caller: it for caller, it in self.members.copy().items() if it.has_lock}
        for member in losers.values():
            member.has_lock = False
        return list(losers)

    def finish(self, *, in_transaction: bool) -> None:
        """Follows the end of any call."""
        if not (self.is_open and in_transaction):
            self.is_open, self.says_fail, self.announced_at = False, False, 0.0
            self.members = {caller: it for caller, it in self.members.copy().items() if not it.has_lock and caller()}


def lock_lost() -> errors.Error:
    return errors.from_code(errors.TRANSACTION_LOST, 0, messages.LOCK_LOST)
