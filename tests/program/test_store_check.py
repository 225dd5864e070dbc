"""`status --check --backup` plans a restore. DQLITEPY_TEST_SEED chooses the files that the store loses."""

from __future__ import annotations

import json
import random
import re
import subprocess
import sys
from collections import Counter
from contextlib import ExitStack
from pathlib import Path

import pytest
from mock_store import MockStore, error
from stores import IDENTITY, KEYS, OTHER_IDENTITY, OTHER_RECIPIENT, RECIPIENT, Folder, Follower, fails, ok, query_backup, sql
from support import PROGRAM, ROOT, wait_until
from support.harness import Cluster
from support.program import Server, run, servers, status
from support.seeds import chosen_seed

pytestmark = pytest.mark.usefixtures("isolated")

NAMES = ["app.db", "b.db"]
ENCRYPTED = f"--recipient={RECIPIENT}"
WRITER = """
import sqlite3, sys, time
databases = [sqlite3.connect(f"{sys.argv[1]}/{name}", isolation_level=None, timeout=60) for name in ("app.db", "b.db")]
for number in range(100_000):
    databases[number % 2].executescript("CREATE TABLE IF NOT EXISTS t(a); INSERT INTO t VALUES (1)")
    time.sleep(0.02)
"""


def check(cluster: Cluster, store: str, *options: str) -> subprocess.CompletedProcess[str]:
    return run("status", "--check", "--backup", store, cluster.list, *options)


def wait_for_heartbeat(folder: Folder) -> None:
    wait_until(lambda: any(folder.root.glob("v2/.clusters/*.heartbeat")), 60, "the backup's start")


@pytest.mark.parametrize("rounds", [6, pytest.param(40, marks=pytest.mark.long)])
def test_a_store_that_has_lost_files_passes_only_with_all_writes(node: Cluster, folder: Folder, rounds: int) -> None:
    chance, rows = random.Random(chosen_seed(1)), Counter(NAMES)
    for name in NAMES:
        sql(node, "CREATE TABLE t AS SELECT 1 AS a", name)
    with Follower(node, folder, "--full-every=10s"):
        wait_for_heartbeat(folder)
        for number in range(rounds):
            name = chance.choice(NAMES)
            sql(node, "INSERT INTO t VALUES (1)", name)
            rows[name] += 1
            ok("status", "--check", "--backup", folder.name, node.list)
            # The running backup would repair its own store. Files that vanish during the copy are further losses.
            copy = Folder(Path(f"copy-{number}").resolve())
            subprocess.run(["cp", "-rT", folder.root, copy.root], check=False)
            files = sorted(path for path in copy.root.rglob("*") if path.is_file())
            newest = [path for path in files if path.parent.parent.name == name][-chance.randint(1, 3) :]
            for path in (lost := chance.sample(files, chance.randint(1, 2)) if number % 2 else newest):
                path.unlink()
            if check(node, copy.name, "--timeout=1").returncode == 0:
                assert {it: query_backup(copy, "SELECT count(*) FROM t", "--database", it)[0] for it in NAMES} == rows, lost


@pytest.mark.parametrize("rounds", [4, pytest.param(40, marks=pytest.mark.long)])
def test_a_healthy_store_passes_under_load(folder: Folder, tmp_path: Path, rounds: int) -> None:
    (data := tmp_path / "data").mkdir()
    with Cluster(tmp_path, 1, node=Server) as cluster:
        backup = ["--backup", folder.name, "--backup-full-every=3s", "--backup-keep=1s"]
        program = [sys.executable, "-c", WRITER, data]
        cluster[1].spawn_command(PROGRAM, "run", "--databases", data, "--address", cluster.list, *backup, "--", *program)
        wait_until(lambda: any(folder.root.glob("v2/b.db_*/*/*.lz4")), 60, cluster[1].log)
        for _ in range(rounds):
            rows = int(ok(cluster.list, "app.db", "SELECT count(*) FROM t"))
            done = check(cluster, folder.name)
            assert (done.returncode, folder.name in done.stderr) == (0, False), done.stderr
            assert query_backup(folder, "SELECT count(*) FROM t", "--database=app.db")[0] >= rows
        cluster[1].stop()


