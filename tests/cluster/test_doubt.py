"""A member that may have lost acknowledged writes does not vote until that is safe. The members run on the loopback network."""

import json
import re
import shutil
import socket
import struct

import pytest
from support import wait_until, wire
from support.harness import Cluster
from support.program import Server, addresses, run, servers

from .disk_faults import WAIT, flip_bit, insert, kill, sql, state, wait_until_it_waits_for

ROWS = 60
APPEND_ENTRIES, REQUEST_VOTE_RESULT = 1, 4


def create_rows(cluster):
    sql(cluster.nodes, "CREATE TABLE t(a)")
    insert(cluster.nodes, range(10))
    cluster.settle()
    lists = [node.dir / "cluster.yaml" for node in cluster.nodes]
    wait_until(lambda: all(it.read_text().count("Role: 0") == len(lists) for it in lists), WAIT, "cluster.yaml")


@pytest.fixture
def three(tmp_path):
    """A cluster whose members all hold 10 rows."""
    with servers(tmp_path, 3) as cluster:
        create_rows(cluster)
        yield cluster


def write_without(cluster, absent):
    """Leaves the other two members stopped, with 50 rows that only they have."""
    others = [node for node in cluster.nodes if node is not absent]
    kill(absent)
    cluster.settle(roles=False)
    insert(others, range(10, ROWS))
    kill(*others)


def assert_no_leader(members):
    """Returns what status says after it has looked for a leader for longer than raft's timers need."""
    done = run("status", "--timeout", 7, addresses(members))
    assert done.returncode == 3, done.stdout
    return done


def assert_healed(cluster, rows=ROWS):
    assert sql(cluster.nodes, "SELECT count(*) FROM t") == str(rows)
    for node in cluster.nodes:
        wait_until(lambda node=node: not (node.dir / "in-doubt").exists(), WAIT, node.log)
    cluster.settle()


@pytest.mark.parametrize("row", [10, pytest.param(ROWS - 1, id="last")])
def test_a_member_with_a_flipped_bit_waits_for_the_intact_copy(three, row):
    a, b, c = three.nodes
    write_without(three, c)
    flip_bit(b, row)
    b.serve()
    c.serve()
    assert "open-" in wait_until_it_waits_for(three, b, a)["reason"]

    status = assert_no_leader([b, c])
    assert "in doubt" in next(line for line in status.stdout.splitlines() if b.address in line)
    assert f"{b.address} is in doubt and waits for an answer from {a.address}" in status.stderr
    assert "is in doubt" in b.log()
    (note,) = (it for it in json.loads(run("doctor", "--json", b.dir).stdout)["problems"] if it["file"] == "in-doubt")
    assert a.address in note["problem"]
    assert "recover" in note["advice"]

    # The damaged bytes are gone by now, so only the mark tells the next start.
    kill(b)
    b.serve()
    wait_until_it_waits_for(three, b, a)
    a.serve()
    assert_healed(three)


def test_a_founder_that_has_lost_its_list_of_members_does_not_lead_alone(three):
    a, b, c = three.nodes
    write_without(three, c)
    # The second entry of its log adds the second member.
    segment = next(path for path in sorted(a.dir.glob("open-*")) if b.address.encode() in path.read_bytes())
    content = bytearray(segment.read_bytes())
    content[min(content.index(other.address.encode()) for other in (b, c))] ^= 1
    segment.write_bytes(content)
    a.serve()
    c.serve()
    wait_until_it_waits_for(three, a, b)
    assert (a.dir / "cluster.yaml").read_text().count("Role: 0") == 3
    b.serve()
    assert_healed(three)


def lose_change(node, member, change):
    """Damages the log entry of `change`, and sets cluster.yaml back, as a crash of a release before 0.9 can leave the file."""
    members = node.dir / "cluster.yaml"
    (record,) = (it for it in re.findall(r"- .*\n(?:  .*\n)+", members.read_text()) if f"{member.address}\n" in it)
    earlier, role = {"promotion": (record.replace("Role: 0", "Role: 2"), 1), "addition": ("", 2)}[change]
    members.write_text(members.read_text().replace(record, earlier))
    (node.dir / "cluster.yaml.copy").unlink(missing_ok=True)
    entry = member.address.encode() + bytes([0, role])
    segment = next(path for path in sorted(node.dir.glob("open-*")) if entry in path.read_bytes())
    content = bytearray(segment.read_bytes())
    content[content.index(entry)] ^= 1
    segment.write_bytes(content)


def lose_last_voter(cluster, change):
    """Makes the other members lose `change` of the voter that was promoted last, and restarts them.

    Returns that voter once the others wait for it.
    """
    kill(*cluster.nodes)
    log = b"".join(path.read_bytes() for path in sorted(cluster.nodes[0].dir.glob("open-*")))
    *others, last = sorted(cluster.nodes, key=lambda node: log.index(node.address.encode() + b"\0\1"))
    for node in others:
        lose_change(node, last, change)
        node.serve()
    for node in others:
        wait_until_it_waits_for(cluster, node, last)
        wait_until(lambda node=node: re.search(rf"answers from .*{re.escape(last.address)}\b", node.log()), WAIT, node.log)
        (note,) = (it for it in json.loads(run("doctor", "--json", node.dir).stdout)["problems"] if it["file"] == "in-doubt")
        assert last.address in note["problem"]
    return last


