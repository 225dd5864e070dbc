"""No way in begins an empty database where its surroundings say that the data is elsewhere."""

import contextlib
import os
import shutil
import sqlite3
import subprocess
import sys
from pathlib import Path

import pytest
from support import PROGRAM, free_address, wait_until
from support.program import run

pytestmark = pytest.mark.usefixtures("isolated")

PYTHON = """
import sqlite3, sys, urllib.parse, libdqlitepy, libdqlitepy.sqlite3
way, keys = sys.argv[1], dict((it.split("=", 1) for it in sys.argv[2:]), timeout_ms=20000)
if way == "extension":
    libdqlitepy.register_vfs()
    db = sqlite3.connect("file:app.db?vfs=dqlitepy&" + urllib.parse.urlencode(keys), uri=True)
else:
    db = (libdqlitepy.open if way == "open" else libdqlitepy.sqlite3.connect)("app.db", **keys)
try:
    db.execute("CREATE TABLE IF NOT EXISTS t(a)")
    db.commit()
except sqlite3.Error:
    sys.exit(db.execute("PRAGMA dqlitepy_error").fetchone()[0])
"""
LIBRARY_WAYS = ["open", "module", "extension"]


def use(way, directory, address, *keys, **variables):
    """Creates a table. Returns the error, or None."""
    commands = {
        "run": [PROGRAM, "run", "--databases", directory, "--address", address, "--", "true"],
        "run --dir": [PROGRAM, "run", "--databases", "folder", "--dir", directory, "--address", address, "--", "true"],
    }
    command = commands.get(way, [sys.executable, "-c", PYTHON, way, f"dir={directory}", f"address={address}", *keys])
    done = subprocess.run(command, env=os.environ | variables, capture_output=True, text=True, timeout=90)
    return done.stderr if done.returncode else None


@contextlib.contextmanager
def serving(directory, address, *options):
    log = Path("serve.log")
    command = [PROGRAM, "serve", directory, "--address", address, *options]
    with log.open("w") as file, subprocess.Popen(command, stderr=file) as process:
        try:
            wait_until(lambda: " serves " in log.read_text(), 30, log.read_text)
            yield
        finally:
            process.kill()


@pytest.mark.parametrize("way", [*LIBRARY_WAYS, "run", "run --dir"])
def test_an_unmounted_volume_gives_no_empty_service(way, address):
    os.mkdir("volume")
    said = use(way, "volume/shop/data", address)
    assert "volume/shop does not exist" in said and "mkdir -p" in said
    assert os.listdir() == ["volume"] and os.listdir("volume") == []
    os.mkdir("volume/shop")
    assert use(way, "volume/shop/data", address) is None


def test_only_a_joining_or_restoring_node_creates_several_folders(address):
    done = run("serve", "volume/shop/data", "--address", address)
    assert done.returncode != 0 and "mkdir -p" in done.stderr and os.listdir() == []
    with serving("first", address):
        assert run("--create", "first", "app.db", "CREATE TABLE t(a)").returncode == 0
        assert run("backup", "first", "store").returncode == 0
        assert use("open", "joins/shop/data", free_address(), f"cluster={address}") is None
    with serving("restores/shop/data", free_address(), "--restore-from", "store"):
        assert run("restores/shop/data", "app.db", "SELECT * FROM t").returncode == 0


@pytest.mark.parametrize("way", LIBRARY_WAYS)
@pytest.mark.parametrize("name", ["DQLITEPY_CLUSTER", "DQLITEPY_CLUSTER_ID", "DQLITEPY_RESTORE_FROM"])
def test_a_variable_of_the_cluster_prevents_a_founding(way, name, address):
    assert f"although {name} is set" in use(way, "data", address, **{name: "value"})
    assert not Path("data/info.yaml").exists()
    assert use(way, "data", address, **{name: ""}) is None
    assert use(way, "data", address, **{name: "value"}) is None


def test_the_variables_spare_other_starts(address):
    assert use("open", "test", "127.0.0.1:0", DQLITEPY_CLUSTER="value") is None
    assert use("open", "with key", address, f"cluster={address}", DQLITEPY_CLUSTER=address) is None
    inner = [sys.executable, "-c", PYTHON, "open", "dir=own", f"address={free_address()}"]
    outer = [PROGRAM, "run", "--databases", "folder", "--address", address, "--", *inner]
    subprocess.run(outer, env=os.environ | {"DQLITEPY_CLUSTER": address}, check=True, timeout=90)
    with serving("first", address):
        assert use("open", "joins", free_address(), f"cluster={address}", DQLITEPY_CLUSTER_ID="value") is None


def test_an_existing_node_of_run_creates_its_folder_again(address):
    command = ["run", "--databases", "run/app/folder", "--dir", "data", "--address", address, "--", "true"]
    os.makedirs("run/app")
    assert run(*command).returncode == 0
    shutil.rmtree("run")
    assert run(*command).returncode == 0


def test_convert_founds_no_cluster_there_either(address, monkeypatch):
    with contextlib.closing(sqlite3.connect("app.db")) as plain:
        plain.execute("CREATE TABLE t(a)")
    assert "mkdir -p" in run("convert", "app.db", "--address", address, "--dir", "volume/shop/data").stderr
    monkeypatch.setenv("DQLITEPY_CLUSTER", f"{address},{free_address()}")
    assert "DQLITEPY_CLUSTER is set" in run("convert", "app.db", "--address", address, "--dir", "data").stderr
    assert os.listdir() == ["app.db"]
