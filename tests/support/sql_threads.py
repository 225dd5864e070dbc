"""Tells whether the nodes of this process run statements on their pool of threads, or where the statements arrive.

It uses the kernel's counters for each thread, to which other processes add nothing.
"""

from __future__ import annotations

import os
import time
from collections.abc import Callable, Iterator
from contextlib import suppress
from pathlib import Path

from .waiting import wait_until

POOL, LOOP = "dqlite-sql", "dqlite-loop"


def read_threads(name: str, file: str) -> Iterator[tuple[Path, str]]:
    """Yields the folder in /proc and the text of `file` for each thread with that name."""
    for task in Path("/proc/self/task").iterdir():
        # An idle thread may end at any time.
        with suppress(FileNotFoundError, ProcessLookupError):
            if (task / "comm").read_text() == f"{name}\n":
                yield task, (task / file).read_text()


def context_switches() -> dict[Path, int]:
    """Waits until all threads of the pool sleep, and returns how often each has left a processor."""
    statuses: dict[Path, str] = {}

    def all_sleep() -> bool:
        statuses.clear()
        statuses.update(read_threads(POOL, "status"))
        return not any("State:\tR" in status for status in statuses.values())

    wait_until(all_sleep)
    return {
        task: sum(int(line.split()[1]) for line in status.splitlines() if "ctxt_switches" in line)
        for task, status in statuses.items()
    }


def by_pool(work: Callable[[], object]) -> int:
    """Returns the pool's context switches during `work`. Each statement that the pool runs causes at least one."""
    before = context_switches()
    work()
    return sum(count - before.get(task, 0) for task, count in context_switches().items())


class ProcessorTime:
    """Measures the processor time of the threads with one name, from its creation on."""

    def __init__(self, name: str) -> None:
        self.name = name
        self.before = self.ticks()

    def ticks(self) -> dict[Path, int]:
        fields = {task: stat.rsplit(")", 1)[1].split() for task, stat in read_threads(self.name, "stat")}
        return {task: int(numbers[11]) + int(numbers[12]) for task, numbers in fields.items()}

    def seconds(self) -> float:
        return sum(ticks - self.before.get(task, 0) for task, ticks in self.ticks().items()) / os.sysconf("SC_CLK_TCK")


def check_computed_by_pool(statement: Callable[[], object]) -> None:
    """Checks that the pool does the work of a long statement, and not a loop or the caller, who would lock the loop."""
    pool, loops, caller = ProcessorTime(POOL), ProcessorTime(LOOP), time.thread_time()
    statement()
    elsewhere = time.thread_time() - caller + loops.seconds()
    assert pool.seconds() > 2 * elsewhere, f"the pool computed for {pool.seconds():.2f} s, others for {elsewhere:.2f} s"
