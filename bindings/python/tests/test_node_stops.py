"""What the orderly end of a node waits for, and which waits it ends."""

import socketserver
import struct
import time
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import ExitStack, closing

import pytest
from support import NODE_TIMEOUT, before_timer, free_address, run_python, wait_until
from support.harness import SLOW_TIMERS
from support.sharing import Interpreter

import libdqlitepy as db
from libdqlitepy._library import lib

# Seconds for which a stop must not end. It waits 2 s for a transaction, and needs milliseconds without one.
A_WHILE = 0.4


def open_transaction(node):
    connection = db.connect(node, autocommit=True, replay=False)
    connection.executescript("CREATE TABLE t (a); BEGIN; INSERT INTO t VALUES (1)")
    return connection


def commit_during(stop, connection):
    with ThreadPoolExecutor(1) as pool:
        stopping = pool.submit(stop)
        assert wait([stopping], A_WHILE).not_done
        connection.execute("COMMIT")
        stopping.result()


def rows(node):
    return [a for (a,) in db.connect(node).execute("SELECT a FROM t ORDER BY a")]


@pytest.mark.parametrize("end", [db.Node.stop, db.Node.close])
def test_the_only_member_lets_a_transaction_end(address, tmp_path, end):
    with db.Node(address, tmp_path) as node:
        commit_during(lambda: end(node), open_transaction(node))
    with db.Node(address, tmp_path) as node:
        assert rows(node) == [1]


def test_a_forgotten_transaction_does_not_prevent_a_stop(address, tmp_path):
    with db.Node(address, tmp_path) as node, closing(open_transaction(node)):
        node.stop()
        node.start()
        assert rows(node) == []


@pytest.mark.parametrize(
    ("start", "end"),
    [
        ("node = db.Node(*place)", "node.close(); os._exit(0)"),
        ("node = db.Node(*place)", "sys.exit()"),
        ("import support, dqlitepy; node = dqlitepy.Node(*place)", "sys.exit()"),
    ],
    ids=["close", "exit", "dqlitepy"],
)
def test_a_worker_that_ends_lets_the_transaction_of_another_one_end(address, tmp_path, start, end):
    with closing(Interpreter()) as worker:
        worker(f"os.environ['DQLITEPY_SHARED'] = 'yes'; place = {address, str(tmp_path)}; {start}; node.start()")
        with db.Node(address, tmp_path, shared=True) as node:
            connection = open_transaction(node)
            worker.send(end)
            commit_during(worker.process.wait, connection)
            assert (worker.process.returncode, rows(node)) == (0, [1])


LAST_WRITES = """
import atexit, sys
atexit.register(lambda: connection.execute("INSERT INTO t VALUES (2)"))
import libdqlitepy as db
node = db.Node(*sys.argv[1:], shared=True)
node.start()
connection = db.connect(node, autocommit=True)
connection.executescript("CREATE TABLE t (a); CREATE TEMP TABLE ends_with_the_node (a)")
"""


def test_exit_handlers_find_the_shared_node_as_it_was(address, tmp_path):
    assert run_python(LAST_WRITES, address, tmp_path) == (0, "", "")
    with db.Node(address, tmp_path) as node:
        assert rows(node) == [2]


def test_a_handover_without_a_majority_does_not_use_up_its_timeout(tmp_path):
    addresses = [free_address() for _ in range(3)]
    with ExitStack() as stack:
        *early, late = (
            stack.enter_context(db.Node(it, tmp_path / str(number), cluster=addresses, **SLOW_TIMERS))
            for number, it in enumerate(addresses)
        )
        client = stack.enter_context(db.Client(addresses))
        wait_until(lambda: [member.role for member in client.cluster()] == [db.VOTER] * 3, 30)
        # The leader goes last, or the two others could elect the remaining node.
        for node in reversed(early):
            lib.dqlitepy_node_destroy(node.handle)  # without a handover
        with before_timer(NODE_TIMEOUT):
            with pytest.raises(db.NoLeaderError):
                late.handover()
            late.close()


@pytest.mark.long
@pytest.mark.parametrize("size", [5, 7])
def test_members_that_close_together_do_not_wait_for_a_successor_that_has_gone(tmp_path, size):
    addresses = [free_address() for _ in range(size)]
    nodes = [db.Node(it, tmp_path / str(number), cluster=addresses, timeout_ms=120_000) for number, it in enumerate(addresses)]
    with ExitStack() as stack, ThreadPoolExecutor(size) as pool:
        for node in nodes:
            stack.enter_context(node)
        with before_timer(NODE_TIMEOUT):
            list(pool.map(db.Node.close, nodes))


class LeavingSuccessor(socketserver.StreamRequestHandler):
    """Answers probes until its server's `end`, and never catches up."""

    timeout = 5
    LEADER, NODE, DESCRIBE, METADATA = 0, 1, 18, 10

    def handle(self):
        self.rfile.read(8)  # the protocol's version
        # A probe first asks for the leader, to learn the node's cluster.
        for request, response in (self.LEADER, self.NODE), (self.DESCRIBE, self.METADATA):
            if self.rfile.read(16)[4:5] != bytes([request]) or time.monotonic() >= self.server.end:
                return
            self.wfile.write(struct.pack("<IIQQ", 2, response, 0, 0))


@pytest.mark.long
def test_a_handover_waits_only_once_for_a_promotion_that_is_stuck(tmp_path):
    *addresses, third = (free_address() for _ in range(3))
    with ExitStack() as stack:
        nodes = [stack.enter_context(db.Node(it, tmp_path / it, cluster=addresses, **SLOW_TIMERS)) for it in addresses]
        client = stack.enter_context(db.Client(addresses))
        wait_until(lambda: [member.role for member in client.cluster()] == [db.VOTER] * 2, 30)
        client.add(3, third)
        host, port = third.split(":")
        server = stack.enter_context(socketserver.ThreadingTCPServer((host, int(port)), LeavingSuccessor))
        server.end = time.monotonic() + 3
        stack.enter_context(ThreadPoolExecutor(1)).submit(server.serve_forever)
        stack.callback(server.shutdown)
        # The promotion is given up after 4 s, and a demotion alone may take 5 s.
        with before_timer(4 + 5), pytest.raises(db.Error, match="a spare"):
            nodes[1].handover()
        for node in nodes:
            node.stop()


@pytest.mark.parametrize("shared", [False, True])
def test_a_wait_for_a_lease_ends_with_the_node(address, tmp_path, shared):
    with ThreadPoolExecutor(1) as pool, db.Node(address, tmp_path, shared=shared) as node:
        holder, candidate = (db.connect(node).hold_lease("job", seconds=600, timeout=NODE_TIMEOUT) for _ in range(2))
        holder.__enter__()
        waiting = pool.submit(candidate.__enter__)
        assert wait([waiting], A_WHILE).not_done
        node.close()
        with pytest.raises(db.OperationalError, match="destroyed"):
            waiting.result()
