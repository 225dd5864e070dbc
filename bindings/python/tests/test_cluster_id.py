"""A cluster's id pins connections, clients and nodes."""

import pytest

import libdqlitepy

OTHER = "1" * 32


def test_connections_and_clients_use_only_the_pinned_cluster(node, database):
    cluster_id = node.state()["cluster_id"]
    connection = libdqlitepy.connect(addresses=node.address, database=database, cluster_id=cluster_id)
    assert connection.execute("SELECT 1").fetchall() == [(1,)]
    connection.close()
    with pytest.raises(libdqlitepy.Error, match=f"belongs to the cluster {cluster_id}"):
        libdqlitepy.connect(addresses=node.address, database=database, cluster_id=OTHER)
    with libdqlitepy.Client([node.address], cluster_id=OTHER) as client, pytest.raises(libdqlitepy.Error, match=OTHER):
        client.leader()
    with pytest.raises(libdqlitepy.InterfaceError):
        libdqlitepy.connect(node, database, cluster_id=cluster_id)
    for wrong in ("", "abc", f"{cluster_id},other:1"):
        with pytest.raises(libdqlitepy.Error, match="is not a cluster id"):
            libdqlitepy.connect(addresses=node.address, database=database, cluster_id=wrong)


def test_a_node_keeps_its_cluster_id_until_a_recovery(address, tmp_path):
    with libdqlitepy.Node(address, tmp_path, bootstrap=libdqlitepy.BOOTSTRAP_UNANIMOUS) as node:
        first = node.state()
    assert (first["state"], first["founded"]) == ("running", True)
    with libdqlitepy.Node(address, tmp_path, cluster_id=first["cluster_id"]) as node:
        assert node.state() == {**first, "founded": False}
        node.stop()
        node.recover()
        assert node.state()["cluster_id"] not in (None, first["cluster_id"])
    pinned = libdqlitepy.Node(address, tmp_path, cluster_id=first["cluster_id"])
    with pytest.raises(libdqlitepy.Error, match="is pinned to the cluster"):
        pinned.start()
    pinned.close()
