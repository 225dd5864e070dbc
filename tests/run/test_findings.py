"""`status --check` names settings that differ, databases outside the folder, and backups that fail."""

import ctypes
import json
import sys

import pytest
from libdqlitepy import Node
from support import LIBRARY, PROGRAM, free_address
from support.program import own_warnings

from .hosts import execute
from .recipes import wait_slowly

# The first argument says whether it keeps the databases open.
WRITER = """
import sqlite3, sys, time
all = [sqlite3.connect(path, isolation_level=None) for path in sys.argv[2:]]
for db in all:
    db.execute("CREATE TABLE IF NOT EXISTS t(a)")
    if sys.argv[1] == "closes":
        db.close()
time.sleep(3600)
"""
LONG, FUSE = pytest.mark.long, pytest.mark.needs("fuse")


def wait_for_status(host, code, *words):
    """Returns all that `status --check` prints, once it has this exit code and these words."""

    def check():
        return execute(PROGRAM, "status", "--check", host.dir, check=False)

    def shown():
        done = check()
        is_meant = done.returncode == code and all(word in done.stderr for word in words)
        return is_meant and done.stdout + "\n".join(own_warnings(done.stderr.splitlines()))

    return wait_slowly(shown, 20, check)


def test_settings_are_compared_and_can_change_host_by_host(hosts, tmp_path):
    first, second = hosts(2).nodes
    common = ("--service", "--one-instance")
    program = ("sh", "-c", "exec sleep 3600", "password=hunter2")
    first.start(*common, "--except=a/b", "--except=uploads", program=program, DATA=f"{first.folder}?key=hunter2")
    second.start(*common)
    first.ready()
    second.ready()
    shown = wait_for_status(
        first,
        1,
        f'Fault: the setting except differs: ["./a/b", "uploads"] on {first.address}, but [] on {second.address}. What to do',
        f'Fault: the variables that name the folder differ: ["DATA"] on {first.address}',
        "Warning: the setting program differs: variant 1",
    )
    assert "hunter2" not in shown + execute(PROGRAM, "status", "--json", first.dir).stdout

    second.stop()
    respelled = ("--except=uploads/", f"--except={second.folder}/a/b", "--voters=3", "--keep-deleted=168h")
    (tmp_path / "link").symlink_to(second.folder)
    second.start(*common, *respelled, program=program, DATA=f"sqlite:///{tmp_path}/link/new.db").ready()
    assert "program differs" not in wait_for_status(first, 0)


@pytest.mark.parametrize(
    ("options", "manner"),
    [
        pytest.param([], "closes", id="preloaded"),
        pytest.param(["--mount"], "keeps", marks=FUSE, id="mounted"),
        pytest.param(["--mount", "--service"], "closes", marks=[FUSE, LONG], id="in the home"),
    ],
)
def test_a_database_outside_the_folder_is_named(host, tmp_path, options, manner):
    (home := tmp_path / "home").mkdir()
    program = (sys.executable, "-c", WRITER, manner, home / "cache.db", home / "app.db")
    host.start(*options, "--except=cache.db", program=program, HOME=str(home)).ready()
    text = f"the program on {host.address} writes {home}/app.db outside the folder"
    wait_for_status(host, 1, f"Fault: {text}")
    host.wait_for_log(f"{home}/app.db, which is outside {host.folder} ")

    host.sql("main.db", "CREATE TABLE t(a)")
    wait_for_status(host, 0, f"Warning: {text}")
    (home / "app.db").unlink()
    wait_slowly(lambda: "Warning" not in wait_for_status(host, 0), 20, "the end of the warning")


def test_a_long_copy_is_only_a_warning(tmp_path):
    address = free_address()
    with Node(address, tmp_path / "node") as node:
        for age, has_failed, word in ((600, False, "Warning"), (3600, False, "Fault"), (30, True, "Fault")):
            note = json.dumps({"backup": {"age_seconds": age, "has_failed": has_failed}})
            assert ctypes.CDLL(str(LIBRARY)).dqlitepy_node_set_note(ctypes.c_uint64(node._handle), note.encode()) == 0
            done = execute(PROGRAM, "status", "--check", address, check=False)
            assert f"{word}: the backup of {address}" in done.stderr and done.returncode == (word == "Fault")


@LONG
def test_a_backup_that_has_never_worked_is_a_fault(host, tmp_path):
    (store := tmp_path / "store").mkdir()
    for name in ("v1", "v2"):
        (store / name).write_text("in the place of a folder")
    host.start("--backup", store).ready()
    wait_for_status(host, 1, f"the backup of {host.address} has never succeeded", "Backup: none has succeeded")
    assert not json.loads(execute(PROGRAM, "status", "--json", host.dir).stdout)["healthy"]
    for name in ("v1", "v2"):
        (store / name).unlink()
    wait_for_status(host, 0, " s old")
