"""A folder of an earlier release keeps working while its hosts are upgraded one after the other."""

import os
from pathlib import Path

import pytest
from support import PROGRAM

from .hosts import IDLE, execute, plain_database, plain_rows

EARLIER = os.environ.get("DQLITEPY_EARLIER_PROGRAM")


@pytest.mark.skipif(not EARLIER, reason="DQLITEPY_EARLIER_PROGRAM does not name the program of an earlier release")
def test_a_rolling_upgrade(hosts, tmp_path):
    if not Path(EARLIER).with_name("dqlitepy-run").exists():
        pytest.skip("the earlier release has no `run`")
    cluster = hosts(3)
    one, _, three = cluster.nodes
    programs = {host.number: EARLIER for host in cluster.nodes}

    def shell(host, script):
        return execute(programs[host.number], "run", "--attach", host.dir, "--", "sh", "-ec", script, cwd=host.folder).stdout

    plain_database(one.folder / "app.db", "first")
    for host in cluster.nodes:
        host.spawn_command(EARLIER, *host.run_words([], IDLE)[1:])
    for host in cluster.nodes:
        host.ready()
    shell(three, "sqlite3 gone.db 'CREATE TABLE t(a); INSERT INTO t VALUES (0)'; rm gone.db")
    for step, host in enumerate(cluster.nodes):
        cluster.settle()
        host.stop()
        host.start().ready()
        programs[host.number] = PROGRAM
        shell(one, f"sqlite3 app.db 'INSERT INTO t VALUES ({step})'; cp app.db copy.db")
        shell(three, "sqlite3 copy.db 'INSERT INTO t VALUES (9)'")
        shell(one, f"cp copy.db {tmp_path}/seen.db")
        assert plain_rows(tmp_path / "seen.db") == ["first", *map(str, range(step + 1)), "9"]
        shell(three, f"mv copy.db {step}.db")
        shell(one, f"test -e {step}.db; test ! -e copy.db; rm {step}.db")
        three.wait_for_files("app.db")
    one.manage("undelete", "gone.db")
    assert three.rows("gone.db") == ["0"] and three.rows("app.db") == ["first", "0", "1", "2"]
