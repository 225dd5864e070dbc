"""HTTPS, the members' mutual TLS at the SQL port, and the authorities that sign tokens."""

import base64
import shutil
import ssl
import subprocess

import pytest
from support import wait_until
from support.paths import PROGRAM
from support.program import run

from .certificates import certify, host, trusting
from .raw import CLOSE, Client, execute
from .servers import SqlCluster, printed

KEPT = "the former certificates stay in use"


def https(pair):
    return f"--sql-cert={pair[0]}", f"--sql-key={pair[1]}"


def as_member(*pair):
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    context.set_alpn_protocols(["dqlitepy-member/1"])
    if pair:
        context.load_cert_chain(*pair)
    return context


def pair_in(folder):
    return folder / "cluster.crt", folder / "cluster.key"


def connects(member, context):
    try:
        return Client(member.sql, tls=context).request("GET", "/v3").status == 200
    except (ssl.SSLError, ConnectionError):
        return False


def token_of(certs, *options):
    return printed("token", f"--certs={certs}", "--database=app.db", *options)


def launch_without_secret(member, **variables):
    member.serve(None, f"--sql={member.sql}", f"--http={member.http}", **{name: str(it) for name, it in variables.items()})
    return member


def rights(member, token):
    answer = Client(member.sql, token).post(execute("CREATE TABLE IF NOT EXISTS t(x)"), execute("DELETE FROM t"), CLOSE)
    return answer.json["results"][1].get("error", {}).get("code", "writes") if answer.status == 200 else answer.status


def check_forwarding(home, other, token, tls=None):
    client = Client(home.sql, token, tls)
    client.sql("CREATE TEMP TABLE own AS SELECT 7")
    assert client.move(other.sql).sql("SELECT * FROM own") == [(7,)]


def test_a_start_is_refused_with_advice(own_member, tmp_path):
    member, secret = own_member, f"--tls-secret={own_member.cluster.secret}"
    pair, other = certify(tmp_path / "a", host(member)), certify(tmp_path / "b", host(member))
    shutil.copy(pair[1], readable := tmp_path / "readable.key")
    readable.chmod(0o644)
    printed("certs", tmp_path / "certs", member.address)
    for folder, options, words in [
        (member.dir, [], "dqlitepy secret FILE"),
        (tmp_path / "certs" / host(member), [], "--client NAME"),
        (member.dir, [secret, https(pair)[0]], "--sql-key"),
        (member.dir, [secret, *https([tmp_path / "missing", pair[1]])], "missing: No such file"),
        (member.dir, [secret, *https(pair[::-1])], "holds no certificate"),
        (member.dir, [secret, *https([pair[0], other[1].read_text()])], "does not belong"),
        (member.dir, [secret, *https([pair[0], readable])], "chmod 600"),
    ]:
        done = run("serve", folder, f"--address={member.address}", f"--sql={member.sql}", *options)
        assert done.returncode == 1 and words in done.stderr, done.stderr
        assert other[1].read_text().splitlines()[2] not in done.stderr and not (folder / "info.yaml").exists()


@pytest.mark.needs("unshare -rn")
def test_plain_http_beyond_loopback_needs_its_option(own_member, tmp_path):
    isolated = ["unshare", "-rn", "sh", "-c", 'ip link set lo up && exec "$@"', "sh", PROGRAM]
    options = [f"--address={own_member.address}", f"--tls-secret={own_member.cluster.secret}", "--sql=:8080"]
    for words in (["serve", own_member.dir], ["init", "--no-systemd", "--dry-run", f"--config={tmp_path}/a.toml"]):
        done = subprocess.run([*isolated, *words, *options], capture_output=True, text=True, timeout=180, check=False)
        assert done.returncode == 1 and "--sql-plain" in done.stderr, done.stderr
    own_member.spawn_command(*isolated, "serve", own_member.dir, *options, DQLITEPY_SQL_PLAIN="1")
    own_member.wait_for_log("SQL: http://")


def test_https_takes_a_renewed_certificate_and_no_broken_one(own_member, tmp_path):
    used, new = certify(tmp_path / "used", host(own_member)), certify(tmp_path / "new", host(own_member))
    former, token = trusting(used), own_member.cluster.token()
    member = own_member.launch(*https(used)).ready(former)
    assert "https://" in member.client().post(CLOSE).json["message"]
    for content, reason in [(new[0].read_text()[:300], "cut off"), (new[0].read_text(), "does not belong")]:
        used[0].write_text(content)
        wait_until(
            lambda reason=reason: any(KEPT in line and reason in line for line in member.log().splitlines()), 10, member.log
        )
        assert Client(member.sql, token, former).sql("SELECT 1") == [(1,)]
    new[1].replace(used[1])
    member.wait_for_log("uses the changed certificate")
    assert Client(member.sql, token, trusting(new)).sql("SELECT 1") == [(1,)] and not connects(member, former)


