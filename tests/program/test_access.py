"""Who may use a node: one rule for every way in (docs/operating/security.md)."""

import json
import os
import re
import shutil
import socket
import sqlite3
import struct
import subprocess
import sys
from contextlib import closing, suppress
from pathlib import Path
from urllib.parse import urlencode

import pytest
from support import PROGRAM, ROOT, host_and_port, wait_until, wire
from support.godqlite import Demo
from support.harness import Cluster
from support.network import Namespaces, call_in
from support.program import Server, all_vote, run, status
from support.releases import EARLIER_PROGRAM, needs_earlier
from support.sharing import Interpreter, Raised

OWNER, STRANGER = 12345, 12346
PRIVATE, NEEDS_TLS = "this node is private", "DQLITEPY_TLS_CERT"
UNIT = re.search(
    r"^RestrictAddressFamilies=(.*)",
    (ROOT / "program/cli/dqlitepy.service").read_text(),
    re.MULTILINE,
)[1]
as_root = pytest.mark.needs("root")

# Each snippet can use the variables `keys`, `uri` and `marker`.
IN_PYTHON = {
    "open": "db.open('app.db', **keys).execute('SELECT 1')",
    "extension": "db.register_vfs(); c = sqlite3.connect(uri, uri=True); c.execute('PRAGMA user_version')",
    "marker": "db.register_vfs(); c = sqlite3.connect(marker); c.execute('PRAGMA user_version')",
    "django": "from django.conf import settings; from django.db import connection; "
    "settings.configure(DATABASES={'default': {'ENGINE': 'libdqlitepy.django', 'NAME': 'app.db', 'OPTIONS': keys}}); "
    "connection.cursor().execute('PRAGMA user_version')",
    "Node": "node = db.Node(keys.pop('address'), keys.pop('dir'), settings=keys); node.start()",
    "shim": "import dqlitepy; node = dqlitepy.Node(keys['address'], keys['dir']); node.start()",
}
every_way = pytest.mark.parametrize("way", ["open", "extension", "marker", "django", "Node", "serve", "run"])


def start(host, way, *, before=(), **settings):
    keys = {"dir": str(host.dir), "address": host.address, **settings}
    if way in IN_PYTHON:
        if way == "django":
            pytest.importorskip("django")
        marker = host.cluster.work / "marker.db"
        marker.write_text(
            "".join(
                [
                    "dqlitepy marker 1\n",
                    *(f"{key} = {value}\n" for key, value in keys.items()),
                    "end\n",
                ]
            )
        )
        uri = f"file:{host.cluster.work}/app.db?vfs=dqlitepy&alias=yes&{urlencode(keys)}"
        code = f"""
import logging, signal, sqlite3, libdqlitepy as db
db.log_to(logging.getLogger())
keys, uri, marker = {(keys, uri, str(marker))!r}
{IN_PYTHON[way]}
print("it serves now", flush=True)
signal.pause()
"""
        return host.spawn_command(*before, sys.executable, "-c", code)
    variables = {"DQLITEPY_TLS_PLAIN": keys.pop("tls_plain")} if "tls_plain" in keys else {}
    directory = keys.pop("dir")
    options = [f"--{key.replace('_', '-')}={value}" for key, value in keys.items()]
    rest = (
        [directory]
        if way == "serve"
        else [
            "--dir",
            directory,
            "--databases",
            f"{host.dir}-folder",
            "--",
            "sleep",
            "600",
        ]
    )
    return host.spawn_command(*before, PROGRAM, way, *options, *rest, **variables)


def restart(host, way, **settings):
    if host.alive:
        host.stop()
    start(host, way, **settings)
    host.wait_for_log(" serves ")


def as_user(user):
    """The capability lets the user reach the build and the test's folder. It means nothing to the node."""
    capability = [
        "--inh-caps=+dac_override",
        "--ambient-caps=+dac_override",
        "--securebits=+no_setuid_fixup",
    ]
    return [
        "setpriv",
        f"--reuid={user}",
        f"--regid={user}",
        "--clear-groups",
        *capability,
    ]


def refusal(address, user=None):
    """Asks over TCP without TLS, as go-dqlite's clients do. Returns "" if the node answers."""
    address.encode("idna")  # Only root may be able to import the codec.
    own = os.geteuid()
    os.seteuid(own if user is None else user)
    try:
        client = wire.Wire(address)
    finally:
        os.seteuid(own)
    with client:
        kind, _, body = client.request(wire.LEADER, wire.word(0))
    return "" if kind == wire.NODE else wire.Failure(body).text


def execute(*words, **options):
    return subprocess.run(
        [*map(str, words)],
        capture_output=True,
        text=True,
        timeout=120,
        check=False,
        **options,
    )


def ok(*words):
    done = run(*words)
    assert done.returncode == 0, done.stderr
    return done.stdout


