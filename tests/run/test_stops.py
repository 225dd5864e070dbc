"""Stops and kills of `run`, and checks of a busy program."""

import os
import pty
import re
import signal
import sys
from contextlib import closing
from pathlib import Path

import pytest
from support import PROGRAM, free_address, wait_until
from support.harness import Process
from support.program import all_vote

from .file_hosts import active, set_aside
from .hosts import IDLE, execute
from .instances import frozen, parent
from .mounts import Connections
from .single_mount import as_root
from .stopping import SAVER, is_gone, kill_together, warden

BUSY_AND_SICK = """
import http.server, itertools, os, sqlite3, sys, threading
os.chdir(sys.argv[1])
def work(name):
    db = sqlite3.connect(f"{name}.db", isolation_level=None)
    db.execute("CREATE TABLE IF NOT EXISTS t(a)")
    while True:
        open(name, "wb").write(os.urandom(100000))
        db.execute("INSERT INTO t VALUES (1)")
class Handler(http.server.BaseHTTPRequestHandler):
    def do_GET(self, checks=itertools.count()):
        self.send_response(500 if next(checks) else 200)
        self.end_headers()
for name in "abcd":
    threading.Thread(target=work, args=[name]).start()
http.server.HTTPServer((sys.argv[2], int(sys.argv[3])), Handler).serve_forever()
"""
FILES = ("--one-instance", "--files", "*")


def start_savers(cluster, saves, *options):
    for host in cluster.nodes:
        host.start(*FILES, *options, program=(sys.executable, "-c", SAVER, host.folder, saves))
    first = active(*[host.ready() for host in cluster.nodes])
    wait_until(lambda: all_vote(cluster), 30, "three voters")
    return first, [host for host in cluster.nodes if host is not first]


@pytest.mark.parametrize("order", ["together", pytest.param("waiting hosts first", marks=pytest.mark.long)])
def test_what_the_program_saves_at_its_end_survives_a_stop_of_all_hosts(hosts, tmp_path, order):
    cluster = hosts(3)
    first, others = start_savers(cluster, "rows", "--lease", "1h", "--backup", tmp_path / "store")
    if order != "together":
        assert others[0].stop() == 143 and "told to stop" not in first.log()
    for host in cluster.nodes if order == "together" else others[1:]:
        host.worker.process.terminate()
    wait_until(lambda: all(not it.alive or "the node stays" in it.log() for it in others), 30, "the waiting hosts")
    assert any(host.alive for host in others)
    first.wait_for_log("told to stop")
    if order != "together":
        first.worker.process.terminate()
    (cluster.work / "go").touch()
    assert {host.wait_for_exit() for host in cluster.nodes} <= {0, 143}
    assert not any("warning: nobody can lead" in host.log() for host in cluster.nodes)

    show = ("sh", "-c", 'cd $0; echo found $(cat dump; sqlite3 app.db "SELECT a FROM t"); exec sleep 600')
    for host in others:
        host.start(*FILES, program=(*show, host.folder))
    wait_until(lambda: any("found saved row" in host.log() for host in others), 30, "the saved state")
    new = hosts(1)[1]
    new.start(*FILES, "--restore-from", tmp_path / "store", program=(*show, new.folder)).wait_for_log("found saved row")


@pytest.mark.long
@pytest.mark.parametrize("options", [(), ("--restart",)], ids=["plain", "restart"])
def test_the_slowest_of_several_programs_keeps_its_majority(hosts, tmp_path, options):
    """In the second round, the records of the first stop must not count."""
    cluster = hosts(3)
    for slow in cluster.nodes[:2]:
        saver = (sys.executable, "-c", SAVER.replace("app.db", f"{slow.number}.db"), slow.folder, "rows")
        for host in cluster.nodes:
            host.start(*options, "--backup", tmp_path / "store", program=saver if host is slow else IDLE)
        others = [host.ready() for host in cluster.nodes if host is not slow]
        slow.wait_for_log("the instance runs")
        cluster.wait_for_voters()
        for host in [slow, *others]:
            host.worker.process.terminate()
        for host in others:
            wait_until(lambda it=host: not it.alive or "the node stays" in it.log(), 30, "the other hosts")
        assert any(host.alive for host in others)
        (cluster.work / "go").touch()
        assert [host.wait_for_exit() for host in [slow, *others]] == [0, 143, 143]
        (cluster.work / "go").unlink()
    new = hosts(1)[1].start("--restore-from", tmp_path / "store").ready()
    assert new.rows("1.db") == new.rows("2.db") == ["row"]


