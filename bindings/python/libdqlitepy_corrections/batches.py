"""Sends the rows of `executemany` with bound values, wherever that stores the same as dqlitepy's literals do row by row."""

from __future__ import annotations

import math
from collections.abc import Callable, Sequence
from functools import lru_cache
from typing import Any

from libdqlitepy_corrections.sql import Sql, words_of

DECLARATIONS = """
typedef struct { int type; int64_t integer; double real; const char *data; uint64_t size; } dqlitepy_value;
int dqlitepy_node_exec_batch(dqlitepy_handle, const char *, const dqlitepy_value *, uint64_t, uint64_t, int64_t *);
int dqlitepy_session_prepare(dqlitepy_handle, const char *, int64_t, dqlitepy_handle *, uint64_t *);
int dqlitepy_statement_bind_values(dqlitepy_handle, const dqlitepy_value *, uint64_t);
int dqlitepy_statement_add_batch(dqlitepy_handle);
int dqlitepy_statement_exec_batch(dqlitepy_handle, int64_t *);
int dqlitepy_statement_finalize(dqlitepy_handle);
"""
FEWEST_ROWS = 8
"""Fewer rows are faster one by one."""
MOST_ROWS = 5000
"""Of one batch. This bounds the memory, the time under the write lock, and the work that an error repeats."""
_MOST_BYTES = 32 << 20

# From dqlitepy.h.
_INTEGER, _TEXT, _BLOB, _NULL = 1, 3, 4, 5
_NONE = type(None)
_PLAIN_TYPES = frozenset((int, bool, float, str, bytes, _NONE))
# After ORDER BY and GROUP BY a literal names a column. The functions would see a failed batch.
_DISTURBING = frozenset(("BY", "LAST_INSERT_ROWID", "CHANGES", "TOTAL_CHANGES"))
# A parameter after these words is an operand, or else a syntax error.
_BEFORE_VALUE = frozenset(("(", ",", "=", "<", ">", "+", "*", "/", "|", "IS", "LIKE", "BETWEEN", "AND", "OR"))


class Batch:
    """The text of a statement, with the values of all its rows. It changes the database for all of them, or for none."""

    def __init__(self, text: str, columns: list[Sequence[Any]], ffi: Any) -> None:
        self.text, self._ffi, self._width, self._rows = text, ffi, len(columns), len(columns[0])
        self._values = ffi.new("dqlitepy_value[]", self._width * self._rows)
        self._contents: list[Any] = []
        """Owns the bytes to which the values point."""
        places = list(self._values)
        for at, column in enumerate(columns):
            self._fill(places[at :: self._width], column)

    def run(self, send: Callable[[], int], rowid: Callable[[], int]) -> tuple[int, int]:
        """Returns the last rowid or 0, and the number of changed rows. The library reports only that number."""
        before, count = rowid(), send()
        return after if count and (after := rowid()) != before else 0, count

    def send_to_session(self, lib: Any, session: int, check: Callable[[int], None]) -> int:
        ffi, values, width = self._ffi, self._values, self._width
        handle, count = ffi.new("dqlitepy_handle *"), ffi.new("int64_t *")
        try:
            check(lib.dqlitepy_session_prepare(session, self.text.encode(), -1, handle, ffi.NULL))
            statement, bind, add = handle[0], lib.dqlitepy_statement_bind_values, lib.dqlitepy_statement_add_batch
            for start in range(0, len(values), width):
                if code := bind(statement, values + start, width) or add(statement):
                    check(code)
            check(lib.dqlitepy_statement_exec_batch(statement, count))
        finally:
            if handle[0]:
                lib.dqlitepy_statement_finalize(handle[0])
        return int(count[0])

    def send_to_node(self, lib: Any, node: int, check: Callable[[int], None]) -> int:
        count = self._ffi.new("int64_t *")
        check(lib.dqlitepy_node_exec_batch(node, self.text.encode(), self._values, self._width, self._rows, count))
        return int(count[0])

    def _fill(self, places: list[Any], column: Sequence[Any]) -> None:
        from_buffer, keep = self._ffi.from_buffer, self._contents.append
        for place, value in zip(places, column, strict=True):
            kind = type(value)
            if kind is str or kind is bytes:
                keep(data := value.encode() if kind is str else value)
                place.type, place.data, place.size = _TEXT if kind is str else _BLOB, from_buffer(data), len(data)
            elif value is None:
                place.type = _NULL
            else:
                place.type, place.integer = _INTEGER, value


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
