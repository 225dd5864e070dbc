"""Turns the arguments of connect() into a URI of the extension, which checks the keys and chooses the defaults."""

from __future__ import annotations

import os
import sqlite3
from collections.abc import Mapping
from typing import TypeAlias
from urllib.parse import parse_qsl, quote

from libdqlitepy import errors
from libdqlitepy._driver.target import _quoted

Name: TypeAlias = "str | bytes | os.PathLike[str] | os.PathLike[bytes]"

# This VFS applies the rules of open(), and refuses local files. A shared cache would come with another connection's keys.
_VFS = "dqlitepy-strict"
_ENDING = f"vfs={_VFS}&cache=private"
# ATTACH inherits the VFS. The order of the keys tells this URI from one that ends with `_ENDING`.
IN_MEMORY = f"file::memory:?cache=private&vfs={_VFS}"


def uri_of_local_file(absolute_path: str) -> str:
    return f"file://{quote(os.fsencode(absolute_path))}?vfs=unix"


def uri_of(database: Name, keys: Mapping[str, object]) -> str:
    """Returns the URI for a name and keys. A URI that this function has made is returned unchanged."""
    name = os.fsdecode(database)
    try:
        pairs = [f"{quote(key)}={_quoted(key, value)}" for key, value in keys.items() if value is not None]
    except errors.Error as error:
        raise sqlite3.ProgrammingError(str(error)) from None
    if name in (":memory:", IN_MEMORY):
        if pairs:
            raise sqlite3.ProgrammingError(":memory: is not replicated: leave out the keys, or name a database")
        return IN_MEMORY
    if "\0" in name:
        raise ValueError("embedded null byte")
    if not name.startswith("file:"):
        name = ("file://" if name.startswith("/") else "file:") + quote(os.fsencode(name))
    # SQLite would drop the rest, with the keys in it.
    if "#" in name:
        raise sqlite3.ProgrammingError("the URI contains #: write it as %23")
    path, _, query = name.partition("?")
    query = "&".join(filter(None, [query.removesuffix(_ENDING).rstrip("&"), *pairs, _ENDING]))
    if any(key == "vfs" and value not in ("dqlitepy", _VFS) for key, value in parse_qsl(query)):
        raise sqlite3.ProgrammingError("a replicated database cannot have another vfs: leave it out")
    return f"{path}?{query}"