@pytest.mark.long
def test_a_stop_without_a_majority_fails_and_the_file_is_kept(hosts):
    cluster = hosts(3)
    first, others = start_savers(cluster, "file", "--lease", "8s")
    (cluster.work / "go").touch()
    for host in others:
        host.kill()
    assert first.stop() == 70 and "may be missing on the other hosts" in first.log()
    start_savers(cluster, "file")
    assert (first.folder / "dump").exists() or set_aside(first) == {"dump": b"saved\n"}


@pytest.mark.long
def test_a_program_that_keeps_storing_is_restarted_when_it_fails_its_check(host):
    app = free_address()
    program = (sys.executable, "-c", BUSY_AND_SICK, host.folder, *app.split(":"))
    host.start(*FILES, "--check", f"http://{app}/", "--check-timeout", "3s", program=program)
    wait_until(lambda: "has failed its check" in host.log() or host.log().count('" 500 ') > 12, 60, "a dozen checks")
    assert "has failed its check" in host.log()


def tripwires(pid):
    flags = execute("sh", "-c", f"cat /proc/{pid}/fdinfo/*", check=False).stdout
    return sum(int(it, 8) & os.O_ASYNC != 0 for it in re.findall(r"flags:\s+(\d+)", flags)) // 2


@pytest.mark.parametrize("case", ["service", "terminal", "attached"])
def test_no_process_survives_when_run_and_its_reaper_are_killed(host, case):
    script = "trap '' TERM HUP; sleep 300 & a=$!; setsid sh -c \"echo pids $PPID $$ $a \\$\\$ .; exec sleep 300\" & wait"
    words = host.run_words([], ["sh", "-c", script])
    if case == "attached":
        words = [PROGRAM, "run", "--attach", host.start().ready().dir, "--", "sh", "-c", script]
    master, terminal = pty.openpty()
    if case == "terminal":
        # The leader of a session gets the first terminal that it opens.
        words = ["sh", "-c", f'exec "$@" <> {os.ttyname(terminal)}', "sh", *words]
    run = Process(words, host.cluster.work / "killed.log", start_new_session=True)
    host.cluster.workers.append(run)
    reaper, *pids = map(int, wait_until(lambda: re.search(r"pids (.*) \.", run.log.read_text()), 30)[1].split())
    try:
        wait_until(lambda: tripwires(reaper) == (3 if case == "terminal" else 2), 5, "the reaper's search")
        kill_together(reaper, run.process.pid)
        wait_until(lambda: all(map(is_gone, pids)), 5, "the end of all processes")
    finally:
        os.close(master), os.close(terminal)


def is_mounted(host):
    return f"dqlitepy {host.folder} fuse" in Path("/proc/self/mounts").read_text()


@pytest.mark.needs("fuse")
@pytest.mark.parametrize("fault", ["warden", "warden and run", "lazy unmount"])
def test_an_outside_reader_ends_with_the_mount(host, fault):
    host.start("--mount").ready()
    with closing(Connections()) as reader:
        reader.do("reopen", 1, host.folder / "app.db")
        assert reader.do("sql", 1, "CREATE TABLE t(a)", "BEGIN", "SELECT count(*) FROM t") == [[0]]
        if fault == "lazy unmount":
            execute("fusermount3", "-uz", host.folder)
        else:
            kill_together(warden(host), *[host.worker.process.pid] * ("run" in fault))
        assert reader.process.wait(20) == -signal.SIGKILL
    assert host.wait_for_exit() == (-signal.SIGKILL if "run" in fault else 70)


