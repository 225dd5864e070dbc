"""The manual's ways back from the loss of all hosts, and the record that a restore leaves in the store."""

from __future__ import annotations

import json
import re
import shutil
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest
from mock_store import MockStore, error
from stores import KEYS, Folder, Follower, fails, ok, query_backup, rfc3339, sql, write_and_wait
from support import LIBRARY, PROGRAM, ROOT, wait_until
from support.harness import Cluster
from support.program import Server, all_vote, run, servers, status

pytestmark = pytest.mark.usefixtures("isolated")

RECIPE = (ROOT / "docs/operating/backup.md").read_text().split("### A new cluster")[1].split("\n#")[0]
TABLE = "CREATE TABLE IF NOT EXISTS note (text)"
NOTES = "SELECT group_concat(text) FROM note"
SERVICE = """
import signal, sys, libdqlitepy
db = libdqlitepy.open("app.db", dir=sys.argv[1], address=sys.argv[2], cluster=sys.argv[3])
signal.pause()
"""


def new_folder(name: str) -> Path:
    Path(name).mkdir()
    return Path(name).resolve()


@contextmanager
def deployed(name: str) -> Iterator[Cluster]:
    """Three new hosts that have called `open`."""
    variables = {"PYTHONPATH": str(ROOT / "bindings/python"), "DQLITEPY_LIBRARY": str(LIBRARY)}
    with Cluster(new_folder(name), 3, node=Server) as hosts:
        for host in hosts.nodes:
            host.spawn_command(sys.executable, "-c", SERVICE, host.dir, host.address, hosts.list, **variables)
        wait_until(lambda: all_vote(hosts) and run("status", "--check", hosts[1].dir).returncode == 0, 60, hosts[1].log)
        yield hosts


def back_up(cluster: Cluster, store: str) -> None:
    for name in "app.db", "users.db":
        sql(cluster, f"{TABLE}; INSERT INTO note VALUES ('old')", name)
    ok("backup", cluster.list, store)


def records(folder: Folder) -> set[str]:
    return {path.name for path in folder.root.glob("v2/.clusters/*") if path.suffix in (".descends", ".rewound")}


@pytest.mark.parametrize("early_backup", [pytest.param("none", marks=pytest.mark.long), "without tables", "with a table"])
@pytest.mark.long
def test_a_service_of_the_library_returns(node: Cluster, folder: Folder, early_backup: str) -> None:
    back_up(node, folder.name)
    node[1].kill()
    with deployed("new") as hosts:
        if early_backup != "without tables":
            sql(hosts, TABLE)
        [command] = re.findall(r"`dqlitepy (restore .*?)`", RECIPE)
        restore = [{"DATA": hosts[2].dir, "STORE": folder.name}.get(word, word) for word in command.split()]
        if early_backup == "none":
            ok(*restore, "--yes")
        with Follower(hosts, folder) as follower:
            if early_backup != "none":
                wait_until(lambda: "is not backed up" in follower.log.read_text(), 30, "the refusal")
                ok(*restore, "--yes")
            write_and_wait(hosts, folder, 1, "INSERT INTO note VALUES ('new')")
            ok("status", "--check", "--backup", folder.name, hosts[3].dir)
        assert "--from-cluster" not in follower.log.read_text() + run(*restore, "--dry-run").stderr
        assert "not carried over" not in ok("backup", "--list", folder.name)
    assert [query_backup(folder, NOTES, "--database", name) for name in ("app.db", "users.db")] == [["old,new"], ["old"]]


def test_the_recipe_for_serve_makes_one_cluster_in_file_mode(
    node: Cluster, folder: Folder, monkeypatch: pytest.MonkeyPatch
) -> None:
    back_up(node, folder.name)
    [command] = re.findall(r"^    dqlitepy (serve .*)", RECIPE.replace("\\\n", ""), re.M)
    ok("secret", "cluster.secret")
    monkeypatch.setenv("DQLITEPY_TLS_SECRET", "cluster.secret")
    with Cluster(new_folder("new"), 3, node=Server) as hosts:
        shared = {"10.0.0.1:9001,10.0.0.2:9001,10.0.0.3:9001": hosts.list, "s3://acme/db": folder.name}
        for host in hosts.nodes:
            meant = shared | {"/var/lib/dqlitepy": str(host.dir), "10.0.0.1:9001": host.address}
            assert {word for word in command.split() if ":" in word or "/" in word} == set(meant)
            host.spawn_command(PROGRAM, *(meant.get(word, word) for word in command.split()))
        wait_until(lambda: all_vote(hosts), 60, hosts[1].log)
        assert [member["storage"]["mode"] for member in status(hosts)["members"]] == ["file"] * 3
        assert sql(hosts, NOTES) == "old"


