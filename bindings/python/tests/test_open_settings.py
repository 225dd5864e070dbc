"""The keys of `open` and markers, and the paths that must not lead to the wrong database."""

import os
import re
import runpy
import shutil
import sqlite3
import subprocess
import sys
from contextlib import ExitStack, closing, suppress
from pathlib import Path

import pytest
import sqlite_vec
from support import PROGRAM, ROOT, free_address, wait_until
from support.releases import EARLIER, needs_earlier
from support.sharing import Interpreter, Raised

import libdqlitepy as db

PRELUDE = """
import sqlite3, types
logged = []
db.log_to(types.SimpleNamespace(log=lambda level, _, message: logged.append(message)))
def run(sql, path="app.db", **more):
    cursor = db.open(path, autocommit=True, **keys | more).execute(sql)
    return cursor.description and cursor.fetchall()
def extension(uri, sql):
    db.register_vfs()
    connection = sqlite3.connect(uri, uri=True)
    try:
        return connection.execute(sql).fetchall()
    except sqlite3.Error:
        raise RuntimeError(connection.execute("PRAGMA dqlitepy_error").fetchone()[0])
"""
CREATE, READ = "'CREATE TABLE t AS SELECT 7'", "'SELECT * FROM t'"
# Node has arguments of these names. No value is a default.
TUNING = {
    "busy_timeout_ms": 1234,
    "network_latency_ms": 150,
    "voters": 5,
    "standbys": 1,
    "failure_domain": 1 << 40,
    "weight": 9,
    "preferred_leader": True,
    "sticky_leader": True,
    "snapshot_compression": False,
    "idle_transaction_timeout_ms": 90_000,
    "slow_statement_ms": 80_000,
}


