"""A lone node holds its clients while its backup store has later writes."""

from __future__ import annotations

import re
import shlex
import shutil
import subprocess
import threading
from pathlib import Path

import pytest
from mock_store import MockStore
from stores import KEYS, RECIPIENT, Folder, fails, ok, query_backup, sql, write_and_wait
from support import PROGRAM, wait_until
from support.harness import Cluster
from support.program import Server, run, servers

pytestmark = pytest.mark.usefixtures("isolated")

ROWS = "SELECT count(*) FROM t"
INSERT = "INSERT INTO t VALUES (1);"
CAUSES = {
    "set_back": "its data directory was set back",
    "recovered": "its recovery has dropped them",
    "replaced": "another cluster has continued its data",
}


def is_held(server: Server, *options: str, listed: str | None = None) -> bool:
    """Starts the node, and waits until it says whether it serves."""
    server.serve(listed, *options)
    return wait_until(lambda: re.search("does not get ready| serves /", server.log()), 30, server.log)[0] != " serves /"


def advice(server: Server, command: str) -> list[str]:
    return shlex.split(re.findall(rf"`dqlitepy ({command} .*?)`", server.log())[-1])


def stop_and_copy(server: Server, source: Path, target: Path) -> None:
    assert server.stop() == 0
    shutil.rmtree(target, ignore_errors=True)
    shutil.copytree(source, target)


def set_back(node: Cluster, store: str) -> None:
    """Leaves the stopped node with 1 of the store's 21 rows, and without one of its databases."""
    sql(node, f"CREATE TABLE t(a); {INSERT}")
    stop_and_copy(node[1], node[1].dir, Path("volume"))
    node[1].serve()
    sql(node, INSERT * 20)
    sql(node, "CREATE TABLE t(a)", "later.db")
    ok("backup", node.list, store)
    stop_and_copy(node[1], Path("volume"), node[1].dir)


def replace(node: Cluster, store: str, tmp_path: Path) -> None:
    """Gives the store of the stopped node to a successor, which adds 20 rows."""
    (tmp_path / "new").mkdir()
    with servers(tmp_path / "new", 1, "--restore-from", store) as new:
        sql(new, INSERT * 20)
        ok("backup", new.list, store, "--take-over")


def fall_behind(node: Cluster, store: str, tmp_path: Path, cause: str) -> None:
    """Leaves the stopped node with 1 of the store's 21 rows. `cause` is one of CAUSES."""
    if cause == "replaced":
        sql(node, f"CREATE TABLE t(a); {INSERT}")
        ok("backup", node.list, store)
        assert node[1].stop() == 0
        replace(node, store, tmp_path)
    else:
        set_back(node, store)
    if cause == "recovered":
        ok("recover", node[1].dir, "--yes")


def stays_held_without_store(server: Server, folder: Folder, *options: str) -> None:
    """A store on a disk that is not mounted looks empty."""
    folder.root.rename("unmounted")
    assert is_held(server, *options)
    assert "now fails or lacks them" in server.log()
    assert server.stop() == 0
    shutil.rmtree(folder.root)
    Path("unmounted").rename(folder.root)


@pytest.mark.parametrize(("remedy", "rows"), [("restore", "21"), ("backup", "1")])
def test_a_volume_that_was_set_back_waits_for_a_decision(node: Cluster, folder: Folder, remedy: str, rows: str) -> None:
    server, backup = node[1], ("--backup", folder.name)
    set_back(node, folder.name)
    assert is_held(server, *backup)
    assert "waits for the store" in fails("--timeout", "1", node.list, "app.db", ROWS, code=3)
    assert "accepts no clients" in fails("status", "--check", node.list)
    assert server.stop() == 0
    ok(*advice(server, "extract"))
    assert Path("FOLDER/app.db").exists()
    stays_held_without_store(server, folder, *backup)
    server.serve()
    wait_until(lambda: "does not start without --backup" in server.log() and not server.alive, 30, server.log)
    # Writes that make the log longer than the store's do not hide the loss. An application with the library ignores the mark.
    shutil.move(server.dir / "backup-behind", "mark")
    assert not is_held(server)
    shutil.move("mark", server.dir / "backup-behind")
    sql(node, "CREATE TABLE t(a);" + INSERT * 40, "own.db")
    assert "that the cluster has lost" in fails("status", "--check", *backup, node.list)
    assert server.stop() == 0
    assert is_held(server, *backup)
    ok(*advice(server, remedy), *(["--yes"] if remedy == "restore" else []))
    assert sql(node, ROWS) == rows
    write_and_wait(node, folder, 1)
    assert server.stop() == 0
    assert not is_held(server, *backup)
    assert query_backup(folder, ROWS, "--database", "app.db") == [int(rows)]


