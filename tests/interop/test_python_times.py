"""A leader of go-dqlite sends no declared types, so the Python driver converts times by the types of the values."""

import datetime
from contextlib import closing

import libdqlitepy as db
import pytest
from libdqlitepy import _columns

from .mixed import start


def test_times_need_no_declared_types_but_converters_do(place, monkeypatch):
    (theirs,) = start(place, "theirs", voters=1)
    with closing(db.connect(addresses=theirs.address, detect_types=db.PARSE_DECLTYPES)) as connection:
        connection.executescript("CREATE TABLE t (at DATE, note TEXT); INSERT INTO t VALUES ('2024-02-29', '2024-02-29')")
        for _ in range(2):
            assert connection.execute("SELECT * FROM t").fetchall() == [(datetime.date(2024, 2, 29), "2024-02-29")]
        monkeypatch.setitem(_columns.converters, "TEXT", bytes)
        with pytest.raises(db.ProgrammingError, match="no column descriptions"):
            connection.execute("SELECT * FROM t")
