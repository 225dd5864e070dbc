"""The settings of units and containers, and the paths that the other commands accept and show."""

import json
import re
import subprocess
import urllib.request

import pytest
from support import PROGRAM, ROOT, wait_until

from .hosts import execute

WRITE = ("sqlite3", "app.db", "CREATE TABLE t AS SELECT 7; SELECT * FROM t")


def in_own_network(*command, **options):
    if execute("unshare", "-rn", "true", check=False).returncode:
        pytest.skip("this machine does not let a user create a network namespace")
    return execute("unshare", "-rn", "sh", "-c", 'ip link set lo up && exec "$@"', "-", *command, **options)


@pytest.mark.needs("sqlite3")
@pytest.mark.parametrize("options", [(), ("--address", "[::1]:9001", "--require-tls=no")])
def test_the_variables_of_the_image_suffice(tmp_path, options):
    variables = dict(re.findall(r"^ENV (\w+)=(.*)", (ROOT / "packaging/container/Containerfile").read_text(), re.M))
    variables["DQLITEPY_DIR"] = tmp_path / "node"
    for sql in (WRITE[2], "SELECT * FROM t"):
        done = in_own_network(PROGRAM, "run", "--databases=.", *options, "--", *WRITE[:2], sql, cwd=tmp_path, **variables)
        assert done.stdout == "7\n"
    assert (tmp_path / "node/private.key").exists() == (not options)


@pytest.mark.needs("sqlite3")
def test_the_program_gets_a_certificate_and_no_secret(tmp_path):
    execute(PROGRAM, "secret", tmp_path / "secret")
    (tmp_path / "folder").mkdir()
    hidden = {"DQLITEPY_TLS_SECRET": (tmp_path / "secret").read_text(), "DQLITEPY_BACKUP_AWS_SECRET_ACCESS_KEY": "hidden"}
    options = ("--databases=.", "--dir=../node", "--address=127.0.0.2:9001", "--bind=:9001", "--slow-statement-ms=5s")
    # The node has read its key, and the program must not need it.
    script = 'chmod 666 ../node/cluster.key; env; exec "$@"'
    done = in_own_network(PROGRAM, "run", *options, "--", "sh", "-c", script, "-", *WRITE, cwd=tmp_path / "folder", **hidden)
    assert done.stdout.endswith("\n7\n") and not [name for name in hidden if name in done.stdout]
    assert "--slow-statement-ms" in done.stderr and "SELECT" in done.stderr


def test_only_the_program_gets_the_variable_for_pipelined_commits(tmp_path):
    (tmp_path / "folder").mkdir()
    command = (PROGRAM, "run", "--databases=folder", "--dir=node", "--address=127.0.0.2:9001", "--", "env")
    # Any session that read this value would refuse it.
    done = in_own_network(*command, cwd=tmp_path, DQLITEPY_PIPELINED_COMMITS="perhaps")
    assert re.findall(r"^\w*PIPELINED.*", done.stdout, re.M) == ["DQLITEPY_PIPELINED_COMMITS=perhaps"]


def test_the_unit_restarts_until_the_backups_disk_is_there(host, tmp_path):
    for unit in ("program/cli/src/setup/unit.rs", "program/cli/dqlitepy.service"):
        assert re.search(r"StartLimitIntervalSec=0\n.*RestartSec=", (ROOT / unit).read_text(), re.S)
    (tmp_path / "mount").symlink_to(tmp_path / "disk")
    for option in ("--backup", "--restore-from"):
        done = host.once(option, tmp_path / "mount/store", check=False)
        assert done.returncode == 70, done.stderr
    execute(PROGRAM, "backup", "--create", tmp_path / "disk/store")
    host.once("--restore-from", tmp_path / "mount/store", "--backup", tmp_path / "mount/store")


def test_commands_and_the_page_know_the_paths(host):
    host.start("--http", "127.0.0.1:0").ready()
    (host.folder / "sub").mkdir()
    for path in ("app.db", "sub/app.db"):
        host.sql(path, f"CREATE TABLE t AS SELECT '{path}' AS a")

    def shell(*words, **options):
        return execute(*host.command(PROGRAM, *words), **options)

    for path in ("sub/app.db", "./sub/app.db", host.folder / "sub/app.db"):
        assert shell(host.dir, path, "SELECT a FROM t", ".open app.db", "SELECT a FROM t").stdout == "sub/app.db\napp.db\n"
    shell("--create", host.address, "app.db", "INSERT INTO t VALUES ('more')")
    assert host.rows("app.db") == ["app.db", "more"]
    assert "sub/app.db" in shell(host.address, "wrong.db", "SELECT 1", check=False).stderr
    table = shell("status", host.dir).stdout
    assert "sub/app.db " in table and "app.db_" not in table and "dqlitepy-run" not in table
    (member,) = json.loads(shell("status", "--json", host.dir).stdout)["members"]
    names = {it.get("path"): it["name"] for it in member["databases"]}
    assert shell(host.dir, names["sub/app.db"], "SELECT a FROM t").stdout == "sub/app.db\n"

    with subprocess.Popen(host.command(PROGRAM, host.dir, "sub/app.db"), stdin=subprocess.PIPE):
        wait_until(lambda: " sub/app.db " in shell("sessions", host.dir).stdout, 30)
        assert "sub/app.db" in [it.get("path") for it in json.loads(shell("sessions", "--json", host.dir).stdout)["sessions"]]

    def on_page():
        url = re.search(r"status page is (\S+)", host.log())[1] + "status.json"
        with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(url, timeout=60) as answer:
            return {it.get("path") for it in json.load(answer)["databases"]["largest"]}

    wait_until(lambda: on_page() == {"app.db", "sub/app.db"}, 30, on_page)
