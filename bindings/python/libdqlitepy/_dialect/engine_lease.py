"""Leases that fence all connections which a block takes from engines of SQLAlchemy."""

from __future__ import annotations

from collections.abc import AsyncIterator, Iterable, Iterator
from contextlib import AsyncExitStack, ExitStack, asynccontextmanager, contextmanager
from typing import TYPE_CHECKING, Any

from libdqlitepy import aio, errors
from libdqlitepy._dialect.held_engine import E, EngineIssuer, check_engine, with_async_session, with_session
from libdqlitepy._leases.candidate import Wait
from libdqlitepy._leases.held import Fence
from libdqlitepy._leases.lease import BaseLease, Lease
from libdqlitepy._turns.grants import Grant, PoolName, caller, grants

if TYPE_CHECKING:
    from sqlalchemy.engine import Engine
    from sqlalchemy.ext.asyncio import AsyncEngine


class _LeaseWithEngine(EngineIssuer[E], BaseLease):
    """Gives each grant engines of its own, because a block may release its lease and acquire it again."""

    def _begin_grant(self) -> Grant:
        former, grant = self._grant, super()._begin_grant()
        if grant is not former:
            self._end_fence()
            self._fence = Fence(self)
        return grant

    def _end_grant(self, *, has_failed: bool) -> object:
        self._end_fence()
        return super()._end_grant(has_failed=has_failed)


class EngineLease(_LeaseWithEngine["Engine"], Lease):
    """The libdqlitepy.Lease that lease() gives to its block."""


class AsyncEngineLease(_LeaseWithEngine["AsyncEngine"], aio.Lease):
    """The libdqlitepy.aio.Lease that async_lease() gives to its block."""


@contextmanager
def lease(
    engine: Engine,
    name: str,
    *,
    seconds: float = 10,
    holder: str | None = None,
    timeout: float | None = None,
    also: Iterable[Engine | AsyncEngine] = (),
) -> Iterator[EngineLease]:
    """Holds a lease in `with`, and fences each connection of the engine that the block or its tasks and threads use.

    The block commits its own transactions. `also` names further engines of the same cluster. The other arguments are those of
    hold_lease(). Requests, greenlets and a queue's workers are fenced only if they use `held.engine`. A forked child cannot
    write through the engine, and blocks on one engine cannot be nested. Since 0.6.0.
    """
    wait, pools = Wait(timeout), _pools_of(name, [engine, *also], is_async=False)
    held = with_session(engine, wait, lambda session: EngineLease(session, name, seconds, holder, timeout, pools=pools))
    held._original = engine
    with ExitStack() as stack:
        stack.push(held._enter(wait))
        yield held


@asynccontextmanager
async def async_lease(
    engine: AsyncEngine,
    name: str,
    *,
    seconds: float = 10,
    holder: str | None = None,
    timeout: float | None = None,
    also: Iterable[Engine | AsyncEngine] = (),
) -> AsyncIterator[AsyncEngineLease]:
    """As lease(), for `async with` and an engine of `create_async_engine`. Since 0.6.0."""
    wait, pools = Wait(timeout), _pools_of(name, [engine, *also], is_async=True)
    held = await with_async_session(
        engine, wait, lambda session: AsyncEngineLease(session, name, seconds, holder, timeout, pools=pools)
    )
    held._original = engine
    async with AsyncExitStack() as stack:
        stack.push_async_exit(await held._enter(wait))
        yield held


def _pools_of(name: str, engines: list[Any], *, is_async: bool) -> list[PoolName]:
    check_engine(engines[0], is_async=is_async)
    for engine in engines[1:]:
        check_engine(engine)
    pools = [engine.dialect._pool for engine in engines]
    for grant in grants():
        # Another task or thread may wait for the same lease, which it gets only after that grant has ended.
        is_nested = not grant.has_ended and (grant.name != name or grant.caller is caller())
        if is_nested and any(pool in grant.targets for pool in pools):
            raise errors.ProgrammingError(f"a connection has one fence, and this block has the lease {grant.name!r} already")
    return pools
