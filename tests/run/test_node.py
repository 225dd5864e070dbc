"""The node of `run`: whom it serves, how many connections it takes, and its storage mode."""

import os
import re
import sys
from contextlib import ExitStack, contextmanager

import pytest
from support import PROGRAM, wait_until, wire

from .hosts import IDLE, execute

OWNER, STRANGER = 12345, 12346
CREATE = "CREATE TABLE t(a); INSERT INTO t VALUES ('secret')"
as_root = pytest.mark.needs("root")


def as_user(user):
    """The capability lets the user reach the build and the test's folder. It means nothing to the node."""
    capability = ["--inh-caps=+dac_override", "--ambient-caps=+dac_override", "--securebits=+no_setuid_fixup"]
    return ["setpriv", f"--reuid={user}", f"--regid={user}", "--clear-groups", *capability]


@contextmanager
def effective_user(user):
    os.seteuid(user)
    try:
        yield
    finally:
        os.seteuid(0)


def start(host, *options, user=0):
    """Starts `run` without an address of the test's choice."""
    host.spawn_command(*as_user(user), PROGRAM, "run", "--dir", host.dir, "--databases", host.folder, *options, "--", *IDLE)
    host.address = re.search(r"the node at (\S+) serves", host.ready().log())[1]


def answers_by_tcp(host, user, first=b""):
    host.address.encode("idna")  # Only root may be able to import the codec.
    with effective_user(user):
        client = wire.Wire(host.address, first + wire.VERSION)
    with client:
        kind, _, body = client.request(wire.LEADER, wire.word(0))
    assert kind == wire.NODE or b"this node is private" in body
    return kind == wire.NODE


def serves(host, user):
    """Asks with the program, which prefers the Unix socket, and as another driver would."""
    done = execute(*as_user(user), PROGRAM, host.address, "dqlitepy-run", "SELECT 1", check=False)
    assert done.returncode == 0 or "this node is private" in done.stderr, done.stderr
    assert answers_by_tcp(host, user) == (done.returncode == 0)
    return done.returncode == 0


@as_root
@pytest.mark.parametrize("owner", [0, OWNER])
def test_a_new_node_serves_only_its_user_root_and_the_program(host, owner):
    start(host, user=owner)
    host.sql("app.db", CREATE)
    assert serves(host, owner) and serves(host, 0) and not serves(host, STRANGER)
    assert not answers_by_tcp(host, STRANGER, b"dqpy-key" + b"0" * 32)
    assert (host.dir / "private.key").stat().st_mode & 0o777 == 0o600
    # Like a worker of php-fpm.
    worker = "import os, sqlite3; os.environ.clear(); print(*sqlite3.connect('app.db').execute('SELECT a FROM t').fetchone())"
    assert host.attach(*as_user(STRANGER), sys.executable, "-c", worker).stdout == "secret\n"
    assert not serves(host, STRANGER)

    # The kernel reports a closed socket as root's.
    host.worker.pause()
    with effective_user(STRANGER), wire.Wire(host.address) as client:
        client.send(wire.message(wire.WEIGHT, wire.word(77)))
    host.worker.resume()
    assert serves(host, 0)
    with wire.Wire(host.address) as client:
        assert client.call(wire.DESCRIBE, wire.word(0), wire.METADATA)[8:16] == wire.word(0)


def test_a_private_node_cannot_be_open(host):
    done = host.once("--private", "--require-tls=no", check=False)
    assert done.returncode == 78 and "contradicts" in done.stderr


def test_new_directories_use_file_mode_and_others_keep_theirs(hosts, monkeypatch):
    monkeypatch.delenv("DQLITEPY_STORAGE", raising=False)
    cluster = hosts(2)
    # A first start that ends before the cluster has formed.
    cluster[2].start().wait_for_log("goes on trying")
    cluster[2].stop()
    for options in (["--storage", "memory"], []):
        for host in [cluster[1].start(*options), cluster[2].start()]:
            host.ready()
        assert [(host.dir / "pages").exists() for host in cluster.nodes] == [False, True]
        for host in cluster.nodes:
            host.kill()


WORKERS = """
import os, sqlite3, subprocess, sys
def connect(name):
    db = sqlite3.connect(f"{name}.db", isolation_level=None)
    db.execute("CREATE TABLE t AS SELECT 1 AS a")
    return db
level = int(sys.argv[1])
writer, reader, *idle = [connect(f"{level}-{number}") for number in range(20)]
writer.executescript("BEGIN; INSERT INTO t VALUES (2)")
reader.executescript("BEGIN; SELECT * FROM t")
subprocess.run([*sys.orig_argv[:3], str(level - 1), *sys.argv[2:]] if level else sys.argv[2:], check=True)
for db in (reader, *idle):
    db.execute("INSERT INTO t VALUES (2)")
for db in (writer, reader, *idle):
    db.commit()
    assert db.execute("SELECT a FROM t").fetchall() == [(1,), (2,)]
"""


def start_with_64_connections(host):
    host.spawn_command("prlimit", "--nofile=256", *host.run_words([], IDLE))
    host.ready()


@pytest.mark.long
def test_idle_connections_of_the_program_make_room(host):
    start_with_64_connections(host)
    assert "0-19.db" in host.attach(sys.executable, "-c", WORKERS, 3, PROGRAM, "folder", "list", host.dir).stdout


def test_a_full_node_says_so(host):
    start_with_64_connections(host)
    with ExitStack() as clients:
        for _ in range(64 + 16):  # with the reserve for administration
            clients.enter_context(wire.Wire(host.address)).request(wire.LEADER, wire.word(0))
        # The timeout may expire before the node has answered.
        words = [PROGRAM, host.address, "dqlitepy-run", "SELECT 1", "--timeout", "1"]
        said = wait_until(lambda: re.search(".*connection limit of 64.*", execute(*words, check=False).stderr))
    assert "no leader" not in said[0]
