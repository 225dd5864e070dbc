"""The extension in a process whose node was started by `open`."""

import resource
from contextlib import closing

import libdqlitepy

from .hosts import connect, marker, one

ROWS = 4000
FILL = f"""CREATE TABLE t(id INTEGER PRIMARY KEY, filling);
           WITH RECURSIVE n(i) AS (VALUES (1) UNION ALL SELECT i + 1 FROM n LIMIT {ROWS})
           INSERT INTO t SELECT i, zeroblob(3000) FROM n"""


def sleeps_of_all_threads():
    return resource.getrusage(resource.RUSAGE_SELF).ru_nvcsw


def test_pages_need_no_socket_and_the_extension_outlasts_the_handle(tmp_path, address):
    with closing(libdqlitepy.open("app.db", address=address, dir=tmp_path / "data")) as session:
        session.executescript(FILL)
        db = connect(marker(tmp_path / "marker.db", database="app.db", address=address, dir="data"))
        before = sleeps_of_all_threads()
        # Descending keys start no read-ahead, so each row takes a request.
        assert one(db, "SELECT sum(length) FROM (SELECT length(filling) length FROM t ORDER BY id DESC LIMIT -1)") == 3000 * ROWS
        assert sleeps_of_all_threads() - before < ROWS / 4
        db.executescript("BEGIN IMMEDIATE; DELETE FROM t WHERE id > 1")
    with closing(db):
        db.commit()
        assert one(db, "SELECT count(*) FROM t") == 1
