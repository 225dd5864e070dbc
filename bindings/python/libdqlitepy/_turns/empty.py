"""Tracks an *empty transaction*: an implicit one in which every change has failed.

Such a transaction has the write lock, and perhaps nobody will end it. So another caller may end or continue it, and the leader
may end it. But the program may have caught the error, and may read and update under that lock, in any thread or task. So other
callers first wait for a short grace period. Later, one rule applies to the calls outside transaction() and run_transaction: if
the lock is lost and anybody has read since the failure, each *member's* next change fails.

The members are the connection (and so whoever uses it next), and each flow that has failed or read. So a helper of the failed
caller gets the error too, and an unrelated caller cannot consume the error that a reader has to get.
"""

from __future__ import annotations

import weakref

from libdqlitepy import _turns, errors
from libdqlitepy._sql.statement import Statement
from libdqlitepy._turns import callers, messages
from libdqlitepy._turns.scopes import Call

# The leader ends an offered transaction only after 2 s.
_SURELY_ALIVE_S = 1.0
# The grace period counts from the latest failure. It is longer after a read, which shows that the program continues.
_GRACE_S, _GRACE_AFTER_READ_S = 0.2, 0.8
_FORGET_AGAIN_S = 1.0


class Hold:
    """The write lock of one empty transaction."""

    is_lost = has_read = has_read_under_lock = False
    is_followed = False  # whether a change has followed, so that a later COMMIT no longer means this transaction
    has_lost_rows = False  # whether the rollback has undone rows that FAIL may have kept


class EmptyTransaction:
    def __init__(self) -> None:
        self.is_open = False
        self.members: dict[callers.Caller, Hold] = {}
        """Each member's hold, also for earlier transactions whose members have yet to learn of the loss.

        Readers add themselves without a lock.
        """
        self._connection: callers.Caller = weakref.ref(self)
        self._given_up = Hold()  # the hold that was given up last
        self.failed: dict[callers.Caller, callers.Caller] = {}
        """The flows that own the open transaction, each with its task or thread. Several only after a handover."""
        self.says_fail = False
        """Whether a statement or the schema says FAIL, so that a failure may have kept rows."""
        self.attempt: Statement | None = None
        """The running statement, if it would be its transaction's first change."""
        self.needs_row: Statement | None = None
        """The running UPDATE, if its caller has concluded from a failure that the row exists."""
        self._failed_at = self._grace = self.offered_at = self._forget_at = 0.0

    def note_failure(self, statement: Statement) -> None:
        """Records a failed change. Assumes that the statement has kept rows, until the driver has found out otherwise."""
        callers.forget_ended(self.failed)
        self.failed[caller := callers.flow()] = callers.task_or_thread()
        if not (hold := self.members.get(self._connection)) or hold.is_lost:
            hold = self.members[self._connection] = Hold()
        self.members[caller] = hold
        self.says_fail = True
        self._failed_at, self._grace = _turns.monotonic(), _GRACE_S
        self.is_open = self.attempt is statement  # unless a nested call has come between

    def pass_to_caller(self) -> None:
        """Makes the caller the owner before it continues or ends the transaction. Earlier owners thereby lose their lock."""
        hold, caller = self.members.get(self._connection), callers.flow()
        if self.is_open and hold and not hold.is_lost and caller not in self.failed:
            lost = Hold()
            lost.is_lost, lost.has_read, lost.has_read_under_lock = True, hold.has_read, hold.has_read
            self.members.update(dict.fromkeys(self.failed, lost))
            self.failed = {caller: callers.task_or_thread()}

    def note_read(self, call: Call) -> None:
        if self.is_in_use(call):
            self._grace = _GRACE_AFTER_READ_S
        if (own := self.members.get(call.flow)) and own.is_lost:
            own.has_read = True
        if hold := self.members.get(self._connection):
            hold.has_read = True
            if not (own and own.is_lost):
                self.members[call.flow] = hold

    def _losses(self) -> dict[callers.Caller, Hold]:
        own = (self._connection, callers.flow())
        return {member: hold for member in own if (hold := self.members.get(member)) and hold.is_lost}

    def is_lost(self) -> bool:
        return any(not hold.is_followed for hold in self._losses().values())

    def note_fresh_start(self) -> None:
        """Forgets the caller's lost locks, because the caller no longer relies on them."""
        for member in self._losses():
            self.members.pop(member, None)

    def _refuse(self, hold: Hold, *, has_read: bool) -> None:
        if has_read or hold.has_lost_rows:
            self.note_fresh_start()
            raise errors.OperationalError(messages.ROWS_LOST) if hold.has_lost_rows else lock_lost()

    def check_commit(self) -> None:
        """Raises if a lost transaction had rows or a query, which may have written through the function of an extension."""
        for hold in self._losses().values():
            self._refuse(hold, has_read=hold.has_read_under_lock)

    def note_change(self, statement: Statement | None = None) -> None:
        """Raises if the change may depend on a lock that is lost."""
        losses = self._losses()
        for hold in losses.values():
            self._refuse(hold, has_read=hold.has_read)
        self._given_up.is_followed = True  # for the hold's other members, even if the connection has forgotten the hold
        if losses and statement and statement.kind.changes:  # other statements may leave later reads without a transaction
            self.note_fresh_start()
            if statement.kind.verb == "UPDATE":
                self.needs_row = statement
        self.attempt, self.is_open = statement if self.is_open else None, False

    def is_in_use(self, call: Call) -> bool:
        """Whether another member may be about to continue. Endless failures must not keep the call waiting."""
        end = min(self._failed_at + self._grace, call.since + min(_GRACE_AFTER_READ_S, call.timeout / 2))
        others = [it for it in self.failed.copy() if it is not call.flow]
        return bool(self.offered_at) and _turns.monotonic() < end and bool(others or call.purpose == "read")

    def may_have_expired(self) -> bool:
        return _turns.monotonic() > self.offered_at + _SURELY_ALIVE_S

    def give_up(self) -> Hold:
        hold = self._given_up = self.members.setdefault(self._connection, Hold())
        hold.is_lost, hold.has_read_under_lock = True, hold.has_read
        return hold

    def finish(self, *, in_transaction: bool) -> None:
        """Updates the state after any call, and forgets the members that no longer matter."""
        if self.failed and not (self.is_open and in_transaction):
            self.is_open, self.says_fail, self.offered_at, self._forget_at = False, False, 0.0, 0.0
            self.failed = {}
        if (now := _turns.monotonic()) >= self._forget_at:  # not each time, because thousands of tasks may have read
            for member, hold in self.members.copy().items():
                if (member is not self._connection and callers.has_ended(member)) or not (hold.is_lost or self.is_open):
                    self.members.pop(member, None)
            self._forget_at = now + _FORGET_AGAIN_S


def lock_lost() -> errors.Error:
    return errors.from_code(errors.TRANSACTION_LOST, 0, messages.LOCK_LOST)
