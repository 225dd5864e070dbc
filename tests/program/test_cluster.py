"""Three processes, of which one is killed: status, changes, diagnosis, recovery."""

from __future__ import annotations

import json
import os
import shutil
import signal
import socket
import subprocess
import urllib.error
import urllib.request
from pathlib import Path

import pytest
from support import PROGRAM, free_address, host_and_port, wait_until
from support.harness import Cluster
from support.program import all_vote, run, servers, status
from terminal import Terminal


def test_the_shell_survives_the_leader(cluster: Cluster, tmp_path: Path) -> None:
    terminal = Terminal(tmp_path, "--create", cluster.list, "app.db")
    terminal.expect("> ")
    terminal.line("CREATE TABLE t(a); INSERT INTO t VALUES (1);")
    terminal.expect("VALUES.*> ")
    leader = cluster.leader()
    leader.stop(signal.SIGKILL)
    terminal.line("INSERT INTO t VALUES (2); SELECT 'rows: ' || count(*) FROM t;")
    terminal.expect("rows: 2.*> ", timeout=60)

    found = run("status", cluster.list)
    lines = {line.split()[0]: line for line in found.stdout.splitlines()[2:]}
    assert found.returncode == 0
    assert len(lines) == 3
    assert "unreachable" in lines[leader.address]
    assert sum(" leader " in line for line in lines.values()) == 1

    leader.serve()
    wait_until(lambda: all_vote(cluster), what="all vote again")
    assert run(cluster.list, "app.db", "SELECT a FROM t").stdout == "1\n2\n"
    terminal.line(".quit")
    assert terminal.wait() == 0


def test_a_transaction_ends_with_its_leader(cluster: Cluster, tmp_path: Path) -> None:
    terminal = Terminal(tmp_path, "--create", cluster.list, "lost.db")
    terminal.expect("> ")
    terminal.line("CREATE TABLE t(a); BEGIN; INSERT INTO t VALUES (1);")
    terminal.expect(r"lost\.db\*> ")
    leader = cluster.leader()
    leader.stop(signal.SIGKILL)
    terminal.line("INSERT INTO t VALUES (2);")
    # Nothing may run outside the transaction that the user believes to be in.
    terminal.expect(r"Error: .*(?i:rollback).*lost\.db\*> ", timeout=60)
    terminal.line("ROLLBACK;")
    terminal.expect(r"lost\.db> ")
    terminal.line("SELECT 'rows: ' || count(*) FROM t;")
    terminal.expect("rows: 0", timeout=60)
    leader.serve()
    wait_until(lambda: all_vote(cluster), what="all vote again")


def test_status_knows_databases_and_lag(cluster: Cluster) -> None:
    run("--create", cluster.list, "sizes.db", "CREATE TABLE IF NOT EXISTS big AS SELECT zeroblob(1000000) AS z")

    def sizes() -> list[int]:
        members = status(cluster)["members"]
        databases = [{it["name"]: it["bytes"] for it in member.get("databases", [])} for member in members]
        return [found.get("sizes.db", 0) for found in databases]

    # Followers apply a change when they hear that it is committed.
    wait_until(lambda: min(sizes()) > 1_000_000, what="all have it")
    assert max(sizes()) < 1_100_000
    wait_until(lambda: all(it["behind"] == 0 for it in status(cluster)["members"]), what="nobody lacks anything")
    assert all(it["version"] and it["response_ms"] > 0 for it in status(cluster)["members"])


def test_a_leader_is_told_to_step_down(cluster: Cluster) -> None:
    def transfer(*member: str) -> str:
        done = run("transfer", "--yes", "--json", cluster.list, *member)
        assert done.returncode == 0, done.stderr
        return str(json.loads(done.stdout)["leader"])

    # If the successor stands still, any member may win the election, also the one that has stepped down.
    before = cluster.leader()
    wait_until(lambda: transfer() != before.address, 3, "another leader")
    wait_until(lambda: transfer(before.address) == before.address and cluster.leader() == before, 3, "the first leader")
    assert "is no member" in run("transfer", "--yes", cluster.list, "10.9.9.9:1").stderr


