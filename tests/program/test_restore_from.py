"""`serve --restore-from`: clients wait for it, and it can go back to a time."""

from __future__ import annotations

import os
import re
import shutil
import subprocess
import threading
import time
from collections.abc import Iterator
from pathlib import Path

import pytest
from mock_store import MockStore, Request
from stores import KEYS, Folder, fails, ok, rfc3339, sql
from support import PROGRAM, free_address, wait_until
from support.harness import Cluster
from support.program import Server, all_vote, run, servers

pytestmark = pytest.mark.usefixtures("isolated")

STORE = "s3://backups/db"
TABLE = "CREATE TABLE IF NOT EXISTS t(a)"


@pytest.fixture
def downloads(isolated: None, node: Cluster, monkeypatch: pytest.MonkeyPatch) -> Iterator[threading.Event]:
    """STORE has a backup of app.db, but delivers it only after the event is set."""
    allowed = threading.Event()

    def wait(request: Request) -> None:
        if request.path.endswith(".lz4"):
            allowed.wait(120)

    with MockStore() as mock:
        for name, value in {**KEYS, "AWS_ENDPOINT_URL": mock.url}.items():
            monkeypatch.setenv(name, value)
        sql(node, f"{TABLE}; INSERT INTO t VALUES ('old')")
        ok("backup", node.list, STORE)
        mock.override = wait
        yield allowed
        allowed.set()


@pytest.mark.parametrize("count", [1, 3])
def test_an_early_application_waits_for_the_restore(downloads: threading.Event, tmp_path: Path, count: int) -> None:
    (tmp_path / "new").mkdir()
    with Cluster(tmp_path / "new", count, node=Server) as cluster:
        for member in cluster.nodes:
            member.serve(None, "--restore-from", STORE)
        claim = [cluster.list, "dqlitepy-restore-from", "SELECT address FROM owner"]
        wait_until(lambda: run(*claim).returncode == 0, 30, "the start of the restore")
        if count > 1:
            # Another leader holds the clients too, and gives way to the member that restores.
            wait_until(lambda: all_vote(cluster), 30, "three voters")
            transfer = ["transfer", cluster.list, cluster.nodes[1].address, "--yes"]
            wait_until(lambda: run(*transfer).returncode == 0, what="another leader")
        assert run("--create", "--timeout", "1", cluster.list, "app.db", TABLE).returncode == 3
        statements = f"{TABLE}; INSERT INTO t VALUES ('new'); SELECT group_concat(a) FROM t"
        with subprocess.Popen([PROGRAM, "--create", cluster.list, "app.db", statements], stdout=subprocess.PIPE) as application:
            downloads.set()
            assert application.communicate()[0] == b"old,new\n"
        for member in cluster.nodes:
            member.wait_for_log(" serves ")


def test_a_killed_restore_continues_and_leaves_no_file(
    downloads: threading.Event, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.delenv("TMPDIR", raising=False)
    (tmp_path / "new").mkdir()
    with Cluster(tmp_path / "new", 1, node=Server) as cluster:
        [member] = cluster.nodes
        member.serve(None, "--restore-from", STORE)
        wait_until(lambda: list(Path(member.dir).glob(".dqlitepy-*")), 30, "a temporary file in the data directory")
        member.kill()
        downloads.set()
        member.serve(None, "--restore-from", STORE)
        member.wait_for_log(" serves ")
        assert (sql(cluster, "SELECT a FROM t"), list(Path(member.dir).glob(".dqlitepy-*"))) == ("old", [])


def test_a_resumed_restore_does_not_mix_states(node: Cluster, folder: Folder, tmp_path: Path) -> None:
    def store(value: str) -> None:
        for database in ("a.db", "b.db"):
            sql(node, f"{TABLE}; DELETE FROM t; INSERT INTO t VALUES ('{value}')", database)
        ok("backup", node.list, folder.name)

    store("old")
    earlier = rfc3339(time.time() + 0.001)
    store("new")
    shutil.copytree(folder.root, "intact")
    for path in folder.root.glob("v2/b.db/*/*.lz4"):
        path.write_bytes(bytes(path.stat().st_size))
    (tmp_path / "new").mkdir()
    with Cluster(tmp_path / "new", 1, node=Server) as cluster:
        [member] = cluster.nodes
        serve = ["serve", member.dir, "--address", member.address, "--restore-from"]
        # A start that has restored nothing does not bind the next one.
        assert "has no backup of" in fails(*serve, folder.name, "--restore-time", "2020-01-01T00:00:00Z")
        assert "restored a.db" in fails(*serve, folder.name)
        for other in ([folder.name, "--restore-time", earlier], ["intact"]):
            [advice] = re.findall(r"restored a.db from another .* start with `(.*)` again", fails(*serve, *other))
        shutil.copytree("intact", folder.root, dirs_exist_ok=True)
        member.serve(None, *advice.split())
        member.wait_for_log(" serves ")
        assert [sql(cluster, "SELECT a FROM t", database) for database in ("a.db", "b.db")] == ["new", "new"]


def test_a_new_cluster_can_start_with_an_earlier_state(node: Cluster, folder: Folder, tmp_path: Path) -> None:
    too_early = rfc3339(time.time() - 3600)
    sql(node, f"{TABLE}; INSERT INTO t VALUES ('good')")
    ok("backup", node.list, folder.name)
    good = rfc3339(time.time() + 0.001)
    sql(node, "UPDATE t SET a = 'accident'")
    ok("backup", node.list, folder.name)
    serve = ["serve", "refused", "--address", free_address(), "--restore-from", folder.name, "--restore-time"]
    assert "the earliest backup of app.db" in fails(*serve, too_early)
    # Each restart would mean another time.
    assert run(*serve, "10 minutes ago").returncode == 2
    (tmp_path / "new").mkdir()
    with servers(tmp_path / "new", 1, "--restore-from", folder.name, "--restore-time", good) as cluster:
        assert sql(cluster, "SELECT a FROM t") == "good"


def test_a_time_may_be_what_date_prints(folder: Folder, node: Cluster) -> None:
    def date(zone: str, *options: str) -> str:
        command = ["date", "--date", f"@{int(time.time()) + 60}", *options]
        return subprocess.check_output(command, env=os.environ | {"TZ": zone, "LC_ALL": "C"}, text=True).strip()

    sql(node, TABLE)
    ok("backup", node.list, folder.name)
    restore = ["restore", folder.name, "--output", "copy.db", "--dry-run", "--time"]
    for text in (date("CST-8", "-u"), date("CST-8", "-R"), date("CST+6", "-R")):
        assert "Restore app.db" in ok(*restore, text)
    done = run(*restore, date("CST+6"))
    assert (done.returncode, "ambiguous" in done.stderr) == (2, True)
