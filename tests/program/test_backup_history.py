"""What a store restores and what retention deletes: with wrong clocks, a second cluster, and deleted databases."""

from __future__ import annotations

import json
import os
import re
import shutil
import subprocess
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest
from stores import (
    IDENTITY,
    Folder,
    Follower,
    Store,
    fails,
    listed,
    ok,
    query_backup,
    rfc3339,
    sql,
    wait_for_version,
    write_and_wait,
)
from support import PROGRAM, free_address, wait_until
from support.harness import Cluster
from support.metrics import metric_value, scrape
from support.program import Server, run, servers, status
from wrong_clock import DAY, HOUR, MINUTE, YEAR, WrongClock

pytestmark = pytest.mark.usefixtures("isolated")


@pytest.fixture
def clock(tmp_path: Path) -> WrongClock:
    return WrongClock(tmp_path)


def metric(name: str, http: str | None = None) -> float:
    """A metric of a member, or else from the file backup.prom."""
    return metric_value(scrape(http) if http else Path("backup.prom").read_text(), f"backup_{name}")


@contextmanager
def one_node(name: str, *options: str) -> Iterator[Cluster]:
    """A new cluster in a folder with this name."""
    Path(name).mkdir()
    with servers(Path(name).resolve(), 1, *options) as cluster:
        yield cluster


def restorable_names(cluster: Cluster, store: Store) -> list[str]:
    """The databases that a restore of the whole store brings back."""
    plan = ok("restore", cluster.list, store.name, "--dry-run", "--json")
    return [database["name"] for database in json.loads(plan)["databases"]]


def set_version(cluster: Cluster, version: int) -> None:
    sql(cluster, f"CREATE TABLE IF NOT EXISTS t(a); PRAGMA user_version = {version}")


def stored_version(store: Store, *options: object) -> int:
    return int(query_backup(store, "PRAGMA user_version", "--database", "app.db", *options)[0])


def test_retention_deletes_only_behind_a_sound_copy(node: Cluster, store: Store, clock: WrongClock) -> None:
    # S3 refuses a clock that is more than 15 minutes wrong.
    for version, minutes_ago in [(1, 12), (2, 9), (3, 6)]:
        set_version(node, version)
        with clock.applied(-minutes_ago * MINUTE):
            ok("backup", node.list, store.name, "--keep", "1h")
    assert stored_version(store, "--time", "10 minutes ago") == 1
    second = [path for path in store.files() if ".db.lz4" in path][1]
    store.write(second, store.read(second)[::-1])
    with clock.applied(-3 * MINUTE):
        assert "older backups are kept" in fails("backup", node.list, store.name, "--keep", "2m")
    assert len(listed(store)["histories"]) == 4
    set_version(node, 4)
    began = time.time()
    ok("backup", node.list, store.name, "--keep", "2m", "--metrics-file", "backup.prom")
    assert len(listed(store)["histories"]) == 3
    ok("backup", "--verify", store.name)
    assert (stored_version(store), stored_version(store, "--time", "2 minutes ago")) == (4, 3)
    assert metric("last_success_timestamp_seconds") > began - 0.001


def test_a_clock_that_is_a_year_ahead_deletes_nothing(node: Cluster, folder: Folder, clock: WrongClock) -> None:
    for version, shift in enumerate([-6 * DAY, -4 * DAY, -2 * DAY, YEAR, YEAR, 0], start=1):
        set_version(node, version)
        with clock.applied(shift):
            ok("backup", node.list, folder.name, "--keep", "7d")
    assert len(listed(folder)["histories"]) == 6
    assert stored_version(folder, "--time", rfc3339(time.time() - 5 * DAY)) == 1
    assert stored_version(folder) == 6


def test_the_newest_state_wins_after_the_clock_was_ahead(node: Cluster, folder: Folder, clock: WrongClock) -> None:
    with clock.applied():
        follower = Follower(node, folder)
    with follower:
        before = write_and_wait(node, folder, 1, "CREATE TABLE t(a)")
        clock.shift(DAY)
        write_and_wait(node, folder, 2)
        clock.shift(0)
        write_and_wait(node, folder, 3)
        follower.stop()
    assert (stored_version(folder, "--time", rfc3339(before)), stored_version(folder, "--time", rfc3339(time.time()))) == (1, 3)
    set_version(node, 4)
    ok("backup", node.list, folder.name)
    assert stored_version(folder) == 4
    assert "a clock was wrong" in run("restore", folder.name, "--output", "a.db", "--time", rfc3339(before + HOUR)).stderr
    assert "a clock was wrong" in ok("backup", "--list", folder.name)
    with one_node("rebuilt", "--restore-from", folder.name) as rebuilt:
        assert sql(rebuilt, "PRAGMA user_version") == "4"


