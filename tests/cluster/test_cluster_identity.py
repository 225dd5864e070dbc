"""The identity of a cluster: after a recovery, in a drill, with stale names, and across versions."""

import shutil
from pathlib import Path

import pytest
from support import wait_until
from support.program import addresses
from support.releases import EARLIER_PROGRAM, needs_earlier

from .hosts import WAIT


def ids(site, hosts):
    return {member.get("cluster_id") for member in site.status(hosts)["members"]}


def common_id(site, hosts):
    wait_until(lambda: len(found := ids(site, hosts)) == 1 and None not in found, WAIT, lambda: str(site.status(hosts)))
    return ids(site, hosts).pop()


def with_a_row(site, text, *names):
    hosts = site.start(site.add(*names))
    site.sql(hosts, f"CREATE TABLE t(a); INSERT INTO t VALUES ('{text}')")
    for host in hosts:
        host.wait_for("/readyz")
        wait_until(lambda host=host: (host.dir / "cluster.yaml").read_text().count("ID") == len(hosts), WAIT, "the list")
    return hosts


def test_lost_hosts_stop_when_they_find_the_recovered_cluster(site):
    survivor, *lost = hosts = with_a_row(site, "old", "a", "b", "c")
    before = site.status(hosts).get("cluster_id")
    for host in hosts:
        host.kill()
    assert survivor.run("recover", "--yes", survivor.dir).returncode == 0
    mixed = survivor.run("recover", "--dry-run", survivor.dir, lost[0].dir)
    survivor.serve(hosts)
    site.sql([survivor], "UPDATE t SET a = 'new'")

    # They boot behind a partition, and form a cluster with the old data.
    site.resolve(lost)
    for host in lost:
        host.serve(hosts)
    lost[0].wait_for("/healthz")
    assert site.sql(lost, "SELECT a FROM t") == "old"
    site.resolve(hosts)
    for host in lost:
        assert host.wait_for_exit() == 1
        assert "was replaced by a recovery" in host.log() and survivor.address in host.log()
    lost[0].serve(hosts)
    assert lost[0].wait_for_exit() == 1
    assert "was replaced by a recovery" in lost[0].log() and " serves " not in lost[0].log()

    # They remember it while the recovered cluster is down, also with a flipped bit in that record.
    survivor.kill()
    record = (lost[1].dir / "replaced").read_bytes()
    (lost[1].dir / "replaced").write_bytes(bytes([record[0] ^ 1]) + record[1:])
    for host in lost:
        host.serve(hosts)
        assert host.wait_for_exit() == 1 and "was replaced by a recovery" in host.log()
    assert lost[1].run("doctor", lost[1].dir).returncode == 1
    assert (lost[1].dir / "replaced").read_bytes() == record
    # Deleting the record undoes it, as the message says.
    (lost[0].dir / "replaced").unlink()
    assert lost[0].run("doctor", lost[0].dir).returncode == 0
    survivor.serve(hosts)

    assert mixed.returncode == 1 and "belong to different clusters" in mixed.stderr

    lost[0].wipe()
    lost[0].serve(hosts)
    lost[0].wait_for("/readyz")
    assert site.sql(hosts, "SELECT a FROM t") == "new"
    assert common_id(site, hosts) != before
    # A member that has joined the recovered cluster stops the old ones, too.
    survivor.kill()
    lost[1].serve(hosts)
    assert lost[1].wait_for_exit() == 1


@pytest.mark.long
def test_a_drill_stops_nobody_even_if_its_address_becomes_a_members(site):
    hosts = with_a_row(site, "production", "a", "b", "c")
    [drill] = site.add("drill")
    hosts[2].kill()
    shutil.copytree(hosts[2].dir, drill.dir)
    site.resolve([drill])
    done = drill.run("recover", "--yes", "--address", drill.address, drill.dir)
    assert done.returncode == 0, done.stderr
    site.resolve(site.hosts)
    assert site.client.run("add", "--yes", "--id", "77", addresses(hosts), drill.address).returncode == 0
    drill.serve([])
    drill.wait_for("/readyz")
    site.leader(hosts).wait_for_log(f"member's address {drill.address} belongs to the cluster")
    hosts[2].serve(hosts)
    hosts[2].wait_for("/healthz")
    assert all(host.alive for host in [*hosts, drill])
    assert site.sql(hosts, "SELECT a FROM t") == "production"


