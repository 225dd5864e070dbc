"""`dqlitepy changes` delivers every step at least once, whatever fails.

For another run of `-k stays_equal`, set CHANGES_SEED=7 CHANGES_KILLS=100.
"""

from __future__ import annotations

import json
import os
import random
import signal
import subprocess
import threading
import time
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path
from queue import SimpleQueue

import pytest
from changed_rows import SCHEMA, Copy, cluster_rows, events, random_writes
from stores import fails, ok, sql
from support import PROGRAM, wait_until
from support.ancestors import cluster_id
from support.harness import Cluster
from support.program import all_vote, run, servers, status
from support.projects import project
from support.seeds import chosen_seed
from support.sharing import Interpreter

pytestmark = pytest.mark.usefixtures("isolated")


@contextmanager
def following(cluster: Cluster, *options: str) -> Iterator[None]:
    """Appends to the file `out`, and ends with SIGKILL."""
    command = [str(PROGRAM), "changes", cluster.list, "app.db", "--state", "state", "--interval-ms", "10", *options]
    with open("out", "ab") as out, subprocess.Popen(command, stdout=out) as process:
        try:
            yield
            assert process.poll() is None
        finally:
            process.kill()


@contextmanager
def unreliable_webhook(accepted: SimpleQueue[str]) -> Iterator[str]:
    """Refuses some requests, and accepts others without an answer."""
    dice = random.Random(chosen_seed(1))

    class Handler(BaseHTTPRequestHandler):
        def do_POST(self) -> None:
            size, fate = int(self.headers["Content-Length"]), dice.randrange(6)
            body = self.rfile.read(size)
            is_accepted = fate > 0 and len(body) == size and self.headers["Authorization"] == "Bearer token"
            if is_accepted:
                accepted.put(body.decode())
            if fate != 1:
                self.send_response(204 if is_accepted else 503)
                self.end_headers()

    with HTTPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever).start()
        try:
            yield f"http://127.0.0.1:{server.server_port}/hook"
        finally:
            server.shutdown()


def test_a_copy_stays_equal_through_leader_changes_a_restore_and_kills(tmp_path: Path) -> None:
    dice, copy, accepted = random.Random(os.environ.get("CHANGES_SEED", str(chosen_seed(1)))), Copy(), SimpleQueue[str]()
    Path("headers").write_text("Authorization: Bearer token\n")

    def write() -> None:
        sql(cluster, f"BEGIN; {SCHEMA} {random_writes(dice, 20)} COMMIT")

    def catch_up() -> None:
        def is_equal() -> bool:
            while not accepted.empty():
                copy.take_step(events(accepted.get()))
            return copy.rows() == expected

        expected = cluster_rows(cluster)
        wait_until(is_equal, 60, "an equal copy")

    def kill_leader() -> None:
        leader = next(node for node in cluster.nodes if node.address == status(cluster)["leader"])
        leader.stop(signal.SIGKILL)
        leader.serve()
        wait_until(lambda: all_vote(cluster) and status(cluster)["leader"], 60, "a new leader")

    with servers(tmp_path, 3) as cluster, unreliable_webhook(accepted) as url:
        options = ("--initial", "--webhook", url, "--webhook-headers", "headers")
        write()
        sql(cluster, ".backup early.db")
        for fault in (
            lambda: ok("transfer", cluster.list, "--yes"),
            lambda: sql(cluster, "ALTER TABLE a ADD x DEFAULT 5; ALTER TABLE d RENAME TO e; VACUUM"),
            kill_leader,
            lambda: sql(cluster, ".restore --replace early.db"),
            lambda: ok("delete", cluster.list, "app.db", "--yes"),
        ):
            for _ in range(int(os.environ.get("CHANGES_KILLS", "3"))):
                with following(cluster, *options):
                    write()
                    # This chooses the moment of the kill.
                    time.sleep(dice.random() / 10)
            with following(cluster, *options):
                write()
                catch_up()
                fault()
                write()
                catch_up()


