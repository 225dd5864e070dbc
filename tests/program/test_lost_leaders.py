"""A statement that may be what kills the leaders does not reach all of them."""

import signal
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from pathlib import Path

import libdqlitepy
import pytest
from support import wait_until
from support.program import run, servers

ENDLESS = "WITH RECURSIVE n(i) AS (VALUES (1) UNION ALL SELECT i + 1 FROM n) SELECT count(*) FROM n"
# Nothing stops this comparison, so a former leader cannot answer for minutes.
LONG_STEP = "SELECT hex(zeroblob(2000000)) LIKE '%' || hex(zeroblob(20000)) || '1'"


def runs_a_statement(server):
    """Whether a thread for statements has computed for a fifth of a second."""
    for task in Path(f"/proc/{server.worker.process.pid}/task").iterdir():
        with suppress(OSError):
            fields = (task / "stat").read_text().split()
            if fields[1] == "(dqlite-sql)" and int(fields[13]) >= 20:
                return True
    return False


@pytest.mark.parametrize("sql", [ENDLESS, f"INSERT INTO t {ENDLESS}"], ids=["read", "write"])
def test_a_statement_is_not_sent_to_a_third_leader(tmp_path, sql):
    with (
        servers(tmp_path, 3) as cluster,
        ThreadPoolExecutor() as pool,
        closing(libdqlitepy.connect(addresses=cluster.list, database="a.db", autocommit=True, timeout=120)) as db,
    ):
        db.execute("CREATE TABLE t(a)")
        cluster.settle()
        call = pool.submit(db.execute, sql)
        killed = []
        for _ in range(2):
            leader = wait_until(lambda: next(filter(runs_a_statement, cluster.nodes), None), 60)
            leader.stop(signal.SIGKILL)
            leader.serve()
            killed.append(leader.address)
        wait_until(lambda: call.done() or any(map(runs_a_statement, cluster.nodes)), 60)
        assert call.done()
        with pytest.raises(libdqlitepy.Error, match=f"two leaders, at {killed[0]} and at {killed[1]}"):
            call.result()
        assert db.execute("SELECT count(*) FROM t").fetchall() == [(0,)]


@pytest.mark.long
@pytest.mark.parametrize("sql", [LONG_STEP, f"INSERT INTO t {LONG_STEP}"], ids=["read", "write"])
def test_leaders_that_hand_over_have_not_failed(tmp_path, sql):
    with (
        servers(tmp_path, 3) as cluster,
        ThreadPoolExecutor() as pool,
        closing(libdqlitepy.connect(addresses=cluster.list, database="a.db", autocommit=True, timeout=120)) as db,
    ):
        db.execute("CREATE TABLE t(a)")
        first = cluster.settle()
        call = pool.submit(db.execute, sql)
        try:
            wait_until(lambda: runs_a_statement(first), 60)
            for successor in [node for node in cluster.nodes if node is not first]:
                done = run("transfer", "--yes", cluster.list, successor.address)
                assert done.returncode == 0, done.stderr
                wait_until(lambda node=successor: call.done() or runs_a_statement(node), 60)
                assert not call.done(), call.exception()
        finally:
            db.interrupt()
