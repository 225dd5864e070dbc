"""The configuration file, and `init`, `join`, `invite` and `move` without systemd."""

import json
import os
import re
import shutil
import signal
import socket
import tempfile
from pathlib import Path

import pytest
from stores import fails, ok
from support import free_address, wait_until
from support.harness import Cluster
from support.program import Server, all_vote, run
from support.tools import works

pytestmark = pytest.mark.usefixtures("isolated")
QUIET = ("--no-systemd", "--yes")


def configure(text):
    path = Path("etc/host.toml").absolute()
    path.parent.mkdir(exist_ok=True)
    path.write_bytes(text.encode())
    path.chmod(0o644)
    return path


def test_options_override_variables_and_those_the_file(monkeypatch):
    path = configure(
        '\ufeff# Windows\r\ndatabases = "app"\r\ndir = "a"\r\nmount = false\r\nvoters = 3\r\nprogram = ["echo", "-x y"]\r\n'
    )
    assert ok("--config", path, "run") == "-x y\n"
    monkeypatch.setenv("DQLITEPY_DIR", "b")
    assert ok("run", f"--config={path}", "--", "echo", "--config") == "--config\n"
    ok("run", "--config", path, "--dir=c")
    assert sorted(str(it.parent) for it in Path().rglob("info.yaml")) == ["b", "c", "etc/a"]


def test_every_switch_takes_the_words_of_the_librarys_settings():
    for word, is_on in {"true": True, "false": False, '"Yes"': True, "0": False}.items():
        switches = f'packed-log = {word}\nsticky-leader = {word}\nmount = "no"'
        ok("run", "--config", configure(f'databases = "app"\ndir = "a"\nprogram = ["true"]\n{switches}'))
        assert ("packed log" in ok("doctor", "etc/a")) == is_on, word


def test_each_setting_of_a_node_has_an_option():
    page = (Path(__file__).parents[2] / "docs/reference/settings.md").read_text().split("## A connection")[0]
    keys = set(re.findall(r"^\| `(?!tls_)(\w+)`", page, re.MULTILINE)) - {"dir"}
    for command in ("serve", "run", "init"):
        options = {it.replace("-", "_") for it in re.findall(r"^ +--([\w-]+)", ok(command, "--help"), re.MULTILINE)}
        assert keys - options == {"node_id", "extensions", "shared", "note", "start_timeout_ms"}


def test_further_settings_reach_the_node():
    def with_lines(*lines):
        return run("run", "--config", configure("\n".join(['databases = "app"', 'dir = "a"', 'program = ["true"]', *lines])))

    for line, words in {
        "block-size = 1000": "not a power of 2",
        "network-latency-ms = 0": "between 1 and",
        'snapshot-params = "4"': "THRESHOLD,TRAILING",
        "require-tls = true": "has no certificate",
    }.items():
        done = with_lines(line)
        assert done.returncode != 0 and words in done.stderr, line
    times = 'scrub-seconds = "1h"', 'busy-timeout-ms = "2s"', "stop-timeout-ms = 40000"
    done = with_lines(*times, "weight = 7", "caller-threads = false", 'snapshot-compression = "no"')
    assert done.returncode == 0, done.stderr
    Path("etc/a/metadata1").write_bytes(b"x" * 32)
    assert "With auto-recovery" in with_lines("auto-recovery = false").stderr
    assert with_lines().returncode == 0


def test_a_wrong_file_is_refused_without_showing_a_secret():
    ok("secret", "secret")
    secret = Path("secret").read_text().strip()
    for line, words in {
        "one_instance = true": "nearest one is one-instance",
        'keep = "7d"': "nearest one is backup-keep",
        'mount = "maybe"': "true or false",
        'voters = "many"': "--voters",
        'backup = "$HOME/x"': "is no store",
        'backup = "nas:/x"': "is no store",
        f"tls-secret = {secret}": "line 3",
        f'tls-secret = "{secret}"': "a path",
    }.items():
        path = configure(f'databases = "app"\nprogram = ["true"]\n{line}')
        done = run("run", "--config", path)
        assert done.returncode == 78 and words in done.stderr and "host.toml" in done.stderr, done.stderr
        assert secret[20:40] not in done.stderr
    path.chmod(0o664)
    assert "other users can write" in fails("status", "--config", path)
    assert "missing.toml" in fails("status", "--config", "missing.toml")
    assert os.listdir("etc") == ["host.toml"]


