"""Lost hosts learn of a recovery although the recovered cluster no longer accepts their secret."""

import shutil

import pytest
from support import wait_until
from support.program import addresses

from .hosts import WAIT

REPLACED = "was replaced by a recovery"


def secret(site, name):
    assert site.client.run("secret", site.work / name).returncode == 0
    return ["--tls-secret", site.work / name]


def sql(site, hosts, tls, text):
    done = site.client.run("--create", "--timeout=100", *tls, addresses(hosts), "app.db", text)
    assert done.returncode == 0, done.stderr
    return done.stdout.strip()


def lost_cluster(site, tls):
    hosts = site.add("a", "b", "c")
    for host in hosts:
        host.serve(hosts, *tls)

    def all_have(test):
        wait_until(lambda: sum(map(test, site.status(hosts, *tls)["members"])) == 3, WAIT, lambda: site.status(hosts, *tls))

    all_have(lambda it: it["role"] == "voter" and bool(it.get("cluster_id")))
    sql(site, hosts, tls, "CREATE TABLE t AS SELECT 'old' AS a")
    all_have(lambda it: any(database["bytes"] > 4096 for database in it.get("databases") or []))
    wait_until(lambda: all((it.dir / "cluster.yaml").read_text().count("ID") == 3 for it in hosts), WAIT, "the lists")
    for host in hosts:
        host.kill()
    return hosts


def recover(host):
    done = host.run("recover", "--yes", host.dir)
    assert done.returncode == 0, done.stderr


@pytest.mark.parametrize(
    "change",
    ["after the recovery", *(pytest.param(it, marks=pytest.mark.long) for it in ("before the recovery", "first secret"))],
)
def test_lost_hosts_stop_and_keep_their_data(site, change):
    old, new = secret(site, "old") if change != "first secret" else [], secret(site, "new")
    survivor, *lost = hosts = lost_cluster(site, old)
    if change == "before the recovery":
        survivor.serve(hosts, *new)
        survivor.wait_for("/livez")
        survivor.kill()
    recover(survivor)
    survivor.serve(hosts, *new)
    sql(site, [survivor], new, "UPDATE t SET a = 'new'")

    for host in lost:
        host.serve(hosts, *old)
    for host in lost:
        assert host.wait_for_exit() == 1
        assert REPLACED in host.log() and "new secret" in host.log()
    refused = site.client.run(*old, survivor.address, "app.db", "DELETE FROM t")
    assert refused.returncode and sql(site, [survivor], new, "SELECT a FROM t") == "new"

    # As the message says for a recovery that was a mistake.
    survivor.kill()
    for host in lost:
        (host.dir / "replaced").unlink()
        host.serve(hosts, *old)
    assert sql(site, lost, old, "SELECT a FROM t") == "old"
    # Running members learn of it too.
    survivor.serve(hosts, *new)
    for host in lost:
        assert host.wait_for_exit() == 1 and REPLACED in host.log()


@pytest.mark.long
def test_a_member_that_joins_later_has_the_proof_too(site):
    old, new = secret(site, "old"), secret(site, "new")
    survivor, replacement, lost = hosts = lost_cluster(site, old)
    recover(survivor)
    shutil.rmtree(replacement.dir)
    for host in (survivor, replacement):
        host.serve(hosts, *new)
        host.wait_for("/readyz")
    wait_until((replacement.dir / "cluster-id").exists, WAIT, replacement.log)
    survivor.kill()
    lost.serve(hosts, *old)
    assert lost.wait_for_exit() == 1 and f"{replacement.address} now belongs" in lost.log()


@pytest.mark.long
def test_a_recovery_with_a_former_secret_stops_nobody(site):
    old, new = secret(site, "old"), secret(site, "new")
    outdated, *others = hosts = lost_cluster(site, old)
    recover(outdated)
    outdated.serve(hosts, *old)
    outdated.wait_for("/readyz")
    for host in others:
        host.serve(hosts, *new)
    # The leader logs this after it has asked twice.
    wait_until(lambda: any(f"member at {outdated.address} does not answer" in it.log() for it in others), WAIT, others[0].log)
    assert sql(site, others, new, "UPDATE t SET a = 'new' RETURNING a") == "new"
    assert not any(REPLACED in it.log() for it in others)
