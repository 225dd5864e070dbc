"""TLS between hosts, where no Unix socket bypasses it: the steps of docs/operating/security.md, and certificates' rights."""

import json
import re
import signal
import time

import pytest
import support

from . import tls_hosts as wire
from .tls_hosts import Hosts, Peer, text, word

MANUAL = re.findall(r"```sh\n(.*?)```", (support.ROOT / "docs/operating/security.md").read_text(), re.DOTALL)
CREATE, STEP_1, STEP_2, STEP_3 = ([line.strip() for line in block.strip().splitlines()] for block in MANUAL)
ALL = "db1:9001,db2:9001,db3:9001"
READ_ONLY, CANNOT_OPEN, NOT_AUTHORISED = 8, 14, 23


@pytest.fixture
def hosts(site):
    return Hosts(site)


def using(folder):
    return f"--cert {folder}/cluster.crt --key {folder}/cluster.key"


def serve_alone(hosts, folder="certs/db1", settings=""):
    hosts.ok(f"mkdir -p data; cp -pr {folder} data/db1")
    hosts.serve(1, f"{settings} dqlitepy serve data/db1 --address db1:9001")
    hosts.ok(f"dqlitepy {using(folder)} --create db1:9001 app.db 'CREATE TABLE t (a); INSERT INTO t VALUES (1)'")


def serve_three(hosts, options="", settings=""):
    for number in (1, 2, 3):
        hosts.start(number, f"{settings} dqlitepy serve data/db{number} --address db{number}:9001 --cluster {ALL}")
    for number in (1, 2, 3):
        hosts.wait_for_log(number, " serves ")
    wait_for_voters(hosts, f"{options} {ALL}")


def wait_for_voters(hosts, cluster, count=3):
    def vote():
        members = json.loads(hosts.run(f"dqlitepy status --json {cluster}").stdout or "{}").get("members", [])
        return [(member["role"], member["reachable"]) for member in members] == [("voter", True)] * count

    support.wait_until(vote, 30, f"{count} voters")


def rights(hosts, folder, number=1):
    """What the node lets the owner of a certificate do."""
    with Peer(hosts, folder, number) as peer:
        if peer.call(wire.LEADER) != 0:
            return "none"
        if peer.open() == 0 and peer.execute("BEGIN IMMEDIATE; ROLLBACK") == READ_ONLY:
            return "reader"
        return "client" if peer.call(wire.WEIGHT, word(0)) == NOT_AUTHORISED else "all"


@pytest.mark.long
def test_the_steps_of_the_manual_close_the_cluster(hosts):
    serve_three(hosts, settings="DQLITEPY_REQUIRE_TLS=no")
    hosts.ok(f"dqlitepy --create {ALL} app.db 'CREATE TABLE t (a)'")
    hosts.ok(*CREATE)

    def restart(lines):
        for number in (1, 2, 3):
            *before, serve = (line.replace("db1", f"db{number}") for line in lines)
            for line in before:
                hosts.ok(line, number)
            hosts.stop(number)
            hosts.serve(number, serve)
            # With the node's variable the directory is enough, whichever members use TLS by now.
            hosts.ok(f"{serve.partition('dqlitepy')[0]} dqlitepy data/db{number} app.db 'INSERT INTO t VALUES (1)'")

    restart(STEP_1)
    assert hosts.ok(f"dqlitepy {ALL} app.db 'SELECT count(*) FROM t'") == "3\n"
    assert hosts.ok(*STEP_2) == "1\n"
    restart(STEP_3)
    assert hosts.ok(*STEP_2) == "1\n"
    assert [rights(hosts, None, number) for number in (1, 2, 3)] == ["none"] * 3
    for command in (f"{ALL} app.db 'SELECT * FROM t'", f"transfer --yes {ALL}"):
        refused = hosts.run(f"dqlitepy {command}")
        assert refused.returncode == 1
        assert "DQLITEPY_TLS_CERT" in refused.stderr
    wait_for_voters(hosts, "data/db2")
    wait_for_voters(hosts, "data/db2/cluster.yaml")


