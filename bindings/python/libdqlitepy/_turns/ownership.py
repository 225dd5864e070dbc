"""Records which scope or flow has the open transaction, and who loses changes with it. Drivers report under their lock."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager

from libdqlitepy import _steps, errors
from libdqlitepy._sql.statement import Statement, ending_of, plain_ending_of
from libdqlitepy._turns import callers, messages
from libdqlitepy._turns.empty import EmptyTransaction
from libdqlitepy._turns.heirs import Heirs
from libdqlitepy._turns.membership import Membership
from libdqlitepy._turns.repeat import Repeats
from libdqlitepy._turns.scopes import Block, Call, Level, Scope, read_only_error


class Ownership:
    allows_handover = False
    """Whether calls outside blocks may continue or end the transaction of another flow, or of a `with db:`."""

    def __init__(self, *, blocks_thread: bool) -> None:
        self.blocks_thread = blocks_thread
        self.scopes, self.empty = Membership(), EmptyTransaction()
        self.outside = self.scopes.outside
        self.owner: Scope | None = None
        self.running: Scope | None = None
        """The scope of the call that has the lock. The drivers skip this package while no scope is involved."""
        self.wants_lock = False  # whether the running statement, even one without a scope, may be waiting for the write lock
        self.writer: callers.Caller | None = None
        """The flow of the latest call that could begin a transaction. This flow owns an open transaction that no scope owns."""
        # The flow whose transaction `in_transaction` has hidden from another flow.
        self.hidden_writer: callers.Caller | None = None
        self._exclusive = 0  # grows at the start and the end of each transaction that nobody may join, and so is odd inside
        self.heirs = Heirs()
        self.repeats: Repeats | None = None  # of the run_transaction whose transaction is open
        self.untold: dict[callers.Caller, str] = {}
        """The error for the next call of each thread or task that has lost changes outside its calls."""

    def outermost(self) -> Scope | None:
        """Returns the scope that has begun the open transaction."""
        owner = self.owner
        while isinstance(owner, Level) and owner.is_nested:
            owner = owner.parent
        return owner

    def note_block(self, block: Scope, session: int) -> None:
        """Makes a new block the owner of its caller's open transaction, so that the block's tasks can join that transaction."""
        is_open = _steps.in_transaction(session) == 1 and not (self.empty.is_open or self.owner or self.allows_handover)
        if is_open and isinstance(block, Block) and self.writer is block.flow:
            self.owner, block.writers = block, {block.flow}

    def note_exclusive(self, *, is_open: bool) -> None:
        if self._exclusive % 2 != is_open:
            self._exclusive += 1

    def shows_transaction(self, is_open: Callable[[], bool]) -> bool:
        """Whether the caller has the open transaction.

        The caller lacks the lock, so other threads may begin and end transactions between any two lines.
        """
        exclusive = self._exclusive
        if not is_open():
            return False
        scope, owner, writer = self.scopes.current(), self.outermost(), self.writer
        if owner and owner in (*scope.outwards(), scope.acts_for):
            return True
        if self.allows_handover:
            may_join = not owner or (isinstance(owner, Block) and scope is self.outside and not self.repeats)
            return may_join and exclusive == self._exclusive and exclusive % 2 == 0
        if owner or not writer:
            return False
        if self.empty.is_open:
            return callers.flow() in self.empty.failed
        if writer is callers.flow():
            return True
        self.hidden_writer = writer
        return False

    def shows_debt(self, is_open: Callable[[], bool]) -> bool:
        """Whether the caller's commit would fail because of an ended caller's changes. The caller lacks the lock."""
        writer, scope = self.writer, self.scopes.current()
        if isinstance(scope, Level):
            return False
        # `writer` is compared again last, so the open transaction cannot be that of the next writer.
        is_left = writer and callers.has_ended(writer) and is_open() and writer is self.writer
        if not is_left or self.owner or self.empty.is_open or self.allows_handover:
            call = Call(scope, scope, None, "commit", timeout=0, since=0) if self.heirs else None
            if not (call and self.heirs.owes(call, has_changes=False)):
                return False
        callers.forget_ended(self.heirs.invited)
        self.heirs.invited[callers.flow()] = None
        return True

    def hides_changes(self, session: int) -> bool:
        """Whether the program may have skipped the commit of the open transaction, because `in_transaction` was false."""
        return _steps.in_transaction(session) == 1 and self.writer is self.hidden_writer is not callers.flow()

    def has_own_transaction(self, scope: Scope | None) -> bool:
        """Whether the scope is a transaction() or run_transaction, which never continues a failed statement's transaction."""
        return isinstance(scope, Level) or bool(self.repeats and scope and scope is self.owner)

    def may_rely_on_lock(self, scope: Scope) -> bool:
        """Whether a later change in the empty transaction may depend on what this scope reads."""
        return (isinstance(scope, Level) and scope.read_only) or not self.has_own_transaction(scope)

    def note_stop(self) -> None:
        """Notes that a cancellation or an interrupt may have ended the transaction."""
        self.empty.offered_at = 0.0

    def note_statement(self, statement: Statement) -> None:
        if statement.kind.writes:
            self.note_change(statement)
        elif statement.kind.verb == "BEGIN":
            self.note_begin()
        elif statement.kind.verb in ("COMMIT", "END", "ROLLBACK"):
            self._note_ending(statement.sql)

    def note_script(self, script: str) -> None:
        if self.owner:
            self._note_ending(script)
        self.note_change()

    def _note_ending(self, sql: str) -> None:
        if (ending := ending_of(sql)) == "ROLLBACK" and not isinstance(self.running, Level):
            self.note_rollback()
        elif ending:
            self.check_commit(is_certain=bool(plain_ending_of(sql)))

    def note_change(self, statement: Statement | None = None) -> None:
        self.note_begin()
        if (scope := self.running) and 0 < scope.attempt_depth == scope.exits:
            scope.has_changes = True  # the function of run_transaction has changes outside its nested blocks
        self.empty.attempt = None
        if self.empty.members and not self.has_own_transaction(self.running):
            self._pass_empty()
            self.empty.note_change(statement)

    def _pass_empty(self) -> None:
        if self.empty.is_open and not self.allows_handover:
            self.writer = callers.flow()
            self.empty.pass_to_caller()

    def note_begin(self) -> None:
        if not (scope := self.running):
            return
        if scope.has_failed or scope.is_lost:
            raise scope.loss()
        if isinstance(scope, Level):
            if scope.read_only:
                raise read_only_error()
            for it in scope.outwards():
                it.has_changes = True
                if it.generator and not callers.is_running(it.generator):
                    it.has_changes_of_loop = True
        elif isinstance(scope, Block):
            if not self.owner:
                self.owner, scope.writers = scope, set()
            scope.writers.add(callers.flow())

    def is_left_empty(self, statement: Statement, session: int) -> bool:
        """Whether the refusal of this change has left a transaction without changes and without a block."""
        return not self.owner and self.empty.attempt is statement and _steps.in_transaction(session) == 1

    def check_commit(self, *, is_certain: bool = True) -> None:
        """Raises if the running call may not commit.

        `is_certain` is false for a statement that may fail to compile. The program may then continue to rely on its write lock.
        """
        if (scope := self.running) and (scope.has_failed or scope.is_lost):
            raise scope.loss()
        if isinstance(scope, Level) and not scope.is_left:
            raise errors.ProgrammingError(messages.ENDS_ITSELF)
        if scope and self._would_end_for_others(scope):
            scope.is_lost = True
            raise errors.ProgrammingError(messages.NOT_ALONE)
        if self.empty.members and not self.has_own_transaction(scope):
            self._pass_empty()
            self.empty.check_commit()
            if is_certain:
                self.empty.note_fresh_start()

    def is_member(self, scope: Scope) -> bool:
        """Whether the caller is a task or job that this block has started."""
        return isinstance(scope, Block) and scope.exits > 0 and not self.allows_handover and scope.flow is not callers.flow()

    def _would_end_for_others(self, scope: Scope) -> bool:
        return scope is self.owner and isinstance(scope, Block) and self.is_member(scope) and scope.writers != {callers.flow()}

    def note_rollback(self) -> None:
        self._pass_empty()
        if isinstance(block := self.outermost(), Block):
            block.is_lost |= block is not self.running or self._would_end_for_others(block)
            if not (block.has_failed or self.allows_handover):  # the block's tasks may outlast the block
                self.heirs.update(dict.fromkeys(block.writers - {callers.flow(), block.flow}, True))

    def ending_after_failure(self, sql: object) -> str | None:
        """Returns the verb of a plain COMMIT, END or ROLLBACK whose transaction the driver may have ended."""
        return plain_ending_of(sql) if (self.untold or self.empty.members or self.heirs) and isinstance(sql, str) else None

    def is_loss_pending(self, ending: str) -> bool:
        """Whether this COMMIT or ROLLBACK means a transaction that the driver has ended. Lost changes allow only ROLLBACK."""
        return self.empty.is_lost() or (ending == "ROLLBACK" and callers.task_or_thread() in self.untold)

    def forget_losses(self) -> None:
        """Drops the caller's pending errors about lost transactions, because the caller rolls back anyway."""
        if self.untold or self.empty.members:
            self.untold.pop(callers.task_or_thread(), None)
            scope = self.scopes.current()
            # A failed run_transaction may have ceased to be the owner.
            if scope is self.outside or not (self.repeats or isinstance(scope, Level)):
                self.empty.note_fresh_start()

    @contextmanager
    def resuming(self) -> Iterator[None]:
        """Keeps a pending error from being raised inside resume(). The losses are forgotten only if resume() succeeds."""
        caller = callers.task_or_thread()
        message = self.untold.pop(caller, None)
        try:
            yield
        except BaseException:
            if message:
                self.untold[caller] = message
            raise
        self.heirs = Heirs()
        self.forget_losses()

    def tell_loss(self) -> None:
        callers.forget_ended(self.untold)
        if message := self.untold.pop(callers.task_or_thread(), None):
            raise errors.OperationalError(message)

    def end(self, *, is_lost: bool) -> None:
        """Clears the owner after its transaction has ended."""
        if is_lost:
            self.note_rollback()
        if isinstance(block := self.outermost(), Block):
            block.has_changes = False
        while isinstance(self.owner, Level):
            self.owner.is_lost, self.owner = True, self.owner.parent
        self.owner = None
        self.note_exclusive(is_open=False)

    def abandoned(self) -> Scope | None:
        """Returns the outermost scope that was left with changes to undo. Nobody else may run before the undo."""
        owner, found = self.owner, None
        if isinstance(owner, Block) and owner.is_left and not owner.is_abandoned:
            self.owner = None
        while owner:
            found = owner if owner.is_abandoned else found
            owner = owner.parent if isinstance(owner, Level) and owner.is_nested else None
        return found
