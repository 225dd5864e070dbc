"""Checks and arranges what the nodes know about their cluster's members."""

from support import wait_until
from support.harness import OK

VOTER, SPARE = 0, 2
START = 30.0  # what a start may take, as the header says


def expect_members(cluster, nodes, addresses=None, seconds=20.0):
    """Exactly these nodes, each once, under its own id and address."""
    expected = {node.id: node.address for node in nodes}
    members = {}

    def agreed():
        members.clear()
        members.update(cluster.members(addresses))
        return {id: address for id, (address, _) in members.items()} == expected

    wait_until(agreed, seconds, lambda: f"members {members}, expected {expected}")
    return members


def expect_voters(cluster, count, seconds=20.0):
    """So many, sooner or later."""
    members = {}

    def voting():
        members.update(cluster.members())
        return sum(role == VOTER for _, role in members.values()) == count

    wait_until(voting, seconds, lambda: f"members {members}, expected {count} voters")


def expect_one_cluster(cluster, nodes=None, roles=True):
    """One leader, the members as named, and a write through each node is seen through each other. Then it settles."""
    nodes = nodes or cluster.nodes
    leaders = {}

    def agreed():
        leaders.clear()
        expect_members(cluster, nodes)
        replies = [cluster.watch("leader", node.address) for node in nodes]
        leaders.update({node.id: reply.value or reply.error for node, reply in zip(nodes, replies, strict=False)})
        return len(set(leaders.values())) == 1 and all(reply.code == OK for reply in replies)

    wait_until(agreed, 20, lambda: f"who leads, by node: {leaders}")
    nodes[0].open_db().exec("CREATE TABLE IF NOT EXISTS seen(a)")
    before = nodes[0].query("SELECT count(*) AS n FROM seen")[0]["n"]
    for node in nodes:
        node.open_db().exec(f"INSERT INTO seen VALUES({node.number})")
    for node in nodes:
        assert node.query("SELECT count(*) AS n FROM seen")[0]["n"] == before + len(nodes), node
    cluster.settle(without=[node for node in cluster.nodes if node not in nodes], roles=roles)


def one_has_not_heard_of_its_promotion(made):
    """The leader has made it a voter and cannot tell it: the leader, the other voter, and that one."""
    for node in made.nodes:
        node.options["voters"] = 2
    made.start()[1].open_db().exec("CREATE TABLE t(a)")
    # Behind the cut the third one cannot catch up, so it is promoted only if it stands by with the whole log.
    made.make_leader(made[1])
    leader = made[1]
    third = next(node for node in made.nodes if made.members()[node.id][1] != 0)
    other = next(node for node in made.nodes if node not in (leader, third))
    made.net.cut(leader.number, third.number)
    made.watch("assign", id=third.id, role=0).ok()
    return leader, other, third