def test_commands_take_from_the_default_file_only_what_they_leave_out(node, monkeypatch):
    monkeypatch.setenv("DQLITEPY_CONFIG", str(configure(f'dir = "{node[1].dir}"\nbackup = "../store"')))
    assert ok("--create", "app.db", "CREATE TABLE t AS SELECT 7; SELECT * FROM t") == "7\n"
    ok("backup", "store")
    for words in ("status", "databases", "backup --list", "restore --dry-run"):
        assert "app.db" in ok(*words.split())
    assert node.list in ok("doctor")
    assert "is no member" in fails("remove", "127.0.0.1:1")
    assert run("backup", node.list).returncode == 2
    configure("damaged")
    assert "line 1" in fails("status")
    assert ok(node.list, "app.db", "SELECT * FROM t") == "7\n"
    ok("status", node[1].dir)
    ok("run", "--databases=other", "--", "true")


def test_init_checks_the_host_and_overwrites_nothing(node):
    init, address = ("init", *QUIET, "--config=etc/a.toml"), f"--address={free_address()}"
    Path("app.py").touch()
    for options, words in [
        ([], "say --address"),
        (["--address", node.list], "cannot listen"),
        ([address, "--user=a b"], "no name of a user"),
        ([address, "--dir=app.py/x"], "cannot use the folder"),
        ([address, "--one-instance"], "needs a program"),
        ([address, "--databases=.", "--", "true"], "in the replicated folder"),
        ([address, "--databases=app", "--", "no-such-program"], "cannot run"),
        ([address, "--databases=app", "--", "sh", "app.py"], "whole path"),
    ]:
        done = run(*init, *options)
        assert done.returncode != 0 and words in done.stderr, done.stderr
    options = (address, "--backup=store", "--one-instance", "--files=*", "--no-mount", "--databases=app", "--", "true")
    plan = ok(*init, "--dry-run", *options)
    assert 'backup-keep = "30d"' in plan and "mount = false" in plan and not Path("etc").exists()
    assert "SECRET" not in ok(*init, *options)
    written = {path: path.read_bytes() for path in Path("etc").iterdir() if path.is_file()}
    assert [path.stat().st_mode & 0o777 for path, text in written.items() if b"SECRET" in text] == [0o600] * 2
    assert "write " not in ok(*init, *options)
    assert "another content" in fails(*init, "--voters=5", *options)
    assert written == {path: path.read_bytes() for path in written}
    assert "second cluster" in fails("join", *QUIET, "--config=etc/b.toml", "etc/a.invitation")
    os.truncate("etc/a.invitation", 60)
    assert "no complete invitation" in fails("join", *QUIET, "--config=etc/b.toml", "etc/a.invitation")


@pytest.mark.parametrize("words", ["certs certs --tls-secret=secret --reader=reports", "secret secret --rotate=add"])
def test_a_named_secret_needs_no_default_file(monkeypatch, words):
    monkeypatch.setenv("DQLITEPY_CONFIG", str(configure("damaged")))
    ok("secret", "secret")
    assert run(*words.split()).returncode == 0


def test_transfer_takes_a_member_without_the_cluster(node, monkeypatch):
    path, stranger = configure(f'dir = "{node[1].dir}"'), free_address()
    monkeypatch.setenv("DQLITEPY_CONFIG", str(path))
    for words in [("7",), ("--to", stranger), ("--config", path, stranger), (node.list, "--to=7")]:
        assert "is no member" in fails("transfer", "--yes", *words)


def test_a_recovery_puts_its_new_address_into_the_file():
    old, new = free_address(), free_address()
    path = configure(f'databases = "app"\naddress = "{old}"\ncluster = ["{old}"]\nprogram = ["true"]\n')
    before, recover = path.read_text(), ("recover", "--config", path, "--json", "--address", new)
    ok("run", "--config", path)
    ok(*recover, "--dry-run")
    assert path.read_text() == before
    assert json.loads(ok(*recover, "--yes"))["done"] and path.read_text() == before.replace(old, new)
    ok("run", "--config", path)


def test_a_recovery_looks_for_newer_writes_in_the_configured_store(node):
    ok("--create", node.list, "a.db", "CREATE TABLE t(a)")
    assert node[1].stop() == 0
    shutil.copytree(node[1].dir, "etc/behind")
    node[1].serve()
    ok(node.list, "a.db", *["INSERT INTO t VALUES (1)"] * 10)
    ok("backup", node.list, "etc/store")
    assert node[1].stop() == 0
    recover = ("recover", "--config", configure('dir = "behind"\nbackup = "store"\n'))
    assert "The backup is newer than this log" in ok(*recover, "--dry-run")
    shutil.rmtree("etc/store")
    fails(*recover, "--dry-run", "--backup", "etc/store")
    assert "may have newer writes than this log, but could not be read" in ok(*recover, "--yes")


