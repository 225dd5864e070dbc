"""Threads that keep writing while a test changes the database in another way."""

import itertools
import threading
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from typing import Any

import libdqlitepy

from .waiting import wait_until


@contextmanager
def writers(addresses: list[str], write: Callable[[Any, int], object], count: int = 16) -> Iterator[list[int]]:
    """Calls `write` with a connection to app.db and a new number. Yields the finished numbers, and fails if a write has."""
    numbers, stop = itertools.count(), threading.Event()
    done: list[int] = []
    failures: list[Exception] = []

    def work() -> None:
        try:
            with closing(libdqlitepy.connect(addresses=addresses, database="app.db", autocommit=True)) as connection:
                while not stop.wait(0.02):
                    write(connection, number := next(numbers))
                    done.append(number)
        except Exception as error:  # reported in the test's thread
            failures.append(error)

    threads = [threading.Thread(target=work) for _ in range(count)]
    for thread in threads:
        thread.start()
    try:
        wait_until(lambda: failures or len(done) >= count)
        yield done
    finally:
        stop.set()
        for thread in threads:
            thread.join()
    assert failures == []
