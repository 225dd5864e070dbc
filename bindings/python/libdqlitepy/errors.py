"""The exceptions of PEP 249, and those that say more: what became of a statement."""

from __future__ import annotations

from collections.abc import Callable

# The library's codes, as include/dqlitepy.h describes them.
OK, NOMEM, INVALID, NOTFOUND, MISUSE, NOLEADER, SHUTDOWN, STOPPED, INTERNAL = range(9)
TIMEOUT, UNKNOWN, RETRY, TRANSACTION_LOST, INTERRUPTED, FULL, SETTINGS_LOST, STALE, LEASE_LOST = range(100, 109)
ROW, DONE, MORE = 200, 201, 202
SQL = 1000

_sqlite_code_name: Callable[[int], str] = str  # replaced by _library, which imports this module


class Warning(Exception):  # noqa: A001 (PEP 249 names it so)
    """PEP 249 asks for it; nothing raises it."""


class PortingWarning(RuntimeWarning):
    """A difference from the module sqlite3 may have cost data."""


class Error(Exception):
    """The base of all errors of this package.

    `code` is the library's code (include/dqlitepy.h), 0 if the error arose in Python. `sqlite_errorcode` is SQLite's
    extended result code, 0 if SQLite did not refuse the statement.
    """

    code: int = 0
    sqlite_errorcode: int = 0
    statement_index: int | None = None
    """The position, from 0, of the statement that has made run_whole fail; None for other causes."""

    @property
    def message(self) -> str:
        """The same as `str(error)`."""
        return str(self)

    @property
    def sqlite_errorname(self) -> str | None:
        """The name of `sqlite_errorcode`, such as "SQLITE_CONSTRAINT_UNIQUE"; None if that is 0."""
        return _sqlite_code_name(self.sqlite_errorcode) if self.sqlite_errorcode else None

    @property
    def outcome_unknown(self) -> bool:
        """True if the statement may have been applied all the same."""
        return self.code == UNKNOWN


class InterfaceError(Error):
    """Wrong use of this package, not of the database."""


class DatabaseError(Error):
    """The base of all errors of the database."""


class DataError(DatabaseError):
    """A value is too large."""


class OperationalError(DatabaseError):
    """The database could not do it: it is locked, a table is missing, the disk is full."""


class IntegrityError(DatabaseError):
    """A constraint refused the change."""


class InternalError(DatabaseError):
    """SQLite or the library met a state that it does not expect."""


class ProgrammingError(DatabaseError):
    """The call is wrong: a closed connection, the wrong number of parameters."""


class NotSupportedError(DatabaseError):
    """The module sqlite3 has this feature, and a replicated database cannot have it."""


class NoLeaderError(OperationalError):
    """No leader was found in time. Nothing was changed."""


class OutcomeUnknownError(OperationalError):
    """It is not known whether the statement was applied: look before you repeat it."""


class RetryError(OperationalError):
    """The connection was lost, or time ran out. Nothing was changed: the same call can be made again."""


class TransactionLostError(OperationalError):
    """The transaction is gone and nothing of it was kept: roll back, then run it again from its start."""


class LeaseLostError(OperationalError):
    """The connection's lease was released or has a new holder. The commit was refused: stop the job."""


class LeaseTakenError(OperationalError):
    """Another holder has kept the lease until the timeout."""


_BY_CODE: dict[int, type[Error]] = {
    INVALID: ProgrammingError,
    NOTFOUND: ProgrammingError,
    MISUSE: ProgrammingError,
    NOLEADER: NoLeaderError,
    TIMEOUT: RetryError,
    UNKNOWN: OutcomeUnknownError,
    RETRY: RetryError,
    STALE: RetryError,
    LEASE_LOST: LeaseLostError,
    TRANSACTION_LOST: TransactionLostError,
}

# SQLite's primary codes, as the module sqlite3 sorts them; those that are missing are a DatabaseError there and here.
_BY_SQLITE_CODE: dict[int, type[Error]] = {
    **dict.fromkeys((1, 3, 4, 5, 6, 8, 9, 10, 13, 14, 15, 16, 17), OperationalError),
    **dict.fromkeys((2, 12), InternalError),
    18: DataError,
    19: IntegrityError,
    20: IntegrityError,
    21: ProgrammingError,
    25: ProgrammingError,
}


def from_code(code: int, sqlite_errorcode: int, message: str | None) -> Error:
    """The exception for a code of the library."""
    kind = _BY_SQLITE_CODE.get(code - SQL, DatabaseError) if code > SQL else _BY_CODE.get(code, OperationalError)
    error = kind(message or f"the library returned code {code}")
    error.code, error.sqlite_errorcode = code, sqlite_errorcode
    return error


# The names of the errors that programs for the package dqlitepy catch. Other programs catch Error or its subclasses.
DqliteError = NodeError = ClientError = Error
NodeStartError = NodeStopError = NodeAlreadyRunningError = NodeNotRunningError = Error
ClientConnectionError = ClientClosedError = Error
