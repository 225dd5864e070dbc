"""Rows whose values can be read by the names of their columns."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from functools import cached_property
from typing import Any, Protocol

TYPE_CODE = "ANY"
Description = tuple[tuple[str, str, None, None, None, None, None], ...]


class _Columns(tuple[Any, ...]):
    """A description that finds its columns by their names. All rows of a statement share it."""

    @cached_property
    def places(self) -> dict[str, int]:
        """Has each name, and an ASCII one also in lower case. The first column wins."""
        places: dict[str, int] = {}
        for at, (name, *_) in enumerate(self):
            places[name] = places.setdefault(name.lower() if name.isascii() else name, at)
        return places

    def __reduce__(self) -> tuple[Any, ...]:
        return tuple, (tuple(self),)


def description_of(names: list[str]) -> Description | None:
    return _Columns([(name, TYPE_CODE, None, None, None, None, None) for name in names]) or None


class _Described(Protocol):
    description: Description | None


class Row(Sequence[Any]):
    """A `row_factory` like sqlite3.Row: row[0], row["name"], dict(row). Names ignore the case of ASCII letters."""

    __slots__ = ("_description", "_values")

    def __init__(self, cursor: _Described, values: tuple[Any, ...], /) -> None:
        self._description: Any = cursor.description or ()
        self._values = values

    def keys(self) -> list[str]:
        """Returns the names of the columns."""
        return [column[0] for column in self._description]

    def __getitem__(self, key: int | slice | str) -> Any:
        if not isinstance(key, str):
            return self._values[key]
        try:
            return self._values[self._description.places[key]]
        except AttributeError:  # of a pickle, or of another module's cursor
            self._description = _Columns(self._description)
        except KeyError:
            pass
        if (at := self._description.places.get(key.lower() if key.isascii() else key)) is None:
            raise IndexError(f"the row has no column {key!r}")
        return self._values[at]

    def __len__(self) -> int:
        return len(self._values)

    def __iter__(self) -> Iterator[Any]:
        return iter(self._values)

    def __eq__(self, other: object) -> bool:
        if not isinstance(other, Row):
            return NotImplemented
        return (self._description, self._values) == (other._description, other._values)

    def __hash__(self) -> int:
        return hash((self._description, self._values))

    def __repr__(self) -> str:
        return f"<Row {', '.join(f'{name}={value!r}' for name, value in zip(self.keys(), self._values, strict=True))}>"
