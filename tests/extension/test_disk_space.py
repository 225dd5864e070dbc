"""The earlier versions that a node keeps for the extension do not hold the space of deleted data."""

from contextlib import closing

import pytest
from support import wait_until
from support.storage import stored

from .hosts import connect, marker


@pytest.mark.long
def test_vacuum_shrinks_the_page_file(tmp_path):
    with stored(tmp_path, ["file"]) as one:

        def megabytes():
            return (one[1].dir / "pages").stat().st_blocks * 512 / 1e6

        with closing(connect(marker(tmp_path / "app.db", database="app.db", cluster=one.list))) as db:
            db.execute("CREATE TABLE t(a)")
            for _ in range(120):
                db.execute("INSERT INTO t VALUES (randomblob(1000000))")
            wait_until(lambda: megabytes() > 80, 30)
            db.executescript("PRAGMA secure_delete = OFF; DROP TABLE t; VACUUM; CREATE TABLE later(a)")
        wait_until(lambda: megabytes() < 5, 60, megabytes)


@pytest.mark.long
def test_a_paused_read_outlasts_a_vacuum(tmp_path):
    with stored(tmp_path, ["file"]) as one:

        def opened(name, **settings):
            return closing(connect(marker(tmp_path / f"{name}{len(settings)}", database=name, cluster=one.list, **settings)))

        def megabytes():
            return (one[1].dir / "pages").stat().st_blocks * 512 / 1e6

        # Other settings give the reader its own cache.
        with opened("read") as writer, opened("read", timeout_ms=20_000) as reader, opened("unread") as other:
            for db, rows in ((writer, 20), (other, 120)):
                db.executescript("CREATE TABLE t(a);" + "INSERT INTO t VALUES (randomblob(1000000));" * rows)
            wait_until(lambda: megabytes() > 100, 30)
            reader.executescript("BEGIN; SELECT * FROM sqlite_master")
            for db in (writer, other):
                db.executescript("PRAGMA secure_delete = OFF; DROP TABLE t; VACUUM")
            wait_until(lambda: megabytes() < 40, 60, megabytes)
            assert reader.execute("SELECT sum(length(hex(a))) FROM t").fetchall() == [(40_000_000,)]
