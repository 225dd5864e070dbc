"""Corrects dqlitepy's dialect for SQLAlchemy. The first change begins a transaction, as in the dialect for sqlite3."""

from __future__ import annotations

import functools
import sys
import weakref
from collections.abc import Callable
from typing import Any, Literal

from sqlalchemy import event
from sqlalchemy.exc import InvalidRequestError

from libdqlitepy_corrections.dbapi import UNDONE
from libdqlitepy_corrections.sharing import RAW_UNDONE, SHARED, note_ending, take_ending
from libdqlitepy_corrections.sql import parse

_AUTOCOMMIT, _SERIALIZABLE = "AUTOCOMMIT", "SERIALIZABLE"


class Dialect:
    """Overrides methods of dqlitepy's class. It notes `_isolation_level` on the DB-API connections."""

    _resolve_type: Callable[[str], Any]

    @classmethod
    def engine_created(cls, engine: Any) -> None:
        event.listen(engine, "engine_connect", _watch)
        event.listen(engine, "checkout", _note_checkout)
        event.listen(engine, "commit", note_ending)
        event.listen(engine, "rollback", note_ending)

    def do_execute(self, cursor: Any, statement: str, parameters: Any, context: Any = None) -> None:
        self._run(cursor.execute, cursor, statement, parameters, context)

    def do_execute_no_params(self, cursor: Any, statement: str, context: Any = None) -> None:
        self.do_execute(cursor, statement, None, context)

    def do_executemany(self, cursor: Any, statement: str, parameters: Any, context: Any = None) -> None:
        self._run(cursor.executemany, cursor, statement, parameters, context)

    def do_commit(self, dbapi_connection: Any) -> None:
        connection, core = _unwrapped(dbapi_connection), take_ending()
        if connection._is_mocked:
            return
        # SQLAlchemy demands a rollback() after a failed commit, but does not pass it on. So a failure is forgotten here.
        with connection._lock:
            writers = connection._writers
            if core in writers.losers:
                writers.losers.discard(core)
                raise connection._dbapi.OperationalError(SHARED)
            connection._end_offer()
            # A transaction from node.begin() is not committed here. Only the program ends it.
            if connection._session.is_inside() or connection._has_failed:
                try:
                    connection.commit()
                except BaseException:
                    writers.note_rollback(core)
                    raise
                finally:
                    connection._has_failed = False
            writers.note_commit()

    def do_rollback(self, dbapi_connection: Any) -> None:
        connection, core = _unwrapped(dbapi_connection), take_ending()
        if connection._is_mocked:
            return
        with connection._lock:
            writers = connection._writers
            if core is not None:
                writers.losers.discard(core)
            if writers.are_others(core, dbapi_connection):
                return
            # The pool takes back a collected Connection or Session, and these two exceptions leave a block without a failure.
            # So nothing else tells the user.
            if writers.has_collected() or isinstance(sys.exc_info()[1], SystemExit | GeneratorExit):
                connection._session.report_changes()
            writers.note_rollback(core)
            connection._has_failed = False
            connection._offer.forget()
            if connection._session.is_inside():
                has_raw_write = connection._is_implicit and writers.has_raw_write
                connection.rollback()
                if has_raw_write:
                    raise connection._dbapi.OperationalError(RAW_UNDONE)

    def get_isolation_level_values(self, dbapi_connection: Any) -> list[str]:
        return [_SERIALIZABLE, _AUTOCOMMIT]

    def get_isolation_level(self, dbapi_connection: Any) -> str:
        return _SERIALIZABLE

    def set_isolation_level(self, dbapi_connection: Any, level: str) -> None:
        _unwrapped(dbapi_connection)._isolation_level = level

    def detect_autocommit_setting(self, dbapi_conn: Any) -> bool:
        return bool(vars(_unwrapped(dbapi_conn)).get("_isolation_level") == _AUTOCOMMIT)

    def is_disconnect(self, e: Exception, connection: Any, cursor: Any) -> bool:
        """Has the pool replace a connection that a restart of the node has made useless."""
        ours = _unwrapped(connection)
        return ours is not None and not ours._is_mocked and bool(ours._session.is_beyond_repair())

    def has_table(self, connection: Any, table_name: str, schema: str | None = None, **_: Any) -> bool:
        """dqlitepy pastes the name into its SQL, here and in get_columns."""
        sql = "SELECT name FROM sqlite_master WHERE type = 'table' AND name = ?"
        return bool(connection.exec_driver_sql(sql, (str(table_name),)).all())

    def get_columns(self, connection: Any, table_name: str, schema: str | None = None, **_: Any) -> list[dict[str, Any]]:
        columns = connection.exec_driver_sql("SELECT * FROM pragma_table_info(?)", (str(table_name),))
        return [
            {
                "name": name,
                "type": self._resolve_type(kind),
                "nullable": not required,
                "default": value,
                "primary_key": bool(key),
            }
            for _, name, kind, required, value, key in columns
        ]

    def _run(self, method: Callable[[str, Any], object], cursor: Any, statement: str, parameters: Any, context: Any) -> None:
        if cursor._is_mocked or not (role := _role(statement)):
            method(statement, parameters)
            return
        connection, core = cursor.connection, context and context.root_connection
        try:
            connection._wait_for_node()
        except RuntimeError as error:
            raise connection._dbapi.OperationalError(str(error)) from error
        # Another thread that shares the connection must not end the transaction between these steps.
        with connection._lock:
            if core in connection._writers.losers:
                raise connection._dbapi.OperationalError(SHARED)
            if role == "begins":
                self._begin(connection)
            if core is not None and (connection._offer.is_active or connection._session.is_inside()):
                connection._writers.add(core)
            connection._writers.is_in_dialect = True
            try:
                method(statement, parameters)
            finally:
                connection._writers.is_in_dialect = False

    def _begin(self, connection: Any) -> None:
        if connection._offer.is_active or connection._target().is_inside() or self.detect_autocommit_setting(connection):
            return
        if connection._has_failed:
            # The second half of a transaction must not begin a new one.
            raise connection._dbapi.OperationalError(UNDONE)
        connection._begin_implicitly()
        connection._writers.has_raw_write = False


