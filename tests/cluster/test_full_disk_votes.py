"""A member in memory mode records terms and votes on a disk without a free block. The members run on the loopback network."""

import subprocess

import pytest
from support import wait_until
from support.harness import Cluster
from support.program import Server, all_vote

from .disk_faults import WAIT, insert, kill, sql


def fill(node):
    with pytest.raises(OSError, match="No space left"):
        (node.dir / "filler").write_bytes(bytes(48 << 20))


def mount(node):
    node.dir.mkdir(exist_ok=True)
    subprocess.run(["mount", "-t", "tmpfs", "-o", "size=48m", "dqlitepy-test", node.dir], check=True)


def list_of(node):
    return (node.dir / "cluster.yaml").read_text()


def test_a_member_that_has_seen_one_term_votes_on_a_full_disk(tmp_path):
    with Cluster(tmp_path, 3, node=Server) as cluster:
        full = cluster.nodes[2]
        mount(full)
        for node in cluster.nodes:
            node.serve()
        wait_until(lambda: all_vote(cluster), WAIT, full.log)
        sql(cluster.nodes, "CREATE TABLE t(a)")
        leader = cluster.settle()
        wait_until(lambda: len(list(full.dir.glob("open-*"))) >= 3, WAIT, full.log)
        fill(full)
        kill(leader)
        insert([node for node in cluster.nodes if node is not leader], [0])


def test_a_spare_survives_its_promotion_on_a_full_disk(tmp_path):
    """Raft has told a spare no term yet."""
    with Cluster(tmp_path, 4, node=Server) as cluster:
        *voters, full = cluster.nodes
        mount(full)
        for node in voters:
            node.serve(voters, "--standbys", "0")
        wait_until(lambda: (voters[0].dir / "cluster.yaml").exists() and list_of(voters[0]).count("Role: 0") == 3, WAIT, "voters")
        sql(voters, "CREATE TABLE t(a)")
        full.serve(voters, "--standbys", "0")
        full.wait_for_log(" serves ")
        fill(full)
        kill(voters[2])
        full.wait_for_log("No space left")
        (full.dir / "filler").unlink()
        wait_until(lambda: f"{full.address}\n  Role: 0" in list_of(voters[0]), WAIT, full.log)
        insert([*voters[:2], full], [0])
