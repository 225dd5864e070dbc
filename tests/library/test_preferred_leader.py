"""A voter takes the leadership from a leader with a lower priority."""

import subprocess
import sys
import time

import pytest
from support import free_address, program, wait_until
from support.harness import INVALID, SLOW_TIMERS, Cluster, voters

NORMAL, PREFERRED, URGENT = range(3)
TAKES = "takes the leadership"


def prioritize(node, priority):
    return node.worker.call("set_option", option="leader_priority", value=priority)


def wait_until_it_leads(node, seconds=20):
    # Each look asks all nodes, so the pause keeps it from loading them.
    wait_until(lambda: time.sleep(0.2) or node.cluster.find_leader() is node, seconds, f"{node} leads")


def test_an_urgent_node_takes_the_leadership_again_and_again(tmp_path):
    with voters(tmp_path, **SLOW_TIMERS) as three:
        urgent, preferred = three.followers()
        assert prioritize(urgent, 3).code == INVALID
        prioritize(preferred, PREFERRED).ok()
        prioritize(urgent, URGENT).ok()
        wait_until_it_leads(urgent)
        assert sorted(three.status(node)["leader_priority"] for node in three.nodes) == ["normal", "preferred", "urgent"]
        three.settle()
        done = program.run("transfer", "--yes", three.list, preferred.address)
        assert done.returncode == 0 and "takes the leadership back" in done.stderr, done.stderr
        wait_until_it_leads(urgent)
        assert TAKES not in preferred.log()


@pytest.mark.long
@pytest.mark.alone
@pytest.mark.parametrize("priority", [PREFERRED, URGENT])
def test_a_preferred_node_waits_until_the_leaders_priority_is_lower(tmp_path, priority):
    with Cluster(tmp_path, 3, SLOW_TIMERS) as three:
        leader, preferred, _ = three.nodes
        leader.options["network_latency_ms"] = preferred.options["network_latency_ms"] = 40  # its minute lasts 12 s
        three.start().make_leader(leader)
        prioritize(leader, priority).ok()
        prioritize(preferred, PREFERRED).ok()
        time.sleep(15)  # a wrong transfer would come within that minute
        assert TAKES not in preferred.log()
        prioritize(leader, NORMAL).ok()
        wait_until_it_leads(preferred)


@pytest.mark.long
def test_the_option_of_serve(tmp_path):
    with program.servers(tmp_path, 3) as three:
        server = three.followers()[0]
        server.kill()
        server.serve(DQLITEPY_PREFERRED_LEADER="1")
        server.wait_for_log(" serves ")
        wait_until_it_leads(server, 70)


def test_the_options_of_markers(tmp_path):
    address, own, beside = free_address(), tmp_path / "own.db", tmp_path / "beside.db"
    assert program.run("marker", own, "--address", address, "--dir", tmp_path / "node", "--preferred-leader").returncode == 0
    assert "one of the addresses" in program.run("marker", beside, "--cluster", address, "--local-node", free_address()).stderr
    assert program.run("marker", beside, "--cluster", address, "--local-node", address).returncode == 0
    assert f"local_node = {address}\n" in beside.read_text()
    script = f"""
import sqlite3, libdqlitepy
from support import program
libdqlitepy.register_vfs()
for path in {[str(own), str(beside)]}:
    sqlite3.connect(path).execute("SELECT * FROM sqlite_schema")
print(program.run("status", "--json", {address!r}).stdout)
"""
    assert '"preferred"' in subprocess.check_output([sys.executable, "-c", script], text=True, timeout=120)
