"""What `dqlitepy recover` finds out before it changes anything, and what it advises."""

from __future__ import annotations

import json
import re
import socket
from pathlib import Path

import pytest
from stores import Folder, fails, ok, sql
from support import host_and_port, wait_until
from support.harness import Cluster
from support.program import all_vote, run, servers, status

pytestmark = pytest.mark.usefixtures("isolated")


def test_writes_that_only_the_store_has_come_back(folder: Folder, tmp_path: Path) -> None:
    with servers(tmp_path, 3) as cluster:
        wait_until(lambda: all_vote(cluster), 60, cluster[1].log)
        sql(cluster, "CREATE TABLE t(a)")
        survivor, old = cluster[3], status(cluster)["cluster_id"]
        assert survivor.stop() == 0
        sql(cluster, "INSERT INTO t VALUES (1);" * 10)
        ok("backup", cluster.list, folder.name)
        for option in "--dry-run", "--yes":
            assert "still has a leader" in fails("recover", survivor.dir, option)
        assert list(tmp_path.rglob("*.before-recover-*")) == []
        for lost in cluster[1], cluster[2]:
            lost.kill()
        assert "look there first: add --backup STORE" in ok("recover", survivor.dir, "--dry-run")
        for member in cluster[1], survivor:
            plan = json.loads(ok("recover", member.dir, "--dry-run", "--json", "--backup", folder.name))
            assert plan["backup_is_newer"] == (member is survivor)
        advice = ok("recover", survivor.dir, "--yes", "--backup", folder.name)
        assert "dqlitepy serve" not in advice
        survivor.serve(None, "--backup", folder.name)
        wait_until(lambda: "writes of an earlier cluster" in run("status", survivor.address).stderr, 60, survivor.log)
        check = ("status", "--check", "--json", "--backup", folder.name, survivor.address)
        wait_until(lambda: old in str(json.loads(run(*check).stdout)["warnings"]), 60, "the plan's warning")
        [command] = re.findall(r"dqlitepy (restore .*)", advice)
        ok(*command.replace("CLUSTER", survivor.address).split(), "--yes")
        assert sql(cluster, "SELECT count(*) FROM t") == "10"
        assert old not in str(json.loads(run(*check).stdout)["warnings"])
        wait_until(lambda: "earlier cluster" not in run("status", survivor.address).stderr, 30, "the end of the warning")


def test_an_unusable_certificate_is_no_damage_of_the_log(node: Cluster) -> None:
    assert node[1].stop() == 0
    for name in "cluster.crt", "cluster.key":
        (node[1].dir / name).write_text("unusable")
    message = fails("recover", node[1].dir, "--yes")
    assert "run dqlitepy certs again" in message
    assert "directory out" not in message


def test_a_dry_run_refuses_an_address_that_the_recovery_refuses(node: Cluster) -> None:
    assert node[1].stop() == 0
    with socket.create_server(host_and_port(node[1].address)):
        for option in "--dry-run", "--yes":
            assert "in use" in fails("recover", node[1].dir, option)
            assert "nonsense" in fails("recover", node[1].dir, option, "--address=nonsense:port")
