"""The reads of a worker that shares a follower's node with the process that runs it."""

import os
import signal
import subprocess
import sys
from contextlib import closing
from pathlib import Path

import pytest
import support
from support import free_address, wait_until
from support.metrics import metric_values
from support.sharing import Interpreter, Raised

READS = 200
READ = "c.execute('SELECT n FROM t WHERE id = 1').fetchone()[0]"
REQUESTS = "sum(it['value'] for it in node.metrics()['dqlitepy_node_served_requests_total']['samples'])"
POOL_SWITCHES = "sum(sql_threads.context_switches().values())"
TESTS = str(Path(support.__file__).parents[1])


@pytest.fixture
def processes(tmp_path):
    """Returns the leader's process, a follower's, and a worker beside the follower."""
    addresses = [free_address() for _ in range(3)]
    with closing(Interpreter()) as origin:
        origin(f"sys.path.append({TESTS!r}); from support import sql_threads")

        def start(address):
            process = origin.fork()
            process(f"node = db.Node({address!r}, {str(tmp_path / address)!r}, cluster={addresses}, shared=True)")
            process.send("node.start(); c = db.connect(node, autocommit=True, read_mode='linearizable')")
            return process

        started = [start(address) for address in addresses]
        for process in started:
            process.receive()
        wait_until(lambda: started[0](f"[it.role for it in db.Client({addresses}).cluster()] == [db.VOTER] * 3"), 30)
        started[0]("c.executescript('CREATE TABLE t (id INTEGER PRIMARY KEY, n); INSERT INTO t VALUES (1, 0)')")
        leader = addresses.index(started[0]("c.leader"))
        worker = start(addresses[leader - 1])
        worker.receive()
        yield started[leader], started[leader - 1], worker


AT_ONCE = """
import asyncio
from libdqlitepy import aio

async def read_at_once():
    async with aio.connect(node, read_mode="linearizable") as connection:
        for _ in range(10_000):
            turns = []
            asyncio.get_running_loop().call_soon(turns.append, 1)
            rows = await connection.execute_fetchall("SELECT n FROM t WHERE id = 1")
            if not turns:
                return rows
"""


def test_a_queued_read_is_answered_at_once_on_a_follower_and_in_a_worker(processes):
    leader, *readers = processes
    for number, reader in enumerate(readers, 1):
        reader(AT_ONCE)
        leader(f"c.execute('UPDATE t SET n = {number}').rowcount")
        assert reader("asyncio.run(read_at_once())") == [[number]]


def test_a_read_takes_at_most_one_request_and_no_thread_of_the_pool(processes):
    _, follower, worker = processes

    def costs():
        requests, switches = follower(REQUESTS), follower(POOL_SWITCHES)
        assert worker(f"[{READ} for _ in range({READS})]") == [0] * READS
        return follower(REQUESTS) - requests, follower(POOL_SWITCHES) - switches

    def is_within(least, most):
        requests, switches = costs()
        return least <= requests < most and switches < READS / 10

    # A busy machine may keep the node from publishing its state in time.
    wait_until(lambda: is_within(0, READS / 10), 20, costs)
    # After this PRAGMA the worker leaves all reads to the node.
    worker("c.execute('PRAGMA automatic_index = ON')")
    wait_until(lambda: is_within(READS, 1.5 * READS), 20, costs)


def test_a_read_sees_each_write_that_another_host_has_acknowledged(processes):
    leader, follower, worker = processes
    for n in range(1, 100):
        for _ in range(3):
            assert worker(READ) == n - 1
        leader(f"c.execute('UPDATE t SET n = {n}')")
    # The shared memory of a suspended node keeps its last state.
    assert worker(READ) == 99
    follower.pause()
    leader("c.execute('UPDATE t SET n = 100')")
    worker.send(READ)
    os.kill(follower.pid, signal.SIGCONT)
    assert worker.receive() == 100