def test_a_node_leaves_and_joins(tmp_path: Path) -> None:
    cluster = servers(tmp_path, 3)
    try:
        gone = cluster.followers()[0]
        done = run("remove", "--yes", "--json", cluster.list, gone.address)
        assert done.returncode == 0
        assert len(json.loads(done.stdout)["members"]) == 2
        gone.stop()
        shutil.rmtree(gone.dir)
        # An empty node that is alone waits to be added.
        others = ",".join(address for address in cluster.addresses if address != gone.address)
        gone.serve(others)
        wait_until(lambda: all_vote(cluster), what="it is a member again")
        # The leader would give the vote back to a member that answers, maybe before the command has listed the roles.
        gone.stop(signal.SIGKILL)
        done = run("assign", "--yes", "--json", cluster.list, gone.address, "spare")
        assert done.returncode == 0, done.stderr
        roles = {member["address"]: member["role"] for member in json.loads(done.stdout)["members"]}
        assert roles[gone.address] == "spare"
    finally:
        cluster.close()


def all_have_stored(cluster: Cluster) -> bool:
    """Returns whether all members have applied the leader's whole log. A follower applies only what is on its disk."""
    members = status(cluster)["members"]
    return all(it["behind"] == 0 and it["applied_index"] == it["last_index"] for it in members)


def test_a_cluster_without_a_majority_is_recovered(tmp_path: Path) -> None:
    cluster = servers(tmp_path, 5, "--voters", "5")
    try:
        run("--create", cluster.list, "app.db", "CREATE TABLE t(a); INSERT INTO t VALUES (1), (2)")
        # The write needs only three members, and these may be the three that are lost.
        wait_until(lambda: all_have_stored(cluster), what="all have the write")
        leader = cluster.leader()
        left = [node for node in cluster.nodes if node is not leader][:2]
        for node in set(cluster.nodes) - set(left):
            node.stop(signal.SIGKILL)
        in_use = run("recover", "--yes", *(node.dir for node in left))
        assert in_use.returncode == 1
        assert "stop it first" in in_use.stderr
        for node in left:
            node.stop(signal.SIGKILL)

        many = run("recover", "--yes", *(node.dir for node in cluster.nodes[:3]))
        assert many.returncode == 1
        assert "a majority" in many.stderr
        directories = [node.dir for node in left]
        planned = run("recover", "--dry-run", *directories)
        assert planned.returncode == 0, planned.stderr
        assert leader.address in planned.stdout
        assert sorted(it.name for it in tmp_path.iterdir() if it.is_dir()) == [node.dir.name for node in cluster.nodes]
        done = run("recover", "--yes", "--json", *directories)
        assert done.returncode == 0, done.stderr
        plan = json.loads(done.stdout)
        base = next(node for node in left if str(node.dir.resolve()) == plan["directory"])
        assert Path(plan["copy"]).is_dir()

        base.serve("")
        [other] = [node for node in left if node != base]
        assert not other.dir.exists()
        other.serve(base.address)
        joined = f"{base.address},{other.address}"
        wait_until(lambda: len(json.loads(run("status", "--json", joined).stdout)["members"]) == 2, what="both are members")
        assert run(joined, "app.db", "SELECT a FROM t").stdout == "1\n2\n"
    finally:
        cluster.close()


def test_a_member_moves_to_a_new_address(tmp_path: Path) -> None:
    cluster = servers(tmp_path, 3)
    try:
        moved = cluster.followers()[0]
        moved.stop()
        address = free_address()
        arguments = ("--address", address, moved.dir)
        assert address in run("recover", "--dry-run", *arguments).stdout
        done = run("recover", "--yes", *arguments)
        assert done.returncode == 0, done.stderr
        moved.address = address
        cluster.list = ",".join(cluster.addresses)
        moved.serve()
        wait_until(lambda: all_vote(cluster), what="all vote, one at its new address")
    finally:
        cluster.close()


