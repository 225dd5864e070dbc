"""What the blocking driver and the asyncio driver share: settings, and the state of connections and cursors."""

from __future__ import annotations

import os
import re
import sys
from collections import deque
from collections.abc import Callable, Iterable
from ctypes import byref, c_uint64
from functools import partial
from typing import Any, NoReturn, Protocol, TypeVar

from libdqlitepy import _steps, errors
from libdqlitepy._closer import Closer
from libdqlitepy._columns import Conversion, column_of, conversion_for, converters
from libdqlitepy._host import Host
from libdqlitepy._inference import AnyLease, Grant, PoolName
from libdqlitepy._inquiries import Orphans
from libdqlitepy._library import Handle, check, last_error, lib, text
from libdqlitepy._porting import NO_LASTROWID, UNPROTECTED_READ, CommitWatch, ForeignKeysWatch, warn
from libdqlitepy._repeat import Repeats
from libdqlitepy._replay import replay_bytes
from libdqlitepy._restriction import restrict
from libdqlitepy._row import Description, Row, description_of
from libdqlitepy._spool import ROWS_LOST, Spool
from libdqlitepy._state import has_states, require_states, saved_busy_timeout, state_of
from libdqlitepy._statement import TEMPORARY, Cache, Statement
from libdqlitepy._target import Target, parse_switch
from libdqlitepy._turns import Level, Turns
from libdqlitepy._values import PARSE_COLNAMES, PARSE_DECLTYPES, Values, parse_time
from libdqlitepy.node import Node, addresses_csv, pin

MODES = ("DEFERRED", "IMMEDIATE", "EXCLUSIVE", "READ ONLY")
READ_MODES = {"leader": 0, "linearizable": 1, "bounded": 2}

T = TypeVar("T")
RowFactory = Callable[[Any, Values], Any]

_DEFAULT_TIMEOUT_MS = 30_000
_FOREIGN_KEYS_KEEP_ROWS, _FOREIGN_KEYS_OFF = 1, 2
LEGACY_TRANSACTION_CONTROL = -1  # sqlite3's value of autocommit for "isolation_level decides"
_TYPED_NAME = re.compile(r"(.*?) ?\[([^]]*)].*", re.DOTALL)

_NO_CALLBACKS = "SQL runs on the leader, which cannot call Python. For native code, use Node(extensions=[...])"
_USE_SQLITE3 = """The module sqlite3 opens the same database, with the keys of libdqlitepy.open (docs/using/extension.md):
    libdqlitepy.register_vfs()
    db = sqlite3.connect("file:app.db?dir=...&address=...&cluster=...", uri=True)"""
_NO_FILE = "the database is no file of this process; use dump() and load_file()"
_UNSUPPORTED = {
    **dict.fromkeys(("create_function", "create_aggregate", "create_window_function", "create_collation"), _NO_CALLBACKS),
    **dict.fromkeys(("set_authorizer", "set_progress_handler", "set_trace_callback"), _NO_CALLBACKS),
    **dict.fromkeys(("backup", "iterdump", "serialize", "deserialize"), _NO_FILE),
    **dict.fromkeys(("enable_load_extension", "load_extension"), "only a node's owner loads code: Node(extensions=[...])"),
    **dict.fromkeys(("getlimit", "setlimit", "getconfig", "setconfig"), "SQLite's settings are the leader's"),
    "blobopen": "values travel whole; read parts with substr()",
    "total_changes": "the count would restart with each new leader; use Cursor.rowcount",
}


class _UnsupportedAttributeError(errors.NotSupportedError, AttributeError):
    """Is an AttributeError too, so that hasattr() tells the truth."""


def explain_unsupported(connection_class: type[T]) -> type[T]:
    """Lets a class of connections say why it lacks parts of sqlite3.Connection. A __getattr__ would slow every access down."""

    def refuse(name: str, _connection: object) -> NoReturn:
        raise _UnsupportedAttributeError(f"{name} is not supported: {_UNSUPPORTED[name]}. {_USE_SQLITE3}")

    for name, reason in _UNSUPPORTED.items():
        setattr(connection_class, name, property(partial(refuse, name), doc=f"Not supported: {reason}."))
    return connection_class


