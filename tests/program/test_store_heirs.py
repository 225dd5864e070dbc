"""A store passes only to its heir, and `--restore-from` neither starts empty nor drops writes unasked."""

from __future__ import annotations

import json
import re
import shutil
import subprocess
import time
from pathlib import Path

import pytest
from mock_store import MockStore, error
from stores import KEYS, Folder, Follower, fails, listed, ok, query_backup, rfc3339, sql, write_and_wait
from support import PROGRAM, free_address, wait_until
from support.harness import Cluster
from support.program import Server, all_vote, run, servers, status
from support.releases import EARLIER_PROGRAM, needs_earlier

pytestmark = pytest.mark.usefixtures("isolated")

READY = " serves /"
ROWS = "SELECT group_concat(a) FROM t"


def new_cluster(name: str, *options: str) -> Cluster:
    Path(name).mkdir()
    return servers(Path(name).resolve(), 1, *options)


def add(cluster: Cluster, value: str) -> None:
    sql(cluster, f"CREATE TABLE IF NOT EXISTS t(a); INSERT INTO t VALUES ('{value}')")


def owner(folder: Folder) -> str:
    return json.loads(ok("backup", "--list", "--json", folder.name))["owner"]


def refused_start(name: str, *options: str) -> str:
    """Returns the log of a first start that must fail."""
    Path(name).mkdir()
    with Cluster(Path(name).resolve(), 1, node=Server) as cluster:
        cluster[1].serve(None, *options)
        wait_until(lambda: not cluster[1].alive or READY in cluster[1].log(), 30, cluster[1].log)
        assert READY not in cluster[1].log()
        return cluster[1].log()


def test_an_unrelated_cluster_gets_the_store_only_by_take_over(node: Cluster, folder: Folder) -> None:
    add(node, "shop")
    ok("backup", node.list, folder.name)
    with new_cluster("blog") as blog:
        add(blog, "blog")
        before = set(folder.root.rglob("*"))
        message = fails("backup", blog.list, folder.name)
        assert "dqlitepy restore" in message and "--take-over" in message
        assert set(folder.root.rglob("*")) == before
        assert run("backup", node.list, folder.name).stderr == ""
        assert query_backup(folder, ROWS) == ["shop"]
        ok("backup", blog.list, folder.name, "--take-over")
        assert query_backup(folder, ROWS) == ["blog"]
        assert "is not backed up" in fails("backup", node.list, folder.name)


def test_a_member_without_restore_from_continues_the_store_only_after_a_restore(node: Cluster, folder: Folder) -> None:
    add(node, "old")
    ok("backup", node.list, folder.name)
    with new_cluster("forgetful", "--backup", folder.name) as new:
        new[1].wait_for_log("is not backed up")
        wait_until(lambda: "another cluster" in run("status", "--check", new.list).stderr, what="the check's fault")
        assert owner(folder) == status(node)["cluster_id"]
        ok("restore", new.list, folder.name, "--yes")
        write_and_wait(new, folder, 1, "INSERT INTO t VALUES ('new')")
    assert query_backup(folder, ROWS) == ["old,new"]


def test_a_restored_cluster_is_an_heir_after_its_recovery_too(node: Cluster, folder: Folder) -> None:
    add(node, "old")
    ok("backup", node.list, folder.name)
    with new_cluster("new", "--restore-from", folder.name) as new:
        assert new[1].stop() == 0
        ok("recover", new[1].dir, "--yes")
        new[1].serve()
        add(new, "new")
        ok("backup", new.list, folder.name)
    assert query_backup(folder, ROWS) == ["old,new"]


