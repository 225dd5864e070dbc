"""Follows the database and the transactions of a Node's own calls, so that a thread's connections can join its node.begin()."""

from __future__ import annotations

import atexit
import contextlib
import functools
import importlib
import itertools
import json
import os
import re
import sys
import threading
import weakref
from types import SimpleNamespace
from typing import Any

from libdqlitepy_corrections import batches, results
from libdqlitepy_corrections.settings import OF_NODE, Settings, foreign_keys
from libdqlitepy_corrections.spares import Spares
from libdqlitepy_corrections.sql import Sql, parse
from libdqlitepy_corrections.turns import Begun, Turns
from libdqlitepy_corrections.uncommitted import Uncommitted

Rows = list[tuple[Any, ...]]

_SQL_ERRORS = 1000  # DQLITEPY_SQL
_ABORT, _BUSY, _BUSY_SNAPSHOT = 4, 5, 517
_BUSY_TIMEOUT_MS = 10_000  # a session's default
_REPLAY_LIMIT = 1 << 20  # DQLITEPY_REPLAY_LIMIT
_CONFLICT = (
    "The rows that this transaction has read may have changed since: roll back, and repeat it. "
    'A transaction that begins with the statement "BEGIN IMMEDIATE" keeps other writers out'
)
_UNDONE = (
    "another thread has rolled back the transaction of this thread's node.begin(): call node.rollback() here, and repeat it"
)
# These patterns let most texts skip the parser. The blanks exclude line ends, because many line ends in a row would otherwise
# take quadratic time. They search the text in capitals, after a semicolon, which is many times as fast as IGNORECASE and \A.
_START = r"[;/)\n\ufeff][^\S\n]*"
_MAY_MATTER = re.compile(rf"{_START}(?:BEGIN|COMMIT|END|ROLLBACK|SAVEPOINT|RELEASE|PRAGMA)\b")
_MAY_INSERT = re.compile(rf"{_START}(?:INSERT|REPLACE)\s+(?:INTO|OR)\b")
_MAY_CHANGE = re.compile(rf"{_START}(?:INSERT|REPLACE|UPDATE|DELETE)\b")
_MAY_WRITE = re.compile(rf"{_START}(?:INSERT|REPLACE|UPDATE|DELETE|CREATE|DROP|ALTER|PRAGMA)\b")
_NO_SQL = parse("")
_DECLARATIONS = """
int dqlitepy_node_query_exact(dqlitepy_handle, const char *, char **);
int dqlitepy_last_sqlite_code(void);
int dqlitepy_node_set_replay(dqlitepy_handle, uint64_t);
int dqlitepy_session_set_replay(dqlitepy_handle, uint64_t);
int dqlitepy_session_offer_lock(dqlitepy_handle);
int dqlitepy_session_open(dqlitepy_handle, const char *, dqlitepy_handle *);
int dqlitepy_session_reset(dqlitepy_handle);
int dqlitepy_session_close(dqlitepy_handle);
int dqlitepy_session_set_busy_timeout(dqlitepy_handle, unsigned int);
int dqlitepy_session_set_foreign_keys(dqlitepy_handle, int);
int dqlitepy_session_in_transaction(dqlitepy_handle, int *);
int dqlitepy_session_state(dqlitepy_handle, int *, char **);
int dqlitepy_session_resume(dqlitepy_handle, const char *);
int dqlitepy_session_exec(dqlitepy_handle, const char *, int64_t, int64_t *, int64_t *);
"""


