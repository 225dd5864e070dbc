"""Processes that share a marker's node, while they have different users, exit or are suspended."""

import os
import signal
import subprocess
import sys
import tempfile
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path

import libdqlitepy
import pytest
import support
from support.tools import need

from .hosts import Host, marker

TABLE = "CREATE TABLE t(a)"
SERVICE = 54321
PROGRAM = """
import os, sqlite3, sys, libdqlitepy
libdqlitepy.register_vfs()
if (user := int(sys.argv[1])) != os.geteuid():
    os.setgid(user), os.setuid(user)
db = sqlite3.connect(sys.argv[2], isolation_level=None, timeout=60)
try:
    print(db.execute(sys.argv[3]).fetchall(), flush=True)
except sqlite3.Error as error:
    print(error, db.execute("PRAGMA dqlitepy_error").fetchall(), flush=True)
"""


def run(path, sql, user=None):
    """Runs one statement in a process of its own. Returns the rows or the error as text."""
    command = [sys.executable, "-c", PROGRAM, str(os.geteuid() if user is None else user), str(path), sql]
    return subprocess.run(command, capture_output=True, text=True, timeout=120, check=True).stdout.strip()


@pytest.fixture
def folder():
    """A folder of root that other users can reach."""
    need("root")
    with tempfile.TemporaryDirectory() as name:
        Path(name).chmod(0o755)
        yield Path(name)


@pytest.mark.parametrize("first", [SERVICE, 0])
def test_a_write_by_root_leaves_the_directory_to_its_user(folder, first):
    os.chown(folder, SERVICE, SERVICE)
    path = marker(folder / "app.db", address=support.free_address(), dir="state")
    assert run(path, TABLE, first) == run(path, "INSERT INTO t VALUES (1)", 0) == "[]"
    assert {file.stat().st_uid for file in (folder / "state").rglob("*")} == {SERVICE}
    assert run(path, "INSERT INTO t VALUES (2) RETURNING (SELECT min(a) FROM t)", SERVICE) == "[(1,)]"


def test_workers_of_another_user_are_clients_of_the_masters_node(folder):
    path = marker(folder / "app.db", address=support.free_address(), dir="data")
    with Host(path) as master:
        master.sql(TABLE)
        master.send(f"""
if (child := os.fork()) == 0:
    try:
        os.setuid({SERVICE})
        connect(path).execute("INSERT INTO t VALUES (1)")
    finally:
        os._exit(0)
os.waitpid(child, 0)
""")
        master.receive()
        assert master.sql("SELECT a FROM t") == [(1,)]
    assert "a process of the directory's owner has to run the node" in run(path, "SELECT a FROM t", SERVICE)


@pytest.mark.parametrize("begin", ["BEGIN IMMEDIATE", "BEGIN"])
def test_a_writer_keeps_its_turn_when_the_node_moves(tmp_path, begin):
    path = marker(tmp_path / "app.db", address=support.free_address(), dir="data")
    with Host(path) as first:
        first.sql(TABLE)
        with Host(path) as writer, Host(path) as other:
            writer.send(f"db.executescript('{begin}; SELECT * FROM t; INSERT INTO t VALUES (1)')")
            writer.receive()
            first.kill()
            other.sql("PRAGMA busy_timeout = 50")
            with pytest.raises(AssertionError, match="database is locked"):
                other.sql("INSERT INTO t VALUES (2)")
            writer.sql("COMMIT")
            other.sql("INSERT INTO t VALUES (3)")
            assert other.sql("SELECT a FROM t") == [(1,), (3,)]


@pytest.mark.long
def test_short_processes_get_no_error(tmp_path):
    count = 200
    path = marker(tmp_path / "app.db", address=support.free_address(), dir="data")
    run(path, TABLE)
    with ThreadPoolExecutor(4) as pool:
        answers = pool.map(lambda number: run(path, f"INSERT INTO t VALUES ({number})"), range(count))
    assert set(answers) == {"[]"}
    assert run(path, "SELECT count(*), count(DISTINCT a) FROM t") == str([(count, count)])


def test_the_error_names_a_suspended_process_that_runs_the_node(tmp_path):
    settings = {"address": support.free_address(), "dir": "data"}
    with Host(marker(tmp_path / "app.db", **settings)) as holder:
        holder.sql(TABLE)
        holder.process.send_signal(signal.SIGSTOP)
        os.waitpid(holder.process.pid, os.WUNTRACED)
        cause = run(marker(tmp_path / "app.db", timeout_ms=500, **settings), "SELECT * FROM t")
        assert f"process {holder.process.pid} " in cause and "is suspended" in cause and "dqlitepy run" in cause


def test_the_error_does_not_name_a_process_whose_node_answers(tmp_path):
    addresses = [support.free_address() for _ in range(2)]
    settings = [{"address": it, "dir": f"data{at}", "cluster": ",".join(addresses)} for at, it in enumerate(addresses)]
    paths = [marker(tmp_path / f"{at}.db", database="app.db", alias="yes", **it) for at, it in enumerate(settings)]
    with Host(paths[0]) as holder, Host(paths[1]) as other, ThreadPoolExecutor() as pool:
        list(pool.map(lambda host: host.sql("CREATE TABLE IF NOT EXISTS t(a)"), (holder, other)))
        with closing(libdqlitepy.Client(addresses)) as client:
            support.wait_until(lambda: [it.role for it in client.cluster()] == [libdqlitepy.VOTER] * 2, 60)
        other.process.kill()
        path = marker(paths[0], database="app.db", alias="yes", timeout_ms=1000, **settings[0])
        cause = support.wait_until(lambda: "1 of 2 voters answered" in (text := run(path, "DELETE FROM t")) and text, 60)
        assert "runs this host's node" not in cause
