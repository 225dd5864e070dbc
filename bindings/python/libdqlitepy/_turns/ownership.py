"""Records which scope has the open transaction, and who loses changes with it. The drivers report under their lock."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager

from libdqlitepy import _steps, _turns, errors
from libdqlitepy._sql.statement import Statement, ending_of, plain_ending_of
from libdqlitepy._turns import callers, messages
from libdqlitepy._turns.empty import EmptyTransaction
from libdqlitepy._turns.membership import Membership
from libdqlitepy._turns.repeat import Repeats
from libdqlitepy._turns.scopes import Block, Level, Scope, read_only_error


class Ownership:
    def __init__(self, *, blocks_thread: bool) -> None:
        self.blocks_thread = blocks_thread
        self.scopes, self.empty = Membership(), EmptyTransaction()
        self.outside = self.scopes.outside
        self.owner: Scope | None = None
        self.running: Scope | None = None
        """The scope of the call that has the lock. The drivers skip this package while no scope is involved."""
        self.cancelled: Scope | None = None  # that of a cancelled or interrupted call, until another call succeeds
        self.wants_lock = False  # whether the running statement, even one without a scope, may be waiting for the write lock
        self.writers: set[Scope] = set()  # of the open transaction
        self.last_writer: object = 0
        """The thread, or in asyncio the task, of the latest call that could begin a transaction."""
        self.repeats: Repeats | None = None  # of the run_transaction whose transaction is open
        self.untold: dict[callers.Caller, str] = {}
        """The error for the next call of each thread or task that has lost changes outside its calls."""
        self.patient_until = self.active_at = self.progress_at = 0.0
        self._is_changing = False  # whether the running call writes
        self._joining: Statement | None = None  # the running one, if it has added the code outside blocks to the writers

    def claim(self, block: Scope) -> None:
        self.writers.add(block)
        self.active_at = _turns.monotonic()
        self.owner, self.patient_until = block, self.active_at + _turns.PATIENCE_S

    def has_own_transaction(self, scope: Scope | None) -> bool:
        """Whether it is a transaction() or run_transaction, which never continues the transaction of a failed statement."""
        return isinstance(scope, Level) or bool(self.repeats and scope and scope is self.owner)

    def may_rely_on_lock(self, scope: Scope) -> bool:
        """Whether a later change in the empty transaction may depend on what this scope reads."""
        return (isinstance(scope, Level) and scope.read_only) or not self.has_own_transaction(scope)

    def note_stop(self, scope: Scope | None) -> None:
        """Follows a cancellation or an interrupt, which may have ended the transaction. Others should not get that error."""
        self.cancelled, self.empty.announced_at = scope, 0.0

    def note_time(self, scope: Scope | None, began: float) -> None:
        """Follows work of a scope inside the driver, which ends now."""
        now = _turns.monotonic()
        self.patient_until = min(self.patient_until + now - began, now + _turns.PATIENCE_S)
        if scope is self.owner or self._is_changing:
            self.active_at, self._is_changing = now, False

    def note_statement(self, statement: Statement, session: int) -> None:
        if statement.kind.writes:
            self.note_change(session, statement)
        elif statement.kind.verb == "BEGIN":
            self.note_begin(session)
        elif statement.kind.verb in ("COMMIT", "END", "ROLLBACK"):
            self._note_ending(statement.sql)

    def note_script(self, script: str, session: int) -> None:
        if self.owner:
            self._note_ending(script)
        self.note_change(session)

    def _note_ending(self, sql: str) -> None:
        ending = ending_of(sql)
        if ending == "ROLLBACK" and not isinstance(self.running, Level):
            self.note_rollback()
        elif ending:
            self.check_commit(is_certain=bool(plain_ending_of(sql)))

    def note_begin(self, session: int) -> None:
        self._note_writer(session)

    def note_change(self, session: int, statement: Statement | None = None) -> None:
        self._note_writer(session, statement)
        if (scope := self.running) and 0 < scope.attempt_depth == scope.exits:
            scope.has_changes = True  # outside the function's nested blocks
        self.empty.attempt = None
        if self.empty.members and not self.has_own_transaction(self.running):
            self.empty.note_change(statement)

    def _note_writer(self, session: int, statement: Statement | None = None) -> None:
        if not (scope := self.running):
            return
        if scope.has_failed or scope.is_lost:
            raise scope.loss()
        self._is_changing = True
        if isinstance(scope, Level):
            if scope.read_only:
                raise read_only_error()
            for it in scope.outwards():
                it.has_changes = True
                if it.generator and not callers.is_running(it.generator):
                    it.has_changes_of_loop = True
        elif scope is not self.owner:
            if not self.owner:
                self.writers = {self.outside} if _steps.in_transaction(session) == 1 and not self.empty.is_open else set()
            self._joining = statement if scope is self.outside and scope not in self.writers else None
            self.writers.add(scope)
            if scope is not self.outside:
                self.claim(scope)

    def note_refusal(self, statement: Statement, session: int) -> bool:
        """Follows a change that the library has refused. Returns whether that has left an empty transaction."""
        if self._joining is statement and self.running is self.outside:
            self.writers.discard(self.outside)
        if self.owner or self.empty.attempt is not statement or _steps.in_transaction(session) != 1:
            return False
        self.empty.note_failure(statement)
        return True

    def check_commit(self, *, is_certain: bool = True) -> None:
        """A statement that may fail to compile is not certain. The program may then continue to rely on its lock."""
        if (scope := self.running) and (scope.has_failed or scope.is_lost):
            raise scope.loss()
        if isinstance(scope, Level) and not scope.is_left:
            raise errors.ProgrammingError(messages.ENDS_ITSELF)
        if self.empty.members and not self.has_own_transaction(scope):
            self.empty.check_commit()
            if is_certain:
                self.empty.note_fresh_start()

    def note_rollback(self) -> None:
        if self.owner:
            for writer in self.writers.copy():
                writer.is_lost |= writer not in (self.running, self.outside)

    def ending_after_failure(self, sql: object) -> str | None:
        """Returns the verb of a plain COMMIT, END or ROLLBACK whose transaction the driver may have ended."""
        return plain_ending_of(sql) if (self.untold or self.empty.members) and isinstance(sql, str) else None

    def is_loss_pending(self, ending: str) -> bool:
        """Whether this COMMIT or ROLLBACK means a transaction that the driver has ended. Lost changes allow only the second."""
        return self.empty.is_lost() or (ending == "ROLLBACK" and callers.task_or_thread() in self.untold)

    def forget_losses(self) -> None:
        """For a caller that rolls back anyway."""
        if self.untold or self.empty.members:
            self.untold.pop(callers.task_or_thread(), None)
            scope = self.scopes.current()
            # A failed run_transaction may have ceased to be the owner.
            if scope is self.outside or not (self.repeats or isinstance(scope, Level)):
                self.empty.note_fresh_start()

    @contextmanager
    def resuming(self) -> Iterator[None]:
        """Surrounds a resume(), which is told of no loss. It ends the losses only if it succeeds."""
        caller = callers.task_or_thread()
        message = self.untold.pop(caller, None)
        try:
            yield
        except BaseException:
            if message:
                self.untold[caller] = message
            raise
        self.forget_losses()

    def tell_loss(self) -> None:
        callers.forget_ended(self.untold)
        if message := self.untold.pop(callers.task_or_thread(), None):
            raise errors.OperationalError(message)

    def end(self, *, is_lost: bool) -> None:
        """Follows the end of the owner's transaction."""
        if is_lost:
            self.note_rollback()
        elif isinstance(self.running, Block):
            self.progress_at = _turns.monotonic()
        while isinstance(self.owner, Level):
            self.owner.is_lost, self.owner = True, self.owner.parent
        for writer in self.writers.copy():
            writer.has_changes = False
        self.owner, self.writers = None, set()

    def abandoned(self) -> Scope | None:
        """Returns the outermost scope that was left with changes to undo. Nobody else may run before that."""
        owner, found = self.owner, None
        if isinstance(owner, Block) and owner.is_left and not owner.is_abandoned:
            self.owner = next((it for it in self.writers.copy() if isinstance(it, Block) and not it.is_left), None)
        while owner:
            found = owner if owner.is_abandoned else found
            owner = owner.parent if isinstance(owner, Level) and owner.is_nested else None
        return found
