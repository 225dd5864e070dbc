"""The steps of running a prepared statement, through ctypes. The native module has the same functions, and replaces them.

The steps decide nothing about transactions, and return the library's codes unchecked.
"""

from __future__ import annotations

import ctypes
import struct
from collections.abc import Callable, Mapping, Sequence
from ctypes import c_char_p, c_int, c_uint64
from functools import partial

from libdqlitepy import _native
from libdqlitepy._library import Handle, RawColumn, Value, lib
from libdqlitepy._values import Stored, Values, parse_time
from libdqlitepy.errors import DONE, MORE, OK, ROW

_INTEGER, _FLOAT, _TEXT, _BLOB, _NULL, _UNIXTIME, _ISO8601 = 1, 2, 3, 4, 5, 9, 10
_VALUE = struct.Struct("iqdPQ")  # dqlitepy_value, with the compiler's alignment
_PAGE_VALUES = 1024
# A node sends rows when it has at least 4 KiB of them, or all. So the end of a smaller result has arrived too.
_SMALL_PAGE_BYTES, _BYTES_PER_VALUE = 2048, 16

FirstRows = tuple[int, bytes | None, list[Values]]
"""A code, the heading if there is one, and the first rows."""

_unused_buffers: list[ctypes.Array[ctypes.c_char]] = []  # each thread and each nested call needs its own

change = lib.dqlitepy_statement_exec
commit = lib.dqlitepy_session_commit
query = lib.dqlitepy_statement_query
close_rows = lib.dqlitepy_rows_close


def in_transaction(session: int) -> int:
    """Returns 1 or 0, or the negated code of a failure."""
    inside = c_int()
    return -lib.dqlitepy_session_in_transaction(session, inside) or inside.value


def plain_values(parameters: object, count: int, adapters: Mapping[type, object]) -> Sequence[Stored] | None:
    """May return a copy of `count` parameters that need no conversion. In Python, finding that out would save nothing."""
    return None


def bind_plain(statement: int, parameters: object, count: int, adapters: Mapping[type, object]) -> int | None:
    """Combines `plain_values` and `bind`. Returns None if the caller has to convert the parameters."""
    return None


def pass_values(function: Callable[[int, ctypes.Array[Value], int], int], handle: int, values: Sequence[Stored]) -> int:
    """Calls `function` with the handle, an array of dqlitepy_value, and its length."""
    array = (Value * len(values))()  # keeps the bytes alive
    for index, value in enumerate(values):
        place = array[index]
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
    return function(handle, array, len(values))


bind = partial(pass_values, lib.dqlitepy_statement_bind_values)


def add_batch(statement: int, sets: list[Sequence[Stored]]) -> int:
    for values in sets:
        if code := bind(statement, values) or lib.dqlitepy_statement_add_batch(statement):
            return code
    return OK


def heading(rows: int, with_types: int) -> bytes | int:
    """Returns each column's name and declared type, each followed by a NUL, or the code of a failure."""
    count, name, described, texts = c_int(), c_char_p(), RawColumn(ctypes.sizeof(RawColumn)), b""
    code: int = lib.dqlitepy_rows_column_count(rows, count)
    for column in range(count.value):
        code = lib.dqlitepy_rows_column_name(rows, column, name)
        if code := code or (with_types and lib.dqlitepy_rows_column_info(rows, column, described)):
            break
        texts += b"%b\0%b\0" % (name.value or b"", described.declared_type or b"")
    return code or texts


def fetch(rows: int, parse_times: bool = False) -> tuple[int, list[Values]]:
    """Returns a code and the next rows. DONE or a failure may come together with the last rows; MORE comes without any."""
    width = c_int()
    code = lib.dqlitepy_rows_column_count(rows, width)
    if not (columns := width.value):
        return code, []
    try:
        buffer = _unused_buffers.pop()
    except IndexError:
        buffer = ctypes.create_string_buffer(_PAGE_VALUES * _VALUE.size)
    count, row_size, size = c_uint64(), columns * _VALUE.size, 0
    if row_size > len(buffer):
        buffer = ctypes.create_string_buffer(row_size)
    values: list[object] = []
    while size < _SMALL_PAGE_BYTES and (code := lib.dqlitepy_rows_fetch(rows, buffer, len(buffer) // row_size, count)) == ROW:
        size += _decode(memoryview(buffer)[: count.value * row_size], values, parse_times)
    _unused_buffers.append(buffer)
    page = [tuple(values)] if len(values) == columns else list(zip(*[iter(values)] * columns, strict=True))
    return ROW if page and code == MORE else code, page


def read(guard: Handle | None, rows: Handle, with_types: int) -> FirstRows:
    """Combines `query`, `heading` and `fetch`, and closes the rows after DONE. Only `read_queued` gives no guard."""
    names = (guard is not None and query(guard, rows)) or heading(rows.value, with_types)
    if isinstance(names, int):
        return names, None, []
    code, page = fetch(rows.value)
    if code == DONE:
        code = close_rows(rows.value) or DONE
        rows.value = 0
    return code, names, page


def read_queued(queue: int, token: int, statement: int, rows: Handle, with_types: int) -> FirstRows | int:
    """Submits a query, and continues as `read` if the library answers at once. Otherwise returns the submission's code."""
    code: int = lib.dqlitepy_queue_statement_query_direct(queue, token, statement, rows)
    return read(None, rows, with_types) if rows.value else code


def _decode(view: memoryview, values: list[object], parse_times: bool) -> int:
    """Appends to `values`, and returns an upper bound of their size in a message."""
    append, string_at, total = values.append, ctypes.string_at, len(view) // _VALUE.size * _BYTES_PER_VALUE
    for kind, integer, real, data, size in _VALUE.iter_unpack(view):
        if kind == _INTEGER:
            append(integer)
        elif kind in (_TEXT, _ISO8601):
            text = string_at(data, size).decode("utf-8", "surrogateescape") if size else ""
            append(parse_time(text) if parse_times and kind == _ISO8601 else text)
            total += size
        elif kind == _NULL:
            append(None)
        elif kind == _FLOAT:
            append(real)
        elif kind == _BLOB:
            append(string_at(data, size) if size else b"")
            total += size
        else:
            append(parse_time(integer) if parse_times and kind == _UNIXTIME else integer)
    return total


fetch_with_times = partial(fetch, parse_times=True)  # the native module parses no times

_NAMES = ("in_transaction", "plain_values", "bind_plain", "bind", "add_batch", "change", "commit")
_NAMES_FOR_ROWS = ("query", "heading", "fetch", "read", "read_queued", "close_rows")
WITH_CTYPES = {name: globals()[name] for name in _NAMES + _NAMES_FOR_ROWS}
if _native.module:
    globals().update({name: getattr(_native.module, name) for name in WITH_CTYPES})
