"""Tells the extension's settings in OPTIONS from those of Django and of the sqlite3 module."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

_SQLITE_OPTIONS = {
    "autocommit",
    "cached_statements",
    "check_same_thread",
    "detect_types",
    "factory",
    "init_command",
    "isolation_level",
    "timeout",
    "transaction_mode",
    "uri",
}


def sqlite_options(settings: Mapping[str, Any]) -> dict[str, Any]:
    return {key: value for key, value in settings["OPTIONS"].items() if key in _SQLITE_OPTIONS}


def extension_options(settings: Mapping[str, Any]) -> dict[str, str]:
    """Returns all other options as text. The extension refuses unknown keys and empty values."""
    return {key: _text(value) for key, value in settings["OPTIONS"].items() if key not in _SQLITE_OPTIONS}


def _text(value: object) -> str:
    if isinstance(value, list | tuple):
        return ",".join(map(str, value))
    return "" if value is None else str(value)
