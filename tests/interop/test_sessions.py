"""Sessions in a cluster with members that cannot list theirs."""

import os
from contextlib import closing

import libdqlitepy as db
import pytest
from support import wait_until
from support.harness import Cluster
from support.program import Server, all_vote, run

from .mixed import start

EARLIER = os.environ.get("DQLITEPY_EARLIER_PROGRAM")


def check_answers(leader, software):
    """A transaction on an older leader is not listed, and both commands say why."""
    with closing(db.connect(addresses=leader, database="blocked.db", autocommit=True)) as holder:
        holder.execute("BEGIN IMMEDIATE")
        listed = run("sessions", leader)
        assert listed.returncode == 0
        assert "blocked.db" not in listed.stdout
        (warning,) = (line for line in listed.stderr.splitlines() if line.startswith("Warning"))
        assert warning.startswith(f"Warning: the sessions of {leader} are missing: it runs ")
        assert software in warning
        assert warning.endswith("that needs libdqlitepy 0.3")
        ended = run("end", leader, 1234, "--yes")
        assert ended.returncode == 1
        assert f"the sessions of {leader} are unknown: it runs " in ended.stderr
        holder.execute("CREATE TABLE t (a)")
        holder.commit()


def test_a_leader_of_go_dqlite(place):
    theirs, _, _ = start(place, "theirs ours ours")
    place.lead(theirs.address)
    check_answers(theirs.address, "go-dqlite")


@pytest.mark.skipif(not EARLIER, reason="DQLITEPY_EARLIER_PROGRAM does not name the program of an earlier release")
@pytest.mark.release(until="0.2")
def test_a_leader_of_an_earlier_release(tmp_path):
    with Cluster(tmp_path, 3, node=Server) as cluster:
        earlier = cluster.nodes[0]
        for server in cluster.nodes:
            server.serve(program=EARLIER if server is earlier else None)
        wait_until(lambda: all_vote(cluster), 60)
        cluster.make_leader(earlier)
        check_answers(earlier.address, "libdqlitepy 0.2")


def test_a_member_that_never_reports_its_status_is_reachable(place):
    (theirs,) = start(place, "theirs", voters=1)
    done = run("status", theirs.address)
    assert done.returncode == 0 and "leader" in done.stdout and "unreachable" not in done.stdout, done.stdout
