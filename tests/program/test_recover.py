"""What `dqlitepy recover` finds out before it changes anything, and what it advises."""

from __future__ import annotations

import itertools
import json
import re
import shlex
import shutil
import socket
from pathlib import Path

import libdqlitepy
import pytest
from stores import Folder, Follower, fails, ok, sql, write_and_wait
from support import host_and_port, wait_until
from support.harness import Cluster
from support.program import all_vote, run, servers, status
from wrong_clock import DAY, WrongClock

pytestmark = pytest.mark.usefixtures("isolated")


def listens(address: str) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex(host_and_port(address)) == 0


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
            assert plan["backup_is_newer"] is (True if member is survivor else None)
        assert "may still lack some" in ok("recover", cluster[1].dir, "--dry-run", "--backup", folder.name)
        advice = ok("recover", survivor.dir, "--yes", "--backup", folder.name)
        assert "dqlitepy serve" not in advice
        survivor.serve()
        assert "recovery of this cluster has dropped" in fails("status", "--check", "--backup", folder.name, survivor.address)
        assert survivor.stop() == 0
        survivor.serve(None, "--backup", folder.name)
        survivor.wait_for_log("its recovery has dropped them")
        assert "accepts no clients" in fails("status", "--check", survivor.address)
        [command] = re.findall(r"dqlitepy (restore .*)", advice)
        ok(*shlex.split(command), "--yes")
        assert sql(cluster, "SELECT count(*) FROM t") == "10"
        check = ("status", "--check", "--json", "--backup", folder.name, survivor.address)
        assert old not in str(json.loads(run(*check).stdout)["warnings"])


def test_a_take_over_after_a_recovery_keeps_the_warning(node: Cluster, folder: Folder, tmp_path: Path) -> None:
    sql(node, "CREATE TABLE t(a)")
    old, server = status(node)["cluster_id"], node[1]
    copy_and_restart(node, {server.dir: tmp_path / "lagging"})
    sql(node, "INSERT INTO t VALUES (1);" * 10)
    ok("backup", node.list, folder.name)
    assert server.stop() == 0
    server.dir = tmp_path / "lagging"
    ok("recover", server.dir, "--yes")
    server.serve(None, "--backup", folder.name)
    server.wait_for_log("its recovery has dropped them")
    ok("backup", node.list, folder.name, "--take-over")
    wait_until(lambda: "writes of an earlier cluster" in run("status", node.list).stderr, 60, server.log)
    check = ("status", "--check", "--json", "--backup", folder.name, node.list)
    assert old in str(json.loads(run(*check).stdout)["warnings"])
    assert server.stop() == 0
    server.serve(None, "--backup", folder.name)
    ok("restore", node.list, folder.name, "--from-cluster", old, "--yes")
    assert sql(node, "SELECT count(*) FROM t") == "10"
    assert "does not get ready" not in server.log()
    assert old not in str(json.loads(run(*check).stdout)["warnings"])
    wait_until(lambda: "earlier cluster" not in run("status", node.list).stderr, 30, "the end of the warning")


def term_of(cluster: Cluster) -> int:
    with libdqlitepy.Client(cluster.addresses) as client:
        return client.status(client.leader())["term"]


def copy_and_restart(cluster: Cluster, copies: dict[Path, Path]) -> None:
    for member in cluster.nodes:
        member.kill()
    for source, target in copies.items():
        shutil.rmtree(target, ignore_errors=True)
        shutil.copytree(source, target)
    for member in cluster.nodes:
        member.serve()
    wait_until(lambda: run(cluster.list, "app.db", "SELECT 1").returncode == 0, 60, cluster[1].log)


