"""The triggers that `undo` suspends keep running for all other sessions, whether it succeeds or fails."""

from contextlib import closing

import libdqlitepy
import pytest
from stores import fails, listed, ok
from support import free_address, godqlite

pytestmark = pytest.mark.usefixtures("isolated")

SCHEMA = """
CREATE TABLE t(k INTEGER PRIMARY KEY, v UNIQUE ON CONFLICT {}); CREATE TABLE log(k INTEGER PRIMARY KEY, v);
CREATE VIRTUAL TABLE f USING fts5(v, content = t); CREATE VIRTUAL TABLE r USING rtree(k, low, high);
CREATE TRIGGER logs AFTER INSERT ON t BEGIN INSERT INTO log(v) VALUES (new.v); END;
CREATE TRIGGER adds AFTER INSERT ON t BEGIN
    INSERT INTO f(rowid, v) VALUES (new.k, new.v); INSERT INTO r VALUES (new.k, 0, 1);
END;
CREATE TRIGGER removes AFTER DELETE ON t BEGIN
    INSERT INTO f(f, rowid, v) VALUES ('delete', old.k, old.v); DELETE FROM r WHERE k = old.k;
END;
INSERT INTO t(v) VALUES ('a'), ('b'), ('c')"""


@pytest.mark.parametrize("conflict", ["ROLLBACK", "FAIL", "IGNORE"])
def test_an_open_session_keeps_its_triggers(node, folder, conflict):
    fail_twice_and_undo(node.list, folder, conflict)


@pytest.mark.long
def test_a_leader_of_go_dqlite_suspends_triggers(go, folder, tmp_path):
    demo = godqlite.Demo(go, tmp_path, free_address())
    try:
        # dqlite 1.11 never answers the request for its status, and a short timeout shortens the wait for it.
        fail_twice_and_undo(demo.address, folder, "ROLLBACK", "--timeout", 2)
    finally:
        demo.end()


def fail_twice_and_undo(address, folder, conflict, *options):
    def sql(statements):
        return ok("--create", *options, address, "app.db", statements).strip()

    times = []
    for script in (SCHEMA.format(conflict), "DELETE FROM t"):
        sql(script)
        ok("backup", address, folder.name, "--database", "app.db", *options)
        times.append(listed(folder)["restorable"][-1]["to"])
    command = "undo", address, folder.name, "--from", times[0], "--to", times[1], "--yes", *options
    with closing(libdqlitepy.connect(addresses=[address], database="app.db", autocommit=True)) as other:
        other.execute("INSERT INTO t VALUES (?, ?)", (4, "b"))
        assert "has taken a former value" in fails(*command)
        assert sql("SELECT k FROM t") == "4"
        other.execute("DELETE FROM t")
        other.execute("INSERT INTO t VALUES (?, ?)", (5, "d"))
        assert "absent" in fails(*command, "--save-as", "absent/file")
        sql("CREATE TABLE later(a); INSERT INTO t VALUES (6, 'e')")
        output = ok(*command)
        other.execute("INSERT INTO t VALUES (?, ?)", (7, "f"))
    assert sql("SELECT group_concat(v, '') FROM log; SELECT count(*) FROM r") == "abcbdef\n6"
    assert sql("INSERT INTO f(f, rank) VALUES ('integrity-check', 1); SELECT rowid FROM f('b')") == "2"
    assert "Other tables" not in output