class AnyNode(Protocol):
    """A Node of this package or of dqlitepy."""

    @property
    def address(self) -> str: ...


def session_target(node: AnyNode | None, addresses: str | Iterable[str] | None) -> tuple[int, bytes]:
    """Where a session is opened: the handle of a node of this package, else 0, and the addresses that are known.

    A node of dqlitepy is reached by its address: dqlitepy may have loaded another copy of the library, in which its handle
    means something else. So is a node that stayed in the parent of a forked process.
    """
    if node is not None and addresses is None and hasattr(node, "address"):
        handle = node._session_handle() if isinstance(node, Node) else 0
        return handle, addresses_csv(node.address)
    if node is None and addresses is not None:
        return 0, addresses_csv(addresses)
    raise errors.InterfaceError(
        "connect needs a node as in connect(node, 'app.db'), or connect(addresses=[...], database='app.db')"
    )


def milliseconds(seconds: float, what: str) -> int:
    if not 0 <= seconds <= 4_000_000:
        raise errors.ProgrammingError(f"{what} must be 0 to 4000000 seconds, not {seconds}")
    return int(seconds * 1000 + 0.999)


def parse_read_mode(mode: str) -> tuple[int, int]:
    """The numbers of a mode such as "linearizable" or "bounded:500", whose age is in milliseconds."""
    name, _, age = mode.partition(":")
    if name not in READ_MODES or (name == "bounded") != age.isdecimal() or int(age or 0) >= 2**32:
        raise errors.ProgrammingError(f"read_mode is 'leader', 'linearizable' or 'bounded:MILLISECONDS', not {mode!r}")
    return READ_MODES[name], int(age or 0)


def parse_isolation_level(level: str) -> str:
    if not isinstance(level, str):
        raise TypeError(f"isolation_level must be a str or None, not {type(level).__name__!r}")
    if level.upper() not in ("", "DEFERRED", "IMMEDIATE", "EXCLUSIVE"):
        raise ValueError(f"isolation_level must be None, '', 'DEFERRED', 'IMMEDIATE' or 'EXCLUSIVE', not {level!r}")
    return level.upper()


def parse_mode(mode: str) -> str:
    if mode.upper() not in MODES:
        raise errors.ProgrammingError(f"the mode must be one of {', '.join(MODES)}, not {mode!r}")
    return mode.upper()


def check_wait(since: int, timeout: float | None) -> None:
    """Checks the arguments of wait_for_change."""
    if not isinstance(since, int) or not 0 <= since < 2**64:
        raise errors.ProgrammingError(f"since must be 0 or a version of the database, not {since!r}")
    if timeout is not None:
        milliseconds(timeout, "timeout")


def _is_autocommit(value: object) -> bool:
    if value and isinstance(value, str):
        return parse_switch("autocommit", value)
    return bool(value) and value != LEGACY_TRANSACTION_CONTROL