@pytest.fixture
def host(tmp_path):
    with Cluster(tmp_path, 1, node=Server) as cluster:
        yield cluster[1]


@pytest.fixture
def three(tmp_path):
    with Cluster(tmp_path, 3, node=Server) as cluster:
        yield cluster


@pytest.fixture
def far(namespaces, tmp_path):
    """Two hosts whose environment waives nothing."""
    with Cluster(tmp_path, 2, network=Namespaces, node=Server) as cluster:
        cluster.net.is_trusted = False
        yield cluster


def wait_for_voters(cluster):
    for member in cluster.nodes:
        member.wait_for_log(" serves ")
    wait_until(lambda: all_vote(cluster), 30, lambda: status(cluster))


@as_root
@every_way
def test_on_loopback_a_node_serves_only_its_user_and_root(host, way):
    restart(host, way, before=as_user(OWNER))
    assert (refusal(host.address, OWNER), refusal(host.address, 0)) == ("", "")
    assert re.match(f"{PRIVATE}.* require_tls=no", refusal(host.address, STRANGER))
    # The program prefers the Unix socket of root's node.
    restart(host, way)
    assert PRIVATE in execute(*as_user(STRANGER), PROGRAM, "--create", host.address, "a.db", "SELECT 1").stderr
    restart(host, way, require_tls="no")
    assert refusal(host.address, STRANGER) == ""


@every_way
def test_beyond_loopback_a_node_needs_a_certificate(far, way):
    host = far[1]
    for settings in ({}, {"address": "127.0.0.1:9001", "bind": "0.0.0.0:9001"}):
        start(host, way, **settings)
        assert host.wait_for_exit() != 0
        assert re.search("has no certificate.*dqlitepy certs .* require_tls=no", host.log()), host.log()
        assert {it.name for it in host.dir.glob("*")} <= {"run.lock"}
    for waiver in (
        {"require_tls": "no"},
        {"before": ["env", "DQLITEPY_REQUIRE_TLS=no"]},
    ):
        restart(host, way, **waiver)
        assert call_in(far.net.name(2), lambda: refusal(host.address)) == ""


@as_root
def test_a_node_of_the_go_shim_is_private_where_it_can_be(host):
    pytest.importorskip("dqlitepy")
    without_netlink = filtered("AF_INET AF_INET6 AF_UNIX")
    restart(host, "shim", before=without_netlink)
    host.wait_for_log("it serves now")
    assert refusal(host.address, STRANGER) == "" and re.search("serves every user.*AF_NETLINK", host.log())
    host.stop()
    ok("recover", "--yes", host.dir)
    assert not (host.dir / "private.key").exists()
    restart(host, "shim")
    assert refusal(host.address) == "" and PRIVATE in refusal(host.address, STRANGER)
    restart(host, "shim", before=["env", "DQLITEPY_REQUIRE_TLS=no"])
    assert refusal(host.address, STRANGER) == ""
    # This start does not open a directory that has been private.
    restart(host, "shim", before=without_netlink)
    assert PRIVATE in refusal(host.address, STRANGER)


def install_certificate(host):
    name, certs = host.address.split(":")[0], host.cluster.work / "certs"
    ok("certs", certs, name)
    shutil.copytree(certs / name, host.dir, dirs_exist_ok=True)


@every_way
def test_a_certificate_means_tls_only(host, way):
    restart(host, way)
    install_certificate(host)
    for settings in ({}, {"require_tls": "no"}):
        restart(host, way, **settings)
        assert NEEDS_TLS in refusal(host.address)
    restart(host, way, tls_plain="yes")
    assert refusal(host.address) == ""


@as_root
def test_a_move_to_tls_does_not_open_a_private_node(host):
    install_certificate(host)
    restart(host, "serve", tls_plain="yes")
    assert refusal(host.address) == "" and f"{PRIVATE}: without TLS" in refusal(host.address, STRANGER)
    restart(host, "serve", tls_plain="yes", require_tls="no")
    assert refusal(host.address, STRANGER) == ""


def test_a_peer_that_has_closed_is_not_logged_as_a_stranger(host):
    restart(host, "serve")
    host.worker.pause()
    try:
        with socket.create_connection(host_and_port(host.address)) as peer:
            peer.sendall(struct.pack("<QIBBHQ", 1, 1, wire.LEADER, 0, 0, 0))
    finally:
        host.worker.resume()
    # The listener takes requests in turn.
    assert refusal(host.address) == ""
    host.stop()
    assert PRIVATE not in host.log()


def test_the_check_fails_while_a_certificate_is_unused(host):
    restart(host, "serve")
    ok("status", "--check", host.address)
    install_certificate(host)
    done = run("status", "--check", host.address)
    assert done.returncode != 0 and "does not use yet" in done.stdout + done.stderr


