"""Prints tables of figures, and figures beside their targets."""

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


def number(value: float) -> str:
    return f"{value:,.{0 if value >= 20 else 1 if value >= 2 else 2}f}"


def print_table(title: str, rows: dict[str, dict[str, str]]) -> None:
    """Takes the cells by row and column."""
    if columns := list(dict.fromkeys(column for cells in rows.values() for column in cells)):
        print("\n|", " | ".join([title, *columns]), "|\n|" + " --- |" * (1 + len(columns)))
        for name, cells in rows.items():
            print("|", " | ".join([name, *(cells.get(column, "") for column in columns)]), "|", flush=True)


def check(figures: Sequence[Figure]) -> int:
    """Returns the exit code, which is 1 if a target is missed."""
    if figures:
        print("\n| | result | target |\n| --- | --- | --- |")
    for it in figures:
        print(f"| {it.name} | {it.value:.3g} | {it.relation} {it.target:g}{'' if it.is_reached() else ', MISSED'} |")
    return int(not all(it.is_reached() for it in figures))
