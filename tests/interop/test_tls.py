"""Clusters of our nodes and go-dqlite's with TLS: the tests of mixed clusters that open every kind of connection in both
directions, with a certificate that is made by go-dqlite's own instructions."""

import subprocess

import pytest
from support import PROGRAM, godqlite
from support.program import run
from support.tools import need

from . import newer_godqlite, test_mixed
from .mixed import start
from .test_mixed import test_each_leads_in_turn, test_the_shell_on_a_mixed_cluster  # noqa: F401


@pytest.fixture(scope="module")
def go():
    """This system's go-dqlite, if it can encrypt its connections, else a newer one."""
    need("registries")
    try:
        programs = godqlite.GoDqlite()
        usage = godqlite.run(*programs.command("dqlite-demo"), "--help", env=programs.environment)
        return programs if "--cert" in usage.stdout else newer_godqlite.NewerGoDqlite()
    except godqlite.Missing as reason:
        pytest.skip(str(reason))


@pytest.fixture(scope="module")
def certificate(tmp_path_factory):
    """One certificate for all, that is its own authority: the files. The instructions' 4096 bits only cost time."""
    folder = tmp_path_factory.mktemp("certificate")
    files = {"KEY": folder / "cluster.key", "CERT": folder / "cluster.crt"}
    command = "openssl req -x509 -newkey rsa:2048 -sha256 -days 3650 -nodes -subj /CN=cluster -addext subjectAltName=DNS:cluster"
    subprocess.run([*command.split(), "-keyout", files["KEY"], "-out", files["CERT"]], check=True, capture_output=True)
    return files


@pytest.fixture(autouse=True)
def secured(certificate, monkeypatch):
    for name, path in certificate.items():
        monkeypatch.setenv(f"DQLITEPY_TLS_{name}", str(path))


@pytest.mark.long
@pytest.mark.parametrize("end", ["stop", "kill"])
def test_upgrade_in_place_and_back(place, end, capsys):
    test_mixed.test_upgrade_in_place_and_back(place, end, capsys)


@pytest.mark.long
@pytest.mark.parametrize("encrypting", ["theirs", "ours"])
def test_no_second_cluster_begins_beside_members_with_other_tls_settings(request, certificate, monkeypatch, tmp_path, encrypting):
    """go-dqlite closes such connections without an answer."""

    def configure(side):
        for name, path in certificate.items():
            monkeypatch.setenv(f"DQLITEPY_TLS_{name}", str(path))
            if side != encrypting:
                monkeypatch.delenv(f"DQLITEPY_TLS_{name}")

    configure("theirs")
    place = request.getfixturevalue("place")
    first, *_ = start(place, "theirs theirs theirs")
    first.kill()
    configure("ours")
    if encrypting == "ours":
        monkeypatch.setenv("DQLITEPY_TLS_PLAIN", "0")
    done = run("recover", "--yes", place.path / first.address)
    assert "cannot be asked with this node's TLS settings" in done.stderr
    command = [PROGRAM, "serve", tmp_path / "empty", "--address", first.address, "--cluster", ",".join(place.addresses)]
    with subprocess.Popen(command, stderr=subprocess.PIPE, text=True) as process:
        decision = next(line for line in process.stderr if "it waits for" in line or " serves " in line)
        process.kill()
    assert "with the same list and TLS settings" in decision
