"""Submits requests to a queue of the library, and lets asyncio's tasks wait for their results."""

from __future__ import annotations

import asyncio
import os
import threading
from collections.abc import Awaitable, Callable
from contextlib import suppress
from contextvars import Context
from ctypes import byref, c_int, c_uint64
from functools import partial
from operator import methodcaller
from time import monotonic
from typing import NamedTuple

from libdqlitepy import _steps, errors
from libdqlitepy._binding.closer import Closer
from libdqlitepy._library import Completion, Handle, check, error_of, lib, taken

OTHER_LOOP = "the connection is busy in another event loop; open a connection for each event loop that runs at the same time"

_RESULTS = 16
_SLICE_S = 0.002


class _Slice(threading.local):
    """The time until which queries may return without a turn of this thread's event loop. All its connections share it."""

    end = 0.0


_slice = _Slice()


class Result(NamedTuple):
    handle: int
    last_insert_id: int
    rows_affected: int
    tail: int


class _Pending:
    """A request that a task waits for. Cancelling the task cancels its future, so the outcome is kept beside that."""

    outcome: Result | errors.Error

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self.wakeup: asyncio.Future[None] = loop.create_future()
        self.has_ended = False

    def end(self, outcome: Result | errors.Error) -> None:
        self.outcome, self.has_ended = outcome, True
        if not self.wakeup.done():
            self.wakeup.set_result(None)


