"""No decision that risks data takes a stalled node for an absent one, and a failed transfer names its cause."""

import json
import shutil
import socket
import subprocess
from contextlib import ExitStack, closing

import libdqlitepy
import pytest
from support import PROGRAM, free_address, host_and_port, start_node, wait_until
from support.program import Server, all_vote, run, servers, status

STALLED = "accepts connections but does not answer"


def rows(address):
    return run(address, "app.db", "SELECT * FROM t").stdout


def fill(address):
    assert run("--create", address, "app.db", "CREATE TABLE t AS SELECT 'kept'").returncode == 0


def wait_for_decision(server):
    wait_until(lambda: STALLED in server.log() or " serves " in server.log() or not server.alive, 60, server.log)
    assert STALLED in server.log(), server.log()


@pytest.fixture
def three(tmp_path):
    with servers(tmp_path, 3) as cluster:
        fill(cluster.list)
        cluster.settle()
        yield cluster


def test_an_empty_first_node_founds_no_cluster_beside_stalled_members(three):
    first, *others = three.nodes
    first.kill()
    first.wipe()
    for other in others:
        other.worker.pause()
    first.serve()
    first.wait_for_log("it waits for")
    for other in others:
        other.worker.resume()
    first.wait_for_log(" serves ")
    assert "in a new cluster" not in first.log()
    assert rows(first.address) == "kept\n"


def test_a_cluster_with_stalled_members_is_not_recovered(three):
    stopped, *others = three.followers() + [three.leader()]
    stopped.kill()
    for other in others:
        other.worker.pause()
    assert STALLED in run("recover", "--dry-run", stopped.dir).stderr
    done = run("recover", "--yes", stopped.dir)
    assert done.returncode != 0
    assert STALLED in done.stderr
    assert len(json.loads(run("doctor", "--json", stopped.dir).stdout)["members"]) == 3
    for other in others:
        other.kill()
    assert run("recover", "--yes", stopped.dir).returncode == 0


def test_a_cluster_is_not_recovered_while_its_majority_elects_a_leader(three):
    """After a restart of all members, the first election begins only after raft's timeout."""
    *restarted, stopped = three.nodes
    for member in three.nodes:
        member.kill()
    for member in restarted:
        member.serve()
    for member in restarted:
        wait_until(lambda it=member: "started in" in it.log(), 60, member.log)
    done = run("recover", "--yes", stopped.dir)
    assert "can elect a leader" in done.stderr or "still has a leader" in done.stderr


def test_a_recovery_asks_the_members_that_only_the_log_names(three):
    stopped = three.followers()[0]
    stopped.kill()
    for path in stopped.dir.glob("cluster.yaml*"):
        path.unlink()
    done = run("recover", "--yes", stopped.dir)
    assert "can elect a leader" in done.stderr or "still has a leader" in done.stderr


def test_a_copy_does_not_start_elsewhere_while_its_original_is_stalled(node):
    fill(node.list)
    original, copy = node[1], Server(node, node.net.grow())
    original.worker.pause()
    shutil.copytree(original.dir, copy.dir, dirs_exist_ok=True)
    copy.serve("", "--id", str(json.loads(run("doctor", "--json", copy.dir).stdout)["node"]["id"]))
    wait_for_decision(copy)
    original.worker.resume()
    assert copy.wait_for_exit() == 1
    assert "still runs at" in copy.log()


def test_a_former_address_that_leads_to_the_node_itself_is_not_stalled(tmp_path):
    before = free_address()
    after = f"localhost:{host_and_port(before)[1]}"
    for address in (before, after):
        with closing(libdqlitepy.Node(address, tmp_path, node_id=1, bind_address=before)) as node:
            node.start()
            assert node.address == address


def test_a_directory_without_a_lock_is_not_taken_from_a_stalled_engine(tmp_path):
    """Old engines take no lock. The listening socket stands for one that is suspended."""
    address = free_address()
    start_node(address, tmp_path).close()
    (tmp_path / "dqlite-lock").unlink()
    command = [PROGRAM, "serve", tmp_path, "--bind", free_address()]
    with socket.create_server(host_and_port(address)), subprocess.Popen(command, stderr=subprocess.PIPE, text=True) as process:
        decision = next(line for line in process.stderr if STALLED in line or " serves " in line)
        process.kill()
    assert "may be in use" in decision


@pytest.mark.long
def test_an_empty_node_does_not_replace_a_stalled_member_with_its_address(three):
    member, twin = three.followers()[0], Server(three, three.net.grow())
    member.worker.pause()
    where = ("--address", member.address, "--bind", twin.address, "--cluster", three.leader().address)
    twin.spawn_command(PROGRAM, "serve", twin.dir, *where)
    wait_until(lambda: STALLED in twin.log() or "was removed" in twin.log(), 90, twin.log)
    assert "was removed" not in twin.log()
    twin.kill()
    member.worker.resume()
    wait_until(lambda: all_vote(three), 60, lambda: status(three))


def test_a_client_does_not_use_another_cluster_while_most_listed_nodes_are_stalled(alone):
    with ExitStack() as stack:
        stalled = [free_address(), free_address()]
        for address in stalled:
            stack.enter_context(socket.create_server(host_and_port(address)))
        listed = ",".join([alone.list, *stalled])
        done = run("--create", "--timeout", "4", listed, "app.db", "SELECT 1")
        assert done.returncode == 3, done.stderr
        pinned = f"{listed},cluster_id={status(alone)['cluster_id']}"
        assert run("--create", pinned, "app.db", "SELECT 1").stdout == "1\n"
    assert run("--create", listed, "app.db", "SELECT 1").stdout == "1\n"


def test_a_failed_transfer_names_its_cause(three):
    absent = three.followers()[0]
    absent.kill()
    done = run("transfer", "--yes", three.list, absent.address)
    assert done.returncode == 1
    assert f"at {absent.address} does not answer" in done.stderr
    assert "refused" in done.stderr


@pytest.mark.long
def test_competing_transfers_cause_few_elections(three):
    def term():
        return max(json.loads(run("doctor", "--json", node.dir).stdout)["term"] for node in three.nodes)

    for _ in range(5):
        before = term()
        callers = [subprocess.Popen([PROGRAM, "transfer", "--yes", three.list, node.address]) for node in three.followers()]
        for caller in callers:
            caller.wait(120)
        # Each caller makes three attempts, and each attempt may split the vote once.
        assert term() - before <= 12
