"""Carries the verdicts of `rules` out, and wakes waiting calls in their order."""

from __future__ import annotations

from libdqlitepy import _steps, _turns, errors
from libdqlitepy._sql.statement import kind_of
from libdqlitepy._turns import callers, levels, messages, rules
from libdqlitepy._turns.membership import continued
from libdqlitepy._turns.ownership import Ownership
from libdqlitepy._turns.rules import DROP, FAIL, RUN, SKIP, SPARE, WAIT, Verdict
from libdqlitepy._turns.scopes import Block, Call, Level, Purpose, Scope

# Waiters also poll, to notice an owner that has ended, a closed connection or a signal. The interval grows with each waiter, so
# that a long queue does not use up the processor.
_LOOK_AGAIN_S, _LOOK_LATER_PER_WAITER_S = 0.2, 0.005


class Turns(Ownership):
    """The turns on one connection."""

    def __init__(self, *, blocks_thread: bool) -> None:
        super().__init__(blocks_thread=blocks_thread)
        self.waiters = self.outside.waiters
        self._woken: Call | None = None
        self._woken_at = self._progress_at = 0.0

    def is_free(self, scope: Scope, purpose: Purpose, session: int) -> bool:
        """Whether `rules` would surely let a call run, so that the call can skip `ask`."""
        if self._woken or scope.is_left or scope.is_lost or scope.snapshot or self.untold or self.empty.members:
            return False
        if self.heirs or self.owner:
            return self.owner is scope and purpose != "begin" and not self.heirs
        return _steps.in_transaction(session) == 0 or (purpose != "begin" and self.writer is callers.flow())

    def reads_snapshot(self, named: Level | None, sql: object) -> bool:
        """Whether `rules` would surely send a statement to the spare of the caller's read-only transaction."""
        scope = self.scopes.current(named)
        has_ended = scope.is_left or scope.is_lost or (named and named.is_left)
        if not scope.snapshot or has_ended or self.untold or self.empty.members:
            return False
        return isinstance(sql, str) and kind_of(sql).reads

    def new_call(
        self, scope: Scope, named: Level | None, purpose: Purpose, sql: object, *, timeout: float, since: float
    ) -> Call:
        """Describes a call for `rules`. `sql` is the statement of an execute(), and then decides the purpose."""
        ends_losses = self.ending_after_failure(sql) == "ROLLBACK"
        if self.untold and purpose != "rollback" and not ends_losses:
            self.tell_loss()
        if isinstance(sql, str):
            purpose = rules.purpose_of(self, sql, scope.live())
        if purpose == "call":  # such a call is about the connection's own session, so snapshots are skipped
            while (live := scope.live()).snapshot and not live.is_lost:
                scope = live.parent or self.outside
        call = Call(scope, self.scopes.origin(), named, purpose, timeout=timeout, since=since)
        call.ends_losses = ends_losses
        if self.empty.members and isinstance(sql, str) and self.may_rely_on_lock(scope.live()):
            kind = kind_of(sql)
            if kind.reads or (kind.verb == "PRAGMA" and not kind.writes):
                self.empty.note_read(call)
        return call

    def may_use_spare(self, call: Call, *, in_transaction: bool) -> bool:
        """Whether a call that does not have the connection's lock may run on a spare session."""
        call.is_locked_out, call.wake = True, object
        return rules.decide(self, call, in_transaction=in_transaction) is SPARE

    def ask(self, call: Call, *, in_transaction: bool) -> Verdict:
        """Returns the verdict for a call, and queues the call if it has to wait.

        After RUN the call runs as `call.scope`. After WAIT it has to ask again when woken, or after `call.pause` seconds.
        """
        if self.owner and not in_transaction:  # an exception has skipped `finish`
            self.end(is_lost=False)
        scope = call.scope.live()
        verdict = rules.decide(self, call, in_transaction=in_transaction)
        if verdict is FAIL:
            raise rules.refusal(call)
        if verdict is WAIT or (verdict is RUN and self._is_queued(call, in_transaction)):
            self._enqueue(call, scope, in_transaction)
            return WAIT
        if verdict is DROP or call.purpose == "rollback" or call.ends_losses:
            self._settle(call, in_transaction, has_failed=verdict is DROP)
        if call.purpose == "rollback" and verdict in (RUN, SKIP):
            if scope.snapshot:
                scope.snapshot.lose()
            elif isinstance(scope, Block) and not (call.scope.is_left and verdict is SKIP) and not self.is_member(scope):
                scope.is_lost = False
        if not call.scope.has_failed:
            call.scope = continued(call.scope)
        return verdict

    def _settle(self, call: Call, in_transaction: bool, *, has_failed: bool) -> None:
        """Updates the heirs' debts for a rollback or the verdict DROP.

        The caller that finds an ended flow's changes may be unrelated to that flow, so its error or rollback clears only its
        own debt.
        """
        if rules.row_of_transaction(self, call, in_transaction) == "left":
            self.heirs.note_drop()
            self.heirs.list_tasks(call)
            if not has_failed or call.purpose == "commit" or call.flow in self.heirs.invited:
                self.heirs.settle(call)
        elif self.heirs:
            self.heirs.list_tasks(call)
            self.heirs.settle(call, has_changes=in_transaction if has_failed else None)

    def _is_queued(self, call: Call, in_transaction: bool) -> bool:
        """Whether a call that may run has to let an earlier one go first."""
        woken, now = self._woken, _turns.monotonic()
        if not call.wake:
            return False
        # Without a leader, each transaction of a queue would otherwise add its own timeout to the wait of the next.
        if call.purpose == "begin" and now >= call.since + call.timeout:
            return True
        # A signal handler may be holding the woken call up.
        if not woken or woken is call or now > self._woken_at + _LOOK_AGAIN_S:
            return False
        # Short reads and needless commits or rollbacks go first. They delay nobody for long, but would be stuck while the woken
        # call waits for the write lock.
        is_short = call.purpose == "read" and call.scope is self.outside
        return not is_short and not rules.has_nothing_to_end(self, call, in_transaction)

    def _waits_in_vain(self, call: Call, in_transaction: bool) -> bool:
        """Whether the owner needs the thread that this call would block."""
        if not call.wake or not self.blocks_thread:
            return not call.wake
        if owner := self.owner:
            return bool(owner.task) and owner.thread == call.thread and owner is not call.scope.live()
        writer = self.writer() if self.writer and in_transaction and not self.empty.is_open else None
        return bool(writer and writer.ref is not call.flow and writer.thread == call.thread)

    def _enqueue(self, call: Call, scope: Scope, in_transaction: bool) -> None:
        if self._waits_in_vain(call, in_transaction):
            raise errors.from_code(errors.RETRY, 0, messages.NEEDS_THREAD)
        # Programs start thousands of writers at once. So a waiter's timeout restarts whenever another transaction ends, unless
        # the waiter begins a transaction explicitly or waits for a transaction().
        since = call.since if call.purpose == "begin" or isinstance(self.owner, Level) else max(call.since, self._progress_at)
        if (remaining := since + call.timeout - _turns.monotonic()) <= 0:
            raise errors.from_code(errors.TIMEOUT, 0, messages.TIMED_OUT.format(call.timeout))
        if self.empty.is_open:
            remaining = min(remaining, call.timeout / 2)  # the empty transaction's members get at most half of the timeout
        call.pause = min(remaining, _LOOK_AGAIN_S + _LOOK_LATER_PER_WAITER_S * len(self.waiters))
        if not call.queues:
            call.queues = [it.waiters for it in scope.outwards()]
            for queue in call.queues:
                queue.append(call)
        if self._woken is call:
            self._woken = None
            self._wake_next(in_transaction)

    def dismiss(self, call: Call, *, will_run: bool) -> None:
        """Ends a wait, with or without the lock."""
        for queue in call.queues:
            if call in queue:
                queue.remove(call)
        call.queues = []
        if (woken := self._woken) and (not woken.queues or _turns.monotonic() > self._woken_at + _LOOK_AGAIN_S):
            self._woken = None
        if not will_run:
            self._wake_next(bool(self.owner))

    def _wake_next(self, in_transaction: bool) -> None:
        if self._woken:
            return
        waiters = (self.owner or self.outside).waiters
        if in_transaction and not (self.owner or self.empty.is_open or self.allows_handover):
            waiters = [it for it in waiters if it.flow is self.writer]
        for call in waiters:
            if call.wake and rules.decide(self, call, in_transaction=in_transaction) is not WAIT:
                self._woken, self._woken_at = call, _turns.monotonic()
                call.wake()
                return

    def finish(self, session: int, has_failed: bool) -> None:
        """Updates the owner after the running call has ended, and wakes the next waiter."""
        in_transaction = _steps.in_transaction(session) == 1
        if self.waiters and not (in_transaction or has_failed or isinstance(self.running, Level)):
            self._progress_at = _turns.monotonic()
        if not in_transaction:
            self.note_exclusive(is_open=False)
        if self.owner and not in_transaction:
            # The function may catch the error, and must not commit only its remaining changes.
            if has_failed and self.owner.attempt_depth:
                self.owner.is_lost = True
            self.end(is_lost=has_failed)
        if self.empty.members:
            self.empty.finish(in_transaction=in_transaction)
        if self.waiters:
            self._wake_next(in_transaction)

    def note_undone(self, scope: Scope, *, in_transaction: bool) -> None:
        levels.pop(self, scope)
        if not in_transaction:
            running, self.running = self.running, None  # the caller's own block may have lost changes too
            self.end(is_lost=True)
            self.running = running
        self._wake_next(in_transaction)
