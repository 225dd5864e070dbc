"""The earlier pages that a node keeps for the extension stay within its memory limit."""

import sqlite3
from contextlib import closing

import pytest

from .hosts import connect, marker, one


def test_a_memory_limit_shortens_the_record_of_earlier_pages(tmp_path, address):
    """A limit of 32 MiB leaves less than 8 MiB for them."""
    path = marker(tmp_path / "app.db", address=address, dir="data", memory_limit_mb=32)
    with closing(connect(path)) as writer, closing(connect(path)) as reader:
        writer.executescript("CREATE TABLE t(a); INSERT INTO t VALUES (randomblob(1 << 20))")
        reader.execute("BEGIN")
        before = one(reader, "SELECT count(*) FROM sqlite_schema")
        for _ in range(12):
            writer.execute("UPDATE t SET a = randomblob(1 << 20)")
        with pytest.raises(sqlite3.OperationalError, match="disk I/O error"):
            one(reader, "SELECT length(hex(a)) FROM t")
        reader.rollback()
        assert (before, one(reader, "SELECT length(hex(a)) FROM t")) == (1, 2 << 20)