def _role(statement: str) -> Literal["begins", "joins"] | None:
    """A change begins a transaction. DDL only joins an open one."""
    try:
        sql = parse(statement)
    except ValueError:  # the cursor reports a text that cannot be parsed
        return None
    if sql.controls_transaction:
        return "begins" if sql.verbs == ["SAVEPOINT"] else None
    if sql.changes:
        return "begins"
    return "joins" if sql.writes else None


def correct(module: Any) -> None:
    theirs = module.DQLiteDialect
    attributes = {"__module__": module.__name__, "__doc__": theirs.__doc__, "supports_statement_cache": True}
    module.DQLiteDialect = type(theirs.__name__, (Dialect, theirs), attributes)


def _unwrapped(connection: Any) -> Any:
    return getattr(connection, "dbapi_connection", connection)


def _note_checkout(connection: Any, _record: Any, proxy: Any) -> None:
    if not connection._is_mocked:
        connection._writers.checkouts.add(proxy)


def _watch(core: Any) -> None:
    """Makes a forgotten commit() loud, because uncorrected dqlitepy needs none. SQLAlchemy has no event for close."""
    if _unwrapped(core.connection)._is_mocked:
        return
    # The program may be handling an older exception, which does not explain a missing commit.
    core.close = functools.partial(_close, weakref.ref(core), sys.exc_info()[1])


def _close(reference: Any, older: BaseException | None) -> None:
    if (core := reference()) is None:
        return
    # A Session has rolled back by now.
    ours = _unwrapped(core.connection) if core.in_transaction() and not core.invalidated else None
    has_changes = ours is not None and ours._session.has_changes and not ours._writers.are_others(core)
    type(core).close(core)
    error = sys.exc_info()[1]
    if has_changes and (error in (None, older) or (isinstance(error, SystemExit) and not error.code)):
        raise InvalidRequestError(
            "this Connection was closed with uncommitted changes, which are now rolled back. Call commit() or use "
            'engine.begin(), or pass isolation_level="AUTOCOMMIT" to create_engine to commit each statement'
        )
