"""Python's values as SQL values and back. Without `detect_types` both are as the module sqlite3 has them."""

from __future__ import annotations

import ctypes
import datetime
import re
import struct
from collections.abc import Callable, Sequence
from ctypes import c_uint64
from typing import Any

from libdqlitepy import errors
from libdqlitepy._library import Value, check, lib

Values = tuple[Any, ...]
Stored = int | float | str | bytes | None

_INTEGER, _FLOAT, _TEXT, _BLOB, _NULL, _UNIXTIME, _ISO8601, _BOOLEAN = 1, 2, 3, 4, 5, 9, 10, 11

PARSE_DECLTYPES = 1
"""For `detect_types`: columns declared DATE, DATETIME or TIMESTAMP give datetime objects; see also register_converter."""
PARSE_COLNAMES = 2
"""For `detect_types`: so do columns that are named like "at [timestamp]"; the brackets are no part of their names."""

_adapters: dict[type, Callable[..., object]] = {}


def register_adapter(type_: type, adapter: Callable[..., object], /) -> None:
    """Lets parameters of this very type be stored as what `adapter` returns for them."""
    _adapters[type_] = adapter


def storable(value: object) -> Stored:
    """Returns the value as SQLite stores it. The result is immutable, so the caller may reuse what it has passed."""
    if _adapters and (adapter := _adapters.get(type(value))):
        value = adapter(value)
        if not isinstance(value, Stored) and _adapters.get(type(value), adapter) is not adapter:
            return storable(value)
    if value is None or isinstance(value, float):
        return value
    if isinstance(value, int):  # bool, too
        if not -(2**63) <= value < 2**63:
            raise OverflowError("Python int too large to convert to SQLite INTEGER")
        return value
    if isinstance(value, str):
        if "\0" in value:
            raise errors.DataError("a text with a NUL character cannot be sent: write CAST(? AS TEXT) and pass its bytes")
        return value
    if isinstance(value, bytes | bytearray | memoryview):
        return bytes(value)
    if isinstance(value, datetime.datetime):
        return value.isoformat(" ")
    if isinstance(value, datetime.date | datetime.time):
        return value.isoformat()
    raise errors.ProgrammingError(f"a parameter of type {type(value).__name__!r} is not supported; see register_adapter")


def encode(parameters: Sequence[Stored], values: ctypes.Array[Value]) -> None:
    """Writes the parameters into an array for C, which keeps their bytes alive."""
    for index, value in enumerate(parameters):
        place = values[index]
        if value is None:
            place.type = _NULL
        elif isinstance(value, int):
            place.type, place.integer = _INTEGER, value
        elif isinstance(value, str):
            data = value.encode("utf-8", "surrogateescape")
            place.type, place.data, place.size = _TEXT, data, len(data)
        elif isinstance(value, float):
            place.type, place.real = _FLOAT, value
        else:
            place.type, place.data, place.size = _BLOB, value, len(value)


class Page:
    """Takes rows out of the library, many in one call."""

    _VALUE = struct.Struct("iqdPQ")  # dqlitepy_value, with the compiler's alignment
    _VALUES = 1024

    def __init__(self) -> None:
        self._unused: list[ctypes.Array[ctypes.c_char]] = []  # a nested call needs a buffer of its own

    def fetch(self, rows: int, columns: int, parse_times: bool) -> tuple[int, list[Values]]:
        """The library's code, ROW, DONE or MORE, and the rows that are there, at least one with ROW."""
        try:
            buffer = self._unused.pop()
        except IndexError:
            buffer = ctypes.create_string_buffer(self._VALUES * self._VALUE.size)
        count, row_size = c_uint64(), columns * self._VALUE.size
        if row_size > len(buffer):
            buffer = ctypes.create_string_buffer(row_size)
        code = check(lib.dqlitepy_rows_fetch(rows, buffer, len(buffer) // row_size, count))
        if code != errors.ROW:
            self._unused.append(buffer)
            return code, []
        values = self._decode(memoryview(buffer)[: count.value * row_size], parse_times)
        self._unused.append(buffer)
        return code, [tuple(values)] if len(values) == columns else list(zip(*[iter(values)] * columns, strict=True))

    def _decode(self, view: memoryview, parse_times: bool) -> list[object]:
        values: list[object] = []
        append, string_at = values.append, ctypes.string_at
        for kind, integer, real, data, size in self._VALUE.iter_unpack(view):
            if kind == _INTEGER:
                append(integer)
            elif kind == _TEXT:
                append(string_at(data, size).decode("utf-8", "surrogateescape") if size else "")
            elif kind == _NULL:
                append(None)
            elif kind == _FLOAT:
                append(real)
            elif kind == _BLOB:
                append(string_at(data, size) if size else b"")
            elif kind == _BOOLEAN:
                append(integer)
            elif kind == _UNIXTIME:
                append(_from_unix_time(integer) if parse_times else integer)
            else:
                stored = string_at(data, size).decode("utf-8", "surrogateescape") if size else ""
                append(_from_text(stored) if parse_times else stored)
        return values


_EPOCH = datetime.datetime(1970, 1, 1, tzinfo=datetime.timezone.utc)
# As Python and as go-dqlite write times: fractions of any length, and Z. Python 3.10's fromisoformat reads neither.
_TIME = re.compile(r"(\d{4}-\d\d-\d\d)(?:[ T](\d\d:\d\d(?::\d\d)?)(?:\.(\d+))?\s*(?:(Z)|([+-]\d\d:\d\d(?::\d\d)?))?)?")


def parse_time(value: object) -> object:
    """Returns the time that a text or a number of seconds stands for, and any other value as it is."""
    if isinstance(value, str):
        return _from_text(value)
    return _from_unix_time(value) if isinstance(value, int) else value


def _from_unix_time(seconds: int) -> object:
    try:
        return _EPOCH + datetime.timedelta(seconds=seconds)
    except OverflowError:
        return seconds


def _from_text(stored: str) -> object:
    """A date, a datetime with or without a time zone, or the text if it is neither."""
    found = _TIME.fullmatch(stored)
    if not found:
        return stored
    date, time, fraction, utc, offset = found.groups()
    try:
        if time is None:
            return datetime.date.fromisoformat(date)
        microseconds = (fraction or "")[:6].ljust(6, "0")
        seconds = "" if time.count(":") == 2 else ":00"
        zone = "+00:00" if utc else offset or ""
        return datetime.datetime.fromisoformat(f"{date}T{time}{seconds}.{microseconds}{zone}")
    except ValueError:
        return stored
