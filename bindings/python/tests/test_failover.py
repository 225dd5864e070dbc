"""Three processes, of which the leading one is killed."""

import json
import signal
import subprocess
import sys
import time
import urllib.error
import urllib.request

import pytest
from sqlalchemy import create_engine, event, text
from support import ROOT, free_address

import libdqlitepy as db

NODE = """
import sys
import libdqlitepy
address, directory, cluster = sys.argv[1:]
libdqlitepy.Node(address, directory, cluster=cluster.split(",")).start()
print("runs", flush=True)
sys.stdin.read()
"""


def wait_until(ready, seconds=60):
    deadline = time.monotonic() + seconds
    while not (answer := ready()):
        assert time.monotonic() < deadline, f"not so after {seconds} s"
        time.sleep(0.05)
    return answer


@pytest.fixture
def cluster(tmp_path):
    """Starts a process for each of three nodes: {address: process}. The command gets address, directory and all addresses."""
    started = {}

    def cluster(command):
        addresses = [free_address() for _ in range(3)]
        for number, address in enumerate(addresses):
            started[address] = subprocess.Popen(
                [sys.executable, *command(number), address, str(tmp_path / str(number)), ",".join(addresses)],
                stdin=subprocess.PIPE,
            )
        wait_until(lambda: len(members(addresses)) == 3)
        return started

    def members(addresses):
        try:
            return [member for member in db.Client(addresses, timeout_ms=1000).cluster() if member.role == db.VOTER]
        except db.Error:
            return []

    yield cluster
    for process in started.values():
        process.kill()
        process.communicate()


def kill_leader(processes):
    leader = db.Client(processes).leader()
    processes[leader].send_signal(signal.SIGKILL)
    processes[leader].wait()
    return leader


def test_a_connection_goes_on_and_loses_nothing_that_was_acknowledged(cluster):
    processes = cluster(lambda _: ["-c", NODE])
    connection = db.connect(addresses=processes, database="a.db")
    connection.execute("CREATE TABLE t (id INTEGER PRIMARY KEY)")
    connection.commit()
    acknowledged, unknown, number = set(), set(), 0

    def write():
        nonlocal number
        number += 1
        try:
            connection.execute("INSERT INTO t VALUES (?)", [number])
            connection.commit()
            acknowledged.add(number)
        except db.OutcomeUnknownError:
            unknown.add(number)
            connection.rollback()
        except db.OperationalError:
            connection.rollback()

    for _ in range(20):
        write()
    connection.execute("INSERT INTO t VALUES (-1)")
    leader = kill_leader(processes)
    with pytest.raises(db.TransactionLostError):
        connection.execute("INSERT INTO t VALUES (-2)")
    connection.rollback()
    for _ in range(20):
        write()
    found = {row[0] for row in connection.execute("SELECT id FROM t")}
    assert acknowledged <= found <= acknowledged | unknown
    assert len(acknowledged) >= 38
    assert connection.leader != leader


@pytest.mark.skipif(sys.version_info < (3, 11), reason="FastAPI asks for Python 3.11")
def test_the_web_service_survives_the_loss_of_the_leader(cluster):
    servers = [free_address() for _ in range(3)]
    processes = cluster(lambda number: [str(ROOT / "examples/python/web.py"), servers[number]])
    alive = dict(zip(processes, servers, strict=True))

    def request(path, method="GET"):
        """The answer of any server that gives one."""
        for server in alive.values():
            try:
                asked = urllib.request.Request(f"http://{server}{path}", method=method)
                with urllib.request.urlopen(asked, timeout=30) as answer:
                    return json.load(answer), answer.status
            except (urllib.error.URLError, ConnectionError):
                continue
        return None

    wait_until(lambda: request("/notes"))
    for number in range(30):
        if number == 10:
            del alive[kill_leader(processes)]
        assert request(f"/notes/{number}?text=note+{number}", "PUT"), number
    assert request("/notes") == ({str(number): f"note {number}" for number in range(30)}, 200)


def test_a_result_that_breaks_off_fails_for_its_reader_alone(cluster):
    processes = cluster(lambda _: ["-c", NODE])
    connection = db.connect(addresses=processes, database="a.db")
    with connection:
        connection.execute("CREATE TABLE t (a)")
        connection.executemany("INSERT INTO t VALUES (?)", [("x" * 1000,)] * 5000)
    cursor = connection.execute("SELECT a FROM t")
    kill_leader(processes)
    connection.rollback()
    assert connection.execute("SELECT count(*) FROM t").fetchone() == (5000,)
    with pytest.raises(db.RetryError):
        cursor.fetchall()


def test_a_pool_makes_the_settings_of_its_connections_again(cluster):
    processes = cluster(lambda _: ["-c", NODE])
    members = "&".join(f"host={address}" for address in processes)
    engine = create_engine(f"libdqlitepy:///a.db?{members}", pool_pre_ping=True)
    event.listen(engine, "connect", lambda connection, _: connection.execute("PRAGMA recursive_triggers = ON"))

    def setting():
        with engine.connect() as connection:
            return connection.scalar(text("PRAGMA recursive_triggers"))

    assert setting() == 1
    kill_leader(processes)
    assert setting() == 1
    engine.dispose()