def test_a_step_is_repeated_until_it_is_acknowledged(node: Cluster) -> None:
    once = ("changes", node.list, "app.db", "--state", "state", "--once", "--table", "t")
    assert "no database app.db" in fails(*once)
    sql(node, "CREATE TABLE t(k PRIMARY KEY); CREATE TABLE other(a); INSERT INTO t VALUES (1)")
    assert "no table u" in fails(*once, "--table", "u")
    begin, commit = events(ok(*once))
    assert (begin["op"], commit["op"]) == ("begin", "commit")
    second, third = begin["step"] + 1, begin["step"] + 2
    sql(node, "INSERT INTO other VALUES (1); INSERT INTO t VALUES (9); DELETE FROM t WHERE k = 9")
    assert ok(*once) == ""
    sql(node, "INSERT INTO t VALUES (2)")
    old_copy = Path("state/dqlitepy-copy").read_bytes()
    assert run(*once, "--exec", "cat > first; kill -9 $PPID").returncode == -signal.SIGKILL
    # As after a crash before the step was applied.
    Path("state/dqlitepy-copy").write_bytes(old_copy)
    sql(node, "INSERT INTO t VALUES (3)")
    assert "the command ended" in fails(*once, "--exec", "false")
    output = ok(*once, "--exec", "cat")
    assert output.startswith(Path("first").read_text())
    assert [event.get("step") or event["key"] for event in events(output)] == [second, {"k": 2}, second, third, {"k": 3}, third]
    assert "belongs to the database app.db" in fails(*once[:2], "other.db", *once[3:])
    assert "follows other tables" in fails(*once[:-2])
    assert ok(*once, "--table", "T") == ""
    assert "https://" in fails(*once, "--webhook", "nothing")
    os.truncate("state/dqlitepy-copy", 8192)
    assert "damaged" in fails(*once)


def next_step(node: Cluster, folder: str) -> int:
    sql(node, "CREATE TABLE IF NOT EXISTS t(a); INSERT INTO t VALUES (1)")
    return events(ok("changes", node.list, "app.db", "--state", folder, "--once"))[0]["step"]


def test_a_new_folder_continues_above_the_old_numbers(node: Cluster) -> None:
    numbers = [next_step(node, folder) for folder in ("old", "old", "new", "new")]
    assert numbers == sorted(set(numbers)) and numbers[-1] < 2**53


@pytest.mark.parametrize("last", [7, 4_000_000_000_000], ids=["a folder that began at 1", "a clock that was set back"])
def test_a_folder_counts_on_whatever_the_clock_says(node: Cluster, last: int) -> None:
    next_step(node, "state")
    with open("state/dqlitepy-copy", "r+b") as copy:
        header = json.loads(copy.read(4096)) | {"step": last}
        os.pwrite(copy.fileno(), json.dumps(header).encode().ljust(4096), 0)
    assert next_step(node, "state") == last + 1


def test_another_cluster_is_an_event_if_it_is_named(node: Cluster, tmp_path: Path) -> None:
    sql(node, "CREATE TABLE t(k PRIMARY KEY); INSERT INTO t VALUES (1), (2)")
    Path("out").write_text('{"half a line')
    with following(node):
        wait_until(lambda: "commit" in Path("out").read_text(), 30, "the first step")
        assert "uses this folder" in fails("changes", node.list, "app.db", "--state", "state")
    assert len(events(Path("out").read_text().partition("\n")[2])) == 2
    with servers(tmp_path / "second", 1) as second:
        once, named = ("app.db", "--state", "state", "--once"), f"{second.list},cluster_id={cluster_id(second[1].dir)}"
        assert "no database" in fails("changes", named, *once)
        sql(second, "CREATE TABLE t(k PRIMARY KEY); INSERT INTO t VALUES (1)")
        assert f"run this command once with {named} as its cluster" in fails("changes", second.list, *once)
        assert [event["op"] for event in events(ok("changes", named, *once))] == ["begin", "cluster", "delete", "commit"]
        assert ok("changes", second.list, *once) == ""


@pytest.mark.long
def test_a_running_feed_follows_a_restore_but_no_other_project(tmp_path: Path, address: str) -> None:
    command = [str(PROGRAM), "changes", address, "app.db", "--initial", "--interval-ms", "10"]
    with open("out", "wb") as out, open("log", "wb") as log, ExitStack() as stack:
        with project(tmp_path / "shop", address):
            stack.callback(stack.enter_context(subprocess.Popen(command, stdout=out, stderr=log)).kill)
            wait_until(lambda: "commit" in Path("out").read_text(), 30, "the first step")
            ok("backup", address, "./store")
        with project(tmp_path / "blog", address):
            wait_until(lambda: "neither recovered nor restored" in Path("log").read_text(), 30, "the refusal")
        with closing(Interpreter()) as empty:
            empty(f"c = db.open('app.db', dir='new', address={address!r})")
            ok("restore", address, "./store", "--yes")
            wait_until(lambda: Path("out").read_text().count("commit") == 2, 30, "the restored cluster")
    assert [event["op"] for event in events(Path("out").read_text())][-3:] == ["begin", "cluster", "commit"]
    assert "blog" not in Path("out").read_text()
