"""`status` and the metrics tell what will keep clients from using the SQL port."""

import subprocess
import time

import pytest
from support import wait_until
from support.network import Namespaces, call_in

from .certificates import certify, host, trusting
from .raw import Client
from .servers import SqlCluster, printed, wait_for_status


def test_certificates_and_tokens_that_expire(own_member, tmp_path):
    member, used = own_member, tmp_path / "used.crt"
    certificate, key = certify(tmp_path / "public", host(member))

    def renew(days):
        words = ["openssl", "x509", "-in", certificate, "-signkey", key, "-days", str(days), "-out", used]
        subprocess.run(words, check=True, capture_output=True)

    renew(0)
    ended = time.time() + 1
    wait_until(lambda: time.time() > ended)
    member.launch(f"--sql-cert={used}", f"--sql-key={key}").wait_for_log(" serves ")
    wait_for_status(member, 1, f"the --sql-cert of {member.address} has expired")
    renew(5)
    wait_for_status(member, 0, "expires in 5 days")
    token = printed("token", f"--tls-secret={member.cluster.secret}", "--database=app.db", "--days=2")
    for it in (token, member.cluster.token()):
        Client(member.sql, it, trusting([used])).sql("SELECT 1")
    wait_for_status(member, 0, f'"app.db" in use at {member.address} expires in 2 days')
    for name, days in [("certificate", 5), ("token", 2)]:
        assert round((member.metric(f"http_sql_{name}_expiry_timestamp_seconds") - time.time()) / 86400) == days


def test_files_without_which_the_port_would_not_open_again(own_member, tmp_path):
    member = own_member
    certificate, key = certify(tmp_path / "public", host(member))
    member.launch(f"--sql-cert={certificate}", f"--sql-key={key}").wait_for_log(" serves ")
    wait_for_status(member, 0)
    for files, text in ([key], key.name), ([member.dir / "clients.crt", member.dir / "readers.crt"], "neither pool"):
        aside = [file.rename(tmp_path / f"{file.name}.aside") for file in files]
        wait_for_status(member, 1, text)
        for moved, file in zip(aside, files, strict=True):
            moved.rename(file)
        wait_for_status(member, 0)


@pytest.mark.long
@pytest.mark.needs("networks")
def test_a_blocked_port_between_members(tmp_path):
    def block_and_open():
        first, second, _ = cluster.start().nodes
        rule = f"to {host(second)} ipproto tcp dport 8080 prohibit"
        cluster.net.inside(1, f"rule add {rule}")
        wait_for_status(first, 1, f"{first.address} cannot forward SQL to {second.sql}")
        assert [it.metric("http_sql_member_unreachable") for it in cluster.nodes] == [1, 0, 0]
        cluster.net.inside(1, f"rule del {rule}")
        wait_for_status(first, 0)

    with SqlCluster(tmp_path, 3, network=Namespaces) as cluster:
        call_in(cluster.net.name(cluster.observer_host), block_and_open)