class Queue:
    """Where the requests of a connection go, and their results come from.

    An event loop watches it only while tasks wait, and until they have run. So it can move to another loop, and no loop keeps
    it from being collected.
    """

    def __init__(self) -> None:
        handle, descriptor = Handle(), c_int()
        check(lib.dqlitepy_queue_open(0, byref(handle)))
        check(lib.dqlitepy_queue_fd(handle, byref(descriptor)))
        self._handle, self._descriptor = handle.value, descriptor.value
        self._close = Closer(lib.dqlitepy_queue_close, self._handle)
        self._waiting: dict[int, _Pending] = {}
        self._results, self._count = (Completion * _RESULTS)(), c_uint64()
        self._token, self._process = 0, os.getpid()
        self._loop: asyncio.AbstractEventLoop | None = None  # of the waiting tasks
        self._watchers: set[asyncio.AbstractEventLoop] = set()

    async def request(
        self,
        function: Callable[..., int],
        *arguments: object,
        unwanted: Callable[[int], object] | None = None,
        runs_on: bool = False,
    ) -> Result:
        """Submits a request and waits for its result.

        If the task is cancelled, so is the request; `unwanted` closes what it gives all the same. With `runs_on` only
        the wait ends, and later requests on the session come after this one.
        """
        loop = self._check_loop()
        self._token += 1
        check(function(self._handle, self._token, *arguments))
        pending = self._waiting[self._token] = _Pending(loop)
        self._loop = loop
        return await self._wait(loop, self._token, pending, unwanted, runs_on)

    def query(self, statement: int, rows: Handle | None, with_types: int) -> _steps.FirstRows | Awaitable[Result]:
        """Submits a query. Returns its first rows if `rows` is given and the library answers at once, and else an awaitable."""
        if not self._handle or self._loop:
            self._check_loop()
        token = self._token = self._token + 1
        if rows is not None and monotonic() < _slice.end:
            code = _steps.read_queued(self._handle, token, statement, rows, with_types)
            if isinstance(code, tuple):
                return code
        else:
            code = lib.dqlitepy_queue_statement_query(self._handle, token, statement)
        check(code or lib.dqlitepy_queue_poll(self._handle, self._results, _RESULTS, self._count))
        loop = self._loop = asyncio.get_running_loop()
        pending = self._waiting[token] = _Pending(loop)
        self._deliver(loop)
        return self._wait(loop, token, pending, self.close_rows, False)

    def _check_loop(self) -> asyncio.AbstractEventLoop:
        """Returns the running loop, if it may submit a request."""
        if not self._handle:
            raise errors.ProgrammingError("the connection is closed")
        loop = asyncio.get_running_loop()
        if self._loop not in (None, loop):
            check(lib.dqlitepy_queue_fd(self._handle, byref(c_int())))  # in a forked child, this names the real cause
            raise errors.ProgrammingError(OTHER_LOOP)
        return loop

    async def _wait(
        self,
        loop: asyncio.AbstractEventLoop,
        token: int,
        pending: _Pending,
        unwanted: Callable[[int], object] | None,
        runs_on: bool,
    ) -> Result:
        """Always gives the loop a turn, so that a series of quick queries stops neither timers nor other tasks."""
        if not pending.has_ended and loop not in self._watchers:
            # An empty context, because the loop would keep the caller's context alive.
            Context().run(loop.add_reader, self._descriptor, self._take_results, loop)
            self._watchers.add(loop)
        end = _slice.end
        try:
            await (asyncio.sleep(0) if pending.has_ended else pending.wakeup)
        except asyncio.CancelledError:
            if runs_on and token in self._waiting:
                del self._waiting[token]
                if not self._waiting:
                    self._loop = None
                    self._leave(loop)
                raise
            lib.dqlitepy_queue_cancel(self._handle, token)
            while not pending.has_ended:  # soon, and the connection is free only then
                pending.wakeup = loop.create_future()
                with suppress(asyncio.CancelledError):
                    await pending.wakeup
            if unwanted and isinstance(pending.outcome, Result) and pending.outcome.handle:
                unwanted(pending.outcome.handle)
            raise
        if _slice.end == end:  # otherwise another task has begun this turn's slice
            _slice.end = monotonic() + _SLICE_S
        if isinstance(pending.outcome, Result):
            return pending.outcome
        raise pending.outcome

    def _take_results(self, loop: asyncio.AbstractEventLoop) -> None:
        if loop is not self._loop:
            self._leave(loop)
            return
        check(lib.dqlitepy_queue_poll(self._handle, self._results, _RESULTS, self._count))
        self._deliver(loop)

    def _deliver(self, loop: asyncio.AbstractEventLoop) -> None:
        """Gives the results of the last poll to their tasks."""
        for result in self._results[: self._count.value]:
            pending, message = self._waiting.pop(result.token, None), taken(result.message)
            if not pending:
                continue
            if result.code == errors.OK:
                pending.end(Result(result.handle, result.last_insert_id, result.rows_affected, result.tail))
            else:
                pending.end(error_of(result, message))
        if not self._waiting:
            self._loop = None
            # The task runs first, and often submits its next request. Watching anew would add a third to a short query.
            if self._watchers:
                loop.call_soon(self._leave, loop)

    def _leave(self, loop: asyncio.AbstractEventLoop) -> None:
        """Ends the watch of a loop in which no task waits."""
        if loop is not self._loop and loop in self._watchers:
            self._watchers.discard(loop)
            loop.remove_reader(self._descriptor)

    def cancel_all(self) -> None:
        """Ends the requests that tasks wait for. Their results arrive as usual."""
        for token in list(self._waiting):
            lib.dqlitepy_queue_cancel(self._handle, token)

    def closer_of(self, rows: int) -> Closer:
        """Returns what closes rows before the next request on their session. Nobody waits for the result."""
        ways = [partial(lib.dqlitepy_queue_rows_close, self._handle, 0, rows), partial(lib.dqlitepy_rows_close, rows)]
        # all() stops at the first code 0, so the second way is taken only if the queue is closed.
        return Closer(all, map(methodcaller("__call__"), ways))

    def close_rows(self, rows: int) -> None:
        self.closer_of(rows)()

    def close(self) -> None:
        """Ends what is under way."""
        if self._process != os.getpid():
            self._loop, self._watchers = None, set()  # a forked child shares those loops' descriptors with its parent
        self._handle, loop, self._loop = 0, self._loop, None
        for watcher in self._watchers.copy():
            self._leave(watcher)
        self._close()
        waiting, self._waiting = self._waiting, {}
        if loop and not loop.is_closed():
            for pending in waiting.values():  # their loop may run in another thread
                loop.call_soon_threadsafe(pending.end, errors.ProgrammingError("the connection was closed"))