def test_a_member_gets_a_snapshot_over_tls(hosts):
    """The leader sends the snapshot from its pages, as many pieces of one message."""
    hosts.ok(*CREATE)
    serve_alone(hosts)
    client = f"dqlitepy {using('certs/db1')}"
    numbers = "WITH RECURSIVE n(i) AS (VALUES (1) UNION ALL SELECT i + 1 FROM n LIMIT 1000)"
    fill = f"INSERT INTO t {numbers} SELECT randomblob(3900) FROM n"
    hosts.ok(f"{client} db1:9001 app.db '{';'.join([fill] * 12)}'")
    summary = "app.db 'SELECT count(*), sum(length(a)), max(hex(a)) FROM t; PRAGMA integrity_check'"
    expected = hosts.ok(f"{client} db1:9001 {summary}")

    hosts.ok("cp -pr certs/db2 data/db2")
    hosts.serve(2, "dqlitepy serve data/db2 --address db2:9001 --cluster db1:9001,db2:9001")
    # A node serves after five seconds, even if it has not caught up by then.
    wait_for_voters(hosts, f"{using('certs/db1')} db1:9001", 2)
    assert list((hosts.work / "data/db2").glob("snapshot-*")), "the member got entries instead"
    hosts.ok(f"dqlitepy transfer --yes {using('certs/db1')} db1:9001 db2:9001")
    assert hosts.ok(f"{client} db2:9001 {summary}") == expected


def test_a_node_stays_closed_without_the_setting(hosts):
    def restart(settings=""):
        hosts.stop(1, signal.SIGKILL)
        hosts.serve(1, f"{settings} dqlitepy serve data/db1")
        return rights(hosts, None)

    hosts.ok("mkdir -p data")
    hosts.serve(1, "dqlitepy serve data/db1 --address db1:9001 --require-tls no")
    hosts.ok(*CREATE)
    hosts.ok(STEP_1[0])
    assert restart() == "none"
    assert restart("DQLITEPY_TLS_PLAIN=1") == "all"
    assert restart() == "none"
    # One start at which the certificates were not mounted.
    hosts.ok("rm data/db1/cluster.crt data/db1/cluster.key")
    assert restart("DQLITEPY_REQUIRE_TLS=no") == "all"
    hosts.stop(1)
    assert "has no certificate" in hosts.run("timeout 20 dqlitepy serve data/db1", 1).stderr
    hosts.serve(1, "DQLITEPY_REQUIRE_TLS=no dqlitepy serve data/db1")
    hosts.ok(STEP_1[0])
    assert restart() == "none"


@pytest.mark.parametrize("setting", ["DQLITEPY_TLS_PLAIN=0", "DQLITEPY_TLS_READER_CA=readers.crt"])
def test_a_setting_that_needs_a_certificate_is_not_ignored(hosts, setting):
    refused = hosts.run(f"{setting} timeout 20 dqlitepy serve data --address db1:9001", 1)
    assert refused.returncode == 1
    assert "has no certificate" in refused.stderr


def create_common_root(hosts):
    hosts.authority("root")
    for name in ("members", "clients", "others"):
        hosts.authority(name, "root")
    hosts.authority("team", "clients")
    hosts.certificate("node", "members", "members", "root")
    hosts.certificate("app", "clients", "clients", "root")


@pytest.mark.parametrize("clients", ["clients.crt", "clients.crt root.crt", "root.crt"])
@pytest.mark.parametrize("members", ["root.crt", "members.crt root.crt"])
def test_a_common_root_does_not_make_a_client_a_member(hosts, members, clients):
    create_common_root(hosts)
    hosts.certificate("padded", "team", "members", "root", "clients", "others", "team")
    hosts.ok(f"cat {members} > members.pem; cat {clients} > clients.pem; mkdir -p data/db1")
    settings = "DQLITEPY_TLS_CERT=node/cluster.crt DQLITEPY_TLS_KEY=node/cluster.key"
    settings += " DQLITEPY_TLS_CA=members.pem DQLITEPY_TLS_CLIENT_CA=clients.pem"
    hosts.serve(1, f"{settings} dqlitepy serve data/db1 --address db1:9001")
    assert [rights(hosts, folder) for folder in ("node", "app", "padded")] == ["all", "client", "client"]
    hosts.wait_for_log(1, "remove that root from the members' pool")


