"""A certificate of the right authority that is refused for a flaw is not called unknown."""

import socket
import ssl
import subprocess
import threading
from contextlib import suppress

import pytest
from support import free_address, host_and_port
from support.harness import Cluster
from support.program import Server, run

NAME = "subjectAltName=IP:127.0.0.1\n"


def openssl(words):
    subprocess.run(["openssl", *words.split()], capture_output=True, check=True)


def issue(folder, name, extensions, signer="ca"):
    (folder / "extensions").write_text(extensions)
    openssl(f"req -new -newkey ed25519 -nodes -subj /CN={name} -keyout {name}.key -out request")
    openssl(f"x509 -req -in request -CA {signer}.crt -CAkey {signer}.key -extfile extensions -out {name}.crt")
    with (folder / f"{name}.crt").open("a") as chain:
        chain.write("" if signer == "ca" else (folder / f"{signer}.crt").read_text())


def context(protocol):
    made = ssl.SSLContext(protocol)
    made.load_cert_chain("flawed.crt", "flawed.key")
    made.load_verify_locations("ca.crt")
    return made


def shake_hands(listener):
    with suppress(OSError):
        for _ in range(100):
            with suppress(ssl.SSLError, ConnectionError), listener.accept()[0] as connection:
                context(ssl.PROTOCOL_TLS_SERVER).wrap_socket(connection, server_side=True).close()


@pytest.mark.parametrize(
    ("extension", "signer", "message"),
    [
        ("basicConstraints=CA:TRUE", "ca", "is marked as an authority (CA:TRUE)"),
        ("1.2.3.4=critical,ASN1:NULL", "ca", "has a critical extension"),
        ("", "good", "is signed by a certificate that is not marked as an authority"),
    ],
)
def test_nodes_and_clients_name_the_flaw(tmp_path, monkeypatch, extension, signer, message):
    monkeypatch.chdir(tmp_path)
    openssl("req -x509 -newkey ed25519 -nodes -subj /CN=ca -keyout ca.key -out ca.crt")
    issue(tmp_path, "good", NAME)
    issue(tmp_path, "flawed", NAME + extension, signer)
    with Cluster(tmp_path, 1, node=Server) as cluster:
        cluster[1].serve(DQLITEPY_TLS_CERT="good.crt", DQLITEPY_TLS_KEY="good.key", DQLITEPY_TLS_CA="ca.crt")
        cluster[1].wait_for_log(" serves ")
        plain, client = socket.create_connection(host_and_port(cluster.list)), context(ssl.PROTOCOL_TLS_CLIENT)
        client.check_hostname, client.verify_mode = False, ssl.CERT_NONE
        with pytest.raises(OSError), client.wrap_socket(plain) as connection:
            connection.recv(1)
        cluster[1].wait_for_log("client's certificate")
        assert f"client's certificate {message}" in cluster[1].log()
    with socket.create_server(("127.0.0.1", 0)) as listener:
        threading.Thread(target=shake_hands, args=[listener], daemon=True).start()
        address = f"127.0.0.1:{listener.getsockname()[1]}"
        done = run("--cert=good.crt", "--key=good.key", "--ca=ca.crt", address, "app.db", "SELECT 1")
        listener.shutdown(socket.SHUT_RDWR)
    assert f"node's certificate {message}" in done.stderr


def test_a_version_1_certificate_is_not_blamed_on_its_key(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    openssl("req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=a -keyout key -outform DER -out v3")
    # Newer versions of OpenSSL write only version 3, so this removes the version from both enclosing sequences.
    der = (tmp_path / "v3").read_bytes()
    assert der[8:13] == bytes.fromhex("a003020102")
    headers = [der[at : at + 2] + (int.from_bytes(der[at + 2 : at + 4], "big") - 5).to_bytes(2, "big") for at in (0, 4)]
    (tmp_path / "v1").write_bytes(b"".join(headers) + der[13:])
    assert "has X.509 version 1" in run("status", "--cert=v1", "--key=key", free_address()).stderr


def test_default_certificates_last_as_long_as_their_authority(tmp_path):
    assert run("certs", tmp_path / "certs", "db1", "--client", "app").returncode == 0
    for owner in ("db1", "app"):
        openssl(f"x509 -noout -checkend {3649 * 86400} -in {tmp_path}/certs/{owner}/cluster.crt")
