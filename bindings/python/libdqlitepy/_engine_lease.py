"""Leases that fence all connections which a block takes from engines of SQLAlchemy."""

from __future__ import annotations

import asyncio
import math
from collections.abc import AsyncIterator, Iterable, Iterator
from contextlib import AsyncExitStack, ExitStack, asynccontextmanager, contextmanager
from typing import TYPE_CHECKING, Any

from libdqlitepy import _lease, aio, errors
from libdqlitepy._grants import PoolName, caller, grants
from libdqlitepy._lease import POLL_SECONDS, Lease, Wait

if TYPE_CHECKING:
    from sqlalchemy.engine import Engine
    from sqlalchemy.ext.asyncio import AsyncEngine


@contextmanager
def lease(
    engine: Engine,
    name: str,
    *,
    seconds: float = 10,
    holder: str | None = None,
    timeout: float | None = None,
    also: Iterable[Engine | AsyncEngine] = (),
) -> Iterator[_lease.Lease]:  # the site cannot tell a bare name from aio.Lease
    """Holds a lease in `with`, and fences each connection of the engine that the block or its tasks and threads use.

    The block commits its own transactions. `also` names further engines of the same cluster. The other arguments are those of
    libdqlitepy.Connection.lease. Since 0.6.0.
    """
    wait, pools = Wait(timeout), _pools_of(name, [engine, *also], is_async=False)

    def create() -> Lease:
        with engine.connect() as connection:
            return Lease(_session_of(connection.connection), name, seconds, holder, timeout, pools=pools)

    with ExitStack() as stack:
        yield stack.push(wait.connect(create)._enter(wait))


@asynccontextmanager
async def async_lease(
    engine: AsyncEngine,
    name: str,
    *,
    seconds: float = 10,
    holder: str | None = None,
    timeout: float | None = None,
    also: Iterable[Engine | AsyncEngine] = (),
) -> AsyncIterator[aio.Lease]:
    """As lease(), for `async with` and an engine of `create_async_engine`. Since 0.6.0."""
    wait, pools = Wait(timeout), _pools_of(name, [engine, *also], is_async=True)

    async def create() -> aio.Lease:
        while True:
            try:
                async with engine.connect() as connection:
                    session = _session_of(await connection.get_raw_connection())
                    return aio.Lease(session, name, seconds, holder, timeout, pools=pools)
            except Exception as error:
                if not wait.allows_retry(error):
                    raise
            await asyncio.sleep(POLL_SECONDS)

    try:
        candidate = await asyncio.wait_for(create(), None if math.isinf(wait.timeout) else wait.for_connecting)
    except asyncio.TimeoutError:
        raise wait.no_connection() from None
    async with AsyncExitStack() as stack:
        yield stack.push_async_exit(await candidate._enter(wait))


def _session_of(pooled: Any) -> int:
    return int(pooled.driver_connection._open())


def _pools_of(name: str, engines: list[Any], *, is_async: bool) -> list[PoolName]:
    for engine in engines:
        if not hasattr(engine, "pool") or engine.dialect.driver != "libdqlitepy":
            raise errors.ProgrammingError(f"a lease needs an engine with a libdqlitepy:// URL, not {engine!r}")
    if engines[0].dialect.is_async != is_async:
        raise errors.ProgrammingError("lease() goes with create_engine, and async_lease() with create_async_engine")
    pools = [engine.dialect._pool for engine in engines]
    for grant in grants():
        # Another task or thread may wait for the same lease, which it gets only after that grant has ended.
        is_nested = not grant.has_ended and (grant.name != name or grant.caller is caller())
        if is_nested and any(pool in grant.targets for pool in pools):
            raise errors.ProgrammingError(f"a connection has one fence, and this block has the lease {grant.name!r} already")
    return pools
