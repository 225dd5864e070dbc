"""The lease that fences the work of its block, for asyncio."""

from __future__ import annotations

import os
import sys
from collections.abc import Coroutine
from typing import Any

from libdqlitepy._binding.aio_shield import in_executor, shielded
from libdqlitepy._driver.aio_connection import AsyncConnection
from libdqlitepy._driver.session import Session
from libdqlitepy._leases.aio_held import wait_for_grant
from libdqlitepy._leases.candidate import LeaseStatus, Wait
from libdqlitepy._leases.lease import BaseLease
from libdqlitepy._turns.grants import caller


class Lease(BaseLease):
    """As libdqlitepy.Lease, with `await` and `async with`."""

    _owner: AsyncConnection | None

    async def acquire(self) -> bool:
        """Waits for the lease, and fences the connection with it. Returns False if another holder remains after the timeout."""
        return await self._acquire(Wait(self._timeout))

    async def _acquire(self, wait: Wait) -> bool:
        self._claim()
        try:
            if is_held := await wait_for_grant(self, wait):
                self._begin_grant()
                if self._owner:
                    await self._owner._in_turn(self._owner._set_lease, self)
            else:
                self._unclaim(caller())
        except BaseException:
            await self.release()
            raise
        return is_held

    def release(self) -> Coroutine[Any, Any, None]:
        """Rolls back an open transaction, removes the fence, and lets another holder have the lease. Use it with `await`."""
        # In the caller's context, although shield() and wait_for() run the rest in another task.
        return self._release(self._end_grant(has_failed=sys.exc_info()[0] is not None))

    async def _release(self, user: object) -> None:
        async def work() -> None:
            try:
                await self._on_connection(Session._remove_fence)
            finally:
                await in_executor(self._give_up)

        try:
            await shielded(self._owner, work)
        finally:
            self._forget_grant(user)

    async def status(self) -> LeaseStatus | None:
        """Asks the leader who has the lease; None if it is free."""
        return await in_executor(self._status)

    async def __aenter__(self) -> Lease:
        return await self._enter(Wait(self._timeout))

    async def _enter(self, wait: Wait) -> Lease:
        if not await self._acquire(wait):
            raise self._taken()
        self._is_in_block = True
        return self

    async def __aexit__(self, kind: type[BaseException] | None, *_: object) -> None:
        if self._process != os.getpid():
            self._end_block(has_failed=True)
            return
        has_failed = True
        try:
            if kind is None:
                self._check_context()
                await self._on_connection(Session._commit)
                has_failed = False
        finally:
            await self._release(self._end_block(has_failed=has_failed))
