"""`diff`, `undo` and `changes` name the databases of `run` by their paths."""

import json

from support import PROGRAM
from support.program import run

from .hosts import execute


def test_paths_name_databases_even_after_a_rename(host, tmp_path):
    def dqlitepy(*words):
        return execute(*host.command(PROGRAM, *words), cwd=tmp_path).stdout

    def changes():
        events = map(json.loads, dqlitepy("changes", host.list, "data/app.db", "--state", "state", "--once").splitlines())
        return [(event["before"], event["after"]) for event in events if "table" in event]

    (host.folder / "data").mkdir()
    host.start().ready()
    host.sql("data/app.db", "CREATE TABLE t(a); INSERT INTO t VALUES (1)")
    assert changes() == []
    dqlitepy("backup", host.list, "store")
    host.sql("data/app.db", "UPDATE t SET a = 2")
    dqlitepy("backup", host.list, "store")
    assert changes() == [({"a": 1}, {"a": 2})]
    step = json.loads(dqlitepy("diff", "store", "--database", "data/app.db", "--timeline", "--json"))
    early = run("diff", tmp_path / "store", "--from", "1 hour ago")
    assert "the earliest backup of data/app.db" in early.stderr

    host.sql("data/app.db", "VACUUM INTO 'new.db'")
    host.attach("mv", "new.db", "data/app.db")
    assert changes() == []
    assert json.loads(dqlitepy("diff", "store", "--from", step["from"], "--live", host.list, "--json").splitlines()[-1])[
        "after"
    ] == {"a": 2}
    dqlitepy("undo", host.list, "store", "--from", step["from"], "--to", step["to"], "--yes")
    assert (host.rows("data/app.db"), changes()) == (["1"], [({"a": 2}, {"a": 1})])
    host.attach("rm", "data/app.db")
    assert changes() == [({"a": 1}, None)]