class Options:
    """The checked arguments of connect()."""

    def __init__(
        self,
        node: AnyNode | Target | None,
        database: str,
        *,
        addresses: str | Iterable[str] | None,
        cluster_id: str | None,
        timeout: float | None,
        busy_timeout: float | None,
        autocommit: bool | int,
        detect_types: int,
        read_mode: str | None,
        replay: bool | None,
        replay_limit: int | None,
        isolation_level: str | None,
        check_same_thread: bool,
    ) -> None:
        arguments = {name: value for name, value in locals().items() if name != "self"}
        if check_same_thread:
            raise errors.NotSupportedError(
                f"check_same_thread=True is not supported: threads may share a connection. {_USE_SQLITE3}"
            )
        self.node, self.database = node, database
        self.target = node if isinstance(node, Target) else None
        if self.target and (addresses is not None or cluster_id is not None):
            raise errors.InterfaceError("addresses, host and cluster_id do not go with the keys of open(): use cluster")
        handle, members = (0, b"") if isinstance(node, Target) else session_target(node, addresses)
        if handle and cluster_id is not None:
            raise errors.InterfaceError("cluster_id goes with addresses; for a node, give it to Node(...)")
        self.members = members + pin(cluster_id)
        name = text(database, "the database's name")
        self.tls = node._own_tls() if isinstance(node, Node) and not handle else None
        self.opening: tuple[Any, ...]
        """A function of the queue, and its arguments."""
        if handle:
            self.opening = (lib.dqlitepy_queue_session_open, handle, name)
        elif self.tls:
            self.opening = (lib.dqlitepy_queue_session_open_tls, self.members, name, *self.tls.encode()[:3])
        else:
            self.opening = (lib.dqlitepy_queue_session_open_addresses, self.members, name)
        self.timeout_ms = None if timeout is None else milliseconds(timeout, "timeout")
        self.busy_ms = None if busy_timeout is None else milliseconds(busy_timeout, "busy_timeout")
        # Only the PRAGMA limits the leader's wait too.
        self.pragma = None if busy_timeout is None or self.target else f"PRAGMA busy_timeout = {self.busy_ms}"
        self.reads = parse_read_mode(read_mode) if read_mode else None
        self.replay = replay_bytes(replay, replay_limit, node._replay if isinstance(node, Node) else None)
        self.autocommit = _is_autocommit(autocommit) or isolation_level is None
        self.expects_open_transaction = autocommit is False
        self.level = "" if isolation_level is None else parse_isolation_level(isolation_level)
        self.detect_types = detect_types
        self.arguments = {**arguments, "addresses": None if addresses is None else members.decode()}  # may be an iterator

    def configure(self, session: int) -> None:
        if hasattr(lib, "dqlitepy_session_set_foreign_keys"):
            check(lib.dqlitepy_session_set_foreign_keys(session, _FOREIGN_KEYS_KEEP_ROWS))
        if self.timeout_ms is not None:
            check(lib.dqlitepy_session_set_timeout(session, self.timeout_ms))
        if hasattr(lib, "dqlitepy_session_set_deferred_prepare"):
            check(lib.dqlitepy_session_set_deferred_prepare(session, 1))
        if self.detect_types & PARSE_DECLTYPES and hasattr(lib, "dqlitepy_session_set_column_info"):
            check(lib.dqlitepy_session_set_column_info(session, 1))
        if self.reads:
            check(lib.dqlitepy_session_set_read_mode(session, *self.reads))
        if self.replay is not None:
            check(lib.dqlitepy_session_set_replay(session, self.replay))


