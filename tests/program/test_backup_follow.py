"""Continuous backup: restores to a time, faults of every part, and the options of `serve`."""

from __future__ import annotations

import json
import os
import random
import re
import signal
import sqlite3
import subprocess
import threading
import time
from collections.abc import Iterator
from contextlib import closing, contextmanager
from dataclasses import dataclass
from pathlib import Path

import pytest
from stores import (
    IDENTITY,
    RECIPIENT,
    Folder,
    Follower,
    Store,
    fails,
    listed,
    ok,
    query_backup,
    rfc3339,
    seconds,
    sql,
    wait_for_backup,
    wait_for_version,
    write_and_wait,
)
from support import PROGRAM, free_address, wait_until
from support.godqlite import Demo, GoDqlite
from support.harness import Cluster
from support.metrics import metric_value, scrape
from support.program import Server, run, servers
from support.seeds import chosen_seed

pytestmark = pytest.mark.usefixtures("isolated")

SEED = int(os.environ.get("DQLITEPY_BACKUP_SEED", chosen_seed(1)))
ROUNDS = int(os.environ.get("DQLITEPY_BACKUP_ROUNDS", "1"))
SCHEMA = "CREATE TABLE log(n INTEGER PRIMARY KEY); CREATE TABLE items(k INTEGER PRIMARY KEY, v); CREATE INDEX i ON items(v)"


@contextmanager
def cluster_of(root: Path, count: int, *options: str) -> Iterator[Cluster]:
    """A cluster in a new folder."""
    root.mkdir()
    cluster = servers(root, count, *options)
    try:
        yield cluster
    finally:
        cluster.close()
        print(*(log.read_text() for log in root.glob("*.log")))


@dataclass
class Write:
    """A transaction, when it began, and when it was acknowledged."""

    sql: str
    began: float
    acknowledged: float = float("inf")


class Load(threading.Thread):
    """Writes one transaction after another. Transaction n adds n to the table `log`."""

    def __init__(self, cluster: Cluster) -> None:
        super().__init__(daemon=True)
        self.cluster = cluster
        self.writes: list[Write] = []
        self.stopping = threading.Event()

    def run(self) -> None:
        chance = random.Random(SEED)
        while not self.stopping.wait(chance.uniform(0, 0.1)):
            n, key = len(self.writes), chance.randrange(100)
            change = chance.choice(
                [f"REPLACE INTO items VALUES ({key}, printf('%.*c{n}', {chance.randrange(20000)}, 'x'))"] * 4
                + [f"DELETE FROM items WHERE k BETWEEN {key} AND {key + 20}"]
            )
            write = Write(f"BEGIN IMMEDIATE; INSERT INTO log VALUES ({n}); {change}; COMMIT;", time.time())
            self.writes.append(write)
            if run(self.cluster.list, "app.db", write.sql).returncode == 0:
                write.acknowledged = time.time()
            if chance.random() < 0.05:
                run(self.cluster.list, "app.db", "VACUUM")


def check_restore(store: Store, moment: float, writes: list[Write], applied: list[int]) -> bool:
    """Restores to a time and checks the result. Returns whether the plan has reported a gap."""
    path = Path("at.db")
    plan = json.loads(ok("restore", store.name, "--output", path, "--time", rfc3339(moment), "--json"))["databases"][0]
    with closing(sqlite3.connect(path)) as restored, closing(sqlite3.connect(":memory:")) as model:
        assert restored.execute("PRAGMA integrity_check").fetchall() == [("ok",)]
        present = [n for (n,) in restored.execute("SELECT n FROM log ORDER BY n")]
        assert present == applied[: len(present)]
        model.executescript(SCHEMA + ";" + "".join(writes[n].sql for n in present))
        query = "SELECT * FROM items ORDER BY k"
        assert restored.execute(query).fetchall() == model.execute(query).fetchall()
    path.unlink()
    assert all(writes[n].began <= moment for n in present)
    complete_until = seconds(plan["gap"]["from"]) if plan["gap"] else moment - 2
    assert {n for n, write in enumerate(writes) if write.acknowledged < complete_until} <= set(present)
    return bool(plan["gap"])


