"""One generated secret turns on mutual TLS."""

import hashlib
import hmac
import json
import shutil
import socket
import ssl
import subprocess
from pathlib import Path

import libdqlitepy
import pytest
from stores import fails, ok
from support import free_address, host_and_port
from support.program import run

pytestmark = pytest.mark.usefixtures("isolated")


def is_admitted(server, folder):
    """Uses the port, because the Unix socket beside it admits this user without a certificate."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    # In this version the handshake includes the server's verdict.
    context.maximum_version = ssl.TLSVersion.TLSv1_2
    context.load_cert_chain(f"{folder}/cluster.crt", f"{folder}/cluster.key")
    try:
        context.wrap_socket(socket.create_connection(host_and_port(server.address), 30)).close()
    except (ssl.SSLError, ConnectionError):
        return False
    return True


def start(server, *options, **variables):
    if server.alive:
        assert server.stop() == 0
    server.serve(None, *options, **variables)
    server.wait_for_log(" serves ")


def modes(*arguments):
    return [it.get("tls") for it in json.loads(run("status", "--json", *arguments).stdout)["members"]]


def test_clients_get_their_role_and_a_node_never_falls_back(node):
    ok("--create", node.list, "app.db", "CREATE TABLE t AS SELECT 7")
    for name in ["ours", "theirs"]:
        ok("secret", f"{name}.secret")
        ok("certs", name, f"--tls-secret={name}.secret", "--client=app", "--reader=reports")
    start(node[1], "--tls-secret=ours.secret")
    assert modes(node[1].dir) == ["required"]
    assert "stop it first" in fails("serve", node[1].dir, "--tls-secret=theirs.secret")
    start(node[1])
    assert modes(node[1].dir) == ["required"]
    assert is_admitted(node[1], "ours/app") and not is_admitted(node[1], "theirs/app")
    reader = ("--cert=ours/reports/cluster.crt", "--key=ours/reports/cluster.key", node.list, "app.db")
    assert ok(*reader, "SELECT * FROM t") == "7\n"
    assert "read" in fails(*reader, "DELETE FROM t")
    files = [it for folder in (node[1].dir, Path("ours")) for it in folder.rglob("*") if it.is_file()]
    assert [it for it in files if b"DQLITEPY-SECRET" in it.read_bytes()] == []
    node[1].stop()
    shutil.copy("ours/app/cluster.key", node[1].dir)
    assert "does not come from a secret" in fails("serve", node[1].dir, "--tls-secret=ours.secret")
    assert (node[1].dir / "cluster.key").read_text() == Path("ours/app/cluster.key").read_text()


def test_only_generated_secrets_are_accepted_and_none_is_shown(monkeypatch):
    ok("secret", "secret")
    good = Path("secret").read_text().strip()
    assert "exists" in fails("secret", "secret")
    flipped = good[:30] + ("1" if good[30] == "0" else "0") + good[31:]
    for text in ["correct horse battery staple", "ab" * 32, good[:-1], flipped, f"{good}\n" * 3]:
        Path("secret").write_text(text)
        for given in ["secret", text]:
            message = fails("serve", "node", "--address", free_address(), "--tls-secret", given)
            assert "TLS secret" in message and text[18:28] not in message
    assert not Path("node").exists()
    assert good[18:40] not in run(good, "app.db").stderr
    Path("secret").write_text(f"\ufeff# production\r\n{good}\r\n")
    ok("certs", "certs", "--tls-secret=secret", "--client=app")
    Path("secret").chmod(0o644)
    assert "other users" in fails("certs", "certs", "--tls-secret=secret", "--client=app")
    monkeypatch.setenv("DQLITEPY_TLS_SECRET", "secret")
    with pytest.raises(libdqlitepy.Error, match="need a certificate"):
        libdqlitepy.connect(addresses=free_address(), timeout=1)


def test_the_derivation_stays_the_same_between_releases():
    def derive(label):
        return hmac.digest(hmac.digest(b"dqlitepy TLS secret 1", secret.encode(), "sha256"), label + b"\1", "sha256")

    def openssl(words, data):
        return subprocess.run(["openssl", *words.split()], input=data, capture_output=True, check=True).stdout.decode()

    secret = f"DQLITEPY-SECRET-1-{'0' * 64}-{hashlib.sha256(b'0' * 64).hexdigest()[:8].upper()}"
    ok("certs", "certs", "host", "--tls-secret", secret)
    for label, file in [("ca", "cluster"), ("clients-ca", "clients"), ("admins-ca", "admins"), ("readers-ca", "readers")]:
        authority = b"".join(Path(f"certs/host/{file}.crt").read_bytes().rpartition(b"-----BEGIN")[1:])
        key = openssl("pkey -inform DER -pubout", bytes.fromhex("302e020100300506032b657004220420") + derive(label.encode()))
        shown = openssl("x509 -noout -subject -pubkey", authority)
        assert key in shown and f"dqlitepy {label} of the secret {derive(b'id')[:4].hex().upper()}\n" in shown
