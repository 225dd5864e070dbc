"""Prepares the parameters that dqlitepy would turn into a useless text. All others keep their stored form."""

from __future__ import annotations

import re
from array import array
from collections.abc import Iterator

_ADDRESS = re.compile(r"<.* at 0x[0-9a-f]+>")


def storable(value: object) -> object:
    """Returns the value from which dqlitepy writes the literal. Raises TypeError if that would not contain the value."""
    if value is None or isinstance(value, (str, int, float, bytes)):
        return value
    if isinstance(value, (bytearray, memoryview, array)):
        return bytes(value)
    # Open files are iterators too.
    if isinstance(value, Iterator) or _ADDRESS.fullmatch(str(value)):
        kind = type(value).__name__
        raise TypeError(f"a parameter of the type {kind} has no text to store: pass its content as text, bytes or a number")
    return value
