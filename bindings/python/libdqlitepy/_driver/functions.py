"""Refuses the functions whose work would run only after their transaction has ended."""

from __future__ import annotations

from collections.abc import Callable, Coroutine
from contextlib import _AsyncGeneratorContextManager, _GeneratorContextManager
from functools import wraps
from types import AsyncGeneratorType, GeneratorType
from typing import Any, TypeVar

T = TypeVar("T")


def finished(result: T) -> T:
    """Checks the result of a transaction's function, because a lambda or a decorator can hide the function's kind."""
    if isinstance(result, Coroutine):
        result.close()
        raise TypeError("the transaction's function has returned a coroutine: use libdqlitepy.aio, and await each call")
    if isinstance(result, AsyncGeneratorType | GeneratorType):
        raise TypeError("a generator would run after its transaction: return a list, or put transaction() inside the generator")
    return result


def awaiting(function: Callable[..., Any]) -> Any:
    """The same for asyncio, where `await` itself refuses a generator."""

    async def call(*arguments: Any, **keys: Any) -> Any:
        return finished(await function(*arguments, **keys))

    return call


class TransactionManager(_GeneratorContextManager[T]):
    def __call__(self, function: Any) -> Any:
        return super().__call__(wraps(function)(lambda *arguments, **keys: finished(function(*arguments, **keys))))


class AsyncTransactionManager(_AsyncGeneratorContextManager[T]):
    def __call__(self, function: Any) -> Any:
        return super().__call__(wraps(function)(awaiting(function)))