def test_a_client_does_not_pass_for_a_member_that_is_called(hosts):
    """Its certificate is valid for a member's name and for both purposes."""
    create_common_root(hosts)
    hosts.serve(1, "DQLITEPY_TLS_CERT=app/cluster.crt DQLITEPY_TLS_KEY=app/cluster.key dqlitepy serve one --address db1:9001")
    hosts.ok("cp clients.crt node/")
    refused = hosts.run("timeout 60 dqlitepy serve node --address db2:9001 --cluster db1:9001,db2:9001", 2)
    assert "is not that of a member" in refused.stderr


def test_removing_a_pool_does_not_promote_its_clients(hosts):
    create_common_root(hosts)
    hosts.ok("cp clients.crt node/")
    serve_alone(hosts, "node")
    hosts.ok("rm data/db1/clients.crt")
    hosts.wait_for_log(1, "former clients would become members")
    assert rights(hosts, "app") == "client"


def test_pools_come_and_go_while_the_node_runs(hosts):
    hosts.ok("dqlitepy certs certs db1:9001")
    serve_alone(hosts)
    hosts.ok("dqlitepy certs certs --client app --reader reports --admin ops")

    def wait_for(*wanted):
        found = lambda: tuple(rights(hosts, f"certs/{name}") for name in ("app", "reports", "ops"))  # noqa: E731
        support.wait_until(lambda: found() == wanted or time.sleep(0.2), 15, found)

    wait_for("none", "none", "none")
    hosts.ok("cp certs/db1/clients.crt certs/db1/readers.crt certs/db1/admins.crt data/db1")
    wait_for("client", "reader", "all")
    with Peer(hosts, "certs/app") as client, Peer(hosts, "certs/reports") as reader:
        assert (client.open(), client.execute("BEGIN IMMEDIATE"), reader.open()) == (0, 0, 0)
        # A renewal that is half done must not keep them in.
        hosts.ok("rm data/db1/clients.crt; : > data/db1/admins.crt; echo broken > data/db1/cluster.key")
        wait_for("none", "reader", "none")
        assert (client.execute("COMMIT"), reader.execute("SELECT 1")) == (None, 0)


def test_an_administrator_changes_the_cluster_and_is_no_member(hosts):
    hosts.ok(*CREATE)
    hosts.ok("mkdir data; cp -pr certs/db? data")
    admin = using("certs/ops")
    serve_three(hosts, admin)

    def status_under_db2():
        """On a busy machine an election may follow the transfer."""
        hosts.ok(f"dqlitepy transfer --yes {admin} {ALL} db2:9001")
        found = json.loads(hosts.ok(f"dqlitepy status --json {admin} {ALL}"))
        return found["leader"] == "db2:9001" and found

    status = support.wait_until(status_under_db2, 5, "db2 leads")
    (third,) = (member["id"] for member in status["members"] if member["address"] == "db3:9001")
    for kind in (wire.CONNECT, wire.PULSE):
        with Peer(hosts, "certs/ops") as peer:
            assert peer.call(kind, word(third) + text("db3:9001")) is None
    hosts.wait_for_log(1, "was used for a raft connection")
    for name in ("app", "reports"):
        assert "not to change the cluster" in hosts.run(f"dqlitepy remove --yes {using(f'certs/{name}')} {ALL} db3:9001").stderr
    hosts.ok(f"dqlitepy remove --yes {admin} {ALL} db3:9001")
    hosts.stop(3, signal.SIGKILL)
    hosts.ok("rm -r data/db3; cp -pr certs/db3 data")
    hosts.serve(3, "dqlitepy serve data/db3 --address db3:9001")
    hosts.ok(f"dqlitepy add --yes {admin} db1:9001,db2:9001 db3:9001")


