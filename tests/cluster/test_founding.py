"""When `dqlitepy serve` founds a cluster, and what it waits for."""

import pytest
from support.program import addresses

UNANIMOUS = ("--bootstrap", "unanimous")


def test_a_first_member_without_its_volume_waits_for_names_that_do_not_resolve(site):
    first, second, third = hosts = site.add("a", "b", "c")
    first.serve(hosts, *UNANIMOUS)
    second.serve(hosts, *UNANIMOUS)
    first.wait_for("/readyz", 503, "waits for c:9001")
    assert not first.dir.exists()
    third.serve(hosts, *UNANIMOUS)
    for host in hosts:
        host.wait_for("/readyz")
    first.wait_for_log("in a new cluster")
    site.sql(hosts, "CREATE TABLE t(a); INSERT INTO t VALUES ('kept')")

    first.kill()
    first.wipe()
    site.resolve([first])
    first.serve(hosts, *UNANIMOUS)
    first.wait_for_log("it waits for")
    assert site.client.run("--create", "--timeout", "1", first.address, "app.db", "CREATE TABLE lost(a)").returncode == 3
    assert first.get("/livez")[0] == 200
    site.resolve(hosts)
    first.wait_for("/readyz")
    first.wait_for_log(" serves ")
    assert "in a new cluster" not in first.log()
    assert site.sql([first], "SELECT a FROM t") == "kept"


def test_the_default_warns_when_it_founds_without_answers(site):
    first, second = hosts = site.add("a", "b")
    first.serve(hosts)
    first.wait_for_log("founds a new cluster without an answer from b:9001")
    first.wait_for("/readyz")
    first.kill()
    first.wipe()
    second.serve(hosts)
    second.wait_for("/healthz", 503, "has not joined")
    first.serve(hosts)
    first.wait_for("/readyz")
    assert "without an answer" not in first.log()


def test_never_and_force(site):
    first, second = hosts = site.add("a", "b")
    first.serve(hosts, DQLITEPY_BOOTSTRAP="never")
    first.wait_for("/healthz", 503, "has not joined")
    second.serve(hosts, "--bootstrap", "force")
    first.wait_for("/readyz")
    second.wait_for_log("in a new cluster")


@pytest.mark.parametrize("listed", [pytest.param(True, marks=pytest.mark.long), False])
def test_a_start_waits_for_the_nodes_own_name(site, listed):
    [host] = site.add("a")
    site.resolve([])
    host.serve([host] if listed else [])
    host.wait_for("/readyz", 503, "waits for its name")
    assert host.stop() == 0
    host.serve([host] if listed else [])
    # The name still has the address of the container before.
    site.resolve([], a=site.client)
    host.wait_for("/readyz", 503, "is not an address of this host")
    site.resolve([host])
    host.wait_for("/readyz")
    assert site.client.run("status", addresses([host])).returncode == 0
