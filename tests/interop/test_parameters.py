"""More than 255 parameters need an encoding that dqlite 1.11 neither knows nor refuses."""

from contextlib import closing

import libdqlitepy
import pytest

from .mixed import start


@pytest.mark.xfail(strict=False, raises=AssertionError, reason="only with dqlite 1.11 (docs/reference/known-faults.md)")
def test_many_parameters_are_bound_or_refused(place):
    (theirs,) = start(place, "theirs", voters=1)
    values = list(range(256))
    with closing(libdqlitepy.connect(addresses=theirs.address, database="many.db", autocommit=True)) as db:
        db.execute("CREATE TABLE t(a)")
        try:
            db.execute("INSERT INTO t VALUES " + ", ".join(["(?)"] * len(values)), values)
        except libdqlitepy.Error as error:
            assert "255 parameters" in str(error)
            values = []
        assert [a for (a,) in db.execute("SELECT a FROM t")] == values
