"""`run` as a process: exit codes, signals, terminals, systemd, process 1, and the options of `serve`."""

import os
import pty
import re
import shutil
import signal
import socket
import subprocess
import sys
import termios
import urllib.request
from fcntl import ioctl
from pathlib import Path

import pytest
from support import BUSY, PROGRAM, free_address, wait_until
from support.harness import Process
from support.network import Namespaces
from support.tools import need

from .hosts import execute
from .stopping import is_gone

REPORT_SIGNALS = """
import signal, sqlite3, sys
wanted = {signal.SIGTERM, signal.SIGINT, signal.SIGHUP, signal.SIGQUIT, signal.SIGUSR1, signal.SIGUSR2}
signal.pthread_sigmask(signal.SIG_BLOCK, wanted)
print("program is ready", flush=True)
while (number := signal.sigwait(wanted)) != signal.SIGTERM:
    print(f"got {signal.Signals(number).name}", flush=True)
sqlite3.connect(sys.argv[1]).executescript("CREATE TABLE t(a); INSERT INTO t VALUES ('last words')")
sys.exit(5)
"""


def test_exit_codes(host, tmp_path):
    (tmp_path / "text").touch()
    for program, code in [
        (["sh", "-c", "exit 42"], 42),
        (["sh", "-c", "kill -9 $$"], 137),
        (["missing"], 127),
        ([tmp_path / "text"], 126),
    ]:
        assert host.once(program=program, check=False).returncode == code
    assert host.once("--except", "[", check=False).returncode == 78
    assert host.once("--import-from", "elsewhere:1", check=False).returncode == 78
    host.start().ready()
    second = host.once(check=False)
    assert second.returncode == 70 and "--attach" in second.stderr
    assert host.attach("sh", "-c", "exit 42", check=False).returncode == 42
    assert execute(PROGRAM, "run", "--attach", host.dir, "--except", "x", "--", "true", check=False).returncode == 2


def test_signals_reach_the_program_and_the_node_outlasts_it(host):
    host.start(program=[sys.executable, "-c", REPORT_SIGNALS, host.folder / "app.db"]).wait_for_log("program is ready")
    for number in (signal.SIGINT, signal.SIGHUP, signal.SIGQUIT, signal.SIGUSR1, signal.SIGUSR2):
        host.worker.process.send_signal(number)
        host.wait_for_log(f"got {number.name}")
    assert host.stop() == 5
    assert host.once(program=["sqlite3", "app.db", "SELECT a FROM t"]).stdout == "last words\n"


def test_a_signal_ends_the_wait_for_other_hosts(hosts):
    host = hosts(3)[1].start(program=["echo", "program ran"])
    host.wait_for_log("goes on trying")
    assert host.stop() == 143 and "program ran" not in host.log()


def test_no_process_outlasts_run(host):
    done = host.once(program=["sh", "-c", "setsid sleep 3600 > /dev/null 2>&1 & echo $!"])
    assert is_gone(int(done.stdout)) and "stay in the foreground" in done.stderr
    host.start(program=["sh", "-c", "echo pid $$ .; exec sleep 3600"]).wait_for_log(" .\n")
    pid = int(host.log().split("pid ")[1].split()[0])
    host.kill()
    wait_until(lambda: is_gone(pid))


STUBBORN = """
import os, signal, sys
signal.signal(signal.SIGTERM, lambda *_: os.write(1, b"told to stop\\n"))
os.setsid()
if sys.argv[1] == "setuid":
    os.setuid(12345)
print(f"pid {os.getpid()} .", flush=True)
signal.alarm(300)
while True:
    signal.pause()
"""


@pytest.mark.parametrize("case", ["setuid", "shell", "process group", "attached"])
def test_all_processes_end_when_run_is_killed(host, case):
    if case == "setuid":
        need("root")
    program = [*([] if case == "setuid" else ["sh", "-c", '"$@"; true', "sh"]), sys.executable, "-c", STUBBORN, case]
    words = host.run_words([], program)
    if case == "attached":
        words = [PROGRAM, "run", "--attach", host.start().ready().dir, "--", *program]
    run = Process(words, host.cluster.work / "killed.log", start_new_session=True)
    host.cluster.workers.append(run)
    pid = int(wait_until(lambda: re.search(r"pid (\d+) \.", run.log.read_text()), 30, run.log.read_text)[1])
    (os.killpg if case == "process group" else os.kill)(run.process.pid, signal.SIGKILL)
    wait_until(lambda: is_gone(pid), 3, "the end of the program")
    assert "told to stop" in run.log.read_text()


def test_all_processes_end_when_the_reaper_is_killed(host):
    done = host.once(program=["sh", "-c", "trap '' TERM; sleep 300 & echo $!; kill -9 $PPID; wait"], check=False)
    assert done.returncode == 137 and is_gone(int(done.stdout))


