"""What `serve` does about writes that its backup store refuses."""

from __future__ import annotations

import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest
from mock_store import MockStore, error
from stores import KEYS, fails, ok, sql
from support import PROGRAM, wait_until
from support.harness import Cluster
from support.program import Server, is_temp_volatile, run

pytestmark = pytest.mark.usefixtures("isolated")

STORE = "s3://backups/shop"
INSERT = "CREATE TABLE IF NOT EXISTS t(a); INSERT INTO t VALUES (1)"
REFUSAL = "the node refuses writes"


@pytest.fixture
def mock(isolated: None, monkeypatch: pytest.MonkeyPatch) -> Iterator[MockStore]:
    with MockStore() as made:
        for name, value in {**KEYS, "AWS_ENDPOINT_URL": made.url}.items():
            monkeypatch.setenv(name, value)
        yield made


@pytest.fixture
def container(tmp_path: Path) -> Iterator[Cluster]:
    """A node that has not started, and whose data directory will not last."""
    with tempfile.TemporaryDirectory(dir="/dev/shm") as memory, Cluster(tmp_path, 1, node=Server) as cluster:
        cluster[1].dir = Path(memory, "data")
        yield cluster


def deny(mock: MockStore) -> None:
    mock.override = lambda request: error(403, "AccessDenied") if request.method == "PUT" else None


@pytest.mark.parametrize(("writes", "code"), [(True, 70), (False, 0)])
def test_a_stop_fails_only_if_it_leaves_commits_unstored(mock: MockStore, container: Cluster, writes: bool, code: int) -> None:
    server = container[1]
    server.serve(None, "--backup", STORE)
    sql(container, INSERT)
    server.wait_for_log("stored a full copy of app.db")
    ok("status", "--check", "--backup", STORE, container.list)
    deny(mock)
    if writes:
        sql(container, INSERT)
    assert server.stop() == code
    assert ("the last commits may be missing" in server.log()) == writes


def test_a_container_refuses_writes_until_its_store_takes_them(mock: MockStore, container: Cluster) -> None:
    server = container[1]
    deny(mock)
    server.serve(None, "--backup", STORE, "--backup-max-lag", "1s")
    sql(container, INSERT)
    server.wait_for_log(REFUSAL)
    assert "--backup-max-lag" in fails(container.list, "app.db", INSERT)
    assert sql(container, "SELECT count(*) FROM t") == "1"
    mock.override = lambda _: None
    server.wait_for_log("accepts writes again")
    sql(container, INSERT)
    assert server.stop() == 0


def test_a_program_of_run_keeps_reading(mock: MockStore, container: Cluster) -> None:
    server = container[1]
    where = ("--databases", server.dir, "--address", server.address)
    server.spawn_command(PROGRAM, "run", *where, "--one-instance", "--backup", STORE, "--backup-max-lag=1s", "--", "sleep", "600")
    attach = ("run", "--attach", server.dir, "--", "sqlite3", server.dir / "app.db")
    wait_until(lambda: run(*attach, INSERT).returncode == 0, 30, server.log)
    deny(mock)
    wait_until(lambda: run(*attach, INSERT).returncode != 0, 30, server.log)
    server.wait_for_log(REFUSAL)
    assert ok(*attach, "SELECT max(a) FROM t") == "1\n"


@pytest.mark.parametrize("reason", ["off", "disk"])
def test_other_nodes_accept_writes(mock: MockStore, container: Cluster, tmp_path: Path, reason: str) -> None:
    server = container[1]
    lasts = reason == "disk" and not is_temp_volatile()
    if lasts:
        server.dir = tmp_path / "data"
    deny(mock)
    server.serve(None, "--backup", STORE, "--backup-max-lag", "1s" if lasts else "off")
    sql(container, INSERT)
    # The backup tries again each second or more rarely, so the limit has passed after these attempts.
    attempts = len(mock.requests)
    wait_until(lambda: sum(it.method == "PUT" for it in mock.requests[attempts:]) >= 4, 60, server.log)
    sql(container, INSERT)
    assert ("--backup-max-lag has no effect" in server.log()) == lasts
