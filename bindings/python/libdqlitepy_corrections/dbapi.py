"""Corrects the parameters, transactions and results of dqlitepy.dbapi."""

from __future__ import annotations

import contextlib
import threading
from collections.abc import Iterator, Mapping, Sequence
from typing import Any

from libdqlitepy_corrections import many, mocks
from libdqlitepy_corrections import node as node_corrections
from libdqlitepy_corrections.bypass import Bypass
from libdqlitepy_corrections.node import NodeTransaction, Rows
from libdqlitepy_corrections.offer import Offer
from libdqlitepy_corrections.session import Session
from libdqlitepy_corrections.settings import FOREIGN_KEYS, OF_CONNECTIONS, foreign_keys
from libdqlitepy_corrections.sharing import Writers
from libdqlitepy_corrections.sql import Sql, parse
from libdqlitepy_corrections.values import storable

UNDONE = "an earlier error has ended the transaction: call rollback(), and repeat it"
_ENDS = frozenset(("COMMIT", "END", "ROLLBACK"))
_BYPASSED = (
    "the connection has rolled back, but what this thread has written through the Node or another connection since begin() "
    "stays stored. Write through this connection's cursors, or use node.begin() and node.rollback()"
)
_ELSEWHERE = "this thread's transaction belongs to another connection: end it with that connection's commit() or rollback()"