@pytest.mark.parametrize("change", ["promotion", "addition"])
def test_two_damaged_members_wait_for_a_voter_that_their_lists_lack(three, change):
    lose_last_voter(three, change).serve()
    assert_healed(three, 10)


def test_more_voters_wait_for_a_spare_if_all_lack_entries(tmp_path):
    with servers(tmp_path, 5, "--voters", "5") as five:
        create_rows(five)
        lose_last_voter(five, "promotion").serve()
        assert_healed(five, 10)


@pytest.mark.long
def test_recover_ends_the_wait_for_a_spare(three):
    lost = lose_last_voter(three, "promotion")
    others = [node for node in three.nodes if node is not lost]
    kill(*others)
    done = run("recover", "--yes", others[0].dir)
    assert done.returncode == 0, done.stderr
    others[0].serve(others[:1])
    assert sql(others[:1], "CREATE TABLE u(a); SELECT count(*) FROM u") == "0"


@pytest.mark.long
def test_status_says_how_to_keep_writes_that_only_a_stand_by_has(tmp_path):
    with Cluster(tmp_path, 4, node=Server) as four:
        for node in four.nodes:
            node.serve()
        for node in four.nodes:
            node.wait_for_log(" serves ")

        def roles(node):
            return dict(re.findall(r"Address: (\S+)\s+Role: (\d)", (node.dir / "cluster.yaml").read_text()))

        wait_until(lambda: all(sorted(roles(node).values()) == list("0001") for node in four.nodes), WAIT, "the roles")
        *voters, stand_by = sorted(four.nodes, key=lambda node: roles(node)[node.address])
        sql(voters, "CREATE TABLE t(a)")
        insert(voters, range(11))
        for node in four.nodes:
            wait_until(lambda node=node: any(b"row-10-" in it.read_bytes() for it in node.dir.glob("open-*")), WAIT, node.log)
        kill(*four.nodes)
        for node in voters:
            flip_bit(node, 5)
            node.serve()
        stand_by.serve()
        said = assert_no_leader(four.nodes).stderr
        assert f"waits for the log of {stand_by.address}" in said
        assert "recover from that member's directory" in said
        kill(*four.nodes)
        done = run("recover", "--yes", stand_by.dir)
        assert done.returncode == 0, done.stderr
        stand_by.serve([stand_by])
        assert sql([stand_by], "SELECT count(*) FROM t WHERE a != 'row-10-'") == "10"


def test_a_member_without_its_term_passes_a_leap_that_its_files_do_not_know(three):
    """It may have voted in the leader's term, and in later ones that this leader has not heard of."""
    a, b, c = three.nodes
    kill(a, b, c)
    far = 2**24
    for node in (a, c):
        (node.dir / ".probe").unlink()  # so that the recorded votes do not count
        for version in (1, 2):
            (node.dir / f"metadata{version}").write_bytes(struct.pack("<4Q", 1, version, far, 0))
        node.serve()
    insert([a, c], range(10, ROWS))
    before = three.status(a)["term"]
    (b.dir / "metadata1").write_bytes(b"cut")
    b.serve()
    wait_until(lambda: state(three, a).get("term", 0) >= before + 64, WAIT, b.log)
    assert_healed(three)
    assert three.status(a)["term"] < far + 2**16


def test_a_member_whose_term_and_vote_were_deleted_waits_for_the_others(three):
    a, b, c = three.nodes
    kill(a, b, c)
    for path in b.dir.glob("metadata?"):
        path.unlink()
    b.serve()
    c.serve()
    wait_until(lambda: state(three, b), WAIT, b.log)
    assert (b.dir / "in-doubt").read_text().startswith("may have lost: entries, term and vote")
    assert "metadata1" in wait_until_it_waits_for(three, b, a)["reason"]
    a.serve()
    assert_healed(three, 10)


def test_an_interrupted_reset_is_no_damage(three):
    """A node that gives up its own cluster removes raft's files one by one."""
    b = three.nodes[1]
    kill(b)
    (b.dir / "join.copy").unlink(missing_ok=True)
    (b.dir / "join").write_text("reset\n")
    (b.dir / "metadata2").write_bytes(struct.pack("<4Q", 1, 2, 2, 0))
    for name in ("manifest", "metadata1"):
        (b.dir / name).unlink()
    b.serve()
    wait_until(lambda: not (b.dir / "join").exists(), WAIT, b.log)
    assert "damaged" not in b.log()
    assert_healed(three, 10)


