"""A new cluster in an old store: with the old cluster's data or without it, and what the commands tell the operator."""

from __future__ import annotations

import json
import re
import time
from pathlib import Path

import pytest
from stores import Folder, Follower, fails, listed, ok, query_backup, rfc3339, sql, write_and_wait
from support import wait_until
from support.harness import Cluster
from support.program import is_temp_volatile, run, servers, status
from wrong_clock import DAY, WrongClock

pytestmark = pytest.mark.usefixtures("isolated")


def new_cluster(name: str, *options: str) -> Cluster:
    Path(name).mkdir()
    return servers(Path(name).resolve(), 1, *options)


def fill(cluster: Cluster, value: str, *databases: str) -> None:
    for database in databases:
        sql(cluster, f"CREATE TABLE t AS SELECT '{value}' AS a", database)


def clusters(folder: Folder) -> dict[str, str]:
    return {it["id"]: it["state"] for it in json.loads(ok("backup", "--list", "--json", folder.name))["clusters"]}


def test_a_cluster_without_the_old_data_deletes_none_of_it(node: Cluster, folder: Folder, tmp_path: Path) -> None:
    clock, old = WrongClock(tmp_path), status(node)["cluster_id"]
    fill(node, "old", "app.db", "users.db")
    with clock.applied(-20 * DAY):
        ok("backup", node.list, folder.name)
    with new_cluster("forgetful") as new:
        fill(new, "new", "app.db")
        for days_ago in (15, 12, 9, 6, 3):
            sql(new, f"PRAGMA user_version = {days_ago}")
            with clock.applied(-days_ago * DAY):
                done = run("backup", new.list, folder.name, "--keep", "1d", *(["--take-over"] if days_ago == 15 else []))
            assert (done.returncode, "deleted" in done.stdout) == (0, False)
            assert (f"--from-cluster {old}" in done.stderr) == (days_ago == 15)
    assert len(listed(folder)["histories"]) < 6
    assert re.search(f"{old} +former, not carried over +{re.escape(node[1].address)}", ok("backup", "--list", folder.name))
    assert query_backup(folder, "SELECT a FROM t", "--database", "app.db", "--from-cluster", old) == ["old"]
    plan = run("restore", node.list, folder.name, "--dry-run", "--json")
    assert f"--from-cluster {old}" in json.loads(plan.stdout)["warning"]
    assert f"--from-cluster {old}" in plan.stderr
    with new_cluster("rebuilt", "--restore-from", folder.name) as rebuilt:
        assert f"--from-cluster {old}" in rebuilt[1].log()
        assert sql(rebuilt, "SELECT a FROM t", "users.db") == "old"


@pytest.mark.parametrize(("source", "expected"), [(0, ["app.db"]), (1, ["app.db", "test.db"])])
def test_a_restore_leaves_out_an_owner_that_was_passed_over(
    node: Cluster, folder: Folder, source: int, expected: list[str]
) -> None:
    fill(node, "old", "app.db")
    ok("backup", node.list, folder.name)
    with new_cluster("staging") as staging:
        fill(staging, "test", "test.db")
        ok("backup", staging.list, folder.name, "--take-over")
        chosen = status([node, staging][source])["cluster_id"]
    options = ["--restore-from", folder.name, "--restore-from-cluster", chosen, "--backup", folder.name]
    with new_cluster("rebuilt", *options) as rebuilt:
        write_and_wait(rebuilt, folder, 1, "", "--database", "app.db")
        for choice in ([], ["--from-cluster", status(rebuilt)["cluster_id"]]):
            plan = json.loads(ok("restore", node.list, folder.name, "--dry-run", "--json", *choice))
            assert [database["name"] for database in plan["databases"]] == expected


def test_a_recovered_cluster_records_the_deletion_of_an_inherited_database(node: Cluster, folder: Folder) -> None:
    fill(node, "old", "app.db", "gone.db")
    ok("backup", node.list, folder.name)
    old = status(node)["cluster_id"]
    assert node[1].stop() == 0
    ok("recover", node[1].dir, "--yes")
    node[1].serve()
    wait_until(lambda: status(node)["cluster_id"] not in (None, old), what="the recovered cluster")
    ok("delete", node.list, "gone.db", "--yes")
    done = run("backup", node.list, folder.name)
    assert ("gone.db was deleted" in done.stdout, done.stderr) == (True, "")
    assert clusters(folder)[old] == "former"