def test_the_note_of_an_earlier_rebuild_does_not_hinder_a_recovered_cluster(node: Cluster, folder: Folder) -> None:
    add(node, "old")
    ok("backup", node.list, folder.name)
    assert node[1].stop() == 0
    # A member keeps this note if its cluster has got the store only after its start.
    (node[1].dir / "backup-pending").write_text(json.dumps({"owner": "1" * 32, "heartbeats": []}))
    ok("recover", node[1].dir, "--yes")
    node[1].serve(None, "--restore-from", folder.name, "--backup", folder.name)
    wait_until(lambda: READY in node[1].log() and run(node.list, "app.db", ROWS).returncode == 0, 20, node[1].log)
    write_and_wait(node, folder, 1, "INSERT INTO t VALUES ('new')")
    assert owner(folder) == status(node)["cluster_id"]
    assert query_backup(folder, ROWS) == ["old,new"]


def test_retention_deletes_the_note_of_a_cluster_with_its_last_history(node: Cluster, folder: Folder) -> None:
    """Otherwise each short job would leave a note, and a cluster that returns would seem to have lost its backups."""
    add(node, "row")
    ok("--create", node.list, "other.db", "CREATE TABLE t(a)")
    ok("backup", node.list, folder.name)
    former = owner(folder)
    with new_cluster("heir", "--restore-from", folder.name) as heir:
        backup = ("backup", heir.list, folder.name, "--keep=1s")
        wait_until(lambda: ok(*backup) and not list(folder.root.glob(f"v2/*.db/*{former}*")), 30, "the retention")
    notes = [it.name for it in folder.root.glob("notes/v2/*/*.stored")]
    last = owner(folder)
    ok("delete", node.list, "other.db", "--yes")
    ok("backup", node.list, folder.name, "--take-over")
    ok("restore", node.list, folder.name, "--dry-run")
    assert notes == [f"{last}.stored"] * 2


def test_from_cluster_never_brings_an_unrelated_predecessor(node: Cluster, folder: Folder) -> None:
    add(node, "first")
    ok("backup", node.list, folder.name)
    with new_cluster("second") as second:
        add(second, "second")
        ok("backup", second.list, folder.name, "--take-over")
        chosen = owner(folder)
    [history] = folder.root.glob(f"v2/app.db/*{chosen}*")
    with new_cluster("third", "--restore-from", folder.name) as third:
        wait_until(lambda: ok("backup", third.list, folder.name, "--keep=1s") and not history.exists(), 30, "the retention")
    assert "may have deleted it" in fails("restore", folder.name, "--output", "a.db", "--from-cluster", chosen)
    assert "may have deleted it" in refused_start("fourth", "--restore-from", folder.name, "--restore-from-cluster", chosen)
    assert query_backup(folder, ROWS, "--from-cluster", status(node)["cluster_id"]) == ["first"]


@pytest.mark.parametrize("is_continuous", [False, True])
def test_a_copy_of_a_lone_directory_is_noticed(node: Cluster, folder: Folder, is_continuous: bool) -> None:
    add(node, "shared")
    ok("backup", node.list, folder.name)
    assert node[1].stop() == 0
    Path("copy").mkdir()
    with Cluster(Path("copy").resolve(), 1, node=Server) as copy:
        shutil.copytree(node[1].dir, copy[1].dir, dirs_exist_ok=True)
        for cluster, name in (copy, "copy"), (node, "original"):
            cluster[1].serve()
            add(cluster, name)
        if is_continuous:
            with Follower(copy, folder):
                write_and_wait(copy, folder, 1)
        else:
            ok("backup", copy.list, folder.name)
        check = ("status", "--check", "--backup", folder.name)
        assert "two nodes with one cluster id" in fails(*check, node.list)
        messages = run("backup", node.list, folder.name).stderr
        assert "two nodes with one cluster id" in messages and "restore CLUSTER" not in messages
        histories, began = set(folder.root.glob("v2/app.db/*")), time.time()
        while time.time() < began + 4:
            for cluster in node, copy:
                ok("backup", cluster.list, folder.name, "--keep=1s")
        assert histories < set(folder.root.glob("v2/app.db/*"))
        assert "two nodes with one cluster id" in fails(*check, copy.list)
        assert "--take-over" in fails("restore", folder.name, "--output", "a.db")
    ok("backup", node.list, folder.name, "--take-over")
    ok(*check, node.list)
    assert query_backup(folder, ROWS) == ["shared,original"]
    assert "restore CLUSTER" not in run("backup", "--list", folder.name).stderr