def wait_for_coverage(store: Store, load: Load) -> float:
    """Waits until the backup keeps up again: a write that begins after this call lies within a period without a gap.

    Any read makes a period, and so do two that happen to lie within 2 s. Only a longer one shows that reads keep coming.
    Returns the time at which that write was acknowledged.
    """
    first = len(load.writes)

    def covered() -> float | None:
        periods = [(seconds(period["from"]), seconds(period["to"])) for period in (listed(store) or {}).get("restorable", [])]
        periods = [(begin, end) for begin, end in periods if end - begin > 2]
        writes = [
            write for write in load.writes[first:] for begin, end in periods if begin < write.began < write.acknowledged < end
        ]
        return writes[0].acknowledged if writes else None

    return float(wait_until(covered, 60, "a write without a gap around it"))


@pytest.mark.parametrize("store", ["folder", pytest.param("bucket", marks=pytest.mark.long)], indirect=True)
def test_restores_to_random_times_give_states_that_the_database_had(store: Store, tmp_path: Path) -> None:
    chance = random.Random(SEED)
    with cluster_of(tmp_path / "cluster", 3) as cluster, Follower(cluster, store, "--full-every", "5s") as follower:
        # In one transaction, so that the first backup has all tables.
        sql(cluster, f"BEGIN; {SCHEMA}; COMMIT")
        first = wait_for_backup(store, 0)
        load = Load(cluster)
        load.start()
        faults = ["leader", "backup", "store", "leader"] * ROUNDS
        chance.shuffle(faults)
        covered = []
        for fault in faults:
            leader = cluster.settle()
            if fault == "leader":
                leader.stop(signal.SIGKILL)
                leader.serve()
            elif fault == "backup":
                follower.kill()
                time.sleep(chance.uniform(0, 3))
                follower.start()
            else:
                with store.outage():
                    time.sleep(chance.uniform(1, 3))
            covered.append(wait_for_coverage(store, load))
        wait_until(lambda: sum(write.acknowledged < time.time() for write in load.writes) > 10, 30)
        load.stopping.set()
        load.join()
        applied = [int(n) for n in sql(cluster, "SELECT n FROM log ORDER BY n").split()]
        last = time.time()
        follower.stop()
    assert len(applied) > 10
    assert query_backup(store, "SELECT n FROM log ORDER BY n") == applied
    ok("backup", "--verify", store.name)
    periods = [(seconds(period["from"]), seconds(period["to"])) for period in listed(store)["restorable"]]
    for _ in range(30 * ROUNDS):
        moment = chance.uniform(first, last)
        has_gap = check_restore(store, moment, load.writes, applied)
        assert not (has_gap and any(begin <= moment <= end for begin, end in periods))
    assert not any(check_restore(store, moment, load.writes, applied) for moment in covered)


def test_idle_times_cost_no_uploads_and_gaps_are_reported(node: Cluster, folder: Folder) -> None:
    with Follower(node, folder, "--metrics-file", "backup.prom") as follower:
        stored = write_and_wait(node, folder, 1, "CREATE TABLE t(a)")
        steps = [path for path in folder.files() if ".lz4" in path]

        def confirmed() -> float:
            return float(re.findall(r"^dqlitepy_backup_last_success\w+ (.*)", Path("backup.prom").read_text(), re.M)[0])

        seen = set()
        wait_until(lambda: seen.update(folder.files()) or confirmed() > stored + 3, what="three idle seconds")
        assert [path for path in sorted(seen) if ".lz4" in path] == steps
        assert len(seen) - len(steps) <= 2 + (time.time() - stored) / 10
        follower.stop()
        stopped = time.time()
        assert run("restore", folder.name, "--output", "idle.db", "--time", rfc3339(stored + 3)).stderr == ""
        sql(node, "INSERT INTO t VALUES (1)")
        wait_until(lambda: time.time() > stopped + 2.2, what="a gap")
        assert "ends at" in run("restore", node.list, folder.name, "--dry-run").stderr
        inside = time.time()
        # Before the start: a change behind a slow full copy would be a second gap.
        sql(node, "PRAGMA user_version = 2")
        follower.start()
        wait_for_version(folder, 2)
    # A slow first copy may have left another gap before the idle time.
    (gap,) = [gap for gap in listed(folder)["gaps"] if seconds(gap["to"]) > stored]
    assert seconds(gap["from"]) < stopped < inside < seconds(gap["to"])
    assert "gap of" in ok("backup", "--list", folder.name)
    assert "has a gap from" in run("restore", node.list, folder.name, "--dry-run", "--time", rfc3339(inside)).stderr