@explain_unsupported
class BaseConnection:
    """The parts of a connection that do not wait."""

    Warning, Error, InterfaceError = errors.Warning, errors.Error, errors.InterfaceError
    DatabaseError, DataError, OperationalError = errors.DatabaseError, errors.DataError, errors.OperationalError
    IntegrityError, InternalError = errors.IntegrityError, errors.InternalError
    ProgrammingError, NotSupportedError = errors.ProgrammingError, errors.NotSupportedError

    _turns: Turns
    _repeats: Repeats | None = None  # of the run_transaction whose transaction is open

    def __init__(self, session: int, options: Options) -> None:
        self._session, self._process = session, os.getpid()
        self._close_session = Closer(lib.dqlitepy_session_close, session)
        timeout_of_key = options.target.timeout_ms if options.target else None
        self._timeout = int(options.timeout_ms or timeout_of_key or _DEFAULT_TIMEOUT_MS) / 1000
        self._node = options.node  # which would stop if nobody held it
        self._autocommit, self._level, self._detect_types = options.autocommit, options.level, options.detect_types
        self.row_factory: RowFactory | None = None
        """For new cursors: makes what they return from the cursor and a tuple."""
        self.text_factory: Callable[[bytes], Any] = str
        """Makes what cursors return from the bytes of a text."""
        self._lease: AnyLease | None = None  # which would expire if nobody held it
        self._fence: Grant | None = None  # that the session has
        self._handed_out_by = ""  # the name of the lease whose fence the session has for good
        self._arguments: dict[str, Any] | None = options.arguments  # with which connect() opens an equal connection
        self._pool: PoolName | None = None
        self._is_lent = False  # whether the pool has given it to another task or thread than the one that acquired its lease
        self._statements = Cache()
        self._first_state = ""  # which reset() restores
        self._orphans: Orphans | None = None  # in a transaction without foreign keys: those at its begin
        self._has_temporary = False  # whether it may have made temporary objects
        self._watch: CommitWatch | None = None  # of the open transaction
        self._keys_watch = ForeignKeysWatch()
        self._expects_open_transaction, self._has_unprotected_read = options.expects_open_transaction, False
        self._restrictions: set[str] = set()
        self._options = options if options.target else None  # with which a forked child reopens it
        self._parents_state: str | None = None  # until it has
        options.configure(session)
        if options.target and options.busy_ms is not None:
            self._first_state = saved_busy_timeout(options.busy_ms)
            self._resume_session(self._first_state)

    def __reduce__(self) -> NoReturn:
        raise TypeError("cannot pickle a connection: call libdqlitepy.open or connect in the other process")

    def _open(self) -> int:
        return self._session or self._reopen()

    def _state_for_child(self, patience: float) -> str | None:
        """Returns the state with which a forked child may continue, if any. A pool replaces its connections itself."""
        if self._pool or self._lease or self._fence or self._handed_out_by:
            return None
        if not self._session:
            return self._parents_state
        state = state_of(self._session)
        return None if state.in_transaction or state.has_temporary_state else state.saved

    def _leave_parent(self, saved: str) -> None:
        """Only the first use reopens the connection, because a child that has done so may have to take the node over."""
        self._session, self._process, self._parents_state = 0, os.getpid(), saved
        self._statements.clear()

    def _reopen(self) -> int:
        options, saved = self._options, self._parents_state
        if not options or not options.target or saved is None:
            raise errors.ProgrammingError("the connection is closed")
        session = options.target.open_session(options.database)
        closer = Closer(lib.dqlitepy_session_close, session)
        options.configure(session)
        for restriction in self._restrictions:
            restrict(session, restriction)
        check(lib.dqlitepy_session_resume(session, text(saved, "the saved state")))
        if self._parents_state is not None:  # another thread may have reopened or closed it
            self._session, self._close_session, self._parents_state = session, closer, None
        return self._open()

    @property
    def _is_inherited(self) -> bool:
        """Whether the connection belongs to a process from which this one was forked. The library refuses it then."""
        return self._process != os.getpid()

    @property
    def host(self) -> Host:
        """The readiness, the metrics and the cluster of the node that open() has started. Since 0.8.0."""
        return Host(self._open)

    @property
    def in_transaction(self) -> bool:
        """Whether a transaction is open. A lost one counts until it is rolled back."""
        if (inside := _steps.in_transaction(self._session or self._open())) < 0:
            check(-inside)
        return inside == 1

    @property
    def autocommit(self) -> bool:
        """Whether each statement is committed by itself. Switching it on commits an open transaction."""
        return self._autocommit

    @autocommit.setter
    def autocommit(self, value: bool) -> None:
        if _is_autocommit(value) and not self._autocommit:
            self._switch_to_autocommit()
        self._autocommit = _is_autocommit(value)

    @property
    def isolation_level(self) -> str | None:
        """How a change begins its transaction: DEFERRED, IMMEDIATE (also "") or EXCLUSIVE. None is `autocommit`."""
        return None if self._autocommit else self._level

    @isolation_level.setter
    def isolation_level(self, level: str | None) -> None:
        if level is None:
            self._switch_to_autocommit()
        else:
            self._level = parse_isolation_level(level)
        self._autocommit = level is None

    def _switch_to_autocommit(self) -> None:
        self._commit_for_autocommit()
        self._autocommit = True
        self._commit_for_autocommit()  # a nested call may have begun another transaction

    def _close(self, end_requests: Callable[[], None]) -> None:
        """Closes the connection. An exception from a signal handler leaves it either untouched or without its locks."""
        is_discarding = bool(self._watch and self._session) and not self._is_inherited and self.in_transaction
        try:
            self._session, self._parents_state = 0, None
            end_requests()
            self._close_session()
        except BaseException:
            self._session = 0
            self._close_session()
            end_requests()
            raise
        self._statements.clear()
        self._lease = self._node = self._arguments = None
        self._end_watch(by_close=is_discarding)

    def _check_fence_may_change(self) -> None:
        if self._handed_out_by:
            raise errors.ProgrammingError(
                f"the connection keeps the fence of the lease {self._handed_out_by!r} for good: use another connection"
            )

    def _arguments_for_lease(self) -> dict[str, Any]:
        """Refuses if the lease's connections would lack a fence or a restriction that this one has."""
        self._check_fence_may_change()
        if self._arguments is None:
            raise errors.ProgrammingError("a restricted connection cannot hold a lease: use another connection")
        return self._arguments

    def _commit_for_autocommit(self) -> None:
        """Ends an open transaction, which later statements would otherwise join without ever being committed."""
        raise NotImplementedError

    def _is_reading(self) -> bool:
        """Whether the rows of the latest statement may still occupy the session."""
        raise NotImplementedError

    def _may_be_temporary(self, statement: Statement) -> bool:
        """Whether `_mode_for` needs to know the statement's target."""
        kind, statement.target = statement.kind, "main"
        if kind.names_temporary:
            self._has_temporary = True
        is_candidate = self._has_temporary and kind.begins and kind.verb != "SAVEPOINT"
        return is_candidate and not self._autocommit and not self.in_transaction

    def _mode_for(self, statement: Statement) -> str | None:
        """Returns the mode of the transaction that has to begin before a statement, if any."""
        kind = statement.kind
        if self._turns.running:
            self._turns.note_statement(statement, self._session)
        if self._keys_watch.difference and (kind.changes or kind.verb == "DROP"):
            self._watch_keys(statement.sql)
        if not kind.begins or self._autocommit or self.in_transaction:
            return None
        if statement.target == "temp" and not kind.changes:
            return None  # as in sqlite3. Even a deferred transaction would freeze what later queries see
        if self._has_unprotected_read:
            self._has_unprotected_read = False
            warn(UNPROTECTED_READ, may_raise=True)
        self._end_watch()
        if not kind.begins_in_sqlite3:
            self._watch = CommitWatch(is_wanted=self._expects_open_transaction)
        # Immediate: it waits for other transactions here, where waiting is safe, and not in the middle.
        return self._level or ("IMMEDIATE" if statement.target == "main" else "DEFERRED")

    def _note_statement(self, statement: Statement) -> None:
        """Follows a statement that has run, for the warnings about differences from sqlite3."""
        if self._expects_open_transaction and statement.kind.reads and not self._autocommit:
            self._has_unprotected_read = not self.in_transaction
        if self._watch:
            self._check_watch(by_rollback=statement.kind.verb == "ROLLBACK")
        if watch := self._watch:
            watch.note_statement(statement)
        if statement.kind.verb == "PRAGMA" and "foreign_keys" in statement.sql.lower():
            self._watch_keys(statement.sql)

    def _note_script(self, script: str) -> None:
        """Follows a script that is about to run."""
        if not isinstance(script, str):
            return  # running it raises the error
        self._turns.note_script(script, self._session)
        if not self._has_temporary and TEMPORARY.search(script):
            self._has_temporary = True
        if self.in_transaction:
            watch = self._watch = self._watch or CommitWatch(is_wanted=self._expects_open_transaction)
            watch.note_script()
        self._watch_keys(script)

    def _watch_keys(self, sql: str) -> None:
        differs = self._expects_open_transaction and not self._autocommit and not self.in_transaction
        self._keys_watch.note(sql, self._watch, is_open_only_in_sqlite3=differs)

    def _plan_level(self, level: Level) -> str | None:
        """Returns the mode of the transaction that a level has to begin, if any."""
        self._turns.plan(level, in_transaction=self.in_transaction, in_run_transaction=bool(self._repeats))
        return None if level.is_nested else "READ ONLY" if level.read_only else "IMMEDIATE"

    def _interrupt_session(self) -> None:
        if repeats := self._repeats:
            repeats.was_stopped = True
        check(lib.dqlitepy_session_interrupt(self._open()))

    def _want_transaction(self) -> None:
        """Notes that the program knows the extent of the open transaction."""
        self._end_watch()
        self._watch = CommitWatch(is_wanted=True)

    def _check_watch(self, *, by_rollback: bool = False) -> None:
        """Ends the watch if its transaction has ended."""
        if self._watch and self._session and not self._is_inherited and not self.in_transaction:
            self._end_watch(by_rollback=by_rollback)

    def _end_watch(self, **cause: bool) -> None:
        if watch := self._watch:
            self._watch = None
            watch.end(**cause)

    def _switch_foreign_keys(self, *, off: bool) -> str:
        """Suspends foreign keys, or restores the program's setting. Returns the SQL that an older library needs instead."""
        if not hasattr(lib, "dqlitepy_session_set_foreign_keys"):
            return f"PRAGMA foreign_keys = {'OFF' if off else 'ON'}"
        check(lib.dqlitepy_session_set_foreign_keys(self._open(), _FOREIGN_KEYS_OFF if off else _FOREIGN_KEYS_KEEP_ROWS))
        return ""

    def _lacks_foreign_keys(self) -> bool:
        """Whether a transaction without foreign keys has ended, in whatever way, and they are still off."""
        return self._orphans is not None and not self.in_transaction

    def _keep_first_state(self) -> None:
        """Lets the PRAGMAs that connect() has run outlast reset()."""
        if has_states():
            self._first_state = state_of(self._open()).saved

    def _resume_session(self, saved: str) -> None:
        """Waits for the leader only inside a transaction."""
        require_states()
        check(lib.dqlitepy_session_resume(self._open(), text(saved, "the saved state")))
        self._switch_foreign_keys(off=False)
        self._orphans, self._keys_watch = None, ForeignKeysWatch()
        self._has_temporary = self._has_unprotected_read = False

    def _database_version(self) -> int:
        version = c_uint64()
        check(lib.dqlitepy_session_database_version(self._open(), byref(version)))
        return version.value


