"""A restore that fails after its first commits gives their memory back, and leaves the database as it was."""

import sqlite3
from contextlib import closing

import libdqlitepy
import pytest
from support import free_address, program, start_node, wait_until

MIB = 1 << 20
# The databases may grow to half of this: enough for one part of a restore, 32 MiB, but not for two.
LIMIT = 100 * MIB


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

        for _ in range(25):
            wait_until(grows, 5, "room for another database")


@pytest.mark.parametrize("ending", ["limit", "callback", "interrupt"])
def test_a_failed_restore_frees_its_pages(tmp_path, ending):
    source = file_of(tmp_path / "big.db", 70)
    with (
        closing(start_node(free_address(), tmp_path / "node", memory_limit=LIMIT)) as node,
        closing(libdqlitepy.connect(node, "app.db", autocommit=True)) as app,
    ):
        app.execute("PRAGMA user_version = -7")

        def progress(done, total):
            if ending != "limit" and app_pages() > 1:
                if ending == "callback":
                    raise KeyError
                app.interrupt()

        def app_pages():
            with closing(libdqlitepy.connect(node, "app.db", autocommit=True)) as observer:
                return observer.execute("PRAGMA page_count").fetchone()[0]

        with pytest.raises((libdqlitepy.Error, KeyError)):
            app.restore(source, progress=progress)
        assert app_pages() == 1
        assert app.execute("PRAGMA user_version").fetchall() == [(-7,)]
        assert_has_room(node)
        app.restore(file_of(tmp_path / "small.db", 1))
        assert app.execute("SELECT count(*) FROM big").fetchall() == [(1,)]


@pytest.mark.long
def test_a_database_that_was_emptied_for_a_large_file_gets_its_content_back(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    source, address = file_of(tmp_path / "big.db", 490), free_address()
    with closing(start_node(address, tmp_path / "node", memory_limit=LIMIT)) as node:
        assert program.run("--create", address, "app.db", "CREATE TABLE t(a); INSERT INTO t VALUES ('kept')").returncode == 0
        done = program.run(address, "app.db", f".restore --replace {source}")
        assert done.returncode == 1 and "was put back" in done.stderr, done.stderr
        assert program.run(address, "app.db", "SELECT a FROM t").stdout == "kept\n"
        assert_has_room(node)