def test_the_metrics_of_the_node_count_the_reads_of_all_workers(tmp_path, address):
    name = "node_worker_reads_total"
    with closing(Interpreter()) as origin:
        runner, *_ = processes = [origin.fork() for _ in range(3)]
        for process in processes:
            process(f"c = db.open('app', dir={str(tmp_path)!r}, address={address!r}, autocommit=True)")
        runner("c.executescript('CREATE TABLE t (id INTEGER PRIMARY KEY, n); INSERT INTO t VALUES (1, 0)')")
        for process in processes:
            process(f"sum({READ} for _ in range({READS}))")
        own = [metric_values(it("db.metrics()"), "worker_reads_total")[0] for it in processes]
        assert all(own)

        def totals():
            return [metric_values(it("c.host.metrics()"), name) for it in processes]

        wait_until(lambda: totals() == [[sum(own)]] * 3, 30, totals)
        assert [metric_values(it("db.metrics()"), name) for it in processes] == [[sum(own)], [], []]


def test_an_error_names_the_process_of_the_node_only_if_that_node_has_not_answered(processes):
    _, follower, worker = processes
    worker("c = db.connect(node, autocommit=True, timeout=2)")
    for other in follower.family[1:]:
        if other not in (follower, worker):
            other.kill()

    def error():
        with pytest.raises(Raised) as failure:
            worker("c.execute('UPDATE t SET n = 1')")
        return str(failure.value)

    message = wait_until(lambda: "1 of 3 voters answered" in (text := error()) and text, 60, error)
    assert "runs this host's node" not in message
    follower.pause()
    wait_until(lambda: f"process {follower.pid} " in error(), 60, error)


ADDRESS = "192.0.2.1:9001"
BEYOND_LOOPBACK = f"""
import socket, subprocess, sys
from contextlib import closing
from pathlib import Path

folder, keys = sys.argv[1], eval(sys.argv[2])
sys.path.append({TESTS!r})
from support.sharing import Interpreter
from support.wire import VERSION

def count(table, wanted):
    return sum(wanted(line.split()) for line in Path("/proc/net", table).read_text().splitlines())

def report():
    by_port = count("tcp", lambda row: row[3] == "01") // 2
    print(by_port > 0, count("unix", lambda row: row[5] == "03" and row[-1] == "@dqlitepy-workers/{ADDRESS}") > 0)

subprocess.run("ip link set lo up && ip address add 192.0.2.1 dev lo", shell=True, check=True)
with closing(Interpreter()) as origin:
    first, second, client = origin.fork(), origin.fork(), origin.fork()
    for worker in first, second:
        worker(f"c = db.open('app.db', dir={{folder!r}}, address='{ADDRESS}', autocommit=True, **{{keys}})")
        worker("c.execute('CREATE TABLE IF NOT EXISTS t (a)'); c.execute('INSERT INTO t VALUES (zeroblob(1000000))')")
    assert second("sum(len(a) for a, in c.execute('SELECT a FROM t'))") == 2000000
    report()
    second.kill()
    client(f"c = db.open('app.db', cluster='{ADDRESS}', **{{keys}})")
    assert client("c.execute('SELECT count(*) FROM t').fetchone()") == [2]
    report()
    with socket.socket(socket.AF_UNIX) as plain:
        plain.settimeout(20)
        plain.connect("\\0dqlitepy-workers/{ADDRESS}")
        plain.sendall(VERSION + bytes([1]) + bytes(15))  # asks for the leader
        print(b"{ADDRESS}" in plain.recv(1000))
"""


@pytest.mark.needs("unshare --map-root-user --net")
@pytest.mark.parametrize("has_tls", [False, True])
def test_only_workers_take_the_unix_socket_of_a_real_address_and_tls_still_applies(tmp_path, certificate, has_tls):
    keys = {"tls_cert": str(certificate.certificate), "tls_key": str(certificate.key)} if has_tls else {"require_tls": "no"}
    command = ["unshare", "--map-root-user", "--net", sys.executable, "-c", BEYOND_LOOPBACK, tmp_path / "node", repr(keys)]
    done = subprocess.run(command, capture_output=True, text=True, timeout=120, check=False)
    assert done.returncode == 0, done.stderr
    assert done.stdout.splitlines() == ["False True", "True False", str(not has_tls)]
