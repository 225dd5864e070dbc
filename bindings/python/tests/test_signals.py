"""An exception from a signal handler, such as Ctrl-C, ends a wait at once and leaves the connection usable."""

import itertools
import signal
import socket
import sys
import threading
from contextlib import contextmanager, suppress

import pytest
from support import NODE_TIMEOUT, before_timer, free_address, host_and_port

import libdqlitepy as db

ROWS = 1200  # more than one message holds
MANY = f"WITH RECURSIVE n(i) AS (SELECT 0 UNION ALL SELECT i + 1 FROM n LIMIT {ROWS}) SELECT i, zeroblob(200) FROM n"
ENDLESS = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n) SELECT count(*) FROM n"


class Signalled(BaseException):
    pass


@contextmanager
def signal_at_call(number):
    """Raises where Python runs signal handlers: when a function of the driver begins or returns. Yields whether it did."""
    events, raised = itertools.count(), []

    def profile(frame, event, _):
        is_driver = frame.f_globals["__name__"].startswith("libdqlitepy")
        is_counted = (
            event in ("call", "return") and frame.f_code.co_name != "__del__" and frame.f_back.f_code.co_name != "__del__"
        )
        if is_driver and is_counted and next(events) == number:
            raised.append(True)
            raise Signalled

    sys.setprofile(profile)
    try:
        with suppress(Signalled):
            yield raised
    finally:
        sys.setprofile(None)


def test_a_query_is_interrupted_at_every_point(connection):
    for number in itertools.count():
        cursor = connection.cursor()
        with signal_at_call(number) as raised:
            cursor.execute(MANY)
            connection.execute("SELECT 1")  # reads the cursor's rows first
        assert connection.execute("SELECT 2").fetchall() == [(2,)]
        with suppress(db.OperationalError, db.ProgrammingError):  # the rest may be refused, but no row may be missing
            assert [row[0] for row in cursor] == list(range(ROWS))
        if not raised:
            break
    assert number > 30


def test_an_interrupted_batch_leaves_no_rows_for_the_next_one(connection):
    connection.executescript("CREATE TABLE t (a)")
    for number in itertools.count():
        with signal_at_call(number) as raised:
            connection.executemany("INSERT INTO t VALUES (?)", [(1,), (2,)])
        connection.rollback()
        connection.executemany("INSERT INTO t VALUES (?)", [(3,)])
        assert connection.execute("SELECT a FROM t").fetchall() == [(3,)]
        connection.rollback()
        if not raised:
            break


@contextmanager
def ended_by_a_signal():
    """The block would take 30 s."""

    def handler(*_):
        raise Signalled

    before = signal.signal(signal.SIGALRM, handler)
    signal.setitimer(signal.ITIMER_REAL, 0.3)
    try:
        with before_timer(NODE_TIMEOUT), pytest.raises(Signalled):
            yield
    finally:
        signal.setitimer(signal.ITIMER_REAL, 0)
        signal.signal(signal.SIGALRM, before)


@pytest.mark.parametrize("timeout", [None, 30])
def test_connect(address, timeout):
    with ended_by_a_signal():
        db.connect(addresses=address, timeout=timeout)


def test_a_client(address):
    with db.Client([address], timeout_ms=30_000) as client, ended_by_a_signal():
        client.cluster()


@pytest.mark.parametrize("call", ["connect", "client"])
def test_a_signal_that_another_thread_receives(address, call):
    bystander = threading.Timer(30, lambda: None)
    bystander.start()
    signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGALRM])
    try:
        with db.Client([address], timeout_ms=30_000) as client, ended_by_a_signal():
            client.cluster() if call == "client" else db.connect(addresses=address, timeout=30)
    finally:
        signal.pthread_sigmask(signal.SIG_UNBLOCK, [signal.SIGALRM])
        bystander.cancel()


def test_the_start_of_a_node(address, tmp_path):
    stalled = free_address()
    node = db.Node(address, tmp_path, cluster=[stalled, address], bootstrap=db.BOOTSTRAP_NEVER)
    with socket.create_server(host_and_port(stalled)), ended_by_a_signal():
        node.start()
    assert not node.is_running
    host, port = address.split(":")
    with pytest.raises(ConnectionRefusedError):
        socket.create_connection((host, int(port)))
    node.close()


def test_a_script_and_a_wait_for_changes(connection):
    with ended_by_a_signal():
        connection.load_script(ENDLESS)
    version = connection.database_version()
    with ended_by_a_signal():
        connection.wait_for_change(version, timeout=30)
    assert connection.execute("SELECT 1").fetchall() == [(1,)]
