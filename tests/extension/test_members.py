"""The extension beside members that are older, encrypted, paused, or restarted by another handle."""

import itertools
import signal
import subprocess
import sys
import time
from contextlib import ExitStack, closing, suppress
from pathlib import Path

import libdqlitepy
import pytest
import support
from support import godqlite
from support.network import Namespaces

from .embedded_nodes import TABLE, hosts, leader_of  # noqa: F401 (a fixture)
from .hosts import Host, marker


class HostInNamespace(Host):
    def __init__(self, path, enter):
        command = [*enter, sys.executable, Path(__file__).with_name("hosts.py"), path]
        self.process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)


COLLECT_LOG = """
import logging.handlers
log = logging.handlers.BufferingHandler(1000)
logging.getLogger("test").addHandler(log)
libdqlitepy.log_to(logging.getLogger("test"))
"""


def logged(host, text):
    host.send("result = [record.getMessage() for record in log.buffer]")
    return [message for message in host.receive() if text in message]


def make_leader(client, node_id, address):
    """On a busy machine a transfer fails if the member does not win its election in time."""

    def leads():
        with suppress(libdqlitepy.DqliteError):
            client.transfer(node_id)
        return client.leader() == address

    support.wait_until(leads, 20, f"{address} leads")


def test_go_dqlite_replicates_the_database_and_is_named_in_a_warning(go, tmp_path):
    with ExitStack() as stack:
        demo = godqlite.Demo(go, tmp_path, support.free_address())
        stack.callback(demo.end)
        ours = stack.enter_context(libdqlitepy.Node(support.free_address(), tmp_path / "ours", cluster=[demo.address]))
        client = stack.enter_context(libdqlitepy.Client([demo.address]))
        theirs = next(member.id for member in client.cluster() if member.address == demo.address)
        client.assign(ours.id, libdqlitepy.VOTER)
        make_leader(client, ours.id, ours.address)
        cluster, numbers = f"{ours.address},{demo.address}", itertools.count()
        host = stack.enter_context(Host(marker(tmp_path / "app.db", cluster=cluster)))
        host.send(COLLECT_LOG)
        host.receive()
        host.sql(TABLE)
        host.sql("INSERT INTO t(a) VALUES ('replicated')")

        def warns():
            # Each database looks once, and on a busy machine the member may answer too late for that.
            host.send(f"connect({str(marker(tmp_path / f'{next(numbers)}.db', cluster=cluster))!r}).execute({TABLE!r})")
            host.receive()
            return logged(host, f"the member {demo.address} runs go-dqlite. ")

        support.wait_until(warns)
        make_leader(client, theirs, demo.address)
        assert go.shell(demo.address, "app.db", "SELECT a FROM t") == (0, "replicated\n", "")


def test_the_log_has_the_cause_of_an_io_error(tmp_path, address):
    with Host(marker(tmp_path / "app.db", cluster=address, timeout_ms=50)) as host:
        host.send(COLLECT_LOG)
        host.receive()
        with pytest.raises(AssertionError, match="disk I/O error"):
            host.sql(TABLE)
        support.wait_until(lambda: logged(host, address))


def make_certificate(folder, name, *options):
    key = ["-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes", "-keyout", f"{name}.key"]
    command = ["openssl", "req", "-x509", *key, "-subj", f"/CN={name}", *options, "-out", f"{name}.crt"]
    subprocess.run(command, cwd=folder, capture_output=True, check=True, timeout=120)
    return {"tls_cert": f"{name}.crt", "tls_key": f"{name}.key"}


def test_the_tls_keys_secure_nodes_and_clients(namespaces, tmp_path):
    make_certificate(tmp_path, "ca", "-addext", "basicConstraints=critical,CA:TRUE")
    leaf = ["-addext", "basicConstraints=CA:FALSE", "-addext", "subjectAltName=DNS:cluster"]
    member = {**make_certificate(tmp_path, "member", *leaf, "-CA", "ca.crt", "-CAkey", "ca.key"), "tls_ca": "ca.crt"}
    stranger = {**make_certificate(tmp_path, "stranger", *leaf), "tls_ca": "ca.crt"}
    with ExitStack() as stack:
        net = stack.enter_context(closing(Namespaces(3)))

        def start(number, name, **settings):
            path = marker(tmp_path / name, database="app", cluster=f"{net.address(1)},{net.address(2)}", **settings)
            return stack.enter_context(HostInNamespace(path, net.enter(number)))

        nodes = [start(number, f"{number}.db", address=net.address(number), dir=f"data{number}", **member) for number in (1, 2)]
        nodes[1].sql(TABLE)
        start(3, "client.db", **member).sql("INSERT INTO t(a) VALUES ('secret')")
        for name, settings, cause in [("plain.db", {}, "encrypted connections only"), ("stranger.db", stranger, "certificate")]:
            refused = start(3, name, timeout_ms=300, **settings)

            def names_cause(refused=refused, cause=cause):
                # On a busy machine the time can end before the node has refused.
                with pytest.raises(AssertionError, match="disk I/O error") as failure:
                    refused.sql("DELETE FROM t")
                return cause in str(failure.value)

            support.wait_until(names_cause)
        assert [node.sql("SELECT a FROM t") for node in nodes] == [[("secret",)]] * 2


def test_a_paused_leader_does_not_read_what_is_old(hosts):  # noqa: F811
    leader = hosts.pop(leader_of(hosts))
    leader.send("""
import itertools, time
result = 0
for turn in itertools.count():
    began = time.monotonic()
    if one(db, "SELECT count(*) FROM t"):
        break
    result = began
    if turn == 100:
        print((None, None), flush=True)
""")
    leader.receive()
    leader.process.send_signal(signal.SIGSTOP)
    next(iter(hosts.values())).sql("INSERT INTO t(a) VALUES (1)")
    acknowledged = time.monotonic()
    leader.process.send_signal(signal.SIGCONT)
    assert leader.receive() < acknowledged


def test_connections_go_on_when_another_handle_restarts_the_node(tmp_path, address):
    with Host(marker(tmp_path / "app.db", address=address, dir="data", timeout_ms=20_000)) as host:
        host.sql(TABLE)
        host.send(f"""
node = libdqlitepy.Node({address!r}, {str(tmp_path / "data")!r})
node.start()
writer = connect(path)
writer.executescript("BEGIN IMMEDIATE; INSERT INTO t(a) VALUES ('during')")
node.stop()
node.start()
assert one(db, "SELECT count(*) FROM t") == 0
writer.commit()
db.execute("INSERT INTO t(a) VALUES ('after')")
""")
        host.receive()
        assert host.sql("SELECT a FROM t") == [("during",), ("after",)]
