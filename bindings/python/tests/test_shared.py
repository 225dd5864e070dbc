"""Processes that share a node."""

import ctypes
import logging
import os
import shutil
import signal
import subprocess
import tempfile
from contextlib import ExitStack, closing

import pytest
from sqlalchemy import create_engine, exc
from support import LIBRARY, free_address, wait_until
from support.harness import SLOW_TIMERS
from support.sharing import Interpreter, Raised

import libdqlitepy as db

RUNS = "node.state()['runs_here']"
ROWS = "[a for a, in c.execute('SELECT a FROM t')]"


@pytest.fixture
def origin():
    with closing(Interpreter()) as origin:
        yield origin


@pytest.fixture
def place(address, tmp_path):
    return address, str(tmp_path / "node")


@pytest.fixture
def worker(origin, place):
    """Starts a process with `node` and its connection `c`."""

    def start(**options):
        process = origin.fork()
        process(f"node = db.Node(*{place}, shared=True, **{options}); node.start()")
        process("c = db.connect(node, autocommit=True, replay=True); c.execute('CREATE TABLE IF NOT EXISTS t (a)')")
        return process

    return start


def call(name, node, *arguments):
    return getattr(ctypes.CDLL(str(LIBRARY)), f"dqlitepy_node_{name}")(ctypes.c_uint64(node.handle), *arguments)


def figure(node, name):
    return sum(sample["value"] for sample in node.metrics()[f"dqlitepy_node_{name}"]["samples"])


def local_reads(node):
    return figure(node, "linearizable_reads_total") + figure(node, "bounded_reads_total")


@pytest.mark.parametrize("end", ["kill", "node.close()", "node.stop()"])
def test_a_transaction_outlives_the_process_that_runs_the_node(worker, end):
    first, second = worker(), worker()
    assert first(RUNS)
    assert not second(RUNS)
    second("c.execute('BEGIN'); c.execute('INSERT INTO t VALUES (1)')")
    first.kill() if end == "kill" else first(end)
    second("c.execute('INSERT INTO t VALUES (2)'); c.execute('COMMIT')")
    assert worker()(ROWS) == [1, 2]
    assert second(RUNS)


def test_workers_that_start_together_get_one_node_and_one_port(origin, tmp_path):
    workers = [origin.fork() for _ in range(4)]
    for process in workers:
        process.send(f"node = db.Node('127.0.0.1:0', {str(tmp_path / 'a' / 'b')!r}, shared=True); node.start()")
    for process in workers:
        process.receive()
    assert sum(process(RUNS) for process in workers) == 1
    assert len({process("node.address + node.state()['cluster_id']") for process in workers}) == 1


@pytest.mark.parametrize(("first", "second"), [(False, False), (False, True), (True, False)])
def test_the_error_of_a_second_process_names_the_setting(origin, place, first, second):
    origin(f"node = db.Node(*{place}, shared={first}); node.start()")
    with closing(db.Node(*place, shared=second)) as node, pytest.raises(db.Error, match=r"in use.*DQLITEPY_SHARED=yes"):
        node.start()


def test_contradictions_are_refused(worker, place):
    first = worker(storage="file")
    for options, named in [
        ({"address": free_address()}, "different address"),
        ({"bind_address": free_address()}, "bind address"),
        ({"storage": "memory"}, "file mode"),
        ({"memory_limit": 32 << 20}, "higher memory limit"),
        ({"auto_recovery": False, "reader_extensions": True, "weight": 2}, r"different reader_extensions, auto_recovery\."),
        ({"node_id": 5}, "not to node 5"),
        ({"cluster_id": "1" * 32}, "pinned"),
    ]:
        node = db.Node(**{"address": place[0], "data_dir": place[1], **options}, shared=True)
        with closing(node), pytest.raises(db.Error, match=named) as refusal:
            node.start()
        assert refusal.value.code == 2
    worker(timeout_ms=50_000, cluster_id=first("node.state()['cluster_id']"))("node.close()")
    first("node.close()")
    assert worker(auto_recovery=False, storage="memory")(RUNS)
    wait_until(lambda: not is_in_file_mode(place))


def is_in_file_mode(place):
    return os.path.exists(f"{place[1]}/pages")


