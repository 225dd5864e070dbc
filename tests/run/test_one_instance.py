"""`run` with --one-instance, --restart and --check."""

import json
import os
import signal
import subprocess
import sys
import time

import pytest
from support import PROGRAM, free_address, wait_until
from support.program import all_vote, run, status
from support.slow_links import SlowLinks, why_no_slow_links

from .hosts import execute
from .instances import (
    ENDLESS,
    ONE,
    SHORT,
    active,
    add,
    events,
    frozen,
    get,
    is_active,
    is_gone,
    parent,
    start,
    switch,
    three,
)

FETCH = "import sys, urllib.request; [urllib.request.urlopen(url).read() for url in sys.argv[1:]]"


def wait_for_leader(host):
    wait_until(lambda: f" {host.address} leads" in get(host.http, "/healthz")[1], 30, f"{host} as the leader")


@pytest.mark.long
def test_planned_switches_and_what_shows_them(hosts):
    cluster, first, (second, third) = three(hosts, *ENDLESS, "--preferred-leader")
    assert add(first) == 1
    assert get(second.http, "/active") == (503, f"this host waits for {first.address}\n")
    assert get(second.http, "/readyz")[0] == 200
    assert "\ndqlitepy_program_active 1\n" in get(first.http, "/metrics")[1]
    assert "\ndqlitepy_program_running 0\n" in get(second.http, "/metrics")[1]
    refused = second.attach("echo", "ran", check=False)
    assert (refused.returncode, refused.stdout) == (75, "") and first.address in refused.stderr
    # Neither a reload of a waiting host nor an election restarts anything, and the leadership comes back.
    second.worker.process.send_signal(signal.SIGHUP)
    run("transfer", cluster.list, third.address, "--yes")
    wait_for_leader(first)
    assert len(events(cluster)) == 1

    words = [PROGRAM, "run", "--attach", first.dir, "--", "sh", "-c", "echo $$; exec sleep 60"]
    with subprocess.Popen(words, stdout=subprocess.PIPE) as job:
        pid = int(job.stdout.readline())
        done = run("activate", cluster.list, second.address)
        assert done.returncode == 0, done.stderr
        assert is_gone(pid)
    assert active(cluster.nodes) is second
    wait_for_leader(second)
    assert add(second) == 2
    expected = f"Program: running on {second.address}; restarts: 1"
    wait_until(lambda: expected in run("status", cluster.list).stderr, 10, expected)
    shown = wait_until(lambda: json.loads(get(third.http, "/status.json")[1]).get("program"), 10, "the page")
    assert shown == status(cluster)["program"] and shown["active"] == second.address

    assert second.stop() == 0
    last = active([first, third])
    assert add(last) == 3 and last.rows("app.db") == ["1", "2", "3"]
    done = run("activate", cluster.list, second.address, "--timeout", "2")
    assert done.returncode == 3 and "nothing was changed" in done.stderr
    gaps = [begun[2] - ended[2] for ended, begun in zip(events(cluster, "term"), events(cluster)[1:], strict=True)]
    assert len(events(cluster)) == 3 and min(gaps) > 0


def test_a_thawed_program_changes_nothing(hosts):
    cluster, first, others = three(hosts, *SHORT)
    assert add(first) == 1
    program = events(cluster)[-1][1]
    with frozen(parent(program)):
        with frozen(program, first.worker.process.pid):
            second = active(others)
            assert add(second) == 2
            os.kill(program, signal.SIGCONT)
            assert get(first.app, "/add") == (500, "attempt to write a readonly database")
        # `run` answers again, and leaves the program to its reaper for 10 s.
        assert not is_active(first)
        assert [get(first.app, path)[0] for path in ("/reopen", "/rename", "/delete")] == [500] * 3
    wait_until(lambda: is_gone(program), 10, "the end of the former instance")
    first.wait_for_log(f"the program runs on {second.address}")
    assert second.rows("app.db") == ["1", "2"]

    second.kill()
    assert add(active([host for host in cluster.nodes if host is not second])) == 3


def test_the_reaper_ends_the_program_while_run_hangs(host):
    switch(host, "stubborn").touch()
    active([start(host, *SHORT)])
    program = events(host.cluster)[-1][1]
    with frozen(host.worker.process.pid):
        wait_until(lambda: is_gone(program), 8, "SIGKILL")
    assert events(host.cluster, "term")[-1][1] == program
    host.wait_for_log("has lost the lease")
    assert add(active([host])) == 1


@pytest.mark.long
def test_the_program_stops_without_a_majority(hosts):
    cluster, first, others = three(hosts, *SHORT)
    with frozen(*(host.worker.process.pid for host in others)):
        first.wait_for_log("has lost the lease")
        assert not is_active(first) and is_gone(events(cluster)[-1][1])
        wait_until(lambda: "majority" in get(first.http, "/active")[1], 30, "the reason")
    assert add(active(cluster.nodes)) == 1


