"""When the lease of a dead holder becomes free, and when the waits for a lease end."""

import json
import os
import shutil
import signal
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager
from ctypes import c_uint64

import libdqlitepy as db
import pytest
from libdqlitepy._library import Handle, check, lib, text_from
from support import NODE_TIMEOUT, before_timer, free_address, python, wait_until
from support.harness import Cluster
from support.program import Server, servers
from support.releases import EARLIER_PROGRAM, needs_earlier

LONG = 600

JOB = """
import sqlite3, sys
import libdqlitepy as db
way, address, directory = sys.argv[1:]
if way == "node":
    node = db.Node(address, directory)
    node.start()
elif way == "extension":
    db.register_vfs()
    sqlite3.connect(f"file:app.db?address={address}&dir={directory}", uri=True).execute("PRAGMA user_version")
connection = db.connect(node) if way == "node" else db.connect(addresses=address)
lease = connection.hold_lease("job", seconds=600, timeout=0).__enter__()
print(lease.number > 0, flush=True)
for line in sys.stdin:
    print(eval(line), flush=True)
"""


class Candidate:
    """A lease of the C ABI, which fences no connection."""

    def __init__(self, connection, name="job", seconds=LONG):
        self.handle = Handle()
        check(lib.dqlitepy_lease_open(connection._open(), name.encode(), b"test", int(seconds * 1000), self.handle))

    def acquire(self, wait=0):
        number = c_uint64()
        check(lib.dqlitepy_lease_acquire(self.handle, int(wait * 1000), number))
        return number.value

    def release(self):
        check(lib.dqlitepy_lease_release(self.handle))

    def expires_in(self):
        return json.loads(text_from(lib.dqlitepy_lease_status, self.handle.value))["expires_in_ms"] / 1000

    def close(self):
        lib.dqlitepy_lease_close(self.handle)


@pytest.fixture
def candidate():
    with ExitStack() as stack:
        yield lambda *arguments: stack.enter_context(closing(Candidate(*arguments)))


@contextmanager
def job(*arguments):
    """Yields a process that has tried once and got the lease, and kills it."""
    with python(JOB, *arguments) as process:
        try:
            answer = process.stdout.readline()
            assert answer == "True\n", answer or process.stderr.read()
            yield process
        finally:
            process.kill()


def check_wait_began(lease, earliest):
    """Checks that the wait has begun between `earliest` and this call. The leader rounds to milliseconds."""
    latest = time.monotonic()
    wait_until(lambda: time.monotonic() > latest + 0.05)
    left = lease.expires_in()
    assert LONG - (time.monotonic() - earliest) - 0.001 <= left <= LONG - 0.049


@pytest.mark.parametrize("way", ["node", "extension"])
def test_a_job_with_its_own_node_follows_a_killed_run_at_once(tmp_path, way):
    address = free_address()
    for _ in range(2):
        with job(way, address, tmp_path / "node"):
            pass


def test_a_holder_that_outlives_its_node_keeps_its_lease(tmp_path, candidate):
    address = free_address()
    with job("node", address, tmp_path / "node") as holder:
        print("node.close(), lease.remaining > 0", file=holder.stdin, flush=True)
        assert holder.stdout.readline() == "(None, True)\n"
        holder.send_signal(signal.SIGSTOP)
        with db.Node(address, shutil.copytree(tmp_path / "node", tmp_path / "copy")) as node:
            assert not candidate(db.connect(node)).acquire()
        with db.Node(address, tmp_path / "node") as node:
            successor = candidate(db.connect(node))
            assert not successor.acquire()
            holder.kill()
            holder.wait()
            assert (successor.expires_in(), successor.acquire()) == (0, 2)


def test_a_silent_leader_brings_no_advice_about_slow_statements(tmp_path, candidate):
    address = free_address()
    with job("node", address, tmp_path) as leader, closing(db.connect(addresses=address)) as connection:
        lease = candidate(connection, "short", 0.5)
        assert lease.acquire(NODE_TIMEOUT)
        leader.send_signal(signal.SIGSTOP)
        os.waitpid(leader.pid, os.WUNTRACED)
        with pytest.raises(db.Error, match="before the deadline") as raised:
            lease.release()
        assert "`timeout`" not in str(raised.value)