def test_a_restore_and_the_list_name_the_same_living_clusters(node: Cluster, folder: Folder) -> None:
    fill(node, "old", "app.db")
    ok("backup", node.list, folder.name)
    with new_cluster("rebuilt", "--restore-from", folder.name, "--backup", folder.name) as rebuilt:
        write_and_wait(rebuilt, folder, 1)
        assert "--from-cluster" not in rebuilt[1].log()
        assert rebuilt[1].stop() == 0
        # Without a heartbeat the next cluster need not wait.
        next(folder.root.glob("v2/.clusters/*.heartbeat")).unlink()
        with new_cluster("staging", "--restore-from", folder.name) as staging:
            ok("backup", staging.list, folder.name)
            # With --backup, the node would wait for a decision until it has written beside its heir.
            options, rebuilt[1].arguments = rebuilt[1].arguments, ()
            rebuilt[1].serve()
            ok("backup", rebuilt.list, folder.name)
            assert rebuilt[1].stop() == 0
            rebuilt[1].serve(None, *options)
            rebuilt[1].wait_for_log("both write")
            write_and_wait(rebuilt, folder, 2, "", "--from-cluster", status(rebuilt)["cluster_id"])
            living = {status(it)["cluster_id"]: it[1].address for it in (rebuilt, staging)}
    message = fails("restore", folder.name, "--output", "x.db")
    assert dict(re.findall(r"(\w{32}) \(leader (\S+), last wrote at ", message)) == living
    old = status(node)["cluster_id"]
    assert old not in message
    assert clusters(folder) == {old: "former"} | dict.fromkeys(living, "living")


def test_only_a_stopped_backup_is_said_to_end(node: Cluster, folder: Folder) -> None:
    def restore() -> tuple[str, str]:
        done = run("restore", folder.name, "--output", "a.db", "--dry-run")
        return re.findall(r"as of (\S+)", done.stdout)[0], done.stderr

    fill(node, "old", "app.db")
    ok("backup", node.list, folder.name)
    wait_until(lambda: restore()[1], what="a warning")
    as_of, warning = restore()
    assert f"ends at {as_of}" in warning
    with Follower(node, folder):
        write_and_wait(node, folder, 1)
        plan = ["restore", folder.name, "--output", "a.db", "--dry-run", "--json"]

        def is_silent_while_idle() -> bool:
            done = run(*plan)
            return json.loads(done.stdout)["databases"][0]["gap"] is not None and done.stderr == ""

        wait_until(is_silent_while_idle, 60, "an idle backup without a warning")


def test_a_deletion_between_backups_is_not_listed_as_restorable(node: Cluster, folder: Folder, tmp_path: Path) -> None:
    fill(node, "old", "app.db", "old.db")
    with WrongClock(tmp_path).applied(-DAY):
        ok("backup", node.list, folder.name)
    ok("delete", node.list, "old.db", "--yes")
    ok("backup", node.list, folder.name)
    lines = ok("backup", "--list", folder.name, "--database", "old.db").splitlines()[2:]
    assert [line.split()[3] for line in lines] == ["restorable", "gap", "found"]
    assert len(listed(folder, "old.db")["restorable"]) == 1


def test_options_without_effect_and_risky_stores_give_warnings(node: Cluster, folder: Folder) -> None:
    ok("backup", "--create", folder.name)
    with new_cluster("empty", "--restore-from", folder.name) as empty:
        assert empty[1].stop() == 0
        empty[1].serve(None, "--restore-time", rfc3339(time.time()))
        empty[1].wait_for_log("--restore-time is ignored")
    fill(node, "old", "app.db")
    assert run("backup", node.list, folder.name).stderr == ""
    assert "without --time" in run("restore", node.list, folder.name, "--missing-rows", "t", "--yes").stderr
    # The program gives one warning about a store's place, and that of a volatile file system comes first.
    assert "is in the data directory" in run("backup", node.list, node[1].dir).stderr or is_temp_volatile()
