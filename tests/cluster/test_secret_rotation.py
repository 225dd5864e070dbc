"""Three hosts move to a TLS secret and replace it, one restart at a time. A host without the secret makes no second cluster."""

import json

import pytest
from support import wait_until
from support.program import addresses, run


@pytest.mark.long
def test_a_cluster_serves_while_it_gets_a_secret_and_rotates_it(site, monkeypatch):
    monkeypatch.chdir(site.work)
    hosts = site.start(site.add("db1", "db2", "db3"))
    site.sql(hosts, "CREATE TABLE t(a)")

    def insert(*options):
        return site.client.run(*options, addresses(hosts), "app.db", "INSERT INTO t VALUES (1); SELECT count(*) FROM t")

    def issue(name):
        assert run("certs", name, "--tls-secret=secret", "--client=app").returncode == 0
        return f"--cert={name}/app/cluster.crt", f"--key={name}/app/cluster.key"

    def restart(client, **variables):
        for host in hosts:
            assert host.stop() == 0
            host.serve(hosts, DQLITEPY_TLS_SECRET=(site.work / "secret").read_text(), **variables)
            host.wait_for("/readyz")
            done = insert("--timeout=1m", *client)
            assert done.returncode == 0, done.stderr

    assert run("secret", "secret").returncode == 0
    old = client = issue("old")
    restart((), DQLITEPY_TLS_PLAIN="1")
    for step in ("add", "switch", "finish"):
        assert run("secret", "secret", "--rotate", step).returncode == 0
        if step == "add":
            # It trusts both secrets, so only the nodes can refuse it later.
            old = issue("both")
        if step == "switch":
            client = issue("new")
        restart(client)
    assert "TLS" in insert("--timeout=3").stderr
    assert "does not accept the certificate" in insert("--timeout=3", *old).stderr
    assert insert("--tls-secret=secret").stdout == "13\n"


@pytest.mark.long
def test_a_member_that_missed_a_rotation_is_not_recovered_beside_its_cluster(site):
    """The others refuse its certificate, so they cannot tell it that they have a leader."""
    secret = site.work / "secret"
    assert run("secret", secret).returncode == 0
    stopped, *others = hosts = site.add("db1", "db2", "db3")
    for host in hosts:
        host.serve(hosts, f"--tls-secret={secret}")
    for host in hosts:
        host.wait_for("/readyz")
    wait_until(lambda: all((host.dir / "cluster.yaml").read_text().count("Role: 0") == 3 for host in hosts), 60)
    for host in hosts:
        host.kill()
    for step in ("add", "switch", "finish"):
        assert run("secret", secret, "--rotate", step, "--offline").returncode == 0
    for host in others:
        host.serve(hosts, f"--tls-secret={secret}")
    for host in others:
        host.wait_for("/readyz")
    before = json.loads(run("doctor", "--json", stopped.dir).stdout)["members"]
    done = stopped.run("recover", "--yes", stopped.dir)
    assert done.returncode == 1, done.stdout
    assert "cannot be asked with this node's TLS settings" in done.stderr
    assert json.loads(run("doctor", "--json", stopped.dir).stdout)["members"] == before
    for host in others:
        host.kill()
    assert stopped.run("recover", "--yes", stopped.dir).returncode == 0


@pytest.mark.parametrize("wrong", [(), ("--tls-secret=other",)], ids=["no secret", "another secret"])
def test_an_empty_first_node_founds_no_cluster_beside_members_that_refuse_it(site, monkeypatch, wrong):
    monkeypatch.chdir(site.work)
    for name in ("secret", "other"):
        assert run("secret", name).returncode == 0
    first, member = hosts = site.add("db1", "db2")
    member.serve([member], "--tls-secret=secret")
    member.wait_for("/readyz")
    first.serve(hosts, *wrong)
    wait_until(lambda: "it waits for" in first.log() or " serves " in first.log(), 30, first.log)
    assert "in a new cluster" not in first.log()
    first.kill()
    first.serve(hosts, "--tls-secret=secret")
    first.wait_for("/readyz")
    assert len(site.status([member], "--tls-secret=secret")["members"]) == 2


def test_a_recovery_ignores_a_node_with_another_secret_at_its_former_address(site, monkeypatch):
    monkeypatch.chdir(site.work)
    for name in ("secret", "other"):
        assert run("secret", name).returncode == 0
    former, new = site.add("db1", "db2")
    former.serve([former], "--tls-secret=secret")
    former.wait_for("/readyz")
    former.kill()
    former.dir.rename(site.work / "moved")
    former.serve([former], "--tls-secret=other")
    former.wait_for("/readyz")
    done = new.run("recover", "--yes", "--address", new.address, site.work / "moved")
    assert done.returncode == 0, done.stderr
