"""Statements, dumps and loads in a process that cannot write to /tmp, as in a container with a read-only root."""

import os
import sqlite3
import subprocess
import sys

import pytest
import support
from support import ROOT

# Everything that SQLite would try becomes read-only, its last choice, the working directory, too. $1 stays writable.
SANDBOX = """
mount --bind "$1" "$1" || exit 77
for folder in /var/tmp /usr/tmp /tmp; do
  if [ -d $folder ]; then mount --rbind $folder $folder && mount -o remount,bind,ro $folder || exit 77; fi
done
shift
cd /tmp && exec "$@"
"""

PRELUDE = """
import os, sqlite3, sys, threading
import libdqlitepy
folder, address = sys.argv[1:]
assert not any(os.access(path, os.W_OK) for path in ("/var/tmp", "/tmp", "."))

def fill(connection):
    connection.executescript('''CREATE TABLE t (a);
        WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 12000)
        INSERT INTO t SELECT hex(randomblob(500)) FROM n''')

GROUPS = "SELECT count(*) FROM (SELECT a FROM t GROUP BY a)"

def folders_of_temporary_files(connection):
    rows = connection.execute("SELECT a FROM t ORDER BY a")
    rows.fetchone()
    links = [os.path.realpath(f"/proc/self/fd/{fd}") for fd in os.listdir("/proc/self/fd")]
    rows.close()
    return {os.path.dirname(link) for link in links if link.startswith(folder) and link.endswith("(deleted)")}
"""


@pytest.fixture
def run(tmp_path):
    def run(program, address, **variables):
        environment = {name: value for name, value in os.environ.items() if name not in ("TMPDIR", "SQLITE_TMPDIR")}
        environment |= {"PYTHONPATH": str(ROOT / "bindings/python"), **variables}
        unshare = ["unshare", "-m", *([] if os.geteuid() == 0 else ["-r"])]
        command = [*unshare, "sh", "-c", SANDBOX, "sh", tmp_path, sys.executable, "-c", PRELUDE + program, tmp_path, address]
        result = subprocess.run(command, capture_output=True, text=True, timeout=240, env=environment)
        if result.returncode == 77 or result.stderr.startswith("unshare"):
            pytest.skip(f"needs mounts: {result.stderr.strip()}")
        assert (result.returncode, result.stderr) == (0, "")

    return run


@pytest.mark.long
def test_large_statements_use_the_data_directory(run, address):
    program = """
with libdqlitepy.Node(address, folder + "/node") as node:
    app = libdqlitepy.connect(node, "app.db")
    fill(app)
    assert app.execute(GROUPS).fetchall() == [(12000,)]
    assert folders_of_temporary_files(app) == {folder + "/node"}

    counts = []
    def count():
        counts.append(libdqlitepy.connect(node, "app.db").execute(GROUPS).fetchall())
    threads = [threading.Thread(target=count) for _ in range(4)]
    [thread.start() for thread in threads], [thread.join() for thread in threads]
    assert counts == [[(12000,)]] * 4

    app.executescript("CREATE TEMP TABLE copy AS SELECT * FROM t; DROP TABLE copy; CREATE INDEX i ON t (a); VACUUM")
    assert app.execute("PRAGMA integrity_check").fetchall() == [("ok",)]
    app.dump(folder + "/dump.db")
    loaded = libdqlitepy.connect(node, "loaded.db")
    loaded.load_file(folder + "/dump.db")
    assert loaded.execute("SELECT count(*) FROM t INDEXED BY i").fetchall() == [(12000,)]
    assert not [name for name in os.listdir(folder + "/node") if "sqlite" in name]

    # Neither the environment nor the host's SQLite has changed.
    assert os.system('test -z "$TMPDIR$SQLITE_TMPDIR"') == 0
    host = sqlite3.connect(folder + "/host.db")
    fill(host)
    try:
        host.execute(GROUPS)
        raise AssertionError("the host's SQLite has found a temporary directory")
    except sqlite3.OperationalError as error:
        assert "disk I/O error" in str(error)
"""
    run(program, address)


