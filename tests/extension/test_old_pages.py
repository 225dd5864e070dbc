"""A read whose pages others overwrite sees its own state, also beyond the usual limit on old pages (docs/reference/limits.md)."""

from contextlib import closing

import pytest
import support

from .hosts import Host, connect, marker, one

# Each row takes 1 MiB. Without readers, a node keeps 64 MiB of old pages in memory, and in file mode 256 MiB on disk.
FILL = """CREATE TABLE t AS WITH RECURSIVE n(i) AS (VALUES (1) UNION ALL SELECT i + 1 FROM n WHERE i < {rows})
          SELECT printf('%.1048576c', 'a') AS v FROM n"""
COUNT = "SELECT count(*) FROM t WHERE v = printf('%.1048576c', ?)"


@pytest.mark.parametrize(("storage", "rows"), [("memory", 72), ("file", 72), pytest.param("file", 340, marks=pytest.mark.long)])
def test_a_read_across_a_vacuum_sees_its_own_state(tmp_path, storage, rows):
    address = support.free_address()
    with Host(marker(tmp_path / "app.db", address=address, dir="data", storage=storage)) as member:
        member.sql(FILL.format(rows=rows))
        with closing(connect(marker(tmp_path / "client.db", database="app.db", cluster=address))) as reader:
            # With this gap, the VACUUM moves every page of the table.
            member.sql("DELETE FROM t WHERE rowid = 1")
            reader.execute("BEGIN")
            assert one(reader, "SELECT count(*) FROM t") == rows - 1
            member.sql("VACUUM")
            member.sql("DELETE FROM t WHERE rowid = (SELECT max(rowid) FROM t)")
            assert one(reader, COUNT, "a") == rows - 1
            reader.rollback()
            assert one(reader, COUNT, "a") == rows - 2
