"""The procedures that begin, commit, undo and repeat `transaction()`, `with db:` and `run_transaction`, for both drivers."""

from __future__ import annotations

import sys
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from types import FrameType
from typing import Any, cast

from libdqlitepy import _steps, _turns, errors
from libdqlitepy._driver import reads
from libdqlitepy._driver.procedures import Pending, Steps, procedure
from libdqlitepy._driver.session import Session
from libdqlitepy._driver.whole import C, Statements, Whole
from libdqlitepy._library import check, lib
from libdqlitepy._sql.inquiries import schema_says_fail
from libdqlitepy._sql.statement import Statement, says_fail
from libdqlitepy._turns import callers, levels, messages
from libdqlitepy._turns.repeat import Repeats
from libdqlitepy._turns.rules import DROP, END, PROBE, Verdict
from libdqlitepy._turns.scopes import Block, Call, Level, Scope


def _is_stopping() -> bool:
    """Whether a cancellation, KeyboardInterrupt or exit is being handled. No error may replace that, or cause a repetition."""
    return not isinstance(sys.exc_info()[1], Exception | None)


class Transactions(Session):
    @procedure
    def _ask_for_turn(self, call: Call) -> Steps[Verdict]:
        """Undoes abandoned and empty transactions as needed, and returns the call's verdict: RUN, WAIT, SKIP or SPARE."""
        if self._turns.abandoned():
            yield from self._surely(self._undo_abandoned)
        while (verdict := self._turns.ask(call, in_transaction=self._in_transaction)) in (END, PROBE):
            if verdict is END or not (yield from self._offer_lock()):
                yield from self._end_empty(tells=not call.ends_losses)
        if verdict is DROP:
            with suppress(errors.TransactionLostError):  # the reads were another caller's
                yield from self._surely(self._rollback)
            self._turns.finish(self._session, True)
            raise errors.ProgrammingError(messages.DROPPED)
        return verdict

    # -- transaction()

    def _new_level(self, outer: Level | None, read_only: bool, frame: FrameType | None) -> Level:
        generator = callers.generator_of(frame, iterated=True)
        return Level(self._turns.scopes.current(outer), read_only=read_only, generator=generator)

    @procedure
    def _enter_level(self, level: Level, outer: Level | None) -> Steps[None]:
        try:
            if not (yield from reads.begin_snapshot(self, level, outer)):
                yield from self._turn(self._begin_level, level, level=outer, purpose="begin")
        except BaseException:
            yield from self._abandon(level)
            raise

    @procedure
    def _begin_level(self, level: Level) -> Steps[None]:
        self._send_early()
        levels.plan(self._turns, level, in_transaction=self._in_transaction)
        try:
            if not level.is_nested:
                self._turns.note_exclusive(is_open=True)
                yield from self._ensure_transaction("READ ONLY" if level.read_only else "IMMEDIATE")
                self._want_transaction()
            elif level.savepoint:
                yield from self._wait(self._run(f"SAVEPOINT {level.savepoint}"))
            levels.push(self._turns, level)
        except BaseException:
            if not level.is_nested:
                yield from self._undo_begin()
            raise

    @procedure
    def _finish_level(self, level: Level) -> Steps[None]:
        """Commits a level. After an exception, the caller has to abandon the level."""
        if level.snapshot:
            yield from reads.finish_snapshot(self, level, level.snapshot)
        else:
            yield from self._turn(self._commit_level, level, level=level)

    @procedure
    def _commit_level(self, level: Level) -> Steps[None]:
        self._send_early()
        levels.close(self._turns, level)
        try:
            if not level.is_nested:
                yield from self._commit()
            elif level.savepoint:
                yield from self._wait(self._run(f"RELEASE {level.savepoint}"))
        except errors.Error:
            levels.abandon(self._turns, level)
            # Undoes the level now, before another caller gets the connection's lock and waits for a leader.
            with suppress(errors.Error):
                yield from self._surely(self._undo_abandoned)
            raise
        levels.pop(self._turns, level)

    @procedure
    def _abandon(self, level: Level) -> Steps[None]:
        if level.snapshot:
            yield from reads.abandon_snapshot(self, level, level.snapshot)
        elif levels.abandon(self._turns, level):
            with suppress(errors.Error):  # an error here would hide an unknown outcome, and the next caller repeats the undo
                yield from self._surely(partial(self._turn, self._undo_abandoned, purpose="fetch"))
            lost_base, level.lost_base = level.lost_base, None
            if lost_base and not _is_stopping():
                raise lost_base  # the block's own exception may rest on a lost commit

    @procedure
    def _undo_abandoned(self) -> Steps[None]:
        while scope := self._turns.abandoned():
            if not (yield from self._undo_savepoint(scope)):
                try:
                    yield from self._rollback()
                except errors.TransactionLostError as error:
                    scope.lost_base = error
            self._turns.note_undone(scope, in_transaction=self._in_transaction)

    @procedure
    def _undo_savepoint(self, scope: Scope) -> Steps[bool]:
        """Rolls a nested level back. Returns False if the whole transaction has to be rolled back instead."""
        if not isinstance(scope, Level) or not scope.is_nested:
            return False
        try:
            if scope.savepoint:
                yield from self._wait(self._run(f"ROLLBACK TO {scope.savepoint}; RELEASE {scope.savepoint}"))
        except errors.Error as error:
            return isinstance(error, errors.TransactionLostError)  # the outer level gets that error too
        return True

    # -- with db:

    @procedure
    def _enter_block(self, frame: FrameType | None) -> Steps[None]:
        scopes, generator = self._turns.scopes, callers.generator_of(frame)
        if isinstance(scope := scopes.current(), Level):
            scope = self._new_level(None, scope.read_only, frame)
            scope.exits = 1
            yield from self._enter_level(scope, None)
        else:
            self._turns.note_block(scope := scopes.enter_block(scope), self._session)
        if generator:
            scopes.note_generator(generator, scope)

    @procedure
    def _exit_block(self, frame: FrameType | None, has_failed: bool) -> Steps[None]:
        scope = self._turns.scopes.ending_block(callers.generator_of(frame))
        if has_failed:
            return (yield from self._fail_block(scope))
        try:
            yield from self._finish_level(scope) if isinstance(scope, Level) else self._wait(self.commit())
        except BaseException:
            with suppress(errors.Error):  # an error here would hide the commit's unknown outcome
                yield from self._fail_block(scope)
            raise
        if scope and not scope.is_left:
            self._turns.scopes.leave(scope, is_abandoned=False)

    @procedure
    def _fail_block(self, scope: Scope | None) -> Steps[None]:
        if isinstance(scope, Level):
            return (yield from self._abandon(scope))
        turns, is_abandoned, is_stopping = self._turns, True, _is_stopping()
        # The function of run_transaction may catch the error of a nested block, and must not store only its remaining changes.
        outer = turns.scopes.current()
        is_in_attempt = not scope and 0 < outer.attempt_depth <= outer.exits
        if is_in_attempt and outer.is_lost:
            return  # nothing is left to undo, and a rollback would forget the loss
        loses_outer = is_in_attempt and outer.has_changes
        try:
            if scope:
                # Members stay in the failed scope, so that they cannot store half of its work. That is needless under
                # autocommit, and wrong for a closing generator, whose caller's work is not the generator's.
                is_atomic = not self._autocommit or scope is turns.outermost() or scope.is_lost
                turns.scopes.fail(scope, keeps_members=is_atomic and not callers.is_closing_generator())
            if self._session:
                yield from self._wait(self.rollback())
            is_abandoned = False
        except errors.TransactionLostError:  # the rollback is done, but the block's own exception may rest on a lost commit
            is_abandoned = False
            if not is_stopping:
                raise
        finally:
            if loses_outer:
                outer.is_lost = True
            if scope:
                turns.scopes.leave(scope, is_abandoned=is_abandoned)

    def commit(self) -> Pending:
        """Blocks end through the public calls, which a subclass may extend."""
        raise NotImplementedError

    def rollback(self) -> Pending:
        raise NotImplementedError

    # -- run_transaction

    @procedure
    def _repeat_transaction(self, function: Callable[[Any], Pending], timeout: float) -> Steps[Any]:
        turns, repeats = self._turns, Repeats(timeout)
        while True:
            try:
                yield from self._turn(self._begin_attempt, repeats, purpose="begin")
                return (yield from self._run_attempt(function))
            except errors.TransactionLostError:
                if not repeats.allows_another():
                    raise
            except BaseException:
                if turns.blocks_thread and turns.repeats is repeats:  # a signal handler may have raised outside the block
                    yield from self._undo_begin()
                raise
            finally:
                if turns.repeats is repeats:
                    turns.repeats = None

    @procedure
    def _begin_attempt(self, repeats: Repeats) -> Steps[None]:
        self._send_early()
        if self._in_transaction:
            raise errors.ProgrammingError(messages.ALREADY_OPEN.format("run_transaction"))
        levels.refuse_late_member(self._turns.scopes.current())
        self._turns.repeats = repeats
        self._turns.note_exclusive(is_open=True)
        try:
            yield from self._ensure_transaction("IMMEDIATE")
        except errors.Error:
            yield from self._undo_begin()
            raise
        self._want_transaction()

    @procedure
    def _run_attempt(self, function: Callable[[Any], Pending]) -> Steps[Any]:
        outer = self._turns.scopes.current()  # this scope may become the attempt's block, and outlast the attempt
        outer_depth = outer.attempt_depth
        yield from self._enter_block(None)
        try:
            try:
                block = self._turns.owner = cast("Block", self._turns.scopes.current())
                block.attempt_depth, block.has_changes, block.writers = block.exits, False, {block.flow}
                result = yield from self._wait(function(self))
            except BaseException:
                yield from self._exit_block(None, True)
                raise
            yield from self._exit_block(None, False)
            return result
        finally:
            outer.attempt_depth = outer_depth

    # -- run_whole

    @procedure
    def _run_whole(self, statements: Statements, new_cursor: Callable[[], C]) -> Steps[list[C]]:
        whole = Whole(self._open(), statements)
        # Made before the commit, because another thread's close() could make this fail afterwards.
        cursors = [new_cursor() for _ in whole.statements]
        yield from self._turn(self._commit_whole, whole, purpose="begin")
        return whole.fill(cursors)

    @procedure
    def _commit_whole(self, whole: Whole) -> Steps[None]:
        self._send_early()
        if self._in_transaction:
            raise errors.ProgrammingError(messages.ALREADY_OPEN.format("run_whole"))
        if not whole.only_reads:
            levels.refuse_late_member(self._turns.scopes.current())
        self._forget_reads()
        self._has_temporary |= any(it.kind.names_temporary for it in whole.statements)
        self._turns.note_exclusive(is_open=True)
        yield from self._wait(self._send_whole(whole))

    def _send_whole(self, whole: Whole) -> Pending:
        raise NotImplementedError

    # -- an implicit transaction in which every change has failed

    @procedure
    def _note_failure(self, statement: Statement, error: BaseException) -> Steps[None]:
        empty, self._turns.wants_lock = self._turns.empty, False
        if isinstance(error, errors.Error) and error.code and self._turns.is_left_empty(statement, self._session):
            said_fail = empty.says_fail
            empty.note_failure(statement)
            if not isinstance(error, errors.IntegrityError) or not (yield from self._may_keep_rows(statement)):
                empty.says_fail = said_fail
            if error.code not in (errors.NOLEADER, errors.TIMEOUT):  # the call must not wait a second time
                yield from self._offer_lock()
        empty.attempt = empty.needs_row = None

    @procedure
    def _may_keep_rows(self, statement: Statement) -> Steps[bool]:
        try:
            # A query would start a snapshot in a transaction that has only touched temporary tables.
            return says_fail(statement.sql) or (statement.target == "main" and (yield from self._ask(schema_says_fail())))
        except errors.Error:
            return True

    @procedure
    def _offer_lock(self) -> Steps[bool]:
        """Lets the leader end the empty transaction for a waiting writer.

        Returns False if the transaction is lost, or has blocked others for too long.
        """
        empty, session = self._turns.empty, self._session
        try:
            yield from self._make_idle()
            if empty.is_open:
                yield from self._wait(self._call_apart(lambda: check(lib.dqlitepy_session_offer_lock(session))))
        except errors.Error:
            empty.offered_at = 0.0
            return False
        empty.offered_at = _turns.monotonic()
        return True

    @procedure
    def _end_empty(self, *, tells: bool = True) -> Steps[None]:
        turns, empty = self._turns, self._turns.empty

        @procedure
        def end() -> Steps[None]:
            hold, losers = empty.give_up(), list(empty.failed.values()) if empty.says_fail else []
            try:
                with suppress(errors.TransactionLostError):  # the errors of its changes have waited for the earlier commits
                    yield from self._rollback()
            finally:
                hold.has_lost_rows |= bool(losers)
                turns.untold.update(dict.fromkeys(losers, messages.ROWS_LOST))
                empty.finish(in_transaction=_steps.in_transaction(self._session) == 1)

        yield from self._surely(end)
        if tells:
            turns.tell_loss()
