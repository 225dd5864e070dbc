"""The leader's disk stops answering (lossy_disk.py): calls end by their deadline, and no write is lost or doubled."""

import itertools

import pytest
from support import wait_until
from support.harness import OK, UNKNOWN

from .lossy_disk import node_on_disk

TIMEOUT_MS = 500
PATIENCE = 5.0  # for a call with that timeout, on a busy machine
ROUNDS = 2
WARM_UP = 20  # then the statement runs on its caller's thread


@pytest.mark.parametrize("stall", ["frozen", "stalled"])
@pytest.mark.parametrize("size", [1, pytest.param(3, marks=pytest.mark.long)])
def test_calls_end_while_the_disk_stalls(cluster, make_disk, size, stall):
    codes, keys = {}, itertools.count()

    def insert(node):
        key = next(keys)
        codes[key] = node.worker.send("exec", sql=f"INSERT INTO t VALUES({key})", name="hurried").wait(PATIENCE).code
        return codes[key] == OK

    with node_on_disk(cluster(size), make_disk) as (node, disk):
        node.cluster.start()
        node.cluster.make_leader(node)
        node.open_db().exec("CREATE TABLE t(k)")
        settings = {"id": node.id, "address": node.address, "dir": str(node.dir), "cluster": node.list}
        node.worker.ok("create", name="hurried", options={"timeout": TIMEOUT_MS}, **settings)
        node.worker.ok("start", name="hurried")
        wait_until(lambda: node.worker.call("open_db", name="hurried", db="test.db").code == OK)
        for _ in range(ROUNDS):
            for _ in range(WARM_UP):
                wait_until(lambda: insert(node), 30, "a write")
            with getattr(disk, stall)():
                # Two followers are a majority without the leader's disk.
                assert insert(node) is False or size == 3
        wait_until(lambda: insert(node), 30, "a write after the stall")
        node.kill()
        held = [row["k"] for row in node.start().open_db().query("SELECT k FROM t")]
    assert len(held) == len(set(held))
    assert {key for key, code in codes.items() if code == OK} <= set(held)
    assert set(held) <= {key for key, code in codes.items() if code in (OK, UNKNOWN)}