def test_a_long_log_of_a_deposed_leader_does_not_hide_stored_writes(folder: Folder, tmp_path: Path) -> None:
    """Setting the cluster back leaves a log whose last entries no later leader has, as a leader's that was cut off."""
    deposed, single = tmp_path / "deposed", tmp_path / "single"
    with servers(tmp_path, 3) as cluster:
        sql(cluster, "CREATE TABLE t(a)")
        saved = {member.dir: tmp_path / f"saved{member.number}" for member in cluster.nodes}
        copy_and_restart(cluster, saved)
        sql(cluster, "INSERT INTO t VALUES ('void');" * 100)
        term, leader = term_of(cluster), status(cluster)["leader"]
        [survivor] = [member for member in cluster.nodes if member.address == leader]
        copy_and_restart(cluster, {survivor.dir: deposed} | {copy: own for own, copy in saved.items()})
        heirs = itertools.cycle(cluster.addresses)
        with Follower(cluster, folder):
            write_and_wait(cluster, folder, 1)
            wait_until(lambda: run("transfer", "--yes", cluster.list, next(heirs)) and term_of(cluster) > term, 60)
            write_and_wait(cluster, folder, 2, "INSERT INTO t VALUES ('stored')")
        ok("backup", cluster.list, single)
        for member in cluster.nodes:
            member.kill()
        for store in folder.name, single:
            assert json.loads(ok("recover", deposed, "--dry-run", "--json", "--backup", store))["backup_is_newer"] is True
            assert "is from a later leader" in ok("recover", deposed, "--dry-run", "--backup", store)
        ok("recover", deposed, "--yes")
        survivor.dir = deposed
        survivor.serve()
        for store in folder.name, single:
            assert "recovery of this cluster has dropped" in fails("status", "--check", "--backup", store, survivor.address)
        assert survivor.stop() == 0
        survivor.serve(None, "--backup", folder.name)
        survivor.wait_for_log("its recovery has dropped them")


def test_an_expired_certificate_is_no_damage_of_the_log(node: Cluster, tmp_path: Path) -> None:
    def certify() -> None:
        ok("certs", tmp_path / "certs", name := host_and_port(node.list)[0], "--days=10")
        shutil.copytree(tmp_path / "certs" / name, node[1].dir, dirs_exist_ok=True)

    sql(node, "CREATE TABLE t AS SELECT 'kept' AS a")
    assert node[1].stop() == 0
    with WrongClock(tmp_path).applied(-20 * DAY):
        certify()
    for option in "--dry-run", "--yes":
        problem, advice = fails("recover", node[1].dir, option).replace(str(tmp_path), "").split("What to do", 1)
        assert "expired" in problem and "damaged" not in problem
        assert "run dqlitepy certs again" in advice and "directory out" not in advice
    certify()
    ok("recover", node[1].dir, "--yes")
    node[1].serve()
    node[1].wait_for_log(" serves ")
    assert ok(node[1].dir, "app.db", "SELECT a FROM t").strip() == "kept"


def test_a_dry_run_accepts_an_emptied_host_that_waits_to_found(tmp_path: Path) -> None:
    with servers(tmp_path, 3) as cluster:
        emptied, survivor, _ = cluster.nodes
        for member in cluster.nodes:
            member.kill()
        shutil.rmtree(emptied.dir)
        emptied.serve()
        wait_until(lambda: listens(emptied.address), 30, emptied.log)
        before = {path: path.stat().st_mtime_ns for path in survivor.dir.rglob("*")}
        ok("recover", survivor.dir, "--dry-run")
        assert {path: path.stat().st_mtime_ns for path in survivor.dir.rglob("*")} == before
        ok("recover", survivor.dir, "--yes")


def test_a_dry_run_refuses_an_address_that_the_recovery_refuses(node: Cluster) -> None:
    assert node[1].stop() == 0
    with socket.create_server(host_and_port(node[1].address)):
        for option in "--dry-run", "--yes":
            assert "in use" in fails("recover", node[1].dir, option)
            assert "nonsense" in fails("recover", node[1].dir, option, "--address=nonsense:port")


def test_the_cluster_is_known_by_the_copy_of_its_id(tmp_path: Path) -> None:
    """A recovered directory and its former content list the same node, so only the ids tell the two clusters apart."""
    with servers(tmp_path, 1) as cluster:
        node, old = cluster[1], status(cluster)["cluster_id"]
        assert node.stop() == 0
        former = Path(json.loads(ok("recover", node.dir, "--yes", "--json"))["copy"])
        shutil.copytree(former, stale := tmp_path / "stale")
        (stale / "cluster-id").write_text("0" * 32 + "\n")
        assert f"and {old}." in fails("recover", node.dir, stale, "--dry-run")
        report = json.loads(run("doctor", "--json", stale).stdout)
        assert (report["cluster_id"], [it["kind"] for it in report["problems"]]) == (old, ["other"])
        assert "damaged part of the log" not in run("doctor", stale).stdout
        (stale / "cluster-id").write_bytes((former / "cluster-id").read_bytes())
        (stale / "manifest").unlink()
        assert [it["kind"] for it in json.loads(run("doctor", "--json", stale).stdout)["problems"]] == ["manifest"]