def test_the_history_of_a_copy_is_offered_only_as_a_file(node: Cluster, folder: Folder) -> None:
    add(node, "shared")
    ok("backup", node.list, folder.name)
    assert node[1].stop() == 0
    Path("copy").mkdir()
    with Cluster(Path("copy").resolve(), 1, node=Server) as copy:
        shutil.copytree(node[1].dir, copy[1].dir, dirs_exist_ok=True)
        copy[1].serve()
        for _ in range(5):
            add(copy, "copy")
        ok("backup", copy.list, folder.name)
    node[1].serve()
    add(node, "original")
    messages = run("backup", node.list, folder.name).stderr
    assert "restore CLUSTER" not in messages
    [command] = re.findall(r"`dqlitepy (restore STORE --output FILE .*?)`", messages)
    ok(*command.replace("STORE", folder.name).split())
    assert b"copy" in Path("FILE").read_bytes()


def test_a_lone_node_that_moves_back_and_forth_keeps_its_store(node: Cluster, folder: Folder) -> None:
    add(node, "row")
    first = node[1].address
    for address in free_address(), first:
        ok("backup", node[1].address, folder.name, "--keep=1s")
        assert node[1].stop() == 0
        node[1].address = address
        node[1].serve()
        node[1].wait_for_log(READY)
    oldest = listed(folder)["histories"][0]["id"]
    backup = ("backup", first, folder.name, "--keep=1s")
    wait_until(lambda: ok(*backup) and listed(folder)["histories"][0]["id"] != oldest, 30, "the retention")
    ok("status", "--check", "--backup", folder.name, first)


@pytest.mark.parametrize("kind", ["folder", "missing folder", "bucket"])
def test_restore_from_needs_a_store_that_was_created(folder: Folder, monkeypatch: pytest.MonkeyPatch, kind: str) -> None:
    store = {"folder": folder.name, "missing folder": "missing", "bucket": "s3://backups/typo"}[kind]
    with MockStore() as mock:
        for name, value in {**KEYS, "AWS_ENDPOINT_URL": mock.url}.items():
            monkeypatch.setenv(name, value)
        both = ("--restore-from", store, "--backup", store)
        [command] = re.findall(r"`dqlitepy (backup --create .*?)`", refused_start("new", *both))
        assert not mock.objects and not list(folder.root.iterdir())
        ok(*command.split())
        with servers(Path("new").resolve(), 1, *both) as new:
            add(new, "first")


def test_a_store_that_has_lost_its_histories_gives_no_empty_service(node: Cluster, folder: Folder) -> None:
    ok("backup", "--create", folder.name)
    add(node, "row")
    ok("backup", node.list, folder.name)
    assert "has backups already" in ok("backup", "--create", folder.name)
    shutil.rmtree(folder.root / "v2/app.db")
    both = ("--restore-from", folder.name, "--backup", folder.name)
    assert "has used this store" in refused_start("new", *both)
    ok("backup", "--create", folder.name)
    with servers(Path("new").resolve(), 1, *both) as new:
        add(new, "first")


def delete_files(top: Path) -> None:
    for path in [it for it in top.rglob("*") if it.is_file()]:
        path.unlink()