def test_a_stale_name_does_not_lead_a_client_into_another_cluster(site):
    ours = with_a_row(site, "ours", "a", "b", "c")
    [other] = with_a_row(site, "theirs", "other")
    site.resolve(site.hosts, stale=other)
    leader = site.leader(ours)
    followers = [host for host in ours if host is not leader]
    # The other cluster's leader answers first.
    listed = f"stale:9001,{other.address},{addresses(ours)}"
    assert {site.sql(listed, "SELECT a FROM t") for _ in range(10)} == {"ours"}

    tie = f"stale:9001,{followers[0].address}"
    done = site.client.run("--timeout", "3", tie, "app.db", "SELECT a FROM t")
    assert done.returncode == 3 and "the listed nodes disagree" in done.stderr, done

    our_id, their_id = common_id(site, ours), common_id(site, [other])
    assert site.sql(f"{tie},cluster_id={our_id}", "SELECT a FROM t") == "ours"
    assert site.sql(f"{tie},cluster_id={their_id}", "SELECT a FROM t") == "theirs"
    done = site.client.run(f"stale:9001,cluster_id={our_id}", "app.db", "SELECT a FROM t")
    assert done.returncode == 1 and their_id in done.stderr, done

    # A pinned node joins only its cluster, although it is the first of its list, and refuses other data.
    [new] = site.add("new")
    new.serve([new, other, followers[0]], "--cluster-id", our_id)
    new.wait_for("/readyz")
    assert common_id(site, [new]) == our_id
    other.kill()
    other.serve([], "--cluster-id", our_id)
    assert other.wait_for_exit() == 1 and f"belongs to the cluster {their_id}" in other.log()


@pytest.mark.long
def test_a_volume_of_an_earlier_cluster_with_the_same_names_is_kept_out(site):
    """Its log is longer, so raft alone would let it lead."""
    hosts = with_a_row(site, "earlier", "a", "b", "c")
    site.sql(hosts, "CREATE TABLE more(a);" + "INSERT INTO more VALUES (1);" * 30)
    for host in hosts:
        host.kill()
    kept = hosts[0].dir.rename(site.work / "kept")
    for host in hosts[1:]:
        host.wipe()
    site.start(hosts)
    site.sql(hosts, "CREATE TABLE t(a); INSERT INTO t VALUES ('present')")
    for host in hosts:
        host.wait_for("/readyz")
        wait_until(lambda host=host: (host.dir / "cluster.yaml").read_text().count("ID") == 3, WAIT, "the list")
    for host in hosts:
        host.kill()
    hosts[0].wipe()
    kept.rename(hosts[0].dir)
    for host in hosts:
        host.serve(hosts)
    hosts[1].wait_for("/healthz")
    assert site.sql(hosts[1:], "SELECT a FROM t") == "present"
    hosts[0].wait_for_log("They do not replicate to each other")
    assert hosts[0].get("/readyz")[0] == 503
    done = site.client.run("status", "--check", addresses(hosts))
    assert done.returncode == 1 and "a:9001 belongs to another cluster" in done.stderr, done


@pytest.mark.long
def test_a_cluster_of_an_earlier_version_gets_one_id_and_keeps_it(site):
    hosts = with_a_row(site, "kept", "a", "b", "c")
    for host in hosts:
        host.kill()
        (host.dir / "cluster-id").unlink()
    site.start(hosts)
    made = common_id(site, hosts)
    leader = site.leader(hosts)
    leader.kill()
    (leader.dir / "cluster-id").write_text("damaged")
    leader.serve(hosts)
    assert common_id(site, hosts) == made


@pytest.mark.long
@needs_earlier
def test_members_are_upgraded_and_downgraded_one_by_one(site):
    old = Path(EARLIER_PROGRAM)
    hosts = site.add("a", "b", "c")
    for host in hosts:
        host.serve(hosts, program=old)
    wait_until(lambda: site.voters(hosts) == 3, WAIT, "three voters")
    site.sql(hosts, "CREATE TABLE t(a)")
    seen = set()
    for settings in ({}, {"program": old}, {}):
        for host in hosts:
            assert host.stop() == 0
            host.serve(hosts, **settings)
            host.wait_for("/readyz")
            site.sql(hosts, "INSERT INTO t VALUES (1)")
            assert site.client.run(addresses(hosts), "app.db", "INSERT INTO t VALUES (1)", program=old).returncode == 0
            if seen and host is not hosts[-1]:
                wait_until(lambda: site.voters(hosts) == 3, WAIT, "three voters")
                site.sql(f"{addresses(hosts)},cluster_id={min(seen)}", "SELECT 1")
        seen.add(common_id(site, hosts))
    assert len(seen) == 1
    assert site.sql(hosts, "SELECT count(*) FROM t") == "18"
