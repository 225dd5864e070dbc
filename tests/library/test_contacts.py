"""Whom clients and nodes ask: stand-bys and spares, remembered members, forwarded ports, and removed hosts."""

import select
import socket
import time
from contextlib import ExitStack, closing

import libdqlitepy
import pytest
from libdqlitepy import Client
from support import free_address, host_and_port, start_node, wait_until
from support.forwarder import Forwarder
from support.harness import voters
from support.program import run

CREATE, INSERT, COUNT = "CREATE TABLE t(a)", "INSERT INTO t VALUES (1)", "SELECT count(*) FROM t"


def connect(*addresses, **options):
    return closing(libdqlitepy.connect(addresses=addresses, database="test.db", autocommit=True, **options))


def test_each_role_finds_the_successor_of_a_frozen_leader(tmp_path):
    with voters(tmp_path, 5, standbys=1) as cluster:
        leader = cluster.leader().open_db()
        assert sorted(role for _, role in cluster.members().values()) == [0, 0, 0, 1, 2]
        leader.exec(CREATE)
        others = [node.open_db() for node in cluster.nodes if node is not leader]
        for node in others:
            node.exec(INSERT)
        cluster.settle()
        leader.worker.pause()
        for write in [node.worker.send("exec", sql=INSERT) for node in others]:
            write.ok()
        with cluster.connect() as connection:
            assert connection.execute(COUNT).fetchall() == [(8,)]


@pytest.mark.parametrize(("fault", "is_forwarded"), [("pause", False), ("kill", False), ("pause", True)])
def test_sessions_outlive_their_only_listed_host(tmp_path, fault, is_forwarded):
    with voters(tmp_path) as cluster, closing(Forwarder(free_address(), (leader := cluster.leader()).address)) as port:
        listed = port.address if is_forwarded else leader.address
        with connect(listed) as first:
            first.execute(CREATE)
            cluster.settle()
            getattr(leader.worker, fault)()
            first.execute(INSERT)
            with connect(listed) as second:
                assert second.execute(COUNT).fetchall() == [(1,)]


def test_a_remembered_address_counts_only_in_the_same_cluster(tmp_path):
    with voters(tmp_path, 2) as cluster:
        leader, (listed,) = cluster.leader(), cluster.followers()
        with connect(listed.address, timeout=3) as connection:
            connection.execute(CREATE)
            listed.kill()
            leader.kill()
            with closing(start_node(leader.address, tmp_path / "other", node_id=leader.id)):
                with pytest.raises(libdqlitepy.Error, match=f"{leader.address}: belongs to another cluster"):
                    connection.execute(CREATE)
                with connect(leader.address) as other:
                    assert other.execute("SELECT name FROM sqlite_schema").fetchall() == []


@pytest.mark.parametrize(("count", "fault"), [(1, "kill"), (2, "kill"), (2, "pause")])
def test_a_client_follows_a_recovery_to_a_member_that_it_does_not_list(tmp_path, count, fault):
    with voters(tmp_path) as cluster:
        *lost, survivor = cluster.nodes
        listed = [node.address for node in lost[:count]]
        with connect(*listed) as first, connect(*listed) as idle:
            first.execute(CREATE)
            idle.execute(INSERT)
            cluster.settle()
            survivor.kill()
            for node in lost:
                node.kill()
            assert run("recover", "--yes", survivor.dir).returncode == 0
            with closing(start_node(survivor.address, survivor.dir, node_id=survivor.id)), ExitStack() as ports:
                # The port of a frozen host accepts connections, and never answers.
                for address in listed if fault == "pause" else []:
                    ports.enter_context(socket.create_server(host_and_port(address)))
                assert first.execute(COUNT).fetchall() == [(1,)]
                first.execute(INSERT)
                with connect(*listed) as new:
                    assert [it.execute(COUNT).fetchall() for it in (new, idle)] == [[(2,)]] * 2


def test_a_session_reconnects_through_an_alias(tmp_path):
    advertised, alias = free_address(), free_address()
    with closing(start_node(advertised, tmp_path, bind_address=alias)) as node, connect(alias) as connection:
        connection.execute(CREATE)
        node.close()
        with closing(start_node(advertised, tmp_path, bind_address=alias)), Client([alias]) as client:
            connection.execute(INSERT)
            assert client.leader() == advertised
            with pytest.raises(libdqlitepy.Error, match="not to the pinned cluster"):
                connect(alias, cluster_id="1" * 32)


def test_an_alias_that_moves_is_not_taken_for_its_former_member(tmp_path):
    with voters(tmp_path, 2) as cluster:
        leader, (follower,) = cluster.leader(), cluster.followers()
        with closing(Forwarder(free_address(), leader.address)) as balancer:
            assert cluster.leader(addresses=balancer.address) is leader
            balancer.target = follower.address
            assert cluster.watch("status", balancer.address, address=leader.address).ok()["id"] == leader.id


def test_an_alias_of_a_follower_names_the_address_that_is_missing(tmp_path):
    first, bound, second, alias = (free_address() for _ in range(4))
    with closing(Forwarder(alias, second)), closing(start_node(first, tmp_path / "1", 1, bind_address=bound)):
        with closing(Forwarder(first, bound)):
            follower = start_node(second, tmp_path / "2", 2, cluster=[first, second])
            with connect(alias) as connection:
                connection.execute(CREATE)
        # The members keep their connections, but nobody else reaches the leader's address.
        with closing(follower):
            with pytest.raises(libdqlitepy.Error, match=f"says {first} leads, so this client must reach that address"):
                connect(alias, timeout=2)
            with connect(alias, bound) as connection:
                connection.execute(INSERT)


def test_nobody_dials_a_removed_host_and_it_learns_of_its_removal(tmp_path):
    def is_known():
        return [removed.address in (node.dir / "cluster.yaml").read_text() for node in (leader, follower)]

    with voters(tmp_path) as cluster:
        leader, (follower, removed) = cluster.leader(), cluster.followers()
        wait_until(lambda: all(is_known()), 30, "the stored members")
        removed.kill()
        cluster.watch("remove", leader.address, id=removed.id).ok()
        wait_until(lambda: not any(is_known()), 30, "the stored removal")
        # Raft makes one last attempt within a second, which nothing shows. A successful one would end its attempts too.
        time.sleep(3)
        with socket.create_server(host_and_port(removed.address)) as listener:
            assert select.select([listener], [], [], 3)[0] == []
        removed.begin()
        wait_until(lambda: "was removed from its cluster" in removed.log(), 30, removed.log)