@pytest.mark.needs("fuse")
def test_the_mount_of_a_killed_run_goes_after_its_program(host):
    script = f"echo pid $$ .; while sleep 0.02; do [ -e {host.cluster.work}/killed ] && touch {host.folder}/beneath; done"
    host.start("--mount", program=("sh", "-c", script), LC_ALL="C").wait_for_log(" .\n")
    with frozen(parent(int(re.search(r"pid (\d+) ", host.log())[1]))):
        host.stop(signal.SIGKILL)
        (host.cluster.work / "killed").touch()
        wait_until(lambda: host.log().count("not connected") > 10, 20, "refused writes")
    wait_until(lambda: not is_mounted(host), 10, "the end of the mount")
    execute(*host.run_words([], ["true"]))
    assert os.listdir(host.folder) == []


def in_own_mounts(script):
    """Runs a script in a mount namespace, where /mnt is empty and everybody may use /dev/fuse."""
    start = f"""
        mount -t tmpfs none /mnt; cd /mnt; touch dqlitepy; mount --bind {PROGRAM} dqlitepy
        mknod -m 666 fuse c 10 229; mount --bind fuse /dev/fuse
        await() {{ for _ in $(seq 1000); do eval "$1" && return; sleep 0.05; done; false; }}"""
    words = ("unshare", "--mount", "--pid", "--mount-proc", "--kill-child", "bash", "-ec", f"{start}\n{script}")
    return execute(*words, HOME="/mnt").stdout.split()


@as_root
@pytest.mark.needs("fuse")
@pytest.mark.parametrize("user", [0, 65534], ids=["root", "user"])
@pytest.mark.parametrize("fault", ["kill -9 $!", "umount -l app"], ids=["killed", "unmounted"])
def test_nobody_works_beneath_a_lost_mount_until_the_next_run(user, fault):
    script = f"""
        as="setpriv --reuid {user} --regid {user} --clear-groups"
        run="$as ./dqlitepy run --mount --address {free_address()} --databases app --"
        $as mkdir -m 2751 app
        $run sh -c 'mkdir app/d; echo kept > app/d/file; touch started; exec sleep 100' &
        await 'test -e started'; {fault}; wait
        await '! grep -q "^dqlitepy /mnt/app fuse" /proc/mounts'
        for work in 'cat app/d/file' 'echo lost > app/d/file' 'touch app/new' 'rm -r app/d' 'ls app' 'tar cf /dev/null app'; do
            $as sh -c "$work" || echo refused
        done
        $run cat app/d/file
        stat -c %a app; LC_ALL=C ls -A app; grep -c /mnt/app /proc/mounts || true"""
    assert in_own_mounts(script) == [*["refused"] * 6, "kept", "2751", ".dqlitepy", "d", "0"]


@as_root
@pytest.mark.needs("fuse", "rsync")
def test_a_mirror_outlasts_a_killed_run_and_the_manual_uncovers_the_files():
    script = f"""
        ./dqlitepy run --mount --address {free_address()} --databases app -- sh -c 'echo kept > app/file; exec sleep 100' &
        await 'test -s app/file'; rsync -a --exclude .dqlitepy app/ mirror; kill -9 $!; wait
        await '! grep -q "^dqlitepy /mnt/app fuse" /proc/mounts'
        rsync -a --delete app/ mirror || echo refused; cat mirror/file
        ./dqlitepy status app 2>&1 | grep -c 'fusermount3 -uz'
        fusermount3 -uz app; cat app/file"""
    assert in_own_mounts(script) == ["refused", "kept", "1", "kept"]


@as_root
@pytest.mark.needs("fuse")
def test_a_container_that_gets_a_cover_as_its_volume_does_not_start():
    script = f"""
        ./dqlitepy run --mount --address {free_address()} --databases app -- sh -c 'umount -l app; exec sleep 100' || echo $?
        mkdir inner; mount --bind app inner
        for attempt in 1 2; do ./dqlitepy run --mount --databases inner -- true || echo $?; done
        umount inner || true; ls -A inner"""
    assert in_own_mounts(script) == ["70"] * 3
