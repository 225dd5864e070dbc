"""Detects a thread's writes outside its connection's open transaction. In uncorrected dqlitepy they would be part of it."""

from __future__ import annotations

from libdqlitepy_corrections.node import State
from libdqlitepy_corrections.sql import Sql

_UNSEEN = (
    "this transaction has already read, and cannot see what this thread has written through the Node or another "
    "connection since. Write through this connection's cursors, or use node.begin() and node.commit()"
)


class Bypass:
    """Keeps the moments of a session's transaction, as State.now counts them."""

    def __init__(self, state: State, database: str) -> None:
        self._state, self._database = state, database
        self.reset()

    def reset(self, begun_at: int = 0) -> None:
        self.begun_at = begun_at
        """It is 0 unless the program has begun the transaction, and has not ended it."""
        self.savepoints: list[tuple[str, int]] = []
        """The name and the moment of each open savepoint, the innermost last."""
        self._read_at, self._is_current = 0, False

    def has_written_since(self, moment: int) -> bool:
        return bool(moment) and self._state.has_written_since(self._database, moment)

    def check_snapshot(self, sql: Sql, *, takes_lock: bool) -> None:
        """Call it before each statement. The library itself refuses a change that takes the lock after outdated reads."""
        if self.begun_at and sql.uses_database and not self._is_current:
            if not takes_lock and self.has_written_since(self._read_at):
                raise RuntimeError(_UNSEEN)
            self._read_at = self._read_at or self._state.now()

    def note_lock(self) -> None:
        """Call it once the transaction has the write lock, so that no other write can commit before it."""
        self._is_current = True

    def follow(self, sql: Sql) -> int:
        """Call it after `sql` has succeeded. Returns the earliest moment to which it has rolled back, or 0."""
        begun_at, returns = self.begun_at, []
        for verb, name in zip(sql.verbs, sql.savepoints, strict=True):
            if verb == "SAVEPOINT":
                self.savepoints.append((name, self._state.now()))
            elif verb in ("TO", "RELEASE"):
                # A script that has failed may have left a savepoint that is not in the list.
                at = max((at for at, it in enumerate(self.savepoints) if it[0] == name), default=None)
                if verb == "TO":
                    returns.append(self.begun_at if at is None else self.savepoints[at][1])
                if at is not None:
                    del self.savepoints[at + (verb == "TO") :]
            elif verb in ("COMMIT", "END", "ROLLBACK"):
                if verb == "ROLLBACK":
                    returns.append(self.begun_at)
                self.reset(self._state.now())  # a script may begin the next transaction
                self.check_snapshot(sql, takes_lock=False)
        return min(returns, default=0) if begun_at else 0

    def ends_savepoint(self, sql: Sql) -> bool:
        """Returns true if `sql` only releases an open savepoint, or rolls back to one."""
        return sql.verbs in (["TO"], ["RELEASE"]) and sql.savepoints[0] in dict(self.savepoints)