def test_only_a_whole_restore_into_another_cluster_is_recorded(node: Cluster, folder: Folder) -> None:
    back_up(node, folder.name)
    ok("restore", node.list, folder.name, "--yes")
    with servers(new_folder("new"), 1) as new:
        restore, one = ("restore", new.list, folder.name, "--yes"), "--database=app.db"
        for options in [["--dry-run"], [one], [one, "--as=copy.db"], [one, "--missing-rows=note"]]:
            ok(*restore, *options)
        assert records(folder) == set()
        name = f"{status(new)['cluster_id']}-{status(node)['cluster_id']}"
        ok(*restore, "--time", rfc3339(time.time()))
        assert records(folder) == {f"{name}.rewound"}
        ok(*restore, one, "--database=users.db")
        assert records(folder) == {f"{name}.rewound", f"{name}.descends"}
        assert "since its restore" in fails("status", "--check", "--backup", folder.name, new.list)


@pytest.mark.parametrize("is_rewound", [False, True])
def test_a_drill_does_not_vouch_for_later_writes(node: Cluster, folder: Folder, is_rewound: bool) -> None:
    back_up(node, folder.name)
    old = f"--from-cluster={status(node)['cluster_id']}"
    with servers(new_folder("new"), 1) as new:
        ok("restore", new.list, folder.name, "--yes", *(["--time", rfc3339(time.time())] if is_rewound else []))
        for name in "app.db", "late.db":
            sql(node, f"{TABLE}; INSERT INTO note VALUES ('late')", name)
        ok("backup", node.list, folder.name)
        assert "is not backed up" in fails("backup", new.list, folder.name)
        messages = run("backup", new.list, folder.name, "--take-over").stderr
        first = max(folder.root.glob("v2/app.db/*"))
        wait_until(lambda: ok("backup", new.list, folder.name, "--keep=1s") and not first.exists(), 30, "the retention")
    assert query_backup(folder, NOTES, "--database=app.db", old) == ["old,late"]
    assert query_backup(folder, NOTES, "--database=late.db") == ["late"]
    assert "--from-cluster" in messages


@pytest.mark.parametrize("own_writes", [0, 40])
def test_a_recovered_copy_does_not_vouch_for_later_writes(node: Cluster, folder: Folder, own_writes: int) -> None:
    back_up(node, folder.name)
    old, write = f"--from-cluster={status(node)['cluster_id']}", "UPDATE note SET text = random();"
    assert node[1].stop() == 0
    shutil.copytree(node[1].dir, "copy")
    node[1].serve()
    sql(node, write * 10 + "UPDATE note SET text = 'late'")
    sql(node, f"{TABLE}; INSERT INTO note VALUES ('late')", "late.db")
    ok("backup", node.list, folder.name)
    assert node[1].stop() == 0
    shutil.rmtree(node[1].dir)
    shutil.move("copy", node[1].dir)
    ok("recover", node[1].dir, "--yes")
    node[1].serve()
    sql(node, write * own_writes + NOTES)
    messages = run("backup", node.list, folder.name).stderr
    first = max(folder.root.glob("v2/app.db/*"))
    sql(node, write * 40)
    ok("backup", node.list, folder.name, "--take-over")
    wait_until(lambda: ok("backup", node.list, folder.name, "--keep=1s") and not first.exists(), 30, "the retention")
    assert query_backup(folder, NOTES, "--database=app.db", old) == ["late"]
    assert query_backup(folder, NOTES, "--database=late.db") == ["late"]
    assert "--from-cluster" in messages


@pytest.mark.parametrize("case", ["complete", "one_write_behind", "earlier_release"])
def test_only_a_recovery_with_all_stored_writes_is_recorded(node: Cluster, folder: Folder, case: str) -> None:
    back_up(node, folder.name)
    assert node[1].stop() == 0
    shutil.copytree(node[1].dir, "copy")
    if case != "complete":
        node[1].serve()
        sql(node, "UPDATE note SET text = 'late'")
        ok("backup", node.list, folder.name)
        assert node[1].stop() == 0
        shutil.rmtree(node[1].dir)
        shutil.move("copy", node[1].dir)
    # The second recovery has a longer log, but no more of the first cluster's.
    for _ in range(2):
        ok("recover", node[1].dir, "--yes")
    if case == "earlier_release":
        identity = node[1].dir / "cluster-id"
        identity.write_text("".join(line for line in identity.read_text().splitlines(True) if "inherits" not in line))
        identity.with_suffix(".copy").unlink()
    node[1].serve()
    done = run("backup", node.list, folder.name)
    assert done.returncode == 0, done.stderr
    is_recorded = any(folder.root.glob("v2/.clusters/*.descends"))
    assert (is_recorded, "--from-cluster" in done.stderr) == (case == "complete", case != "complete")


