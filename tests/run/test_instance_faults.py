"""`run --one-instance` when a fault meets a switch, an import, a job or a restore."""

import os
import random
import re
import signal
import socket
import subprocess
import sys
import time
from contextlib import contextmanager

import pytest
from support import PROGRAM, free_address, host_and_port, wait_until
from support.program import all_vote, run
from support.seeds import chosen_seed

from .hosts import plain_database, plain_rows
from .instances import COUNTER, ENDLESS, SHORT, active, add, events, frozen, get, is_gone, parent, start, switch, three
from .stopping import kill_together, warden


def upload(host, name, value):
    """Has the program copy a SQLite file with this value into its folder, or a text for None."""
    source = switch(host, "upload")
    source.unlink(missing_ok=True)
    if value is None:
        source.write_text("no database")
    else:
        plain_database(source, value)
    return get(host.app, f"/upload/{name}")[0]


def uploads(host):
    """Reads them as files, because a SQLite would end their bond with their sources."""
    found = {}
    for name in {it["path"] for it in host.listed() if not it["deleted"]} - {"app.db"}:
        host.attach("cp", name, copy := switch(host, "download"))
        (found[name],) = plain_rows(copy)
    return found


@contextmanager
def superseded(host):
    """Freezes a host until it has a successor. Its program then runs again, because the reaper stays frozen."""
    program = events(host.cluster)[-1][1]
    with frozen(parent(program)):
        with frozen(program, host.worker.process.pid):
            successor = active([other for other in host.cluster.nodes if other is not host])
        yield successor
    wait_until(lambda: is_gone(program), 10, "the end of the former instance")


def lease(cluster, column):
    return run(cluster.list, "dqlitepy-instance", f"SELECT {column} FROM leases WHERE id = 1").stdout


@pytest.mark.long
def test_the_files_of_a_former_instance_change_no_database(hosts):
    # The former instance must not be killed before its last upload.
    cluster, first, _ = three(hosts, *SHORT, "--stop-timeout", "10m")
    assert [upload(first, name, "old") for name in "ab"] == [200, 200]
    with superseded(first) as second:
        for name, value in [("a", "stale"), ("b", None), ("c", "stale")]:
            upload(first, name, value)
    wait_until(lambda: "c is imported when" in first.log() or "c" in uploads(second), 20, "the guard")
    assert uploads(second) == {"a": "old", "b": "old"}
    wait_until((first.folder / "a.original").exists, 10, "the file that is set aside")
    # The folder of the active host has no local databases.
    assert run("activate", cluster.list, first.address).returncode == 0
    wait_until(lambda: uploads(first) == {"a": "old", "b": "old", "c": "stale"}, 20, "the import")


@pytest.mark.long
def test_a_returning_host_changes_no_database(hosts):
    _, first, others = three(hosts, *ENDLESS)
    assert upload(first, "a", "old") == 200
    first.stop()
    # A crash can leave these: a file that was being overwritten, and one whose name the successor uses again.
    (first.folder / "a").write_bytes(b"")
    plain_database(first.folder / "b", "stale")
    second = active(others)
    assert upload(second, "b", "new") == 200
    start(first, *ENDLESS).wait_for_log(f"the program runs on {second.address}")
    assert uploads(second) == {"a": "old", "b": "new"}
    assert plain_rows(first.folder / "b.original") == ["stale"]


@pytest.mark.long
def test_a_switch_during_a_restart_does_not_wait_for_the_lease(hosts):
    cluster, first, (second, _) = three(hosts, *ENDLESS)
    switch(first, "broken").touch()
    os.kill(events(cluster)[0][1], signal.SIGKILL)
    first.wait_for_log("it starts again in 1s")
    done = run("activate", cluster.list, second.address, "--timeout", "15")
    assert done.returncode == 0, done.stderr


@pytest.mark.long
def test_a_dead_host_is_neither_activated_now_nor_when_it_returns(hosts):
    cluster, first, (second, _) = three(hosts, *ENDLESS)
    second.kill()
    for how in (signal.SIGINT, signal.SIGKILL):
        with subprocess.Popen([PROGRAM, "activate", cluster.list, second.address]) as command:
            wait_until(lambda: second.address in lease(cluster, "successor"), 10, "the request")
            command.send_signal(how)
        assert how == signal.SIGKILL or second.address not in lease(cluster, "successor")
    start(second, *ENDLESS)
    wait_until(lambda: second.address not in lease(cluster, "successor"), 30, "the end of the request")
    assert first.address in lease(cluster, "holder") and len(events(cluster)) == 1