def test_the_age_grows_after_the_clock_was_ahead(node: Cluster, folder: Folder, clock: WrongClock) -> None:
    with clock.applied(HOUR):
        follower = Follower(node, folder, "--metrics-file", "backup.prom")
    with follower:
        write_and_wait(node, folder, 1, "CREATE TABLE t(a)")
        wait_until(lambda: metric("last_success_timestamp_seconds") > time.time(), what="a backup with the wrong time")
        with folder.outage():
            clock.shift(0)
            set_version(node, 2)
            wait_until(lambda: metric("age_seconds") > 3, what="an old backup")
            assert metric("last_success_timestamp_seconds") < time.time()


def test_a_single_backup_does_not_hide_the_later_steps_of_a_continuous_one(node: Cluster, folder: Folder) -> None:
    with Follower(node, folder):
        write_and_wait(node, folder, 1, "CREATE TABLE t(a)")
        ok("backup", node.list, folder.name)
        write_and_wait(node, folder, 2)
    assert len(listed(folder)["histories"]) == 2


def test_a_copy_of_the_configuration_does_not_get_the_store(folder: Folder) -> None:
    options, http = ["--restore-from", folder.name, "--backup", folder.name], free_address()
    ok("backup", "--create", folder.name)
    with one_node("production", *options) as production:
        write_and_wait(production, folder, 1, "CREATE TABLE t(a)")
        with Cluster(Path("staging").resolve(), 1, node=Server) as staging:
            staging[1].serve(None, *options, "--http", http)
            staging[1].wait_for_log("does not get ready")
            assert "waits for the store" in fails("--timeout", "1", staging.list, "app.db", "PRAGMA user_version = 98", code=3)
            assert metric("store_conflict", http) == 1
            assert "accepts no clients" in fails("status", "--check", staging.list)
            assert production[1].stop() == 0
            staging[1].stop()
            staging[1].serve(None)
            set_version(staging, 99)
            # A cluster that has seen the owner is refused at once, however long the owner has been silent.
            for heartbeat in folder.root.glob("v2/.clusters/*.heartbeat"):
                heartbeat.unlink()
            assert "--take-over" in fails("backup", staging.list, folder.name)
            assert stored_version(folder) == 1
            staging[1].stop()
            staging[1].serve(None, *options, "--http", http)
            staging[1].wait_for_log("does not get ready")
            assert "waits for the store" in fails("--timeout", "1", staging.list, "app.db", "PRAGMA user_version = 98", code=3)
            ok("backup", staging.list, folder.name, "--take-over")
            assert stored_version(folder) == 99
            wait_until(lambda: metric("store_conflict", http) == 0, what="the end of the conflict")
            staging[1].wait_for_log(" serves ")
            write_and_wait(staging, folder, 100)
            assert "accepts no clients" not in run("status", "--check", staging.list).stderr


@pytest.mark.long
def test_a_restore_has_to_choose_between_two_living_clusters(node: Cluster, folder: Folder, clock: WrongClock) -> None:
    def back_up(cluster: Cluster, version: int, days_ago: int) -> str:
        set_version(cluster, version)
        with clock.applied(-days_ago * DAY):
            done = run("backup", cluster.list, folder.name, "--keep", "1d")
        assert done.returncode == 0, done.stderr
        return done.stderr

    with one_node("staging") as staging:
        ids = [status(cluster)["cluster_id"] for cluster in (node, staging)]
        sql(staging, "CREATE TABLE t(a)", "test.db")
        assert back_up(node, 1, 20) == ""
        # Single backups leave no heartbeat, so a restored copy looks like a rebuilt cluster until the first returns.
        ok("restore", staging.list, folder.name, "--yes")
        assert back_up(staging, 91, 19) == ""
        assert "both write" in back_up(node, 2, 18)
        for days_ago in (15, 12, 9, 6):
            assert "both write" in back_up(staging, 99, days_ago)
        assert "--from-cluster" in fails("restore", node.list, folder.name, "--yes")
        assert "--restore-from-cluster" in fails("serve", "failed", "--address", free_address(), "--restore-from", folder.name)
        assert [stored_version(folder, "--from-cluster", id) for id in ids] == [2, 99]
        assert stored_version(folder, "--from-cluster", ids[0], "--time", "19 days ago") == 1
        assert all(id in ok("backup", "--list", folder.name) for id in ids)
        with one_node("rebuilt", "--restore-from", folder.name, "--restore-from-cluster", ids[0]) as rebuilt:
            assert sql(rebuilt, "PRAGMA user_version") == "2"
        ok("backup", node.list, folder.name, "--take-over")
        assert "is not backed up" in fails("backup", staging.list, folder.name)
    assert (stored_version(folder), restorable_names(node, folder)) == (2, ["app.db"])


