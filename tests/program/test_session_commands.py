"""`dqlitepy sessions` and `dqlitepy end`, as docs/operating/sessions.md describes them."""

from __future__ import annotations

import json
import re
import shutil
import subprocess
import sys
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Any

import libdqlitepy
from support import PROGRAM, free_address, wait_until
from support.harness import Cluster
from support.program import Server, run


def sessions(*arguments: object) -> Any:
    done = run("sessions", "--json", *arguments)
    assert done.returncode == 0, done.stderr
    return json.loads(done.stdout)["sessions"]


@contextmanager
def blocker(where: str) -> Iterator[subprocess.Popen[str]]:
    """A shell that has begun a write transaction and waits for more input."""
    pipes: Any = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "stderr": subprocess.PIPE}
    with subprocess.Popen([PROGRAM, where, "app.db"], text=True, **pipes) as shell:
        try:
            assert shell.stdin
            shell.stdin.write("BEGIN IMMEDIATE;\nINSERT INTO t VALUES ('rolled back');\n")
            shell.stdin.flush()
            wait_until(lambda: any(it["write_lock_ms"] is not None for it in sessions(where)), 60)
            yield shell
        finally:
            shell.kill()


def test_an_operator_finds_and_ends_a_blocking_client(cluster: Cluster) -> None:
    assert run("--create", cluster.list, "app.db", "CREATE TABLE t(a)").returncode == 0
    cluster.settle()
    leader = cluster.leader()
    with blocker(cluster.list) as shell:
        blocked = run(cluster.list, "app.db", "PRAGMA busy_timeout = 10", "INSERT INTO t VALUES ('kept')")
        named = re.search(
            rf"database is locked: session (\d+) \(process {shell.pid} .* has held the write lock for ", blocked.stderr
        )
        assert named, blocked.stderr

        listed = run("sessions", cluster.list)
        first = re.split(r"\s{2,}", listed.stdout.splitlines()[2])
        assert first[:6] == [named[1], leader.address, "local", f"{shell.pid} dqlitepy", "app.db", "idle_in_transaction"]
        assert first[8].startswith("held for ")
        assert (listed.returncode, listed.stderr) == (0, "")
        leader.wait_for_log(f'writes to "app.db" are blocked: session {named[1]} ')
        assert f"dqlitepy end CLUSTER {named[1]}" in leader.log()

        unconfirmed = run("end", cluster.list, named[1])
        assert unconfirmed.returncode == 1
        assert "has a transaction open" in unconfirmed.stderr
        assert "runs no statement" in run("end", cluster.list, named[1], "--statement", "--yes").stderr
        assert run("end", cluster.list, named[1], "--yes").stdout == f"Session {named[1]} was ended.\n"
        assert run(cluster.list, "app.db", "INSERT INTO t VALUES ('kept')", "SELECT a FROM t").stdout == "kept\n"
        assert "an operator has ended the session" in shell.communicate("COMMIT;\n", timeout=60)[1]
    leader.wait_for_log(f"an operator ends session {named[1]} ")
    wait_until(lambda: f"no member lists a session {named[1]}" in run("end", cluster.list, named[1], "--yes").stderr)


def test_a_session_that_is_ended_twice_learns_the_reason(alone: Cluster) -> None:
    assert run("--create", alone.list, "app.db", "CREATE TABLE IF NOT EXISTS t(a)").returncode == 0
    with blocker(alone.list) as shell:
        holder = sessions(alone.list)[0]["id"]
        assert [run("end", alone.list, holder, "--yes").returncode for _ in range(2)] == [0, 0]
        assert "an operator has ended the session" in shell.communicate("COMMIT;\n", timeout=60)[1]


def test_the_confirmation_says_who_holds_the_lock(alone: Cluster) -> None:
    assert run("--create", alone.list, "app.db", "CREATE TABLE IF NOT EXISTS t(a)").returncode == 0
    with closing(libdqlitepy.connect(addresses=alone.list, database="app.db", autocommit=True)) as bystander:
        bystander.execute("SELECT a FROM t").fetchall()
        with blocker(alone.list):
            holder, *_, idle = sessions(alone.list)
            assert "It has held the write lock for " in run("end", alone.list, holder["id"]).stderr
            assert "It holds no write lock. Its connection is closed." in run("end", alone.list, idle["id"]).stderr
            write = [PROGRAM, alone.list, "app.db", ".timeout 60000", "INSERT INTO t VALUES (1)"]
            with subprocess.Popen(write) as writer:
                try:
                    (waiter,) = wait_until(lambda: [it for it in sessions(alone.list) if it["waits_for"]], 60)
                    assert f"which session {holder['id']} holds" in run("end", alone.list, waiter["id"]).stderr
                finally:
                    writer.kill()


