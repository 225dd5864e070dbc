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
