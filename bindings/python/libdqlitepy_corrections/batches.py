"""Sends the rows of `executemany` with bound values, wherever that stores the same as dqlitepy's literals do row by row."""

from __future__ import annotations

import math
from collections.abc import Callable, Iterator, Sequence
from functools import lru_cache
from itertools import accumulate, chain, repeat
from typing import Any

from libdqlitepy_corrections.sql import Sql, words_of

DECLARATIONS = """
typedef struct { int type; int64_t integer; double real; uintptr_t data; uint64_t size; } dqlitepy_value;
int dqlitepy_node_exec_batch(dqlitepy_handle, const char *, const dqlitepy_value *, uint64_t, uint64_t, int64_t *);
int dqlitepy_session_exec_batch(dqlitepy_handle, const char *, const dqlitepy_value *, uint64_t, uint64_t, int64_t *);
"""
FEWEST_ROWS = 8
"""Fewer rows are faster one by one."""
MOST_ROWS = 5000
"""The most rows of one batch. This bounds the memory, the time under the write lock, and the work that an error repeats."""
_MOST_BYTES = 32 << 20

# From dqlitepy.h.
_INTEGER, _TEXT, _BLOB, _NULL = 1, 3, 4, 5
_NONE = type(None)
_TYPES = {int: _INTEGER, bool: _INTEGER, str: _TEXT, bytes: _BLOB, _NONE: _NULL}
_PLAIN_TYPES = {*_TYPES, float}
# These words prevent a batch. After ORDER BY and GROUP BY a literal names a column, and the functions would show traces of a
# failed batch.
_DISTURBING = frozenset(("BY", "LAST_INSERT_ROWID", "CHANGES", "TOTAL_CHANGES"))
# A parameter after these words is an operand, or else a syntax error.
_BEFORE_VALUE = frozenset(("(", ",", "=", "<", ">", "+", "*", "/", "|", "IS", "LIKE", "BETWEEN", "AND", "OR"))


class Batch:
    """The text of a statement, with the values of all its rows. It changes the database for all of them, or for none."""

    def __init__(self, text: str, columns: list[Sequence[Any]], ffi: Any) -> None:
        self.text, self._ffi, self._width, self._rows = text, ffi, len(columns), len(columns[0])
        self._contents: list[Any] = []
        """Owns the bytes to which the values point."""
        rows = zip(*map(self._fields, columns), strict=True)
        self._values = ffi.new("dqlitepy_value[]", list(chain.from_iterable(rows)))

    def run(self, function: Any, handle: int, check: Callable[[int], None], rowid: Callable[[], int]) -> tuple[int, int]:
        """Returns the last rowid or 0, and the number of changed rows. The library's `function` reports only that number."""
        before, count = rowid(), self._ffi.new("int64_t *")
        check(function(handle, self.text.encode(), self._values, self._width, self._rows, count))
        return after if count[0] and (after := rowid()) != before else 0, count[0]

    def _fields(self, column: Sequence[Any]) -> Iterator[tuple[Any, ...]]:
        """Returns the fields of a dqlitepy_value for each value. Loops in C are several times as fast as setting each field."""
        types = list(map(_TYPES.__getitem__, map(type, column)))
        kinds = set(types)
        if kinds == {_INTEGER}:
            return zip(types, column, strict=True)
        integers = [it if isinstance(it, int) else 0 for it in column] if _INTEGER in kinds else repeat(0)
        contents = [it.encode() if type(it) is str else it if type(it) is bytes else b"" for it in column]
        self._contents.append(joined := self._ffi.from_buffer(b"".join(contents)))
        sizes = list(map(len, contents))
        addresses = accumulate(sizes, initial=int(self._ffi.cast("uintptr_t", joined)))
        return zip(types, integers, repeat(0.0), addresses, sizes, strict=False)


@lru_cache(200)
def takes_values(text: str) -> bool:
    """Returns true if `text` is one change without rows, in which a bound value means the same as a literal."""
    words = words_of(text)
    if words[:1] not in (["INSERT"], ["REPLACE"], ["UPDATE"], ["DELETE"]) or ";" in words[:-1] or "RETURNING" in words:
        return False
    if "?" not in words or not _DISTURBING.isdisjoint(word.strip('"`[]') for word in words):
        return False
    return all(words[at - 1] in _BEFORE_VALUE or _subtracts(words[at - 3 : at]) for at, word in enumerate(words) if word == "?")


def batch_of(sql: Sql, rows: Sequence[Any], ffi: Any) -> Batch | None:
    """Returns None unless each row fits the statement, and has only values whose literals are known."""
    if not set(map(type, rows)) <= {tuple, list} or set(map(len, rows)) != {len(sql.pieces) - 1}:
        return None
    parts, columns, size = [sql.pieces[0]], list[Sequence[Any]](), 0.0
    for column, after in zip(zip(*rows, strict=True), sql.pieces[1:], strict=True):
        kinds = set(map(type, column))
        if not kinds <= _PLAIN_TYPES or (size := size + _size(column, kinds)) > _MOST_BYTES:
            return None
        # SQLite does not round each literal as Python does, so it gets the literal's text. Neither form has an affinity.
        if float not in kinds:
            parts += ["?", " ", after]
            columns.append(column)
        elif kinds <= {float, _NONE}:
            parts += [" (+CAST(? AS REAL))", after]
            columns.append([None if value is None else repr(value) for value in column])
        else:
            parts += [" coalesce(CAST(? AS REAL), ?)", after]
            columns.append([repr(value) if type(value) is float else None for value in column])
            columns.append([None if type(value) is float else value for value in column])
    return Batch("".join(parts), columns, ffi)


def _size(column: Sequence[Any], kinds: set[type]) -> float:
    """Returns the bytes of the texts and blobs, or infinity if a value's literal is a special case."""

    def only(kind: type) -> Sequence[Any]:
        return () if kind not in kinds else column if len(kinds) == 1 else [it for it in column if type(it) is kind]

    integers, text = only(int), "".join(only(str))
    if (integers and not -(2**63) <= min(integers) <= max(integers) < 2**63) or "\0" in text:
        return math.inf
    try:
        return len(text.encode()) + sum(map(len, only(bytes))) if all(map(math.isfinite, only(float))) else math.inf
    except UnicodeEncodeError:
        return math.inf


def _subtracts(words: list[str]) -> bool:
    """Returns true for the words before the parameter in `stock = stock - ?`. Another minus may become a literal's sign."""
    return words[::2] == ["=", "-"] and (words[1][0] in '"`[' or (words[1].isidentifier() and words[1] not in ("NOT", "CASE")))