@pytest.mark.long
def test_a_recovered_cluster_continues_in_the_store(node: Cluster, folder: Folder) -> None:
    with Follower(node, folder):
        before = write_and_wait(node, folder, 1, "CREATE TABLE t(a)")
        old_id = status(node)["cluster_id"]
        assert node[1].stop() == 0
        ok("recover", node[1].dir, "--yes")
        node[1].serve()
        wait_until(lambda: status(node)["cluster_id"] not in (None, old_id), what="the recovered cluster")
        write_and_wait(node, folder, 2)
    assert stored_version(folder, "--time", rfc3339(before)) == 1


@pytest.mark.parametrize("how", ["single", "continuous"])
def test_a_database_that_is_deleted_between_backups_stays_deleted(node: Cluster, folder: Folder, how: str) -> None:
    set_version(node, 1)
    sql(node, "CREATE TABLE t(a); INSERT INTO t VALUES ('last')", "gone.db")
    ok("backup", node.list, folder.name)
    ok("delete", node.list, "gone.db", "--yes")
    set_version(node, 2)
    if how == "single":
        assert "gone.db was deleted" in ok("backup", node.list, folder.name)
        assert "gone.db" not in ok("backup", node.list, folder.name)
    else:
        with Follower(node, folder) as follower:
            wait_for_version(folder, 2)
            follower.stop()
    assert restorable_names(node, folder) == ["app.db"]
    advice = re.findall(r"--time (\S+)", fails("restore", node.list, folder.name, "--database", "gone.db"))[0]
    assert query_backup(folder, "SELECT a FROM t", "--database", "gone.db", "--time", advice) == ["last"]
    ok("backup", "--verify", folder.name)


def test_an_empty_new_cluster_records_no_deletions(node: Cluster, folder: Folder) -> None:
    set_version(node, 1)
    ok("backup", node.list, folder.name)
    with one_node("new", "--backup", folder.name) as new:
        sql(new, "SELECT 1")
        run("backup", new.list, folder.name, "--take-over")
        wait_until(lambda: list(folder.root.glob("v2/.clusters/*.heartbeat")), what="the start of the backup")
        assert new[1].stop() == 0
    assert stored_version(folder) == 1


def copy_store_of_0_2(folder: Folder) -> None:
    """Fills the folder with app.db at version 4 and Secret.db, whose key is in the file `key`."""
    shutil.copytree(Path(__file__).with_name("store-of-0.2"), folder.root, dirs_exist_ok=True)
    Path("key").write_text(IDENTITY)


def test_a_mark_of_0_2_in_the_future_hides_no_newer_backup(node: Cluster, folder: Folder, clock: WrongClock) -> None:
    copy_store_of_0_2(folder)
    [mark] = folder.root.glob("v1/app.db/*/0000000003-*.mark")
    mark.rename(mark.with_name(f"0000000003-{time.gmtime().tm_year + 2}0101T000000.000Z.mark"))
    set_version(node, 5)
    with clock.applied(-HOUR):
        ok("backup", node.list, folder.name)
    assert (stored_version(folder), stored_version(folder, "--time", "10 minutes ago")) == (5, 5)


def test_a_new_cluster_deletes_nothing_of_0_2(node: Cluster, folder: Folder, clock: WrongClock) -> None:
    copy_store_of_0_2(folder)
    for version, days_ago in [(5, 9), (6, 6), (7, 3)]:
        set_version(node, version)
        with clock.applied(-days_ago * DAY):
            done = run("backup", node.list, folder.name, "--keep", "1d")
        assert (done.returncode, re.findall(r"the cluster lacks (\S+),", done.stderr)) == (0, ["Secret.db"])
    assert restorable_names(node, folder) == ["Secret.db", "app.db"]
    assert (stored_version(folder), stored_version(folder, "--time", "2024-12-28T00:00:00Z")) == (7, 4)
    assert len({path.parent for path in folder.root.glob("v1/app.db/*/*")}) == 1
    with Follower(node, folder) as follower:
        write_and_wait(node, folder, 8, "", "--database", "app.db")
        follower.stop()
    assert restorable_names(node, folder) == ["Secret.db", "app.db"]
    shutil.rmtree(folder.root / re.findall(r"remove (\S+)", done.stderr)[0])
    assert run("backup", node.list, folder.name).stderr == ""


