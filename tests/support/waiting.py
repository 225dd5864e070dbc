"""Waits for conditions, with deadlines that allow for a busy machine."""

from __future__ import annotations

import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from typing import Any, TypeVar

T = TypeVar("T")

# A machine with other jobs may take so many times as long.
BUSY = 6

# The library's default limits in seconds: of a node's calls, start and stop, and of a client's calls.
NODE_TIMEOUT, CLIENT_TIMEOUT = 30, 10


def wait_until(ready: Callable[[], T | None], seconds: float = 10.0, what: object = None) -> T:
    """Returns the first true result of ready().

    `seconds` is the deadline for an idle machine. `what` describes the condition in a failure; a function is called then.
    """
    began = time.monotonic()
    while not (answer := ready()):
        waited = time.monotonic() - began
        if waited > seconds * BUSY:
            raise AssertionError(f"not so after {waited:.0f} s: {what() if callable(what) else what or ready}")
        time.sleep(min(0.002 + waited / 20, 0.03))
    return answer


@contextmanager
def before_timer(seconds: float) -> Iterator[None]:
    """Checks that the block was not ended by a timer of the product that takes so long, where no code or log line tells."""
    began = time.monotonic()
    yield
    taken = time.monotonic() - began
    assert taken < seconds, f"took {taken:.2f} s, so the timer of {seconds} s may have ended it"


@contextmanager
def processor_time_below(seconds: float) -> Iterator[None]:
    """Checks that this process does not compute for so long in the block. Other processes do not add to that time."""
    began = time.process_time()
    yield
    taken = time.process_time() - began
    assert taken < seconds, f"computed for {taken:.2f} s"


class Standstill:
    """with Standstill() as still: `still.longest` is the longest time for which this process did not run."""

    def __enter__(self) -> Standstill:
        self.longest, self.over = 0.0, threading.Event()
        self.thread = threading.Thread(target=self.watch)
        self.thread.start()
        return self

    def watch(self) -> None:
        before, over = time.monotonic(), False
        while not over:
            over = self.over.wait(0.01)
            self.longest, before = max(self.longest, time.monotonic() - before), time.monotonic()

    def __exit__(self, *_: object) -> None:
        self.over.set()
        self.thread.join()


def answered_beside(other: Any, run: Callable[[], object]) -> None:
    """Checks that the node `other` answers queries while `run` takes its time."""
    slowest, asked = 0.0, 0
    with ThreadPoolExecutor(1) as pool, Standstill() as still:
        began = time.monotonic()
        running = pool.submit(run)
        while not running.done():
            before = time.monotonic()
            assert other.query("SELECT 2 AS two") == [{"two": 2}]
            slowest, asked = max(slowest, time.monotonic() - before), asked + 1
        took = time.monotonic() - began
    running.result()
    assert asked > 5 and slowest - still.longest < (took - still.longest) / 2, (took, asked, slowest, still.longest)