@pytest.mark.long
def test_a_successor_frees_the_lock_of_a_frozen_instance(hosts):
    # With one voter the leadership cannot move, which would free the lock too.
    cluster = hosts(2)
    leader, other = (start(host, *SHORT, "--voters", "1") for host in cluster.nodes)
    active(cluster.nodes)
    assert run("activate", cluster.list, other.address).returncode == 0
    assert get(active([other]).app, "/lock")[0] == 200
    program = events(cluster)[-1][1]
    with frozen(program, parent(program), other.worker.process.pid):
        assert add(active([leader])) == 1


@pytest.mark.long
def test_three_failures_move_the_program(hosts):
    cluster, first, others = three(hosts, *ENDLESS)
    switch(first, "broken").touch()
    os.kill(events(cluster)[0][1], signal.SIGKILL)
    second = active(others)
    assert [host for host, *_ in events(cluster)] == [first, first, first, second]
    assert "\ndqlitepy_program_restarts_total 3\n" in get(first.http, "/metrics")[1]
    assert all_vote(cluster) and first.stop() == 143


def test_restarts_keep_the_node_and_spare_a_migration(host):
    switch(host, "broken").touch()
    switch(host, "sick").touch()
    start(host, "--restart", "--check-timeout", "1s").wait_for_log("with code 3; it starts again in 1s")
    switch(host, "broken").unlink()
    wait_until(lambda: get(host.app, "/")[0] == 503, 20, "the program")
    starts, until = len(events(host.cluster)), time.monotonic() + 2
    wait_until(lambda: is_active(host) or time.monotonic() > until, 10, "twice the check's timeout")
    assert not is_active(host) and not events(host.cluster, "term")
    switch(host, "sick").unlink()
    active([host])
    switch(host, "sick").touch()
    host.wait_for_log("has failed its check for 1s")
    switch(host, "sick").unlink()
    active([host])
    wait_until(lambda: status(host.cluster)["program"]["restarts"] == starts, 10, "the count of restarts")
    assert host.stop() == 0 and host.log().count(" serves ") == 1


@pytest.mark.long
def test_the_wait_for_a_frozen_follower_does_not_prolong_a_failed_check(hosts):
    cluster, first, others = three(hosts, *ENDLESS, "--check-timeout", "1s")
    wait_for_leader(first)
    with frozen(others[0].worker.process.pid):
        switch(first, "sick once").touch()
        wait_until(lambda: first.log().count("passes its check") == 2, 30, "the next check that passes")
    assert len(events(cluster)) == 1 and not events(cluster, "term")


@pytest.mark.parametrize("fault", ["dead", pytest.param("stuck", marks=pytest.mark.long)])
def test_programs_on_all_hosts_start_one_after_the_other(hosts, fault):
    cluster = hosts(3)
    for host in cluster.nodes:
        switch(host, "sick").touch()
        start(host, "--restart", *(("--lease", "3s") if fault == "dead" else ("--start-timeout", "10s")))
    first = wait_until(lambda: events(cluster), 40, "a start")[0][0]
    others = [host for host in cluster.nodes if host is not first]
    for host in others:
        host.wait_for_log(f"waiting until the program on {first.address}")
        switch(host, "sick").unlink()
    assert len(events(cluster)) == 1
    if fault == "dead":
        wait_until(lambda: all_vote(cluster), 30, "three voters")
        first.kill()
    wait_until(lambda: all(map(is_active, others)), 60, "the other programs")


def test_the_cluster_remembers_the_mode(host):
    active([start(host, *ENDLESS)]).stop()
    refused = host.once(program=("echo", "ran"), check=False)
    assert (refused.returncode, refused.stdout) == (78, "") and "--one-instance" in refused.stderr
    host.once("--all-hosts")
    host.http = free_address()
    active([host.start("--http", host.http)])
    assert "program" not in status(host.cluster)
    assert "--one-instance" in run("activate", host.address, host.address).stderr


@pytest.mark.long
def test_a_running_host_without_the_mode_ends(hosts):
    cluster = hosts(3)
    for host in cluster.nodes:
        host.start()
    wait_until(lambda: all_vote(cluster), 30, "three voters")
    cluster[3].ready().stop()
    cluster[3].start(*ONE)
    wait_until(lambda: not (cluster[1].alive and cluster[2].alive), 30, "the end of a host")
    assert next(host for host in cluster.nodes if not host.alive).wait_for_exit() == 78