def test_a_stop_tells_whether_the_last_changes_were_stored(node: Cluster, folder: Folder) -> None:
    with Follower(node, folder) as follower:
        write_and_wait(node, folder, 1, "CREATE TABLE t(a)")
        sql(node, "CREATE TABLE t(a)", "new.db")
        follower.stop()
        assert listed(folder, "new.db")
        follower.start()
        write_and_wait(node, folder, 2)
        with folder.outage():
            sql(node, "INSERT INTO t VALUES (1)")
            follower.process.terminate()
            assert follower.process.wait(30) == 1
        assert "last changes of app.db may be missing" in follower.log.read_text()


@pytest.mark.long
def test_databases_may_appear_be_restored_and_be_deleted(node: Cluster, folder: Folder) -> None:
    with Follower(node, folder):
        sql(node, "CREATE TABLE t(a)", "first.db")
        wait_for_backup(folder, 0, "first.db")
        one = write_and_wait(node, folder, 1, "CREATE TABLE t(a); CREATE TABLE padding AS SELECT zeroblob(100000)")
        two = write_and_wait(node, folder, 2, "INSERT INTO t VALUES (1)")
        ok("restore", node.list, folder.name, "--database", "app.db", "--time", rfc3339(one), "--yes")
        wait_until(lambda: len(listed(folder)["histories"]) == 2, what="a new history")
        three = write_and_wait(node, folder, 3)
        ok("delete", node.list, "app.db", "--yes")
        wait_until(lambda: listed(folder)["deleted"], what="the record of the deletion")
        assert "was deleted" in fails("restore", node.list, folder.name, "--database", "app.db", "--yes")
        assert "Left out: app.db was deleted" in ok("restore", node.list, folder.name, "--dry-run")
        assert "app.db" not in ok("databases", node.list)
        four = write_and_wait(node, folder, 4, "CREATE TABLE u(a)")
    query = "SELECT user_version || ':' || (SELECT min(name) FROM sqlite_schema) FROM pragma_user_version"
    found = [query_backup(folder, query, "--database", "app.db", "--time", rfc3339(at)) for at in (one, two, three, four)]
    assert found == [["1:padding"], ["2:padding"], ["3:padding"], ["4:u"]]


@pytest.mark.long
def test_a_new_leader_continues_the_history_with_the_changed_pages(folder: Folder, tmp_path: Path) -> None:
    with cluster_of(tmp_path / "cluster", 3) as cluster, Follower(cluster, folder):
        write_and_wait(cluster, folder, 1, "CREATE TABLE t AS SELECT randomblob(1000000)")
        cluster.settle()
        ok("transfer", cluster.list, "--yes")
        write_and_wait(cluster, folder, 2)
        write_and_wait(cluster, folder, 3)
    (history,) = listed(folder)["histories"]
    assert history["stored_bytes"] < 1_100_000


def test_retention_while_following_keeps_its_period_restorable(node: Cluster, folder: Folder) -> None:
    def histories() -> list[str]:
        return [history["id"] for history in (listed(folder) or {}).get("histories", [])]

    with Follower(node, folder, "--full-every", "1s", "--keep", "2s") as follower:
        write_and_wait(node, folder, 1, "CREATE TABLE t(a)")
        oldest = wait_until(histories, what="a listing")[0]
        # The first history may have expired before that listing, so the log alone does not tell that this one is gone.
        wait_until(lambda: (found := histories()) and oldest not in found, what="the deletion of a history")
        wait_until(lambda: "deleted expired" in follower.log.read_text(), what="the message about the deletion")
        follower.stop()
        stopped = time.time()
    assert oldest not in [history["id"] for history in listed(folder)["histories"]]
    assert query_backup(folder, "PRAGMA user_version", "--time", rfc3339(stopped - 2)) == [1]


@pytest.mark.long
def test_a_file_that_disappears_is_noticed_and_a_full_copy_follows(node: Cluster, folder: Folder) -> None:
    with Follower(node, folder) as follower:
        write_and_wait(node, folder, 1, "CREATE TABLE t(a)")
        folder.delete(next(path for path in folder.files() if ".db.lz4" in path))
        write_and_wait(node, folder, 2)
        assert "is missing" in follower.log.read_text()


