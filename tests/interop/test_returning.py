"""dqlite 1.18 fails a write with RETURNING after it has changed the rows."""

from contextlib import closing, suppress

import libdqlitepy
import pytest
from run.orm_requests import create
from sqlalchemy import NullPool, create_engine
from sqlalchemy.exc import DatabaseError
from support import godqlite
from support.tools import need

from .mixed import start
from .newer_godqlite import NewerGoDqlite

WRITE = "INSERT INTO t VALUES (1) RETURNING a"
CALLS = [lambda db: db.execute(WRITE), lambda db: db.executescript(WRITE), lambda db: db.executemany(WRITE, [(), ()])]


@pytest.fixture(scope="module")
def go():
    need("registries")
    try:
        return NewerGoDqlite()
    except godqlite.Missing as reason:
        pytest.skip(str(reason))


@pytest.mark.parametrize("replay", [False, True])
def test_no_commit_stores_the_failed_write(place, replay):
    (theirs,) = start(place, "theirs", voters=1)
    with closing(libdqlitepy.connect(addresses=theirs.address, database="a.db", autocommit=True, replay=replay)) as db:
        db.execute("CREATE TABLE t(a)")
        for begin in ("BEGIN", "SELECT 1"):
            for call in CALLS:
                db.execute(begin).close()
                with pytest.raises(libdqlitepy.Error) as caught:
                    call(db)
                with suppress(libdqlitepy.TransactionLostError):
                    db.commit()
                db.rollback()
                assert db.execute("SELECT a FROM t").fetchall() == []
                caught.match("Leave RETURNING out")
        assert db.execute("INSERT INTO t VALUES (1)").rowcount == 1


@pytest.mark.xfail(strict=True, raises=DatabaseError, reason="docs/reference/dangers.md")
def test_the_orm_inserts_with_its_defaults(place):
    (theirs,) = start(place, "theirs", voters=1)
    create(create_engine(f"libdqlitepy://{theirs.address}/shop.db", poolclass=NullPool))
