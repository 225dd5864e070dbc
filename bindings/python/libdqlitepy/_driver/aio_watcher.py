"""The watcher of the driver for asyncio."""

from __future__ import annotations

import asyncio
import math
import time
from typing import Any

from libdqlitepy import errors
from libdqlitepy._binding.aio_queue import Queue
from libdqlitepy._driver.options import check_wait
from libdqlitepy._driver.watcher import BaseWatcher
from libdqlitepy._library import lib


class AsyncWatcher(BaseWatcher):
    """The result of `watch` under asyncio, for `async for` and `async with`. A cancelled wait loses no rows."""

    _queue: Queue

    async def poll(self, timeout: float | None = 0) -> list[Any] | None:
        """As poll() of a watcher that waits."""
        check_wait(0, timeout)
        deadline = time.monotonic() + (math.inf if timeout is None else timeout)
        await asyncio.sleep(0)  # a loop must let other tasks run, even if it never has to wait
        with self._explaining_close():
            while (left := deadline - time.monotonic()) > 0:
                request = self._queue.request(lib.dqlitepy_queue_watcher_await, self._handle)
                try:
                    await asyncio.wait_for(request, None if timeout is None else left)
                except asyncio.TimeoutError:
                    break
                if (rows := self._take()) is not None:
                    return rows
            await self._queue.request(lib.dqlitepy_queue_watcher_refresh, self._handle)
            return self._take()

    def __aiter__(self) -> AsyncWatcher:
        return self

    async def __anext__(self) -> list[Any]:
        try:
            return self._or_latest(await self.poll(self._patience())) or []
        except errors.ProgrammingError:
            if self._closed_by == "watcher":
                raise StopAsyncIteration from None
            raise

    async def __aenter__(self) -> AsyncWatcher:
        return self

    async def __aexit__(self, *_: object) -> None:
        self.close()
