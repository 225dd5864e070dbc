"""Lets both drivers run the same code.

A *procedure* is a generator that has `yield from` wherever it may wait. asyncio can await it. In the blocking driver
nothing ever yields, so it runs to its end like a function, and a signal handler cannot leave it suspended. `async def` would do
the same, but warns if a KeyboardInterrupt arrives before its first step.
"""

from __future__ import annotations

import types
from collections.abc import Awaitable, Callable, Generator
from typing import Any, Generic, ParamSpec, TypeVar, cast

T = TypeVar("T")
P = ParamSpec("P")

Steps = Generator[Any, Any, T]
Pending = Any
"""What a method of one driver returns: its result, or in asyncio an awaitable. Procedures pass it to `_wait`."""


class AwaitableSteps(Awaitable[T], Generator[Any, Any, T], Generic[T]):
    """Describes the result of a procedure to type checkers."""


def procedure(function: Callable[P, Steps[T]]) -> Callable[P, AwaitableSteps[T]]:
    return cast("Callable[P, AwaitableSteps[T]]", types.coroutine(function))


def complete(steps: Callable[..., Steps[T]], *arguments: object) -> T:
    """Runs a procedure of the blocking driver. For one without a result, `next(steps(), None)` does the same more cheaply."""
    try:
        next(steps(*arguments))
    except StopIteration as end:
        result: T = end.value
        return result
    raise AssertionError("a procedure of the blocking driver has yielded")