def test_the_program_gets_systemds_sockets_and_the_original_descriptor_limit(host):
    before = ["sh", "-c", 'ulimit -Sn 200; LISTEN_PID=$$ RUN=$$ exec "$@" 3>&1', "sh"]
    script = "echo $((LISTEN_PID - $$)) $(ulimit -Sn) $(grep 'open files' /proc/$RUN/limits) >&3"
    difference, own, *_, soft, hard, _ = execute(*before, *host.run_words([], ["sh", "-c", script])).stdout.split()
    assert (difference, own, soft) == ("0", "200", hard)


def test_a_failed_node_stops_the_program(host):
    script = "trap 'echo told to stop; exit' TERM; echo program is ready; while sleep 0.1; do :; done"
    host.start(program=["sh", "-c", script]).wait_for_log("program is ready")
    # In one step, because the node may still be creating files there.
    host.dir.rename(host.dir.with_name("moved"))
    assert host.wait_for_exit() == 70 and "told to stop" in host.log()


def test_a_terminal_signals_the_program_once_and_never_stops_the_node(host):
    master, terminal = pty.openpty()
    words = host.run_words([], [sys.executable, "-c", REPORT_SIGNALS, host.folder / "app.db"])
    # Below a shell with job control, as a user has it. The kernel ignores Ctrl-Z otherwise.
    script = 'set -m; "$@"; echo "ended with $?"'
    host.worker = Process.__new__(Process)
    host.worker.log, host.worker.log_start = host.cluster.work / "node1.log", 0
    with host.worker.log.open("w") as log:
        host.worker.process = subprocess.Popen(
            ["sh", "-c", script, "sh", *words],
            stdin=terminal,
            stdout=log,
            stderr=log,
            start_new_session=True,
            preexec_fn=lambda: ioctl(0, termios.TIOCSCTTY, 0),
        )
    try:
        host.wait_for_log("program is ready")
        group = os.tcgetpgrp(master)
        os.write(master, b"\x1a")
        host.wait_for_log("cannot be suspended")
        os.write(master, b"\x03")
        host.wait_for_log("got SIGINT")
        os.kill(group, signal.SIGTERM)
        host.wait_for_exit()
        assert host.log().count("got SIGINT") == 1 and "ended with 5" in host.log()
    finally:
        if host.alive:
            os.killpg(os.tcgetpgrp(master), signal.SIGKILL)
        os.close(master), os.close(terminal)


def test_systemd_hears_of_the_start_and_the_probes_answer(host, tmp_path):
    http = free_address()
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as systemd:
        name = f"dqlitepy-test-{os.getpid()}"
        systemd.bind(f"\0{name}")
        systemd.settimeout(30 * BUSY)
        program = ["sh", "-c", 'echo "socket: ${NOTIFY_SOCKET-none}"; exec sleep 3600']
        host.start("--http", http, program=program, NOTIFY_SOCKET=f"@{name}")
        while b"READY=1\nSTATUS=the node serves" not in systemd.recv(4096):
            pass
        host.attach("true")
        with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(f"http://{http}/readyz") as answer:
            assert answer.status == 200
        host.wait_for_log("socket: none")
        assert host.stop() == 143
        assert b"STOPPING=1" in systemd.recv(4096)


def test_process_1_reaps_orphans_and_stops_on_sigterm(host):
    unshare = ["unshare", "--pid", "--mount-proc", "--kill-child"]
    if execute(*unshare, "true", check=False).returncode:
        pytest.skip("no PID namespaces here")
    script = "orphan=$(sh -c 'sleep 0.1 & echo $!'); while [ -e /proc/$orphan ]; do sleep 0.05; done"
    script += "; echo reaped below $(cut -d' ' -f4 /proc/$PPID/stat); exec sleep 3600"
    host.spawn_command(*unshare, *host.run_words([], ["sh", "-c", script]))
    host.wait_for_log("reaped below 1\n")
    pid = host.worker.process.pid
    os.kill(int(Path(f"/proc/{pid}/task/{pid}/children").read_text()), signal.SIGTERM)
    assert host.wait_for_exit() == 143


def test_the_program_uses_the_nodes_certificate(hosts, namespaces, tmp_path):
    # On loopback, processes of the same user need no certificate.
    host = hosts(1, network=Namespaces)[1]
    execute(PROGRAM, "certs", tmp_path / "certs", host.address)
    (own,) = [path for path in (tmp_path / "certs").iterdir() if path.is_dir()]
    shutil.copytree(own, host.dir)
    host.start().ready()
    host.sql("app.db", "CREATE TABLE t(a); INSERT INTO t VALUES (1)")
    assert host.rows("app.db") == ["1"] and len(host.listed()) == 1
    # The timeout may expire before the node has refused.
    plain = host.command(PROGRAM, host.address, "app.db", "SELECT 1", "--timeout", "1")
    wait_until(lambda: "TLS" in execute(*plain, check=False).stderr)


@pytest.mark.needs("strace")
def test_a_start_needs_no_status_of_its_deleted_probe(host, tmp_path):
    # The first call precedes the deletion.
    faults = ("-P", host.dir / ".probe_direct", "-e", "inject=%fstat:error=ENOENT:when=2+")
    execute("strace", "-f", "-o", tmp_path / "calls", *faults, *host.run_words([], ["true"]))
    assert "INJECTED" in (tmp_path / "calls").read_text()