def test_other_settings_apply_at_the_takeover(origin, place, caplog):
    """This process replaces two workers."""
    first, second, limit = origin.fork(), origin.fork(), 123_456_789
    for process in (first, second):
        process(f"node = db.Node(*{place}, shared=True, storage='memory', memory_limit={limit}); node.start()")
    second("c = db.connect(node, autocommit=True); c.execute('CREATE TABLE t AS SELECT 1 AS a')")
    with pytest.raises(db.Error, match="higher memory limit"):
        db.Node(*place, shared=True, memory_limit=limit - 1).start()
    db.log_to(logging.getLogger())
    try:
        with db.Node(*place, shared=True, storage="file", memory_limit=2 * limit, slow_statement_ms=500) as node:
            wait_until(lambda: "runs the node: storage, memory limit, slow statement threshold" in caplog.text)
            assert not is_in_file_mode(place)
            first("node.close()")
            assert second(ROWS) == [1]
            second("node.close()")
            wait_until(lambda: node.state()["runs_here"])
            assert db.connect(node).execute("SELECT a FROM t").fetchall() == [(1,)]
            assert (is_in_file_mode(place), figure(node, "memory_limit_bytes")) == (True, 2 * limit)
    finally:
        db.log_to(None)


def test_a_takeover_does_not_convert_back(worker, place):
    first, old, new = worker(storage="memory"), worker(storage="memory"), worker(storage="file")
    old.pause()
    first.kill()
    new("c.execute('INSERT INTO t VALUES (1)'); node.close()")
    os.kill(old.pid, signal.SIGCONT)
    assert old(ROWS) == [1]
    worker()  # its start waits until the node has announced its mode
    with pytest.raises(Raised, match="file mode"):
        worker(storage="memory")


def test_memory_mode_is_refused_during_a_takeover_too(worker):
    first, second = worker(storage="file"), worker()
    second.pause()
    first("node.close()")
    with pytest.raises(Raised, match="file mode"):
        worker(storage="memory")


def test_a_plain_handle_of_the_same_process_outlives_the_shared_one(place):
    with db.Node(*place, shared=True) as shared, db.Node(*place) as plain:
        connection = db.connect(plain, autocommit=True)
        shared.close()
        connection.execute("CREATE TABLE t AS SELECT 1 AS a")
        assert connection.execute("SELECT a FROM t").fetchall() == [(1,)]


def test_wrong_uses_of_the_setting_are_refused(place, monkeypatch):
    with pytest.raises(db.ProgrammingError, match="True or False"):
        db.Node(*place, shared="no")
    with pytest.raises(exc.ArgumentError, match="shared=True"):
        create_engine("libdqlitepy:///a.db?shared=true")
    with closing(db.Node(*place, shared=True)) as node:
        call("hold_clients", node, b"")
        with pytest.raises(db.Error, match="hold its clients"):
            node.start()
    monkeypatch.setenv("DQLITEPY_SHARED", "perhaps")
    with pytest.raises(db.Error, match="yes or no"):
        db.Node(*place)


def test_a_takeover_keeps_the_certificate(place, tmp_path):
    def certificate(name):
        files = db.Tls(str(tmp_path / f"{name}.crt"), str(tmp_path / f"{name}.key"))
        command = "openssl req -x509 -newkey ed25519 -nodes -subj /CN=a -addext subjectAltName=DNS:a"
        subprocess.run([*command.split(), "-out", files.certificate, "-keyout", files.key], check=True, capture_output=True)
        return files

    ours, other = certificate("ours"), certificate("other")
    with db.Node(*place, shared=True, tls=ours) as first, ExitStack() as stack:
        for options in (
            {},
            {"tls": other},
            {"tls": ours._replace(clients=other.certificate)},
            {"tls": ours, "tls_plain": True},
        ):
            with pytest.raises(db.Error, match=r"different (certificate|tls_plain)"):
                db.Node(*place, shared=True, **options).start()
        db.set_tls(ours)
        try:
            second = stack.enter_context(db.Node(*place, shared=True))
        finally:
            db.set_tls(None)
        first.close()
        wait_until(lambda: second.state()["runs_here"])
        assert figure(second, "tls_certificate_expiry_timestamp_seconds")


def test_a_handle_works_without_running_the_node(worker, place):
    first = worker()
    with db.Node(*place, shared=True) as node:
        assert node.state() == {**first("node.state()"), "runs_here": False, "founded": False}
        assert [call("probe", node, probe, ctypes.byref(ctypes.c_char_p())) for probe in range(3)] == [0, 0, 0]
        assert (figure(node, "up"), figure(node, "leads")) == (1, 1)
        assert call("set_leader_priority", node, 1) == call("set_shared", node, 0) == call("start", node) == 4
        node.open_db()
        node.exec("INSERT INTO t VALUES (1)")
        node.handover()
        connection = db.connect(node)
        node.stop()
        with pytest.raises(db.Error, match="stopped"):
            connection.execute("SELECT 1")
        for start in (node.recover, node.change_address):
            with pytest.raises(db.Error, match="another process runs"):
                start()
        node.start()
        assert node.query("SELECT a FROM t") == [{"a": 1}]
    assert first(RUNS)
    assert first(ROWS) == [1]
    first("node.stop(); node.recover()")
    assert worker()(ROWS) == [1]


