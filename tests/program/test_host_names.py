"""Host names in certificates: those with a final dot work, and those that TLS cannot verify are refused."""

import json
import os
import subprocess
from pathlib import Path

import pytest
from support import PROGRAM
from support.program import run

pytestmark = pytest.mark.usefixtures("isolated")


def with_hosts(names, script):
    """Runs a script in namespaces of its own, in which the names lead to loopback. All its processes end with it."""
    Path("hosts").write_text("".join(f"127.0.0.{number} {name}\n" for number, name in enumerate(names, 2)))
    script = f"set -e; ip link set lo up; mount --bind hosts /etc/hosts\n{script}"
    command = ["unshare", "-rnmp", "--kill-child", "--mount-proc", "sh", "-c", script, PROGRAM]
    return subprocess.run(command, capture_output=True, text=True, timeout=120, check=False)


@pytest.mark.needs("ip")
def test_members_whose_names_end_with_a_dot_all_vote():
    names = [f"{host}.svc.local." for host in "abc"]
    addresses = [f"{name}:9001" for name in names]
    assert run("certs", "certs", *addresses).returncode == 0
    script = f"""
        for name in {" ".join(names)}; do
            "$0" serve certs/$name --address $name:9001 --cluster {",".join(addresses)} >&2 &
        done
        for _ in $(seq 60); do
            "$0" status --check --json --timeout 1 certs/{names[0]} > status && exit
            sleep 0.5
        done
        exit 1
    """
    done = with_hosts(names, script)
    assert done.returncode == 0, done.stderr
    assert [it["role"] for it in json.loads(Path("status").read_text())["members"]] == ["voter"] * 3


@pytest.mark.parametrize("words", ["db.1:9001", "db.1.", "db,10.0.1", "a..b", "db-", "db --shared-name all.7"])
def test_certs_refuses_a_name_that_cannot_be_verified(words):
    done = run("certs", "certs", *words.split())
    assert done.returncode == 1 and "no certificate can be valid" in done.stderr and os.listdir() == []


def test_other_names_may_have_numbers():
    assert run("certs", "certs", "1.db1:9001", "10.0.0.1:9001", "[::1]:9001", "--client", "worker.1").returncode == 0


@pytest.mark.needs("ip")
@pytest.mark.parametrize("options", ["--address db.1:9001", "--address db:9001 --cluster db:9001,db.1:9001"])
def test_a_new_node_with_tls_refuses_a_name_that_ends_with_a_number(options):
    done = with_hosts(["db", "db.1"], f'"$0" secret secret; timeout 20 "$0" serve data --tls-secret secret {options}')
    assert done.returncode == 1 and "last part is not a number" in done.stderr, done.stderr
