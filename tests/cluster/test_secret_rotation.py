"""Three hosts move to a TLS secret and replace it, one restart at a time."""

from support.program import addresses, run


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