def test_a_restore_stops_the_program_and_leaves_the_lease(host, tmp_path, monkeypatch):
    # For the safety copy.
    monkeypatch.chdir(tmp_path)
    assert add(active([start(host, *ENDLESS)])) == 1
    assert run("backup", host.address, tmp_path / "store").returncode == 0
    assert not list(tmp_path.glob("store/*/dqlitepy-instance")) and list(tmp_path.glob("store/*/dqlitepy-run"))
    assert add(host) == 2
    # What the program writes at its end must not reach the restored database.
    switch(host, "flushing").touch()
    done = run("restore", host.address, tmp_path / "store", "--yes")
    assert done.returncode == 0, done.stderr
    wait_until(lambda: len(events(host.cluster)) == 2, 20, "a restart")
    assert add(active([host])) == 2
    assert status(host.cluster)["program"]["restarts"] == 1
    refused = host.attach(PROGRAM, "restore", host.address, tmp_path / "store", "--yes", check=False)
    assert refused.returncode == 1 and "without --attach" in refused.stderr
    assert add(host) == 3


def test_a_fence_of_a_session_lasts_for_its_transaction(shared):
    def sql(*statements):
        return run(shared.address, "fenced", "--create", *statements)

    fence = "SELECT dqlitepy_fence('dqlitepy-instance/2/1/0=former')"
    assert "write transaction" in sql(fence).stderr
    assert "malformed" in sql("BEGIN IMMEDIATE", "SELECT dqlitepy_fence('x')").stderr
    assert "lost its lease" in sql("BEGIN IMMEDIATE", fence, "CREATE TABLE t(a)", "COMMIT").stderr
    assert sql("BEGIN IMMEDIATE", fence, "ROLLBACK", "CREATE TABLE t(a)").returncode == 0


@pytest.mark.parametrize(
    "options",
    [
        "--lease 5s",
        "--one-instance --lease 10",
        "--one-instance --lease 2h",
        "--one-instance --all-hosts",
        "--check 127.0.0.1:80",
        "--check https://127.0.0.1/",
        "--check http://127.0.0.1:99999/",
        "--check tcp://127.0.0.1",
        "--check tcp://127.0.0.1:1 --check-timeout 5s",
        "--restart --start-timeout 5s",
    ],
)
def test_options_without_a_meaning_are_refused(host, options):
    assert host.once(*options.split(), check=False).returncode == 2


@pytest.mark.long
@pytest.mark.skipif(bool(why_no_slow_links()), reason=str(why_no_slow_links()))
def test_a_large_commit_over_a_slow_link_restarts_nothing(hosts):
    cluster = hosts(3, network=SlowLinks)
    megabytes = int(os.environ.get("DQLITEPY_TEST_UPLOAD_MB", "12"))
    for host in cluster.nodes:
        start(host, *ONE, "--check-timeout", f"{megabytes // 4}s")
    first = wait_until(lambda: events(cluster), 40, "a start")[0][0]
    first.wait_for_log("passes its check")
    first.wait_for_log("every member uses file mode")
    cluster.wait_for_voters()
    wait_until(lambda: cluster.leader() is first, 30, "the active host as the leader")
    cluster.net.shape(mbit=10)
    # The program answers checks between these requests, so only the commit keeps it from that.
    urls = [f"http://{first.app}/{path}" for path in ("lock", *["grow"] * megabytes, "commit")]
    execute(*first.command(sys.executable, "-c", FETCH, *urls), no_proxy="*")
    assert len(events(cluster)) == 1 and not events(cluster, "term")


def test_a_lease_counts_from_its_renewal_and_its_expiry_is_final(shared):
    def values(*calls):
        done = run(shared.address, "timers", "--create", "--json", "BEGIN IMMEDIATE", f"SELECT {', '.join(calls)}", "COMMIT")
        return list(json.loads(done.stdout)[0].values())

    began = time.monotonic()
    assert values("dqlitepy_lease_renew('a')") == [1]
    # The renewal has to age. A new connection must not begin the wait anew.
    time.sleep(1)
    remaining, has_expired = values("dqlitepy_lease_remaining('a', 1000000)", "dqlitepy_lease_expire('a', 1000000)")
    assert not has_expired and 1 <= 1000 - remaining / 1000 <= time.monotonic() - began
    assert values("dqlitepy_lease_expire('a', 0)", "dqlitepy_lease_renew('a')") == [1, 0]


@pytest.mark.long
def test_a_waiting_host_without_the_program_fails_the_check_until_it_stops(hosts):
    cluster = hosts(3)
    for host in cluster.nodes:
        switch(host, "sh").symlink_to("/bin/sh")
        host.start(*ENDLESS, program=(switch(host, "sh"), "-c", "exec sleep 7200"))
    other = wait_until(
        lambda: next((it for it in cluster.nodes if "the program runs on" in it.log()), None), 40, "a waiting host"
    )
    wait_until(lambda: all_vote(cluster), 30, "three voters")

    def check():
        return execute(PROGRAM, "status", "--check", other.address, check=False)

    switch(other, "sh").unlink()
    wait_until(lambda: f"{other.address} cannot take the program over" in check().stderr, 30, check)
    assert check().returncode == 1
    other.stop()
    other.serve()
    wait_until(lambda: check().returncode == 0, 40, check)
