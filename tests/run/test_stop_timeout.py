"""The time between TERM and KILL: `--stop-timeout`, its reports, and the waits that do not count."""

import json
import socket
import subprocess
import sys
import time

import pytest
from support import PROGRAM, wait_until

from .file_hosts import active
from .hosts import execute
from .stopping import SAVER

DEAF = "trap '' TERM; echo the instance runs; exec sleep 600"
SYNCING = """
import os, signal, sys
signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTERM])
print("the instance runs", flush=True)
signal.sigwait([signal.SIGTERM])
print("told to stop", flush=True)
os.chdir(sys.argv[1])
file = os.open("draft", os.O_WRONLY | os.O_CREAT)
os.write(file, b"saved")
os.fsync(file)
os.rename("draft", "dump")
"""


def test_activate_and_the_log_report_a_kill(hosts):
    first, other = hosts(2).nodes
    first.start("--one-instance", "--lease", "1m", "--stop-timeout", "1s", program=("sh", "-c", DEAF))
    other.start("--one-instance", "--lease", "1m", program=("sh", "-c", "echo the instance runs; exec sleep 600"))
    active(first.ready(), other.ready())
    execute(PROGRAM, "activate", first.dir, first.address)
    active(first)
    done = execute(PROGRAM, "activate", "--json", other.dir, other.address, check=False)
    assert (done.returncode, json.loads(done.stdout)) == (1, {"active": other.address, "killed_on": first.address})
    assert "--stop-timeout" in done.stderr
    first.wait_for_log("the program was killed, because it had not ended 1s after TERM")
    active(other)
    assert json.loads(execute(PROGRAM, "activate", "--json", first.dir, first.address).stdout) == {"active": first.address}


@pytest.mark.long
def test_the_wait_for_the_replication_does_not_count(hosts):
    cluster = hosts(2)
    for host in cluster.nodes:
        host.start("--one-instance", "--mount", "--files", "*", program=(sys.executable, "-c", SYNCING, host.folder))
    first = active(*[host.ready() for host in cluster.nodes])
    other = cluster[3 - first.number]
    # Like a slow link, this write lock holds the sync up.
    with subprocess.Popen([PROGRAM, first.address, "dqlitepy-files"], stdin=subprocess.PIPE, stdout=subprocess.PIPE) as shell:
        shell.stdin.write(b"BEGIN IMMEDIATE; SELECT 1;\n")
        shell.stdin.flush()
        assert shell.stdout.readline() == b"1\n"
        with subprocess.Popen([PROGRAM, "activate", other.dir, other.address]) as command:
            first.wait_for_log("told to stop")
            time.sleep(12)  # More than the default limit.
            shell.stdin.close()
    assert command.returncode == 0 and (active(other).folder / "dump").read_text() == "saved"


def test_the_limit_covers_the_processes_that_the_program_leaves(host):
    done = host.once("--stop-timeout", "1s", program=("sh", "-c", "trap '' TERM; sleep 600 & exit 7"), check=False)
    assert done.returncode == 7 and "has left was killed, because it had not ended 1s after TERM" in done.stderr


def test_systemd_is_asked_to_wait_for_an_ending_program(host):
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as systemd:
        systemd.bind("")
        systemd.settimeout(60)
        program = (sys.executable, "-c", SAVER, host.folder, "file")
        host.start("--stop-timeout", "1h", program=program, NOTIFY_SOCKET="@" + systemd.getsockname()[1:].decode())
        host.wait_for_log("the instance runs")
        host.worker.process.terminate()
        wait_until(lambda: systemd.recv(1000) == b"EXTEND_TIMEOUT_USEC=150000000\n", 60, "the extension")
    (host.cluster.work / "go").touch()
    assert host.wait_for_exit() == 0
