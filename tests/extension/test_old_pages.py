"""A read whose pages others overwrite sees its own state, also beyond the usual limit on old pages (docs/reference/limits.md)."""

import re
import sqlite3
import time
from contextlib import ExitStack, closing
from pathlib import Path

import libdqlitepy.sqlite3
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


def test_a_read_that_began_with_the_write_lock_survives_a_busy_row(tmp_path):
    """The readers find their first pages in the cache, so only their LOCK tells the node their version."""
    address, query = support.free_address(), "SELECT v FROM t UNION ALL SELECT n FROM counter"
    client = marker(tmp_path / "client.db", database="app.db", cluster=address)
    # This limit leaves less than 8 MiB for old pages.
    path = marker(tmp_path / "app.db", address=address, dir="data", storage="memory", memory_limit_mb=32)
    with Host(path) as member, ExitStack() as stack:
        member.sql("CREATE TABLE t AS SELECT 1 AS v UNION ALL VALUES (2), (3)")
        member.sql("CREATE TABLE counter AS SELECT 0 AS n")
        member.sql("CREATE TABLE busy AS SELECT 0 AS b")
        writer, reports = stack.enter_context(closing(connect(client))), {}
        # The thread's next write releases the first guessed lock. The second one yields to the member.
        for case in ("COMMIT", "ROLLBACK", "released guess", "revoked guess"):
            writer.execute("UPDATE busy SET b = b + 1")
            reader = stack.enter_context(closing(connect(client)))
            reader.execute(query).fetchall()
            if case == "released guess":
                reader.execute("BEGIN")
                reader.execute(query).fetchall()
                member.sql("UPDATE busy SET b = b + 1")
                with pytest.raises(sqlite3.OperationalError, match="locked"):
                    reader.execute("DELETE FROM t")
                reader.rollback()
            member.sql("UPDATE busy SET b = b + 1")
            reader.execute("BEGIN" if "guess" in case else "BEGIN IMMEDIATE")
            reports[case] = reader.execute(query)
            assert reports[case].fetchone() == (1,)
            if "guess" not in case:
                reader.execute(case)
        member.sql("UPDATE counter SET n = 1")
        member.send("for n in range(12): db.execute('UPDATE busy SET b = ?', [bytes([n]) * (1 << 20)])")
        member.receive()
        # This takes the counter's old page out of the cache.
        assert one(writer, "SELECT n FROM counter") == 1
        results = {}
        for case, report in reports.items():
            try:
                results[case] = report.fetchall()
            except sqlite3.OperationalError as error:
                results[case] = str(error)
        assert results == {case: [(2,), (3,), (0,)] for case in reports}


def resident_mib(host):
    return int(re.search(r"RssAnon:\s+(\d+)", Path(f"/proc/{host.process.pid}/status").read_text())[1]) >> 10


@pytest.mark.long
@pytest.mark.parametrize("storage", ["memory", "file"])
def test_a_report_of_a_minute_survives_a_busy_row_in_flat_memory(tmp_path, storage):
    address = support.free_address()
    with Host(marker(tmp_path / "app.db", address=address, dir="data", storage=storage)) as member:

        def commit(count):
            member.send(f"for _ in range({count}): db.execute('UPDATE counter SET n = n + 1')")
            member.receive()
            return resident_mib(member)

        member.sql(FILL.format(rows=3))
        member.sql("CREATE TABLE counter AS SELECT 0 AS n")
        with closing(libdqlitepy.sqlite3.connect("app.db", cluster=address)) as reader:
            # Only the last row needs the counter's page.
            report = reader.execute("SELECT length(v) FROM t UNION ALL SELECT n FROM counter")
            assert report.fetchone() == (1 << 20,)
            began, sizes = time.monotonic(), []
            while len(sizes) < 12 or time.monotonic() < began + 60:
                sizes.append(commit(5000))
            assert report.fetchall() == [(1 << 20,), (1 << 20,), (0,)]
            print(len(sizes) * 5000, "commits, MiB:", sizes)
            # The history and the log are full after 20,000 commits. Each further version would take 5 KiB.
            assert max(sizes[6:]) < max(sizes[:6]) + 16, sizes
