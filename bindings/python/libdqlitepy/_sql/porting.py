"""Warns where a program that was written for sqlite3 would lose data without an error (docs/reference/sqlite3.md)."""

from __future__ import annotations

import re
import sys
import warnings

from libdqlitepy._binding.closer import Closer
from libdqlitepy._sql.statement import Statement, words_of
from libdqlitepy.errors import SQL, Error, PortingWarning

NO_LASTROWID = "lastrowid is None where sqlite3 has an id: read it directly after the INSERT, or add the id to its RETURNING"
_LOCKED_OUT = (
    "unlike in sqlite3, CREATE ... IF NOT EXISTS begins a transaction, which keeps the write lock even if the object exists. "
    "If another worker has run this statement without commit(), add that call"
)
_BUSY = SQL + 5

_FOREIGN_KEYS = r"""(?i)\bPRAGMA\s+foreign_keys\s*[=(]\s*['"]?(\w+)"""
_ENDING = r"(?i)(?:\A|;)\s*(?:COMMIT|END|ROLLBACK)\b"

# The statements whose result differs from sqlite3's after such a PRAGMA, and their warning.
_IGNORED_OFF = (
    r"\b(?:DELETE\s+FROM|REPLACE\s+INTO|OR\s+REPLACE)\b",
    "deleting rows runs the actions of foreign keys: PRAGMA foreign_keys = OFF had no lasting effect, because unlike in "
    "sqlite3 a transaction was open. Call commit() before that PRAGMA",
)
_IGNORED_ON = (
    r"\b(?:INSERT|REPLACE|UPDATE|DELETE)\b",
    "rows are changed without foreign keys: PRAGMA foreign_keys = ON had no effect, because unlike in sqlite3 a transaction "
    "was open. Call commit() before that PRAGMA",
)
_APPLIED_ON = (
    r"\bDROP\s+TABLE\b",
    "DROP TABLE runs the actions of foreign keys: unlike in sqlite3, PRAGMA foreign_keys = ON takes effect with "
    "autocommit=False. Remove that PRAGMA to keep the rows that refer to the table",
)


def _is_inside_driver(module: dict[str, object]) -> bool:
    return str(module.get("__package__")).partition("._")[0] == "libdqlitepy" or module.get("__name__") == "contextlib"


def warn(message: str, *, may_raise: bool = False, category: type[Warning] = PortingWarning) -> None:
    """Warns in the name of the first caller outside this package.

    Only a warning before a statement may raise. A later one would make a committed write look failed, or replace the exception
    that has caused a rollback.
    """
    frame, level = sys._getframe(), 1
    while frame.f_back and _is_inside_driver(frame.f_globals):
        frame, level = frame.f_back, level + 1
    try:
        warnings.warn(message, category, stacklevel=level)
    except category as warning:
        if may_raise:
            raise
        warnings.showwarning(warning, category, frame.f_code.co_filename, frame.f_lineno)


class CommitWatch:
    """Follows one transaction, and warns if it is discarded with changes that sqlite3 would have committed by itself."""

    def __init__(self, *, is_wanted: bool = False) -> None:
        self._is_wanted = is_wanted  # the program has asked for this transaction in a way that sqlite3 lacks
        self._is_open_in_sqlite3 = False
        self._savepoints: list[str] = []
        self._has_changes = False
        self._message = ""
        self._at_collection: Closer | None = None
        self._warns_of_rollback = False

    @property
    def is_missing_in_sqlite3(self) -> bool:
        """Whether sqlite3 would be outside a transaction now."""
        return not (self._is_wanted or self._is_open_in_sqlite3 or self._savepoints)

    def note_statement(self, statement: Statement) -> None:
        kind = statement.kind
        if self._is_wanted or self._is_open_in_sqlite3:
            return
        if kind.verb in ("SAVEPOINT", "RELEASE"):
            self._note_savepoint(kind.verb, words_of(statement.sql)[-1])
        elif self._savepoints:
            self._has_changes |= kind.begins
        elif kind.begins_in_sqlite3:
            self._is_open_in_sqlite3 = True
        elif kind.begins:
            self._note_commit(f"after its {kind.verb}")
            self._warns_of_rollback |= not kind.changes

    def note_failure(self, statement: Statement, error: BaseException) -> None:
        """Workers run the same code, and the one that has kept the lock gets its own warning only when it closes."""
        is_locked_out = isinstance(error, Error) and error.code == _BUSY and self.is_missing_in_sqlite3
        if is_locked_out and statement.kind.verb == "CREATE" and "IF" in words_of(statement.sql):
            warn(_LOCKED_OUT)

    def _note_savepoint(self, verb: str, name: str) -> None:
        if verb == "SAVEPOINT":
            self._savepoints.append(name)
            return
        while self._savepoints and self._savepoints.pop() != name:
            pass
        if self._has_changes and not self._savepoints:
            self._note_commit("at RELEASE")
            self._warns_of_rollback = True

    def note_script(self) -> None:
        if not self._is_wanted:
            self._is_open_in_sqlite3, self._savepoints = False, []
            self._note_commit("in executescript")
            self._warns_of_rollback = True

    def _note_commit(self, where: str) -> None:
        if not self._at_collection:
            self._message = (
                f"a transaction was rolled back with changes that sqlite3 would have committed {where}. "
                "Call commit() there to keep them and to free the write lock, or start the transaction with begin() if "
                "this is intended"
            )
            self._at_collection = Closer(warnings.warn, PortingWarning(self._message))

    def end(self, *, by_rollback: bool = False, by_close: bool = False) -> None:
        """A rollback of a WITH statement does what it says, so it gets no warning."""
        if self._at_collection:
            self._at_collection.disarm()
            if by_close or (by_rollback and self._warns_of_rollback):
                warn(self._message)


class ForeignKeysWatch:
    """Warns of changes after a PRAGMA foreign_keys that a transaction makes ineffective only here, or only in sqlite3."""

    def __init__(self) -> None:
        self._are_off = self._are_chosen = False
        self._suspended_in: CommitWatch | None = None  # the transaction in which the library follows the latest OFF
        self.difference: tuple[str, str] | None = None

    def note(self, sql: str, transaction: CommitWatch | None, *, is_open_only_in_sqlite3: bool) -> None:
        for position, part in enumerate(re.split(_FOREIGN_KEYS, sql)):
            if position % 2:
                wants_off = part.upper() in ("OFF", "0", "NO", "FALSE")
                if not (transaction and transaction.is_missing_in_sqlite3):
                    self._are_off = wants_off
                self._are_chosen |= transaction is None
                self._suspended_in = transaction if wants_off and not self._are_chosen else None
                if wants_off != self._are_off:
                    self.difference = _IGNORED_OFF if wants_off else _IGNORED_ON
                else:
                    self.difference = _APPLIED_ON if is_open_only_in_sqlite3 and not wants_off else None
            elif self.difference:
                statements, message = self.difference
                if self._suspended_in is not transaction or re.search(_ENDING, part):
                    self._suspended_in = None
                if not self._suspended_in and re.search(statements, part, re.IGNORECASE):
                    self.difference = None
                    warn(message, may_raise=True)
