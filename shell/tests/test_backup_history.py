"""What a store restores and what retention deletes: with wrong clocks, a second cluster, and deleted databases."""

from __future__ import annotations

import re
import time
from pathlib import Path

import pytest
from stores import Folder, Store, fails, listed, ok, query_backup, rfc3339, sql
from support.harness import Cluster
from wrong_clock import DAY, MINUTE, YEAR, WrongClock

pytestmark = pytest.mark.usefixtures("isolated")


@pytest.fixture
def clock(tmp_path: Path) -> WrongClock:
    return WrongClock(tmp_path)


def metric(name: str, path: str = "backup.prom") -> float:
    return float(re.findall(rf"^dqlitepy_backup_{name} (.*)", Path(path).read_text(), re.MULTILINE)[0])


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