def test_handles_that_come_and_go_leave_one_thread(worker, origin, place):
    worker()
    descriptors = origin("len(os.listdir('/proc/self/fd'))")
    origin(f"for _ in range(10):\n with db.Node(*{place}, shared=True): pass")
    wait_until(lambda: origin("[len(os.listdir(f'/proc/self/{it}')) for it in ('task', 'fd')]") == [2, descriptors + 1])


def test_a_child_uses_a_node_whose_cluster_has_formed_after_its_start(origin, tmp_path):
    addresses = [free_address(), free_address()]
    parents = [origin.fork() for _ in addresses]
    for parent, address in zip(parents, addresses, strict=True):
        parent(f"node = db.Node({address!r}, {str(tmp_path / address)!r}, cluster={addresses}, shared=True); node.start()")
    parents[0]("db.connect(node, autocommit=True).execute('CREATE TABLE t (a)').close()")
    assert parents[0].fork()("db.connect(node).execute('SELECT count(*) FROM t').fetchone()[0]") == 0


def test_a_takeover_does_not_begin_with_an_empty_directory(worker, place):
    first, second = worker(), worker()
    first.pause()
    shutil.rmtree(place[1])
    first.kill()
    with pytest.raises(Raised, match="deleted, moved or replaced"):
        second(ROWS)
    assert second("node.state()['state']") == "failed"
    assert not os.path.exists(place[1])


@pytest.mark.long
def test_a_node_that_loses_its_directory_fails_in_all_processes(worker, place):
    workers = [worker(), worker()]
    os.rename(place[1], place[1] + ".moved")
    for process in workers:
        wait_until(lambda process=process: process("node.state()['state']") == "failed", 60)
        with pytest.raises(Raised, match="deleted, moved or replaced"):
            process(ROWS)
    assert not os.path.exists(place[1])


def test_a_process_that_cannot_start_the_node_lets_another_one_try(worker):
    first, second = worker(), worker()
    second("import resource; _, most = resource.getrlimit(resource.RLIMIT_NOFILE)")
    second("resource.setrlimit(resource.RLIMIT_NOFILE, (0, most))")
    first("node.close()")
    wait_until(lambda: second("node.state()['state']") == "failed")
    assert worker()(RUNS)
    second("resource.setrlimit(resource.RLIMIT_NOFILE, (most, most))")
    assert second(ROWS) == []


def test_errors_name_a_suspended_process(worker, place):
    first = worker()
    first.pause()
    with closing(db.Node(*place, shared=True, start_timeout_ms=50)) as node:

        def is_named():
            with pytest.raises(db.Error) as late:
                node.start()
            return f"process {first.pid} " in str(late.value) and "suspended" in str(late.value)

        wait_until(is_named)
        os.kill(first.pid, signal.SIGCONT)
        wait_until(lambda: node.state()["state"] == "running")


def test_a_forked_child_uses_the_object_of_its_parent_and_takes_over(worker):
    parent = worker()
    parent("node.open_db()")
    child, idle = parent.fork(), parent.fork()
    idle("node.stop(); node.close()")
    child("node.exec('INSERT INTO t VALUES (1)'); c = db.connect(node)")
    parent.kill()
    assert child(ROWS) == [1]


@pytest.mark.parametrize("use", ["db.connect(node)", "node.state()"])
def test_a_forked_child_does_not_begin_with_an_empty_directory(worker, place, use):
    parent = worker()
    child = parent.fork()
    parent.kill()
    os.rename(place[1], place[1] + ".moved")
    os.mkdir(place[1])
    with pytest.raises(Raised, match="deleted, moved or replaced"):
        child(use)
    assert os.listdir(place[1]) == []
    child("node.stop(); node.start()")


@pytest.mark.needs("root")
def test_another_user_stays_a_client(origin, address):
    with tempfile.TemporaryDirectory() as private:
        origin(f"node = db.Node({address!r}, {private!r}, shared=True); node.start(); db.connect(node).execute('SELECT 1')")
        child = origin.fork()
        child("os.setuid(65534)")
        assert child("db.connect(node).execute('SELECT 1').fetchone()") == [1]
        with pytest.raises(Raised, match="Permission denied"):
            child("node.start()")
        origin("node.close()")