@pytest.fixture
def keys(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("PYTHONPATH", os.path.dirname(db.__path__[0]), prepend=os.pathsep)
    monkeypatch.delenv("DQLITEPY_STORAGE", raising=False)
    return {"dir": str(tmp_path / "data"), "address": free_address()}


@pytest.fixture
def process(keys):
    with ExitStack() as stack:

        def start(**more):
            interpreter = stack.enter_context(closing(Interpreter()))
            interpreter(f"keys = {keys | more!r}\n{PRELUDE}")
            return interpreter

        yield start


def refused(worker, code, message):
    with pytest.raises(Raised, match=message):
        worker(code)


def logged(worker, part):
    """Waits for the first message with this part, and returns all of them."""
    found = f"[it for it in logged if {part!r} in it]"
    wait_until(lambda: worker(found))
    return worker(found)


def write_marker(**settings):
    Path("marker").write_text("dqlitepy marker 1\n" + "".join(f"{key} = {it}\n" for key, it in settings.items()) + "end\n")


def command(*arguments):
    return subprocess.run([PROGRAM, *arguments], capture_output=True, text=True, timeout=120, check=False)


def test_the_reference_is_current_and_has_every_key(keys):
    generator = runpy.run_path(str(ROOT / "tools/docs/settings_reference.py"))
    page = generator["PAGE"].read_text()
    assert page == generator["page"](), "run python3 tools/docs/settings_reference.py"
    with pytest.raises(db.Error) as refusal:
        db.open("app.db", **keys, unknown=1)
    known = re.search(r"the settings are ([\w, ]+)", str(refusal.value))[1].split(", ")
    assert sorted(re.findall(r"^\| `(\w+)`", page, re.MULTILINE)) == sorted([*known, "fence"])

    setters = set(re.findall(r"\bdqlitepy_node_set_(\w+)\(", (ROOT / "include/dqlitepy_ffi.h").read_text()))
    named_otherwise = {"bind_address", "leader_priority", "slow_statement_threshold", "option"}
    assert {it for it in setters if not any(key.startswith(it) for key in known)} == named_otherwise

    for key in set(known) - {"dir", "database", "note"}:
        with pytest.raises(db.Error):
            db.open("app.db", **keys | {key: "-1"}, **({"require_tls": True} if key.endswith("_ca") else {}))
    assert os.listdir() == []


def compare_with_typed_calls(worker, keys):
    """The processes of a shared node compare all their settings. This one differs only in a last one."""
    worker(f"node = db.Node({keys['address']!r}, 'data', shared=True, auto_recovery=False, memory_limit=1 << 30, **{TUNING})")
    worker("import ctypes; handle = ctypes.c_uint64(node.handle)")
    worker("db._lib.dqlitepy_node_set_snapshot_params(handle, 100, 200, 1); db._lib.dqlitepy_node_set_block_size(handle, 8192)")
    worker("os.environ['DQLITEPY_SCRUB_SECONDS'] = '5'; node.start()")
    assert logged(worker, "Pending")[0].endswith("runs the node: scrub interval")


ALL = TUNING | {"auto_recovery": "off", "memory_limit_mb": 1024, "snapshot_params": "100,200,dynamic", "block_size": 8192}


@pytest.mark.parametrize("way", ["open", "SQLAlchemy", "marker", "Node"])
def test_each_way_gives_the_node_its_settings(process, keys, monkeypatch, way):
    monkeypatch.setenv("DQLITEPY_SCRUB_SECONDS", "5")
    settings, worker = ALL | {"scrub_seconds": 0, "node_id": 77}, process()
    if way == "open":
        worker(f"run({CREATE}, **{settings})")
    elif way == "SQLAlchemy":
        url = "libdqlitepy:///app.db?" + "&".join(f"{key}={it}" for key, it in (keys | settings).items())
        worker(f"import sqlalchemy; sqlalchemy.create_engine({url!r}).connect().exec_driver_sql({CREATE})")
    elif way == "marker":
        options = [f"--set={key}={it}" for key, it in settings.items()]
        assert command("marker", "marker", "--dir", "data", "--address", keys["address"], *options).returncode == 0
        worker(f"extension('file:marker?sticky_leader=on', {CREATE})")
    else:
        worker(f"node = db.Node(keys['address'], 'data', shared=True, settings={settings}); node.start()")
    with db.Client([keys["address"]]) as client:
        assert [member.id for member in client.cluster()] == [77]
    compare_with_typed_calls(process(), keys)


@needs_earlier
def test_a_worker_of_an_earlier_release_sees_the_same_settings(process, keys, monkeypatch):
    process(**ALL)(f"run({CREATE})")
    monkeypatch.setenv("DQLITEPY_LIBRARY", EARLIER)
    compare_with_typed_calls(process(), keys)


@pytest.mark.parametrize("setting", ["voters=0", "voter=3", "shared=no", "extensions=/a.so", "dir=b", "timeout_ms=x"])
def test_the_command_writes_no_marker_with_a_wrong_setting(keys, setting):
    result = command("marker", "marker", "--dir", "data", "--address", keys["address"], "--set", setting)
    assert result.returncode
    assert setting.partition("=")[0] in result.stderr
    assert os.listdir() == []


@pytest.mark.parametrize("shared", [True, False])
def test_a_pinned_id_rules_out_other_data(process, keys, shared):
    with db.Node(keys["address"], "data") as node:
        db.connect(node, "app.db").executescript("CREATE TABLE t AS SELECT 7")
        pinned, wrong = node.state()["cluster_id"], "1" * 32
    worker = process(cluster_id=pinned, shared=shared)
    client = process(dir=None, address=None, cluster=keys["address"], cluster_id=pinned)
    for it in (worker, worker, client):
        refused(it, f"run({READ}, cluster_id={wrong!r})", "pinned")
        assert it(f"run({READ})") == [[7]]
    write_marker(**keys, cluster_id=wrong)
    refused(client, f"extension('marker', {READ})", "pinned")
    assert "pinned" in command("./marker", "app.db", "SELECT 1").stderr
    client.kill()
    worker("db.shutdown()")

    assert "pinned cluster_id" in command("recover", "data", "--yes").stdout
    refused(worker, f"run({READ})", "pinned")
    assert worker(f"run({READ}, cluster_id=None)") == [[7]]
    worker("db.shutdown()")
    shutil.rmtree("data")
    refused(worker, f"run({CREATE})", "cluster_id")
    assert not os.path.exists("data")


def test_an_unshared_node_names_the_settings_that_come_too_late(process):
    worker = process(shared=False)
    worker(f"run({CREATE}); run({READ}, sticky_leader=False, voters=5)")
    assert logged(worker, "runs already")[0].endswith("keeps its own voters")


def test_retries_do_not_hide_a_short_busy_timeout(process):
    worker = process(busy_timeout_ms=50)
    worker("holder = db.open('app.db', autocommit=True, **keys); holder.execute('BEGIN IMMEDIATE')")
    # The default retries would outlast this transaction.
    worker("threading.Timer(8, holder.execute, ['ROLLBACK']).start()")
    refused(worker, f"run({CREATE})", "locked")
    assert worker("run('PRAGMA busy_timeout', busy_timeout=2)") == [[2000]]


def test_only_open_loads_native_code(process, keys):
    worker, code = process(), sqlite_vec.loadable_path()
    uri = f"file:app.db?vfs=dqlitepy&dir=data&address={keys['address']}&extensions={code}"
    write_marker(**keys, extensions=code)
    for name in ("marker", uri):
        refused(worker, f"db.open({name!r})", "never loads native code")
        refused(worker, f"extension({name!r}, {READ})", "never loads native code")
    write_marker(**keys)
    refused(worker, f"extension('file:marker?extensions={code}', {READ})", "never loads native code")
    refused(worker, f"db.Node(keys['address'], 'data', settings={{'extensions': {code!r}}})", "add_extension")
    assert os.listdir() == ["marker"]
    for path, extensions in (("app.db", [code]), ("marker", [(code, "sqlite3_vec_init")])):
        assert worker(f"""run("SELECT vec_length('[1, 2]')", {path!r}, extensions={extensions})""") == [[2]]
        worker("db.shutdown()")
    refused(worker, "run('SELECT vec_version()', extensions=[])", "no such function")


def test_keys_name_the_pools(process, keys):
    worker = process()
    for demand in ("tls_plain=False", "tls_reader_ca='a.crt'", "tls_admin_ca='a.crt'"):
        refused(worker, f"run({CREATE}, {demand})", "no certificate")
    command("certs", "certs", keys["address"], "--client=client", "--admin=admin", "--reader=reader").check_returncode()
    (own,) = Path("certs").glob("127.*")
    files = {"tls_cert": "cluster.crt", "tls_key": "cluster.key"}
    pools = {f"tls_{kind}_ca": f"{kind}s.crt" for kind in ("client", "admin", "reader")}
    worker(f"run({CREATE}, '{own}/app.db', alias=True, **{files | pools})")
    client = process(dir=None, address=None, cluster=keys["address"], alias=True, **files)
    for kind in ("client", "admin"):
        client(f"run('INSERT INTO t VALUES (1)', 'certs/{kind}/app.db')")
    assert client(f"run({READ}, 'certs/reader/app.db')") == [[7], [1], [1]]
    refused(client, "run('DELETE FROM t', 'certs/reader/app.db')", "read")


def test_all_switches_take_the_same_words(process, keys):
    worker = process()
    variables = [f"DQLITEPY_{name}" for name in ("SHARED", "REPLAY", "TLS_PLAIN", "READER_EXTENSIONS")]
    for yes, no in (("yes", "no"), ("True", "FALSE"), ("on", "off"), ("1", "0"), ("y", "n"), ("t", "f")):
        refused(worker, f"run({READ}, require_tls={yes!r})", "no certificate")
        # The processes of a shared node must agree on these two.
        worker(f"run('SELECT 1', auto_recovery={no!r}, reader_extensions={yes!r}, shared={yes!r}, replay={no!r}, alias={no!r})")
        worker(f"os.environ.update(dict.fromkeys({variables}, {yes!r}))")
        worker("with db.Node(keys['address'], 'data', auto_recovery=False) as node: assert not node.state()['runs_here']")
        write_marker(cluster=keys["address"], require_tls=yes)
        refused(worker, f"db.open('marker', require_tls={no!r})", "cannot switch off")


def test_variables_of_the_program_cause_a_warning_and_nothing_else(process):
    variables = set(re.findall(r"\[env: (DQLITEPY_\w+)", command("serve", "--help").stdout))
    # The library reads these variables too, so they cause no warning.
    variables -= {"DQLITEPY_STORAGE", "DQLITEPY_PACKED_LOG", "DQLITEPY_SCRUB_SECONDS", "DQLITEPY_TLS_SECRET"}
    variables -= {"DQLITEPY_BOOTSTRAP", "DQLITEPY_REQUIRE_TLS"}
    assert "DQLITEPY_BACKUP" in variables
    worker = process()
    # Some of them prevent a founding.
    worker(f"run({CREATE}); os.environ.update(dict.fromkeys({variables}, 'hidden')); run({READ})")
    worker(f"os.environ['DQLITEPY_CONFIG'] = 'hidden'; run({READ})")
    logged(worker, "DQLITEPY_CONFIG")
    named = [it.split()[0] for it in logged(worker, "has no effect")[:-1]]
    assert sorted(named) == sorted(variables - {"DQLITEPY_DIR", "DQLITEPY_ADDRESS"})
    assert "hidden" not in str(worker("logged"))
    assert os.listdir() == ["data"]


def test_two_folders_do_not_share_a_database(process, keys):
    worker = process()
    worker(f"run({CREATE}); import asyncio, sqlite3, sqlalchemy, libdqlitepy.aio; db.register_vfs()")
    worker("async def opened(path): return await db.aio.open(path, **keys)")
    for second in (
        "run('DELETE FROM t', 'bob/app.db')",
        "run('DELETE FROM t', 'bob/app.db', dir='../data')",
        "run('DELETE FROM t', 'bob/app.db', dir='nested/own', address='127.0.0.1:0')",
        "run('DELETE FROM t', 'bob/app.db', dir='../ada', address='127.0.0.1:0')",
        "run('DELETE FROM t', 'file:bob%2Fapp.db', dir=None, address=None, cluster=keys['address'])",
        "asyncio.run(opened('bob/app.db'))",
        f"sqlalchemy.create_engine('libdqlitepy:///bob/app.db?dir={keys['dir']}&address={keys['address']}')",
    ):
        refused(worker, second, "bob/app.db would be the same database.*alias=yes")
    for same in ("'./app.db'", "'bob/../app.db'", "'bob/app.db', alias=True", "'file:bob/b.db?database=app.db'"):
        assert worker(f"run({READ}, {same})") == [[7]]
    assert worker(f"run({READ}, keys['dir'] + '/app.db')") == [[7]]
    worker(f"os.mkdir('ada'); run({CREATE}, 'ada/app.db', dir='.', address='127.0.0.1:0')")
    refused(worker, f"run({READ}, 'ada/app.db', dir='ada', address='127.0.0.1:0')", "ada is a node's directory.*ada/ada")
    worker(f"os.mkdir('bob'); run({CREATE}, 'bob/app.db', dir='own', address='127.0.0.1:0')")
    worker(
        f"def extension(path, more=''): return sqlite3.connect(f'file:{{path}}?cluster={keys['address']}{{more}}', uri=True)"
    )
    assert "alias=yes" in worker("extension('bob/app.db').execute('PRAGMA dqlitepy_error').fetchone()[0]")
    for same in ("'app.db'", "'bob/app.db', '&alias=yes'"):
        assert worker(f"extension({same}).execute('SELECT * FROM t').fetchall()") == [[7]]


def test_bare_names_never_conflict(process):
    worker = process()
    worker(f"run({CREATE}); os.mkdir('other'); os.chdir('other')")
    for same in ("'app.db'", "'file:app.db'", "'app.db', alias=False"):
        assert worker(f"run({READ}, {same})") == [[7]]


def test_an_empty_database_beside_a_local_file_is_refused_until_it_is_loaded(process, keys):
    with closing(sqlite3.connect("users.db")) as local:
        local.execute("CREATE TABLE t AS SELECT 7")
    shutil.copy("users.db", "last.db")
    worker, client = process(), process(dir=None, address=None, cluster=keys["address"])
    worker(f"run({CREATE}); db.open('users.db', **keys).load_file('users.db')")
    for it in (worker, client):
        assert it(f"run({READ}, 'users.db')") == [[7]]
        for sql in ("SELECT 1", "CREATE TABLE t(a)"):
            refused(it, f"run({sql!r}, 'last.db')", "last.db is a local file.*dqlitepy convert")
    client(
        f"import sqlite3; db.register_vfs(); extension = sqlite3.connect('file:last.db?cluster={keys['address']}', uri=True)"
    )
    refused(client, "extension.execute('CREATE TABLE t(a)')", "unable to open")
    assert "dqlitepy convert" in client("extension.execute('PRAGMA dqlitepy_error').fetchone()[0]")
    worker("db.open('last.db', **keys).restore('last.db')")
    assert client("extension.execute('SELECT * FROM t').fetchall()") == [[7]]


def test_a_tilde_is_refused_unless_its_folder_has_a_node(process, keys, tmp_path, monkeypatch):
    monkeypatch.setenv("HOME", str(tmp_path / "home"))
    worker = process()
    for wrong in ("dir='~/data'", "dir='$HOME/data'", "dir=os.path.abspath('~/data')", "'~/app.db', dir='data'"):
        refused(worker, f"run({CREATE}, {wrong})", "nothing expands")
    refused(worker, f"extension('file:app.db?dir=~/data&address={keys['address']}', {CREATE})", "nothing expands")
    assert os.listdir() == []
    os.makedirs("~/data")
    refused(worker, f"run({CREATE}, dir='~/data')", "absolute path")
    worker(f"run({CREATE}, dir=os.path.abspath('~/data')); db.shutdown()")
    assert worker(f"run({READ}, dir='~/data')") == [[7]]
    assert str(tmp_path / "~/data") in logged(worker, "nothing expands")[0]


@pytest.mark.parametrize("shared", [True, False])
@pytest.mark.parametrize("loss", ["shutil.rmtree('data', True)", "os.rename('data', 'old'); os.mkdir('data')"])
def test_open_fails_right_after_the_loss_of_its_directory(process, shared, loss):
    worker = process(shared=shared)
    refused(worker, f"import shutil; run({CREATE}); {loss}; db.open('app.db', **keys)", "the node is lost")
    os.symlink(".", "link")
    refused(worker, f"run({CREATE}, dir='link/data')", "the node is lost")


@pytest.mark.parametrize(
    ("storage", "loss"),
    [
        ("file", "deleted"),
        ("memory", "deleted"),
        pytest.param(
            "memory", "renamed", marks=pytest.mark.xfail(strict=True, raises=AssertionError, reason="docs/reference/dangers.md")
        ),
    ],
)
def test_an_existing_connection_fails_at_once_too(process, storage, loss):
    # The node looks at its directory every few seconds, so one round alone can pass by chance.
    for folder in "abc":
        worker = process(storage=storage, dir=folder, address=free_address())
        worker(f"c = db.open('app.db', autocommit=True, **keys); c.execute({CREATE})")
        os.rename(folder, "gone" + folder)
        if loss == "deleted":
            shutil.rmtree("gone" + folder, ignore_errors=True)  # The node may be adding a file.
        with suppress(Raised):
            worker("c.execute('INSERT INTO t VALUES (1)')")
            raise AssertionError("the write was acknowledged")


def test_a_moved_directory_has_each_write_until_the_node_notices(process):
    worker = process(storage="memory")
    worker(f"c = db.open('app.db', autocommit=True, **keys); c.execute({CREATE})")
    os.rename("data", "old")
    acknowledged = [[7]]

    def is_refused():
        try:
            worker(f"c.execute('INSERT INTO t VALUES ({len(acknowledged)})')")
        except Raised:
            return True
        acknowledged.append([len(acknowledged)])

    wait_until(is_refused, 30)
    refused(worker, "c.execute('INSERT INTO t VALUES (0)')", "deleted")
    worker("db.shutdown()")
    assert worker(f"run({READ}, dir='old')")[: len(acknowledged)] == acknowledged


def test_port_0_is_for_a_lone_node_without_a_reserve(process, keys):
    worker = process(address="127.0.0.1:0", snapshot_params="2,4,static")
    for wrong in ("shared=True", f"cluster={keys['address']!r}", "bind='0.0.0.0:0'"):
        refused(worker, f"run({CREATE}, {wrong})", "port 0")
    refused(worker, f"extension('file:app.db?dir=data&address=127.0.0.1:0', {CREATE})", "port 0")
    assert os.listdir() == []
    for more in ("dir='a'", "dir='b'", f"dir='fixed', address={keys['address']!r}"):
        worker(f"run({CREATE}, {more})\nfor _ in range(9): run('UPDATE t SET rowid = rowid + 1', {more})")
    wait_until(lambda: os.path.exists("fixed/reserve"))
    worker("db.shutdown()")
    assert worker(f"run({READ}, dir='a')") == [[7]]
    assert {"pages", "reserve"} & set(os.listdir("a")) == {"pages"}


@pytest.mark.usefixtures("keys")
def test_the_fixture_of_the_guide():
    fixture = re.search(r"## Tests.*?```python\n(.*?)```", (ROOT / "docs/using/open.md").read_text(), re.DOTALL)[1]
    cases = "".join(f"def test_{name}(db): db.executescript({CREATE})\n" for name in "ab")
    Path("test_guide.py").write_text(fixture + cases)
    pytest_run = [sys.executable, "-m", "pytest", "-qs", "--basetemp=temporary", "test_guide.py"]
    environment = os.environ | {"PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1", "PYTEST_ADDOPTS": ""}
    result = subprocess.run(pytest_run, env=environment, capture_output=True, text=True, timeout=120, check=False)
    assert ("2 passed" in result.stdout, result.stderr) == (True, ""), result.stdout


def test_a_second_directory_on_one_port_is_named(process):
    worker = process()
    worker(f"os.mkdir('ada'); os.mkdir('bob'); run({CREATE}, 'ada/app.db', dir='data')")
    refused(worker, f"run({READ}, 'bob/app.db', dir='data')", "needs its own port.*/bob/data.*/ada/data")
