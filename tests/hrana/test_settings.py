"""The settings of SQL over HTTP in variables, in the configuration, and in `init` and `join`."""

from pathlib import Path

import pytest
from support import free_address
from support.paths import PROGRAM
from support.program import run

from .certificates import certify, host, trusting
from .raw import Client
from .servers import SqlCluster, printed

QUIET = ("--no-systemd", "--yes")


@pytest.fixture(autouse=True)
def in_own_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def test_hosts_of_init_and_join_serve_sql_and_print_tokens(tmp_path, monkeypatch):
    with SqlCluster(tmp_path / "cluster", 2) as cluster:
        first, second = cluster.nodes
        tls = trusting(certify(tmp_path / "public", host(first)))
        options = (f"--cluster={cluster.list}", f"--sql={first.sql}", "--sql-cert=public.crt", "--sql-key=public.key")
        printed("init", *QUIET, "--config=etc/1.toml", f"--address={first.address}", *options)
        printed("join", *QUIET, "--config=etc/2.toml", f"--address={second.address}", f"--sql={second.sql}", "etc/1.invitation")
        for member in cluster.nodes:
            member.spawn_command(PROGRAM, "serve", f"--config={tmp_path}/etc/{member.number}.toml")
        monkeypatch.setenv("DQLITEPY_CONFIG", "etc/2.toml")
        token = printed("token", "--database=app.db")
        for member in cluster.nodes:
            assert Client(member.ready(tls).sql, token, tls).sql("SELECT 1") == [(1,)]


def test_init_refuses_what_the_service_would_refuse():
    address, sql = free_address(), f"--sql={free_address()}"
    for options, words in [
        ([sql, "--databases=app", "--", "true"], "only `dqlitepy serve`"),
        (["--sql-plain"], "need --sql"),
        ([sql, "--sql-cert=missing", "--sql-key=missing"], "cannot read"),
        ([f"--sql={address}"], "give --sql another port"),
    ]:
        done = run("init", *QUIET, "--config=etc/a.toml", f"--address={address}", *options)
        assert done.returncode == 1 and words in done.stderr and not Path("etc").exists(), done.stderr


@pytest.mark.parametrize(("key", "value"), [("sql", "0"), ("sql-cert", '"a"'), ("sql-key", '"a"'), ("sql-plain", "true")])
def test_run_refuses_the_option_the_key_and_the_variable(monkeypatch, key, value):
    Path("a.toml").touch(0o600)
    Path("a.toml").write_text(f"{key} = {value}")
    program = (f"--address={free_address()}", "--databases=app", "--", "true")
    attempts = [run("run", f"--{key}={value}", *program), run("run", "--config=a.toml", *program)]
    monkeypatch.setenv(f"DQLITEPY_{key.upper().replace('-', '_')}", value)
    attempts.append(run("run", *program))
    assert [(it.returncode, "only `dqlitepy serve`" in it.stderr) for it in attempts] == [(2, True), (78, True), (78, True)]
    assert not Path("app").exists()
