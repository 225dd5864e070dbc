"""Takes a query's whole result from the library in one call. Its values are those of dqlitepy's JSON."""

from __future__ import annotations

import pickle
from typing import Any

DECLARATIONS = """
int dqlitepy_node_query_pickle(dqlitepy_handle, const char *, char **, uint64_t *);
int dqlitepy_session_query_pickle(dqlitepy_handle, const char *, char **, uint64_t *);
"""


class Reader:
    """Owns the places for the library's answer, so one thread at a time may use it."""

    __slots__ = ("_buffer", "_data", "_free", "_size")

    def __init__(self, ffi: Any, lib: Any) -> None:
        self._data, self._size = ffi.new("char **"), ffi.new("uint64_t *")
        self._buffer, self._free = ffi.buffer, lib.dqlitepy_free

    def read(self, function: Any, handle: int, sql: str) -> tuple[int, Any]:
        """Returns the library's code, and the result if that code is 0."""
        if code := function(handle, sql.encode(), self._data, self._size):
            return code, None
        data = self._data[0]
        try:
            return 0, pickle.loads(self._buffer(data, self._size[0]))
        finally:
            self._free(data)


def query_of_node(node: Any, sql: str) -> list[dict[str, Any]]:
    """Replaces dqlitepy's Node.query."""
    state, lib = node._corrections, node._lib
    with node._lock:
        code, rows = Reader(state.ffi, lib).read(lib.dqlitepy_node_query_pickle, node._handle, sql)
        state.check(node, code, "dqlitepy_node_query")
    return rows  # type: ignore[no-any-return]
