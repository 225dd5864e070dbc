"""A restore that fails after its first commits gives their memory back, and leaves the database as it was."""

import sqlite3
from contextlib import closing

import libdqlitepy
import pytest
from support import free_address, start_node, wait_until

MIB = 1 << 20
# The databases may grow to half of this: enough for a file of 70 MiB, which is restored in parts of 32 MiB, and little more.
LIMIT = 150 * MIB


def file_of(path, megabytes):
    with closing(sqlite3.connect(path, isolation_level=None)) as connection:
        connection.executescript("PRAGMA journal_mode = OFF; PRAGMA synchronous = OFF; CREATE TABLE big(a)")
        connection.executemany("INSERT INTO big VALUES (zeroblob(?))", [(MIB,)] * megabytes)
    return path


def assert_has_room(node):
    """Writes more than the node could hold beside one part."""
    with closing(libdqlitepy.connect(node, "other.db", autocommit=True)) as other:
        other.execute("CREATE TABLE t(a)")

        def grows():
            try:
                other.execute("INSERT INTO t VALUES (zeroblob(?))", (MIB,))
            except libdqlitepy.OperationalError as error:
                assert "memory limit" in str(error)
                return False
            return True

        for _ in range(50):
            wait_until(grows, 5, "room for another database")


def pages_of(node, database):
    with closing(libdqlitepy.connect(node, database, autocommit=True)) as observer:
        return observer.execute("PRAGMA page_count").fetchone()[0]


def take_room(node, megabytes):
    """A restore that cannot fit is refused at its start, so only another writer can make it meet the limit later."""
    with closing(libdqlitepy.connect(node, "rival.db", autocommit=True)) as rival:
        rival.execute("CREATE TABLE t(a)")
        for _ in range(megabytes):
            rival.execute("INSERT INTO t VALUES (zeroblob(?))", (MIB,))


@pytest.mark.parametrize("ending", ["limit", "callback", "interrupt"])
def test_a_failed_restore_frees_its_pages(tmp_path, ending):
    source = file_of(tmp_path / "big.db", 70)
    with (
        closing(start_node(free_address(), tmp_path / "node", memory_limit=LIMIT)) as node,
        closing(libdqlitepy.connect(node, "app.db", autocommit=True)) as app,
    ):
        app.execute("PRAGMA user_version = -7")
        disturbed = []

        def progress(done, total):
            if disturbed or pages_of(node, "app.db") == 1:
                return
            disturbed.append(done)
            if ending == "limit":
                take_room(node, 15)
            elif ending == "callback":
                raise KeyError
            else:
                app.interrupt()

        with pytest.raises((libdqlitepy.Error, KeyError), match="memory limit" if ending == "limit" else None):
            app.restore(source, progress=progress)
        assert disturbed, "the restore failed before its first commit"
        assert pages_of(node, "app.db") == 1
        assert app.execute("PRAGMA user_version").fetchall() == [(-7,)]
        assert_has_room(node)
        app.restore(file_of(tmp_path / "small.db", 1))
        assert app.execute("SELECT count(*) FROM big").fetchall() == [(1,)]


@pytest.mark.long
def test_a_database_that_was_emptied_for_a_large_file_gets_its_content_back(tmp_path):
    source = file_of(tmp_path / "big.db", 490)
    with (
        # This limit leaves the databases 520 MiB.
        closing(start_node(free_address(), tmp_path / "node", memory_limit=640 * MIB)) as node,
        closing(libdqlitepy.connect(node, "app.db", autocommit=True)) as app,
    ):
        app.execute("CREATE TABLE t(a)")
        app.execute("INSERT INTO t VALUES ('kept')")
        disturbed = []

        def progress(done, total):
            if not disturbed and pages_of(node, "app.db") > 2:
                disturbed.append(done)
                take_room(node, 60)

        with pytest.raises(libdqlitepy.Error, match="was put back"):
            app.restore(source, progress, replace=True, safety_copy=tmp_path / "former.db", empty_first=True)
        assert app.execute("SELECT a FROM t").fetchall() == [("kept",)]
        assert_has_room(node)