def test_damage_of_a_database_that_only_the_store_has_fails_the_check(node: Cluster, folder: Folder) -> None:
    for name in NAMES:
        sql(node, "CREATE TABLE t(a)", name)
    ok("backup", node.list, folder.name)
    ok("delete", node.list, "b.db", "--yes")
    next(folder.root.glob("v2/b.db/*/*.lz4")).unlink()
    for command in ["restore", node.list, folder.name, "--yes"], ["status", "--check", "--backup", folder.name, node.list]:
        assert "b.db cannot be restored" in fails(*command)


@pytest.mark.long
def test_a_wait_of_over_a_minute_blames_no_clock(node: Cluster, folder: Folder) -> None:
    for name in NAMES:
        sql(node, "CREATE TABLE t(a)", name)
    with Follower(node, folder, "--database=app.db"):
        wait_for_heartbeat(folder)
        done = run("status", "--check", "--backup", folder.name, node.list, "--timeout=70", timeout=100)
    assert done.returncode == 1 and "lacks this cluster's b.db" in done.stderr, done.stderr


@pytest.mark.long
def test_an_idle_node_notices_that_its_bucket_was_deleted(tmp_path: Path) -> None:
    with MockStore() as mock, Cluster(tmp_path, 1, node=Server) as cluster:
        cluster[1].serve(None, "--backup=s3://backups/db", program=None, AWS_ENDPOINT_URL=mock.url, **KEYS)
        sql(cluster, "CREATE TABLE t(a)")
        cluster[1].wait_for_log("stored a full copy")
        mock.override = lambda _: error(404, "NoSuchBucket")
        wait_until(lambda: any("the backup of" in it for it in status(cluster)["faults"]), 60, cluster[1].log)
        mock.objects.clear()
        mock.override = lambda _: None
        wait_until(lambda: status(cluster)["healthy"], 60, cluster[1].log)
        assert any(name.endswith(".db.lz4") for name in list(mock.objects))


@pytest.mark.parametrize(
    ("first", "second", "fault"),
    [
        (["--keep=30d"], ["--keep=1h"], "has a --keep of 3600 s"),
        ([ENCRYPTED], [], "stores plain copies"),
        ([ENCRYPTED], [f"--recipient={OTHER_RECIPIENT}"], "has another --recipient"),
        ([ENCRYPTED, "--database=app.db"], ["--keep=1h", "--database=b.db"], None),
    ],
    ids=["keep", "plain", "recipient", "other_databases"],
)
def test_processes_with_harmful_differences_fail_the_check(
    node: Cluster, folder: Folder, first: list[str], second: list[str], fault: str | None
) -> None:
    for name in NAMES:
        sql(node, "CREATE TABLE t(a)", name)
    with Follower(node, folder, *first):
        wait_for_heartbeat(folder)
        with Follower(node, folder, *second, log="second.log") as other:
            wait_until(lambda: len(list(folder.root.glob("notes/peers/settings/*"))) == 2, 30, "the settings of both")
            done = check(node, folder.name)
            assert done.returncode == bool(fault), done.stderr
            assert not fault or (fault in done.stderr and f"process {other.process.pid} " in done.stderr)
        ok("status", "--check", "--backup", folder.name, node.list)


def test_a_process_is_compared_with_the_members(folder: Folder, tmp_path: Path) -> None:
    with servers(tmp_path, 1, "--backup", folder.name, "--backup-recipient", RECIPIENT) as node, Follower(node, folder) as plain:
        wait_until(lambda: "stores plain copies" in check(node, folder.name).stderr, 30, "the fault")
        plain.stop()
        assert not any(folder.root.glob("notes/peers/settings/*"))


