"""Adds transaction() and run_transaction() to a connection of the standard module."""

from __future__ import annotations

import sqlite3
import threading
from collections.abc import Callable, Generator
from contextlib import suppress
from typing import TYPE_CHECKING, TypeVar

from libdqlitepy._binding.causes import add_cause, ask, ask_extension, attached_to
from libdqlitepy._driver.functions import TransactionManager, finished
from libdqlitepy._turns.repeat import Repeats

if TYPE_CHECKING:
    from typing_extensions import Self

T = TypeVar("T")

_ENDED = "an error, a rollback or a COMMIT has ended the transaction inside transaction()"


class Transactions(sqlite3.Connection):
    """While a block is open, the extension refuses every commit (src/ffi/extension/block.rs).

    Each block has a savepoint, even the outermost one. Releasing it proves that the transaction has not ended meanwhile.
    """

    _depth = 0
    """The number of open blocks."""
    _thread = 0
    """The thread that has begun the outermost block."""
    _settled_changes = 0
    """The value of total_changes at the last commit() or rollback()."""
    _interrupts = 0

    def transaction(self) -> TransactionManager[Self]:
        """For a with statement: takes the write lock, and commits at the end, or rolls back after an exception.

        A nested block is a savepoint. Commit or roll back earlier changes first, and do neither inside the block.
        """
        return TransactionManager(self._block, (), {})

    def run_transaction(self, function: Callable[[Self], T], *, timeout: float = 30) -> T:
        """Runs function(connection) in transaction(), and returns its result.

        If the transaction is lost with its leader, the function runs again, for `timeout` seconds and ten times at most. So it
        must have no other effects that may not happen twice. Any other exception rolls back and is raised. Nothing is repeated
        after an unknown outcome or interrupt(), inside another block, or while a database is attached.
        """
        repeats, interrupts = Repeats(timeout), self._interrupts
        while True:
            commits, losses = self._outcomes()
            try:
                with self.transaction():
                    return finished(function(self))
            except sqlite3.OperationalError:
                may_repeat = not self._depth and self._interrupts == interrupts and self._was_only_lost(commits, losses)
                if not (may_repeat and repeats.allows_another()):
                    raise

    def interrupt(self) -> None:
        self._interrupts += 1
        super().interrupt()

    def _outcomes(self) -> tuple[int, int]:
        """Returns the numbers of possible commits and of lost transactions so far."""
        commits, losses = (ask(self, "dqlitepy_outcomes") or "0 0").split()
        return int(commits), int(losses)

    def _was_only_lost(self, earlier_commits: int, earlier_losses: int) -> bool:
        with suppress(sqlite3.Error):
            commits, losses = self._outcomes()
            # The numbers say nothing about attached databases.
            return not attached_to(self) and commits == earlier_commits and losses > earlier_losses
        return False

    def _reopens(self) -> bool:
        """Whether the standard module always keeps a transaction open, as it does with autocommit=False."""
        return getattr(self, "autocommit", None) is False

    def _block(self) -> Generator[Self, None, None]:
        if self._depth:
            if self._thread != threading.get_ident():
                raise sqlite3.ProgrammingError("another thread is inside transaction(): give each thread its own connection")
            yield from self._savepoint()
            return
        if self.in_transaction:
            # total_changes does not count a change of the schema.
            if not self._reopens() or self.total_changes != self._settled_changes or ask(self, "dqlitepy_is_writing") == "1":
                raise sqlite3.ProgrammingError("a transaction is open: call commit() or rollback() before transaction()")
            self.execute("COMMIT")
        is_ours = True
        try:
            try:
                self.execute("BEGIN IMMEDIATE")
            except sqlite3.Error:  # perhaps because another thread has just begun a transaction
                is_ours = False
                raise
            self._thread = threading.get_ident()
            self._refuse_commits(True)
            yield from self._savepoint()
            self._refuse_commits(False)
            self.execute("COMMIT")
        except BaseException as error:
            if isinstance(error, sqlite3.OperationalError):  # perhaps from a call that adds no cause, such as a fetch
                add_cause(error, self)
            if is_ours:
                self._abandon(ends_block=True)
            raise
        finally:
            with suppress(sqlite3.ProgrammingError):
                if self._reopens():
                    self._settled_changes = self.total_changes
                    if not self.in_transaction:
                        self.execute("BEGIN")

    def _savepoint(self) -> Generator[Self, None, None]:
        depth = self._depth
        name = f"dqlitepy_block_{depth}"
        self.execute(f"SAVEPOINT {name}")
        try:
            self._depth = depth + 1
            yield self
            try:
                self.execute(f"RELEASE {name}")
            except sqlite3.OperationalError as error:
                if str(error).startswith("no such savepoint"):
                    raise sqlite3.OperationalError(_ENDED) from None
                raise
        except BaseException:
            if depth:
                self._undo(name)
            raise
        finally:
            self._depth = depth

    def _undo(self, savepoint: str) -> None:
        try:
            self.execute(f"ROLLBACK TO {savepoint}")
            self.execute(f"RELEASE {savepoint}")
        except sqlite3.Error:
            self._abandon()  # the outer block must not commit the changes of this one

    def _abandon(self, *, ends_block: bool = False) -> None:
        """Rolls back. If SQLite refuses that, closes the connection, which would otherwise keep the changes and the write lock.

        After interrupt(), SQLite refuses every statement while a cursor has unread rows.
        """
        # Errors are suppressed, because the block's own error says more, and a closed connection cannot commit.
        with suppress(sqlite3.ProgrammingError):
            try:
                if not self.in_transaction:
                    # Takes in the writes of an open blob or cursor, which would otherwise commit at its close.
                    self.execute("BEGIN")
                self.execute("ROLLBACK")
                if ends_block:
                    self._refuse_commits(False)
            except sqlite3.DatabaseError:
                self.close()

    def _refuse_commits(self, refuses: bool) -> None:
        try:
            ask_extension(self, f"dqlitepy_block = {refuses:d}")
        except sqlite3.Error:
            self.close()  # the PRAGMA acts when it is prepared, so the statement that stays in the cache might do nothing
            raise

    def _refuse_in_block(self, call: str) -> None:
        """Raises inside a block with an error that names the call. The extension itself would only report an I/O error."""
        if self._depth:
            raise sqlite3.ProgrammingError(
                f"{call} would commit a part of transaction(): leave it out, or move it after the block"
            )
