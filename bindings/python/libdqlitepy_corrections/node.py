"""Follows the database and the transactions of a Node's own calls, so that a thread's connections can join its node.begin()."""

from __future__ import annotations

import contextlib
import functools
import importlib
import json
import re
import threading
from types import SimpleNamespace
from typing import Any

from libdqlitepy_corrections.sql import parse

Rows = list[tuple[Any, ...]]

_SQL_ERRORS = 1000  # DQLITEPY_SQL
# Spares most texts the parser.
_MAY_CONTROL = re.compile(r"(?:\A|[;/\n\ufeff])\s*(?:BEGIN|COMMIT|END|ROLLBACK|SAVEPOINT|RELEASE)\b", re.IGNORECASE)
_DECLARATIONS = """
typedef struct { int type; int64_t integer; double real; const char *data; uint64_t size; } dqlitepy_value;
int dqlitepy_node_query_exact(dqlitepy_handle, const char *, char **);
int dqlitepy_session_open(dqlitepy_handle, const char *, dqlitepy_handle *);
int dqlitepy_session_close(dqlitepy_handle);
int dqlitepy_session_set_busy_timeout(dqlitepy_handle, unsigned int);
int dqlitepy_session_in_transaction(dqlitepy_handle, int *);
int dqlitepy_session_state(dqlitepy_handle, int *, char **);
int dqlitepy_session_resume(dqlitepy_handle, const char *);
int dqlitepy_session_exec(dqlitepy_handle, const char *, int64_t, int64_t *, int64_t *);
int dqlitepy_session_query(dqlitepy_handle, const char *, int64_t, dqlitepy_handle *);
int dqlitepy_rows_column_count(dqlitepy_handle, int *);
int dqlitepy_rows_column_name(dqlitepy_handle, int, const char **);
int dqlitepy_rows_fetch(dqlitepy_handle, dqlitepy_value *, uint64_t, uint64_t *);
int dqlitepy_rows_close(dqlitepy_handle);
"""


class State:
    """What the corrections know about a Node. They keep it in its attribute `_corrections`."""

    def __init__(self, module: Any, busy_timeout_ms: int | None) -> None:
        self.ffi, self._module, self.busy_timeout_ms = module.ffi, module, busy_timeout_ms
        self.starts = 0
        self.database: str | None = None
        self.transactions: dict[str | None, tuple[threading.Thread, int]] = {}
        """For each database with a transaction of the Node: the thread that has begun it, and `starts` at that time."""

    def check(self, node: Any, code: int, function: str) -> None:
        """Raises dqlitepy's own error for a failed call of this thread."""
        if code:
            self._module.handle_c_errors(node._lib, code, function, node_id=node.id, node_address=node.address)


class NodeTransaction:
    """Runs a connection's statements inside the transaction that its thread has begun on the Node."""

    def __init__(self, node: Any, database: str) -> None:
        self._node, self._state, self._database = node, node._corrections, database

    def is_inside(self) -> bool:
        begun = self._state.transactions.get(self._database)
        return begun is not None and begun[0] is threading.current_thread()

    def exec(self, sql: str) -> tuple[int, int]:
        with self._node._lock:
            self._check_database()
            changes: tuple[int, int] = self._node.exec(sql)
            return changes

    def query(self, sql: str) -> tuple[list[str], Rows]:
        with self._node._lock:
            self._check_database()
            if rows := self._node.query(sql):
                return list(rows[0]), [tuple(row.values()) for row in rows]
            return self._names(sql) if parse(sql).only_reads else [], []

    def _names(self, sql: str) -> list[str]:
        """Repeats a read in the form that has names even without rows."""
        node, ffi = self._node, self._state.ffi
        out = ffi.new("char **")
        self._state.check(node, node._lib.dqlitepy_node_query_exact(node._handle, sql.encode(), out), "dqlitepy_node_query")
        try:
            names: list[str] = json.loads(ffi.string(out[0]))["columns"]
            return names
        finally:
            node._lib.dqlitepy_free(out[0])

    def _check_database(self) -> None:
        if self._state.database != self._database:
            raise RuntimeError(f"this thread's node.begin() is still open: call node.open_db({self._database!r}), and end it")