def test_a_store_of_0_2_is_restored_and_continued(node: Cluster, folder: Folder, clock: WrongClock) -> None:
    copy_store_of_0_2(folder)
    ok("backup", "--verify", folder.name, "--identity", "key")
    times = ["06:33:26.334", "06:33:27.298", "06:33:28.296", "06:33:30.332"]
    assert [stored_version(folder, "--time", f"2024-12-27T{at}Z") for at in times] == [1, 2, 3, 4]
    assert "Left out: gone.db was deleted" in ok("restore", node.list, folder.name, "--identity", "key", "--yes")
    assert (sql(node, "SELECT group_concat(a) FROM t"), sql(node, "SELECT a FROM t", "Secret.db")) == ("2,3,4", "secret")
    # Only the record of descent is wanted from this start. Its backups are removed, because the next ones lie in the past.
    options = ["--restore-from", folder.name, "--restore-identity", str(Path("key").resolve()), "--backup", folder.name]
    with one_node("rebuilt", *options) as rebuilt:
        assert rebuilt[1].stop() == 0
        for database in set(folder.root.glob("v2/*")) - {folder.root / "v2/.clusters"}:
            shutil.rmtree(database)
        rebuilt[1].arguments = ()
        rebuilt[1].serve()
        ok("delete", rebuilt.list, "Secret.db", "--yes")
        for version, days_ago in [(5, 9), (6, 6), (7, 3)]:
            set_version(rebuilt, version)
            with clock.applied(-days_ago * DAY):
                ok("backup", rebuilt.list, folder.name, "--keep", "1d")
            assert (stored_version(folder), restorable_names(node, folder)) == (version, ["app.db"])
    assert not list(folder.root.glob("v1/app.db/*/*"))
    ok("backup", "--verify", folder.name, "--identity", "key")


def open_files(pid: int) -> int:
    return len(os.listdir(f"/proc/{pid}/fd"))


def threads(pid: int) -> int:
    return len(os.listdir(f"/proc/{pid}/task"))


DATABASES = int(os.environ.get("DQLITEPY_TEST_DATABASES", 150))  # more in `make bench-databases`


@pytest.mark.long
@pytest.mark.parametrize(("count", "descriptors"), [(DATABASES, min(DATABASES * 2 // 3, 1024))])
def test_many_databases_need_few_descriptors_and_threads(node: Cluster, folder: Folder, count: int, descriptors: int) -> None:
    limited = ["prlimit", f"--nofile={descriptors}"]

    def limited_ok(*arguments: object) -> str:
        command = [*limited, str(PROGRAM), *map(str, arguments)]
        done = subprocess.run(command, capture_output=True, text=True, timeout=1200, check=False)
        assert done.returncode == 0, done.stderr[-2000:]
        return done.stdout

    def last_version() -> object:
        return query_backup(folder, "PRAGMA user_version", "--database", f"{count - 1}.db")[0]

    script = "".join(f".open --create {number}.db\nCREATE TABLE t AS SELECT {number} AS a;\n" for number in range(count))
    assert run("--create", node.list, "0.db", stdin=script, timeout=1200).returncode == 0
    assert len(json.loads(limited_ok("backup", node.list, folder.name, "--json"))["databases"]) == count
    with Follower(node, folder, "--metrics-file", "backup.prom") as follower:
        pid, peaks = follower.process.pid, [(0, 0)]

        def has_stored(moment: float) -> bool:
            peaks.append((open_files(pid), threads(pid)))
            return Path("backup.prom").exists() and metric("last_success_timestamp_seconds") > moment

        wait_until(lambda: has_stored(0), 1200, "a full copy of each database")
        sql(node, "PRAGMA user_version = 1", f"{count - 1}.db")
        written = time.time()
        wait_until(lambda: has_stored(written), what="the backup of a change")
        assert (last_version(), metric("failures_total")) == (1, 0)
        assert max(files for files, _ in peaks) < 100 and max(running for _, running in peaks) < 40
        follower.stop()
    assert len(json.loads(limited_ok("backup", "--list", "--json", folder.name))["databases"]) == count
    limited_ok("backup", "--verify", folder.name)
    with one_node("restored") as restored:
        limited_ok("restore", restored.list, folder.name, "--yes")
        assert len(json.loads(limited_ok("databases", restored.list, "--json"))["databases"]) == count
        assert sql(restored, "SELECT a FROM t", f"{count - 1}.db") == str(count - 1)
