"""Mistakes in the keys of `open` get an error that names them, and a documented default is no mistake."""

import os
import re
import subprocess
import sys
from contextlib import closing

import pytest
from support import ROOT, free_address
from support.sharing import Interpreter

import libdqlitepy as db


@pytest.fixture
def keys(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("PYTHONPATH", os.path.dirname(db.__path__[0]), prepend=os.pathsep)
    return {"dir": "data", "address": free_address()}


@pytest.fixture
def owner(keys):
    """A process that runs the node."""
    with closing(Interpreter()) as process:
        process(f"keys = {keys}; db.open('app.db', autocommit=True, **keys).execute('CREATE TABLE t AS SELECT 7')")
        yield process


@pytest.mark.parametrize(
    ("mistake", "message"),
    [
        ({"dir": "data "}, "the blank at its start or end"),
        ({"dir": "data /"}, "the blank at its start or end"),
        ({"dir": " data"}, "the blank at its start or end"),
        ({"cluster": "http://127.0.0.1:9001"}, "it is a URL, so remove http://"),
        ({"address": "tcp://[::1]:9001/app"}, "it is a URL, so remove tcp://"),
        ({"tls_plain": False}, "remove tls_plain=no"),
        ({"tls_plain": False, "require_tls": False}, "remove tls_plain=no"),
    ],
)
def test_the_error_names_the_mistake(keys, mistake, message):
    with pytest.raises(db.Error, match=message) as refusal:
        db.open("app.db", **keys | mistake)
    assert "require_tls" not in str(refusal.value)
    assert os.listdir() == []


def test_a_misspelt_option_gets_the_list_of_options_whatever_the_library_says(keys, monkeypatch):
    def refusal(path="app.db", **mistake):
        with pytest.raises(db.ProgrammingError) as refused:
            db.open(path, **keys | mistake)
        return str(refused.value)

    hint = "also has the arguments timeout, busy_timeout, autocommit"
    assert hint in refusal(autocomit=True)
    assert hint in refusal("file:app.db?autocommit=yes")
    assert hint not in refusal(voters=0, timeout_ms=1000)
    monkeypatch.setattr("libdqlitepy._library.taken", lambda _: "other words on autocomit")
    assert re.match(f"other words.*{hint}", refusal(autocomit=True))


def test_a_node_in_a_directory_with_a_blank_still_opens(keys, owner):
    owner.kill()
    os.rename("data", "data ")
    with closing(Interpreter()) as process:
        assert process(f"db.open('app.db', **{keys | {'dir': 'data '}}).execute('SELECT * FROM t').fetchall()") == [[7]]


@pytest.mark.usefixtures("owner")
def test_a_wrong_cluster_id_is_not_blamed_on_the_certificate(keys):
    with pytest.raises(db.Error, match="correct the addresses or cluster_id") as refusal:
        db.open("app.db", cluster=keys["address"], cluster_id="1" * 32).execute("SELECT 1")
    assert "certificate" not in str(refusal.value)


def test_each_documented_default_equals_leaving_the_key_out(keys, owner):
    rows = re.findall(r"^\| `(\w+)` \| (.*?) \| (.*?) \|", (ROOT / "docs/reference/settings.md").read_text(), re.MULTILINE)
    literals = {key: re.match(r"`(\w+)`|(\d+)", default) for key, _, default in rows}
    defaults = {key: found[1] or found[2] for key, found in literals.items() if found}
    defaults |= {"bind": keys["address"], "cluster": keys["address"], "database": "app.db"}
    with db.Client([keys["address"]]) as client:
        defaults["node_id"] = client.cluster()[0].id
    assert len(defaults) > 20
    only_in_open = {key for key, meaning, _ in rows if meaning.startswith("only in `open`")}
    uri = f"file:app.db?vfs=dqlitepy&dir=data&address={keys['address']}"
    owner("import sqlite3; db.register_vfs()")

    def observe(uri, with_extension):
        if with_extension:
            # The extension refuses a second URI whose settings for the node differ in any way.
            assert owner(f"sqlite3.connect({uri!r}, uri=True).execute('SELECT * FROM t').fetchall()") == [[7]]
        owner(f"session = db.open({uri!r})")
        return [owner(f"session.execute({sql!r}).fetchall()") for sql in ("SELECT * FROM t", "PRAGMA busy_timeout")]

    expected = observe(uri, True)
    for key, value in defaults.items():
        assert observe(f"{uri}&{key}={value}", key not in only_in_open) == expected, key


@pytest.mark.usefixtures("owner")
@pytest.mark.parametrize("namespaces", ["-rn", "-rnpf --mount-proc"], ids=["network", "container"])
def test_a_process_that_shares_only_the_volume_is_told_about_the_network(keys, namespaces):
    program = f"""
import sqlite3, libdqlitepy as db
uri = "file:app.db?vfs=dqlitepy&dir=data&address={keys["address"]}&timeout_ms=500&start_timeout_ms=500"
try:
    db.open(uri).execute("SELECT * FROM t")
except db.Error as error:
    print(error)
db.register_vfs()
connection = sqlite3.connect(uri, uri=True)
try:
    connection.execute("SELECT * FROM t")
except sqlite3.Error:
    print(*connection.execute("PRAGMA dqlitepy_error").fetchone())
"""
    said = subprocess.check_output(["unshare", *namespaces.split(), sys.executable, "-c", program], text=True, timeout=60)
    cause = f"runs in the network namespace {os.stat('/proc/self/ns/net').st_ino}"
    assert [cause in line for line in said.splitlines()] == [True, True], said
    assert "hangs" not in said, said


AS_NOBODY = """
import os, socket, sys, libdqlitepy as db

def continue_in_child():
    if os.fork():
        sys.exit(os.wait()[1] != 0)

keys = {"dir": "data", "address": sys.argv[1]}
print(db.open("app.db", **keys).execute("SELECT 7").fetchall(), flush=True)
continue_in_child()
connection = db.open("app.db", **keys)
connection.executescript("CREATE TABLE t AS SELECT 8")
print(connection.execute("SELECT * FROM t").fetchall(), flush=True)

# A listener that has not locked the directory gets no key, although it seems to have this user.
with socket.socket(socket.AF_UNIX) as other:
    other.bind(f"\\0dqlitepy/{sys.argv[2]}")
    other.listen()
    other.settimeout(30)
    keys = {"dir": "second", "address": sys.argv[2]}
    continue_in_child()
    first = db.open("app.db", **keys)
    continue_in_child()
    try:
        db.open("app.db", timeout_ms=100, **keys).execute("SELECT 1")
    except db.Error:
        print(other.accept()[0].recv(100))
"""


@pytest.mark.needs("unshare -U")
def test_workers_without_a_user_id_share_their_node(keys):
    command = ["unshare", "-U", sys.executable, "-c", AS_NOBODY, keys["address"], free_address()]
    assert subprocess.check_output(command, text=True, timeout=120).split() == ["[(7,)]", "[(8,)]", "b''"]