def test_a_key_restores_the_newest_state_or_names_its_time(node: Cluster, folder: Folder) -> None:
    def restored(key: str, *options: str) -> list[int]:
        return [query_backup(folder, "SELECT a FROM t", "--database", it, "--identity", key, *options)[0] for it in NAMES]

    for name in NAMES:
        sql(node, "CREATE TABLE t AS SELECT 1 AS a", name)
    for recipient in RECIPIENT, *[OTHER_RECIPIENT] * 3:
        ok("backup", node.list, folder.name, "--recipient", recipient)
    assert restored(IDENTITY) == restored(OTHER_IDENTITY) == [1, 1]
    sql(node, "UPDATE t SET a = 2")
    ok("backup", node.list, folder.name, "--recipient", OTHER_RECIPIENT)
    [advised] = re.findall(r"--time (\S+)", fails("restore", node.list, folder.name, "--yes", "--identity", IDENTITY))
    assert sql(node, "SELECT a FROM t") == "2"
    assert (restored(IDENTITY, "--time", advised), restored(OTHER_IDENTITY)) == ([1, 1], [2, 1])


def test_each_cluster_that_was_not_carried_over_is_listed(node: Cluster, folder: Folder) -> None:
    def named(done: subprocess.CompletedProcess[str]) -> dict[str, str]:
        assert done.returncode == 0, done.stderr
        return dict(re.findall(r"--from-cluster (\w+) \(as of \d{4}-\S+, (\d+)\.\d+ KiB\)", done.stderr))

    sql(node, "CREATE TABLE t AS SELECT zeroblob(40000) AS a")
    ok("backup", node.list, folder.name)
    ids = [status(node)["cluster_id"]]
    with ExitStack() as stack:
        for name in "second", "third":
            Path(name).mkdir()
            new = stack.enter_context(servers(Path(name).resolve(), 1))
            sql(new, "CREATE TABLE t(a)")
            assert set(named(run("backup", new.list, folder.name, "--take-over"))) == set(ids)
            ids.append(status(new)["cluster_id"])
        full, empty, present = ids
        restore = ("restore", new.list, folder.name, "--yes")
        assert named(check(new, folder.name)) == named(run(*restore, "--dry-run")) == {empty: "8", full: "44"}
        assert set(named(run(*restore, "--from-cluster", empty))) == {full, present}
        assert set(named(check(new, folder.name))) == {full}
        folder.write(f"v2/.clusters/{full}.dismissed", b"")
        assert named(check(new, folder.name)) == {}
        ok(*restore, "--from-cluster", full)
        assert sql(new, "SELECT length(a) FROM t") == "40000"


def test_the_lifecycle_rules_match_only_heartbeats_and_leases(node: Cluster, folder: Folder) -> None:
    [text] = re.findall(r"```json\n(.*?)```", (ROOT / "docs/reference/backup-rules.md").read_text(), re.S)
    rules = json.loads(text)["Rules"]
    assert all(set(rule) == {"Status", "Filter", "NoncurrentVersionExpiration"} for rule in rules)
    filters = [rule["Filter"].get("And", rule["Filter"]) for rule in rules]
    sql(node, "CREATE TABLE t(a)")
    ok("backup", node.list, folder.name)
    Path("new").mkdir()
    with servers(Path("new").resolve(), 1, "--restore-from", folder.name, "--backup", folder.name) as new, Follower(new, folder):
        wait_until(lambda: all(any(folder.root.glob(it)) for it in ("v1/.lease.json", "notes/peers/*.json")), 30, "the leases")
    sizes = {f"shop/{path.relative_to(folder.root)}": path.stat().st_size for path in folder.root.rglob("*") if path.is_file()}
    matched = {
        name
        for name in sizes
        for it in filters
        if name.startswith(it["Prefix"]) and sizes[name] > it.get("ObjectSizeGreaterThan", -1)
    }
    assert matched == {name for name in sizes if name.endswith((".heartbeat", ".single", ".json"))} - {"shop/notes/owners.json"}
    assert any(name.endswith(".descends") for name in sizes)
