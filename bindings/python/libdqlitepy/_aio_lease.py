"""The lease of the driver for asyncio. Its short calls run on the loop's executor, and its wait on the loop."""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING

from libdqlitepy._lease import POLL_SECONDS, BaseLease, LeaseStatus

if TYPE_CHECKING:
    from libdqlitepy.aio import Connection


class Lease(BaseLease):
    """As libdqlitepy.Lease, with `await` and `async with`."""

    _owner: Connection

    async def acquire(self) -> bool:
        """Waits for the lease, and fences the connection with it. Returns False if another holder remains after the timeout."""
        deadline = self._deadline()
        try:
            # A cancelled attempt runs to its end, because it could otherwise succeed after the release.
            while (is_held := await self._owner._on_thread(self._attempt, deadline)) is None:
                await asyncio.sleep(POLL_SECONDS)
            if is_held:
                await self._owner.set_lease(self)
        except BaseException:
            await self.release()
            raise
        return is_held

    async def release(self) -> None:
        """Rolls back an open transaction, removes the fence, and lets another holder have the lease."""
        await self._owner._shielded(self._release)

    async def _release(self) -> None:
        try:
            if self._owner._lease is self:
                await self._owner.rollback()
                await self._owner.set_lease(None)
        finally:
            await asyncio.to_thread(self._give_up)

    async def status(self) -> LeaseStatus | None:
        """Asks the leader who has the lease; None if it is free."""
        return await asyncio.to_thread(self._status)

    async def __aenter__(self) -> Lease:
        if not await self.acquire():
            raise self._taken()
        return self

    async def __aexit__(self, kind: type[BaseException] | None, *_: object) -> None:
        if self._owner._is_inherited:
            return
        try:
            if kind is None and self._owner._lease is self:
                await self._owner.commit()
        finally:
            await self.release()
