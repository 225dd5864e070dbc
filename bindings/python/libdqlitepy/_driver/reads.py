"""The procedures that run reads on spare sessions: single statements, and the snapshots of transaction(read_only=True)."""

from __future__ import annotations

from contextlib import suppress
from functools import partial

from libdqlitepy import _steps, _turns, errors
from libdqlitepy._driver.cursor import BaseCursor
from libdqlitepy._driver.procedures import Steps, procedure
from libdqlitepy._driver.session import Session
from libdqlitepy._driver.spares import FOR_SNAPSHOTS
from libdqlitepy._sql.statement import Parameters
from libdqlitepy._turns import messages
from libdqlitepy._turns.callers import flow
from libdqlitepy._turns.scopes import Level, Purpose, Snapshot, read_only_error

_LOOK_AGAIN_S = 0.05
_NO_SPARE = (
    f"{FOR_SNAPSHOTS} read-only transactions have stayed open on this connection for {{:g}} s: close the generators that "
    "have them, or use another connection"
)


class _SnapshotEndedError(Exception):
    pass


def may_use_spare(main: Session, named: Level | None, purpose: Purpose, sql: object = None) -> bool:
    """Whether a call may run on a spare. Takes no lock, because the lock's holder may be waiting for the write lock."""
    turns = main._turns
    call = turns.new_call(turns.scopes.current(named), named, purpose, sql, timeout=main._timeout, since=_turns.monotonic())
    return turns.may_use_spare(call, in_transaction=main._in_transaction)


@procedure
def execute(main: Session, cursor: BaseCursor, sql: str, parameters: Parameters) -> Steps[None]:
    """Runs a statement whose verdict is SPARE. Without a spare, it waits for the connection's own session."""
    snapshot = main._turns.scopes.current(cursor._level).snapshot
    if spare := snapshot.spare if snapshot else main._spares.at(main._spares.place_for_statement(), main):
        if not cursor._is_new:
            yield from main._wait(cursor._leave_source())
        try:
            yield from spare._under_lock(_run(spare, snapshot, cursor, sql, parameters))
            if main._expects_open_transaction and not snapshot and any(main._new_readers(sql)) and main._first_reads:
                # The read has passed another flow's transaction, whose commit no version of this connection would show.
                main._first_reads.note([flow()], None)
            return
        except _SnapshotEndedError:
            pass  # on the connection's own session, `rules` decides what the ended snapshot means for this call
    yield from main._turn(_run, main, None, cursor, sql, parameters, level=cursor._level)


@procedure
def _run(source: Session, snapshot: Snapshot | None, cursor: BaseCursor, sql: str, parameters: Parameters) -> Steps[None]:
    if snapshot and not (snapshot.spare and source._in_transaction):
        snapshot.lose()
        raise _SnapshotEndedError
    if pending := cursor._execute(source, sql, parameters):
        yield from source._wait(pending)


@procedure
def begin_snapshot(main: Session, level: Level, outer: Level | None) -> Steps[bool]:
    """Begins a read-only level on a spare. Returns False if the level needs the connection's own session."""
    enclosing = level.parent and level.parent.snapshot
    if not (level.read_only or enclosing):
        return False
    is_idle = level.parent is (turns := main._turns).outside and turns.is_free(turns.outside, "begin", main._session)
    if not (is_idle or may_use_spare(main, outer, "snapshot")):
        return False
    if not level.read_only:
        raise read_only_error()
    if enclosing:
        level.is_nested, level.snapshot = True, enclosing
        enclosing.levels.add(level)
    else:
        snapshot = level.snapshot = Snapshot(level)
        place = yield from _reserve(main, snapshot, is_patient=bool(level.generator))
        if place is None or not (spare := main._spares.at(place, main)):
            main._spares.release(snapshot, is_reusable=True)
            level.snapshot = None
            return False
        snapshot.spare = spare
        yield from spare._under_lock(_begin(spare))
    main._turns.scopes.enter(level)
    return True


@procedure
def _begin(spare: Session) -> Steps[None]:
    yield from spare._wait(spare._run("BEGIN READ ONLY"))


@procedure
def _reserve(main: Session, snapshot: Snapshot, *, is_patient: bool) -> Steps[int | None]:
    """Reserves a spare's place for a snapshot. If none is free, returns None, or waits if `is_patient`.

    A generator has to wait: if it were abandoned on the connection's own session, it would stop all writes.
    """
    deadline = _turns.monotonic() + main._timeout
    while (place := main._spares.reserve(snapshot)) is None and is_patient:
        if _turns.monotonic() >= deadline:
            raise errors.from_code(errors.TIMEOUT, 0, _NO_SPARE.format(main._timeout))
        main._open()
        main._spares.collect_abandoned()
        yield from main._wait(main._sleep(_LOOK_AGAIN_S))
    return place


@procedure
def finish_snapshot(main: Session, level: Level, snapshot: Snapshot) -> Steps[None]:
    """Ends a level of a snapshot, and commits after the last one. After an exception, the caller has to abandon the level."""
    main._open()
    spare = snapshot.spare
    if level.is_lost or not spare or not spare._in_transaction:
        raise errors.OperationalError(messages.LEVEL_LOST)
    main._turns.scopes.leave(level, is_abandoned=False)
    snapshot.levels.discard(level)
    if not snapshot.levels:
        yield from spare._under_lock(_end(main, snapshot, "COMMIT"))


@procedure
def abandon_snapshot(main: Session, level: Level, snapshot: Snapshot) -> Steps[None]:
    if not level.is_left:
        main._turns.scopes.leave(level, is_abandoned=False)
    snapshot.levels.discard(level)
    if level.is_nested and snapshot.levels:
        return
    snapshot.lose()
    try:
        if spare := snapshot.spare:
            with suppress(errors.Error):
                yield from spare._surely(partial(spare._turn, _end, main, snapshot, "ROLLBACK", purpose="fetch"))
    finally:
        snapshot.spare = None
        main._spares.release(snapshot, is_reusable=False)  # does nothing if `_end` has released the spare


@procedure
def _end(main: Session, snapshot: Snapshot, sql: str) -> Steps[None]:
    if spare := snapshot.spare:
        yield from spare._wait(spare._end_transaction(sql))
        snapshot.spare = None
        main._spares.release(snapshot, is_reusable=_steps.in_transaction(spare._session) == 0)
