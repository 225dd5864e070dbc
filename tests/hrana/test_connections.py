"""Slow, idle and broken connections, the metrics, and the orderly stop."""

import json
import re
import resource
import signal
import socket
import time
from contextlib import ExitStack, closing, suppress
from http.client import HTTPException
from subprocess import TimeoutExpired

import pytest
from support import PROGRAM, before_timer, host_and_port, wait_until
from support.memory import memory_bytes
from support.metrics import metric_value, samples, scrape

from .raw import CLOSE, LOST, PIPELINE, SECONDS, Client, codes, execute, is_readable, store_sql
from .servers import SqlCluster

TABLE, INSERT, COUNT = "CREATE TABLE t(x)", "INSERT INTO t VALUES (1)", "SELECT count(*) FROM t"
BODY = json.dumps({"requests": [execute(INSERT), CLOSE]}).encode()
PATIENT = execute("PRAGMA busy_timeout = 30000")


def connect(member):
    return socket.create_connection(host_and_port(member.sql), SECONDS)


def head(client, *lines, length=None):
    start = [f"POST {PIPELINE} HTTP/1.1", "Host: x", f"Authorization: Bearer {client.token}"]
    return "\r\n".join([*start, f"Content-Length: {length or len(BODY)}", *lines, "", ""]).encode()


def statuses(connection):
    """Reads until the server closes the connection."""
    return [int(it) for it in re.findall(rb"HTTP/1.1 (\d+)", b"".join(iter(lambda: connection.recv(65536), b"")))]


def test_the_forms_of_http(member, client):
    client.sql(TABLE)
    kept = client.http.sock
    assert client.request("POST", PIPELINE, (bytes([byte]) for byte in BODY)).status == 200
    assert client.http.sock is kept is not None
    with connect(member) as connection:
        # curl asks before it sends a large body.
        connection.sendall(head(client, "Expect: 100-continue"))
        assert connection.recv(100).startswith(b"HTTP/1.1 100 ")
        connection.sendall(BODY + head(client, "Connection: close") + BODY)
        assert statuses(connection) == [200, 200]
    for broken in (head(client, length=len(BODY) + 1) + BODY, b"SELECT 1;\r\n\r\n"):
        with connect(member) as connection:
            connection.sendall(broken)
            connection.shutdown(socket.SHUT_WR)
            assert statuses(connection) in ([], [400])
    assert client.sql(COUNT) == [(3,)]


@pytest.mark.long
def test_a_client_that_leaves_during_a_request_keeps_no_lock(own_member):
    member = own_member.start()
    with closing(member.cluster.connect("app.db")) as holder:
        holder.executescript(f"{TABLE}; BEGIN IMMEDIATE")
        client = member.client().begin(PATIENT, execute("BEGIN IMMEDIATE"), execute(INSERT))
        member.cluster.wait_for_sessions("app.db", "waiting")
        client.disconnect()
        member.wait_for_metric("http_sql_connections", 0)
    member.wait_for_metric("http_sql_sessions", 0)
    assert member.metric("http_sql_expired_transactions_total") == 0
    assert client.sql(COUNT) == [(0,)]


def test_metrics(own_member):
    member = own_member.start()
    client = member.client()
    assert Client(member.sql).post().status == 401
    assert client.post({}).status == 400
    client.error("nonsense")
    client.ok(store_sql(1, " " * 5000))
    member.wait_for_metric("http_sql_connections", 1)
    member.wait_for_metric("http_sql_buffered_bytes", 5000)
    text = scrape(member.http)
    assert [metric_value(text, "http_sql_requests_total", status=it) for it in ("200", "400", "401")] == [2, 1, 1]
    assert metric_value(text, "http_sql_request_seconds_total") > 0
    assert metric_value(text, "http_sql_sessions") == metric_value(text, "http_sql_sessions_opened_total") == 1
    for name in {name for name, _, _ in samples(text) if "_http_sql_" in name}:
        assert text.count(f"# TYPE {name} ") == text.count(f"# HELP {name} ") == 1


def with_64_connections(member):
    options = (f"--tls-secret={member.cluster.secret}", f"--sql={member.sql}", f"--http={member.http}")
    serve = (PROGRAM, "serve", member.dir, f"--address={member.address}", *options)
    member.spawn_command("sh", "-c", 'ulimit -n 256 && exec "$@"', "sh", *serve)
    return member.ready()


@pytest.mark.long
def test_a_new_connection_replaces_a_silent_one(own_member):
    member = with_64_connections(own_member)
    member.client().sql(TABLE)
    with ExitStack() as stack:
        with closing(member.cluster.connect("app.db")) as holder:
            holder.execute("BEGIN IMMEDIATE")
            running = member.client().begin(PATIENT, execute(INSERT))
            member.cluster.wait_for_sessions("app.db", "waiting")
            for _ in range(300):
                stack.enter_context(connect(member))
            assert member.client().sql(COUNT) == [(0,)]
            assert member.metric("http_sql_connections") <= 256 / 4
        assert codes(running.finish()) == [None, None]


