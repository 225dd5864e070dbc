"""Gives a connection a session of its own, whose values and errors look like those of the Node's calls."""

from __future__ import annotations

import atexit
import weakref
from typing import Any

from libdqlitepy_corrections import times
from libdqlitepy_corrections.node import Rows, State, report_loss

# From dqlitepy.h.
_ROW, _DONE = 200, 201
_INTEGER, _FLOAT, _NULL, _UNIXTIME, _ISO8601, _BOOLEAN = 1, 2, 5, 9, 10, 11
_STATE_TEMPORARY = 2
_FOREIGN_KEYS_FIXED = 5
_ROWS_AT_ONCE = 64

_sessions: weakref.WeakSet[Session] = weakref.WeakSet()


class Session:
    """Connects at its first statement, because a node that waits for an absent host must not block `connect`."""

    def __init__(self, node: Any, database: str) -> None:
        self._handle = 0
        self.has_changes = False
        """Whether the open transaction has run an INSERT, UPDATE or DELETE."""
        self._node, self._lib, self._database = node, node._lib, database
        self._state: State = node._corrections
        self._ffi = self._state.ffi
        self._starts = 0
        self._settings: bytes | None = b""
        """The PRAGMAs for the session that follows a restart of the node. None if that session would lack something."""
        self.shared = self._state.settings_of(database)
        _sessions.add(self)

    def is_inside(self) -> bool:
        inside = self._ffi.new("int *")
        return bool(self._handle) and self._lib.dqlitepy_session_in_transaction(self._handle, inside) == 0 and inside[0] != 0

    def exec(self, sql: str) -> tuple[int, int]:
        numbers = self._ffi.new("int64_t[2]")
        self._check(self._lib.dqlitepy_session_exec(self._connected(), sql.encode(), -1, numbers, numbers + 1))
        return numbers[0], numbers[1]

    def query(self, sql: str) -> tuple[list[str], Rows]:
        rows = self._ffi.new("dqlitepy_handle *")
        try:
            self._check(self._lib.dqlitepy_session_query(self._connected(), sql.encode(), -1, rows))
            names = self._names(rows[0])
            return names, self._fetch(rows[0], len(names))
        finally:
            if rows[0]:
                self._lib.dqlitepy_rows_close(rows[0])

    def apply_shared(self) -> None:
        """Runs the PRAGMAs that the Node or another connection has set."""
        self._connected()
        self.shared.apply(self.exec, self._starts, is_inside=self.is_inside())

    def foreign_keys(self) -> int:
        return int(self.query("PRAGMA foreign_keys")[1][0][0])

    def save_settings(self) -> None:
        """Saves the session's PRAGMAs. Call it after each statement that may change them: a stopped node cannot be asked."""
        flags, saved = self._ffi.new("int *"), self._ffi.new("char **")
        if self._handle and self._lib.dqlitepy_session_state(self._handle, flags, saved) == 0:
            self._settings = None if flags[0] & _STATE_TEMPORARY else self._ffi.string(saved[0])
            self._lib.dqlitepy_free(saved[0])

    def has_ended(self) -> bool:
        """Returns true if the node has stopped since the session was opened."""
        return bool(self._handle) and (self._starts != self._state.starts or not self._node.is_running)

    def is_beyond_repair(self) -> bool:
        """Returns true if the session has ended with temporary state, which a new session would lack."""
        return self._settings is None and (self.has_ended() or not self._handle)

    def close(self) -> None:
        """Rolls back. The next statement opens another session."""
        handle, self._handle, self.has_changes = self._handle, 0, False
        if handle:
            self.shared = self._state.settings_of(self._database)
            self._lib.dqlitepy_session_close(handle)

    def report_changes(self) -> None:
        """Tells the user if a transaction that nobody will commit has changes."""
        if self.has_changes and self.is_inside():
            self.has_changes = False
            report_loss(self._database, 'Call commit(), or give SQLAlchemy\'s engine isolation_level="AUTOCOMMIT"')

    def __del__(self) -> None:
        try:
            self.report_changes()
        finally:
            self.close()

    def _connected(self) -> int:
        if self.has_ended() and not self.is_inside():
            self.close()
        if not self._handle:
            if self._settings is None:
                raise RuntimeError("a restart of the node has ended this connection's temporary objects: connect again")
            handle, self._starts = self._ffi.new("dqlitepy_handle *"), self._state.starts
            self._check(self._lib.dqlitepy_session_open(self._node._handle, self._database.encode(), handle))
            self._handle = handle[0]
            try:
                # The other connections would take a transaction's suspended foreign keys for their shared setting.
                self._check(self._lib.dqlitepy_session_set_foreign_keys(self._handle, _FOREIGN_KEYS_FIXED))
                if self._state.busy_timeout_ms is not None:
                    self._check(self._lib.dqlitepy_session_set_busy_timeout(self._handle, int(self._state.busy_timeout_ms)))
                if self._settings:
                    self._check(self._lib.dqlitepy_session_resume(self._handle, self._settings))
                if self.is_inside():  # the settings were saved during a transaction that has ended since
                    self.exec("ROLLBACK")
            except BaseException:
                self.close()
                raise
        return self._handle

    def _check(self, code: int) -> None:
        # dqlitepy chooses the error's class by the word "node".
        self._state.check(self._node, code, "the node's session")

    def _names(self, rows: int) -> list[str]:
        count, name, names = self._ffi.new("int *"), self._ffi.new("const char **"), []
        self._check(self._lib.dqlitepy_rows_column_count(rows, count))
        for column in range(count[0]):
            self._check(self._lib.dqlitepy_rows_column_name(rows, column, name))
            names.append(self._ffi.string(name[0]).decode("utf-8", "surrogateescape"))
        return names

    def _fetch(self, rows: int, columns: int) -> Rows:
        values, count = self._ffi.new("dqlitepy_value[]", columns * _ROWS_AT_ONCE), self._ffi.new("uint64_t *")
        result: Rows = []
        while (code := self._lib.dqlitepy_rows_fetch(rows, values, _ROWS_AT_ONCE, count)) == _ROW:
            fetched = map(self._value, values[0 : count[0] * columns])
            result += zip(*[fetched] * columns, strict=True)
        self._check(0 if code == _DONE else code)
        return result

    def _value(self, value: Any) -> Any:
        """Returns what Python's parser makes of the JSON of dqlitepy_node_query."""
        kind = value.type
        if kind == _INTEGER:
            return value.integer
        if kind == _FLOAT:
            return value.real
        if kind == _NULL:
            return None
        if kind == _BOOLEAN:
            return value.integer != 0
        if kind == _UNIXTIME:
            return times.of_seconds(value.integer)
        text = self._ffi.unpack(value.data, value.size).decode("utf-8", "surrogateescape") if value.size else ""
        return times.of_text(text) if kind == _ISO8601 else text


@atexit.register
def _report_at_exit() -> None:
    """Python does not collect every object at its exit."""
    for session in list(_sessions):
        session.report_changes()
