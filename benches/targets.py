"""Prints figures beside their targets."""

import operator
from collections.abc import Sequence
from typing import NamedTuple

RELATIONS = {"<": operator.lt, "<=": operator.le, ">=": operator.ge}


class Figure(NamedTuple):
    name: str
    value: float
    relation: str
    target: float

    def is_reached(self) -> bool:
        return bool(RELATIONS[self.relation](self.value, self.target))


def check(figures: Sequence[Figure]) -> int:
    """Returns the exit code, which is 1 if a target is missed."""
    if figures:
        print("\n| | result | target |\n| --- | --- | --- |")
    for it in figures:
        print(f"| {it.name} | {it.value:.3g} | {it.relation} {it.target:g}{'' if it.is_reached() else ', MISSED'} |")
    return int(not all(it.is_reached() for it in figures))
