"""Lets the connections of open() continue in a forked child.

The child cannot read its parent's sessions, so the parent saves their states just before the fork.
"""

from __future__ import annotations

import os
import threading
import time
import weakref
from contextlib import suppress
from typing import Protocol, TypeVar

from libdqlitepy import errors

_LONGEST_WAIT_S = 1  # of a fork, for the statements of other threads


class _Connection(Protocol):
    def _state_for_child(self, patience: float) -> str | None: ...

    def _leave_parent(self, saved: str) -> None: ...


C = TypeVar("C", bound=_Connection)

_connections: set[weakref.ref[_Connection]] = set()
_forking = threading.local()


def follow_forks(connection: C) -> C:
    _connections.add(weakref.ref(connection, _connections.discard))
    return connection


def _save_states() -> None:
    _forking.states, deadline = [], time.monotonic() + _LONGEST_WAIT_S
    for reference in _connections.copy():
        if connection := reference():
            with suppress(errors.Error):  # it is closed, or still receives rows
                if (saved := connection._state_for_child(max(deadline - time.monotonic(), 0))) is not None:
                    _forking.states.append((connection, saved))


def _take_states() -> list[tuple[_Connection, str]]:
    return list(vars(_forking).pop("states", ()))


def _leave_parent() -> None:
    for connection, saved in _take_states():
        connection._leave_parent(saved)


# Strong references would keep this module alive at exit, with the effect that closer.py describes.
os.register_at_fork(
    before=weakref.proxy(_save_states), after_in_parent=weakref.proxy(_take_states), after_in_child=weakref.proxy(_leave_parent)
)
