"""Administration of a node whose connections are all taken by idle pools."""

import subprocess
from contextlib import ExitStack, closing

import libdqlitepy
import pytest
from support import PROGRAM, wait_until, wire
from support.harness import Cluster
from support.program import Server, all_vote, run
from support.sharing import Interpreter

DATABASES = 16


def fill(stack, connect):
    """Opens connections until one is refused, and returns their number."""
    for count in range(300):
        try:
            stack.enter_context(closing(connect())).execute("SELECT 1").fetchall()
        except libdqlitepy.Error as error:
            assert "connection limit" in str(error) and "ulimit -n" in str(error), error
            return count
    raise AssertionError("no connection was refused")


@pytest.fixture
def cluster(tmp_path):
    """Three members, each with a limit of 64 connections."""
    with Cluster(tmp_path, 3, node=Server) as cluster:
        for it in cluster.nodes:
            serve = [PROGRAM, "serve", it.dir, "--address", it.address, "--cluster", cluster.list]
            it.spawn_command("sh", "-c", 'ulimit -n 256 && exec "$@"', "sh", *serve)
        for it in cluster.nodes:
            it.wait_for_log(" serves ")
        wait_until(lambda: all_vote(cluster), 30)
        yield cluster


def test_full_pools_leave_room_for_administration(cluster, tmp_path):
    leader = cluster.leader()
    for number in range(DATABASES):
        with cluster.connect(f"{number}.db") as connection:
            connection.execute("CREATE TABLE t (a)")
    with ExitStack() as pools:
        assert fill(pools, lambda: libdqlitepy.connect(addresses=[leader.address], database="0.db", timeout=2)) >= 56
        leader.wait_for_log("connection limit of 64")
        for command in (
            ["status", "--check", cluster.list],
            ["sessions", cluster.list],
            ["backup", cluster.list, tmp_path / "store"],
        ):
            done = run(*command)
            assert done.returncode == 0, done.stderr
        assert all(f"{number}.db" in done.stdout for number in range(DATABASES))
        (renamed := tmp_path / "dqlitepy-0.8").symlink_to(PROGRAM)
        subprocess.run([renamed, "backup", "--timeout=10", cluster.list, tmp_path / "second"], check=True, timeout=120)


def test_the_programs_own_sessions_leave_room_too(cluster):
    leader = cluster.leader()
    with ExitStack() as pools, pytest.raises(wire.Failure, match="connection limit of 64"):
        try:
            for _ in range(80):
                body = wire.text("a.db") + wire.word(0) + wire.text("process 1 dqlitepy")
                pools.enter_context(wire.Wire(leader.address)).call(wire.OPEN, body, wire.DB)
        finally:
            assert run("sessions", cluster.list).returncode == 0


def test_the_leader_answers_the_reads_of_a_full_follower(cluster):
    follower = cluster.followers()[0]
    with ExitStack() as stack:
        for _ in range(64):
            stack.enter_context(wire.Wire(follower.address)).request(wire.LEADER, wire.word(0))
        worker = stack.enter_context(closing(Interpreter()))
        worker(f"c = db.open('a.db', cluster={cluster.list!r}, local_node={follower.address!r}, autocommit=True)")
        worker("c.execute('CREATE TABLE t AS SELECT 7')")
        assert worker("c.execute('SELECT * FROM t').fetchall()") == [[7]]
