"""Follows the database and the transactions of a Node's own calls, so that a thread's connections can join its node.begin()."""

from __future__ import annotations

import atexit
import contextlib
import functools
import importlib
import json
import re
import sys
import threading
import weakref
from types import SimpleNamespace
from typing import Any

from libdqlitepy_corrections.settings import OF_NODE, Settings, foreign_keys
from libdqlitepy_corrections.sql import Sql, parse

Rows = list[tuple[Any, ...]]

_SQL_ERRORS = 1000  # DQLITEPY_SQL
# These patterns let most texts skip the parser. The blanks exclude line ends, because many line ends in a row would otherwise
# take quadratic time.
_START = r"(?:\A|[;/)\n\ufeff])[^\S\n]*"
_MAY_MATTER = re.compile(rf"{_START}(?:BEGIN|COMMIT|END|ROLLBACK|SAVEPOINT|RELEASE|PRAGMA)\b|LAST_INSERT_ROWID", re.IGNORECASE)
_MAY_INSERT = re.compile(rf"{_START}(?:INSERT|REPLACE)\s+(?:INTO|OR)\b", re.IGNORECASE)
_MAY_CHANGE = re.compile(rf"{_START}(?:INSERT|REPLACE|UPDATE|DELETE)\b", re.IGNORECASE)
_NO_SQL = parse("")
_DECLARATIONS = """
typedef struct { int type; int64_t integer; double real; const char *data; uint64_t size; } dqlitepy_value;
int dqlitepy_node_query_exact(dqlitepy_handle, const char *, char **);
int dqlitepy_session_open(dqlitepy_handle, const char *, dqlitepy_handle *);
int dqlitepy_session_close(dqlitepy_handle);
int dqlitepy_session_set_busy_timeout(dqlitepy_handle, unsigned int);
int dqlitepy_session_set_foreign_keys(dqlitepy_handle, int);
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

    def __init__(self, module: Any, originals: tuple[Any, Any], busy_timeout_ms: int | None) -> None:
        self.originals = originals
        """dqlitepy's own Node.exec and Node.query."""
        self.ffi, self._module, self.busy_timeout_ms = module.ffi, module, busy_timeout_ms
        self.starts = 0
        self.database: str | None = None
        self.transactions: dict[str | None, tuple[threading.Thread, int]] = {}
        """For each database with a transaction of the Node: the thread that has begun it, and `starts` at that time."""
        self.changed: set[str | None] = set()
        """The databases in which that transaction has changes."""
        self.rolled_back: set[tuple[int, str | None]] = set()
        """The databases in which a failed COMMIT was rolled back. The program's own ROLLBACK may still follow."""
        self.selection = threading.Lock()
        """Keeps `database` equal to the library's choice."""
        self.pragmas: dict[str | None, dict[str, str]] = {}
        self.settings = Settings({})
        self._inserters = threading.local()
        _states.add(self)

    def settings_of(self, database: str | None) -> Settings:
        """Returns the settings for a session that has none of them yet."""
        return Settings(self.pragmas.setdefault(database, {}))

    def note_insert(self, database: str | None, session: object) -> None:
        vars(self._inserters)[str(database)] = weakref.ref(session)

    def check_rowid(self, sql: Sql, database: str | None, session: object) -> None:
        """Raises if last_insert_rowid() would miss this thread's last INSERT, whose id uncorrected dqlitepy has returned."""
        if sql.needs_rowid and (inserter := vars(self._inserters).get(str(database))) and inserter() is not session:
            raise RuntimeError(
                "last_insert_rowid() cannot see an INSERT of another connection or the node: use cursor.lastrowid"
            )

    def report_changes(self) -> None:
        """Tells the user about transactions of the Node that nobody will commit."""
        while self.changed:
            report_loss(self.changed.pop(), "Call node.commit() after node.begin()")

    def __del__(self) -> None:
        self.report_changes()

    def check(self, node: Any, code: int, function: str) -> None:
        """Raises dqlitepy's own error for a failed call of this thread."""
        if code:
            self._module.handle_c_errors(node._lib, code, function, node_id=node.id, node_address=node.address)


_states: weakref.WeakSet[State] = weakref.WeakSet()


@atexit.register
def _report_at_exit() -> None:
    for state in list(_states):
        state.report_changes()


def report_loss(database: str | None, remedy: str) -> None:
    if sys.stderr:
        loss = f"changes to the database {database!r} are lost, because they were never committed"
        sys.stderr.write(f"libdqlitepy: {loss}. {remedy}\n")


