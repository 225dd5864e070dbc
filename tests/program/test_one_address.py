"""Commands that know one address: of a host that gets lost, or of a forwarded port."""

import json
import time
from contextlib import closing
from pathlib import Path

import pytest
from stores import Folder, ok, wait_for_backup, write_and_wait
from support import PROGRAM, free_address
from support.forwarder import Forwarder
from support.harness import Cluster, Process
from support.program import Server, run, servers

pytestmark = pytest.mark.usefixtures("isolated")


@pytest.mark.parametrize("fault", ["kill", pytest.param("pause", marks=pytest.mark.long)])
def test_a_backup_outlives_its_only_listed_host(tmp_path: Path, folder: Folder, fault: str) -> None:
    with servers(tmp_path, 3) as cluster:
        listed = cluster.settle()
        cluster.workers.append(Process([PROGRAM, "backup", listed.address, folder.name, "--follow"], tmp_path / "follow.log"))
        write_and_wait(cluster, folder, 1, "CREATE TABLE t(a)")
        getattr(listed.worker, fault)()
        write_and_wait(cluster, folder, 2, "INSERT INTO t VALUES (1)")


@pytest.mark.long
def test_an_idle_backup_learns_of_new_members(tmp_path: Path, folder: Folder) -> None:
    with Cluster(tmp_path, 3, node=Server) as cluster:
        listed, *others = cluster.nodes
        listed.serve([listed])
        listed.wait_for_log(" serves ")
        cluster.workers.append(Process([PROGRAM, "backup", listed.address, folder.name, "--follow"], tmp_path / "follow.log"))
        write_and_wait(cluster, folder, 1, "CREATE TABLE t(a)")
        for server in others:
            server.serve()
        cluster.settle()
        wait_for_backup(folder, time.time())
        listed.kill()
        write_and_wait(cluster, folder, 2, "INSERT INTO t VALUES (1)")


def test_commands_reach_the_leader_at_an_alias(tmp_path: Path, folder: Folder) -> None:
    alias, bound, secret = free_address(), free_address(), "--tls-secret=secret"
    ok("secret", "secret")
    ok("secret", "other")
    with Cluster(tmp_path, 1, node=Server) as cluster, closing(Forwarder(alias, bound)):
        cluster[1].serve(None, "--bind", bound, secret)
        cluster[1].wait_for_log(" serves ")
        assert ok(secret, "--create", alias, "app.db", "CREATE TABLE t(a); SELECT 7").strip() == "7"
        (member,) = json.loads(ok("status", "--json", secret, alias))["members"]
        assert (member["address"], member["reachable"]) == (cluster[1].address, True)
        assert "app.db" in ok("databases", secret, alias)
        ok("backup", secret, alias, folder.name)
        refused = run("--tls-secret=other", alias, "app.db", "SELECT 7")
        assert refused.returncode == 1 and "certificate" in refused.stderr
        for options in (["--tls-secret=other"], []):
            refused = run("status", *options, alias)
            assert (refused.returncode, " refuses " in refused.stdout, "Start it" in refused.stderr) == (1, True, False), refused
