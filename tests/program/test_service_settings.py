"""`serve` accepts the environment that templates and systemd give it."""

import fcntl
import os
import re
import socket
import subprocess
import uuid
from contextlib import contextmanager, suppress

import pytest
from support import PROGRAM, ROOT, free_address, wait_until
from support.metrics import metric_value, scrape
from support.program import run

VARIABLES = set(re.findall(r"`(DQLITEPY_\w+)`", (ROOT / "docs/reference/environment.md").read_text()))


@contextmanager
def serving(folder, stderr, **variables):
    command = [PROGRAM, "serve", folder / "data", "--address", address := free_address()]
    with subprocess.Popen(command, env=os.environ | variables, stderr=stderr) as process:
        try:
            yield process, address
        finally:
            process.kill()


def log_until_ready(process, log):
    wait_until(lambda: process.poll() is not None or " serves " in log.read_text(), 60, log.read_text)
    assert process.poll() is None, log.read_text()
    return log.read_text()


@pytest.mark.parametrize("value", ["", " "])
def test_an_empty_variable_is_not_set(tmp_path, monkeypatch, value):
    of_serve = set(re.findall(r"DQLITEPY_\w+", run("serve", "--help").stdout))
    assert "DQLITEPY_HTTP" in of_serve
    for name in of_serve if value else VARIABLES | of_serve | {"NOTIFY_SOCKET", "JOURNAL_STREAM", "TMPDIR"}:
        monkeypatch.setenv(name, value)
    log = tmp_path / "log"
    with log.open("w") as stderr, serving(tmp_path, stderr) as (process, address):
        assert not re.search("warning|error", log_until_ready(process, log))
        assert run("--create", address, "app.db", "SELECT 1").stdout == "1\n"
    assert "<DIR>" in run("serve").stderr


@pytest.mark.parametrize("is_journal", [True, False])
def test_the_log_has_the_form_of_the_journal_only_if_stderr_is_the_journal(tmp_path, is_journal):
    log = tmp_path / "log"
    with log.open("w") as stderr:
        stream = (log if is_journal else tmp_path).stat()
        with serving(tmp_path, stderr, JOURNAL_STREAM=f"{stream.st_dev}:{stream.st_ino}") as (process, _):
            assert re.match(r"<\d>" if is_journal else r"\d{4}-\d\d-\d\dT", log_until_ready(process, log))


def test_notifications_reach_an_abstract_socket(tmp_path):
    name = f"dqlitepy-test-{uuid.uuid4().hex}"
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as manager:
        manager.bind(f"\0{name}")
        manager.settimeout(30)
        with serving(tmp_path, subprocess.DEVNULL, NOTIFY_SOCKET=f"@{name}") as (process, _):
            wait_until(lambda: b"READY=1\n" in manager.recv(1000), 60, "READY=1")
            process.terminate()
            assert b"STOPPING=1\n" in manager.recv(1000)


def test_a_slow_start_is_no_warning(tmp_path):
    """A named pipe in the place of info.yaml blocks the start as a slow disk does."""
    (tmp_path / "data").mkdir()
    os.mkfifo(tmp_path / "data/info.yaml")
    log = tmp_path / "log"
    with log.open("w") as stderr, serving(tmp_path, stderr):
        wait_until(lambda: log.read_text().endswith("\n"), 60, "a line in the log")
        assert re.search(r"info: the node is still loading", log.read_text())
        assert "deadline" not in log.read_text()


@pytest.mark.parametrize("command", ["serve", "run"])
def test_a_blocked_stderr_stops_neither_the_backup_nor_the_stop(tmp_path, command):
    reader, writer = os.pipe()
    os.write(writer, b"\n" * fcntl.fcntl(writer, fcntl.F_GETPIPE_SZ))
    address, page, store = free_address(), free_address(), tmp_path / "store"
    rest = [tmp_path / "data"] if command == "serve" else ["--databases", tmp_path / "data", "--", "sh", "-c", "sleep 600 & wait"]
    words = [PROGRAM, command, "--address", address, "--http", page, "--backup", store, *rest]
    with open(reader), open(writer, "w"), subprocess.Popen(words, stderr=writer) as process:
        try:
            assert run("--create", "--timeout=25", address, "app.db", "CREATE TABLE t(a)").returncode == 0
            wait_until(lambda: "app.db" in run("backup", "--list", store).stdout, 60, "the backup")
            assert metric_value(scrape(page), "log_waiting_bytes") > 0
            process.terminate()
            assert process.wait(60) == (0 if command == "serve" else 143)
        finally:
            process.kill()


@pytest.mark.long
def test_a_blocked_log_is_bounded_and_reports_its_gap(tmp_path):
    page = free_address()
    slow = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT 20000) SELECT max(i) AS {} FROM n;"

    def metric(name):
        return int(metric_value(scrape(page), f"log_{name}"))

    def overflows():
        assert run("--create", "--timeout=25", address, "app.db", slow.format("x" * 900) * 100).returncode == 0
        return metric("dropped_lines_total") > 0

    with serving(tmp_path, subprocess.PIPE, DQLITEPY_HTTP=page, DQLITEPY_SLOW_STATEMENT_MS="1") as (process, address):
        wait_until(overflows, 120, "a dropped line")
        assert metric("waiting_bytes") < 1_100_000
        assert any(b"lines of the log were dropped" in line for line in process.stderr)


def test_a_service_manager_that_does_not_read_stalls_nothing(tmp_path):
    name, log = f"dqlitepy-test-{uuid.uuid4().hex}", tmp_path / "log"
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as manager, log.open("w") as stderr:
        manager.bind(f"\0{name}")
        with suppress(BlockingIOError):
            for _ in range(100_000):
                with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as sender:
                    sender.sendto(b"x", socket.MSG_DONTWAIT, f"\0{name}")
        with serving(tmp_path, stderr, NOTIFY_SOCKET=f"@{name}") as (process, _):
            assert "NOTIFY_SOCKET is not being read" in log_until_ready(process, log)
            process.terminate()
            assert process.wait(60) == 0
