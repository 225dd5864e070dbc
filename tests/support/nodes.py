"""Starts nodes in this process. The drivers are imported late, because some tests care when the library is loaded."""

from __future__ import annotations

import ctypes
from pathlib import Path
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    import libdqlitepy


def start_node(
    address: str, directory: Path | str, node_id: int = 7, snapshots: tuple[int, int] | None = None, **options: Any
) -> libdqlitepy.Node:
    """Returns a running node of the package libdqlitepy, which the caller closes.

    `snapshots` is the number of entries after which it takes a snapshot, and the number that it keeps afterwards.
    """
    from libdqlitepy import Node
    from libdqlitepy._library import check, lib

    node = Node(address, directory, node_id=node_id, **{"start_timeout_ms": 180_000, **options})
    try:
        if snapshots:
            check(lib.dqlitepy_node_set_snapshot_params(ctypes.c_ulonglong(node.handle), *snapshots, 0))
        node.start()
    except BaseException:
        node.close()
        raise
    return node


def running_node(address: str, directory: Path | str, **options: Any) -> Any:
    """Returns a running node of the package dqlitepy with test.db open, which the caller passes to `end`."""
    from dqlitepy import Node

    node = Node(address, directory, **options)
    node.start()
    node.open_db("test.db")
    return node


def end(node: Any) -> None:
    """Stops and destroys a node of dqlitepy, whose own close only forgets it."""
    from dqlitepy._ffi import get_library

    if node._handle:
        get_library().dqlitepy_node_destroy(node._handle)
        node._handle = 0
    node._started = False


def last_error() -> str | None:
    """Returns the message of this thread's last failed call."""
    from libdqlitepy._library import lib, taken

    message: str | None = taken(lib.dqlitepy_last_error())
    return message