def test_a_writable_temporary_directory_is_preferred(run, address, tmp_path):
    (tmp_path / "scratch").mkdir()
    program = """
with libdqlitepy.Node(address, folder + "/node") as node:
    app = libdqlitepy.connect(node, "app.db")
    fill(app)
    assert folders_of_temporary_files(app) == {folder + "/scratch"}
"""
    run(program, address, TMPDIR=str(tmp_path / "scratch"))


UNUSABLE_FOLDER = """
import os, sys
import libdqlitepy
folder, address = sys.argv[1:]

def folders():
    links = [os.path.realpath(f"/proc/self/fd/{fd}") for fd in os.listdir("/proc/self/fd")]
    return {os.path.dirname(link) for link in links if link.endswith("(deleted)") and not link.startswith("/memfd:")}

def sets():
    yield from ([os.urandom(20_000)] for _ in range(600))
    found["batch"] = folders()

found = {}
with libdqlitepy.Node(address, folder + "/node") as node:
    app = libdqlitepy.connect(node, "app.db", autocommit=True)
    app.execute("CREATE TABLE t (a)")
    app.executemany("INSERT INTO t VALUES (?)", sets())
    rows = app.execute("SELECT a FROM t ORDER BY a")
    found["sort"] = folders()
    app.execute("SELECT 1").fetchall()
    found["unread rows"] = folders()
    assert len(rows.fetchall()) == 600
    assert folder + "/node" in found["sort"] and all(it <= {folder + "/node"} for it in found.values()), found
"""


@pytest.mark.parametrize("chosen", ["missing", "file", "sqlite"])
def test_rows_never_go_to_the_systems_folder_instead_of_a_chosen_one(address, tmp_path, chosen):
    (tmp_path / "file").touch(0o700)
    name = "SQLITE_TMPDIR" if chosen == "sqlite" else "TMPDIR"
    variables = {"TMPDIR": "", "SQLITE_TMPDIR": "", name: str(tmp_path / chosen)}
    code, _, errors = support.run_python(UNUSABLE_FOLDER, tmp_path, address, variables=variables)
    assert code == 0, errors


LARGE_TRANSACTION = """
import sys
import libdqlitepy.sqlite3
app = libdqlitepy.sqlite3.connect(f"file:app.db?vfs=dqlitepy&dir={sys.argv[1]}/node&address={sys.argv[2]}", uri=True)
app.execute("CREATE TABLE t (a)")
app.execute("INSERT INTO t VALUES (zeroblob(40e6))")
app.rollback()
"""


def test_a_transaction_that_has_to_stay_in_memory_warns(address, tmp_path):
    variables = {"TMPDIR": str(tmp_path / "missing"), "SQLITE_TMPDIR": ""}
    code, _, errors = support.run_python(LARGE_TRANSACTION, tmp_path, address, variables=variables)
    assert (code, errors.count("is not writable")) == (0, 1), errors


def test_the_directory_of_a_stopped_node_is_not_used(run, address):
    program = f"""
first = libdqlitepy.Node("{support.free_address()}", folder + "/first")
first.start()
with libdqlitepy.Node(address, folder + "/second") as node:
    first.stop()
    app = libdqlitepy.connect(node, "app.db")
    fill(app)
    assert folders_of_temporary_files(app) == {{folder + "/second"}}
"""
    run(program, address)


def test_a_client_without_a_node_loads_and_dumps(run, node, address, tmp_path):
    """A load sorts the file's schema, and this one is too large for SQLite's cache."""
    source = sqlite3.connect(tmp_path / "source.db")
    for number in range(8):
        source.execute(f"CREATE VIEW v{number} AS SELECT '{'x' * 500_000}' AS a")
    source.close()
    program = """
app = libdqlitepy.connect(addresses=[address], database="app.db")
app.load_file(folder + "/source.db")
app.dump(folder + "/dump.db")
assert sqlite3.connect(folder + "/dump.db").execute("SELECT length(a) FROM v7").fetchall() == [(500_000,)]
"""
    run(program, address)
