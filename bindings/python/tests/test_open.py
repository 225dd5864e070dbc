"""libdqlitepy.open and its URLs. Their nodes last as long as the process, so most cases use another one."""

import copy
import os
import pickle
import socket
import sqlite3
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing

import pytest
from support import PROGRAM, free_address, host_and_port, wait_until
from support.sharing import Interpreter, Raised, runner

import libdqlitepy as db

ROWS = "[a for (a,) in c.execute('SELECT a FROM t ORDER BY a')]"


@pytest.fixture
def keys(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("PYTHONPATH", os.path.dirname(db.__path__[0]), prepend=os.pathsep)
    monkeypatch.delenv("DQLITEPY_STORAGE", raising=False)
    return {"dir": "data", "address": free_address()}


@pytest.fixture
def process(keys):
    """Starts a process that has `keys` as a variable, and runs code there."""
    with ExitStack() as stack:

        def start(code="c = db.open('app.db', **keys)", **more):
            interpreter = stack.enter_context(closing(Interpreter()))
            interpreter(f"keys = {keys | more!r}\n{code}")
            return interpreter

        yield start


def write(value):
    return f"c.execute('CREATE TABLE IF NOT EXISTS t (a)'); c.execute('INSERT INTO t VALUES ({value})'); c.commit()"


@pytest.mark.parametrize("module", ["libdqlitepy", "libdqlitepy.aio", "libdqlitepy.dbapi"])
def test_a_star_import_keeps_the_builtin(module):
    names = {}
    exec(f"from {module} import *", names)
    assert "connect" in names
    assert "open" not in names


@pytest.mark.parametrize(
    ("wrong", "message"),
    [
        ({"clustr": "127.0.0.1:1"}, "clustr"),
        ({"clustr": []}, "no key clustr .* cluster"),
        ({"timeot": 1}, "timeot(?!.*fence).*shared.*busy_timeout"),
        ({"mode": "ro"}, '"mode".*query_only.*restrict'),
        ({"mode": "rw"}, '"mode", so leave it out'),
        ({"address": None, "voters": 5}, "voters .* needs both address and dir"),
        ({"cluster": []}, "cluster"),
        ({"cluster": "127.0.0.1:99999"}, "cluster"),
        ({"cluster": {"127.0.0.1:1"}}, "cluster"),
        ({"local_node": "127.0.0.1:1"}, "local_node"),
        ({"bootstrap": "never"}, "bootstrap"),
        ({"storage": "disk"}, "storage"),
        ({"shared": "maybe"}, "shared"),
        ({"replay": False, "replay_limit": 5000}, "replay_limit"),
        ({"read_mode": "local"}, "read_mode"),
        ({"timeout": 1, "timeout_ms": 5}, "timeout_ms"),
        ({"tls_cert": "a.crt"}, "tls_key"),
        ({"fence": "app.db/2/1/0=x"}, "fence"),
        ({"require_tls": True}, "dqlitepy certs"),
    ],
)
def test_a_wrong_key_is_named_and_nothing_is_created(keys, wrong, message):
    with pytest.raises(db.Error, match=message):
        db.open("app.db", **keys | wrong)
    assert os.listdir() == []


BEYOND_LOOPBACK = """
import os, subprocess, pytest, libdqlitepy as db
subprocess.run("ip link set lo up && ip address add 192.0.2.1 dev lo", shell=True, check=True)
far, node = "192.0.2.1:9001", {"dir": "data", "address": "127.0.0.1:9001"}
for keys in (node | {"address": far}, node | {"bind": "0.0.0.0:9001"}, node | {"cluster": far}, {"cluster": far}):
    with pytest.raises(db.Error, match="dqlitepy certs .* require_tls=no"):
        db.open("app.db", **keys)
assert os.listdir() == []
db.open("app.db", dir="data", address=far, require_tls=False).execute("SELECT 1")
db.open("app.db", cluster=far, require_tls=False).execute("SELECT 1")
db.shutdown()
subprocess.run([os.environ["PROGRAM"], "certs", "certs", far, "--client", "app"], check=True)
subprocess.run("cp -p certs/192.0.2.1*/* data", shell=True, check=True)
db.open("app.db", dir="data", address=far).execute("SELECT 1")
with pytest.raises(db.Error, match="TLS"):
    db.open("app.db", cluster=far, require_tls=False).execute("SELECT 1")
db.open("app.db", cluster=far, tls_cert="certs/app/cluster.crt", tls_key="certs/app/cluster.key").execute("SELECT 1")
os.environ.update(DQLITEPY_TLS_CERT="certs/app/cluster.crt", DQLITEPY_TLS_KEY="certs/app/cluster.key")
db.open("app.db", cluster=far).execute("SELECT 1")
"""


@pytest.mark.needs("ip")
@pytest.mark.usefixtures("keys")
def test_addresses_beyond_loopback_need_tls():
    command = ["unshare", "-n", *(["-r"] if os.geteuid() else []), sys.executable, "-c", BEYOND_LOOPBACK]
    subprocess.run(command, env=os.environ | {"PROGRAM": str(PROGRAM)}, check=True, timeout=120)


@pytest.mark.parametrize(
    ("before", "has_pages"),
    [
        ("pass", True),
        ("keys['storage'] = 'memory'", False),
        ("os.environ['DQLITEPY_STORAGE'] = 'memory'", False),
        ("with db.Node(keys['address'], 'data'): pass", False),
        ("node = db.Node(keys['address'], 'data', shared=True); node.start()", False),
    ],
    ids=["new", "key", "variable", "existing", "running"],
)
def test_only_a_new_directory_gets_file_mode(process, before, has_pages):
    first = process(f"{before}\nc = db.open('app.db', **keys)\n{write(1)}")
    second = process()
    first.kill()
    assert second(ROWS) == [1]
    assert os.path.exists("data/pages") == has_pages


@pytest.mark.parametrize("variable", ["", "no"])
def test_a_transaction_outlives_the_process_of_its_node(process, monkeypatch, variable):
    monkeypatch.setenv("DQLITEPY_REPLAY", variable)
    first, second = process(), process()
    second(write(1) + "; c.execute('INSERT INTO t VALUES (2)')")
    first.kill()
    if variable:
        with pytest.raises(Raised, match="TransactionLost"):
            second(write(3))
    else:
        second(write(3))
        assert second(ROWS) == [1, 2, 3]


def test_an_unshared_node_keeps_its_directory_to_itself(process):
    process(shared=False)(write(1))
    with pytest.raises(Raised, match="in use"):
        process(shared=False)


def test_a_taken_port_is_reported_and_a_later_call_succeeds(process, keys):
    worker = process("pass")
    with socket.create_server(host_and_port(keys["address"])), pytest.raises(Raised, match="in use"):
        worker("db.open('app.db', **keys)")
    worker("c = db.open('app.db', **keys); " + write(1))


def test_a_lost_directory_is_replaced_only_after_a_shutdown(process):
    worker = process()
    worker(write(1))
    os.rename("data", "moved")
    with pytest.raises(Raised, match="deleted"):
        wait_until(lambda: worker("c.close(); c = db.open('app.db', **keys); " + ROWS))
    for _ in range(3):
        with pytest.raises(Raised, match="deleted"):
            worker("c = db.open('app.db', **keys); " + write(2))
    worker("db.shutdown(); c = db.open('app.db', **keys); " + write(3))
    assert worker(ROWS) == [3]


@pytest.mark.parametrize("loss", ["rm -r data", "rm -r data/*", "mv data moved; mkdir data; touch data/dqlite-lock"])
def test_a_child_does_not_replace_a_lost_directory(process, loss):
    parent = process()
    parent(write(1))
    child = parent.fork()
    parent("db.shutdown()")
    subprocess.run(["sh", "-c", loss], check=True)
    for code in (write(2), "db.open('app.db', **keys)"):
        with pytest.raises(Raised, match="deleted"):
            child(code)
    child("db.shutdown(); c = db.open('app.db', **keys); " + write(3))
    assert child(ROWS) == [3]


def test_a_new_node_does_not_hide_a_local_database(process, keys):
    with closing(sqlite3.connect("app.db")) as local:
        local.execute("CREATE TABLE t AS SELECT 1 AS a")
    with pytest.raises(Raised, match="dqlitepy convert"):
        process()
    assert os.listdir() == ["app.db"]
    os.rename("app.db", "copy")
    process()(write(2))
    os.rename("copy", "app.db")
    assert process()(ROWS) == [2]


def test_a_marker_may_have_the_size_of_a_database(process, keys, tmp_path):
    text = f"dqlitepy marker 1\ndatabase=app.db\ndir=data\naddress={keys['address']}\n"
    (tmp_path / "marker").write_text(text.ljust(507, "#") + "\nend\n")
    worker = process()
    worker(write(1))
    for arguments in ("'marker', **keys", "'marker'"):
        worker(f"c = db.open({arguments})")
        assert worker(ROWS) == [1]
    worker("import sqlite3; local = sqlite3.connect('local'); local.executescript('CREATE TABLE t (a); BEGIN EXCLUSIVE')")
    for _ in range(2):
        with pytest.raises(Raised, match="not a marker"):
            worker("db.open('local')")
    with closing(sqlite3.connect("local", timeout=0)) as local, pytest.raises(sqlite3.OperationalError, match="locked"):
        local.execute("BEGIN IMMEDIATE")


@pytest.mark.parametrize(("word", "limit"), [("yes", 1 << 20), ("no", 0)])
def test_replay_takes_the_words_of_the_other_keys(word, limit):
    with closing(db.open("app.db", cluster=free_address(), replay=word)) as connection:
        assert connection._options.replay == limit


@pytest.mark.parametrize(("word", "is_on"), [("yes", True), ("no", False), ("False", False), ("0", False), ("", False)])
def test_autocommit_takes_the_words_of_the_other_keys(word, is_on):
    with closing(db.open("app.db", cluster=free_address(), autocommit=word)) as connection:
        assert connection.autocommit is is_on
        connection.autocommit = word
        assert connection.autocommit is is_on
    db.open("app.db", cluster=free_address(), check_same_thread="no").close()
    with pytest.raises(db.ProgrammingError, match="autocommit must be yes or no"):
        db.open("app.db", cluster=free_address(), autocommit="never")


def test_timeout_ms_limits_the_wait_for_another_thread():
    with closing(db.open("app.db", cluster=free_address(), timeout_ms=50)) as connection:
        with ThreadPoolExecutor() as pool, connection._lock:
            error = pool.submit(connection.execute, "SELECT 1").exception(10)
        assert "busy for 0.05 s" in str(error)


def test_a_url_has_the_rules_of_open(process):
    worker = process(f"from sqlalchemy import create_engine; url = 'libdqlitepy:///app.db?cluster={free_address()}'")
    with pytest.raises(Raised, match="either timeout or timeout_ms"):
        worker("create_engine(url + '&timeout=1&timeout_ms=5')")
    worker("create_engine(url + '&replay_limit=5000').dispose()")


@pytest.mark.long
def test_only_statements_wait_for_the_other_hosts(process, keys):
    members = [keys["address"], free_address(), free_address()]
    first = process(cluster=members, busy_timeout=7)
    second = process(cluster=members, address=members[1], dir="second")
    with pytest.raises(Raised, match=f"NoLeader.*waits for {members[2]}"):
        first("db.open('app.db', timeout=1, **keys).execute('SELECT 1')")
    first.send(write(1))
    # This host gets no request.
    url = f"libdqlitepy:///app.db?dir=third&address={members[2]}&cluster={','.join(members)}"
    process(f"import sqlalchemy; sqlalchemy.create_engine({url!r}).dispose()")
    first.receive()
    assert first("c.execute('PRAGMA busy_timeout').fetchone()") == [7000]
    with db.Client(members) as client:
        wait_until(lambda: [member.role for member in client.cluster()] == [db.VOTER] * 3, 30)
    local = "'dqlitepy_linearizable_reads_total 0' not in db.metrics()"
    assert not second(local)
    wait_until(lambda: second(ROWS) == [1] and second(local))
    first.send("sys.exit()")
    assert first.process.wait(60) == 0
    with closing(db.open("app.db", cluster=members)) as client:
        assert client.execute("SELECT a FROM t").fetchall() == [(1,)]


@pytest.mark.parametrize("order", [1, -1], ids=["open first", "extension first"])
def test_all_interfaces_share_a_directory(process, keys, tmp_path, order):
    keys["dir"], query = "a&b ?%41", f"dir=a%26b%20%3F%2541&address={keys['address']}"
    (tmp_path / "marker").write_text(f"dqlitepy marker 1\ndatabase=app.db\ndir={keys['dir']}\naddress={keys['address']}\nend\n")
    ways = [
        "db.open('app.db', **keys)",
        "db.open(os.path.abspath('marker'))",
        f"db.open('file:app.db?vfs=dqlitepy&{query}')",
        f"create_engine('libdqlitepy:///app.db?{query}&replay=true').raw_connection()",
        "create_engine('libdqlitepy:///marker?marker=yes').raw_connection()",
        f"sqlite3.connect('file:app.db?{query}', uri=True)",
    ]
    worker = process("import sqlite3; from sqlalchemy import create_engine; db.register_vfs()")
    for number, way in enumerate(ways[::order]):
        worker(f"c = {way}; {write(number)}; c.close()")
    assert process()(ROWS) == list(range(len(ways)))
    assert sorted(os.listdir()) == [".marker.dqlitepy", keys["dir"], "marker"]
    for wrong, message in (("'marker', dir='b'", "cannot change dir"), ("'marker', dri='b'", "dri"), ("'b'", "not a marker")):
        with pytest.raises(Raised, match=message):
            worker(f"db.open({wrong})")
    with pytest.raises(Raised, match="storge"):
        worker(f"create_engine('libdqlitepy:///app.db?{query}&storge=file')")


def test_a_child_continues_with_the_settings_and_the_restriction(process):
    parent = process(busy_timeout=3)
    parent(write(1) + "; c.execute('PRAGMA recursive_triggers = ON'); cursor = c.execute('SELECT 1 UNION SELECT 2')")
    parent("reader, unused = db.open('app.db', **keys), db.open('app.db', **keys); reader.restrict('read_only')")
    parent("os.mkdir('other'); os.chdir('other')")
    child = parent.fork().fork()
    assert child("cursor.fetchall()") == [[1], [2]]
    child(write(2) + "; unused.close()")
    assert parent(ROWS) == [1, 2]
    assert child("[cursor.execute(f'PRAGMA {it}').fetchone()[0] for it in ('recursive_triggers', 'busy_timeout')]") == [1, 3000]
    with pytest.raises(Raised, match="1008"):
        child("reader.execute('DELETE FROM t')")
    with pytest.raises(Raised, match="closed"):
        child("unused.execute('SELECT 1')")
    parent.kill()
    assert child(ROWS) == [1, 2]
    assert runner("data") == child.pid


@pytest.mark.parametrize(
    "state",
    [
        "c.execute('INSERT INTO t VALUES (2)')",
        "c.execute('CREATE TEMP TABLE t (a)')",
        "held = c.hold_lease('job').__enter__(); c = held.connect()",
    ],
)
def test_a_child_cannot_continue_without_its_parents_state(process, state):
    parent = process()
    parent(f"{write(1)}; {state}")
    with pytest.raises(Raised, match="forked"):
        parent.fork()(write(3))
    parent(write(4))
    assert 3 not in parent(ROWS)


def test_asyncio_also_in_a_child(process):
    parent = process("import asyncio, libdqlitepy.aio\nasync def begin(): return await db.aio.open('app.db', **keys)")
    parent("c = asyncio.run(begin()); asyncio.run(c.executescript('CREATE TABLE t AS SELECT 1'))")
    parent("asyncio.run(c.restrict('read_only'))")
    child = parent.fork()
    for it in (child, parent):
        assert it("asyncio.run(c.execute_fetchall('SELECT * FROM t'))") == [[1]]
    with pytest.raises(Raised, match="1008"):
        child("asyncio.run(c.execute('DELETE FROM t'))")


def test_a_pickled_node_that_is_not_shared_only_connects(process, node):
    other = process(f"import pickle; own = db.Node(keys['address'], 'data'); node = pickle.loads({pickle.dumps(node)!r})")
    other(f"c = db.connect(node, 'pickled'); {write(1)}")
    for call in ("start", "stop", "state"):
        with pytest.raises(Raised, match="pickled"):
            other(f"node.{call}()")
    other("node.close(); own.state()")
    with closing(db.connect(node, "pickled")) as connection:
        assert connection.execute("SELECT a FROM t").fetchall() == [(1,)]


def test_only_what_works_elsewhere_can_be_pickled(process, keys, node, connection):
    for it in (db.Node(free_address(), "unstarted"), connection):
        with pytest.raises(TypeError, match=r"cannot pickle a (Node|connection)"):
            pickle.dumps(it)
    assert copy.deepcopy({"node": node})["node"].is_running
    with db.Node(keys["address"], "data", shared=True) as shared:
        other = process(f"import pickle; c = db.connect(pickle.loads({pickle.dumps(shared)!r})); {write(1)}")
    assert other(ROWS) == [1]


@pytest.mark.parametrize("name", ["create_function", "backup", "total_changes"])
def test_missing_parts_of_sqlite3_point_to_our_module(connection, name):
    with pytest.raises(
        db.NotSupportedError, match=r"libdqlitepy\.sqlite3 .*\n.*import sqlite3\n.*sqlite3.connect\(.*dir=.*address="
    ):
        getattr(connection, name)


def test_a_connection_that_only_queries_has_transactions(process):
    run = process()
    run("c.execute('PRAGMA query_only = ON')")
    run("with c.transaction() as tx: assert tx.execute('SELECT count(*) FROM sqlite_master').fetchall() == [(0,)]")
    with pytest.raises(Raised, match="readonly"):
        run("with c.transaction() as tx: tx.execute('CREATE TABLE t (a)')")