@pytest.mark.long
def test_a_dead_holder_is_not_called_active(hosts):
    cluster, first, _ = three(hosts, *ENDLESS)
    first.kill()
    done = run("activate", cluster.list, first.address)
    assert done.returncode == 3 and "does not answer" in done.stderr


def test_a_port_alone_shows_other_hosts_only_active(host):
    with socket.create_server(("127.0.0.1", 0)) as probe:
        port = probe.getsockname()[1]
    outer = f"{host_and_port(host.address)[0]}:{port}"
    host.start(*ENDLESS, "--http", str(port))
    wait_until(lambda: get(outer, "/active")[0] == 200, 15, "/active at the node's address")
    assert [get(at, "/metrics")[0] for at in (outer, f"127.0.0.1:{port}")] == [404, 200]


def test_the_status_check_fails_with_the_program(host):
    active([start(host, *ENDLESS)])
    wait_until(lambda: run("status", "--check", host.address).returncode == 0, 10, "a healthy cluster")
    switch(host, "sick").touch()
    wait_until(lambda: "failing" in run("status", host.address).stderr, 10, "the report")
    done = run("status", "--check", host.address)
    assert done.returncode == 1 and "the program fails its check" in done.stderr


@pytest.mark.long
def test_jobs_do_not_hang_with_run(host):
    active([start(host, *SHORT)])

    def attach():
        words = [PROGRAM, "run", "--attach", host.dir, "--", "sh", "-c", "echo ran; exec sleep 60"]
        return subprocess.Popen(words, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True)

    with attach() as job:
        assert job.stdout.readline()
        with frozen(host.worker.process.pid):
            said = job.communicate(timeout=30)[1]
            assert job.returncode == 69 and "the job was ended" in said and "does not answer" in said
            with attach() as later:
                said = later.stderr.readline()
                later.kill()
            assert "does not answer; waiting" in said


@pytest.mark.needs("fuse", "strace")
@pytest.mark.parametrize("paths", ["plain", "secret", "links"])
def test_run_sends_no_request_to_its_own_mount(host, tmp_path, paths):
    """A process that is killed during such a request never ends, and neither does its mount."""
    host.http, host.app, secret, store = free_address(), free_address(), tmp_path / "secret", tmp_path / "store"
    run("secret", secret)
    if paths == "links":
        (host.folder / "out").symlink_to(tmp_path)
        (host.folder / "secret").symlink_to(os.path.relpath(secret, host.folder))
        secret, store = host.folder / "secret", host.folder / "out/store"
    options = (*ENDLESS, "--mount", "--files", "*", "--http", host.http, "--check", f"http://{host.app}/")
    options += ("--backup", store, *(() if paths == "plain" else ("--tls-secret", secret)))
    program = (sys.executable, COUNTER, host.folder, host.app, switch(host, ""))
    tracing = ("strace", "-Dff", "--seccomp-bpf", "-s", "999", "-ttt", "-e", "%file", "-o", tmp_path / "calls")
    host.spawn_command(*tracing, PROGRAM, "run", "--address", host.address, "--databases", host.folder, *options, "--", *program)
    assert add(active([host])) == 1
    switch(host, "sick once").touch()
    wait_until(lambda: host.log().count("passes its check") == 2, 30, "a check that passes after a failed one")
    assert [get(host.http, path)[0] for path in ("/status.json", "/readyz", "/healthz", "/metrics")] == [200] * 4
    run("status", "--check", host.folder)
    assert run("run", "--attach", host.folder, "--", "touch", host.folder / "file").returncode == 0

    traces = [tmp_path / f"calls.{thread}" for thread in os.listdir(f"/proc/{host.worker.process.pid}/task")]
    calls = sorted(line for trace in traces for line in trace.read_text().splitlines())
    mounted = max(at for at, line in enumerate(calls) if re.search(r'mount\(.*"fuse', line))
    assert [line for line in calls[mounted + 1 :] if line.partition('"')[2].startswith(str(host.folder))] == []
    assert list((tmp_path / "store").glob("v2/*"))


@pytest.mark.long
@pytest.mark.needs("fuse")
def test_killing_a_stubborn_program_spares_the_mount(host):
    switch(host, "stubborn").touch()
    active([start(host, *ENDLESS, "--mount", "--check-timeout", "1s")])
    switch(host, "sick").touch()
    wait_until(lambda: events(host.cluster, "term"), 20, "SIGTERM")
    switch(host, "sick").unlink()
    wait_until(lambda: not host.alive or len(events(host.cluster)) == 2, 30, "a restart")
    assert host.alive and add(active([host])) == 1
    kill_together(warden(host), host.worker.process.pid)
    wait_until(lambda: "fusermount3 -uz" in run("status", host.folder).stderr, 10, "advice about the dead mount")


