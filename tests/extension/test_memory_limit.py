"""The earlier pages that a node keeps for the extension stay within its memory limit."""

import sqlite3
from contextlib import closing

import pytest

from .hosts import connect, marker, one


def test_a_memory_limit_shortens_the_record_of_earlier_pages(tmp_path, address):
    """A limit of 32 MiB leaves less than 8 MiB for them."""
    path = marker(tmp_path / "app.db", address=address, dir="data", storage="memory", memory_limit_mb=32)
    with closing(connect(path)) as writer, closing(connect(path)) as reader:
        writer.executescript("CREATE TABLE t(a); CREATE TABLE busy AS SELECT randomblob(1 << 20) AS a")
        for _ in range(7):
            writer.execute("INSERT INTO t VALUES (randomblob(1 << 20))")
        before = one(writer, "SELECT a FROM busy")
        reader.execute("BEGIN")
        assert one(reader, "SELECT count(*) FROM sqlite_schema") == 2
        # The reader needs each of these pages once, however often it changes.
        for _ in range(8):
            writer.execute("UPDATE busy SET a = randomblob(1 << 20)")
        assert one(reader, "SELECT a FROM busy") == before
        for rowid in range(1, 8):
            writer.execute("UPDATE t SET a = randomblob(1 << 20) WHERE rowid = ?", [rowid])
        with pytest.raises(sqlite3.OperationalError, match="disk I/O error"):
            one(reader, "SELECT sum(length(hex(a))) FROM t")
        cause = one(reader, "PRAGMA dqlitepy_error")
        assert "memory limit" in cause and "64 MiB" not in cause
        reader.rollback()
        assert one(reader, "SELECT sum(length(hex(a))) FROM t") == 14 << 20
