"""Watches a statement of SQLAlchemy, whose types convert the parameters and the rows."""

from __future__ import annotations

from collections.abc import Mapping
from typing import TYPE_CHECKING, Any, TypeVar

from sqlalchemy import event
from sqlalchemy.engine import result_tuple

from libdqlitepy import errors
from libdqlitepy._binding.aio_queue import Queue
from libdqlitepy._driver.aio_watcher import AsyncWatcher
from libdqlitepy._driver.watcher import BaseWatcher, Watcher

if TYPE_CHECKING:
    from sqlalchemy import Connection, Engine, Executable
    from sqlalchemy.ext.asyncio import AsyncEngine

W = TypeVar("W", bound=BaseWatcher)
Parameters = Mapping[str, Any] | None


def watch(engine: Engine, statement: Executable, parameters: Parameters = None, *, timeout: float | None = None) -> Watcher:
    """As libdqlitepy.Connection.watch, with the rows that `engine.connect().execute(statement, parameters)` would give.

    The watcher takes no connection from the pool, and lasts until it is closed. Its iteration raises the driver's exceptions.
    """
    _check_engine(engine, is_async=False)
    with engine.connect() as connection:
        return _open(connection, Watcher, statement, parameters, timeout)


async def async_watch(
    engine: AsyncEngine, statement: Executable, parameters: Parameters = None, *, timeout: float | None = None
) -> AsyncWatcher:
    """As watch(), for an engine of `create_async_engine`: `async for rows in await async_watch(engine, statement)`."""
    _check_engine(engine, is_async=True)
    async with engine.connect() as connection:
        watcher = await connection.run_sync(_open, AsyncWatcher, statement, parameters, timeout)
    watcher._queue = Queue()
    return watcher


def _check_engine(engine: Any, *, is_async: bool) -> None:
    if not hasattr(engine, "pool") or engine.dialect.driver != "libdqlitepy":
        raise errors.ProgrammingError(f"a watcher needs an engine with a libdqlitepy:// URL, not {engine!r}")
    if is_async != engine.dialect.is_async:
        raise errors.ProgrammingError("watch() goes with create_engine, and async_watch() with create_async_engine")


def _open(connection: Connection, kind: type[W], statement: Executable, parameters: Parameters, timeout: float | None) -> W:
    """Runs the statement once, because only a run shows its final text, its parameters and the types of its columns."""
    watchers: list[W] = []
    driver: Any = connection.connection.driver_connection

    # This refuses a write before it runs.
    def capture(_connection: object, _cursor: object, sql: str, values: Any, *_: object) -> None:
        watchers[:] = [kind(driver, sql, values, timeout)]

    event.listen(connection, "before_cursor_execute", capture)
    with connection.execute(statement, parameters) as result:
        make, processors = result_tuple(list(result.keys())), result._metadata._processors

    def make_row(row: tuple[Any, ...]) -> Any:
        if not processors:
            return make(row)
        return make([process(value) if process else value for process, value in zip(processors, row, strict=True)])

    watchers[0]._make_row = make_row
    return watchers[0]
