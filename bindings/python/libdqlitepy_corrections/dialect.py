"""Corrects dqlitepy's dialect for SQLAlchemy. The first change begins a transaction, as in the dialect for sqlite3."""

from __future__ import annotations

import contextlib
import functools
import sys
import weakref
from collections.abc import Callable
from typing import Any

from sqlalchemy import event
from sqlalchemy.exc import InvalidRequestError

from libdqlitepy_corrections.dbapi import UNDONE
from libdqlitepy_corrections.sql import parse

_AUTOCOMMIT, _SERIALIZABLE = "AUTOCOMMIT", "SERIALIZABLE"


class Dialect:
    """Overrides methods of dqlitepy's class. It notes `_isolation_level` and `_changed_by` on the DB-API connections."""

    _resolve_type: Callable[[str], Any]

    @classmethod
    def engine_created(cls, engine: Any) -> None:
        event.listen(engine, "engine_connect", _watch)

    def do_execute(self, cursor: Any, statement: str, parameters: Any, context: Any = None) -> None:
        self._begin(cursor, statement, context)
        cursor.execute(statement, parameters)

    def do_execute_no_params(self, cursor: Any, statement: str, context: Any = None) -> None:
        self.do_execute(cursor, statement, None, context)

    def do_executemany(self, cursor: Any, statement: str, parameters: Any, context: Any = None) -> None:
        self._begin(cursor, statement, context)
        cursor.executemany(statement, parameters)

    def do_commit(self, dbapi_connection: Any) -> None:
        connection = _unwrapped(dbapi_connection)
        if connection._is_mocked:
            return
        connection._end_offer()
        # A transaction from node.begin() is not committed here. Only the program ends it.
        if connection._session.is_inside() or connection._has_failed:
            try:
                connection.commit()
            finally:
                connection._has_failed = False  # SQLAlchemy demands a rollback() after a failed commit, but does not pass it on

    def do_rollback(self, dbapi_connection: Any) -> None:
        connection = _unwrapped(dbapi_connection)
        if connection._is_mocked:
            return
        changed_by = vars(connection).pop("_changed_by", None)
        is_collected = changed_by and changed_by() is None  # the pool takes back a collected Connection or Session
        # These two exceptions leave a block without a failure, so nothing else tells the user.
        if is_collected or isinstance(sys.exc_info()[1], SystemExit | GeneratorExit):
            connection._session.report_changes()
        connection._has_failed = False
        connection._offer.forget()
        if connection._session.is_inside():
            connection.rollback()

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

    def _begin(self, cursor: Any, statement: str, context: Any) -> None:
        if cursor._is_mocked:
            return
        connection = cursor.connection
        with contextlib.suppress(ValueError):  # the cursor reports a text that cannot be parsed
            sql = parse(statement)
            if not (sql.changes and not sql.controls_transaction) and sql.verbs != ["SAVEPOINT"]:
                return
            if context is not None:
                connection._changed_by = weakref.ref(context.root_connection)
            if connection._offer.is_active or connection._target().is_inside() or self.detect_autocommit_setting(connection):
                return
            if connection._has_failed:
                # The second half of a transaction must not begin a new one.
                raise connection._dbapi.OperationalError(UNDONE)
            connection._begin_implicitly()


def correct(module: Any) -> None:
    theirs = module.DQLiteDialect
    attributes = {"__module__": module.__name__, "__doc__": theirs.__doc__, "supports_statement_cache": True}
    module.DQLiteDialect = type(theirs.__name__, (Dialect, theirs), attributes)


def _unwrapped(connection: Any) -> Any:
    return getattr(connection, "dbapi_connection", connection)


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
    has_changes = core.in_transaction() and not core.invalidated and _unwrapped(core.connection)._session.has_changes
    type(core).close(core)
    error = sys.exc_info()[1]
    if has_changes and (error in (None, older) or (isinstance(error, SystemExit) and not error.code)):
        raise InvalidRequestError(
            "this Connection was closed with uncommitted changes, which are now rolled back. Call commit() or use "
            'engine.begin(), or pass isolation_level="AUTOCOMMIT" to create_engine to commit each statement'
        )