def test_the_status_page_is_not_taken_for_a_member(tmp_path: Path) -> None:
    with Cluster(tmp_path, 1, node=Server) as cluster:
        (server,), page = cluster.nodes, free_address()
        server.serve(DQLITEPY_HTTP=page)
        server.wait_for_log(" serves ")
        assert "this port answers with HTTP" in run("sessions", page, "--timeout", 3).stderr
        assert "is a URL" in run("sessions", f"http://{page}/").stderr


def test_a_statement_is_shown_as_text_and_cancelled(alone: Cluster) -> None:
    sql = "WITH RECURSIVE n(i) AS (SELECT '\x1b[2J\nline' UNION ALL SELECT 1 FROM n) SELECT max(i) FROM n"
    with subprocess.Popen([PROGRAM, "--create", alone.list, "app.db", sql], stderr=subprocess.PIPE, text=True) as shell:
        try:
            (runs,) = wait_until(lambda: [it for it in sessions(alone.list) if it["statement"] == sql], 60)
            table = run("sessions", alone.list).stdout
            assert "(SELECT ' [2J line' UNION ALL SELECT ..." in table
            done = run("end", "--json", "--statement", "--yes", alone.list, runs["id"])
            assert json.loads(done.stdout) == {"id": runs["id"], "id_text": runs["id_text"], "ended": "statement"}
            assert "an operator has cancelled the statement" in shell.communicate(timeout=60)[1]
        finally:
            shell.kill()


def test_serve_takes_the_limits(tmp_path: Path) -> None:
    with Cluster(tmp_path, 1, node=Server) as cluster:
        (server,) = cluster.nodes
        server.serve(None, "--slow-statement-ms", "1", DQLITEPY_IDLE_TRANSACTION_TIMEOUT_MS="100")
        server.wait_for_log(" serves ")
        with closing(libdqlitepy.connect(addresses=server.address, database="app.db", autocommit=True)) as connection:
            connection.execute("WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT 99999) SELECT max(i) FROM n")
            connection.execute("BEGIN IMMEDIATE")
            server.wait_for_log("SELECT i + ? FROM n LIMIT ?)")
            server.wait_for_log("the limit for idle transactions ends session")


def test_a_marker_takes_the_limits(tmp_path: Path) -> None:
    marker, node = tmp_path / "app.db", ("--address", free_address(), "--dir", tmp_path / "node")
    assert run("marker", marker, *node, "--idle-transaction-timeout-ms", 100, "--slow-statement-ms", 1).returncode == 0
    assert "idle_transaction_timeout_ms = 100\nslow_statement_ms = 1\n" in marker.read_text()
    script = f"""
import logging, sqlite3, libdqlitepy, support
lines = []
logger = logging.getLogger("node")
logger.addFilter(lambda record: lines.append(record.getMessage()))
libdqlitepy.log_to(logger)
libdqlitepy.register_vfs()
first, second = (sqlite3.connect({str(marker)!r}, 60, isolation_level=None) for _ in "ab")
first.execute("BEGIN IMMEDIATE")
second.execute("BEGIN IMMEDIATE")
support.wait_until(lambda: "the limit for idle transactions ends" in str(lines), 30, lambda: lines)
support.wait_until(lambda: "slow statement" in str(lines), 30, lambda: lines)
"""
    done = subprocess.run([sys.executable, "-c", script], capture_output=True, text=True, timeout=120, check=False)
    assert done.returncode == 0, done.stderr


def test_under_tls_only_a_member_may_list_and_end(tmp_path: Path) -> None:
    with Cluster(tmp_path, 1, node=Server) as cluster:
        (server,), certs = cluster.nodes, tmp_path / "certs"
        assert run("certs", certs, server.address, "--admin", "admin", "--reader", "reader").returncode == 0
        shutil.copytree(certs / server.address.partition(":")[0], server.dir, dirs_exist_ok=True)
        server.serve(DQLITEPY_TLS_PLAIN="0")
        server.wait_for_log(" serves ")
        assert run("--create", server.dir, "app.db", "CREATE TABLE t(a)").returncode == 0
        with blocker(str(server.dir)):
            holder = sessions(server.dir)[0]["id"]
            for kind in "admin", "reader":
                own = ("--cert", certs / kind / "cluster.crt", "--key", certs / kind / "cluster.key")
                for command in (
                    ("sessions", server.address),
                    ("statements", server.address),
                    ("end", server.address, holder, "--yes"),
                ):
                    refused = run(*command, *own)
                    assert (refused.returncode, refused.stdout) == (1, "")
                    assert "needs a member's certificate" in refused.stderr
            assert sessions(server.dir)[0]["write_lock_ms"] is not None
            assert run("end", server.dir, holder, "--yes").returncode == 0
