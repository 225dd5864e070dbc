"""Adds transaction() and run_transaction() to a connection of the standard module."""

from __future__ import annotations

import sqlite3
import threading
from collections.abc import Callable, Generator
from contextlib import suppress
from typing import TYPE_CHECKING, TypeVar

from libdqlitepy._binding.causes import ask
from libdqlitepy._driver.functions import TransactionManager, finished
from libdqlitepy._sql.statement import ending_of, kind_of
from libdqlitepy._turns.repeat import Repeats

if TYPE_CHECKING:
    from typing_extensions import Self

T = TypeVar("T")


class Transactions(sqlite3.Connection):
    """Each block has a savepoint, even the outermost one. If that is gone, the transaction has ended inside the block."""

    _depth = 0
    """The number of open blocks."""
    _thread = 0
    """The thread that has begun the outermost one."""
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

    if not TYPE_CHECKING:  # where it would hide mistyped names

        def __setattr__(self, name: str, value: object) -> None:
            if (name == "isolation_level" and value is None) or (name == "autocommit" and value is True):
                self._refuse_in_block(f"{name} = {value}")
            super().__setattr__(name, value)

    def _outcomes(self) -> tuple[int, int]:
        """Returns the numbers of possible commits and of lost transactions so far."""
        commits, losses = (ask(self, "dqlitepy_outcomes") or "0 0").split()
        return int(commits), int(losses)

    def _was_only_lost(self, earlier_commits: int, earlier_losses: int) -> bool:
        with suppress(sqlite3.Error):
            commits, losses = self._outcomes()
            # The numbers say nothing about attached databases, which follow main (0) and temp (1).
            is_alone = all(row[0] < 2 for row in sqlite3.Cursor(self).execute("PRAGMA database_list").fetchall())
            return is_alone and commits == earlier_commits and losses > earlier_losses
        return False

    def _block(self) -> Generator[Self, None, None]:
        if self._depth:
            if self._thread != threading.get_ident():
                raise sqlite3.ProgrammingError("another thread is inside transaction(): give each thread its own connection")
            yield from self._savepoint()
            return
        # With autocommit=False, a transaction is always open.
        reopens = getattr(self, "autocommit", None) is False
        if self.in_transaction:
            # total_changes does not count a change of the schema.
            if not reopens or self.total_changes != self._settled_changes or ask(self, "dqlitepy_is_writing") == "1":
                raise sqlite3.ProgrammingError("a transaction is open: call commit() or rollback() before transaction()")
            self.execute("COMMIT")
        is_ours = True
        try:
            try:
                self.execute("BEGIN IMMEDIATE")
            except sqlite3.Error:  # perhaps because another thread has just begun one
                is_ours = False
                raise
            self._thread = threading.get_ident()
            yield from self._savepoint()
            self.execute("COMMIT")
        except BaseException:
            if is_ours:
                self._abandon()
            raise
        finally:
            if reopens:
                with suppress(sqlite3.ProgrammingError):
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
                    raise _ended_in_block() from None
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

    def _abandon(self) -> None:
        """Rolls back. If SQLite refuses that, closes the connection, because its next commit would store half a block.

        After interrupt(), SQLite refuses every statement while a cursor has unread rows.
        """
        # The block's own error says more, and a closed connection cannot commit.
        with suppress(sqlite3.ProgrammingError):
            try:
                if self.in_transaction:
                    self.execute("ROLLBACK")
            except sqlite3.DatabaseError:
                if self.in_transaction:
                    self.close()

    def _while_open(self, value: T) -> T:
        """Returns `value`, or raises if the open block has lost its transaction."""
        if not self.in_transaction:
            raise _ended_in_block()
        return value

    def _check_statement(self, sql: object) -> None:
        """Precedes each statement inside a block."""
        if not self.in_transaction:
            raise _ended_in_block()
        if isinstance(sql, str) and kind_of(sql).verb in ("COMMIT", "END"):
            self._refuse_in_block("COMMIT")

    def _check_script(self, script: object) -> None:
        """Precedes each script inside a block. The statements after a script's ROLLBACK would commit one by one."""
        if not self.in_transaction:
            raise _ended_in_block()
        commits_first = not isinstance(getattr(self, "autocommit", None), bool)
        if commits_first or (isinstance(script, str) and ending_of(script)):
            self._refuse_in_block("executescript()")

    def _roll_block_back(self) -> None:
        """With autocommit=True the standard module ignores a rollback, so the block would commit the unwanted changes."""
        if self._depth and getattr(self, "autocommit", None) is True:
            self._abandon()

    def _refuse_in_block(self, call: str) -> None:
        if self._depth:
            raise sqlite3.ProgrammingError(
                f"{call} would commit a part of transaction(): leave it out, or move it after the block"
            )


def _ended_in_block() -> sqlite3.OperationalError:
    """Returns the error for the remaining statements of such a block, each of which would otherwise commit by itself."""
    return sqlite3.OperationalError("an error, a rollback or a COMMIT has ended the transaction inside transaction()")
