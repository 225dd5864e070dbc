"""Hosts whose addresses change, as after a new DHCP lease or in new containers."""

import shutil
import time

import pytest
from support import harness, wait_until
from support.harness import INVALID, MISUSE, NOLEADER, OK
from support.network import PORT

from .member_lists import START, VOTER, expect_members, expect_one_cluster, expect_voters


def renumber(node, host):
    """The node's host gets another address, and its old one is nobody's."""
    net = node.cluster.net
    old, new = node.address.rpartition(":")[0], f"10.77.0.{host}"
    net.inside(node.number, f"addr del {old}/24 dev eth0", f"addr add {new}/24 dev eth0")
    node.address = f"{new}:{PORT}"


def expect_refusal(reply, code, *parts):
    assert reply.code == code, str(reply)
    for part in parts:
        assert part in reply.error, str(reply)


def end(node, how="quit"):
    getattr(node.worker, how)()


@pytest.mark.parametrize("how", ["quit", "kill"])
def test_a_node_that_is_alone_accepts_its_new_address(cluster, how):
    one = cluster(1, listed=False)
    node = one[1].start().open_db()
    node.exec("CREATE TABLE t(a); INSERT INTO t VALUES(1)")
    for host in (51, 52):
        end(node, how)
        renumber(node, host)
        node.start(START).open_db()
        assert node.query("SELECT count(*) AS n FROM t") == [{"n": 1}]
        expect_members(one, [node], node.address)
        assert one.find_leader(node.address) is node
    # The others have to reach it there.
    second = one.add_node(list=node.address).start(START).open_db()
    assert second.query("SELECT count(*) AS n FROM t") == [{"n": 1}]
    one.list = node.address
    expect_one_cluster(one)


@pytest.mark.parametrize("listed", [True, False])
@pytest.mark.long
def test_a_member_changes_its_address_in_one_step(cluster, listed):
    three = cluster(3).start()
    expect_voters(three, 3)
    moved, *others = sorted(three.nodes, key=lambda node: node is not three.leader())
    others[0].open_db().exec("CREATE TABLE t(a); INSERT INTO t VALUES(1)")
    wait_until(lambda: all(other.address in moved.dir.joinpath("cluster.yaml").read_text() for other in others), 20, "the file")
    end(moved, "kill")
    expect_a_write_to_t(others[0])
    renumber(moved, 51)
    three.list = others[0].address
    moved.list = moved.list if listed else None
    reply = moved.begin().wait(START)
    expect_refusal(reply, INVALID, "dqlitepy_node_change_address")
    moved.worker.ok("change_address")
    expect_voters(three, 3)
    expect_one_cluster(three)
    # From then on it starts as usual, and the others find it.
    end(moved, "kill")
    moved.start(START)
    expect_one_cluster(three)
    end(others[0], "kill")
    three.list = others[1].address
    expect_a_write_to_t(moved.open_db())


def copy_of(node, directory):
    """Another host with a copy of the node's directory."""
    copy = node.cluster.add_node(id=node.id, list=node.list)
    node.cluster.nodes.remove(copy)

    def is_copied():
        """A running node may rename a temporary file between the listing and the copy."""
        try:
            return shutil.copytree(directory, copy.dir)
        except shutil.Error:
            shutil.rmtree(copy.dir)
            return False

    wait_until(is_copied, 10, f"a copy of {directory}")
    return copy


@pytest.mark.long
def test_a_copy_does_not_take_the_place_of_a_node_that_runs(cluster):
    """Neither of a member nor of a node that is alone."""
    three = cluster(3).start()
    expect_voters(three, 3)
    original = three.leader()
    copy = copy_of(original, original.dir)
    for op, code, part in [
        ("start", INVALID, "dqlitepy_node_change_address"),
        ("change_address", MISUSE, "still runs"),
        ("recover", MISUSE, "still has a leader"),
    ]:
        copy.spawn()
        reply = copy.worker.call(op)
        expect_refusal(reply, code, part)
        end(copy)
    expect_one_cluster(three)
    alone = three.add_node()
    three.nodes.remove(alone)
    alone.start()
    reply = copy_of(alone, alone.dir).begin().wait(START)
    expect_refusal(reply, MISUSE, "still runs")


@pytest.mark.long
def test_a_stale_copy_undoes_nothing(cluster):
    """A member goes on with a copy that lacks what it acknowledged, at another address, and only one other member has that."""
    three = cluster(3, options={"standbys": 0}).start()
    expect_voters(three, 3)
    first, second, third = sorted(three.nodes, key=lambda node: node is not three.leader())
    first.open_db().exec("CREATE TABLE t(a)")
    end(second)
    copy = copy_of(second, second.dir)
    second.start(START)
    end(third, "kill")
    expect_a_write_to_t(first)
    rows = first.query("SELECT count(*) AS n FROM t")
    end(second, "kill")
    third.start(START)
    copy.spawn().ok("change_address")
    three.nodes[three.nodes.index(second)] = copy
    expect_voters(three, 3)
    end(first, "kill")
    three.list = copy.address
    expect_a_write_to_t(copy.open_db())
    assert copy.query("SELECT count(*) AS n FROM t")[0]["n"] >= rows[0]["n"] + 1


