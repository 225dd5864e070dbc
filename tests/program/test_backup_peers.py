"""Several processes of `backup --follow` elect one, and `status --check --backup` watches their store."""

from __future__ import annotations

import json
import re
import shutil
import signal
from contextlib import ExitStack
from pathlib import Path

import pytest
from mock_store import Answer, MockStore, Request, error
from stores import (
    KEYS,
    RECIPIENT,
    Folder,
    Follower,
    Store,
    fails,
    listed,
    ok,
    query_backup,
    sql,
    wait_for_version,
    write_and_wait,
)
from support import host_and_port, wait_until
from support.harness import Cluster
from support.program import Server, run, servers
from wrong_clock import HOUR, MINUTE, WrongClock

pytestmark = pytest.mark.usefixtures("isolated")

WAITS, COPIES = "this one waits to take over", "stored a full copy"


def wait_for_log(follower: Follower, text: str) -> None:
    wait_until(lambda: text in follower.log.read_text(), 60, follower.log.read_text)


def refuse_faulty_steps(request: Request) -> Answer | None:
    """The key "faulty" can renew a lease, but cannot store data."""
    return error(403, "AccessDenied") if request.path.endswith(".lz4") and "faulty" in request.headers["Authorization"] else None


def start_peers(stack: ExitStack, node: Cluster, store: Store, count: int, *options: str) -> list[Follower]:
    """The first one is active."""
    peers = []
    for number in range(count):
        peer = Follower(node, store, *options, f"--metrics-file={number}.prom", log=f"{number}.log")
        peers.append(stack.enter_context(peer))
        wait_for_log(peer, WAITS if number else COPIES)
    return peers


@pytest.mark.parametrize("end", ["stop", "kill", pytest.param("freeze", marks=pytest.mark.long)])
def test_one_process_stores_the_changes_and_another_takes_over(node: Cluster, folder: Folder, end: str) -> None:
    sql(node, "CREATE TABLE t(a)")
    with ExitStack() as stack:
        first, second = start_peers(stack, node, folder, 2)
        write_and_wait(node, folder, 1)
        assert len(listed(folder)["histories"]) == 1
        {"stop": first.stop, "kill": first.kill, "freeze": lambda: first.process.send_signal(signal.SIGSTOP)}[end]()
        write_and_wait(node, folder, 2)
        first.process.send_signal(signal.SIGCONT) if end == "freeze" else first.start()
        wait_for_log(first, WAITS)
        sql(node, "PRAGMA user_version = 3")
        for peer in first, second:
            peer.process.terminate()
        assert [peer.process.wait(30) for peer in (first, second)] == [0, 0]
    assert query_backup(folder, "PRAGMA user_version") == [3]


@pytest.mark.long
@pytest.mark.parametrize("stops", [False, True])
def test_a_holder_that_cannot_copy_is_replaced(
    node: Cluster, folder: Folder, monkeypatch: pytest.MonkeyPatch, stops: bool
) -> None:
    sql(node, "CREATE TABLE t(a)")
    folder.name = "s3://backups/db"
    with MockStore() as mock, ExitStack() as stack:
        for key, expected in ("faulty", COPIES), ("sound", WAITS):
            for name, value in {**KEYS, "AWS_ENDPOINT_URL": mock.url, "AWS_ACCESS_KEY_ID": key}.items():
                monkeypatch.setenv(name, value)
            peer = stack.enter_context(Follower(node, folder, log=f"{key}.log"))
            wait_for_log(peer, expected)
        mock.override = refuse_faulty_steps
        sql(node, "PRAGMA user_version = 1")
        wait_until(lambda: "failed" in Path("faulty.log").read_text(), 30, "the refusal")
        if stops:
            peer.stop()
        else:
            wait_until(lambda: WAITS in Path("faulty.log").read_text(), 60, peer.log.read_text)
        assert query_backup(folder, "PRAGMA user_version") == [1]


@pytest.mark.parametrize("is_local", [True, pytest.param(False, marks=pytest.mark.long)])
def test_a_waiting_process_stores_the_last_changes_of_a_dead_one(node: Cluster, folder: Folder, is_local: bool) -> None:
    sql(node, "CREATE TABLE t(a)")
    with ExitStack() as stack:
        first, second = start_peers(stack, node, folder, 2)
        first.process.send_signal(signal.SIGSTOP)
        sql(node, "PRAGMA user_version = 1")
        second.process.terminate()
        # A frozen process looks like one whose host is gone.
        if is_local:
            first.kill()
        assert second.process.wait(30) == 0
    assert query_backup(folder, "PRAGMA user_version") == [1]


@pytest.mark.long
def test_waiting_processes_report_the_progress_and_stop_without_a_copy(node: Cluster, store: Store) -> None:
    def confirmed(number: int) -> float:
        return float(re.findall(r"^dqlitepy_backup_last_success\w+ (.*)", Path(f"{number}.prom").read_text(), re.M)[0])

    sql(node, "CREATE TABLE t(a)")
    # The first upload to a new SeaweedFS can take longer than a lease lasts.
    ok("backup", node.list, store.name)
    with ExitStack() as stack:
        peers = start_peers(stack, node, store, 3)
        stored = write_and_wait(node, store, 1)
        wait_until(lambda: min(map(confirmed, range(3))) > stored, 60, "the metrics of all")
        ok("status", "--check", "--backup", store.name, node.list)
        for peer in reversed(peers):
            peer.stop()
    assert len(listed(store)["histories"]) == 2