class Connection:
    """Overrides methods of dqlitepy's class."""

    _dbapi: Any
    _check_closed: Any
    cursor: Any
    _foreign_keys: int | None = None
    _is_mocked = False
    _busy_timeout: str | None = None
    _has_acted = False
    """Whether the connection has tried to begin or to write."""
    _is_unused = True
    """Whether it has run nothing since its last commit(). The next one can then be meant only for another connection."""

    def __init__(self, node: Any, database: str) -> None:
        self.node, self.database, self._closed = node, database, False
        self._lock = threading.RLock()
        self._has_failed = False
        """Whether an error has ended the transaction, so that commit() must not report a success."""
        self._is_failure_known = False
        """Whether commit() has reported that failure. The next statement then starts afresh."""
        self._is_implicit = False
        """Whether the dialect has begun the session's transaction. Uncorrected dqlitepy would have none."""
        try:
            state = node._corrections
            # The Node's own calls use the latest connection's database, unless the Node has a transaction in another one.
            if state.database == database or state.database not in state.transactions:
                node.open_db(database)
        except Exception as error:
            raise self._dbapi.OperationalError(f"Failed to open database: {error}") from error
        self._session, self._of_node = Session(node, database, self._lock), NodeTransaction(node, database)
        self._offer, self._bypass = Offer(self._session), Bypass(state, database)
        self._writers, self._uncommitted = Writers(), state.uncommitted

    def begin(self) -> None:
        """Begins a transaction of this connection."""
        self._check_closed()
        self._run(parse("BEGIN"), "BEGIN")

    def commit(self) -> None:
        """Commits the transaction, if there is one. Raises OperationalError if that fails, and leaves no transaction open."""
        self._check_closed()
        try:
            self._wait_for_node()
        except RuntimeError as error:
            raise self._dbapi.OperationalError(f"Failed to commit transaction: {error}") from error
        with self._lock:
            if self._has_failed:
                self._is_failure_known = True
                raise self._dbapi.OperationalError(f"Failed to commit transaction: {UNDONE}")
            self._end_offer()
            if not (self._target().is_inside() or self._of_node.is_undone()):
                was_unused, self._is_unused = self._is_unused, True
                if was_unused and self._uncommitted.has_changes(self.database):
                    raise self._dbapi.OperationalError(f"Failed to commit transaction: {_ELSEWHERE}")
                return
            try:
                self._run(parse("COMMIT"), "COMMIT")
                self._is_unused = True
            except Exception as error:
                self._has_failed = self._is_failure_known = True  # the session or the Node has rolled back
                raise self._dbapi.OperationalError(f"Failed to commit transaction: {error}") from error

    def rollback(self) -> None:
        """Rolls back the transaction. Raises OperationalError if none was begun, because nothing is undone then."""
        self._check_closed()
        with self._lock:
            if not (self._has_failed or self._offer.is_active or self._target().is_inside() or self._of_node.is_undone()):
                raise self._dbapi.OperationalError("Failed to rollback transaction: no transaction is active")
            self._roll_back_all()

    def close(self) -> None:
        """Rolls back this connection's own transaction, and closes the connection."""
        with self._lock:
            self._closed = True
            self._session.release()

    def __exit__(self, kind: object, *_: object) -> None:
        try:
            if kind is not None:
                self._roll_back_all()
            # A block that has only read has no part in another thread's transaction, and need not wait for it.
            elif self._has_acted or not self._of_node.keeps_out():
                self._is_unused = False
                self.commit()
        finally:
            self.close()

    def _target(self) -> Session | NodeTransaction:
        return self._of_node if self._of_node.is_inside() and not self._session.is_inside() else self._session

    def _wait_for_node(self) -> None:
        """Call it without the lock, because the thread of node.begin() may use this connection too."""
        # The Node's transaction may be waiting for the session's.
        if self.node._corrections.transactions and not (self._session.is_inside() or self._of_node.is_undone()):
            self._of_node.wait_for_other_thread(self._busy_timeout)

    def _end_offer(self) -> None:
        """Call it before a COMMIT. A transaction without changes needs none, and may have lost its lock."""
        if self._offer.is_active:
            self._offer.forget()
            if self._session.is_inside():
                self._roll_back()

    def _check_nothing_stays(self, moment: int) -> None:
        """Raises after a rollback that uncorrected dqlitepy would have extended to this thread's other writes."""
        if self._bypass.has_written_since(moment):
            raise self._dbapi.OperationalError(f"Failed to rollback transaction: {_BYPASSED}")

    def _roll_back_all(self) -> None:
        with self._lock:
            begun_at = self._bypass.begun_at if self._has_failed or self._session.is_inside() else 0
            self._roll_back()
            self._bypass.reset()
            self._check_nothing_stays(begun_at)

    def _roll_back(self) -> None:
        with self._lock:
            self._has_failed = False
            self._offer.forget()
            target = self._target()
            try:
                if target is self._session and self._session.has_ended():
                    self._session.close()
                if target.is_inside() or self._of_node.is_undone():
                    self._run_in_turn(parse("ROLLBACK"), "ROLLBACK")
            except Exception as error:
                if target is self._session:
                    self._session.close()
                raise self._dbapi.OperationalError(f"Failed to rollback transaction: {error}") from error

    def _run(self, sql: Sql, text: Any) -> tuple[list[str] | None, Rows, int, int]:
        """Returns the names of the columns (None if it is no query), the rows, the last rowid and the number of rows.

        `text` is the SQL with its literals. For a change, it may be a Batch.
        """
        self._is_unused = False
        if sql.only_reads and not sql.needs_rowid:
            with self._lock:
                # A read outside every transaction changes none of the state that the steps below follow.
                is_special = self._has_failed or self._is_failure_known or self._is_implicit or self._offer.is_active
                if not (is_special or self.node._corrections.transactions or self._session.is_inside()):
                    self._session.apply_shared()
                    names, rows = self._session.query(text)
                    return names, rows, 0, len(rows)
        self._has_acted |= sql.needs_turn
        if sql.needs_turn or "COMMIT" in sql.verbs or "END" in sql.verbs:
            self._wait_for_node()
        if not (sql.controls_transaction or "TO" in sql.verbs):
            return self._run_in_turn(sql, text)
        with self._lock:
            is_own, was_inside = self._target() is self._session, self._session.is_inside()
            if not (was_inside or self._offer.is_active) and sql.needs_turn:
                self._bypass.reset(self.node._corrections.now())
            result = self._run_in_turn(sql, text)
            moment = self._bypass.follow(sql) if is_own else 0
            if not (self._session.is_inside() or self._offer.is_active):
                self._bypass.reset()
            self._check_nothing_stays(moment)
            return result

    def _run_in_turn(self, sql: Sql, text: str) -> tuple[list[str] | None, Rows, int, int]:
        with self._lock:
            if self._offer.is_active and _ENDS.isdisjoint(sql.verbs) and self._offer.renew(sql):
                self._begin_again()
            if self._offer.is_lost and self._bypass.ends_savepoint(sql):
                return None, [], 0, 0  # the savepoint had no changes
            target = self._target()
            was_inside = target.is_inside()
            if not was_inside and self._of_node.settle_undone(sql):
                return None, [], 0, 0
            names: list[str] | None = None
            rows: Rows = []
            if self._has_failed and not was_inside and sql.verbs == ["ROLLBACK"]:
                self._has_failed = self._is_failure_known = False
                return None, [], 0, 0
            is_own = target is self._session
            self._is_implicit &= is_own and was_inside
            takes_lock = sql.changes and len(sql.verbs) == 1 and not self._session.has_temporary_objects()
            if is_own:
                self._prepare(sql, is_inside=was_inside)
                if was_inside or sql.controls_transaction:
                    self._bypass.check_snapshot(sql, takes_lock=takes_lock)
            try:
                # A lost transaction would refuse the PRAGMAs, and so could never be rolled back.
                if is_own and not (was_inside and sql.controls_transaction):
                    self._session.apply_shared()
                if sql.is_query:
                    names, rows = target.query(text)
                    has_inserted = rows and sql.verbs[0] in ("INSERT", "REPLACE")
                    rowid, count = target.query("SELECT last_insert_rowid()")[1][0][0] if has_inserted else 0, len(rows)
                else:
                    rowid, count = target.exec(text)
            except BaseException:
                self._note_failure(sql, text, target, was_inside=was_inside)
                raise
            finally:
                if is_own and not {"PRAGMA", "CREATE", "DROP", "ATTACH", "DETACH"}.isdisjoint(sql.verbs):
                    self._session.save_settings()
            has_changed = self._session.has_changes or sql.changes
            self._session.has_changes = has_changed and self._session.is_inside()
            if self._offer.is_active and (sql.writes or not _ENDS.isdisjoint(sql.verbs)):
                self._offer.forget()
            if self._is_failure_known or was_inside or sql.verbs[:1] == ["BEGIN"]:
                self._has_failed = self._is_failure_known = False
            if is_own:
                self._publish(sql)
                self._note_write(sql, was_inside=was_inside, takes_lock=takes_lock, has_changed=has_changed)
            return names, rows, rowid, count

    def _note_write(self, sql: Sql, *, was_inside: bool, takes_lock: bool, has_changed: bool) -> None:
        if takes_lock and was_inside:
            self._bypass.note_lock()
        has_committed = has_changed and not {"COMMIT", "END", "RELEASE"}.isdisjoint(sql.verbs) and not self._session.is_inside()
        if has_committed or (sql.writes and not (was_inside or sql.controls_transaction)):
            self.node._corrections.note_write(self.database)
        elif sql.writes and self._bypass.begun_at:
            self._uncommitted.note(self)
        elif sql.writes and self._is_implicit:
            self._writers.note_write()

    def _note_failure(self, sql: Sql, text: str, target: Session | NodeTransaction, *, was_inside: bool) -> None:
        is_own = target is self._session
        should_have_ended = not {"COMMIT", "END"}.isdisjoint(sql.verbs) and was_inside == (len(sql.verbs) == 1)
        if is_own and should_have_ended and (was_inside or target.is_inside()):
            # Later statements would join the open transaction, and be lost with it.
            with contextlib.suppress(self._dbapi.Error):
                self._roll_back()
            self._has_failed = self._is_failure_known = True
        elif was_inside and not target.is_inside():
            self._has_failed, self._is_failure_known, self._session.has_changes = True, False, False
            self._offer.forget()
        elif is_own and sql.changes and target.is_inside():
            if len(sql.verbs) > 1:
                self._session.has_changes = True  # the script's earlier statements may have changed rows
            elif self._is_implicit and not self._session.has_changes:
                self._offer.make(text)
        if is_own:
            self._publish_after_failure(sql)

    def _prepare(self, sql: Sql, *, is_inside: bool) -> None:
        """Refuses a statement of the connection's own session that would silently differ from what the program expects."""
        self.node._corrections.check_rowid(sql, self.database, self._session)
        if sql.changes:
            if self._has_failed and not (is_inside or self._is_failure_known or sql.verbs[0] == "BEGIN"):
                raise RuntimeError(UNDONE)
            self._of_node.check_none_elsewhere()
        if self._is_implicit and (sql.changes or "DROP" in sql.verbs or "ALTER" in sql.verbs):
            shared = self._session.shared.values.get(FOREIGN_KEYS)
            wanted = {*foreign_keys(sql), *([] if shared is None else [int(shared)])}
            if wanted and wanted != {self._implicit_foreign_keys()}:
                raise RuntimeError(
                    "PRAGMA foreign_keys has no effect inside the transaction that SQLAlchemy's first change has begun: "
                    'call commit() before the PRAGMA, or pass isolation_level="AUTOCOMMIT" to create_engine'
                )

    def _implicit_foreign_keys(self) -> int:
        if self._foreign_keys is None:
            self._foreign_keys = self._session.foreign_keys()
        return self._foreign_keys

    def _begin_implicitly(self) -> None:
        try:
            # This BEGIN is not the program's, so it counts as the change that follows.
            self._of_node.settle_undone(parse("INSERT"))
        except RuntimeError as error:
            raise self._dbapi.OperationalError(str(error)) from error
        self.cursor().execute("BEGIN IMMEDIATE")
        # Uncorrected dqlitepy has no such transaction, so the program cannot expect the Node to join it.
        self._is_implicit, self._foreign_keys = True, None
        self._bypass.reset()

    def _begin_again(self) -> None:
        """Replaces a transaction that has lost its offered lock, with its savepoints."""
        savepoints = self._bypass.savepoints
        self._offer.forget()
        if not self._of_node.is_inside():
            self._begin_implicitly()
            for name, _ in savepoints:
                self._session.exec('SAVEPOINT "{}"'.format(name.replace('"', '""')))
            self._bypass.savepoints = savepoints

    def _publish_after_failure(self, sql: Sql) -> None:
        if foreign_keys(sql):
            with contextlib.suppress(Exception):  # a failed script may already have set foreign_keys
                self._session.shared.publish_foreign_keys(self._session.foreign_keys())

    def _publish(self, sql: Sql) -> None:
        if sql.inserts:
            self.node._corrections.note_insert(self.database, self._session)
        self._session.shared.publish(sql, OF_CONNECTIONS)
        if sql.pragmas:
            self._busy_timeout = dict(sql.pragmas).get("BUSY_TIMEOUT", self._busy_timeout)
        if values := foreign_keys(sql):
            # SQLite ignores foreign_keys inside an implicit transaction, so the value is published to take effect afterwards.
            self._session.shared.publish_foreign_keys(values[-1] if self._is_implicit else self._session.foreign_keys())