@pytest.fixture
def extension(origin, place):
    """Starts a process with a connection `c` through the extension."""

    def start():
        process = origin.fork()
        uri = f"file:db.sqlite?vfs=dqlitepy&address={place[0]}&dir={place[1]}"
        process(f"import sqlite3; db.register_vfs(); c = sqlite3.connect({uri!r}, uri=True, isolation_level=None)")
        process("c.execute('CREATE TABLE IF NOT EXISTS t (a)')")
        return process

    return start


def test_the_extension_does_not_take_over_with_other_settings(extension, worker):
    first, other, second = worker(weight=3), extension(), worker(weight=3)
    second.pause()
    first("node.close()")
    # The extension is the only process that can take over, and gets the time of a few starts for that.
    with pytest.raises(Raised, match="NoLeaderError"):
        first("db.connect(addresses=node.address, timeout=1).execute('SELECT 1')")
    third = worker(weight=3)
    other("c.execute('INSERT INTO t VALUES (1)')")
    second.kill()
    third.kill()
    assert other(ROWS) == [1]


def test_handles_and_the_extension_take_the_node_over_from_each_other(extension, worker):
    first, second = extension(), worker()
    first.kill()
    second("c.execute('INSERT INTO t VALUES (1)')")
    third = extension()
    second("node.close()")
    assert third(ROWS) == [1]


def test_unmodified_dqlitepy_shares_by_the_variable(origin, place):
    origin("os.environ.update(DQLITEPY_SHARED='yes', DQLITEPY_REPLAY='yes'); import support, dqlitepy")
    first, second = origin.fork(), origin.fork()
    for process in (first, second):
        process(f"node = dqlitepy.Node(*{place}); node.start(); node.open_db()")
    second("node.begin(); node.exec('CREATE TABLE t AS SELECT 1 AS a')")
    first.kill()
    second("node.commit()")
    assert second("node.query('SELECT a FROM t')") == [{"a": 1}]


@pytest.fixture
def follower(steady, worker, place):
    """A process that runs a stand-by, and a handle of this process that shares it."""
    options = {"cluster": steady.addresses, **SLOW_TIMERS}
    first = worker(**options)
    with db.Node(*place, shared=True, **options) as node:
        wait_until(lambda: call("probe", node, 2, ctypes.byref(ctypes.c_char_p())) == 0, 30)
        yield first, node


@pytest.mark.parametrize("mode", ["linearizable", pytest.param("bounded:60000", marks=pytest.mark.long)])
def test_every_process_reads_the_hosts_copy(follower, steady, mode):
    first, node = follower
    reader = db.connect(node, read_mode=mode, autocommit=True)

    def reads_locally():
        before = local_reads(node)
        (count,) = reader.execute("INSERT INTO t VALUES (1) RETURNING rowid").fetchall()
        assert reader.execute("SELECT count(*) FROM t").fetchall() == [count]
        was_local = local_reads(node) > before
        reader.execute("BEGIN READ ONLY")
        assert reader.execute("SELECT count(*) FROM t").fetchall() == [count]
        with db.Client(steady.addresses) as client:
            members = [it.member for it in client.sessions().sessions if it.transaction_ms is not None]
        reader.execute("COMMIT")
        return was_local and members == [node.address]

    wait_until(reads_locally)
    first.kill()
    wait_until(reads_locally)


@pytest.mark.long
def test_a_slow_local_read_is_not_repeated_on_the_leader(follower):
    _, node = follower
    reader = db.connect(node, read_mode="linearizable", timeout=3)
    wait_until(lambda: reader.execute("SELECT 1").fetchall() and local_reads(node))
    before = figure(node, "redirected_reads_total")
    with pytest.raises(db.OperationalError):
        reader.execute("WITH RECURSIVE n(a) AS (VALUES (1) UNION ALL SELECT a FROM n) SELECT count(*) FROM n")
    assert figure(node, "redirected_reads_total") == before


@pytest.mark.long
def test_the_node_keeps_its_role_when_a_worker_ends_and_changes_are_reported(follower, steady):
    first, node = follower
    reader = db.connect(node, read_mode="bounded:60000")
    with db.Client(steady.addresses) as client:
        members, version = client.cluster(), reader.database_version()
        first("node.close()")
        assert client.cluster() == members
    steady.connect("db.sqlite").execute("INSERT INTO t VALUES (1)")
    assert reader.wait_for_change(version) > version
    assert reader.execute("SELECT a FROM t").fetchall() == [(1,)]


@pytest.mark.long
def test_sessions_continue_beside_a_suspended_follower(follower):
    first, node = follower
    reader = db.connect(node, read_mode="linearizable")
    wait_until(lambda: reader.execute("SELECT 1").fetchall() and local_reads(node))
    first.pause()
    assert reader.execute("SELECT a FROM t").fetchall() == db.connect(node).execute("SELECT a FROM t").fetchall() == []