WRITES = [
    "INSERT INTO t VALUES (2)",
    "INSERT INTO t VALUES (2) RETURNING a",
    "WITH n AS (SELECT 2) INSERT INTO t SELECT * FROM n",
    "UPDATE t SET a = 2",
    "DELETE FROM t",
    "DROP TABLE t",
    "ALTER TABLE t ADD b",
    "CREATE INDEX i ON t (a)",
    "CREATE TEMP TABLE u (a)",
    "INSERT INTO words (words) VALUES ('optimize')",
    "BEGIN IMMEDIATE",
    "ANALYZE",
    "VACUUM",
    "VACUUM INTO ''",
    "ATTACH '' AS other",
    "PRAGMA query_only = 0",
    "pragma main.\"QUERY_ONLY\"('off')",
    "EXPLAIN PRAGMA query_only = 0",
    "PRAGMA user_version = 7",
    "PRAGMA writable_schema = ON",
    "PRAGMA max_page_count = 1",
    "PRAGMA incremental_vacuum",
    "PRAGMA optimize",
    "PRAGMA delete_database",
]


def test_a_reader_changes_nothing_whatever_it_sends(hosts):
    hosts.ok(*CREATE)
    serve_alone(hosts)
    tables = (
        "CREATE VIRTUAL TABLE words USING fts5(a); INSERT INTO words VALUES ('x'); CREATE VIRTUAL TABLE r USING rtree(i, a, b)"
    )
    hosts.ok(f'dqlitepy {using("certs/app")} db1:9001 app.db "{tables}"')

    def content():
        with Peer(hosts, "certs/reports") as peer:
            assert peer.call(wire.DUMP, text("app.db")) == 0
            return peer.answer

    before, refused = content(), (READ_ONLY, NOT_AUTHORISED)
    with Peer(hosts, "certs/reports") as peer:
        assert peer.open("new.db") == CANNOT_OPEN
        assert peer.open() == 0
        for sql in WRITES:
            assert peer.execute(sql) in refused, sql
            assert peer.execute(f"SELECT 1; {sql}") in refused, sql
            assert peer.call(wire.QUERY_SQL, word(0) + text(sql)) in refused, sql
            if peer.call(wire.PREPARE, word(0) + text(sql)) not in refused:
                statement = peer.answer[:8]
                assert peer.call(wire.EXEC, statement) in refused, sql
                assert peer.call(wire.QUERY, statement) in refused, sql
        # A bulk request: its one value is a further statement.
        assert peer.execute("BEGIN") == 0
        further = bytes([1, 3]).ljust(8, b"\0") + text(WRITES[0])
        assert peer.call(wire.EXEC_SQL, word(0) + text(WRITES[0]) + further, extra=3) == READ_ONLY
        assert peer.call(wire.EXEC_SQL, word(0) + text("SELECT 1") + further, extra=3) == 0
        assert peer.execute("COMMIT") == 0
    member = word(9) + text("db2:9001")
    for kind in (wire.ADD, wire.ASSIGN, wire.REMOVE, wire.TRANSFER, wire.WEIGHT, wire.JOIN):
        with Peer(hosts, "certs/reports") as peer:
            assert peer.call(kind, word(9) + word(0) if kind == wire.ASSIGN else member) == NOT_AUTHORISED
    for kind in (wire.STAGE, wire.COMMIT_PAGES):
        with Peer(hosts, "certs/reports") as peer:
            assert (peer.open(), peer.call(kind)) == (0, NOT_AUTHORISED)
    assert content() == before
    with Peer(hosts, "certs/db1") as peer:
        assert peer.call(wire.DUMP, text("new.db")) != 0
    reads = (
        "SELECT * FROM t; SELECT * FROM words('x'); SELECT * FROM r; SELECT name FROM pragma_table_info('t'); PRAGMA quick_check"
    )
    assert hosts.ok(f'dqlitepy {using("certs/reports")} db1:9001 app.db "{reads}"') == "1\nx\na\nok\n"
    assert "CREATE TABLE t" in hosts.ok(f"dqlitepy {using('certs/reports')} db1:9001 app.db .dump")