class State:
    """What the corrections know about a Node. They keep it in its attribute `_corrections`."""

    turns: Turns

    def __init__(self, module: Any, originals: tuple[Any, Any], busy_timeout_ms: int | None) -> None:
        self.originals = originals
        """Node.exec and Node.query, without what this module adds."""
        self.ffi, self._module, self.busy_timeout_ms = module.ffi, module, busy_timeout_ms
        self.int_pointer = self.ffi.typeof("int *")
        self.starts = 0
        self.database: str | None = None
        self.transactions: dict[str | None, Begun] = {}
        self.replay_limit = 0 if os.environ.get("DQLITEPY_REPLAY", "").strip() else _REPLAY_LIMIT
        """With replay, a transaction that has read can still write after another's commit. With 0, DQLITEPY_REPLAY decides."""
        self.changed: set[str | None] = set()
        """The databases in which that transaction has changes."""
        self.rolled_back: set[tuple[int, str | None]] = set()
        """The databases in which a failed COMMIT was rolled back. The program's own ROLLBACK may still follow."""
        self.undone: set[tuple[threading.Thread, str | None]] = set()
        """The threads whose transaction another one has rolled back, and which have not learnt of that by ending it."""
        self.selection = threading.Lock()
        """Keeps `database` equal to the library's choice."""
        self.pragmas: dict[str | None, dict[str, str]] = {}
        self.settings, self.spares = Settings({}), Spares()
        self._inserters, self.uncommitted = threading.local(), Uncommitted()
        self._writers, self._clock = threading.local(), itertools.count(1)
        _states.add(self)

    def settings_of(self, database: str | None) -> Settings:
        """Returns the settings for a session that has none of them yet."""
        return Settings(self.pragmas.setdefault(database, {}))

    def note_insert(self, database: str | None, session: object) -> None:
        vars(self._inserters)[str(database)] = weakref.ref(session)

    def now(self) -> int:
        """Returns a number that grows with each call."""
        return next(self._clock)

    def note_write(self, database: str | None) -> None:
        """Call it for a write of the Node, or one of a connection without a transaction."""
        vars(self._writers)[str(database)] = self.now()

    def has_written_since(self, database: str, moment: int) -> bool:
        """Returns true if this thread has made such a write since `now` has returned `moment`."""
        return bool(vars(self._writers).get(database, 0) > moment)

    def busy_seconds(self, database: str | None, own: str | None = None) -> float:
        """Returns how long a write waits. `own` is the value of a connection's PRAGMA busy_timeout."""
        pragma = (own or self.pragmas.get(database, {}).get("BUSY_TIMEOUT", "")).strip("'\"+")
        if pragma.removeprefix("-").isdecimal():
            return int(pragma) / 1000
        return (_BUSY_TIMEOUT_MS if self.busy_timeout_ms is None else int(self.busy_timeout_ms)) / 1000

    def check_rowid(self, sql: Sql, database: str | None, session: object) -> None:
        """Raises if last_insert_rowid() would miss this thread's last INSERT, whose id uncorrected dqlitepy has returned."""
        if sql.needs_rowid and (inserter := vars(self._inserters).get(str(database))) and inserter() is not session:
            raise RuntimeError(
                "last_insert_rowid() cannot see an INSERT of another connection or the node: use cursor.lastrowid"
            )

    def is_undone(self, database: str | None) -> bool:
        return bool(self.undone) and (threading.current_thread(), database) in self.undone

    def settle_undone(self, node: Any, database: str | None, sql: Sql) -> bool:
        """Refuses the second half of an undone transaction. Returns true for its ROLLBACK, which must end no other one."""
        commits = sql.verbs in (["COMMIT"], ["END"])
        if commits or sql.verbs[:1] in (["ROLLBACK"], ["BEGIN"]):
            self.undone.discard((threading.current_thread(), database))
            if not commits:
                return sql.verbs == ["ROLLBACK"]
            self.rolled_back.add((threading.get_ident(), database))
        if sql.writes or sql.controls_transaction:
            raise self.error(node, _UNDONE, _ABORT)
        return False

    def report_changes(self) -> None:
        """Tells the user about transactions of the Node that nobody will commit."""
        while self.changed:
            report_loss(self.changed.pop(), "Call node.commit() after node.begin()")

    def __del__(self) -> None:
        self.report_changes()

    def check(self, node: Any, code: int, function: str) -> None:
        """Raises dqlitepy's own error for a failed call of this thread."""
        if code:
            try:
                self._module.handle_c_errors(node._lib, code, function, node_id=node._id, node_address=node._address)
            except Exception as error:
                _explain_conflict(node, error)
                raise

    def error(self, node: Any, message: str, code: int = _BUSY) -> Exception:
        """Returns the error that dqlitepy raises for SQLite's `code`."""
        errors = importlib.import_module(self._module.handle_c_errors.__module__)
        error: Exception = errors.NodeError(_SQL_ERRORS + code, "dqlitepy_node_exec", message, node.id, node.address)
        return error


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
        return begun is not None and begun.thread is threading.current_thread()

    def keeps_out(self) -> bool:
        return self._state.turns.holder(self._database) is not None

    def is_undone(self) -> bool:
        """Ask after `is_inside`, because another thread may roll back between the two."""
        return bool(self._state.is_undone(self._database))

    def settle_undone(self, sql: Sql) -> bool:
        return self.is_undone() and bool(self._state.settle_undone(self._node, self._database, sql))

    def wait_for_other_thread(self, busy_timeout: str | None) -> None:
        """Waits for the end of another thread's transaction, which the program may expect this call to join."""
        begun = self._state.transactions.get(self._database)
        if begun and begun.is_foreign() and not begun.ended.wait(self._state.busy_seconds(self._database, busy_timeout)):
            raise self._state.error(self._node, begun.refusal())

    def check_none_elsewhere(self) -> None:
        """Refuses a change that the program expects node.rollback() to undo."""
        for database, begun in self._state.transactions.copy().items():
            if database != self._database and (begun.thread, begun.starts) == (threading.current_thread(), self._state.starts):
                raise RuntimeError(
                    f"this thread's node.begin() is open on {database!r}: "
                    f"end it, or call node.open_db({self._database!r}) before it"
                )

    def exec(self, sql: str | batches.Batch) -> tuple[int, int]:
        with self._node._lock:
            self._check_database()
            if isinstance(sql, batches.Batch):
                self.settle_undone(parse(sql.text))
                return sql.run(self._node._lib.dqlitepy_node_exec_batch, self._node._handle, self._check_batch, self._rowid)
            changes: tuple[int, int] = self._node.exec(sql)
            return changes

    def query(self, sql: str) -> tuple[list[str], Rows]:
        with self._node._lock:
            self._check_database()
            if rows := self._node.query(sql):
                return list(rows[0]), [tuple(row.values()) for row in rows]
            return self._names(sql) if parse(sql).only_reads else [], []

    def _check_batch(self, code: int) -> None:
        """Raises for a failed batch, after checking whether its error has ended the transaction."""
        try:
            self._state.check(self._node, code, "dqlitepy_node_exec")
        finally:
            if code >= _SQL_ERRORS:
                _ask(self._node)

    def _rowid(self) -> int:
        return int(results.query_of_node(self._node, "SELECT last_insert_rowid() AS id")[0]["id"])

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
    module.ffi.cdef(_DECLARATIONS + batches.DECLARATIONS + results.DECLARATIONS)
    create, start, open_db = node_class.__init__, node_class.start, node_class.open_db
    run, query, stop = node_class.exec, results.query_of_node, node_class.stop

    def replaces(original: Any) -> Any:
        return lambda function: setattr(node_class, original.__name__, functools.wraps(original)(function))

    def noting_creation(node: Any, *arguments: Any, **options: Any) -> None:
        state = node._corrections = State(module, (run, query), options.get("busy_timeout_ms"))
        create(node, *arguments, **options)
        state.turns = Turns(node._lock, state.transactions)
        if state.replay_limit:
            state.check(node, node._lib.dqlitepy_node_set_replay(node._handle, state.replay_limit), "dqlitepy_node_create")

    def noting_start(node: Any) -> None:
        with node._lock:
            start(node)
            node._corrections.starts += 1

    def noting_stop(node: Any) -> None:
        with node._lock:
            stop(node)
            node._corrections.spares.close()
            for begun in node._corrections.transactions.values():
                begun.ended.set()
            node._corrections.report_changes()

    def noting_database(node: Any, db_name: str = "db.sqlite") -> None:
        state = node._corrections
        with state.selection:
            if db_name == state.database and db_name not in state.transactions:
                _call_at_once(open_db, node, db_name)
                return
        with node._lock, state.selection:
            open_db(node, db_name)
            state.database, state.settings = db_name, state.settings_of(db_name)
            # A restart has ended the transaction. Until this call, the library has refused the statements that belonged to it.
            if (begun := state.transactions.get(db_name)) and begun.starts != state.starts:
                del state.transactions[db_name]

    def noting_exec(node: Any, sql: str) -> Any:
        return _follow(run, node, sql)

    replaces(create)(noting_creation)
    replaces(start)(noting_start)
    replaces(stop)(noting_stop)
    replaces(open_db)(noting_database)
    replaces(run)(noting_exec)
    replaces(node_class.query)(_noting_query)


