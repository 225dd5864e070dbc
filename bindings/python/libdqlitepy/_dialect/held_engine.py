"""The leases of SQLAlchemy, which hand out engines with pools of their own."""

from __future__ import annotations

import asyncio
import math
from typing import TYPE_CHECKING, Any, Generic, TypeVar, cast

from sqlalchemy import event
from sqlalchemy.engine.base import Engine, OptionEngine

from libdqlitepy import errors
from libdqlitepy._leases.aio_held import AsyncHold
from libdqlitepy._leases.candidate import POLL_SECONDS, Wait
from libdqlitepy._leases.held import Fence, Hold, Issuer

if TYPE_CHECKING:
    from sqlalchemy.ext.asyncio import AsyncEngine

E = TypeVar("E", bound="Engine | AsyncEngine")
Other = TypeVar("Other", bound="Engine | AsyncEngine")

# An execution option, so that the engines which derive from a fenced one have it too.
_LEASE_OPTION = "libdqlitepy_lease"


class _FencedEngine(OptionEngine):
    """Shares the dialect, the options and the listeners of an engine, but no connections."""

    pool: Any = None  # hides the property that leads to the original's pool

    def __init__(self, original: Engine, fence: Fence) -> None:
        super().__init__(original, {_LEASE_OPTION: fence.name})
        self.pool = original.pool.recreate()
        driver_of = self.dialect.get_driver_connection
        # Before the program's listeners, which may write.
        event.listen(self.pool, "connect", lambda connection, _: fence.attach(driver_of(connection)), insert=True)
        event.listen(self.pool, "checkout", lambda *_: fence.check(), insert=True)


class EngineIssuer(Issuer, Generic[E]):
    """A candidate that hands out engines."""

    _original: E

    @property
    def engine(self) -> E:
        """A copy of the lease's engine that can commit only while this grant lasts, whoever uses it.

        It has the original's settings and listeners, and a pool of its own, which gives out no connections after the block.
        """
        return self.engine_for(self._original)

    def engine_for(self, engine: Other) -> Other:
        """Returns such a copy of another engine of the same cluster, synchronous or not."""
        fence = self._granted_fence()
        if engine not in fence.engines:
            _check_engine(engine)
            original: Any = engine
            fenced = _FencedEngine(getattr(original, "sync_engine", original), fence)
            fence.engines.setdefault(engine, fenced if isinstance(engine, Engine) else type(original)(fenced))
        return cast("Other", fence.engines[engine])


class HeldEngineLease(EngineIssuer[Engine], Hold):
    """The result of hold_lease. `with` acquires the lease, and releases it at its end."""

    def _connect(self, wait: Wait) -> None:
        def attempt() -> None:
            with self._original.connect() as connection:
                self._open(_session_of(connection.connection))

        wait.connect(attempt)


class AsyncHeldEngineLease(EngineIssuer["AsyncEngine"], AsyncHold):
    """The result of async_hold_lease. `async with` acquires the lease, and releases it at its end."""

    async def _connect(self, wait: Wait) -> None:
        async def attempts() -> None:
            while True:
                try:
                    async with self._original.connect() as connection:
                        return self._open(_session_of(await connection.get_raw_connection()))
                except Exception as error:
                    if not wait.allows_retry(error):
                        raise
                await asyncio.sleep(POLL_SECONDS)

        try:
            await asyncio.wait_for(attempts(), None if math.isinf(wait.timeout) else wait.for_connecting)
        except asyncio.TimeoutError:
            raise wait.no_connection() from None


def hold_lease(
    engine: Engine, name: str, *, seconds: float = 10, holder: str | None = None, timeout: float | None = None
) -> HeldEngineLease:
    """Holds a lease in `with`. Whoever uses `held.engine` is fenced, and `engine` itself is not.

    The block commits its own transactions. The other arguments are those of libdqlitepy.Connection.hold_lease.
    """
    _check_engine(engine, is_async=False)
    held = HeldEngineLease(name, seconds, holder, timeout)
    held._original = engine
    return held


def async_hold_lease(
    engine: AsyncEngine, name: str, *, seconds: float = 10, holder: str | None = None, timeout: float | None = None
) -> AsyncHeldEngineLease:
    """As hold_lease(), for `async with` and an engine of `create_async_engine`."""
    _check_engine(engine, is_async=True)
    held = AsyncHeldEngineLease(name, seconds, holder, timeout)
    held._original = engine
    return held


def _check_engine(engine: Any, *, is_async: bool | None = None) -> None:
    if not hasattr(engine, "pool") or engine.dialect.driver != "libdqlitepy":
        raise errors.ProgrammingError(f"a lease needs an engine with a libdqlitepy:// URL, not {engine!r}")
    if is_async not in (None, engine.dialect.is_async):
        raise errors.ProgrammingError("hold_lease() goes with create_engine, and async_hold_lease() with create_async_engine")
    if name := engine.get_execution_options().get(_LEASE_OPTION):
        raise errors.ProgrammingError(f"the engine keeps the fence of the lease {name!r} for good: use the original engine")


def _session_of(pooled: Any) -> int:
    return int(pooled.driver_connection._open())
