"""Members that use TLS, as go-dqlite's applications do, and a client or node that does not: the error says so at once."""

import socket
import ssl
import subprocess
import threading

import pytest
import support
from dqlitepy import Client, DqliteError, Node


@pytest.fixture(params=["go", "openssl"])
def member(request, tmp_path):
    """Listens with TLS and wants a certificate of its clients. Go ends a connection that does not begin with a handshake
    without a word; OpenSSL sends an alert before."""
    address = support.free_address()
    certificate, key = tmp_path / "cluster.crt", tmp_path / "cluster.key"
    make = ["openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes", "-subj", "/CN=member"]
    subprocess.run([*make, "-out", certificate, "-keyout", key], check=True, capture_output=True, timeout=60)
    context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH, cafile=certificate)
    context.load_cert_chain(certificate, key)
    context.verify_mode = ssl.CERT_REQUIRED
    listener = socket.create_server(support.host_and_port(address))

    def serve():
        while True:
            try:
                connection, _ = listener.accept()
            except OSError:
                return
            with connection:
                connection.settimeout(20)
                try:
                    if request.param == "go" and connection.recv(1, socket.MSG_PEEK) != b"\x16":
                        continue
                    context.wrap_socket(connection, server_side=True).close()
                except OSError:
                    pass

    thread = threading.Thread(target=serve)
    thread.start()
    yield address
    listener.shutdown(socket.SHUT_RDWR)
    listener.close()
    thread.join()


def test_a_client_without_tls(member):
    with support.before_timer(support.CLIENT_TIMEOUT), pytest.raises(DqliteError, match="expects TLS"):
        Client([member]).leader()


def test_a_node_without_tls_that_is_to_join(member, tmp_path):
    mine = support.free_address()
    node = Node(mine, tmp_path / "node", node_id=2, cluster=[member, mine])
    try:
        with support.before_timer(support.NODE_TIMEOUT), pytest.raises(DqliteError, match="expects TLS"):
            node.start()
    finally:
        support.end(node)


def test_adding_it(member, node):
    """It is not taken for an address at which nobody answers."""
    with pytest.raises(DqliteError, match="expects TLS"):
        Client([node.address]).add(2, member)
    assert len(Client([node.address]).cluster()) == 1