@pytest.mark.parametrize("has_certificates", [False, True])
def test_a_process_waits_for_the_first_start_of_its_node(folder: Folder, tmp_path: Path, has_certificates: bool) -> None:
    with Cluster(tmp_path, 1, node=Server) as cluster:
        server, host = cluster[1], host_and_port(cluster[1].address)[0]
        if has_certificates:
            ok("certs", "certs", host)
            shutil.copytree(Path("certs", host), server.dir, dirs_exist_ok=True)
        assert "Waiting" in fails("backup", server.dir, folder.name, "--follow", "--timeout=1")
        with Follower(server.dir, folder) as follower:
            wait_for_log(follower, "Waiting")
            server.serve()
            server.wait_for_log(" serves ")
            ok("--create", server.dir, "app.db", "CREATE TABLE t(a)")
            wait_for_log(follower, COPIES)


def test_other_stores_databases_and_recipients_have_their_own_process(node: Cluster, folder: Folder, tmp_path: Path) -> None:
    for name in "app.db", "b.db":
        sql(node, "CREATE TABLE t(a)", name)
    cases = [
        (folder, [], COPIES),
        (Folder(tmp_path / "other"), [], COPIES),
        (folder, ["--recipient", RECIPIENT], COPIES),
        (folder, ["--database=app.db", "--database=b.db"], COPIES),
        (folder, ["--database=b.db", "--database=app.db"], WAITS),
    ]
    with ExitStack() as stack:
        for number, (store, options, expected) in enumerate(cases):
            wait_for_log(stack.enter_context(Follower(node, store, *options, log=f"{number}.log")), expected)


def test_a_readers_rights_suffice(node: Cluster, folder: Folder) -> None:
    sql(node, "CREATE TABLE t(a)")
    ok("secret", "secret")
    ok("certs", "certs", "--tls-secret=secret", "--reader=backup")
    assert node[1].stop() == 0
    node[1].serve(None, "--tls-secret=secret")
    reader = ("--cert=certs/backup/cluster.crt", "--key=certs/backup/cluster.key")
    with ExitStack() as stack:
        first, _ = start_peers(stack, node, folder, 2, *reader)
        first.stop()
        ok(node[1].dir, "app.db", "PRAGMA user_version = 1")
        wait_for_version(folder, 1)
        ok("status", "--check", "--backup", folder.name, *reader, node.list)


def test_an_unusable_lease_does_not_prevent_the_backup(node: Cluster, folder: Folder) -> None:
    (folder.root / "notes").mkdir()
    folder.write("notes/peers", b"")
    with Follower(node, folder) as follower:
        write_and_wait(node, folder, 1, "CREATE TABLE t(a)")
        follower.stop()


def test_the_check_fails_if_no_backup_runs(node: Cluster, folder: Folder, tmp_path: Path) -> None:
    check, clock = ("status", "--check", "--backup", folder.name, node.list), WrongClock(tmp_path)
    sql(node, "CREATE TABLE t(a)")
    assert "has no backup of this cluster. What to do: start" in fails(*check)
    assert "--check" in fails("status", "--backup", folder.name, node.list, code=2)
    with Follower(node, folder, "--recipient", RECIPIENT) as follower:
        wait_for_log(follower, COPIES)
        ok(*check)
    with clock.applied(2 * MINUTE):
        assert "got its last backup" in fails(*check)
        assert json.loads(run(*check, "--json").stdout)["healthy"] is False
        ok("backup", node.list, folder.name)
        clock.shift(50 * MINUTE)
        ok(*check)
        clock.shift(2 * HOUR)
        assert "got its last backup 2 hours ago" in fails(*check)
        clock.shift(-2 * HOUR)
        assert "a clock is wrong" in fails(*check)
    with folder.outage():
        assert "is not available" in fails(*check)
    Path("other").mkdir()
    with servers(tmp_path / "other", 1) as other:
        assert "belongs to another cluster" in fails(*check[:-1], other.list)


@pytest.mark.parametrize("fault", ["lacks this cluster's", "got its last state of", "has a damaged backup of"])
def test_the_check_looks_at_each_database(node: Cluster, folder: Folder, tmp_path: Path, fault: str) -> None:
    check = ("status", "--check", "--backup", folder.name, node.list)
    for name in "app.db", "b.db":
        sql(node, "CREATE TABLE t(a)", name)
    with WrongClock(tmp_path).applied(-2 * HOUR):
        ok("backup", node.list, folder.name)
    ok("backup", node.list, folder.name, "--database=app.db")
    ok(*check)
    name = "c.db" if "lacks" in fault else "b.db"
    if "damaged" in fault:
        next(folder.root.glob("v2/b.db/*/*.lz4")).write_bytes(b"")
    else:
        sql(node, "CREATE TABLE u(a)", name)
    assert (f"{name} cannot be restored" if "damaged" in fault else f"{fault} {name}") in fails(*check)


@pytest.mark.long
def test_a_member_that_cannot_copy_is_replaced(tmp_path: Path) -> None:
    with MockStore() as mock, Cluster(tmp_path, 2, node=Server) as cluster:
        mock.override = refuse_faulty_steps
        for server, key, expected in (cluster[1], "faulty", "runs the backup"), (cluster[2], "sound", " serves "):
            variables = {**KEYS, "AWS_ENDPOINT_URL": mock.url, "AWS_ACCESS_KEY_ID": key}
            server.serve_in_turn("--backup=s3://backups/db", **variables)
            server.wait_for_log(expected)
        sql(cluster, "CREATE TABLE t(a)")
        wait_until(lambda: COPIES in cluster[2].log(), 90, "the other member's copy")
