"""A member says so when damage has cost writes that no other member has. The members run on the loopback network."""

import json
import subprocess
from contextlib import suppress

import pytest
from support import wait_until
from support.program import addresses, run, servers

from .disk_faults import WAIT, flip_bit, insert, kill, sql, wait_until_it_waits_for

VOTER, STANDBY = 0, 1


def voters(member):
    return (member.dir / "cluster.yaml").read_text().count("Role: 0")


def fill(cluster):
    sql(cluster.nodes, "CREATE TABLE t(a)")
    insert(cluster.nodes, range(10))
    cluster.settle()
    wait_until(lambda: all(voters(node) == len(cluster.nodes) for node in cluster.nodes), WAIT, "cluster.yaml")


@pytest.fixture
def two(tmp_path):
    with servers(tmp_path, 2) as cluster:
        fill(cluster)
        yield cluster


def files(member):
    return {path.name: path.read_bytes() for path in member.dir.iterdir()}


def list_and_its_copy(member):
    """Returns None until the node has written the copy, which follows the original."""
    paths = member.dir / "cluster.yaml", member.dir / "cluster.yaml.copy"
    with suppress(FileNotFoundError):
        original, copy = (path.read_bytes() for path in paths)
        return dict(zip(paths, (original, copy), strict=True)) if copy.startswith(original) else None


def test_cluster_yaml_follows_a_change_that_is_undone_at_once(two):
    """A start decides from that file whether other voters can supply lost entries."""
    a, b = two.nodes
    wait_until(lambda: "has 2 voters" in a.log(), WAIT, a.log)
    member = two.watch("status", address=b.address).ok()["id"]
    for role, count in [(STANDBY, 1), (VOTER, 2)]:
        two.watch("assign", id=member, role=role).ok()
        wait_until(lambda: voters(a) == count, 10, a.log)  # noqa: B023


@pytest.mark.parametrize("witness", ["both", "log", "cluster.yaml"])
def test_the_only_voter_of_two_members_drops_no_entries(two, witness):
    """The change of roles lies behind the damage. Either it or cluster.yaml shows that the node has written alone."""
    a, b = two.nodes
    lists = wait_until(lambda: list_and_its_copy(a), WAIT, "cluster.yaml.copy")
    assert b.stop() == 0
    insert([a], range(10, 20))
    wait_until(lambda: voters(a) == 1, WAIT, a.log)
    kill(a)
    flip_bit(a, 4)
    (segment,) = (path for path in a.dir.glob("open-*") if b"row-19-" in path.read_bytes())
    if witness == "log":
        for path, content in lists.items():
            path.write_bytes(content)
    elif witness == "cluster.yaml":
        content = bytearray(segment.read_bytes())
        content[content.rindex(b.address.encode())] ^= 1
        segment.write_bytes(content)

    report = json.loads(run("doctor", "--json", a.dir).stdout)
    (advice,) = {it["advice"] for it in report["problems"] if it["file"] == segment.name}
    assert "only copy" in advice
    assert "gets the data" not in advice
    before = files(a)
    a.serve()
    assert a.wait_for_exit() != 0
    assert all(text in a.log() for text in (segment.name, "No other voter", "backup", "doctor")), a.log()
    assert files(a) == before

    if witness == "both":
        # The operator accepts the loss, and continues with what the other member has.
        subprocess.run(["sh", "-ec", "\n".join(report["commands"])], check=True)
        done = run("recover", "--yes", b.dir)
        assert done.returncode == 0, done.stderr
        b.serve([b])
        assert sql([b], "SELECT count(*) FROM t") == "10"


def test_a_member_of_two_heals_when_the_other_one_votes_again(two):
    a, b = two.nodes
    assert b.stop() == 0
    insert([a], range(10, 20))
    b.serve()
    wait_until(lambda: two.watch("status", address=b.address).code == 0 and voters(a) == 2, WAIT, b.log)
    insert(two.nodes, [20])
    two.settle()
    kill(a, b)
    flip_bit(a, 4)
    a.serve()
    b.serve()
    a.wait_for_log("no longer in doubt")
    assert sql(two.nodes, "SELECT count(*) FROM t") == "21"
    assert "are lost" not in a.log()


def test_a_doubt_that_ends_with_a_shorter_log_is_an_error(two):
    a, b = two.nodes
    kill(a, b)
    flip_bit(a, 4)
    flip_bit(b, 4)
    a.serve()
    wait_until_it_waits_for(two, a, b)
    assert "`dqlitepy recover`" in a.log()
    b.serve()
    assert sql(two.nodes, "SELECT count(*) FROM t") == "4"
    for node in two.nodes:
        node.wait_for_log("no longer in doubt")
        (line,) = (line for line in node.log().splitlines() if "are lost" in line and "the log reached" in line)
        assert "error" in line.lower()
        assert next(node.dir.glob("corrupt-*-open-*")).name in line


def test_statements_and_the_plan_of_a_recovery_mention_the_doubt(tmp_path):
    with servers(tmp_path, 3) as three:
        fill(three)
        a, b, c = three.nodes
        kill(a, b, c)
        flip_bit(b, 4)
        (c.dir / "in-doubt").write_text("may have lost: entries\na torn write\n")
        b.serve()
        c.serve()
        wait_until_it_waits_for(three, b, a)

        def points_to_status():
            error = run("--timeout", 1, addresses([b, c]), "app.db", "SELECT 1").stderr
            return "may be in doubt" in error and "dqlitepy status" in error

        wait_until(points_to_status, WAIT, "the error of a statement")
        kill(b, c)
        plan = run("recover", "--dry-run", b.dir).stdout
        assert "loses every entry after" in plan
        assert next(b.dir.glob("corrupt-*-open-*")).name in plan