class BaseCursor:
    """The parts of a cursor that do not wait."""

    _level: Level | None = None  # of the `tx` that has made it

    def __init__(self, connection: BaseConnection) -> None:
        self.connection = connection
        self._rows = Handle()  # the library writes into it, so no exception can come between opening and keeping them
        self._closer: Closer | None = None  # of the rows
        self.arraysize = 1
        self.row_factory = connection.row_factory
        self.description: Description | None = None
        self.rowcount = -1
        self._lastrowid: int | None = None
        self._has_id_in_sqlite3 = False
        self._fetched: deque[Values] = deque()
        self._spool: Spool | None = None  # the rows between those that are fetched and those in the library
        self._failure: errors.Error | None = None  # what came instead of further rows
        self._is_taking = False  # stays set if an exception has lost rows on their way from the library
        self._conversions: dict[int, Conversion] = {}  # by the index of their column
        self._parses_times = False  # as the types of the values say, which any leader sends
        self._is_in_use = False  # by a blocking call, which a nested one must not disturb
        self._is_new = True  # whether it is open and has no result to forget
        self._closed = False

    @property
    def lastrowid(self) -> int | None:
        """The id of the row that the latest statement has inserted; None after any other statement, and with RETURNING."""
        if self._lastrowid is None and self._has_id_in_sqlite3:
            warn(NO_LASTROWID)
        return self._lastrowid

    @lastrowid.setter
    def lastrowid(self, value: int | None) -> None:
        self._lastrowid, self._has_id_in_sqlite3 = value, False

    def _open(self) -> None:
        if self._closed:
            raise errors.ProgrammingError("the cursor is closed")
        self.connection._open()

    def _readable(self) -> None:
        if self._closed or not self.connection._session:
            self._open()
        if self.description is None:
            raise errors.ProgrammingError("there are no rows to fetch: no statement was run, or the last one yields none")

    def _forget_result(self) -> None:
        self._is_new = False
        self.description, self.rowcount, self._lastrowid = None, -1, None
        self._fetched.clear()
        self._spool, self._failure, self._is_taking = None, None, False

    def _note_changes(self, statement: Statement, last_insert_id: int | None, count: int) -> None:
        self.rowcount = count
        if statement.kind.inserts:
            self._lastrowid, self._has_id_in_sqlite3 = last_insert_id if count else None, bool(count)

    def _describe(self, statement: Statement) -> None:
        """Sets the description of new rows; None for a statement that yields no rows."""
        names = _steps.column_names(self._rows.value)
        if isinstance(names, int):
            raise last_error(names)
        description = statement.describe(names)
        if (detects := self.connection._detect_types) and description:
            self._conversions, self._parses_times = {}, bool(detects & PARSE_DECLTYPES) and not converters
            description = description_of([self._detect_type(at, column[0]) for at, column in enumerate(description)])
        self.description = description

    def _detect_type(self, column: int, title: str) -> str:
        """Notes the conversion of a column, and returns its name without a type."""
        detects, named, declared = self.connection._detect_types, "", ""
        if detects & PARSE_COLNAMES and (typed := _TYPED_NAME.fullmatch(title)):
            title, named = typed.groups()
        if detects & PARSE_DECLTYPES and not self._parses_times:
            declared = column_of(lib.dqlitepy_rows_column_info, self._rows.value, column).declared_type or ""
        if (named or declared) and (conversion := conversion_for(named, declared)):
            self._conversions[column] = conversion
        return title

    def _take_page(self, for_other: bool) -> int:
        """Takes the next rows, as many as have come. Returns ROW, DONE or MORE.

        `for_other` means that the caller only needs the session, so the rows go to the spool.
        """
        if self._spool and not for_other:
            self._use_spool(self._spool.move_page, self._fetched)
            self._spool = self._spool or None  # frees its file
            return errors.ROW
        if self._is_taking or not self.description:
            raise errors.OperationalError(ROWS_LOST)
        self._is_taking = True
        fetch = _steps.fetch_with_times if self._parses_times else _steps.fetch
        code, rows = fetch(self._rows.value)
        if for_other and rows:
            self._spool = self._spool or Spool()
            self._use_spool(self._spool.append, rows)
        else:
            self._fetched.extend(rows)
        self._is_taking = False
        return code if code == errors.DONE else check(code)

    def _use_spool(self, call: Callable[[T], None], rows: T) -> None:
        """Discards the spool if it fails, because it may have filled the disk."""
        try:
            call(rows)
            return
        except OSError as error:
            if error.errno is None:  # a TimeoutError of a signal handler
                raise
            cause = f"the temporary file of the cursor's unread rows failed ({error}): set TMPDIR to a folder with room"
        except errors.Error as error:
            cause = str(error)
        del call  # the traceback would keep the file
        self._failure, self._is_taking = errors.OperationalError(cause), True
        self._spool = None
        raise self._failure

    def _has_more(self) -> bool:
        """Returns whether rows may follow those that are fetched."""
        return bool(self._rows.value or self._spool)

    def _discard(self) -> None:
        self._is_new, self._closed, self._spool = False, True, None
        self._fetched.clear()

    def _has_row(self) -> bool:
        """Returns whether a row is here. Raises the error that came instead of one."""
        if self._fetched:
            return True
        self._open()  # another thread or task may have discarded the rows while this one waited
        if self._failure:
            raise self._failure
        return False

    def _all_values(self) -> list[Values]:
        """Hands over the rest, all of which has been read."""
        self._open()
        if self._failure:
            raise self._failure
        rows = list(self._fetched)
        self._fetched.clear()
        return rows

    def _limit(self, size: int | None) -> int:
        """Returns how many rows fetchmany takes; a negative size means all, as in sqlite3."""
        self._readable()
        size = self.arraysize if size is None else size
        return sys.maxsize if size < 0 else size

    def _convert_all(self, rows: list[Values]) -> list[Any]:
        is_plain = self.row_factory is None and self.connection.text_factory is str and not self._conversions
        return rows if is_plain else [self._convert(row) for row in rows]

    def _convert_value(self, value: object, conversion: Conversion | None) -> Any:
        if conversion:
            value = conversion(value)
        make = self.connection.text_factory
        if make is not str and isinstance(value, str) and conversion in (None, parse_time):
            return make(value.encode("utf-8", "surrogateescape"))
        return value

    def _convert(self, row: Values) -> Any:
        """Applies the factories as they are set now."""
        if self._conversions or self.connection.text_factory is not str:
            row = tuple(self._convert_value(value, self._conversions.get(at)) for at, value in enumerate(row))
        if self.row_factory is None:
            return row
        # sqlite3.Row accepts only the cursors of its own module.
        is_theirs = self.row_factory is getattr(sys.modules.get("sqlite3"), "Row", None)
        return Row(self, row) if is_theirs else self.row_factory(self, row)
