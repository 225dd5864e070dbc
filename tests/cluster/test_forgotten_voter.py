"""A member records a new voter in cluster.yaml before it stores the promotion. The members run on the loopback network."""

import errno
import json
import subprocess
from contextlib import ExitStack, contextmanager
from pathlib import Path

import pytest
import support
from support import wait_until
from support.harness import Cluster
from support.program import Server, all_vote, run
from support.storage import faulty_disk

from .disk_faults import WAIT, insert, kill, sql, wait_until_it_waits_for

VOTER, SPARE = 1, 2  # as the log numbers them


def voters(node):
    return (node.dir / "cluster.yaml").read_text().count("Role: 0")


def role_in(node, member):
    return (node.dir / "cluster.yaml").read_text().partition(f"{member.address}\n  Role: ")[2][:1]


def entry(member, role):
    return member.address.encode() + bytes([0, role])


def segments_with(node, content):
    return [path for path in sorted([*node.dir.glob("0*"), *node.dir.glob("open-*")]) if content in path.read_bytes()]


def damage(node, content):
    segment = segments_with(node, content)[0]
    segment.write_bytes(segment.read_bytes().replace(content, b"?" + content[1:]))


@contextmanager
def all_but_one(work, count, *options, variables=lambda node: {}):
    """Yields a cluster whose last node has not started yet."""
    with Cluster(work, count, node=Server) as cluster:
        for node in cluster.nodes:
            node.arguments = ("--voters", str(count), *options)
        earlier = cluster.nodes[:-1]
        for node in earlier:
            node.serve_in_turn(**variables(node))
        wait_until(lambda: all(voters(it) == len(earlier) and not (it.dir / "join").exists() for it in earlier), WAIT, "voters")
        sql(earlier, "CREATE TABLE t(a)")
        yield cluster


def delay_background_writes(node):
    """The background thread does not write cluster.yaml while this file exists. The engine reads it only at a start."""
    (node.dir / "in-doubt").write_text("may have lost: entries\na test\n")


@pytest.mark.parametrize(
    ("count", "lost", "repair"),
    [(3, [SPARE, VOTER], "start"), (5, [VOTER], "start without manifest"), (3, [SPARE], "doctor")],
    ids=["addition and promotion", "promotion and length", "addition, by hand"],
)
def test_damaged_members_wait_for_a_voter_that_their_logs_have_lost(tmp_path, count, lost, repair):
    with all_but_one(tmp_path, count) as cluster:
        *earlier, last = cluster.nodes
        for node in earlier:
            delay_background_writes(node)
        last.serve()
        last.wait_for_log(" serves ")
        wait_until(lambda: all_vote(cluster), WAIT, last.log)
        insert(cluster.nodes, range(10))
        cluster.settle()
        kill(*cluster.nodes)
        for node in earlier:
            (node.dir / "in-doubt").unlink()
            if repair == "start without manifest":
                segment = segments_with(node, entry(last, VOTER))[0]
                segment.write_bytes(segment.read_bytes().partition(entry(last, VOTER))[0])
            else:
                for role in lost:
                    damage(node, entry(last, role))
            if repair != "start":
                (node.dir / "manifest").unlink()
            if repair == "doctor":
                commands = json.loads(run("doctor", "--json", node.dir).stdout)["commands"]
                subprocess.run(["sh", "-ec", "\n".join(commands)], check=True)
                assert (node.dir / "in-doubt").exists()
            node.serve()
        for node in earlier:
            wait_until_it_waits_for(cluster, node, last)
        last.serve()
        assert sql(cluster.nodes, "SELECT count(*) FROM t") == "10"


@pytest.fixture(scope="module")
def faulty(tmp_path_factory):
    """A function that returns the variables with which `refuse_list` works on a node."""
    preload = faulty_disk(tmp_path_factory.mktemp("calls"), Path(support.__file__).with_name("failing_calls.c").read_text())
    return lambda node: {**preload, "DQLITEPY_TEST_FAULTY_DIR": str(node.dir), "DQLITEPY_TEST_WITHOUT_AIO": ""}


def refuse_list(node):
    Path(f"{node.dir}.calls").write_text("")
    Path(f"{node.dir}.fault").write_text(f"write .cluster.yaml.* {errno.ENOSPC} 0 {1 << 30}")