@pytest.mark.parametrize("evidence", ["*.stored", "*.end"])
@pytest.mark.parametrize("lose", [shutil.rmtree, delete_files])
def test_a_store_that_has_lost_one_database_gives_no_service_without_it(node: Cluster, folder: Folder, lose, evidence) -> None:
    """A killed backup leaves no note of a history's end, and 0.9 leaves only such notes."""
    add(node, "row")
    ok("backup", node.list, folder.name)
    earlier = listed(folder)["restorable"][-1]["to"]
    for name in ("other.db", "deleted.db"):
        ok("--create", node.list, name, "CREATE TABLE t(a)")
    ok("backup", node.list, folder.name)
    ok("delete", node.list, "deleted.db", "--yes")
    ok("backup", node.list, folder.name)
    for name in ("other.db", "deleted.db"):
        lose(folder.root / "v2" / name)
    for note in (folder.root / "notes/v2/other.db").iterdir():
        if not note.match(evidence):
            note.unlink()
    refusal = "has lost all backups of other.db. What to do"
    said = refused_start("new", "--restore-from", folder.name)
    assert refusal in said and refusal in fails("restore", node.list, folder.name, "--yes")
    assert "`dqlitepy restore --database`" in said
    to_time = ("restore", node.list, folder.name, "--dry-run", "--time")
    assert refusal in fails(*to_time, rfc3339(time.time() + 1))
    # Only the note of a history's end tells when it began.
    done = run(*to_time, earlier)
    assert (done.returncode, "other.db is left out" in done.stderr) == ((0, True) if evidence == "*.end" else (1, False))
    # It does not tell whether a history of v1 came before.
    shutil.copytree(Path(__file__).with_name("store-of-0.2") / "v1/gone.db", folder.root / "v1/gone.db")
    assert refusal in fails(*to_time, earlier)
    shutil.rmtree(folder.root / "v1")
    ok("restore", folder.name, "--database", "app.db", "--output", "copy.db")
    ok("delete", node.list, "other.db", "--yes")
    assert refusal in run("status", "--check", "--backup", folder.name, node.list).stderr
    [notes] = set(re.findall(r"such as the folder (\S+)\.\s", said))
    shutil.rmtree(folder.root / notes)
    with servers(Path("new").resolve(), 1, "--restore-from", folder.name) as new:
        assert sql(new, ROWS) == "row"


@pytest.mark.parametrize(("evidence", "is_in_lineage"), [("*.stored", True), ("*.end", True), ("*.stored", False)])
def test_another_clusters_backups_do_not_hide_the_loss_of_the_owners(
    node: Cluster, folder: Folder, evidence, is_in_lineage
) -> None:
    def add_other(cluster: Cluster, value: str) -> None:
        ok("--create", cluster.list, "other.db", f"CREATE TABLE IF NOT EXISTS t(a); INSERT INTO t VALUES ('{value}')")

    add(node, "row")
    if is_in_lineage:
        add_other(node, "old")
    ok("backup", node.list, folder.name)
    former = owner(folder)
    if not is_in_lineage:
        with new_cluster("passed") as passed:
            add_other(passed, "old")
            ok("backup", passed.list, folder.name, "--take-over")
    holder = owner(folder)
    with new_cluster("new") as new:
        ok("restore", new.list, folder.name, "--from-cluster", former, "--yes")
        add_other(new, "new")
        ok("backup", new.list, folder.name, "--take-over")
    last = owner(folder)
    for history in (folder.root / "v2/other.db").glob(f"*{last}*"):
        shutil.rmtree(history)
    notes = list((folder.root / "notes/v2/other.db").glob(f"*{last}*"))
    for note in notes:
        if not note.match(evidence):
            note.unlink()
    refusal = f"has lost the backups of other.db that the cluster {last} has made"
    restore = ("restore", node.list, folder.name, "--dry-run")
    assert refusal in fails(*restore)
    assert refusal in fails(*restore, "--database", "other.db")
    assert refusal in refused_start("third", "--restore-from", folder.name)
    ok(*restore, "--database", "app.db")
    assert query_backup(folder, ROWS, "--database", "other.db", "--from-cluster", holder) == ["old"]
    for note in notes:
        note.unlink(missing_ok=True)
    ok(*restore)


