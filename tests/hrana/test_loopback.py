"""Members reach each other's `--sql`, although it serves clients only on loopback."""

import socket

import pytest
from support import PROGRAM
from support.network import Namespaces, call_in

from .raw import Client
from .servers import SqlCluster, wait_for_status

pytestmark = pytest.mark.needs("networks")
LOCAL = "127.0.0.1:8080"


def on_host(member, call):
    return call_in(member.cluster.net.name(member.number), call)


@pytest.mark.parametrize("bind", ["{}:9001", "0.0.0.0:9001", ":9001"])
def test_a_host_whose_name_leads_to_loopback_takes_forwarded_requests(tmp_path, bind):
    with SqlCluster(tmp_path, 2, network=Namespaces) as cluster:
        first, second = cluster.nodes
        for it, other in (first, second), (second, first):
            names = tmp_path / f"hosts{it.number}"
            names.write_text(f"127.0.1.1 n{it.number}.test\n{cluster.net.host(other.number)} n{other.number}.test\n")
            named = ["unshare", "--mount", "sh", "-c", 'mount --bind "$0" /etc/hosts && exec "$@"', names]
            options = [f"--address=n{it.number}.test:9001", f"--bind={bind.format(cluster.net.host(it.number))}", "--sql=8080"]
            options += ["--cluster=n1.test:9001,n2.test:9001", f"--tls-secret={cluster.secret}"]
            it.spawn_command(*named, PROGRAM, "serve", it.dir, *options)
            it.sql = LOCAL
        for it in cluster.nodes:
            on_host(it, it.ready)
        client = Client(LOCAL, cluster.token())
        on_host(first, lambda: client.sql("CREATE TEMP TABLE own AS SELECT 7"))
        assert on_host(second, lambda: client.move(LOCAL).sql("SELECT * FROM own")) == [(7,)]
        with pytest.raises(ConnectionResetError):
            on_host(second, lambda: Client(f"{cluster.net.host(1)}:8080", cluster.token()).sql("SELECT 1"))


@pytest.mark.long
def test_a_taken_port_for_members_fails_the_check(tmp_path):
    with SqlCluster(tmp_path, 3, network=Namespaces) as cluster:
        host = cluster.net.host(2)
        with on_host(cluster[2], lambda: socket.create_server((host, 8080))):
            for it in cluster.nodes:
                it.sql = LOCAL
                it.launch()
            on_host(cluster[1], lambda: wait_for_status(cluster[1].ready(), 1, f"cannot forward SQL to {host}:8080"))
