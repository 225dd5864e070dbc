"""Nodes and connections with certificates."""

import socket
import ssl
import subprocess
import sys

import pytest
from support import free_address, run_python

import libdqlitepy as db

CONNECT = """
import sys
import libdqlitepy as db
address, certificate, key = sys.argv[1:]
db.set_tls(db.Tls(certificate, key))
print(db.connect(addresses=address, timeout=20).execute("SELECT 1").fetchall())
"""

AS_NOBODY = """
import os, sys, tempfile
import libdqlitepy as db
address, certificate, key = sys.argv[1:]
contents = [open(path).read() for path in (certificate, key)]
os.setuid(65534)
with tempfile.TemporaryDirectory(dir="/tmp") as folder:
    os.umask(0o077)
    for name, content in zip(("crt", "key"), contents):
        with open(f"{folder}/{name}", "w") as file:
            file.write(content)
    db.set_tls(db.Tls(f"{folder}/crt", f"{folder}/key"))
    with db.Node(address, f"{folder}/node"):
        print(db.connect(addresses=address, timeout=20).execute("SELECT 1").fetchall())
"""

BEYOND_LOOPBACK = """
import subprocess, sys
import libdqlitepy as db
subprocess.run("ip link set lo up && ip address add 192.0.2.1 dev lo", shell=True, check=True)
with db.Node("192.0.2.1:9001", sys.argv[1]) as node:
    assert db.connect(node, timeout=20).execute("SELECT 1").fetchall() == [(1,)]
"""


@pytest.mark.smoke
def test_a_node_speaks_tls(certificate, tmp_path):
    address = free_address()
    context = ssl.create_default_context(cafile=certificate.certificate)
    context.load_cert_chain(certificate.certificate, certificate.key)
    host, port = address.split(":")
    with db.Node(address, tmp_path / "node", tls=certificate):
        with (
            socket.create_connection((host, int(port))) as plain,
            context.wrap_socket(plain, server_hostname="cluster") as secure,
        ):
            assert secure.version() in ("TLSv1.2", "TLSv1.3")
        assert run_python(CONNECT, address, certificate.certificate, certificate.key) == (0, "[(1,)]\n", "")


@pytest.mark.needs("root")
def test_the_user_nobody_reaches_its_own_node(certificate):
    """The node does not trust that user on its Unix socket, so the client has to use the port."""
    assert run_python(AS_NOBODY, free_address(), certificate.certificate, certificate.key) == (0, "[(1,)]\n", "")


@pytest.mark.needs("networks")
def test_a_connection_with_a_timeout_needs_only_the_nodes_certificate(certificate):
    """On loopback, the node's Unix socket would let any client of this user in."""
    subprocess.run(["unshare", "--net", sys.executable, "-c", BEYOND_LOOPBACK, certificate.key.parent], check=True, timeout=120)


def test_a_file_that_is_missing_is_named(tmp_path):
    with pytest.raises(db.ProgrammingError, match=r"nothing\.crt"):
        db.Node(free_address(), tmp_path, tls=db.Tls(tmp_path / "nothing.crt", tmp_path / "nothing.key"))
    with pytest.raises(db.ProgrammingError, match=r"nothing\.crt"):
        db.set_tls(db.Tls("nothing.crt", "nothing.key"))