def test_a_reader_is_one_on_loopback_too(hosts):
    hosts.ok("dqlitepy certs certs 127.0.0.1 --reader reports")
    hosts.serve(1, "dqlitepy serve certs/127.0.0.1 --address 127.0.0.1:9001")
    hosts.ok("dqlitepy --create 127.0.0.1:9001 app.db 'CREATE TABLE t (a)'", 1)
    assert "readonly" in hosts.run(f"dqlitepy {using('certs/reports')} 127.0.0.1:9001 app.db 'DROP TABLE t'", 1).stderr


def test_a_wrong_certificate_fails_before_the_deadline(hosts):
    """The third member is down."""
    hosts.ok("dqlitepy certs certs db1,db2 && dqlitepy certs other db1 --client app")
    serve_alone(hosts)
    hosts.ok("cp -pr certs/db1 two")
    hosts.serve(2, "dqlitepy serve two --address db2:9001")
    for options, advice in (
        ("", "--tls-secret"),
        (using("other/app"), "neither in the trusted pool nor signed"),
        (f"{using('other/app')} --ca certs/ca.crt", "does not accept the certificate of this side"),
    ):
        for command in (f"{options} db1:9001 app.db 'SELECT 1'", f"{options} {ALL} app.db 'SELECT 1'", f"status {options} {ALL}"):
            done = hosts.run(f"dqlitepy {command}")
            assert done.returncode == 1, command
            assert "no connection is possible" in done.stderr + done.stdout
            assert advice in done.stderr + done.stdout
            assert "retry is safe" not in done.stderr


@pytest.mark.parametrize(
    ("earlier", "command"),
    [
        ("", "certs db1:9001 --client db1"),
        ("", "certs db1:9001 --reader app --admin app"),
        ("", "certs db1,10.0.0.1 db1,10.0.0.2"),
        ("dqlitepy certs certs db1", "certs db2 --client db1"),
        ("dqlitepy certs certs db1 --client app", "certs app"),
        ("dqlitepy certs certs db1 --reader app", "certs db1 --admin app"),
        ("dqlitepy certs certs db1; rm certs/ca.key", "certs db1"),
    ],
)
def test_certs_overwrites_nothing_of_another_owner(hosts, earlier, command):
    hosts.ok(earlier)
    files = lambda: {path: path.read_bytes() for path in hosts.work.glob("certs/**/*") if path.is_file()}  # noqa: E731
    before = files()
    assert "nothing was written" in hosts.run(f"dqlitepy certs {command}").stderr
    assert files() == before


def test_the_advice_for_a_key_on_a_read_only_mount_can_be_followed(hosts):
    hosts.ok("dqlitepy certs certs db1; chmod 644 certs/db1/cluster.key")
    status = f"dqlitepy status --timeout 1 {using('certs/db1')} db1:9001"
    assert "chmod 600" in hosts.run(status).stderr
    mounted = f"mount --bind certs/db1 certs/db1; mount -o remount,bind,ro certs/db1; {status}"
    advice = hosts.run(mounted).stderr
    assert "defaultMode: 0440" in advice
    assert "fsGroup" in advice
    assert "chmod" not in advice
    hosts.ok("chmod 440 certs/db1/cluster.key")
    assert "other users" not in hosts.run(mounted).stderr


def test_algorithms_that_are_not_supported_are_named(hosts):
    p521 = "ec -pkeyopt ec_paramgen_curve:P-521"
    hosts.authority("root")
    hosts.authority("wide", key=p521)
    hosts.certificate("node", "root", "root", "wide")
    serve_alone(hosts, "node")
    for name, signer, key, options, algorithm in (
        ("sha1", "root", "", "-sha1", "ECDSA with SHA-1"),
        ("signer", "wide", "", "", "ECDSA on P-521"),
        ("curve", "root", p521, "", "ECDSA on P-521"),
        ("edwards", "root", "ed448", "", "Ed448"),
        ("short", "root", "rsa:1024", "", "RSA with 1024 bits"),
    ):
        hosts.certificate(name, signer, "root", "wide", key=key, options=options)
        assert algorithm in hosts.run(f"dqlitepy {using(name)} db1:9001 app.db 'SELECT 1'").stderr
    hosts.wait_for_log(1, "the client's certificate is signed using ECDSA with SHA-1")
