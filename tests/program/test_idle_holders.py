"""An idle holder of the write lock loses it only if it has declared its transaction empty. `status` names the others."""

import json
import subprocess
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing

import libdqlitepy
import pytest
from support import PROGRAM, start_node, wait_until

EMPTY = "SELECT 'dqlitepy: empty transaction'"
# The last holder becomes idle last, so the leader has checked all the others by the time that holder loses its lock.
HOLDERS = {
    "undeclared": "SELECT 1",
    "written": f"{EMPTY}; INSERT INTO t VALUES (1)",
    "next": f"{EMPTY}; ROLLBACK; BEGIN IMMEDIATE",
    "unawaited": EMPTY,
    "empty": f"{EMPTY}; SELECT count(*) FROM t",
}


def test_only_an_empty_transaction_yields_and_the_status_names_the_others(address, tmp_path):
    def connect(name):
        db = stack.enter_context(closing(libdqlitepy.connect(node, name, autocommit=True)))
        db.execute("PRAGMA busy_timeout = 30000")
        return db

    def blocked_databases():
        status = json.loads(subprocess.check_output([PROGRAM, "status", "--json", address]))
        return {warning.split('"')[1] for warning in status["warnings"] if "has the write lock" in warning}

    with closing(start_node(address, tmp_path)) as node, ThreadPoolExecutor(5) as pool, ExitStack() as stack:
        holders, writes = {name: connect(name) for name in HOLDERS}, {}
        for name, holder in holders.items():
            for sql in ["CREATE TABLE t(a)", "BEGIN IMMEDIATE", *HOLDERS[name].split("; ")]:
                holder.execute(sql).close()
            if name != "unawaited":
                writes[name] = pool.submit(connect(name).execute, "INSERT INTO t VALUES (2)")
        writes["empty"].result()
        with pytest.raises(libdqlitepy.TransactionLostError):
            holders.pop("empty").execute("INSERT INTO t VALUES (3)")
        wait_until(lambda: blocked_databases() == {"undeclared", "written", "next"})
        for holder in holders.values():
            holder.execute("COMMIT")
        assert [write.result().rowcount for write in writes.values()] == [1] * 4
        assert blocked_databases() == set()
