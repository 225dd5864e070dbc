"""A read whose pages others overwrite sees its own state, or fails once the node has dropped them (docs/reference/limits.md)."""

import sqlite3
from contextlib import closing

import pytest
import support

from .hosts import Host, connect, marker, one

# Each row takes 1 MiB, and a node in memory mode keeps 64 MiB of old pages.
FILL = """CREATE TABLE t AS WITH RECURSIVE n(i) AS (VALUES (1) UNION ALL SELECT i + 1 FROM n WHERE i < {rows})
          SELECT printf('%.1048576c', 'a') AS v FROM n"""
COUNT = "SELECT count(*) FROM t WHERE v = printf('%.1048576c', ?)"


@pytest.mark.parametrize(("rows", "is_kept"), [(56, True), (72, False)])
def test_a_read_across_a_vacuum_sees_its_own_state_or_fails(tmp_path, rows, is_kept):
    address = support.free_address()
    with Host(marker(tmp_path / "app.db", address=address, dir="data", storage="memory")) as member:
        member.sql(FILL.format(rows=rows))
        with closing(connect(marker(tmp_path / "client.db", database="app.db", cluster=address))) as reader:
            reader.execute("BEGIN")
            assert one(reader, "SELECT count(*) FROM t") == rows
            # Without its first row, the VACUUM moves every page of the table.
            member.sql("DELETE FROM t WHERE rowid = 1")
            member.sql("VACUUM")
            if is_kept:
                assert one(reader, COUNT, "a") == rows
            else:
                with pytest.raises(sqlite3.OperationalError, match="disk I/O error"):
                    one(reader, COUNT, "a")
            reader.rollback()
            assert one(reader, COUNT, "a") == rows - 1