@pytest.mark.parametrize("who", [0, 1], ids=["leader", "follower"])
def test_a_member_stores_no_promotion_that_it_cannot_record(tmp_path, faulty, who):
    with all_but_one(tmp_path, 3, variables=faulty) as cluster:
        full, last = cluster.nodes[who], cluster.nodes[-1]
        delay_background_writes(full)
        refuse_list(full)
        last.serve()
        full.wait_for_log("No space left")
        wait_until(lambda: Path(f"{full.dir}.calls").stat().st_size > 1, WAIT, "a second attempt")
        assert not segments_with(full, entry(last, VOTER))
        Path(f"{full.dir}.fault").unlink()
        (full.dir / "in-doubt").unlink()
        last.wait_for_log(" serves ")
        wait_until(lambda: all_vote(cluster) and voters(full) == 3, WAIT, full.log)
        insert(cluster.nodes, [0])
        cluster.settle()


@pytest.mark.parametrize("count", [2, 3], ids=["lone leader", "follower"])
def test_a_member_with_a_full_disk_records_a_new_voter(tmp_path, count):
    with Cluster(tmp_path, count, node=Server) as cluster:
        *earlier, last = cluster.nodes
        full = earlier[-1]
        full.dir.mkdir(exist_ok=True)
        subprocess.run(["mount", "-t", "tmpfs", "-o", "size=48m", "dqlitepy-test", full.dir], check=True)
        for node in earlier:
            node.serve_in_turn()
        sql(earlier, "CREATE TABLE t(a)")
        wait_until(lambda: voters(full) == len(earlier) and len(list(full.dir.glob("open-*"))) >= 3, WAIT, full.log)
        with pytest.raises(OSError, match="No space left"):
            (full.dir / "filler").write_bytes(bytes(48 << 20))
        with ExitStack() as stack:
            # A block that is freed for a moment could go to another file. These descriptors keep such blocks away for good.
            for name in "cluster.yaml", "cluster.yaml.copy":
                stack.enter_context((full.dir / name).open())
            last.serve()
            wait_until(lambda: voters(full) == count and all_vote(cluster), WAIT, full.log)
        insert(cluster.nodes, [0])
        cluster.settle()


@pytest.mark.parametrize("who", [0, 1], ids=["leader", "follower"])
def test_a_member_with_a_full_disk_records_the_promotion_of_a_stand_by(tmp_path, who):
    with Cluster(tmp_path, 4, node=Server) as cluster:
        full, (lost, stand_by) = cluster.nodes[who], cluster.nodes[2:]
        full.dir.mkdir(exist_ok=True)
        subprocess.run(["mount", "-t", "tmpfs", "-o", "size=48m", "dqlitepy-test", full.dir], check=True)
        for number, node in enumerate(cluster.nodes, 1):
            node.serve_in_turn()
            wait_until(lambda number=number: number == 1 or voters(full) == min(number, 3), WAIT, full.log)
        sql(cluster.nodes, "CREATE TABLE t(a)")
        cluster.settle()
        wait_until(lambda: role_in(full, stand_by) == "1" and len(list(full.dir.glob("open-*"))) >= 3, WAIT, full.log)
        with pytest.raises(OSError, match="No space left"):
            (full.dir / "filler").write_bytes(bytes(48 << 20))
        kill(lost)
        wait_until(lambda: role_in(full, stand_by) == "0", 15, full.log)
        insert(cluster.nodes[:2], [0])


@pytest.mark.long
def test_a_member_installs_no_snapshot_whose_voters_it_cannot_record(tmp_path, faulty):
    with all_but_one(tmp_path, 5, "--snapshot-params", "8,8,static") as cluster:
        *others, away, last = cluster.nodes
        kill(away)
        last.serve()
        last.wait_for_log(" serves ")
        insert(others, range(200))
        refuse_list(away)
        away.serve(**faulty(away))
        assert away.wait_for_exit() != 0
        assert not any(entry(last, VOTER) in path.read_bytes() for path in away.dir.glob("*.meta"))
        away.serve()
        wait_until(lambda: all_vote(cluster) and voters(away) == 5, WAIT, away.log)