def test_a_restart_frees_only_the_named_leases_of_the_nodes_process(tmp_path, candidate):
    address = free_address()
    with db.Node(address, tmp_path) as node, job("client", address, ""):
        db.connect(node, "dqlitepy-instance").executescript("INSERT INTO leases (id) VALUES (1)")
        for name in ("own", "dqlitepy-run"):
            with closing(Candidate(db.connect(node), name)) as holder:
                assert holder.acquire()
            assert not candidate(db.connect(node), name).acquire()
    stopped = time.monotonic()
    with db.Node(address, tmp_path) as node:
        for name in ("job", "dqlitepy-run"):
            rival = candidate(db.connect(node), name)
            check_wait_began(rival, stopped)
            assert not rival.acquire()
        assert candidate(db.connect(node), "own").acquire()


def test_a_new_leader_counts_from_its_election_without_being_asked(steady, candidate):
    connection = steady.connect()
    for name, seconds in (("job", LONG), ("short", 0.1), ("clock", 0.1)):
        with closing(Candidate(connection, name, seconds)) as holder:
            assert holder.acquire(60)
    leader, killed = steady.settle(), time.monotonic()
    leader.kill()
    steady.settle(without=[leader], roles=False)
    check_wait_began(candidate(connection), killed)
    assert candidate(connection, "clock").acquire(60)
    assert candidate(connection, "short").acquire()


def test_the_leader_counts_a_grant_from_its_claim(tmp_path, candidate):
    """A trigger hides the row from the renewal that follows the claim, as if the holder had died between them."""
    with db.Node(free_address(), tmp_path) as node:
        table = db.connect(node, "dqlitepy-instance", autocommit=True)
        assert candidate(table, "first").acquire()
        table.execute(
            "CREATE TRIGGER hide AFTER INSERT ON leases WHEN new.id BEGIN UPDATE leases SET id = 3 WHERE id = new.id; END"
        )
        started = time.monotonic()
        wait_until(lambda: time.monotonic() > started + 0.05)
        claimed = time.monotonic()
        assert not candidate(table).acquire()
        table.execute("DROP TRIGGER hide")
        table.execute("INSERT INTO leases (id, token, length_ms) VALUES (4, 'of 0.5', 600000)")
        lefts = table.execute("SELECT dqlitepy_lease_remaining(token, length_ms) FROM leases WHERE id IN (3, 4)").fetchall()
        assert [ms / 1000 >= LONG - (time.monotonic() - claimed) for (ms,) in lefts] == [True, True]


@pytest.mark.parametrize("fault", [signal.SIGKILL, signal.SIGSTOP], ids=["killed", "frozen"])
def test_waits_end_without_a_leader(tmp_path, candidate, fault):
    with servers(tmp_path, 1) as cluster, ThreadPoolExecutor(4) as pool:
        holder, short, once, closed = (candidate(db.connect(addresses=cluster.addresses), "job", 1) for _ in range(4))
        assert holder.acquire(60)
        cluster[1].kill() if fault == signal.SIGKILL else cluster[1].worker.pause()
        with before_timer(NODE_TIMEOUT):
            calls = [
                pool.submit(*call) for call in ([short.acquire, 1], [once.acquire], [closed.acquire, LONG], [holder.release])
            ]
            assert isinstance(calls[0].exception(), db.NoLeaderError)
            closed.close()
            assert all(isinstance(call.exception(), db.Error) for call in calls)
        cluster[1].kill()


def test_the_next_attempt_takes_a_claim_that_was_committed_too_late(steady, candidate):
    leader = steady.settle()
    lease = candidate(db.connect(addresses=leader.address))
    assert lease.acquire(60) == 1
    lease.release()
    followers = [node.worker for node in steady.nodes if node is not leader]
    for follower in followers:
        follower.pause()
    with before_timer(NODE_TIMEOUT), pytest.raises(db.OperationalError):
        lease.acquire(0.001)
    for follower in followers:
        follower.resume()
    steady.connect().executescript("CREATE TABLE follows_the_claim(a)")
    assert lease.acquire(60) == 2


@needs_earlier
def test_an_earlier_leader_grants_expires_and_releases(tmp_path, candidate):
    with Cluster(tmp_path, 1, node=Server) as cluster:
        cluster[1].serve(program=EARLIER_PROGRAM)
        first, second, third = (candidate(db.connect(addresses=cluster.addresses), "job", length) for length in (0.1, LONG, LONG))
        assert first.acquire(60) == 1
        first.close()
        assert (second.acquire(60), third.acquire()) == (2, 0)
        second.release()
        assert third.acquire() == 3