@pytest.mark.parametrize("record", ["of a diverged recovery", "by hand"])
def test_retention_trusts_no_record_without_proof(node: Cluster, folder: Folder, record: str) -> None:
    back_up(node, folder.name)
    old = status(node)["cluster_id"]
    assert node[1].stop() == 0
    shutil.copytree(node[1].dir, "copy")
    node[1].serve()
    sql(node, "UPDATE note SET text = 'late'")
    ok("backup", node.list, folder.name)
    assert node[1].stop() == 0
    shutil.rmtree(node[1].dir)
    shutil.move("copy", node[1].dir)
    if record != "by hand":
        node[1].serve()
        sql(node, "UPDATE note SET text = random();" * 10)
        assert node[1].stop() == 0
    ok("recover", node[1].dir, "--yes")
    node[1].serve()
    sql(node, NOTES)
    if record == "by hand":
        folder.write(f"v2/.clusters/{status(node)['cluster_id']}-{old}.descends", b"\n")
    ok("backup", node.list, folder.name)
    first = max(folder.root.glob("v2/app.db/*"))
    wait_until(lambda: ok("backup", node.list, folder.name, "--keep=1s") and not first.exists(), 30, "the retention")
    assert query_backup(folder, NOTES, "--database=app.db", "--from-cluster", old) == ["late"]


def test_retention_keeps_restored_rows_that_no_later_backup_has(node: Cluster, folder: Folder) -> None:
    back_up(node, folder.name)
    old = f"--from-cluster={status(node)['cluster_id']}"
    with servers(new_folder("lost"), 1) as lost:
        sql(lost, TABLE)
        ok("backup", lost.list, folder.name, "--take-over")
        ok("restore", lost.list, folder.name, "--yes", old)
    with servers(new_folder("new"), 1) as new:
        ok("restore", new.list, folder.name, "--yes")
        ok("backup", new.list, folder.name)
        first = max(folder.root.glob("v2/app.db/*"))
        wait_until(lambda: ok("backup", new.list, folder.name, "--keep=1s") and not first.exists(), 30, "the retention")
    assert query_backup(folder, NOTES, "--database=app.db", old) == ["old"]


@pytest.mark.parametrize("options", [[], ["--database=app.db"], ["--database=app.db", "--as=app.db"]], ids=["all", "one", "as"])
@pytest.mark.long
def test_retention_keeps_rows_that_a_second_restore_has_replaced(node: Cluster, folder: Folder, options: list[str]) -> None:
    back_up(node, folder.name)
    old = f"--from-cluster={status(node)['cluster_id']}"
    with servers(new_folder("lost"), 1) as lost:
        sql(lost, TABLE)
        ok("backup", lost.list, folder.name, "--take-over")
    with servers(new_folder("new"), 1) as new:
        ok("restore", new.list, folder.name, "--yes", old)
        ok("restore", new.list, folder.name, "--yes", "--database=app.db", "--as=copy.db")
        assert records(folder)
        ok("restore", new.list, folder.name, "--yes", *options)
        if options:
            assert "--take-over" in fails("backup", new.list, folder.name)
        ok("backup", new.list, folder.name, *(["--take-over"] if options else []))
        first = max(folder.root.glob("v2/app.db/*"))
        wait_until(lambda: ok("backup", new.list, folder.name, "--keep=1s") and not first.exists(), 30, "the retention")
    assert query_backup(folder, NOTES, "--database=app.db", old) == ["old"]


def test_restore_from_is_recorded_without_a_backup_of_the_node(node: Cluster, folder: Folder) -> None:
    back_up(node, folder.name)
    with servers(new_folder("new"), 1, "--restore-from", folder.name) as new:
        # Another copy of the same data does not outdate the record.
        ok("backup", node.list, folder.name)
        # A copy for tests does not count as the successor.
        assert json.loads(ok("backup", "--list", "--json", folder.name))["owner"] == status(node)["cluster_id"]
        done = run("backup", new.list, folder.name)
        assert (done.returncode, done.stderr) == (0, "")


@pytest.mark.parametrize("at_start", [False, True])
def test_read_only_keys_restore_and_name_the_record(node: Cluster, monkeypatch: pytest.MonkeyPatch, at_start: bool) -> None:
    store = "s3://backups/db"
    with MockStore() as mock:
        for name, value in {**KEYS, "AWS_ENDPOINT_URL": mock.url}.items():
            monkeypatch.setenv(name, value)
        back_up(node, store)
        mock.override = lambda request: None if request.method in ("GET", "HEAD") else error(403, "AccessDenied")
        with servers(new_folder("new"), 1, *(["--restore-from", store] if at_start else [])) as new:
            messages = new[1].log()
            if not at_start:
                done = run("restore", new.list, store, "--yes")
                assert done.returncode == 0, done.stderr
                messages = done.stderr
            assert sql(new, NOTES) == "old"
            [record] = re.findall(r"create the empty file (\S+)", messages)
            mock.override, mock.objects[f"db/{record}"] = lambda _: None, b""
            done = run("backup", new.list, store)
            assert (done.returncode, done.stderr) == (0, "")