def test_go_dqlite_is_backed_up_by_dumps(go: GoDqlite, folder: Folder, tmp_path: Path) -> None:
    demo = Demo(go, tmp_path, free_address())
    backup = ["backup", demo.address, folder.name, "--database", "demo"]

    def stored() -> list[str]:
        return query_backup(folder, "SELECT value FROM model WHERE key = 'key'")

    try:
        assert demo.put("key", "one")
        ok(*backup)
        assert stored() == ["one"]
        with subprocess.Popen([PROGRAM, *backup, "--follow"]) as follower:
            try:
                for value in ("two", "three"):
                    assert demo.put("key", value)
                    wait_until(lambda value=value: stored() == [value], 60, f"the backup of {value}")
                ok(*backup)
                assert demo.put("key", "after a single backup")
            finally:
                follower.terminate()
        assert (follower.returncode, stored()) == (0, ["after a single backup"])
    finally:
        demo.end()


def runs_backup(cluster: Cluster) -> list[Server]:
    """The running members that have said that they run the backup, and have not yielded since."""

    def is_active(member: Server) -> bool:
        events = re.findall(r"runs the backup|has taken over the backup", member.log())
        return events[-1:] == ["runs the backup"]

    return [member for member in cluster.nodes if member.alive and is_active(member)]


def test_members_share_a_store_and_a_new_cluster_is_filled_from_it(store: Store, tmp_path: Path) -> None:
    Path("key").write_text(IDENTITY)
    options = ["--backup", store.name, "--backup-recipient", RECIPIENT, "--restore-from", store.name, "--restore-identity", "key"]
    ok("backup", "--create", store.name)
    with cluster_of(tmp_path / "old", 3, *options) as cluster:
        wait_until(lambda: len(runs_backup(cluster)) == 1, what="one active member")
        write_and_wait(cluster, store, 1, "CREATE TABLE t(a)", "--identity", "key")
        cluster.settle()
        runs_backup(cluster)[0].kill()
        write_and_wait(cluster, store, 2, "", "--identity", "key")
        wait_until(lambda: len(runs_backup(cluster)) == 1, what="one active member")
        sql(cluster, "INSERT INTO t VALUES ('written just before the stop')")
        assert runs_backup(cluster)[0].stop() == 0
    with cluster_of(tmp_path / "new", 3, *options) as cluster:
        assert sql(cluster, "SELECT a FROM t") == "written just before the stop"
        assert "dqlitepy-restore-from" not in ok("databases", cluster.list)
        write_and_wait(cluster, store, 3, "", "--identity", "key")


@contextmanager
def serving(address: str, *options: str) -> Iterator[None]:
    """One node in the folder "node", from the time that it is ready."""
    with Path("serve.log").open("wb") as log:
        process = subprocess.Popen([PROGRAM, "serve", "node", "--address", address, *options], stderr=log)
    try:
        wait_until(lambda: " serves " in Path("serve.log").read_text() or process.poll() is not None, what="the start")
        assert process.poll() is None, Path("serve.log").read_text()
        yield
    finally:
        process.terminate()
        process.wait(60)


def test_restore_from_waits_for_its_store_and_fills_a_cluster_only_once(node: Cluster, folder: Folder) -> None:
    address, http = free_address(), free_address()
    sql(node, "CREATE TABLE t(a); INSERT INTO t VALUES (1)")
    ok("backup", node.list, folder.name)
    with folder.outage():
        options = ["--restore-from", folder.name, "--backup", folder.name]
        assert "is not available" in fails("serve", "node", "--address", address, *options)
    with serving(address, "--restore-from", folder.name):
        assert ok(address, "app.db", "SELECT a FROM t") == "1\n"
        ok("delete", address, "app.db", "--yes")
    with serving(address, *options, "--http", http):
        assert json.loads(ok("databases", address, "--json")) == {"databases": []}

        def metric(name: str) -> float:
            return metric_value(scrape(http), f"backup_{name}")

        ok("--create", address, "new.db", "CREATE TABLE t(a)")
        stored = wait_for_backup(folder, 0, "new.db")
        wait_until(lambda: metric("last_success_timestamp_seconds") > stored, what="a good backup")
        with folder.outage():
            ok(address, "new.db", "INSERT INTO t VALUES (1)")
            written = time.time()
            wait_until(lambda: metric("age_seconds") > 2.5 and metric("failures_total") > 0, what="an old backup")
            assert metric("last_success_timestamp_seconds") < written
        wait_until(lambda: metric("last_success_timestamp_seconds") > written, what="a good backup")