class NodeTransaction:
    """Runs a connection's statements inside the transaction that its thread has begun on the Node."""

    def __init__(self, node: Any, database: str) -> None:
        self._node, self._state, self._database = node, node._corrections, database

    def is_inside(self) -> bool:
        begun = self._state.transactions.get(self._database)
        return begun is not None and begun[0] is threading.current_thread()

    def check_none_elsewhere(self) -> None:
        """Refuses a change that the program expects node.rollback() to undo."""
        for database, begun in self._state.transactions.copy().items():
            if database != self._database and begun == (threading.current_thread(), self._state.starts):
                raise RuntimeError(
                    f"this thread's node.begin() is open on {database!r}: "
                    f"end it, or call node.open_db({self._database!r}) before it"
                )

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
    run, query, stop = node_class.exec, node_class.query, node_class.stop

    def replaces(original: Any) -> Any:
        return lambda function: setattr(node_class, original.__name__, functools.wraps(original)(function))

    def noting_creation(node: Any, *arguments: Any, **options: Any) -> None:
        node._corrections = State(module, (run, query), options.get("busy_timeout_ms"))
        create(node, *arguments, **options)

    def noting_start(node: Any) -> None:
        with node._lock:
            start(node)
            node._corrections.starts += 1

    def noting_stop(node: Any) -> None:
        with node._lock:
            stop(node)
            node._corrections.report_changes()

    def noting_database(node: Any, db_name: str = "db.sqlite") -> None:
        state = node._corrections
        with state.selection:
            if db_name == state.database and db_name not in state.transactions:
                open_db(_without_lock(node), db_name)
                return
        with node._lock, state.selection:
            open_db(node, db_name)
            state.database, state.settings = db_name, state.settings_of(db_name)
            # A restart has ended the transaction. Until this call, the library has refused the statements that belonged to it.
            if (begun := state.transactions.get(db_name)) and begun[1] != state.starts:
                del state.transactions[db_name]

    def noting_exec(node: Any, sql: str) -> Any:
        return _follow(run, node, sql)

    def noting_query(node: Any, sql: str) -> Any:
        if node._lock.acquire(blocking=False):
            try:
                return _follow(query, node, sql)
            finally:
                node._lock.release()
        # The lock's owner may be waiting for a connection's transaction. The library runs a read beside that call.
        if (parsed := parse(sql.partition("\0")[0])).only_reads and not parsed.needs_rowid:
            return query(_without_lock(node), sql)
        return _follow(query, node, sql)

    replaces(create)(noting_creation)
    replaces(start)(noting_start)
    replaces(stop)(noting_stop)
    replaces(open_db)(noting_database)
    replaces(run)(noting_exec)
    replaces(query)(noting_query)


def _follow(call: Any, node: Any, sql: str) -> Any:
    """Runs dqlitepy's exec or query with the shared PRAGMAs, and notes what the statement has changed."""
    state: State = node._corrections
    run, query = state.originals

    def publish_foreign_keys() -> None:
        if foreign_keys(parsed):
            state.settings.publish_foreign_keys(query(node, "PRAGMA foreign_keys")[0]["foreign_keys"])

    with node._lock:
        parsed = parse(sql.partition("\0")[0]) if _MAY_MATTER.search(sql) else _NO_SQL
        state.check_rowid(parsed, state.database, state)
        if parsed.controls_transaction and (failed := (threading.get_ident(), state.database)) in state.rolled_back:
            state.rolled_back.remove(failed)
            if parsed.verbs == ["ROLLBACK"]:
                return (0, 0) if call is run else []
        if state.database not in state.transactions:
            state.settings.apply(functools.partial(run, node), state.starts, is_inside=False)
        try:
            result = _note_transaction_after(call, node, sql, parsed)
        except Exception:
            with contextlib.suppress(Exception):
                publish_foreign_keys()  # a failed script may already have set foreign_keys
            raise
        if _MAY_INSERT.search(sql):
            state.note_insert(state.database, state)
        if state.database in state.transactions and _MAY_CHANGE.search(sql):
            state.changed.add(state.database)
        state.settings.publish(parsed, OF_NODE)
        publish_foreign_keys()
        return result


def _note_transaction_after(call: Any, node: Any, sql: str, parsed: Sql) -> Any:
    state: State = node._corrections
    verbs = parsed.verbs if parsed.controls_transaction else []
    had_transaction = state.database in state.transactions
    try:
        result = call(node, sql)
    except BaseException as error:
        if len(verbs) > 1 or (had_transaction and getattr(error, "code", 0) >= _SQL_ERRORS):
            _ask(node)
        # Later statements would join the open transaction, and be lost with it. A script's transaction is its own.
        should_have_ended = not {"COMMIT", "END"}.isdisjoint(verbs) and (len(verbs) == 1 or not had_transaction)
        if should_have_ended and state.database in state.transactions and _try(node, b"ROLLBACK") == 0:
            _note(state, is_inside=False)
            state.rolled_back.add((threading.get_ident(), state.database))
            if getattr(error, "code", 0) >= _SQL_ERRORS:  # after other errors, the COMMIT may have succeeded
                error.add_note("The transaction is rolled back.")
        if verbs and not had_transaction and "no transaction is active" in str(error):
            # The advice goes into the message, because str(error) leaves notes out.
            error.args = (f"{error}. End a connection's transaction with that connection's commit() or rollback()",)
        raise
    if verbs in (["BEGIN"], ["COMMIT"], ["END"], ["ROLLBACK"]):
        _note(state, is_inside=verbs == ["BEGIN"])
    elif verbs:
        _ask(node)
    return result


def _try(node: Any, sql: bytes) -> int:
    null = node._corrections.ffi.NULL
    return int(node._lib.dqlitepy_node_exec(node._handle, sql, null, null))


def _without_lock(node: Any) -> Any:
    """Returns an object on which a method of Node does not wait for the node's other calls."""
    return SimpleNamespace(**{**vars(node), "_lock": contextlib.nullcontext()})


def _note(state: State, *, is_inside: bool) -> None:
    if is_inside:
        state.transactions.setdefault(state.database, (threading.current_thread(), state.starts))
    else:
        state.transactions.pop(state.database, None)
        state.changed.discard(state.database)


def _ask(node: Any) -> None:
    """Finds out whether a script or a failure has left a transaction open, by trying BEGIN. Other errors prove nothing."""
    code = _try(node, b"BEGIN; ROLLBACK")
    if code in (0, _SQL_ERRORS + 1):
        _note(node._corrections, is_inside=code != 0)
