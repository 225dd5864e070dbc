"""Lets connections call the methods of a Node that a test has replaced, because a mock has no sessions."""

from __future__ import annotations

import sys
from collections.abc import Sequence
from types import FunctionType
from typing import Any

from libdqlitepy_corrections.node import State
from libdqlitepy_corrections.sql import parse
from libdqlitepy_corrections.values import storable


def is_mocked(node: Any) -> bool:
    """Spies and other wrappers of a real Node's methods do not count, because their program needs its transactions."""
    is_real = type(getattr(node, "_corrections", None)) is State
    return not is_real or _replaces(node.exec) or _replaces(node.query)


def _replaces(method: Any) -> bool:
    if not hasattr(method, "assert_called"):
        return False
    # A mock with `wraps` calls the real method, unless it has been given an outcome of its own.
    is_spy = getattr(method, "_mock_wraps", None) is not None and method.side_effect is None
    return not (is_spy and method._mock_return_value is getattr(sys.modules.get("unittest.mock"), "DEFAULT", None))


def allow(dbapi: Any, their_connection: Any, their_cursor: Any) -> None:
    """Makes the corrected classes of `dbapi` create subclasses with dqlitepy's own methods if the Node is mocked."""

    # Such a Node may also be a program's own wrapper of a real one, so parameters and commits stay safe.
    def bind_parameters(cursor: Any, operation: str, parameters: Sequence[Any]) -> str:
        try:
            return parse(operation).paste([their_cursor._bind_parameters(cursor, "?", [storable(it)]) for it in parameters])
        except (TypeError, ValueError) as error:
            raise dbapi.ProgrammingError(str(error)) from error

    def commit(connection: Any) -> None:
        connection._check_closed()
        try:
            connection.node.commit()
        except Exception as error:
            if "no transaction is active" not in str(error):
                raise dbapi.OperationalError(f"Failed to commit transaction: {error}") from error

    def plain(corrected: Any, theirs: Any, **methods: Any) -> Any:
        own = {name: it for name, it in vars(theirs).items() if isinstance(it, (FunctionType, property))}
        return type(theirs.__name__, (corrected,), {**own, **methods, "__module__": dbapi.__name__, "_is_mocked": True})

    connections, cursors = dbapi.Connection, dbapi.Cursor
    plain_connection = plain(connections, their_connection, commit=commit)
    plain_cursor = plain(cursors, their_cursor, _bind_parameters=bind_parameters)

    def new_connection(kind: Any, node: Any = None, *_: Any, **__: Any) -> Any:
        return object.__new__(plain_connection if kind is connections and is_mocked(node) else kind)

    def new_cursor(kind: Any, connection: Any = None, *_: Any, **__: Any) -> Any:
        is_plain = kind is cursors and (getattr(connection, "_is_mocked", True) or is_mocked(connection.node))
        return object.__new__(plain_cursor if is_plain else kind)

    connections.__new__, cursors.__new__ = staticmethod(new_connection), staticmethod(new_cursor)
