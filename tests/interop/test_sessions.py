"""Sessions in a cluster with members that cannot list theirs."""

from contextlib import closing

import libdqlitepy as db
from support.program import run

from .mixed import start


def test_a_leader_of_go_dqlite(place):
    """That leader's transactions are not listed, and both commands say why."""
    leader = start(place, "theirs ours ours")[0].address
    place.lead(leader)
    with closing(db.connect(addresses=leader, database="blocked.db", autocommit=True)) as holder:
        holder.execute("BEGIN IMMEDIATE")
        listed = run("sessions", leader)
        assert listed.returncode == 0
        assert "blocked.db" not in listed.stdout
        (warning,) = (line for line in listed.stderr.splitlines() if line.startswith("Warning"))
        assert warning.startswith(f"Warning: the sessions of {leader} are missing: it runs ")
        assert "go-dqlite" in warning
        assert warning.endswith("which cannot list or end sessions")
        summed = run("statements", leader)
        assert summed.returncode == 0 and f"Warning: the statements of {leader} are missing: it runs " in summed.stderr
        ended = run("end", leader, 1234, "--yes")
        assert ended.returncode == 1
        assert f"the sessions of {leader} are unknown: it runs " in ended.stderr
        holder.execute("CREATE TABLE t (a)")
        holder.commit()


def test_a_member_that_never_reports_its_status_is_reachable(place):
    (theirs,) = start(place, "theirs", voters=1)
    done = run("status", theirs.address)
    assert done.returncode == 0 and "leader" in done.stdout and "unreachable" not in done.stdout, done.stdout
