"""Waits for conditions, with deadlines that allow for a busy machine."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import TypeVar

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
    # A wait may end a little before its timer, if no time is left for another attempt.
    assert taken < 0.9 * seconds, f"took {taken:.2f} s, so the timer of {seconds} s may have ended it"


@contextmanager
def processor_time_below(seconds: float) -> Iterator[None]:
    """Checks that this process does not compute for so long in the block. Other processes do not add to that time."""
    began = time.process_time()
    yield
    taken = time.process_time() - began
    assert taken < seconds, f"computed for {taken:.2f} s"
