"""The descriptions of columns, and the converters that their types select."""

from __future__ import annotations

import re
from collections.abc import Callable
from ctypes import c_int, sizeof
from functools import partial
from typing import Any, NamedTuple

from libdqlitepy._library import RawColumn, check, lib
from libdqlitepy._row import description_of
from libdqlitepy._values import PARSE_COLNAMES, parse_time

Conversion = Callable[[Any], Any]

converters: dict[str, Callable[[bytes], Any]] = {}


class Column(NamedTuple):
    """A column of a result. An expression has only a name."""

    name: str
    declared_type: str | None
    table: str | None
    origin: str | None
    """Its name in `table`."""


class StatementInfo(NamedTuple):
    """What is known about a statement before it runs."""

    columns: list[Column]
    read_only: bool


def register_converter(typename: str, converter: Callable[[bytes], Any], /) -> None:
    """Lets connections with `detect_types` return converter(bytes of the value) for columns of this type, except for NULL."""
    converters[typename.upper()] = converter


def column_of(function: Callable[..., int], handle: int, index: int) -> Column:
    raw = RawColumn(sizeof(RawColumn))
    check(function(handle, index, raw))
    texts = (raw.name, raw.declared_type, raw.table, raw.origin)
    return Column._make(None if text is None else text.decode("utf-8", "surrogateescape") for text in texts)


def describe(statement: int) -> StatementInfo:
    count, read_only = c_int(), c_int()
    check(lib.dqlitepy_statement_describe(statement, count, read_only))
    columns = [column_of(lib.dqlitepy_statement_column_info, statement, index) for index in range(count.value)]
    return StatementInfo(columns, bool(read_only.value))


class Layout:
    """The description and the conversions for a result of `_steps.heading`. A statement keeps them while its columns stay."""

    def __init__(self, heading: bytes, detect_types: int) -> None:
        self.heading, self.converters = heading, converters.copy()
        self.conversions: dict[int, Conversion] = {}  # by the index of their column
        self.places: dict[str, int] = {}  # shared by all rows; the first lookup by name fills it
        texts = heading.decode("utf-8", "surrogateescape").split("\0")
        names = texts[:-1:2]
        for at, declared in enumerate(texts[1::2] if detect_types else ()):
            named = ""
            if detect_types & PARSE_COLNAMES and (typed := re.fullmatch(r"(?s)(.*?) ?\[([^]]*)].*", names[at])):
                names[at], named = typed.groups()
            if (named or declared) and (conversion := _conversion_for(named, declared)):
                self.conversions[at] = conversion
        self.description = description_of(names)


def _conversion_for(named_type: str, declared_type: str) -> Conversion | None:
    """Chooses by the type in a column's name, and then by the first word of its declared type, as sqlite3 does."""
    for word, whole in ((named_type, named_type), (re.split(r"[ (]", declared_type)[0], declared_type)):
        if word and (converter := converters.get(word.upper())):
            return partial(_convert, converter)
        if whole.upper() in ("DATE", "DATETIME", "TIMESTAMP"):
            return parse_time
    return None


def _convert(converter: Callable[[bytes], Any], value: object) -> Any:
    if value in (None, "", b""):  # sqlite3 takes the empty ones for NULL too
        return None
    return converter(value if isinstance(value, bytes) else str(value).encode("utf-8", "surrogateescape"))
