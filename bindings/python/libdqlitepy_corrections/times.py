"""Formats the values of date columns as dqlitepy_node_query does (src/render/time.rs). Sessions return what is stored."""

from __future__ import annotations

import re
from datetime import datetime, timedelta

_HOUR, _SIXTY = r"(?:[01]\d|2[0-3])", r"[0-5]\d"
_STAMP = re.compile(
    rf"(\d{{4}})-(\d\d)-(\d\d)(?:[ T]({_HOUR}|\d):({_SIXTY})(?::({_SIXTY})(?:[.,](\d+))?([-+]{_HOUR}:{_SIXTY})?)?)?Z?", re.ASCII
)
# The calendar repeats after 400 years. Both functions shift the year, because Python has no year 0.
_CYCLE_YEARS, _CYCLE_SECONDS = 400, 146_097 * 86_400


def of_text(text: str) -> str:
    """Returns RFC 3339, or the text if it is no time."""
    if not (found := _STAMP.fullmatch(text)):
        return text
    year, month, day, hour, minute, second, fraction, offset = found.groups("")
    try:
        datetime(int(year) or _CYCLE_YEARS, int(month), int(day))
    except ValueError:
        return text
    fraction = f".{fraction[:9]}".rstrip("0").rstrip(".")
    return f"{text[:10]}T{hour:0>2}:{minute:0>2}:{second:0>2}{fraction}{'Z' if offset[1:] in ('', '00:00') else offset}"


def of_seconds(seconds: int) -> str | int:
    """Returns RFC 3339, or the number if the year has no four digits."""
    cycles, rest = divmod(seconds, _CYCLE_SECONDS)
    time = datetime(1970, 1, 1) + timedelta(seconds=rest)
    year = time.year + cycles * _CYCLE_YEARS
    return f"{year:04}{time.isoformat()[4:]}Z" if 0 <= year <= 9999 else seconds
