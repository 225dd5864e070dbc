"""Makes a new cluster pass for a restored one, so that the open connections of a former cluster follow it."""

from __future__ import annotations

import contextlib
from pathlib import Path

import libdqlitepy


def cluster_id(directory: Path) -> str:
    return (directory / "cluster-id").read_text().split()[0]


def record_ancestor(addresses: str, ancestor: str) -> None:
    """Writes the record of program/backup/src/restore/ancestors.rs, and restores nothing."""
    with contextlib.closing(libdqlitepy.connect(addresses=addresses, database="dqlitepy-instance", autocommit=True)) as leases:
        # A session creates no table in a reserved database that is still unused.
        leases.execute("PRAGMA user_version = 1")
        leases.execute("CREATE TABLE IF NOT EXISTS ancestors(id TEXT NOT NULL)")
        leases.execute("INSERT INTO ancestors VALUES (?)", (ancestor,))
