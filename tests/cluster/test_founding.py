"""When `dqlitepy serve` founds a cluster, and what it waits for."""

import pytest
from support.program import addresses


def test_a_first_member_without_its_volume_waits_for_names_that_do_not_resolve(site):
    first, second, third = hosts = site.add("a", "b", "c")
    first.serve(hosts)
    second.serve(hosts)
    first.wait_for("/readyz", 503, "waits for c:9001")
    assert not first.dir.exists()
    third.serve(hosts)
    for host in hosts:
        host.wait_for("/readyz")
    first.wait_for_log("in a new cluster")
    site.sql(hosts, "CREATE TABLE t(a); INSERT INTO t VALUES ('kept')")

    first.kill()
    first.wipe()
    site.resolve([first])
    first.serve(hosts)
    first.wait_for_log("it waits for")
    assert site.client.run("--create", "--timeout", "1", first.address, "app.db", "CREATE TABLE lost(a)").returncode == 3
    assert first.get("/livez")[0] == 200
    site.resolve(hosts)
    first.wait_for("/readyz")
    first.wait_for_log(" serves ")
    assert "in a new cluster" not in first.log()
    assert site.sql([first], "SELECT a FROM t") == "kept"


def test_auto_waits_for_all_hosts_too(site):
    first, second = hosts = site.add("a", "b")
    first.serve(hosts, "--bootstrap", "auto")
    first.wait_for("/readyz", 503, "DQLITEPY_BOOTSTRAP=force")
    second.serve(hosts, DQLITEPY_BOOTSTRAP="auto")
    first.wait_for("/readyz")
    first.wait_for_log("in a new cluster")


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
