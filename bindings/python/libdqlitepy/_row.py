"""Rows whose values can be read by the names of their columns."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Any, Protocol

TYPE_CODE = "ANY"
Description = tuple[tuple[str, str, None, None, None, None, None], ...]


def description_of(names: list[str]) -> Description | None:
    return tuple([(name, TYPE_CODE, None, None, None, None, None) for name in names]) or None


class _Described(Protocol):
    description: Description | None


class Row(Sequence[Any]):
    """A `row_factory` like sqlite3.Row: row[0], row["name"], dict(row). Names ignore the case of ASCII letters."""

    __slots__ = ("_description", "_places", "_values")

    def __init__(self, cursor: _Described, values: tuple[Any, ...], /) -> None:
        self._description, self._values = cursor.description or (), values
        self._places: dict[str, int] | None = getattr(cursor, "_places", None)

    def __getstate__(self) -> tuple[object, dict[str, object]]:
        """Leaves out the index of names, so a row from a pickle has no `_places`."""
        return getattr(self, "__dict__", None), {"_description": self._description, "_values": self._values}

    def keys(self) -> list[str]:
        """Returns the names of the columns."""
        return [column[0] for column in self._description]

    def __getitem__(self, key: int | slice | str) -> Any:
        if not isinstance(key, str):
            return self._values[key]
        try:
            return self._values[self._places[key]]  # type: ignore[index]
        except (AttributeError, KeyError, TypeError):
            pass
        if (at := self._index().get(key.lower() if key.isascii() else key)) is None:
            raise IndexError(f"the row has no column {key!r}")
        return self._values[at]

    def _index(self) -> dict[str, int]:
        """Returns each column's index by its name, and by the lower case of an ASCII name. The first of equal names wins."""
        if (shared := getattr(self, "_places", None)) is None:
            shared = self._places = {}
        if not shared:
            places: dict[str, int] = {}
            for at, name in enumerate(self.keys()):
                places[name] = places.setdefault(name.lower() if name.isascii() else name, at)
            shared.update(places)  # in one step, because other threads read the dictionary
        return shared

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
