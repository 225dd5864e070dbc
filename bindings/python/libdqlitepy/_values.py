"""Python's values as SQL values and back. Without `detect_types` both are as the module sqlite3 has them."""

from __future__ import annotations

import datetime
import re
from collections.abc import Callable
from functools import cache, partial
from typing import Any

from libdqlitepy import errors

Values = tuple[Any, ...]
Stored = int | float | str | bytes | None

PARSE_DECLTYPES = 1
"""For `detect_types`: columns declared DATE, DATETIME or TIMESTAMP give datetime objects; see also register_converter."""
PARSE_COLNAMES = 2
"""For `detect_types`: so do columns that are named like "at [timestamp]"; the brackets are no part of their names."""

adapters: dict[type, Callable[..., object]] = {}
# These have a form of their own, although a bool is an int and a datetime is a date.
_PLAIN = {type(None), bool, int, float, str, bytes, datetime.datetime, datetime.date, datetime.time}


def register_adapter(type_: type, adapter: Callable[..., object], /) -> None:
    """Lets parameters of this very type be stored as what `adapter` returns for them."""
    adapters[type_] = adapter


def storable(value: object, adapts: bool = True) -> Stored:
    """Returns the value as SQLite stores it. The result is immutable, so the caller may reuse what it has passed."""
    if adapts and adapters and (adapter := adapters.get(type(value))):
        value = adapter(value)
        if not isinstance(value, Stored) and adapters.get(type(value), adapter) is not adapter:
            return storable(value)
    elif adapts and adapters and type(value) not in _PLAIN:
        return _without_adapter(value)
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
        if value != value:  # noqa: PLR0124 (pandas.NaT is a datetime that equals nothing)
            raise errors.ProgrammingError(f"{value!r} is no time: pass None, or call register_adapter for its type")
        return value.isoformat(" ")
    if isinstance(value, datetime.date | datetime.time):
        return value.isoformat()
    raise errors.ProgrammingError(f"a parameter of type {type(value).__name__!r} is not supported; see register_adapter")


def _without_adapter(value: object) -> Stored:
    """An adapter applies only to its very type. A column must not silently get a second form from a subclass."""
    stored = storable(value, adapts=False)
    base = next((it for it in type(value).__mro__ if it in adapters or it in _PLAIN), None)
    if base and base in adapters and storable(adapters[base](value), adapts=False) != stored:
        raise errors.ProgrammingError(
            f"the adapter for {base.__name__!r} does not apply to its subclass {type(value).__name__!r}, which would be stored "
            "in another form: call register_adapter for the subclass too"
        )
    return stored


_EPOCH = datetime.datetime(1970, 1, 1, tzinfo=datetime.timezone.utc)
# As Python and as go-dqlite write times: fractions of any length, and Z. Python 3.10's fromisoformat reads neither.
_TIME = r"(\d{4}-\d\d-\d\d)(?:[ T](\d\d:\d\d(?::\d\d)?)(?:\.(\d+))?\s*(?:(Z)|([+-]\d\d:\d\d(?::\d\d)?))?)?"

_time_pattern = cache(partial(re.compile, _TIME))  # compiling it would slow the import down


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
    found = _time_pattern().fullmatch(stored)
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
