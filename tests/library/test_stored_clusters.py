"""Clusters of 0.9 and earlier are upgraded by stopping all members and starting them again. stored_cluster.py writes them."""

import socket
import tarfile
from contextlib import closing, suppress
from pathlib import Path

import pytest
from support import wait_until
from support.harness import Cluster
from support.network import Loopback

from .stored_cluster import PORT
from .stored_directories import check_rows

NETWORKS = {"17726af": "127.0.78", "2dada292": "127.0.79", "b1f5b600": "127.0.80"}


@pytest.fixture(params=NETWORKS)
def cluster(request, tmp_path):
    """The members' addresses are in their logs. So each release has its own, and a fourth address is the lock for them."""
    network = NETWORKS[request.param]
    hosts = Loopback()
    hosts.addresses = [f"{network}.{number}:{PORT}" for number in (1, 2, 3)]
    with tarfile.open(Path(__file__).with_name("data") / f"cluster-{request.param}.tar.xz") as archive:
        archive.extractall(tmp_path)

    def has_lock():
        with suppress(OSError):
            lock.bind((f"{network}.4", PORT))
            return True

    with socket.socket() as lock:
        wait_until(has_lock, 300, "other tests have left the stored addresses")
        with Cluster(tmp_path, network=lambda _: hosts) as cluster:
            for node in cluster.nodes:
                node.dir, node.options["auto_recovery"] = tmp_path / str(node.number), 0
            yield cluster


@pytest.mark.every_case
@pytest.mark.parametrize("first", [(1, 2, 3), (1, 2), (1, 3)], ids=["together", "3 is late", "2 is late"])
def test_each_member_gets_all_data_and_takes_more(cluster, first):
    for reply in [cluster[number].begin() for number in first]:
        reply.ok()
    cluster.settle()
    with closing(cluster.connect("small.db")) as small, closing(cluster.connect("large.db")) as large:
        small.execute("CREATE TABLE leaders(a)")
        # Either outcome of the last write is correct, if all members agree on it.
        tables = large.execute("SELECT name FROM sqlite_schema").fetchall()
        assert tables in ([("t",)], [("t",), ("in_doubt",)])
        for node in cluster.start().nodes:
            cluster.make_leader(node)
            check_rows(small, large)
            assert large.execute("SELECT name FROM sqlite_schema").fetchall() == tables
            small.execute("INSERT INTO leaders VALUES (?)", [node.number])
        assert small.execute("SELECT a FROM leaders").fetchall() == [(1,), (2,), (3,)]
    assert cluster.members() == {node.id: (node.address, 0) for node in cluster.nodes}