@pytest.mark.long
def test_the_lease_comes_back_after_its_database_is_deleted(host, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    active([start(host, *SHORT)])
    done = run("delete", host.address, "dqlitepy-instance", "--yes")
    assert done.returncode == 0, done.stderr
    wait_until(lambda: len(events(host.cluster)) == 2, 20, "a restart")
    assert add(active([host])) == 1


@pytest.mark.long
def test_random_faults_keep_one_history_with_a_shared_secret(hosts, tmp_path, monkeypatch):
    """The model is one program on one folder: ids without gaps or repetitions, and the last acknowledged uploads."""
    chance = random.Random(int(os.environ.get("DQLITEPY_TEST_INSTANCE_SEED", chosen_seed(1))))
    monkeypatch.chdir(tmp_path)
    assert run("secret", tmp_path / "secret").returncode == 0
    monkeypatch.setenv("DQLITEPY_TLS_SECRET", str(tmp_path / "secret"))
    cluster, host, _ = three(hosts, *SHORT)
    count, model = 0, {}
    for step, fault in enumerate(chance.sample(["crash", "kill", "term", "switch", "freeze", "restore"], 6)):
        print(fault, host)
        assert add(host) == (count := count + 1)
        # A new name, or one whose database has its source here or on another host.
        for name in chance.sample("abc", 2):
            assert upload(host, name, step) == 200
            model[name] = str(step)
        starts = len(events(cluster))
        if fault == "crash":
            os.kill(events(cluster)[-1][1], signal.SIGKILL)
        elif fault == "switch":
            assert (
                run("activate", cluster.list, chance.choice([it for it in cluster.nodes if it is not host]).address).returncode
                == 0
            )
        elif fault == "freeze":
            assert get(host.app, "/lock")[0] == 200
            with superseded(host):
                for name in model:
                    upload(host, name, chance.choice(["stale", None]))
                for path in ("/add", "/commit", "/reopen"):
                    get(host.app, path)
        elif fault == "restore":
            assert run("backup", cluster.list, "store", "--database", "app.db").returncode == 0
            add(host)
            switch(host, "flushing").touch()
            done = run("restore", cluster.list, "store", "--database", "app.db", "--yes")
            assert done.returncode == 0, done.stderr
        else:
            host.stop(signal.SIGKILL if fault == "kill" else signal.SIGTERM)
            start(host, *SHORT)
        wait_until(lambda starts=starts: len(events(cluster)) > starts, 40, "the next instance")
        switch(host, "flushing").unlink(missing_ok=True)
        wait_until(lambda: all_vote(cluster), 30, "three voters")
        host = active(cluster.nodes)
        assert host.rows("app.db") == [str(it + 1) for it in range(count)] and uploads(host) == model
    assert add(host) == count + 1


@pytest.mark.long
def test_a_check_passes_although_its_answer_never_ends(host):
    host.http, app = free_address(), free_address()
    with socket.create_server(host_and_port(app)) as listener:
        listener.settimeout(30)
        host.start("--http", host.http, "--check", f"http://{app}/")
        with listener.accept()[0] as client, pytest.raises(ConnectionError):
            client.sendall(b"HTTP/1.1 200 OK\r\n\r\n")
            for _ in range(500):
                client.sendall(b".")
                time.sleep(0.02)
        active([host])


@pytest.mark.long
def test_a_removed_host_gives_the_program_up(hosts):
    # With one voter the active host's connections to the leader outlast the removal.
    cluster = hosts(2)
    leader, other = (start(host, *SHORT, "--voters", "1") for host in cluster.nodes)
    active(cluster.nodes)
    assert run("activate", cluster.list, other.address).returncode == 0
    assert add(active([other])) == 1
    assert run("remove", cluster.list, other.address, "--yes").returncode == 0
    assert add(active([leader])) == 2


@pytest.mark.long
def test_the_program_returns_after_a_killed_restore(host, tmp_path):
    switch(host, "stubborn").touch()
    assert add(active([start(host, *SHORT)])) == 1
    assert run("backup", host.address, tmp_path / "store").returncode == 0
    assert add(host) == 2
    with subprocess.Popen([PROGRAM, "restore", host.address, "store", "--yes"], cwd=tmp_path) as command:
        program = wait_until(lambda: events(host.cluster, "term"), 20, "SIGTERM")[0][1]
        command.kill()
    os.kill(program, signal.SIGKILL)
    assert add(active([host])) == 3


@pytest.mark.long
def test_children_that_outlast_a_requested_end_cause_no_warning(host):
    host.start(program=("sh", "-c", "sleep 60 & echo forked >&2; wait")).wait_for_log("forked")
    assert host.stop() == 143 and "left processes behind" not in host.log()
