"""Describes the sessions of a cluster, as Client.sessions returns them. docs/operating/sessions.md explains the fields."""

from __future__ import annotations

import json
from typing import NamedTuple


class SessionInfo(NamedTuple):
    """A client's connection to a member."""

    id: int
    member: str
    peer: str
    pid: int | None
    program: str | None
    extension: bool
    database: str | None
    state: str
    connected_ms: int
    state_ms: int
    transaction_ms: int | None
    write_lock_ms: int | None
    waits_for: int | None
    statement: str | None


class SessionList(NamedTuple):
    """The sessions of all members that could list theirs."""

    sessions: list[SessionInfo]
    missing: dict[str, str]
    """The address of each other member, with the reason: it does not answer, or it runs go-dqlite."""


def parse_sessions(text: str) -> SessionList:
    """Reads the JSON of dqlitepy_client_sessions. A newer library may report more fields."""
    report = json.loads(text)
    sessions = [SessionInfo(*(session[name] for name in SessionInfo._fields)) for session in report["sessions"]]
    return SessionList(sessions, {member["address"]: member["error"] for member in report["members"] if member["error"]})