def test_members_forward_under_https_and_admit_no_other_kind(tmp_path):
    with SqlCluster(tmp_path / "cluster", 2) as cluster:
        pair, certs = certify(tmp_path / "public", host(cluster[1])), tmp_path / "certs"
        first, second = (it.ready(trusting(pair)) for it in [it.launch(*https(pair)) for it in cluster.nodes])
        check_forwarding(first, second, cluster.token(), trusting(pair))
        printed("certs", certs, f"--tls-secret={cluster.secret}", "--client=client", "--reader=reader", "--admin=admin")
        for stranger in [(), pair, *(pair_in(certs / kind) for kind in ("client", "reader", "admin"))]:
            assert not connects(first, as_member(*stranger)), stranger
        assert Client(first.sql, tls=as_member(*pair_in(second.dir))).post(CLOSE).refusal == (401, "UNAUTHORIZED")


@pytest.mark.long
def test_members_forward_after_a_rotation(tmp_path):
    with SqlCluster(tmp_path / "cluster", 2) as cluster:
        first, second = (it.ready() for it in [it.launch() for it in cluster.nodes])
        check_forwarding(first, second, cluster.token())
        former = as_member(*pair_in(first.dir))
        for step in ("add", "switch", "finish"):
            assert connects(first, former)
            printed("secret", cluster.secret, f"--cluster={cluster.list}", "--timeout=120", f"--rotate={step}")
        wait_until(lambda: not connects(first, former) and not connects(second, former))
        cluster.tokens.clear()
        check_forwarding(first, second, cluster.token())
        check_forwarding(second, first, cluster.token())


def test_certificates_work_from_the_directory_and_from_variables(tmp_path):
    with SqlCluster(tmp_path / "cluster", 2) as cluster:
        (first, second), certs = cluster.nodes, tmp_path / "certs"
        printed("certs", certs, first.address, "--client=client", "--reader=reader")
        files, writer, reader = certs / host(first), token_of(certs), token_of(certs, "--read-only")
        shutil.copytree(files, first.dir, dirs_exist_ok=True)
        launch_without_secret(first)
        launch_without_secret(
            second,
            DQLITEPY_TLS_CERT=(files / "cluster.crt").read_text().replace("\n", " "),
            DQLITEPY_TLS_KEY=(files / "cluster.key").read_text().replace("\n", "\\n"),
            DQLITEPY_TLS_CA=certs / "ca.crt",
            DQLITEPY_TLS_CLIENT_CA=base64.b64encode((files / "clients.crt").read_bytes()).decode(),
            DQLITEPY_TLS_READER_CA=files / "readers.crt",
        )
        for member in [it.ready() for it in cluster.nodes]:
            assert [rights(member, it) for it in (writer, reader, cluster.token())] == ["writes", "SQLITE_READONLY", 401]
            assert not connects(member, as_member(*pair_in(certs / "client")))
        check_forwarding(first, second, writer)
        check_forwarding(second, first, writer)

        # A damaged pool stays as it was, and does not delay the removal of another one.
        (tmp_path / "damaged").write_text("damaged!")
        (tmp_path / "damaged").replace(first.dir / "clients.crt")
        (first.dir / "readers.crt").unlink()
        # An authority in both pools gives the fewer rights.
        shutil.copy(files / "clients.crt", files / "readers.crt")
        first.wait_for_log(KEPT)
        wait_until(lambda: rights(first, reader) == 401 and rights(second, writer) == "SQLITE_READONLY")
        assert rights(first, writer) == "writes"


def test_a_pool_that_has_lost_a_line_gives_a_reader_no_more_rights(own_member, tmp_path):
    member, certs = own_member, tmp_path / "certs"
    printed("certs", certs, member.address, "--client=client", "--reader=reader")
    shutil.copytree(certs / host(member), member.dir, dirs_exist_ok=True)
    clients, readers = member.dir / "clients.crt", member.dir / "readers.crt"
    clients.write_text(clients.read_text() + readers.read_text())
    token, lines = token_of(certs, "--read-only"), readers.read_text().splitlines(keepends=True)
    launch_without_secret(member).ready()
    assert [rights(member, it) for it in (token_of(certs), token)] == ["writes", "SQLITE_READONLY"]
    (tmp_path / "damaged").write_text("".join(lines[:3] + lines[4:]))
    (tmp_path / "damaged").replace(readers)
    wait_until(lambda: KEPT in member.log() or rights(member, token) == "writes", 30, member.log)
    assert rights(member, token) == "SQLITE_READONLY"


@pytest.mark.parametrize("kind", ["ec -pkeyopt ec_paramgen_curve:P-384", pytest.param("rsa:2048", marks=pytest.mark.long)])
def test_a_client_below_the_members_root_is_no_member(own_member, tmp_path, kind):
    member, root = own_member, certify(tmp_path / "root")
    servers, clients = certify(tmp_path / "servers", issuer=root), certify(tmp_path / "clients-ca", issuer=root, kind=kind)
    own, peer, client = (certify(tmp_path / f"leaf{n}", host(member), it) for n, it in enumerate([servers, servers, clients]))
    token = token_of(tmp_path)
    launch_without_secret(
        member, DQLITEPY_TLS_CERT=own[0], DQLITEPY_TLS_KEY=own[1], DQLITEPY_TLS_CA=root[0], DQLITEPY_TLS_CLIENT_CA=clients[0]
    ).ready()
    assert rights(member, token) == "writes"
    assert connects(member, as_member(*peer)) and not connects(member, as_member(*client))
    shutil.copy(root[1], clients[1])
    assert "does not belong" in run("token", f"--certs={tmp_path}", "--database=app.db").stderr
