"""Makes Alembic's upgrade, downgrade and stamp take turns across hosts (docs/using/migrations.md).

The write lock alone cannot do that: Alembic reads its version once, and then commits after each revision and inside
`autocommit_block`. So a command holds a lease until its last revision has run.
"""

from __future__ import annotations

import asyncio
import logging
import time
from collections.abc import Callable
from contextlib import ExitStack
from functools import wraps
from typing import Any

from sqlalchemy.util import await_only

from libdqlitepy import errors
from libdqlitepy._leases.aio_held import AsyncHold
from libdqlitepy._leases.candidate import POLL_SECONDS
from libdqlitepy._leases.held import Hold

_LEASE_SECONDS = 10
_REPORT_SECONDS = 30  # also limits the search for a leader
_SQLITE_BUSY = 5
_log = logging.getLogger("alembic.libdqlitepy")  # alembic.ini shows the messages below "alembic"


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
    with ExitStack() as stack:
        # Without the lease, the write lock has to last from the version's query to the first revision's commit.
        keeps_lock = not _acquire_lease(context, stack) and not connection.autocommit
        # The last holder of the lease may not have committed yet, if its env.py has a transaction of its own.
        _take_write_lock(connection, context.dialect.is_async, foreign_keys=not keeps_lock)
        if not keeps_lock:
            connection.execute("ROLLBACK")
        run()
        if keeps_lock and not context._in_external_transaction and context._transaction is None:
            connection.commit()  # there may have been no revision to run


def _acquire_lease(context: Any, stack: ExitStack) -> bool:
    """Returns False if the leader runs go-dqlite, which grants none."""
    driver = context.connection.connection.driver_connection
    # The URL may name a marker, whose path differs among the hosts.
    _, _, database = context.connection.connection.dbapi_connection.execute("PRAGMA database_list").fetchall()[0]
    name = f"Alembic's turn in {database}".encode()[:255].decode(errors="ignore")
    while True:
        hold = (AsyncHold if context.dialect.is_async else Hold)(name, _LEASE_SECONDS, None, _REPORT_SECONDS)
        stack.callback(hold._close)
        try:
            hold._open(driver._open())
            if isinstance(hold, AsyncHold):
                await_only(hold.__aenter__())
                stack.callback(lambda held: await_only(held.__aexit__()), hold)
            elif isinstance(hold, Hold):
                stack.enter_context(hold)
        except errors.LeaseTakenError:
            _log.info("Waiting for the migration of another process")
        except errors.ProgrammingError as error:
            _log.warning("Only the first revision is protected against other processes, because there is no lease: %s", error)
            return False
        else:
            return True


def _take_write_lock(connection: Any, is_async: bool, *, foreign_keys: bool) -> None:
    """Waits also beyond the busy timeout."""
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
