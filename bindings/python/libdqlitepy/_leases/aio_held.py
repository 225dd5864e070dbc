"""A lease for asyncio. Its short calls run on the loop's executor, and its wait on the loop."""

from __future__ import annotations

import asyncio
import os
from typing import TypeVar

from libdqlitepy._binding.aio_shield import in_executor, on_thread
from libdqlitepy._leases.candidate import POLL_SECONDS, LeaseStatus, Wait
from libdqlitepy._leases.held import Fence, Issuer

H = TypeVar("H", bound="AsyncHold")


class AsyncHold(Issuer):
    """Holds a lease for one `async with` statement."""

    async def _connect(self, wait: Wait) -> None:
        """Opens the handle, unless the constructor has."""

    async def status(self) -> LeaseStatus | None:
        """Asks the leader who has the lease; None if it is free."""
        return await in_executor(self._status)

    async def __aenter__(self: H) -> H:
        wait = self._begin_only_block()
        await self._connect(wait)
        try:
            # A cancelled attempt runs to its end, because it could otherwise succeed after the release.
            while (is_held := await on_thread(None, self._attempt, wait)) is None:
                await asyncio.sleep(POLL_SECONDS)
            if not is_held:
                raise self._taken()
            self._fence = Fence(self)
        except BaseException:
            await self.__aexit__()
            raise
        return self

    async def __aexit__(self, *_: object) -> None:
        try:
            self._end_fence()
        finally:
            if self._process == os.getpid():
                await on_thread(None, self._give_up)