def correct(node_class: Any) -> None:
    if hasattr(node_class.exec, "__wrapped__"):  # dqlitepy.dbapi is being reloaded
        return
    module = importlib.import_module(node_class.__module__)
    module.ffi.cdef(_DECLARATIONS)
    create, start, open_db = node_class.__init__, node_class.start, node_class.open_db
    run, query = node_class.exec, node_class.query

    def replaces(original: Any) -> Any:
        return lambda function: setattr(node_class, original.__name__, functools.wraps(original)(function))

    def noting_creation(node: Any, *arguments: Any, **options: Any) -> None:
        node._corrections = State(module, options.get("busy_timeout_ms"))
        create(node, *arguments, **options)

    def noting_start(node: Any) -> None:
        with node._lock:
            start(node)
            node._corrections.starts += 1

    def noting_database(node: Any, db_name: str = "db.sqlite") -> None:
        state = node._corrections
        if db_name == state.database and db_name not in state.transactions:
            open_db(_without_lock(node), db_name)
            return
        with node._lock:
            open_db(node, db_name)
            state.database = db_name
            # A restart has ended the transaction. Until this call, the library has refused the statements that belonged to it.
            if (begun := state.transactions.get(db_name)) and begun[1] != state.starts:
                del state.transactions[db_name]

    def noting_exec(node: Any, sql: str) -> Any:
        return _note_transaction_after(run, node, sql)

    def noting_query(node: Any, sql: str) -> Any:
        if node._lock.acquire(blocking=False):
            try:
                return _note_transaction_after(query, node, sql)
            finally:
                node._lock.release()
        # The lock's owner may be waiting for a connection's transaction. The library runs a read beside that call.
        if parse(sql.partition("\0")[0]).only_reads:
            return query(_without_lock(node), sql)
        return _note_transaction_after(query, node, sql)

    replaces(create)(noting_creation)
    replaces(start)(noting_start)
    replaces(open_db)(noting_database)
    replaces(run)(noting_exec)
    replaces(query)(noting_query)


def _note_transaction_after(call: Any, node: Any, sql: str) -> Any:
    with node._lock:
        parsed = parse(sql.partition("\0")[0]) if _MAY_CONTROL.search(sql) else None
        verbs = parsed.verbs if parsed and parsed.controls_transaction else []
        try:
            result = call(node, sql)
        except BaseException as error:
            had_transaction = node._corrections.database in node._corrections.transactions
            is_script = parsed is not None and len(parsed.verbs) > 1
            if (verbs and is_script) or (had_transaction and getattr(error, "code", 0) >= _SQL_ERRORS):
                _ask(node)
            if verbs and not had_transaction and "no transaction is active" in str(error):
                error.add_note("A transaction that a connection has begun ends by that connection's commit() or rollback().")
            raise
        if verbs in (["BEGIN"], ["COMMIT"], ["END"], ["ROLLBACK"]):
            _note(node._corrections, is_inside=verbs == ["BEGIN"])
        elif verbs:
            _ask(node)
        return result


def _without_lock(node: Any) -> Any:
    """Returns an object on which a method of Node does not wait for the node's other calls."""
    return SimpleNamespace(**{**vars(node), "_lock": contextlib.nullcontext()})


def _note(state: State, *, is_inside: bool) -> None:
    if is_inside:
        state.transactions.setdefault(state.database, (threading.current_thread(), state.starts))
    else:
        state.transactions.pop(state.database, None)


def _ask(node: Any) -> None:
    """Finds out whether a script or a failure has left a transaction, in which BEGIN fails. Other errors prove nothing."""
    null = node._corrections.ffi.NULL
    code = node._lib.dqlitepy_node_exec(node._handle, b"BEGIN; ROLLBACK", null, null)
    if code in (0, _SQL_ERRORS + 1):
        _note(node._corrections, is_inside=code != 0)