def test_a_silent_store_holds_nobody_then_or_later(node: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    server, store, answers = node[1], "s3://backups/shop", threading.Event()
    with MockStore() as mock:
        for name, value in {**KEYS, "AWS_ENDPOINT_URL": mock.url}.items():
            monkeypatch.setenv(name, value)
        set_back(node, store)
        assert not is_held(server)
        assert "that the cluster has lost" in fails("status", "--check", "--backup", store, node.list)
        assert server.stop() == 0
        mock.override = lambda _: answers.wait(60) and None
        try:
            assert not is_held(server, "--backup", store)
        finally:
            answers.set()
        assert "without knowing whether" in server.log()
        wait_until(lambda: sum(key.endswith(".kept") for key in list(mock.objects)) == 2, 30, server.log)
        assert server.stop() == 0
        # The history of later.db is still ahead of the node's log.
        assert not is_held(server, "--backup", store)


def test_a_killed_container_does_not_serve_after_its_successor(folder: Folder, tmp_path: Path) -> None:
    both = ("--restore-from", folder.name, "--backup", folder.name)
    ok("backup", "--create", folder.name)
    (tmp_path / "new").mkdir()
    with servers(tmp_path, 1, *both) as old:
        write_and_wait(old, folder, 1, f"CREATE TABLE t(a); {INSERT}")
        old[1].kill()
        with servers(tmp_path / "new", 1, "--restore-from", folder.name) as new:
            sql(new, INSERT)
            # A take-over spares the successor the wait for the old heartbeat.
            ok("backup", new.list, folder.name, "--take-over")
        assert is_held(old[1])
        assert "another cluster has continued its data" in old[1].log()
        assert run("--timeout", "1", old.list, "app.db", ROWS).returncode == 3
        ok("restore", old.list, folder.name, "--yes")
        write_and_wait(old, folder, 2, INSERT)
        assert query_backup(folder, ROWS) == [3]


@pytest.mark.parametrize("cause", ["another cluster has continued its data", "its recovery has dropped them"])
def test_each_hold_outlasts_a_restart_without_the_store(node: Cluster, folder: Folder, tmp_path: Path, cause: str) -> None:
    server, backup = node[1], ("--backup", folder.name)
    fall_behind(node, folder.name, tmp_path, "recovered" if "recovery" in cause else "replaced")
    assert is_held(server, *backup)
    assert cause in server.log()
    assert server.stop() == 0
    stays_held_without_store(server, folder, *backup)
    assert is_held(server, *backup)
    ok("restore", node.list, folder.name, "--yes")
    assert sql(node, ROWS) == "21" and not (server.dir / "backup-behind").exists()


@pytest.mark.long
@pytest.mark.parametrize("evidence", ["foreign", "partial"])
@pytest.mark.parametrize("cause", CAUSES)
def test_only_the_awaited_store_ends_a_hold(node: Cluster, folder: Folder, tmp_path: Path, cause: str, evidence: str) -> None:
    server, other = node[1], tmp_path / "other"
    fall_behind(node, folder.name, tmp_path, cause)
    assert is_held(server, "--backup", folder.name)
    assert server.stop() == 0
    if evidence == "foreign":
        (tmp_path / "project").mkdir()
        with servers(tmp_path / "project", 1) as project:
            sql(project, "CREATE TABLE t(a)")
            ok("backup", project.list, other)
    else:
        # The record of a descent would suffice to show a successor.
        shutil.copytree(folder.root / "v2/.clusters", other / "v2/.clusters", ignore=shutil.ignore_patterns("*.descends"))
    assert is_held(server, "--backup", str(other))
    assert "now fails or lacks them" in server.log()
    if evidence == "foreign":
        assert server.stop() == 0
        other = folder.root
        assert is_held(server, "--backup", folder.name)
    else:
        shutil.copytree(folder.root, other, dirs_exist_ok=True)
    server.wait_for_log(CAUSES[cause])
    ok("restore", node.list, other, "--yes")
    assert sql(node, ROWS) == "21" and not (server.dir / "backup-behind").exists()


@pytest.mark.long
@pytest.mark.parametrize(
    ("remedy", "rows"), [(("restore", "--yes"), 41), (("backup", "--take-over"), 1)], ids=["restore", "backup"]
)
def test_one_command_ends_the_hold_of_a_node_that_was_set_back_and_replaced(
    node: Cluster, folder: Folder, tmp_path: Path, remedy: tuple[str, str], rows: int
) -> None:
    set_back(node, folder.name)
    replace(node, folder.name, tmp_path)
    assert is_held(node[1], "--backup", folder.name)
    ok(*remedy, node.list, folder.name)
    assert sql(node, ROWS) == str(rows)
    write_and_wait(node, folder, 1)
    assert query_backup(folder, ROWS, "--database", "app.db") == [rows]


@pytest.mark.long
def test_a_recovery_of_a_held_node_neither_ends_nor_prolongs_the_hold(node: Cluster, folder: Folder, tmp_path: Path) -> None:
    server, owners = node[1], tmp_path / "owners"
    set_back(node, folder.name)
    assert is_held(server, "--backup", folder.name)
    assert server.stop() == 0
    ok("recover", server.dir, "--yes")
    shutil.copytree(folder.root / "v2/.clusters", owners / "v2/.clusters")
    assert is_held(server, "--backup", str(owners))
    assert server.stop() == 0
    assert is_held(server, "--backup", folder.name)
    ok("restore", node.list, folder.name, "--yes")
    assert sql(node, ROWS) == "21"


@pytest.mark.long
def test_a_mark_that_cannot_be_written_is_reported_and_holds(node: Cluster, folder: Folder) -> None:
    server, mark = node[1], node[1].dir / "backup-behind"
    set_back(node, folder.name)
    mark.symlink_to("missing/mark")
    assert is_held(server, "--backup", folder.name)
    assert "backup-behind cannot be written" in server.log()
    mark.unlink()
    wait_until(mark.exists, 30, server.log)
    assert server.stop() == 0
    # A full disk leaves an empty file.
    mark.write_text("")
    stays_held_without_store(server, folder, "--backup", folder.name)
    assert is_held(server, "--backup", folder.name)
    ok("restore", node.list, folder.name, "--yes")
    assert sql(node, ROWS) == "21"


def test_a_held_node_with_a_list_takes_no_members(node: Cluster, folder: Folder, address: str) -> None:
    set_back(node, folder.name)
    assert is_held(node[1], "--backup", folder.name, listed=f"{node.list},{address}")
    log, command = Path("joins.log"), [PROGRAM, "serve", "joins", "--address", address, "--cluster", f"{node.list},{address}"]
    with log.open("w") as file, subprocess.Popen(command, stderr=file) as process:
        try:
            wait_until(lambda: "accepts members afterwards" in log.read_text(), 60, log.read_text)
            ok(*advice(node[1], "restore"), "--yes")
            wait_until(lambda: " serves " in log.read_text(), 60, log.read_text)
            assert sql(node, ROWS) == "21"
        finally:
            process.kill()


def test_the_right_volume_serves_after_a_start_on_the_wrong_one(node: Cluster, folder: Folder) -> None:
    server, backup = node[1], ("--backup", folder.name)
    sql(node, f"CREATE TABLE t(a); {INSERT}")
    stop_and_copy(server, server.dir, Path("wrong"))
    server.serve()
    sql(node, INSERT * 20)
    ok("backup", node.list, folder.name)
    stop_and_copy(server, server.dir, Path("right"))
    assert not is_held(server)
    stop_and_copy(server, Path("wrong"), server.dir)
    assert is_held(server, *backup)
    stop_and_copy(server, Path("right"), server.dir)
    assert not is_held(server, *backup)
    assert sql(node, ROWS) == "21" and not list(Path(folder.name).rglob("*.ahead"))


def test_a_slow_store_that_answers_holds_the_node(node: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    store, never = "s3://backups/shop", threading.Event()
    with MockStore() as mock:
        for name, value in {**KEYS, "AWS_ENDPOINT_URL": mock.url}.items():
            monkeypatch.setenv(name, value)
        set_back(node, store)
        # The comparison needs several requests in turn, and so takes over 3 s.
        mock.override = lambda _: never.wait(1.1) or None
        assert is_held(node[1], "--backup", store)


def test_a_recovery_does_not_end_the_hold_of_a_replaced_node(folder: Folder, tmp_path: Path) -> None:
    both = ("--restore-from", folder.name, "--backup", folder.name)
    ok("backup", "--create", folder.name)
    (tmp_path / "new").mkdir()
    with servers(tmp_path, 1, *both) as old:
        write_and_wait(old, folder, 1, f"CREATE TABLE t(a); {INSERT}")
        assert old[1].stop() == 0
        with servers(tmp_path / "new", 1, *both) as new:
            write_and_wait(new, folder, 2, INSERT)
            assert new[1].stop() == 0
        ok("recover", old[1].dir, "--yes")
        assert is_held(old[1])
        ok("restore", old.list, folder.name, "--yes")
        assert sql(old, ROWS) == "2"


def test_a_take_over_leaves_no_plain_copy_in_an_encrypted_store(node: Cluster, folder: Folder) -> None:
    sql(node, f"CREATE TABLE t(a); {INSERT}")
    ok("backup", node.list, folder.name, "--recipient", RECIPIENT)
    assert "add --recipient" in fails("backup", node.list, folder.name, "--take-over")
    ok("backup", node.list, folder.name, "--take-over", "--recipient", RECIPIENT)
    assert not list(Path(folder.name).rglob("*.lz4"))
