"""Long calls that Ctrl-C can end. Python runs signal handlers only in the main thread, and not while that is inside C."""

from __future__ import annotations

import select
import sys
import threading
import time
from collections.abc import Callable
from ctypes import byref, c_int, c_uint64
from typing import Any, TypeVar

from libdqlitepy import errors
from libdqlitepy._binding.closer import Closer
from libdqlitepy._library import Completion, Handle, Progress, check, error_of, lib, taken

T = TypeVar("T")

# The kernel may give a signal to any thread. The main thread is not woken then, and runs the handler only after its wait.
_LONGEST_WAIT_S = 0.2
_LONGEST_WAIT_OF_OTHERS_S = 3600  # a thousand threads that watch queries must not wake five times a second
_STOP_AGAIN_S = 0.05


def _is_readable(descriptor: int, seconds: float) -> bool:
    if not hasattr(select, "poll"):  # eventlet removes it. Its select, unlike the original, takes descriptors above 1023
        return bool(select.select([descriptor], [], [], seconds)[0])
    poller = select.poll()
    poller.register(descriptor, select.POLLIN)
    return bool(poller.poll(1000 * seconds))


class Request:
    """One request in a queue of its own. The end of `with` cancels it if it still runs."""

    def __init__(self, function: Callable[..., int], *arguments: object) -> None:
        self._queue = Handle()
        check(lib.dqlitepy_queue_open(1, byref(self._queue)))
        self._close = Closer(lib.dqlitepy_queue_close, self._queue.value)
        self.code = function(self._queue, 0, *arguments)
        """Whether the library has accepted the request. If not, wait() and result() raise the error."""

    def wait(self, seconds: float) -> bool:
        """Returns whether the result has arrived in time."""
        check(self.code)
        descriptor, deadline = c_int(), time.monotonic() + seconds
        check(lib.dqlitepy_queue_fd(self._queue, byref(descriptor)))
        longest = _LONGEST_WAIT_S if threading.current_thread() is threading.main_thread() else _LONGEST_WAIT_OF_OTHERS_S
        while not _is_readable(descriptor.value, min(max(deadline - time.monotonic(), 0), longest)):
            if time.monotonic() >= deadline:
                return False
        return True

    def result(self) -> Completion:
        """Waits for the result, and raises its error."""
        result, count = Completion(), c_uint64()
        while not count.value:
            self.wait(_LONGEST_WAIT_S)
            check(lib.dqlitepy_queue_poll(self._queue, byref(result), 1, byref(count)))
        message = taken(result.message)
        if result.code != errors.OK:
            raise error_of(result, message)
        return result

    def cancel(self) -> None:
        """Ends the request from any thread."""
        lib.dqlitepy_queue_cancel(self._queue, 0)

    def __enter__(self) -> Request:
        return self

    def __exit__(self, *_: object) -> None:
        self._close()


def open_session(opening: tuple[Any, ...], timeout_ms: int | None) -> int:
    """Runs a request that opens a session. `timeout_ms` replaces the library's limit, which may be longer or shorter."""
    end = time.monotonic() + (timeout_ms or 0) / 1000
    while True:
        with Request(*opening) as request:
            if timeout_ms and not request.wait(end - time.monotonic()):
                request.cancel()  # its error then names the nodes that were tried
            try:
                return int(request.result().handle)
            except errors.Error as error:
                if error.code == errors.INTERRUPTED:
                    raise errors.from_code(errors.NOLEADER, 0, f"no leader found within {timeout_ms} ms: {error}") from None
                if error.code != errors.NOLEADER or time.monotonic() >= end:
                    raise


def with_progress(call: Callable[[object], int], progress: Callable[[int, int], object], stop: Callable[[], object]) -> None:
    """Passes `progress` to `call` as a C function. If that or a signal handler raises, the call ends with the exception."""
    raised: list[BaseException] = []
    previous_hook = sys.unraisablehook

    def report(_data: int | None, done: int, total: int) -> bool:
        try:
            return bool(progress(done, total))
        except BaseException as error:  # C has no exceptions
            raised.append(error)
            return True

    # The handler of a signal that arrived in C runs before `report` reaches its `try`. ctypes would only print its exception.
    def catch(lost: sys.UnraisableHookArgs) -> None:
        if lost.exc_value and lost.exc_traceback and lost.exc_traceback.tb_frame.f_code is report.__code__:
            raised.append(lost.exc_value)
            stop()
        else:
            previous_hook(lost)

    try:
        if threading.current_thread() is threading.main_thread():
            sys.unraisablehook = catch
        code = call(Progress(report))
    finally:
        if sys.unraisablehook is catch:
            sys.unraisablehook = previous_hook
    if raised:
        raise raised[0]
    check(code)


def interruptible(call: Callable[[], T], stop: Callable[[], object]) -> T:
    """Makes a call that no queue offers. If a signal handler raises meanwhile, `stop` ends the call first."""
    # Before Python 3.12, starting a thread at the interpreter's exit waits for ever.
    if sys.is_finalizing() or threading.get_ident() != threading.main_thread().ident:
        return call()
    results: list[T] = []
    raised: list[BaseException] = []
    ended = threading.Event()
    # Taken by the thread before the call, or by the caller to prevent a call that has not begun.
    claim = threading.Lock()

    def run() -> None:
        if not claim.acquire(blocking=False):
            return
        try:
            results.append(call())
        except BaseException as error:  # raised again in the caller's thread
            raised.append(error)
        ended.set()

    thread = threading.Thread(target=run, name="libdqlitepy", daemon=True)
    try:
        try:
            thread.start()
        except RuntimeError:  # no thread is left, or the interpreter is ending
            return call()
        while not ended.wait(_LONGEST_WAIT_S):
            pass
    except BaseException:
        has_begun = not claim.acquire(blocking=False)
        # The call may not have reached the library at the first stop.
        while has_begun and not ended.is_set():
            stop()
            ended.wait(_STOP_AGAIN_S)
        raise
    thread.join()
    if raised:
        raise raised.pop()
    return results[0]
