"""A cluster of two members has two copies of its data, and `status` warns if it has one."""

from support import wait_until
from support.harness import Cluster
from support.program import Server, run, status


def start(cluster, *options):
    for server in cluster.nodes:
        server.serve(None, *options)
    for server in cluster.nodes:
        server.wait_for_log(" serves ")
    assert run(cluster.list, "a.db", "--create", "CREATE TABLE t AS SELECT 'old' AS a").returncode == 0


def test_the_second_member_holds_a_copy_that_can_be_recovered(tmp_path):
    with Cluster(tmp_path, 2, node=Server) as cluster:
        start(cluster)
        first, second = cluster.settle(), cluster.nodes[1]
        assert [member["role"] for member in status(cluster)["members"]] == ["voter", "voter"]
        assert run("assign", "--yes", cluster.list, second.address, "spare").returncode == 0
        assert run(cluster.list, "a.db", "UPDATE t SET a = 'kept'").returncode == 0
        cluster.settle()
        found = status(cluster)
        assert [member["role"] for member in found["members"]] == ["voter", "stand-by"]
        assert [it.partition(",")[0] for it in found["warnings"]] == ["only one of the two members votes"]
        for server in (first, second):
            server.kill()
        done = run("recover", "--yes", second.dir)
        assert done.returncode == 0, done.stderr
        second.serve([second])
        assert wait_until(lambda: run(second.address, "a.db", "SELECT a FROM t").stdout, 60).split()[-1] == "kept"


def test_status_warns_of_a_single_copy_and_keeps_its_exit_code(tmp_path):
    with Cluster(tmp_path, 2, node=Server) as cluster:
        start(cluster, "--voters", "1", "--standbys", "0")
        done = run("status", "--check", cluster.list)
        assert done.returncode == 0
        assert f"Warning: of 2 members, only {cluster.nodes[0].address} holds the databases" in done.stderr
        assert len(status(cluster)["warnings"]) == 1


def test_status_warns_of_different_storage_modes_and_keeps_its_exit_code(tmp_path):
    with Cluster(tmp_path, 2, node=Server) as cluster:
        cluster[1].arguments, cluster[2].arguments = ("--storage", "file"), ("--storage", "memory")
        start(cluster)
        cluster.settle()
        done = run("status", "--check", cluster.list)
        assert done.returncode == 0
        assert f"storage modes differ: file on {cluster[1].address}; memory on {cluster[2].address}" in done.stderr
