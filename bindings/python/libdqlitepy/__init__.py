"""Replicated SQLite: a node in your process, and a DB-API 2.0 driver for its cluster.

    import libdqlitepy

    connection = libdqlitepy.open("app.db", dir="/var/lib/app", address="127.0.0.1:9001")

libdqlitepy.aio is the same for asyncio, libdqlitepy.sqlalchemy the dialect for SQLAlchemy.
libdqlitepy.sqlite3 is the standard module sqlite3 on the same databases.
"""

from libdqlitepy._binding.extension import register_vfs
from libdqlitepy._driver.host import Host
from libdqlitepy._driver.target import shutdown
from libdqlitepy._library import lib as _lib
from libdqlitepy.dbapi import *  # noqa: F403 (the names of PEP 249)
from libdqlitepy.dbapi import __all__ as _dbapi_names
from libdqlitepy.dbapi import open as open  # noqa: A004 (not in __all__, so that "import *" keeps the built-in one)
from libdqlitepy.errors import (
    ClientClosedError,
    ClientConnectionError,
    ClientError,
    DqliteError,
    NodeAlreadyRunningError,
    NodeError,
    NodeNotRunningError,
    NodeStartError,
    NodeStopError,
)
from libdqlitepy.monitoring import log_to, metrics
from libdqlitepy.node import (
    BOOTSTRAP_AUTO,
    BOOTSTRAP_FORCE,
    BOOTSTRAP_NEVER,
    BOOTSTRAP_UNANIMOUS,
    SPARE,
    STANDBY,
    VOTER,
    Client,
    Node,
    NodeInfo,
    Tls,
    set_tls,
)
from libdqlitepy.sessions import SessionInfo, SessionList

__version__: str = _lib.dqlitepy_version_string().decode()


def get_version() -> tuple[int, str]:
    """The version of the library as a number and as text."""
    return _lib.dqlitepy_version_number(), __version__


def code_name(code: int) -> str | None:
    """The name of an error's `code`, such as "DQLITEPY_TIMEOUT"; None if there is no such code."""
    name: bytes | None = _lib.dqlitepy_code_name(code)
    return name.decode() if name else None


def engine_version() -> str:
    """The versions of dqlite and SQLite inside."""
    engine: str = _lib.dqlitepy_engine_version().decode()
    return engine


__all__ = [  # noqa: PLE0604
    *_dbapi_names,
    "BOOTSTRAP_AUTO",
    "BOOTSTRAP_FORCE",
    "BOOTSTRAP_NEVER",
    "BOOTSTRAP_UNANIMOUS",
    "SPARE",
    "STANDBY",
    "VOTER",
    "Client",
    "ClientClosedError",
    "ClientConnectionError",
    "ClientError",
    "DqliteError",
    "Host",
    "Node",
    "NodeAlreadyRunningError",
    "NodeError",
    "NodeInfo",
    "NodeNotRunningError",
    "NodeStartError",
    "NodeStopError",
    "SessionInfo",
    "SessionList",
    "Tls",
    "__version__",
    "code_name",
    "engine_version",
    "get_version",
    "log_to",
    "metrics",
    "register_vfs",
    "set_tls",
    "shutdown",
]
