"""Asks the extension for the causes of errors, because SQLite lets it return only a code."""

from __future__ import annotations

import sqlite3
from contextlib import suppress

from libdqlitepy._quoting import quoted_identifier

# SQLite's texts for the codes that the extension returns.
_VAGUE_ERRORS = ("disk I/O error", "unable to open database file", "database or disk is full")


def ask(connection: sqlite3.Connection, pragma: str) -> str:
    """Returns the extension's answer to a PRAGMA, or "" if the database is not replicated."""
    # A cursor that is made in this way has no row factory. The text factory still applies.
    for (text,) in sqlite3.Cursor(connection).execute(f"PRAGMA {pragma}").fetchall():
        return _as_text(text)
    return ""


def ask_extension(connection: sqlite3.Connection, pragma: str) -> str:
    """Like ask(), but without an answer sends the PRAGMA to each attached database, since :memory: does not pass it on."""
    return ask(connection, pragma) or max((ask(connection, f"{it}.{pragma}") for it in attached_to(connection)), default="")


def attached_to(connection: sqlite3.Connection) -> list[str]:
    """Returns the quoted names of the attached databases, which follow main (0) and temp (1)."""
    rows = sqlite3.Cursor(connection).execute("PRAGMA database_list").fetchall()
    return [quoted_identifier(_as_text(row[1])) for row in rows if row[0] >= 2]


def _as_text(value: object) -> str:
    return value.decode() if isinstance(value, bytes | bytearray) else str(value)


def cause_of(connection: sqlite3.Connection) -> str:
    with suppress(sqlite3.Error):
        return ask(connection, "dqlitepy_error")
    return ""


def add_cause(error: sqlite3.OperationalError, connection: sqlite3.Connection) -> None:
    """Appends the extension's cause to a vague error. SQLite's own errors have the same texts, and no cause.

    Call it in the thread of the error, before the next statement.
    """
    with suppress(sqlite3.Error):
        if str(error) in _VAGUE_ERRORS and (cause := ask_extension(connection, "dqlitepy_new_error")):
            error.args = (f"{error}: {cause}",)


def require_replicated(connection: sqlite3.Connection, otherwise: Exception) -> None:
    """Closes a new connection and raises, if the extension has refused its settings. A local database raises `otherwise`."""
    if ask(connection, "dqlitepy_database"):
        return
    cause = cause_of(connection)
    connection.close()
    if not cause:
        raise otherwise
    error = sqlite3.OperationalError(f"unable to open database file: {cause}")
    vars(error).update(sqlite_errorcode=14, sqlite_errorname="SQLITE_CANTOPEN")
    raise error