@as_root
def test_deleted_files_do_not_open_a_node(host):
    restart(host, "run")
    (host.dir / "private.key").unlink()
    restart(host, "serve")
    assert PRIVATE in refusal(host.address, STRANGER)
    assert (host.dir / "private.key").stat().st_mode & 0o777 == 0o600


WORKERS = {
    "open": ("c = db.open('app.db', **keys)", "c = db.open('app.db', **keys)"),
    "extension": (
        "c = sqlite3.connect(uri, uri=True)",
        "c = sqlite3.connect(uri, uri=True)",
    ),
    "Node": (
        "node = db.Node(keys['address'], keys['dir'], cluster=keys['cluster'].split(','), shared=True); node.start()",
        "c = db.connect(node, 'app.db')",
    ),
}


@as_root
@pytest.mark.parametrize("way", WORKERS)
def test_a_forked_worker_changes_its_user_and_reaches_every_member(three, tmp_path, way):
    own, (in_parent, in_child) = three[3], WORKERS[way]
    keys = {"dir": str(own.dir), "address": own.address, "cluster": three.list}
    with (
        closing(Interpreter()) as parent,
        Cluster(tmp_path / "other", 1, node=Server) as other,
    ):
        for member in (three[1], three[2]):
            member.serve()
        restart(other[1], "serve")
        parent(
            f"import sqlite3; db.register_vfs(); keys, uri = {(keys, f'file:/app.db?vfs=dqlitepy&alias=yes&{urlencode(keys)}')!r}"
        )
        parent(in_parent)
        # The cluster may not have formed yet.
        child = parent.fork()
        child(f"os.setuid({STRANGER})")
        child(f"{in_child}; c.execute('CREATE TABLE t(a)'); c.commit()")
        wait_until(lambda: all_vote(three), 30, lambda: status(three))
        for member in (three[2], three[3], three[1]):
            ok("transfer", "--yes", three.list, member.address)
            child("c.execute('INSERT INTO t VALUES (1)'); c.commit()")
        assert ok(three.list, "app.db", "SELECT count(*) FROM t") == "3\n"
        with pytest.raises(Raised, match=PRIVATE):
            child(f"db.open('app.db', cluster={other.list!r}).execute('SELECT 1')")


@as_root
def test_a_worker_under_run_changes_its_user_and_reaches_every_member(three):
    for member in three.nodes:
        start(member, "run", cluster=three.list)
    wait_for_voters(three)
    own = three[3]
    sql = "CREATE TABLE IF NOT EXISTS t(a); INSERT INTO t VALUES (1)"
    script = f"import sqlite3; sqlite3.connect('{own.dir}-folder/app.db').executescript({sql!r})"
    for member in (three[2], three[3], three[1]):
        ok("transfer", "--yes", three.list, member.address)
        ok(
            "run",
            "--attach",
            own.dir,
            "--",
            *as_user(STRANGER),
            sys.executable,
            "-c",
            script,
        )
        assert PRIVATE in refusal(member.address, STRANGER)
    assert ok(three.list, "app.db", "SELECT count(*) FROM t") == "3\n"


@as_root
def test_only_the_key_gets_a_connection_to_a_member(three):
    for member in three.nodes:
        member.serve()
    wait_for_voters(three)
    with closing(Interpreter()) as stranger:
        stranger(f"import socket; os.setuid({STRANGER})")

        def descriptors(key):
            request = b"dqpy-key" + key + b"dqpy-via" + three[2].address.ljust(64).encode()
            stranger(f"s = socket.socket(socket.AF_UNIX); s.connect('\\0dqlitepy/{three[1].address}'); s.sendall({request!r})")
            return stranger("len(socket.recv_fds(s, 1, 1)[1])")

        first, second = ((member.dir / "private.key").read_bytes().strip() for member in three.nodes[:2])
        assert (descriptors(first), descriptors(second)) == (1, 0)


def filtered(families):
    return [sys.executable, "-I", ROOT / "tests/support/families.py", families]


def test_a_cluster_on_loopback_forms_under_the_units_filter(three):
    for member in three.nodes:
        start(member, "serve", before=filtered(UNIT), cluster=three.list)
    wait_for_voters(three)


def test_without_netlink_only_a_lone_node_starts(three):
    host, before = three[1], filtered("AF_INET AF_INET6 AF_UNIX")
    start(host, "serve", before=before, cluster=three.list)
    assert host.wait_for_exit() == 1 and re.search("AF_NETLINK.* require_tls=no", host.log()), host.log()
    assert not host.dir.exists()
    restart(host, "serve", before=before)
    ok("--create", host.address, "app.db", "SELECT 1")
    assert re.search("AF_NETLINK.* require_tls=no", refusal(host.address))