def test_all_members_in_doubt_start_by_themselves(three):
    """A power loss may tear a write on every member."""
    kill(*three.nodes)
    for node in three.nodes:
        (node.dir / "in-doubt").write_text("may have lost: entries\na torn write\n")
        node.serve()
    assert_healed(three, rows=10)
    for node in three.nodes:
        node.wait_for_log("no longer in doubt")


def test_a_damaged_follower_catches_up_under_the_same_leader(steady):
    """With ordinary timers, a member that stands still would also cause an election."""
    sql(steady.nodes, "CREATE TABLE t(a)")
    insert(steady.nodes, range(10))
    leader = steady.settle()
    follower = steady.followers()[0]
    term = steady.status(leader)["term"]
    follower.kill()
    flip_bit(follower, 5)
    follower.start()
    wait_until(lambda: "no longer in doubt" in follower.log(), WAIT, follower.log)
    assert steady.settle() is leader
    assert steady.status(follower)["term"] == term
    leader.kill()
    assert sql(steady.nodes, "SELECT count(*) FROM t") == "10"


def refuse_vote_as_leader(leader_id, leader, member, term, answered):
    """Sends a heartbeat of `term` and a refused vote for the term `answered`. Returns once the member has read both."""
    heartbeat = struct.pack("<8Q", APPEND_ENTRIES, 48, term, 0, 0, 0, 0, 0)
    refusal = struct.pack("<5Q", REQUEST_VOTE_RESULT, 24, answered, False, answered != term)
    with wire.Wire(member.address) as link:
        link.send(wire.message(wire.CONNECT, wire.word(leader_id) + wire.text(leader.address)) + heartbeat + refusal)
        link.socket.shutdown(socket.SHUT_WR)
        assert link.socket.recv(1) == b""


def test_only_a_refused_question_starts_a_new_term(three):
    """A leader also sends a refused vote to open a connection. Such a vote is no sign that the leader cannot report."""
    a, b, _ = three.nodes
    leader_id = three.status(a)["id"]
    kill(*three.nodes)
    flip_bit(b, 5)
    b.serve()
    wait_until(lambda: state(three, b).get("doubt"), WAIT, b.log)
    term = three.status(b)["term"]
    refuse_vote_as_leader(leader_id, a, b, term, answered=term)
    assert three.status(b)["term"] == term
    question = 2**21 + 0x2D7  # see is_question in crates/core/src/consensus/doubt.rs
    refuse_vote_as_leader(leader_id, a, b, term, answered=question)
    assert three.status(b)["term"] == term + 1


def test_recover_ends_the_wait(three):
    a, b, c = three.nodes
    write_without(three, c)
    flip_bit(b, ROWS - 1)
    b.serve()
    c.serve()
    wait_until_it_waits_for(three, b, a)
    kill(b, c)

    assert "is in doubt" in run("recover", "--dry-run", b.dir, c.dir).stdout
    done = run("recover", "--yes", b.dir, c.dir)
    assert done.returncode == 0, done.stderr
    assert not (b.dir / "in-doubt").exists()
    b.serve([b])
    assert sql([b], "SELECT count(*) FROM t") == str(ROWS - 1)


def test_a_directory_that_was_set_back_does_not_vote(three, tmp_path):
    a, b, c = three.nodes
    kill(b)
    shutil.copytree(b.dir, tmp_path / "copy")
    b.serve()
    three.settle()

    def remembers_start():
        return (b.dir / "starts").read_bytes()[8:16] in (c.dir / "starts").read_bytes()

    wait_until(remembers_start, WAIT, "the third member stores the token of the new start")
    write_without(three, c)
    b.wipe()
    shutil.copytree(tmp_path / "copy", b.dir)
    b.serve()
    c.serve()
    assert "set back" in wait_until_it_waits_for(three, b, a)["reason"]
    a.serve()
    assert_healed(three)


@pytest.mark.long
def test_a_copy_of_the_same_run_does_not_vote(three, tmp_path):
    a, b, c = three.nodes
    three.settle()
    shutil.copytree(b.dir, tmp_path / "copy")
    copied = (tmp_path / "copy/starts").read_bytes()[8:16]
    sql(three.nodes, "CREATE TABLE since_the_copy(a)")
    wait_until(lambda: copied not in (c.dir / "starts").read_bytes(), 60 + WAIT, "the third member stores a later token")
    write_without(three, c)
    b.wipe()
    shutil.copytree(tmp_path / "copy", b.dir)
    b.serve()
    c.serve()
    assert "set back" in wait_until_it_waits_for(three, b, a)["reason"]
    a.serve()
    assert_healed(three)


def test_a_leader_notices_a_copy_of_the_same_run(three, tmp_path):
    leader = three.settle()
    follower = next(node for node in three.nodes if node is not leader)
    shutil.copytree(follower.dir, tmp_path / "copy")
    insert(three.nodes, range(10, ROWS))
    three.settle()
    kill(follower)
    follower.wipe()
    shutil.copytree(tmp_path / "copy", follower.dir)
    follower.serve()
    follower.wait_for_log("is in doubt")
    assert_healed(three)
