"""The manual's steps remove deleted rows from a cluster and its backups."""

import os
from pathlib import Path

import pytest
from stores import ok, sql
from support.program import servers

pytestmark = pytest.mark.usefixtures("isolated")
# A packed log would hide the rows from this test's search.
READABLE = ("--storage=file", "--packed-log=no")


def holds(folder, text):
    return any(text.encode() in path.read_bytes() for path in Path(folder).rglob("*") if path.is_file())


def test_a_cluster_from_a_new_backup_has_no_trace_of_deleted_rows(tmp_path):
    erased, kept = os.urandom(16).hex(), os.urandom(16).hex()
    with servers(tmp_path / "old", 1, *READABLE) as old:
        sql(old, f"CREATE TABLE t(a UNIQUE); INSERT INTO t VALUES ('{kept}'), ('{erased * 1000}')")
        sql(old, "CREATE VIRTUAL TABLE f USING fts5(a); INSERT INTO f SELECT * FROM t; ANALYZE")
        sql(old, f"DELETE FROM t WHERE a != '{kept}'; DELETE FROM f WHERE a != '{kept}'")
        sql(old, "INSERT INTO f(f) VALUES ('rebuild'); ANALYZE; VACUUM")
        ok("backup", old.list, "store")
        assert holds(old[1].dir, erased)
    with servers(tmp_path / "new", 1, *READABLE, "--restore-from", str(Path("store").absolute())) as new:
        new[1].wait_for_log(" serves ")
        assert sql(new, "SELECT a FROM t") == kept
        assert holds(new[1].dir, kept) and not holds(new[1].dir, erased)
    Path("copy").mkdir()
    ok("restore", "store", "--output", "copy/app.db")
    assert holds("copy", kept) and not holds("copy", erased)