def _noting_query(node: Any, sql: str) -> Any:
    state: State = node._corrections
    database, query = state.database, results.query_of_node
    if node._lock.acquire(blocking=False):
        try:
            rows = query(node, sql) if _is_plain_read(state, sql) else _follow(query, node, sql)
        finally:
            node._lock.release()
    # The lock's owner may be waiting for a connection's transaction. The library runs a read beside that call.
    elif (parsed := parse(sql.partition("\0")[0])).only_reads and not parsed.needs_rowid:
        rows = query(_without_lock(node), sql)
    else:
        rows = _follow(query, node, sql)
    if state.uncommitted.writers and parse(text := sql.partition("\0")[0]).only_reads:
        try:
            state.uncommitted.check_read(database, node, text, [tuple(row.values()) for row in rows])
        except RuntimeError as error:
            raise state.error(node, str(error), _ABORT) from None
    return rows


def _is_plain_read(state: State, sql: str) -> bool:
    """Returns true if `_follow` would have nothing to do. The library refuses a query with further statements."""
    capitals = sql.upper()
    is_read = capitals.startswith("SELECT ") and "LAST_INSERT_ROWID" not in capitals
    return is_read and not (state.transactions or state.settings.values)


def _follow(call: Any, node: Any, sql: str) -> Any:
    """Runs dqlitepy's exec or query. A write waits while another thread has a transaction on the Node."""
    state: State = node._corrections

    def in_turn(holder: Begun | None) -> Any:
        if holder:
            raise state.error(node, holder.refusal())
        if state.database != database:
            raise state.error(node, f"database is locked, and the node has left {database!r} while this call has waited")
        return _run(call, node, sql)

    with node._lock:
        database = state.database
        if state.is_undone(database) and state.settle_undone(node, database, parse(sql.partition("\0")[0])):
            return (0, 0) if call is state.originals[0] else []
        if (state.turns.waiting or state.turns.holder(database)) and parse(sql.partition("\0")[0]).needs_turn:
            return state.turns.run(database, state.busy_seconds(database), in_turn)
        return _run(call, node, sql)