@pytest.mark.long
def test_idle_connections_take_little_memory_and_no_session(own_member, request):
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (max(soft, min(hard, 4096)), hard))
    request.addfinalizer(lambda: resource.setrlimit(resource.RLIMIT_NOFILE, (soft, hard)))
    member = own_member.start()
    member.client().ok(execute(TABLE), CLOSE)
    before = memory_bytes("VmRSS", pid=member.worker.process.pid)
    clients = [member.client() for _ in range(2100)]
    for client in clients:
        client.sql(COUNT)
    count, grown = member.metric("http_sql_connections"), memory_bytes("VmRSS", pid=member.worker.process.pid) - before
    print(f"{count} connections take {grown >> 20} MiB")
    assert count == min(2048, hard // 4) and grown < 64_000 * count
    assert member.metric("http_sql_sessions") == 1
    assert is_readable(clients[0].http.sock) and clients[0].sql(COUNT) == [(0,)]


@pytest.mark.long
def test_slow_and_idle_connections_are_closed(own_member):
    member = own_member.start()
    idle, slow_body, deaf = (member.client() for _ in range(3))
    idle.sql(TABLE)
    deaf.begin(execute("SELECT zeroblob(12000000)"))
    slow_body.send("POST", PIPELINE, BODY, {"Content-Length": 100_000})

    def trickle_until_answered(connection):
        def is_answered():
            time.sleep(0.2)
            with suppress(OSError):
                connection.send(b" ")
            return is_readable(connection)

        wait_until(is_answered, 30)

    with connect(member) as silent, connect(member) as slow_head, connect(member) as slow_handshake:
        slow_head.sendall(b"POST /v3/pipeline HTTP/1.1\r\nHost:")
        slow_handshake.sendall(b"\x16\x03\x01")
        trickle_until_answered(slow_head)
        assert statuses(silent) == statuses(slow_handshake) == []
    trickle_until_answered(slow_body.http.sock)
    assert slow_body.receive().refusal == (408, "REQUEST_TIMEOUT")
    assert not is_readable(idle.http.sock)
    assert statuses(idle.http.sock) == []
    member.wait_for_metric("http_sql_connections", 0)
    member.wait_for_metric("http_sql_buffered_bytes", 0)
    assert idle.sql(COUNT) == [(0,)]


@pytest.mark.long
@pytest.mark.alone
def test_a_stop_fails_the_probes_first_and_lets_transactions_finish(own_member):
    member = own_member.start()
    holder, newcomer = member.client(), member.client()
    holder.ok(execute(TABLE), execute("BEGIN"), execute(INSERT))
    waiting = member.client().begin(PATIENT, execute(INSERT), CLOSE)
    member.cluster.wait_for_sessions("app.db", "waiting")
    member.worker.process.send_signal(signal.SIGTERM)
    wait_until(lambda: member.probe("/readyz") == newcomer.request("GET", "/health").status == 503)
    assert newcomer.sql(COUNT) == [(0,)]
    # The time for a load balancer passes, and the transaction keeps the port open.
    until = time.monotonic() + 7
    wait_until(lambda: holder.sql(COUNT) and newcomer.sql(COUNT) and time.monotonic() > until, 30)
    holder.sql("COMMIT")
    assert codes(waiting.finish()) == [None] * 3
    assert member.wait_for_exit() == 0
    assert member.start().client().sql(COUNT) == [(2,)]


@pytest.mark.long
@pytest.mark.alone
def test_a_stop_waits_neither_for_idle_streams_nor_for_ever(own_member):
    client = own_member.start().client()
    client.ok(execute(TABLE), store_sql(1, INSERT))
    with before_timer(10):
        assert own_member.stop() == 0
    own_member.start()
    client.ok(execute("BEGIN"), execute(INSERT))
    assert own_member.stop() == 0
    own_member.start()
    assert client.error("COMMIT")["code"] == LOST
    assert own_member.client().sql(COUNT) == [(0,)]


@pytest.mark.long
def test_waiting_writers_leave_a_connection_for_the_holder(own_member):
    member = with_64_connections(own_member)
    holder, writers = member.client(), []
    holder.ok(execute(TABLE), execute("BEGIN IMMEDIATE"))
    for _ in range(48):
        holder.sql(COUNT)
        writers.append(member.client().begin(PATIENT, execute(INSERT), CLOSE))
    member.cluster.wait_for_sessions("app.db", "waiting", len(writers))
    assert member.client().post(PATIENT, execute(INSERT)).refusal == (429, "TOO_MANY_STREAMS")
    holder.move(member.sql).sql("COMMIT")
    assert [codes(it.finish()) for it in writers] == [[None] * 3] * len(writers)


@pytest.mark.long
def test_new_requests_do_not_prolong_a_stop(own_member):
    client, process = own_member.start().client(), own_member.worker.process
    client.sql(TABLE)
    process.send_signal(signal.SIGTERM)
    with before_timer(16):
        for _ in range(2000):
            with suppress(OSError, HTTPException):
                client.move(own_member.sql).post(execute(COUNT))
            with suppress(TimeoutExpired):
                process.wait(0.01)
                break
    assert own_member.wait_for_exit() == 0


def test_a_starting_member_refuses_connections_and_keeps_its_port(tmp_path):
    with SqlCluster(tmp_path, 3) as cluster:
        member = cluster[2].launch()
        member.wait_for_log("HTTP: ")
        assert member.probe("/readyz") == 503
        with pytest.raises(ConnectionRefusedError):
            connect(member)
        with pytest.raises(OSError, match="in use"):
            socket.create_server(host_and_port(member.sql))


def test_a_wrong_method_is_told_the_right_ones(client):
    for method, path, allowed in [("GET", PIPELINE, "POST"), ("POST", "/health", "GET, HEAD")]:
        answer = client.request(method, path)
        assert (answer.status, answer.headers["Allow"]) == (405, allowed)


def test_the_port_of_the_probes_refuses_what_is_no_http(member):
    for request, status in [
        (b"GET /livez?a=b HTTP/1.1\r\nCookie: " + b"x" * 3000 + b"\r\n\r\n", 200),
        (b"\x16\x03\x01", 400),
        (b"GET / HTTP/1.1\r\nno colon\r\n\r\n", 400),
    ]:
        with socket.create_connection(host_and_port(member.http), SECONDS) as connection:
            connection.sendall(request)
            connection.shutdown(socket.SHUT_WR)
            assert statuses(connection) == [status]
