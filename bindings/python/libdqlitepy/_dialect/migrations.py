"""Makes Alembic's upgrade, downgrade and stamp take turns across hosts (docs/using/migrations.md).

The write lock alone cannot do that: Alembic reads its version once, and then commits after each revision and inside
`autocommit_block`. So a command holds a lease until its last revision has committed. The lease fences the command's
connection. Otherwise a frozen host would keep the write lock, or repeat a revision when it wakes up.
"""

from __future__ import annotations

import asyncio
import logging
import time
from collections.abc import Callable
from functools import wraps
from typing import Any

from sqlalchemy.util import await_only

from libdqlitepy import errors
from libdqlitepy._leases.aio_held import AsyncHold
from libdqlitepy._leases.candidate import POLL_SECONDS
from libdqlitepy._leases.held import Hold
from libdqlitepy._library import check, lib

_LEASE_SECONDS = 10
_REPORT_SECONDS = 30  # also limits the search for a leader
_SQLITE_BUSY = 5
_log = logging.getLogger("alembic.libdqlitepy")  # alembic.ini shows the messages below "alembic"


class Turn:
    """One command's lease, with the fence on its connection."""

    def __init__(self, driver: Any, hold: Hold | AsyncHold) -> None:
        self._driver, self._hold, self._is_fenced = driver, hold, False

    def fence(self) -> None:
        if not self._driver._handed_out_by:  # a session has only one fence, and the program's own fence must stay
            check(lib.dqlitepy_session_set_lease(self._driver._open(), self._hold._handle))
            self._is_fenced = True

    def can_end(self) -> bool:
        """Whether the session is closed or outside a transaction. A fence can change only between transactions."""
        return not self._driver._session or not self._driver.in_transaction

    def end(self) -> None:
        try:
            if self._is_fenced and self._driver._session:
                self._unfence()
            if isinstance(self._hold, AsyncHold):
                await_only(self._hold.__aexit__())
            else:
                self._hold.__exit__()
        finally:
            self.abandon()

    def _unfence(self) -> None:
        # A revision's unread rows occupy the session, and a traceback can keep those rows alive for good.
        if self._driver._is_reading():
            buffering = self._driver._buffer_rows()
            if isinstance(self._hold, AsyncHold):
                await_only(buffering)
        check(lib.dqlitepy_session_set_lease(self._driver._session, 0))

    def abandon(self) -> None:
        """Lets the lease expire. This does not wait, so it works without a greenlet."""
        self._hold._close()


def make_commands_take_turns(module: Any) -> None:
    """Wraps MigrationContext.run_migrations, once. Alembic has no hook for a dialect whose name is "sqlite"."""
    context_class = getattr(module, "MigrationContext", None)  # another thread may still be importing it
    if context_class is None or getattr(context_class, "_takes_turns", False):
        return
    original = context_class.run_migrations

    @wraps(original)
    def run_migrations(context: Any, **arguments: Any) -> None:
        # Only upgrade, downgrade and stamp have a destination.
        is_change = "destination_rev" in context.opts and not context.as_sql
        if is_change and getattr(context.dialect, "driver", None) == "libdqlitepy":
            _run_in_turn(context, lambda: original(context, **arguments))
        else:
            original(context, **arguments)

    context_class._takes_turns, context_class.run_migrations = True, run_migrations


def only_records_version(migration: Any, execution: Any) -> bool:
    """Whether a transaction that begins with this statement changes nothing but Alembic's version."""
    statement = getattr(getattr(execution, "compiled", None), "statement", None)
    commits_each_revision = not (migration._in_external_transaction or migration.impl.transactional_ddl)
    return commits_each_revision and getattr(statement, "table", None) is migration._version


def _run_in_turn(context: Any, run: Callable[[], None]) -> None:
    connection = context.connection.connection.dbapi_connection
    if connection.in_transaction:
        run()  # waiting for the lease under the write lock could block the lease's holder for good
        return
    driver = context.connection.connection.driver_connection
    turn = _wait_for_turn(context, driver)
    try:
        if turn:
            turn.fence()
        # Without the lease, the write lock has to last from the version's query to the first revision's commit.
        keeps_lock = not turn and not connection.autocommit
        # Waits for the write lock even with the lease, because a migration without a lease may be running.
        _take_write_lock(connection, context.dialect.is_async, foreign_keys=not keeps_lock)
        if not keeps_lock:
            connection.execute("ROLLBACK")
        run()
        if keeps_lock and not context._in_external_transaction and context._transaction is None:
            connection.commit()  # there may have been no revision to run
    finally:
        if turn and turn.can_end():
            turn.end()
        elif turn:
            context.dialect._open_turns[driver] = turn  # env.py has a transaction of its own, and commits later


def _wait_for_turn(context: Any, driver: Any) -> Turn | None:
    """Waits for the database's migration lease. Returns None if the leader runs go-dqlite, which grants no lease."""
    # The lease is named after the database, because the URL may name a marker, whose path differs among the hosts.
    _, _, database = context.connection.connection.dbapi_connection.execute("PRAGMA database_list").fetchall()[0]
    name = f"Alembic's turn in {database}".encode()[:255].decode(errors="ignore")
    while True:
        terms = name, _LEASE_SECONDS, None, _REPORT_SECONDS
        hold = AsyncHold(*terms) if context.dialect.is_async else Hold(*terms)
        turn = None
        try:
            hold._open(driver._open())
            turn = Turn(driver, await_only(hold.__aenter__()) if isinstance(hold, AsyncHold) else hold.__enter__())
        except errors.LeaseTakenError:
            _log.info("Waiting for the migration of another process")
        except errors.ProgrammingError as error:
            _log.warning("Only the first revision is protected against other processes, because there is no lease: %s", error)
            return None
        else:
            return turn
        finally:
            if not turn:
                hold._close()


def _take_write_lock(connection: Any, is_async: bool, *, foreign_keys: bool) -> None:
    """Begins an immediate transaction, and keeps waiting for the write lock beyond the busy timeout."""
    while True:
        try:
            connection.begin("IMMEDIATE", foreign_keys=foreign_keys)
        except errors.Error as error:
            if error.sqlite_errorcode & 0xFF != _SQLITE_BUSY and error.code != errors.TIMEOUT:
                raise
            _log.info("Waiting for the write lock: %s", error)
        else:
            return
        if is_async:
            await_only(asyncio.sleep(POLL_SECONDS))
        else:
            time.sleep(POLL_SECONDS)
