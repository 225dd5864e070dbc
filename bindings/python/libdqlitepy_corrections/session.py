"""Gives a connection a session of its own, whose values and errors look like those of the Node's calls."""

from __future__ import annotations

import atexit
import resource
import weakref
from typing import Any

from libdqlitepy_corrections.batches import Batch
from libdqlitepy_corrections.node import Rows, State, report_loss
from libdqlitepy_corrections.results import Reader

# From dqlitepy.h.
_STATE_TRANSACTION, _STATE_TEMPORARY, _STATE_COUNTERS = 1, 2, 4
_FOREIGN_KEYS_FIXED = 5
_ADVICE_FOR_C = "use prepare with the offset of the rest for scripts"

# A node serves 1,000 clients, or a quarter of the process's descriptors. Idle connections may take half of that.
_MOST_OPEN, _DESCRIPTORS_FOR_EACH = 500, 8

_open: dict[int, weakref.ref[Session]] = {}
"""The sessions that have a handle. Unlike a WeakSet, a dict can be copied while other threads change it."""


class Session:
    """Connects at its first statement, because a node that waits for an absent host must not block `connect`.

    While `lock` is free, another session may close this one to save descriptors. Its next statement connects again.
    """

    def __init__(self, node: Any, database: str, lock: Any) -> None:
        self._handle, self._lock, self._used_at = 0, lock, 0
        self._parked: bytes | None = None
        """The state of the handle that another session has closed."""
        self.has_changes = False
        """Whether the open transaction has run an INSERT, UPDATE or DELETE."""
        self._node, self._lib, self._database = node, node._lib, database
        self._state: State = node._corrections
        self._ffi = self._state.ffi
        self._reader = Reader(self._ffi, self._lib)
        self._starts = 0
        self._settings: bytes | None = b""
        """The PRAGMAs for the session that follows a restart of the node. None if that session would lack something."""
        self.shared = self._state.settings_of(database)

    def is_inside(self) -> bool:
        if not (handle := self._handle):
            return False
        inside = self._ffi.new(self._state.int_pointer)
        return bool(self._lib.dqlitepy_session_in_transaction(handle, inside) == 0 and inside[0])

    def exec(self, sql: str | Batch) -> tuple[int, int]:
        """Returns the last rowid and the number of changed rows."""
        if isinstance(sql, Batch):
            return sql.run(self._lib.dqlitepy_session_exec_batch, self._connected(), self._check, self._rowid)
        numbers = self._ffi.new("int64_t[2]")
        if code := self._lib.dqlitepy_session_exec(self._connected(), sql.encode(), -1, numbers, numbers + 1):
            self._check(code)
        return numbers[0], numbers[1]

    def query(self, sql: str) -> tuple[list[str], Rows]:
        code, result = self._reader.read(self._lib.dqlitepy_session_query_pickle, self._connected(), sql)
        if code:
            try:
                self._check(code)
            except Exception as error:
                error.args = (str(error).replace(_ADVICE_FOR_C, "execute each statement by itself"),)
                raise
        return result  # type: ignore[no-any-return]

    def apply_shared(self) -> None:
        """Runs the PRAGMAs that the Node or another connection has set."""
        if self.shared.values:
            self._connected()
            self.shared.apply(self.exec, self._starts, is_inside=self.is_inside())

    def foreign_keys(self) -> int:
        return int(self.query("PRAGMA foreign_keys")[1][0][0])

    def offer_lock(self) -> bool:
        """Returns false if the transaction has changes, is lost, or has blocked others for too long."""
        return bool(self._lib.dqlitepy_session_offer_lock(self._handle) == 0)

    def save_settings(self) -> None:
        """Saves the session's PRAGMAs. Call it after each statement that may change them: a stopped node cannot be asked."""
        if report := self._report():
            self._settings = None if report[0] & _STATE_TEMPORARY else report[1]

    def has_temporary_objects(self) -> bool:
        return self._settings is None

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
            _open.pop(id(self), None)
            self.shared = self._state.settings_of(self._database)
            self._lib.dqlitepy_session_close(handle)

    def release(self) -> None:
        """Closes the session for good, and leaves its handle to a later connection if possible."""
        if not self._handle or self.has_ended() or self.is_inside():
            self.report_changes()
            self.close()
            return
        handle, self._handle = self._handle, 0
        _open.pop(id(self), None)
        self._state.spares.keep(self._lib, handle, self._database, self._starts)

    def report_changes(self) -> None:
        """Tells the user if a transaction that nobody will commit has changes."""
        if self.has_changes and self.is_inside():
            self.has_changes = False
            report_loss(self._database, 'Call commit(), or give SQLAlchemy\'s engine isolation_level="AUTOCOMMIT"')

    def __del__(self) -> None:
        if self._handle:
            try:
                self.report_changes()
            finally:
                self.close()

    def _report(self) -> tuple[int, bytes] | None:
        """Returns the flags and the text of dqlitepy_session_state."""
        flags, saved = self._ffi.new("int *"), self._ffi.new("char **")
        if not self._handle or self._lib.dqlitepy_session_state(self._handle, flags, saved) != 0:
            return None
        text = self._ffi.string(saved[0])
        self._lib.dqlitepy_free(saved[0])
        return flags[0], text

    def _park(self, unless: int) -> bool:
        """Closes the handle if nobody uses it, and it has none of the flags `unless`."""
        if not self._lock.acquire(blocking=False):
            return False
        try:
            if not (report := self._report()) or report[0] & unless:
                return False
            shared = self.shared  # the saved text has the PRAGMAs that were applied
            self.close()
            self._parked, self._settings, self.shared = report[1], self._settings or b"", shared
            return True
        finally:
            self._lock.release()

    def _make_room(self) -> None:
        """Closes the sessions of this node that have been idle for longest, if the process has many."""
        descriptors = resource.getrlimit(resource.RLIMIT_NOFILE)[0]
        most = min(_MOST_OPEN, descriptors // _DESCRIPTORS_FOR_EACH) if descriptors > 0 else _MOST_OPEN
        if len(_open) < most:
            return
        idle = sorted((it for it in _open_sessions() if it._state is self._state), key=lambda it: it._used_at)
        # A new handle lacks the value of changes(), so sessions that have written come last.
        for unless in (_STATE_COUNTERS, 0):
            for session in idle:
                # Close a quarter at once, so that the next new sessions need no search.
                if session._park(unless | _STATE_TRANSACTION | _STATE_TEMPORARY) and len(_open) <= most * 3 // 4:
                    return
            if len(_open) < most:
                return

    def _connected(self) -> int:
        self._used_at = self._state.now()
        if self._handle and self.has_ended() and not self.is_inside():
            self.close()
        if not self._handle:
            if self._settings is None:
                raise RuntimeError("a restart of the node has ended this connection's temporary objects: connect again")
            self._starts = self._state.starts
            try:
                self._handle = self._state.spares.take(self._database, self._starts)
                if not self._handle:
                    self._open_handle()
                _open[id(self)] = weakref.ref(self)
                if saved := self._settings if self._parked is None else self._parked:
                    self._check(self._lib.dqlitepy_session_resume(self._handle, saved))
                self._parked = None
                if saved and self.is_inside():  # the settings were saved during a transaction that has ended since
                    self.exec("ROLLBACK")
            except BaseException:
                self.close()
                raise
        return self._handle

    def _open_handle(self) -> None:
        self._make_room()
        handle = self._ffi.new("dqlitepy_handle *")
        self._check(self._lib.dqlitepy_session_open(self._node._handle, self._database.encode(), handle))
        self._handle = handle[0]
        # The other connections would take a transaction's suspended foreign keys for their shared setting.
        self._check(self._lib.dqlitepy_session_set_foreign_keys(self._handle, _FOREIGN_KEYS_FIXED))
        if self._state.busy_timeout_ms is not None:
            self._check(self._lib.dqlitepy_session_set_busy_timeout(self._handle, int(self._state.busy_timeout_ms)))
        if self._state.replay_limit:
            self._check(self._lib.dqlitepy_session_set_replay(self._handle, self._state.replay_limit))

    def _check(self, code: int) -> None:
        # dqlitepy chooses the error's class by the word "node".
        self._state.check(self._node, code, "the node's session")

    def _rowid(self) -> int:
        return int(self.query("SELECT last_insert_rowid()")[1][0][0])


def _open_sessions() -> list[Session]:
    return [session for reference in _open.copy().values() if (session := reference())]


@atexit.register
def _report_at_exit() -> None:
    """Python does not collect every object at its exit."""
    for session in _open_sessions():
        session.report_changes()