class Cursor:
    """Overrides methods of dqlitepy's class."""

    _dbapi: Any
    _check_closed: Any
    _bind_parameters: Any
    _is_mocked = False
    connection: Connection
    _description: tuple[tuple[Any, ...], ...] | None
    _lastrowid: int | None
    _rows: Iterator[tuple[Any, ...]] = iter(())

    def execute(self, operation: str, parameters: Sequence[Any] | None = None) -> Cursor:
        """Runs SQL in which each `?` stands for one parameter. Raises ProgrammingError if it fails."""
        self._check_closed()
        connection = self.connection
        connection._check_closed()
        self._rows, self._description, self._rowcount, self._lastrowid = iter(()), None, -1, None
        if mocks.is_mocked(connection.node):  # the mock is younger than this cursor
            plain = self._dbapi.Cursor(connection).execute(operation, parameters)
            self._description, self._rowcount, self._lastrowid = plain.description, plain.rowcount, plain.lastrowid
            self._rows = iter(plain.fetchall())
            return self
        if parameters and isinstance(parameters, Mapping):
            raise self._dbapi.ProgrammingError("the parameters must be a sequence, not a mapping")
        try:
            sql = parse(operation)
            # dqlitepy still writes each literal, so that values are stored as before.
            values = [it if type(it) is int else self._bind_parameters("?", [storable(it)]) for it in parameters or ()]
            text = sql.paste(values)
            if values and sql.pragmas:
                sql = parse(text)  # parsed again with the literals, because the PRAGMAs' values are shared
            names, rows, rowid, self._rowcount = connection._run(sql, text)
            if connection._uncommitted.writers and sql.only_reads:
                connection._uncommitted.check_read(connection.database, connection, text, rows)
        except Exception as error:
            raise self._dbapi.ProgrammingError(f"Failed to execute SQL: {error}") from error
        self._rows, self._lastrowid = iter(rows), rowid or None
        if names is not None:
            self._description = tuple([(name, None, None, None, None, None, None) for name in names])
        return self

    def executemany(self, operation: str, seq_of_parameters: Sequence[Sequence[Any]]) -> Cursor:
        """Runs the SQL for each row. The rows before a failed one stay."""
        # A subclass's execute and a mock must see each row.
        is_replaced = type(self).execute is not Cursor.execute or mocks.is_mocked(self.connection.node)
        if is_replaced or not many.suits(operation, seq_of_parameters):
            return super().executemany(operation, seq_of_parameters)  # type: ignore[misc, no-any-return]
        steps = list(many.run(self, operation, seq_of_parameters))
        self._rowcount = sum(count for _, count in steps)
        self._lastrowid = next((rowid for rowid, _ in reversed(steps) if rowid), None)
        return self

    def fetchall(self) -> list[tuple[Any, ...]]:
        """Returns the remaining rows."""
        self._check_closed()
        return list(self._rows)

    def fetchone(self) -> tuple[Any, ...] | None:
        """Returns the next row, or None after the last one."""
        self._check_closed()
        return next(self._rows, None)


def correct(dbapi: Any) -> None:
    node_corrections.correct(dbapi.Node)
    originals = dbapi.Connection, dbapi.Cursor
    for ours in (Connection, Cursor):
        theirs = getattr(dbapi, ours.__name__)
        attributes = {"_dbapi": dbapi, "__module__": dbapi.__name__, "__doc__": theirs.__doc__}
        setattr(dbapi, ours.__name__, type(ours.__name__, (ours, theirs), attributes))
    mocks.allow(dbapi, *originals)
