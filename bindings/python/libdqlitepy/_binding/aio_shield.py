"""Runs work to its end although its task is cancelled."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Protocol, TypeVar

from libdqlitepy._library import lib

T = TypeVar("T")

_STOP_AGAIN_S = 0.05


class _Connection(Protocol):
    _session: int
    _timeout: float


async def shielded(connection: _Connection | None, work: Callable[[], Awaitable[None]]) -> None:
    """Runs `work`, which may use `connection`, and raises a cancellation only then. anyio cancels again at each await."""
    task = asyncio.ensure_future(work())
    try:
        await asyncio.wait([task])
    except asyncio.CancelledError:
        limit = None
        if connection:
            # Rows without an end would keep it waiting. An interrupt ends the transaction too.
            limit = task.get_loop().call_later(connection._timeout, lib.dqlitepy_session_interrupt, connection._session)
        while not task.done():
            with suppress(asyncio.CancelledError):
                await asyncio.wait([task])
        if limit:
            limit.cancel()
        if task.cancelled():  # asyncio.run cancels all tasks at its end
            await shielded(connection, work)
        else:
            task.exception()  # marks it as seen
        raise
    task.result()


def in_executor(call: Callable[..., T], *arguments: object) -> asyncio.Future[T]:
    """Starts a blocking call. Once the main thread has ended, as in an atexit function, only the loop's thread can make it."""
    loop = asyncio.get_running_loop()
    with suppress(RuntimeError):
        return loop.run_in_executor(None, call, *arguments)
    done = loop.create_future()
    done.set_result(call(*arguments))
    return done


async def on_thread(connection: _Connection | None, call: Callable[..., T], *arguments: object) -> T:
    """Makes a call that no queue offers. A cancellation takes effect only afterwards."""
    future = in_executor(call, *arguments)

    async def wait() -> None:
        await asyncio.shield(future)

    await shielded(connection, wait)
    return future.result()


async def interruptible(call: Callable[[], T], stop: Callable[[], object]) -> T:
    """Makes a long call that no queue offers. If the task is cancelled, `stop` ends the call first."""
    future = in_executor(call)
    try:
        await asyncio.wait([future])
    except asyncio.CancelledError:
        while not future.done():  # the call may not have reached the library at the first stop
            stop()
            with suppress(asyncio.CancelledError):
                await asyncio.wait([future], timeout=_STOP_AGAIN_S)
        future.exception()  # marks the exception as retrieved, so that asyncio does not log it
        raise
    return future.result()