@pytest.mark.long
@pytest.mark.parametrize("delay", [0.0, 0.02, 0.05, 0.1, 0.2, 0.5])
def test_killed_while_it_changes_its_address(cluster, delay):
    three = cluster(3).start()
    expect_voters(three, 3)
    moved = three[2]
    end(moved)
    renumber(moved, 51)
    moved.spawn().send("change_address")
    time.sleep(delay)  # chooses the moment of the kill
    end(moved, "kill")
    moved.spawn().ok("change_address")
    expect_voters(three, 3)
    expect_one_cluster(three)


@pytest.mark.long
def test_a_spare_changes_its_address(cluster):
    """It has no log, and knows of its cluster by its files alone."""
    three = cluster(3, options={"standbys": 0}).start()
    expect_voters(three, 3)
    spare = three.add_node(list=three.list, options={"standbys": 0}).start(START)
    end(spare)
    renumber(spare, 51)
    expect_refusal(spare.begin().wait(START), INVALID, "dqlitepy_node_change_address")
    spare.worker.ok("change_address")
    expect_one_cluster(three)


@pytest.mark.long
def test_without_a_leader_a_member_goes_on_alone_at_its_new_address(cluster):
    """Two voters need each other, and neither finds the other one. The data of one of them is enough."""
    two = cluster(2).start()
    moved, other = two.nodes
    moved.open_db().exec("CREATE TABLE t(a); INSERT INTO t VALUES(1)")
    end(moved)
    renumber(moved, 51)
    moved.spawn()
    reply = moved.worker.call("change_address")
    expect_refusal(reply, NOLEADER, "dqlitepy_node_recover")
    end(other)
    moved.worker.ok("recover")
    assert moved.open_db().query("SELECT count(*) AS n FROM t") == [{"n": 1}]
    other.wipe()
    other.list = moved.address
    other.start(START)
    two.list = moved.address
    expect_one_cluster(two)


@pytest.mark.long
@pytest.mark.parametrize("standbys", [3, 0])
def test_a_leader_that_a_member_has_never_heard_of(cluster, standbys):
    """It joined while the member was away, and leads when that comes back, which has lost its vote. Without a place for a
    stand-by it is a spare, and is sent no log that would say so."""
    options = {"standbys": standbys}
    three = cluster(3, options=options).start()
    expect_voters(three, 3)
    away = three[1]
    end(away, "kill")
    new = three.add_node(list=three.list, options=options).start(START)
    wait_until(lambda: three.members()[new.id][1] == VOTER, 20, "a vote for the new member")
    assert three.watch("transfer", id=new.id).code == OK
    away.start(START)
    wait_until(lambda: new.address in away.dir.joinpath("cluster.yaml").read_text(), 20, "its address in the file")
    assert three.leader() is new
    expect_one_cluster(three)


def named_as_by_debian(made, folder, own_address):
    """The nodes go by their hosts' names. Each host has its own name at 127.0.1.1, and `own_address` says whether also at the
    address that the others know."""
    folder.mkdir()
    size = made.net.size
    for host in range(1, size + 1):
        known = [f"10.77.0.{number} node{number}.test" for number in range(1, size + 1) if own_address or number != host]
        (folder / str(host)).write_text("\n".join(["127.0.0.1 localhost", f"127.0.1.1 node{host}.test", *known, ""]))
    enter = made.net.enter
    mount = "mount --bind '{}' /etc/hosts && exec \"$@\""
    made.net.enter = lambda number: ["unshare", "--mount", "sh", "-c", mount.format(folder / str(number)), "sh", *enter(number)]
    for node in made.nodes:
        node.address = f"node{node.number}.test:{PORT}"
    made.list = ",".join(node.address for node in made.nodes)
    for node in made.nodes:
        node.list = made.list
    made.observer = harness.Worker(made.net, made.observer_host, made.work, "observer of names")
    made.workers.append(made.observer)


def test_hosts_that_have_their_own_name_at_a_loopback_address(cluster, tmp_path):
    """As Debian's installer writes it. A node listens there and where the others look for it."""
    three = cluster(3)
    named_as_by_debian(three, tmp_path / "hosts", own_address=True)
    three.start(START)
    expect_voters(three, 3)
    expect_one_cluster(three)


@pytest.mark.long
def test_hosts_that_know_their_own_name_at_a_loopback_address_only(cluster, tmp_path):
    """Nobody else could come there: the first start says so at once, and what helps."""
    three = cluster(3)
    named_as_by_debian(three, tmp_path / "hosts", own_address=False)
    for node in three.nodes:
        reply = node.begin().wait(START)
        expect_refusal(reply, INVALID, "/etc/hosts", "bind_address")
        end(node)
        node.options["bind_address"] = f"0.0.0.0:{PORT}"
    three.start(START)
    expect_one_cluster(three)
    # Whoever has data is not kept from it, should the file change later on.
    end(three[1])
    three[1].options = {}
    three[1].start(START)
    assert "could not reach" in three[1].dir.parent.joinpath("node1.log").read_text()


def expect_a_write_to_t(node):
    replies = []

    def done():
        replies.append(node.worker.call("exec", sql="INSERT INTO t VALUES(2)"))
        return replies[-1].code == OK

    wait_until(done, 20, lambda: replies[-1])
