"""A leader of go-dqlite can neither grant a lease nor fence a commit, so both are refused."""

from contextlib import closing
from ctypes import c_uint64

import libdqlitepy as db
import pytest
from libdqlitepy._library import Handle, check, lib
from sqlalchemy import create_engine
from sqlalchemy.dialects import registry
from support import start_node

from .mixed import start


def test_its_leader_is_never_trusted(place, tmp_path, address):
    start(place, "theirs", voters=1)
    with closing(place.connect()) as theirs:
        with pytest.raises(db.ProgrammingError, match="go-dqlite"), theirs.hold_lease("job"):
            pass
        with pytest.raises(db.ProgrammingError, match="go-dqlite"):
            theirs.describe("SELECT 1")

        with closing(start_node(address, tmp_path / "ours")) as node, closing(db.connect(node, "demo")) as ours:
            lease = Handle()
            check(lib.dqlitepy_lease_open(ours._open(), b"job", b"test", 600_000, lease))
            try:
                check(lib.dqlitepy_lease_acquire(lease, 60_000, c_uint64()))
                check(lib.dqlitepy_session_set_lease(theirs._open(), lease))
                with pytest.raises(db.ProgrammingError, match="cannot fence"):
                    theirs.execute("CREATE TABLE t (a)")
            finally:
                lib.dqlitepy_lease_close(lease)
    assert place.sql("SELECT name FROM sqlite_schema WHERE name = 't'") == []


def test_alembic_migrates_without_a_lease(place, tmp_path):
    # peer-test collects this file in a system without Alembic, and leaves this case out there.
    from alembic import command
    from alembic.config import Config

    start(place, "theirs", voters=1)
    config = Config(tmp_path / "alembic.ini")
    command.init(config, str(tmp_path / "migrations"))
    (tmp_path / "migrations/env.py").write_text(
        "from alembic import context\ncontext.configure(context.config.attributes['connection'])\ncontext.run_migrations()"
    )
    (tmp_path / "migrations/versions/one.py").write_text(
        "from alembic import op\nrevision, down_revision = 'one', None\ndef upgrade(): op.execute('CREATE TABLE t (a)')"
    )
    registry.register("libdqlitepy", "libdqlitepy.sqlalchemy", "Dialect")
    engine = create_engine("libdqlitepy://", creator=place.connect)
    for _ in range(2):
        with engine.connect() as connection:
            config.attributes["connection"] = connection
            connection.connection.driver_connection.autocommit = False
            command.upgrade(config, "head")
            assert not connection.connection.driver_connection.in_transaction
    engine.dispose()
    assert len(place.sql("SELECT 1 FROM alembic_version, sqlite_schema WHERE name = 't'")) == 1
