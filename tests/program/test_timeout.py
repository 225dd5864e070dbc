"""--timeout while the cluster has no leader."""

from __future__ import annotations

import socket
import subprocess
from contextlib import ExitStack

import pytest
from support import PROGRAM, host_and_port
from support.program import run, servers
from terminal import Terminal


def test_a_long_timeout_outlasts_the_default_wait_for_a_leader(tmp_path):
    with servers(tmp_path, 1) as cluster, ExitStack() as stack:
        (server,) = cluster.nodes
        assert run("--create", cluster.list, "app.db", "CREATE TABLE t(a); INSERT INTO t VALUES('found')").returncode == 0
        prompt = Terminal(tmp_path, "--timeout", 300, cluster.list, "app.db")
        prompt.expect("> ")
        server.stop()

        def start(*arguments):
            command = [PROGRAM, *arguments, "--timeout", "300"]
            process = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.STDOUT)
            stack.enter_context(process)
            stack.callback(process.kill)
            return process

        prompt.line(".cluster")
        waiting = [
            (start(cluster.list, "app.db", "SELECT a FROM t"), b"found"),
            (start("databases", cluster.list), b"app.db"),
            (start("backup", cluster.list, tmp_path / "store"), b"app.db"),
        ]
        # A command without the option shows when the default has expired. The second one covers slow starts of the others.
        assert run(cluster.list, "app.db", "SELECT 1").returncode == 3
        assert run("--timeout", 2, cluster.list, "app.db", "SELECT 1").returncode == 3
        server.serve()
        results = [(process.communicate(timeout=60)[0], process.returncode, expected) for process, expected in waiting]
        assert [output for output, code, expected in results if code != 0 or expected not in output] == []
        prompt.expect("voter.*> ", timeout=60)
        prompt.line(".quit")
        assert prompt.wait() == 0


@pytest.mark.parametrize("command", [".leader", ".open other.db", "SELECT 1;"])
def test_ctrl_c_ends_the_wait_for_a_leader_and_the_prompt_returns(tmp_path, command):
    with servers(tmp_path, 1) as cluster:
        prompt = Terminal(tmp_path, "--create", "--timeout", 300, cluster.list, "app.db")
        prompt.expect("> ")
        cluster.nodes[0].stop()
        with socket.create_server(host_and_port(cluster.list)) as silent:
            silent.settimeout(60)
            prompt.line(command)
            with silent.accept()[0]:
                prompt.interrupt()
                prompt.expect("(?i)interrupted.*> ")
        prompt.line(".quit")
        assert prompt.wait() == 0


def test_commands_that_need_no_leader_do_not_wait_for_one(tmp_path):
    with servers(tmp_path, 1) as cluster:
        prompt = Terminal(tmp_path, "--create", "--timeout", 300, cluster.list, "app.db")
        prompt.expect("> ")
        cluster.nodes[0].stop()
        for command, answer in [
            (".help leader", "Show the address"),
            (".nonsense", "unknown command"),
            (".read missing.sql", "Error"),
        ]:
            prompt.line(command)
            prompt.expect(f"{answer}.*> ")
        prompt.line(".quit")
        assert prompt.wait() == 0


def test_the_shell_says_that_it_waits_and_names_the_option(tmp_path):
    with servers(tmp_path, 1) as cluster:
        prompt = Terminal(tmp_path, "--create", "--timeout", 300, cluster.list, "app.db")
        prompt.expect("> ")
        cluster.nodes[0].stop()
        prompt.line("SELECT 1;")
        starting = Terminal(tmp_path, "--timeout", 300, cluster.list, "app.db")
        for terminal in (prompt, starting):
            terminal.expect("Waiting for a leader")
            terminal.interrupt()
        prompt.expect("> ")
        prompt.line(".quit")
        assert (prompt.wait(), starting.wait()) == (0, 130)
        for words in [(cluster.list, "app.db", "SELECT 1"), ("transfer", cluster.list)]:
            assert "--timeout" in run(*words, "--timeout=1").stderr