@pytest.mark.needs("unshare -r")
def test_a_cluster_on_loopback_forms_in_user_namespaces(three):
    for member in three.nodes:
        start(member, "serve", before=["unshare", "-r"], cluster=three.list)
    wait_for_voters(three)
    if os.geteuid() == 0:
        assert PRIVATE in refusal(three[1].address, STRANGER)


@pytest.mark.needs("unshare -U")
def test_a_member_without_a_user_id_does_not_start(three):
    start(three[1], "serve", before=["unshare", "-U"], cluster=three.list)
    assert three[1].wait_for_exit() == 1 and re.search("user namespace.* require_tls=no", three[1].log()), three[1].log()


def test_commands_need_no_certificate(far, tmp_path):
    one, two = far.nodes

    def on(host, *words):
        done = execute(*host.command(PROGRAM, *words))
        assert done.returncode == 0, done.stderr

    for host in far.nodes:
        start(host, "run", cluster=far.list, require_tls="no")
    for host in far.nodes:
        host.wait_for_log(" serves ")
    on(
        one,
        "run",
        "--attach",
        one.dir,
        "--",
        sys.executable,
        "-c",
        f"import sqlite3; sqlite3.connect('{one.dir}-folder/a.db').execute('CREATE TABLE t(a)')",
    )
    two.stop()
    on(two, "move", "--yes", "--address", f"{far.net.host(2)}:9002", two.dir)
    one.stop()
    on(one, "recover", "--yes", one.dir)
    on(one, "folder", "list", one.dir)
    on(one, "folder", "export", one.dir)
    exported = Path(f"{one.dir}-folder/a.db")
    with closing(sqlite3.connect(exported)) as plain:
        assert plain.execute("SELECT name FROM sqlite_master").fetchall() == [("t",)]
    on(
        one,
        "convert",
        exported,
        "--address",
        one.address,
        "--dir",
        tmp_path / "converted",
    )
    assert exported.read_text().startswith("dqlitepy marker")


NAMES = ["tls-only", "tls-optional", "restore-pending", "private.key"]


@pytest.mark.parametrize("way", ["open", "serve", "run", "secret"])
def test_a_first_start_leaves_the_users_files(host, tmp_path, way):
    host.dir.mkdir()
    for name in NAMES:
        (host.dir / name).write_text("mine")
    ok("secret", tmp_path / "secret")
    restart(host, "serve", tls_secret=tmp_path / "secret") if way == "secret" else restart(host, way)
    host.stop()
    assert [(host.dir / name).read_text() for name in NAMES] == ["mine"] * len(NAMES)


def test_a_restore_refuses_the_users_file(host, tmp_path):
    host.dir.mkdir()
    (host.dir / "restore-pending").write_text("mine")
    start(host, "serve", restore_from=tmp_path / "store")
    assert host.wait_for_exit() == 1 and "move the file away" in host.log(), host.log()
    assert (host.dir / "restore-pending").read_text() == "mine"


def test_go_dqlite_of_the_same_user_joins_on_loopback(go, three, tmp_path):
    restart(three[1], "serve")
    three[2].serve([three[1]])
    three[2].wait_for_log(" serves ")
    demo = Demo(go, tmp_path, three[3].address, join=three[1].address)
    try:
        wait_until(lambda: all_vote(three), 30, lambda: status(three))
        assert demo.put("key", "value") and ok(three.list, "demo", "SELECT value FROM model WHERE key = 'key'") == "value\n"
    finally:
        demo.end()


@needs_earlier
@pytest.mark.parametrize("place", ["loopback", pytest.param("beyond", marks=pytest.mark.needs("networks"))])
def test_a_plain_cluster_upgrades_member_by_member(tmp_path, place):
    beyond = {"network": Namespaces} if place == "beyond" else {}
    with Cluster(tmp_path, 3, node=Server, **beyond) as cluster:
        cluster.net.is_trusted = False

        def sql(text):
            done = execute(*cluster[1].command(EARLIER_PROGRAM, "--create", cluster.list, "app.db", text))
            assert done.returncode == 0, done.stderr
            return done.stdout

        def all_vote():
            with suppress(ValueError):
                members = json.loads(execute(*cluster[1].command(PROGRAM, "status", "--json", cluster.list)).stdout)["members"]
                return [(it["role"], it["reachable"]) for it in members] == [("voter", True)] * 3

        for member in cluster.nodes:
            member.arguments = ("--require-tls", "no") if beyond else ()
            member.serve(program=EARLIER_PROGRAM)
        wait_until(all_vote, 30, "three voters")
        sql("CREATE TABLE t(a)")
        for member in cluster.nodes:
            member.stop()
            member.serve()
            member.wait_for_log(" serves ")
            wait_until(all_vote, 30, "three voters")
            sql("INSERT INTO t VALUES (1)")
        assert sql("SELECT count(*) FROM t") == "3\n"