@pytest.mark.parametrize("evidence", ["*.stored", "*.end"])
@pytest.mark.parametrize("follows", [False, True])
def test_a_restore_expects_no_database_that_the_cluster_lacked_too(node: Cluster, folder: Folder, follows, evidence) -> None:
    add(node, "row")
    ok("--create", node.list, "gone.db", "CREATE TABLE t(a)")
    ok("backup", node.list, folder.name)
    ok("delete", node.list, "gone.db", "--yes")
    shutil.rmtree(folder.root / "v2/gone.db")
    for note in (folder.root / "notes/v2/gone.db").iterdir():
        if not note.match(evidence):
            note.unlink()
    restore = ("restore", node.list, folder.name, "--dry-run")
    ok("backup", node.list, folder.name, "--database", "app.db")
    assert "has lost all backups of gone.db" in fails(*restore)
    if follows:
        with Follower(node, folder):
            wait_until(lambda: run(*restore).returncode == 0, 15)
    else:
        ok("backup", node.list, folder.name)
    with new_cluster("new", "--restore-from", folder.name) as new:
        assert sql(new, ROWS) == "row"


def test_a_lone_node_that_got_its_store_late_restarts_without_it(monkeypatch: pytest.MonkeyPatch) -> None:
    store, denied = "s3://backups/shop", error(403, "AccessDenied")
    both = ("--restore-from", store, "--backup", store)
    with MockStore() as mock:
        for name, value in {**KEYS, "AWS_ENDPOINT_URL": mock.url}.items():
            monkeypatch.setenv(name, value)
        ok("backup", "--create", store)
        mock.override = lambda request: denied if request.method == "PUT" else None
        with new_cluster("new", *both) as new:
            assert "could not claim its store yet" in new[1].log()
            mock.override = lambda _: None
            add(new, "row")
            new[1].wait_for_log("stored a full copy of app.db")
            assert new[1].stop() == 0
            mock.override = lambda _: denied
            new[1].serve(None)
            assert ok("--timeout", "15", new.list, "app.db", ROWS) == "row\n"


@pytest.mark.parametrize("left", ["notes", "signs of 0.9", "only the record of the claim"])
def test_a_mark_that_has_outlived_the_backups_gives_no_empty_service(node: Cluster, folder: Folder, left: str) -> None:
    ok("backup", "--create", folder.name)
    mark = (folder.root / "notes/created").read_bytes()
    add(node, "row")
    ok("backup", node.list, folder.name)
    folder.write("notes/created", mark)
    delete_files(folder.root / ("v2" if left == "only the record of the claim" else "v2/app.db"))
    if left != "notes":
        shutil.rmtree(folder.root / "notes/v2")
        for sign in folder.root.glob("v2/.clusters/*.single"):
            sign.write_text(json.dumps({key: value for key, value in json.loads(sign.read_text()).items() if key != "term"}))
    assert "the cluster would start empty" in refused_start("new", "--restore-from", folder.name)
    assert "ready for a first deployment" in ok("backup", "--create", folder.name)
    with servers(Path("new").resolve(), 1, "--restore-from", folder.name) as new:
        add(new, "first")


def test_a_store_stays_new_until_a_deployment_has_a_database(folder: Folder) -> None:
    ok("backup", "--create", folder.name)
    for name in ("first", "second"):
        with new_cluster(name, "--restore-from", folder.name, "--backup", folder.name) as cluster:
            assert cluster[1].stop() == 0


def test_the_claim_of_a_faster_member_does_not_stop_the_founder(folder: Folder) -> None:
    """Leaves the store as it is between that member's claim and its first heartbeat."""
    refused_start("new", "--restore-from", folder.name)
    [identity] = Path("new").glob("*/cluster-id")
    ok("backup", "--create", folder.name)
    claim = f"0000000001-{identity.read_text().split()[0]}.claimed"
    (folder.root / "v2/.clusters").mkdir(parents=True)
    folder.write(f"v2/.clusters/{claim}", b"")
    folder.write("notes/owners.json", json.dumps(claim).encode())
    assert "the cluster would start empty" in refused_start("other", "--restore-from", folder.name)
    with servers(Path("new").resolve(), 1, "--restore-from", folder.name) as new:
        add(new, "first")