def test_doctor(cluster: Cluster, tmp_path: Path) -> None:
    run("--create", cluster.list, "doctor.db", "CREATE TABLE IF NOT EXISTS t(a)")
    done = run("doctor", "--json", cluster[1].dir)
    found = json.loads(done.stdout)
    assert done.returncode == 0
    assert found["running"]
    assert len(found["members"]) == 3
    assert found["last_index"] > 1
    copy = tmp_path / "copy"
    shutil.copytree(cluster[1].dir, copy)
    text = run("doctor", copy).stdout
    assert "stopped" in text
    assert "this node" in text
    assert "No problems found" in text
    closed = next(it for it in copy.iterdir() if it.name[0] == "0")
    closed.write_bytes(closed.read_bytes()[:-8])
    damaged = run("doctor", copy)
    assert damaged.returncode == 1
    assert "Damage: " + closed.name in damaged.stdout
    assert "What to do: " in damaged.stdout
    assert "is no data directory" in run("doctor", tmp_path).stderr
    assert "does not exist" in run("doctor", tmp_path / "nothing").stderr


def test_serve_as_a_service(tmp_path: Path) -> None:
    """What systemd and Prometheus see, and a stop in order."""
    address, http = free_address(), free_address()
    ready = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
    ready.bind(str(tmp_path / "notify"))
    ready.settimeout(30)
    command = [str(PROGRAM), "serve", str(tmp_path / "data"), "--address", address, "--http", http]
    environment = {**os.environ, "NOTIFY_SOCKET": str(tmp_path / "notify")}
    with subprocess.Popen(command, env=environment, stderr=subprocess.PIPE) as process:
        # A start that takes more than two seconds asks for more time first.
        notification = wait_until(lambda: b"EXTEND_TIMEOUT_USEC=" not in (told := ready.recv(1000)) and told, what="READY=1")
        assert b"READY=1" in notification
        with urllib.request.urlopen(f"http://{http}/metrics") as page:
            assert b"dqlitepy_node_up" in page.read()
        with urllib.request.urlopen(f"http://{http}/healthz") as page:
            assert page.read().startswith(b"ok")
        with pytest.raises(urllib.error.HTTPError, match="404"):
            urllib.request.urlopen(f"http://{http}/other")
        second = run("serve", tmp_path / "data", "--address", address)
        assert second.returncode == 1
        assert "in use" in second.stderr
        process.send_signal(signal.SIGTERM)
        assert b"STOPPING=1" in ready.recv(1000)
        assert process.wait(30) == 0
        assert process.stderr
        assert b"stopped" in process.stderr.read()
    ready.close()
    # The directory knows the address from now on.
    again = subprocess.Popen([PROGRAM, "serve", tmp_path / "data"], stderr=subprocess.DEVNULL)
    wait_until(lambda: run("status", "--timeout", "2", address).returncode == 0, what="it serves again")
    again.terminate()
    assert again.wait(30) == 0
    assert "--address" in run("serve", tmp_path / "new").stderr


def test_watch(cluster: Cluster, tmp_path: Path) -> None:
    terminal = Terminal(tmp_path, "status", "--watch", "1", cluster.list)
    for _ in range(2):
        terminal.expect(r"\x1b\[H\x1b\[J.*┌.*leader.*└")
    terminal.type("\x03")
    assert terminal.wait() == 0


def test_ctrl_c_ends_a_watch_that_waits_for_an_answer(tmp_path: Path) -> None:
    address = free_address()
    with socket.create_server(host_and_port(address)) as silent:
        silent.settimeout(60)
        terminal = Terminal(tmp_path, "status", "--watch", "1", "--timeout", "60", address)
        with silent.accept()[0]:
            terminal.type("\x03")
            assert terminal.wait() == 0


def test_nobody_is_there() -> None:
    address = free_address()

    def names_cause() -> bool:
        done = run("status", "--json", "--timeout", "1", address)
        found = json.loads(done.stdout)
        assert done.returncode == 3
        assert found["leader"] is None
        # The timeout may expire before the connection is refused.
        return "refused" in found["members"][0]["error"]

    wait_until(names_cause)
