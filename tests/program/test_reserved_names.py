"""No way in creates a database with a reserved name, but each opens one that exists."""

import sqlite3
from contextlib import closing
from pathlib import Path

import libdqlitepy
import pytest
from stores import fails, ok
from support import run_python

pytestmark = pytest.mark.usefixtures("isolated")

THROUGH_EXTENSION = """
import libdqlitepy, sqlite3, sys
libdqlitepy.register_vfs()
db = sqlite3.connect(sys.argv[1], isolation_level=None)
try:
    db.execute("CREATE TABLE IF NOT EXISTS t(a)")
    print(db.execute("SELECT a FROM t").fetchall())
except sqlite3.OperationalError:
    print(db.execute("PRAGMA dqlitepy_error").fetchall())
"""


@pytest.mark.parametrize("name", ["dqlitepy-instance", "dqlitepy-files", "dqlitepy-run", "dqlitepy-restore-from"])
def test_a_reserved_name_opens_only_if_its_database_exists(node, name):
    uri, marker = f"file:{name}?cluster={node.list}", Path("app.db").absolute()
    with closing(sqlite3.connect("plain.db")) as plain:
        plain.execute("CREATE TABLE t(a)")
    assert "is reserved" in fails("--create", node.list, name, "CREATE TABLE t(a)")
    assert "is reserved" in fails("--create", node.list, "other", f".open --create {name}")
    assert "is reserved" in fails("marker", "new.db", "--cluster", node.list, "--database", name)
    assert "is reserved" in fails("convert", "plain.db", "--cluster", node.list, "--database", name)
    assert "is reserved" in fails("restore", node.list, "store", "--as", name)
    marker.write_text(f"dqlitepy marker 1\ndatabase = {name}\ncluster = {node.list}\nend\n")
    assert "is reserved" in run_python(THROUGH_EXTENSION, marker)[1]
    for target in (uri, marker):
        with pytest.raises(libdqlitepy.Error, match="is reserved"):
            libdqlitepy.open(target)

    with closing(libdqlitepy.connect(addresses=node.list, database=name)) as db:
        # Only a CREATE in an empty database is refused, so this stands in for a client of another library.
        db.executescript("PRAGMA user_version = 1")
        db.executescript("CREATE TABLE t(a); INSERT INTO t VALUES (7)")
    assert ok("--create", node.list, name, "SELECT a FROM t") == "7\n"
    assert run_python(THROUGH_EXTENSION, marker)[1] == "[(7,)]\n"
    for target in (uri, marker):
        with closing(libdqlitepy.open(target)) as db:
            assert db.execute("SELECT a FROM t").fetchall() == [(7,)]


@pytest.mark.parametrize("name", ["dqlitepy-instance", "dqlitepy-restore-from"])
def test_a_plain_session_creates_no_database_that_backups_skip(node, name):
    with closing(libdqlitepy.connect(addresses=node.list, database=name, autocommit=True)) as db:
        for work in (lambda: db.execute("create table t(a)"), lambda: db.cursor().execute("CREATE VIEW v AS SELECT 1")):
            for begin in ("SELECT 1", "BEGIN"):
                db.execute(begin)
                with pytest.raises(libdqlitepy.Error, match="is reserved"):
                    work()
                if db.in_transaction:
                    db.execute("ROLLBACK")
        assert db.execute("SELECT * FROM sqlite_schema").fetchall() == []
