"""Carries the verdicts of `rules` out, and wakes waiting calls in their order."""

from __future__ import annotations

from itertools import chain

from libdqlitepy import _steps, _turns, errors
from libdqlitepy._sql.porting import warn
from libdqlitepy._sql.statement import kind_of
from libdqlitepy._turns import blocks, levels, messages, rules
from libdqlitepy._turns.membership import continued
from libdqlitepy._turns.ownership import Ownership
from libdqlitepy._turns.rules import FAIL, RUN, SEIZE, SKIP, SPARE, TAKE, WAIT, Verdict
from libdqlitepy._turns.scopes import Block, Call, Level, Purpose, Scope

# Waiters also look by themselves, for an owner that stays away, a closed connection or a signal. The second time keeps a long
# queue from using up the processor.
_LOOK_AGAIN_S, _LOOK_LATER_PER_WAITER_S = 0.2, 0.005


class Turns(Ownership):
    """The turns on one connection."""

    def __init__(self, *, blocks_thread: bool) -> None:
        super().__init__(blocks_thread=blocks_thread)
        self.waiters = self.outside.waiters
        self._waiters_outside: list[Call] = []
        self._woken: Call | None = None
        self._woken_at = 0.0

    def is_free(self, scope: Scope, purpose: Purpose, session: int) -> bool:
        """Whether `rules` would surely let a call run, so that it need not ask."""
        if self._woken or scope.is_left or scope.is_lost or scope.snapshot or self.untold or self.empty.members:
            return False
        if self.owner:
            return self.owner is scope and purpose != "begin"
        return purpose != "begin" or _steps.in_transaction(session) == 0

    def new_call(
        self, scope: Scope, named: Level | None, purpose: Purpose, sql: object, *, timeout: float, since: float
    ) -> Call:
        """`sql` is the statement of an execute(), and then decides the purpose."""
        ends_losses = self.ending_after_failure(sql) == "ROLLBACK"
        if self.untold and purpose != "rollback" and not ends_losses:
            self.tell_loss()
        if isinstance(sql, str):
            purpose = rules.purpose_of(sql, scope.live())
        if purpose == "call":  # a snapshot is not on the session that this call is about
            while (live := scope.live()).snapshot and not live.is_lost:
                scope = live.parent or self.outside
        call = Call(scope, self.scopes.origin(), named, purpose, timeout=timeout, since=since)
        call.ends_losses = ends_losses
        if self.may_rely_on_lock(scope.live()):
            kind = kind_of(sql) if isinstance(sql, str) else None
            if self.empty.members and kind and (kind.reads or (kind.verb == "PRAGMA" and not kind.writes)):
                self.empty.note_read(call)
            call.may_store_nothing = (kind.writes and not kind.changes) if kind else purpose == "change"
        return call

    def may_use_spare(self, call: Call, *, in_transaction: bool) -> bool:
        """Asks for a call that does not have the lock."""
        call.is_locked_out, call.wake = True, object
        return rules.decide(self, call, in_transaction=in_transaction) is SPARE

    def ask(self, call: Call, *, in_transaction: bool) -> Verdict:
        """After RUN the call runs as `call.scope`. After WAIT it has to ask again when woken, or after `call.pause` seconds."""
        if self.owner and not in_transaction:  # an exception has skipped `finish`
            self.end(is_lost=False)
        scope = call.scope.live()
        verdict = rules.decide(self, call, in_transaction=in_transaction, is_behind=self._would_overtake(call))
        if verdict is FAIL:
            raise rules.refusal(call)
        if verdict is WAIT:
            self._enqueue(call, scope, in_transaction)
            return WAIT
        if call.purpose == "rollback":
            if scope.snapshot:
                scope.snapshot.lose()
            elif isinstance(scope, Block) and not (call.scope.is_left and verdict is SKIP):
                scope.is_lost = False
        if not call.scope.has_failed:
            call.scope = continued(call.scope)
        if verdict not in (TAKE, SEIZE):
            return verdict
        self.claim(scope)
        if verdict is SEIZE:
            warn(messages.TAKEN_OVER.format(_turns.PATIENCE_S), category=RuntimeWarning)
        return RUN

    def _would_overtake(self, call: Call) -> bool:
        woken = self._woken
        # A signal handler may be holding it up.
        if not woken or woken is call or _turns.monotonic() > self._woken_at + _LOOK_AGAIN_S:
            return False
        if call.scope is not self.outside:
            return True
        # A read delays nobody for long, but would have to wait while the other one waits for the write lock.
        return call.purpose != "read" and ("begin" in (call.purpose, woken.purpose) or woken.scope is self.outside)

    def _enqueue(self, call: Call, scope: Scope, in_transaction: bool) -> None:
        if (remaining := blocks.deadline(self, call) - _turns.monotonic()) <= 0:
            raise errors.from_code(errors.TIMEOUT, 0, messages.TIMED_OUT.format(call.timeout))
        if self.empty.is_open:
            remaining = min(remaining, call.timeout / 2)  # its members get no more time than that
        call.pause = min(remaining, _LOOK_AGAIN_S + _LOOK_LATER_PER_WAITER_S * len(self.waiters))
        if not call.queues:
            call.queues = [it.waiters for it in scope.outwards()]
            if scope is self.outside and call.purpose != "begin":
                call.queues.append(self._waiters_outside)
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
        owner = self.owner
        for call in chain((owner or self.outside).waiters, self._waiters_outside if isinstance(owner, Block) else ()):
            if call.wake and rules.decide(self, call, in_transaction=in_transaction) is not WAIT:
                self._woken, self._woken_at = call, _turns.monotonic()
                call.wake()
                return

    def finish(self, session: int, began: float, has_failed: bool) -> None:
        """Follows the end of the running call, which began at the time `began`."""
        self._joining = None
        if not has_failed:
            self.cancelled = None
        if in_transaction := _steps.in_transaction(session) == 1:
            self.note_time(self.running, began)
        elif self.owner:
            if has_failed and self.owner.attempt_depth:  # the function may catch the error, and commit its rest alone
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
