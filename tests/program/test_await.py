"""`.await` waits until the database changes."""

from __future__ import annotations

import signal
import subprocess

from support import PROGRAM
from support.program import run
from terminal import Terminal


def test_a_wait_ends_with_a_change_of_its_database(alone):
    db = (alone.list, "awaited.db")
    assert run("--create", *db, "CREATE TABLE t(a)").returncode == 0
    unchanged = run(*db, ".await 0.2")
    assert (unchanged.returncode, unchanged.stderr) == (1, "Error: awaited.db has not changed within 0.2 s\n")
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "stderr": subprocess.PIPE}
    with subprocess.Popen([PROGRAM, *db], **pipes, text=True) as process:

        def send(text):
            process.stdin.write(text)
            process.stdin.flush()

        send(".bail off\n.await 0\n")
        assert "has not changed" in process.stderr.readline()
        assert run("--create", alone.list, "other.db", "CREATE TABLE t(a)").returncode == 0
        send(".await 0.2\n")
        assert "has not changed" in process.stderr.readline()
        # During a wait, and between two waits.
        send(".await 60\nSELECT count(*) FROM t;\n")
        run(*db, "INSERT INTO t VALUES(1)")
        assert process.stdout.readline() == "1\n"
        run(*db, "INSERT INTO t VALUES(2)")
        assert process.communicate(".await 60\nSELECT count(*) FROM t;\n", timeout=100) == ("2\n", "")


def test_waits_that_are_refused(alone):
    for commands, reason in ([".await -1"], "Usage"), ([".await 1e99"], "Usage"), (["BEGIN", ".await"], "transaction"):
        done = run("--create", alone.list, "refused.db", *commands)
        assert (done.returncode, reason in done.stderr) == (1, True)


def test_ctrl_c_ends_a_wait(alone, tmp_path):
    terminal = Terminal(tmp_path, "--create", alone.list, "quiet.db", ".print waiting", ".await")
    terminal.expect("waiting")
    terminal.type("\x03")
    assert terminal.wait() == 128 + signal.SIGINT