def test_no_member_gets_ready_from_a_store_that_was_not_created(folder: Folder, tmp_path: Path) -> None:
    with Cluster(tmp_path, 3, node=Server) as cluster:
        for member in cluster.nodes:
            member.serve(None, "--restore-from", folder.name, "--backup", folder.name)
        wait_until(lambda: any(not it.alive or READY in it.log() for it in cluster.nodes), 60, cluster[1].log)
        assert run("--create", "--timeout", "2", cluster.list, "app.db", "CREATE TABLE t(a)").returncode != 0
        assert not any(READY in it.log() for it in cluster.nodes) and not list(folder.root.iterdir())
        ok("backup", "--create", folder.name)
        [founder] = [it for it in cluster.nodes if not it.alive]
        founder.serve(None, "--restore-from", folder.name, "--backup", folder.name)
        for member in cluster.nodes:
            member.wait_for_log(READY)


def test_an_option_that_was_left_in_place_drops_no_writes(node: Cluster, folder: Folder) -> None:
    add(node, "good")
    ok("backup", node.list, folder.name)
    rewind = ("--restore-from", folder.name, "--restore-time", rfc3339(time.time() + 0.001))
    add(node, "accident")
    ok("backup", node.list, folder.name)
    options = (*rewind, "--backup", folder.name)
    with new_cluster("rewound", *options) as rewound:
        write_and_wait(rewound, folder, 1, "INSERT INTO t VALUES ('later')")
        assert rewound[1].stop() == 0
    [chosen] = re.findall(r"add (--restore-from-cluster \w+)", refused_start("again", *options))
    assert query_backup(folder, ROWS) == ["good,later"]
    with new_cluster("staging", *rewind) as staging:
        assert sql(staging, ROWS) == "good"
        assert "is not backed up" in fails("backup", staging.list, folder.name)
    options = (*options, *chosen.split())
    with new_cluster("on_purpose", *options) as on_purpose:
        write_and_wait(on_purpose, folder, 2, "INSERT INTO t VALUES ('latest')")
        assert on_purpose[1].stop() == 0
    [dismissal] = re.findall(r"would drop its writes.* create the empty file (\S+)", refused_start("once_more", *options))
    assert query_backup(folder, ROWS) == ["good,latest"]
    folder.write(dismissal, b"")
    with new_cluster("dismissed", *options) as dismissed:
        assert sql(dismissed, ROWS) == "good"


@needs_earlier
def test_members_of_two_releases_share_the_store(folder: Folder, tmp_path: Path) -> None:
    earlier = Path(EARLIER_PROGRAM)
    subprocess.run([earlier, "backup", "--create", folder.name], check=True, timeout=60)
    with Cluster(tmp_path, 3, node=Server) as cluster:
        for member in cluster.nodes:
            member.arguments = ("--restore-from", folder.name, "--backup", folder.name, "--require-tls", "no")
            member.serve(program=earlier)
        wait_until(lambda: all_vote(cluster), 30, "three voters")
        write_and_wait(cluster, folder, 1, "CREATE TABLE t(a)")
        for number, member in enumerate(cluster.nodes):
            assert member.stop() == 0
            member.serve()
            wait_until(lambda: all_vote(cluster), 30, "three voters")
            write_and_wait(cluster, folder, 2 + number, f"INSERT INTO t VALUES ({number})")
            for program in earlier, PROGRAM:
                subprocess.run([program, "backup", cluster.list, folder.name], check=True, timeout=60)
        ok("status", "--check", "--backup", folder.name, cluster.list)
    assert [path.suffix for path in folder.root.glob("v2/.clusters/0000000*-*")] == [".claimed"]
    subprocess.run([earlier, "backup", "--verify", folder.name], check=True, timeout=60)
    assert query_backup(folder, ROWS) == ["0,1,2"]
