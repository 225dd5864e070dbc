"""Reads the host of an SQLAlchemy URL, and keeps tools from taking the URL's database for a local file."""

from __future__ import annotations

import inspect
import traceback
from typing import TYPE_CHECKING

from libdqlitepy import errors

if TYPE_CHECKING:
    from sqlalchemy.engine import URL

_DEFAULT_PORT = 9001


def host_address(url: URL) -> str:
    """Returns "host:port" as the library takes it. SQLAlchemy's parser has removed the brackets of an IPv6 address."""
    host = url.host or ""
    if ":" in host and not host.startswith("["):
        host = f"[{host}]"
    return f"{host}:{_DEFAULT_PORT if url.port is None else url.port}"


def refuse_drop_database(url: URL) -> None:
    """Raises if sqlalchemy-utils' drop_database is creating the engine, because it would next delete a local file.

    It does so for every dialect whose name is "sqlite", and has no hook. Alembic and programs depend on that name, so only the
    call stack can tell this caller from others.
    """
    for frame, _ in traceback.walk_stack(inspect.currentframe()):
        if frame.f_code.co_name == "drop_database" and frame.f_globals.get("__name__", "").startswith("sqlalchemy_utils."):
            raise errors.NotSupportedError(
                f"drop_database would delete the local file {url.database!r}, not the cluster's database; nothing was changed. "
                "Drop the tables instead, with MetaData.drop_all"
            )
