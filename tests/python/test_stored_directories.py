"""Data directories of 0.3.0, which has storage format 2, open completely and in both modes.

The archive has a directory for each mode. In each, a node with the id 1 and a snapshot after every 8 entries has run `fill`, and
was killed. So a part of the data is in snapshots or the page file, and the rest is only in the log.
"""

import tarfile
from contextlib import closing
from pathlib import Path

import libdqlitepy
import pytest
from support import start_node

STORED = Path(__file__).with_name("data") / "directories-0.3.0.tar.xz"
ROWS, CHANGED = 600, 27


def connect(node, database):
    return closing(libdqlitepy.connect(node=node, database=database, autocommit=True))


def fill(node):
    with connect(node, "small.db") as small, connect(node, "large.db") as large:
        small.executescript("CREATE TABLE t(a UNIQUE); INSERT INTO t VALUES ('text'), (x'00ff'), (1.5); PRAGMA user_version = 7")
        large.execute("CREATE TABLE t(id INTEGER PRIMARY KEY, is_changed, filling)")
        # Each row fills a page, so that the tree of pages has more than one level.
        large.execute(
            f"WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT {ROWS}) "
            "INSERT INTO t SELECT i, 0, printf('%d%.3900c', i, 'x') FROM n"
        )
        for number in range(1, CHANGED + 1):
            large.execute("UPDATE t SET is_changed = 1 WHERE id = ?", [number * 20])


def check(node):
    with connect(node, "small.db") as small, connect(node, "large.db") as large:
        assert small.execute("SELECT a FROM t ORDER BY rowid").fetchall() == [("text",), (b"\x00\xff",), (1.5,)]
        assert small.execute("PRAGMA user_version").fetchall() == [(7,)]
        expected = [(n, int(n % 20 == 0 and n <= CHANGED * 20), f"{n}{'x' * 3900}") for n in range(1, ROWS + 1)]
        assert large.execute("SELECT * FROM t").fetchall() == expected
        for connection in small, large:
            assert connection.execute("PRAGMA integrity_check").fetchall() == [("ok",)]


@pytest.mark.parametrize("opened_as", [None, "memory", "file"])
@pytest.mark.parametrize("mode", ["memory", "file"])
def test_a_directory_has_all_its_data_and_takes_more(tmp_path, address, mode, opened_as):
    with tarfile.open(STORED) as archive:
        archive.extractall(tmp_path)
    assert (tmp_path / mode / "pages").exists() == (mode == "file")
    for starts in (1, 2):
        with closing(start_node(address, tmp_path / mode, node_id=1, storage=opened_as, auto_recovery=False)) as node:
            check(node)
            with connect(node, "small.db") as small:
                small.executescript("CREATE TABLE IF NOT EXISTS starts(a); INSERT INTO starts VALUES (1)")
                assert small.execute("SELECT count(*) FROM starts").fetchall() == [(starts,)]