def _run(call: Any, node: Any, sql: str) -> Any:
    """Makes the call with the shared PRAGMAs, and notes what it has changed. The caller has the node's lock."""
    state: State = node._corrections
    run, query = state.originals

    def publish_foreign_keys() -> None:
        if foreign_keys(parsed):
            state.settings.publish_foreign_keys(query(node, "PRAGMA foreign_keys")[0]["foreign_keys"])

    capitals = f";{sql.upper()}"
    parsed = parse(sql.partition("\0")[0]) if _MAY_MATTER.search(capitals) or "LAST_INSERT_ROWID" in capitals else _NO_SQL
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
        if ";" in sql and len((script := parse(sql.partition("\0")[0])).verbs) > 1 and script.writes:
            state.note_write(state.database)
        with contextlib.suppress(Exception):
            publish_foreign_keys()  # a failed script may already have set foreign_keys
        raise
    # Only a text that may be a read is worth the parser's time.
    is_plain_exec = call is run and "PRAGMA" not in parsed.verbs
    if _MAY_WRITE.search(capitals) and (is_plain_exec or parse(sql.partition("\0")[0]).writes):
        state.note_write(state.database)
    if _MAY_INSERT.search(capitals):
        state.note_insert(state.database, state)
    if state.database in state.transactions and _MAY_CHANGE.search(capitals):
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
        _explain_conflict(node, error)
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
        _note(state, is_inside=verbs == ["BEGIN"], is_committed="ROLLBACK" not in verbs)
    elif verbs:
        _ask(node, is_committed="ROLLBACK" not in verbs)
    return result


def _explain_conflict(node: Any, error: BaseException) -> None:
    if getattr(error, "code", 0) == _SQL_ERRORS + _BUSY and node._lib.dqlitepy_last_sqlite_code() == _BUSY_SNAPSHOT:
        error.args = (f"{error}. {_CONFLICT}",)


def _try(node: Any, sql: bytes) -> int:
    null = node._corrections.ffi.NULL
    return int(node._lib.dqlitepy_node_exec(node._handle, sql, null, null))


def _call_at_once(method: Any, node: Any, argument: str) -> None:
    """Takes the node's lock only if it is free, which costs less than `_without_lock`."""
    if not node._lock.acquire(blocking=False):
        method(_without_lock(node), argument)
        return
    try:
        method(node, argument)
    finally:
        node._lock.release()


def _without_lock(node: Any) -> Any:
    """Returns an object on which a method of Node does not wait for the node's other calls."""
    return SimpleNamespace(**{**vars(node), "_lock": contextlib.nullcontext()})


def _note(state: State, *, is_inside: bool, is_committed: bool = False) -> None:
    if is_inside:
        state.transactions.setdefault(state.database, Begun(state.starts))
    elif begun := state.transactions.get(state.database):
        # Record the undo before the removal, because the owner's connections read both without the node's lock.
        if not is_committed and state.turns.holder(state.database):
            state.undone.difference_update([it for it in state.undone.copy() if not it[0].is_alive()])
            state.undone.add((begun.thread, state.database))
        del state.transactions[state.database]
        state.changed.discard(state.database)
        begun.ended.set()
        state.turns.wake()


def _ask(node: Any, *, is_committed: bool = False) -> None:
    """Finds out whether a script or a failure has left a transaction open, by trying BEGIN. Other errors prove nothing."""
    code = _try(node, b"BEGIN; ROLLBACK")
    if code in (0, _SQL_ERRORS + 1):
        _note(node._corrections, is_inside=code != 0, is_committed=is_committed)