def test_a_lone_host_that_has_invited_founds_no_second_cluster():
    ok("init", *QUIET, "--config=a.toml", f"--address={free_address()}", "--databases=app", "--", "true")
    for command in ("invite", "run", "invite", "run"):
        ok(command, "--config=a.toml")
    os.rename("a.data/node", "lost")
    done = run("run", "--config=a.toml")
    assert done.returncode != 0 and "never founds" in done.stderr, done.stderr


def test_init_refuses_a_secret_in_the_replicated_folder():
    os.mkdir("app")
    ok("secret", "app/key")
    options = ("--config=a.toml", f"--address={free_address()}", "--tls-secret=app/key", "--databases=app", "--", "true")
    assert "in the replicated folder" in fails("init", *QUIET, *options)


def test_init_checks_who_can_use_the_folder_of_the_configuration():
    # Other users cannot reach tmp_path.
    with tempfile.TemporaryDirectory(dir="/tmp") as folder:
        init = ("init", *QUIET, f"--config={folder}/a.toml", f"--address={free_address()}")
        ok("secret", f"{folder}/a.secret")
        os.chmod(folder, 0o1777)
        assert "other users can write" in fails(*init)
        if works("root"):
            for mode, path in [(0o700, folder), (0o755, f"{folder}/a.secret")]:
                os.chmod(folder, mode)
                assert f"cannot read {path}. " in fails(*init, "--user=nobody")
        assert os.listdir(folder) == ["a.secret"]


@pytest.mark.long
def test_hosts_join_and_a_member_moves_only_with_a_majority(tmp_path):
    with Cluster(tmp_path, 3, node=Server) as cluster:
        commands = {}
        for host in cluster.nodes:
            words = ("join", "1.invitation") if commands else ("init", "--cluster", cluster.list)
            shown = ok(*words, *QUIET, f"--config={host.number}.toml", "--address", host.address)
            commands[host] = shown.splitlines()[-2].split()
            host.spawn_command(*commands[host])
        wait_until(lambda: all_vote(cluster), 30)
        ok("--config=2.toml", "--create", "app.db", "CREATE TABLE t AS SELECT 7")
        for host in cluster.nodes:
            host.kill()
        new, file = free_address(), Path("3.toml")
        before = file.read_text()
        refused = fails("move", "--config", file, "--yes", "--address", new, code=3)
        assert "dqlitepy_" not in refused and file.read_text() == before
        for options, code in [((), 1), (("--service",), 78)]:
            refused = fails("serve", "--config", file, "--address", new, *options, code=code)
            assert "dqlitepy move" in refused and "dqlitepy_" not in refused
        for host in cluster.nodes[:2]:
            host.spawn_command(*commands[host])
        ok("status", "--config=1.toml", "--timeout=60")
        ok("move", "--config", file, "--yes", "--address", new)
        assert file.read_text() == before.replace(cluster[3].address, new)
        cluster[3].spawn_command(*commands[cluster[3]])
        wait_until(lambda: all_vote(cluster), 30)
        assert ok(new, "app.db", "SELECT * FROM t") == "7\n"
        ok("invite", "--config=3.toml")
        assert new in Path("3.invitation").read_text()


def test_a_service_feeds_the_watchdog_survives_a_reload_and_warns_of_a_clients_certificate(tmp_path):
    ok("secret", "secret")
    with Cluster(tmp_path, 1, node=Server) as cluster, socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as systemd:
        systemd.bind("")
        systemd.settimeout(60)
        server, name = cluster[1], systemd.getsockname()[1:].decode()
        server.serve(None, "--tls-secret=secret", NOTIFY_SOCKET=f"@{name}", WATCHDOG_USEC="6000000")
        server.wait_for_log(" serves ")
        server.worker.process.send_signal(signal.SIGHUP)
        wait_until(lambda: systemd.recv(1000) == b"WATCHDOG=1\n")
        systemd.close()

        def warnings(days):
            ok("certs", "certs", "--tls-secret=secret", "--reader=reports", "--days", days)
            shown = ok("status", "--json", cluster.list, "--cert=certs/reports/cluster.crt", "--key=certs/reports/cluster.key")
            return json.loads(shown)["warnings"]

        assert "the client reports expires in 29 days" in warnings(29)[0]
        server.wait_for_log("the certificate of the client reports")
        assert warnings(31) == []


def test_a_skipped_step_of_a_rotation_is_refused():
    ok("secret", "secret")
    first = Path("secret").read_text()
    for step in ("add", "switch", "switch"):
        ok("secret", "secret", "--rotate", step)
    assert "not in use" in fails("secret", "secret", "--rotate=finish")
    ok("secret", "secret", "--rotate=cancel")
    assert Path("secret").read_text() == first
