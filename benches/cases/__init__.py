"""The cases of benches/sweep.py, sorted by subject.

A case is a generator that takes a `Side` and a size. It prepares its data, and then yields a function for each round. Only
those functions are timed. Their results must be equal on all sides.
"""

import itertools
from collections.abc import Callable, Iterator
from typing import NamedTuple

from .side import Side

Rounds = Iterator[Callable[[], object]]
Prepare = Callable[[Side, int], Rounds]
SUBJECTS = (
    "values",
    "statements",
    "transactions",
    "modules",
    "bulk",
    "connections",
    "frameworks",
    "corrections",
    "interfaces",
    "http",
    "program",
)


class Case(NamedTuple):
    prepare: Prepare
    size: int
    unit: str
    # The case leaves so much data that the next one gets new nodes.
    is_alone: bool


CASES: dict[str, Case] = {}


def case(size: int, unit: str, is_alone: bool = False) -> Callable[[Prepare], Prepare]:
    def add(prepare: Prepare) -> Prepare:
        CASES[prepare.__name__.replace("_", "-")] = Case(prepare, size, unit, is_alone)
        return prepare

    return add


def always(work: Callable[[], object]) -> Rounds:
    return itertools.repeat(work)
