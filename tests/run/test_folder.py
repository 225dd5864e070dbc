"""The folder rule: databases appear on all hosts, are deleted and renamed like files, and are never silently local."""

import json
import os
import subprocess
import sys

import pytest
from support import PROGRAM, wait_until

from .hosts import execute, is_placeholder, plain_database, plain_rows

CREATE = "CREATE TABLE t(a); INSERT INTO t VALUES ('{}')"


@pytest.mark.long
def test_changes_appear_on_the_other_hosts(hosts):
    cluster = hosts(3)
    one, two, three = [host.ready() for host in [host.start("--except", "cache") for host in cluster.nodes]]
    one.attach("mkdir", "tenants", "cache")
    one.sql("tenants/a.db", CREATE.format("a"))
    one.sql("app.db", CREATE.format("first"))
    one.sql("cache/local.db", CREATE.format("local"))
    assert plain_rows(one.folder / "cache/local.db") == ["local"]
    for host in (two, three):
        host.wait_for_files("app.db", "tenants/a.db")
    assert two.rows("tenants/a.db") == ["a"]

    # A host that is stopped meanwhile catches up before its program starts.
    cluster.settle()
    assert three.stop() == 143
    two.attach("mv", "tenants", "customers")
    two.attach("rm", "app.db")
    one.sql("app.db", CREATE.format("second"))
    one.wait_for_files("app.db", "customers/a.db", "cache/local.db")
    assert three.once(program=["sh", "-c", "find . -type f | sort"]).stdout.split() == ["./app.db", "./customers/a.db"]

    assert "in use" in two.manage("undelete", "app.db", check=False).stderr
    two.manage("undelete", "app.db", "--as", "old/app.db")
    assert [one.rows(path) for path in ("app.db", "old/app.db", "customers/a.db")] == [["second"], ["first"], ["a"]]
    assert "placeholder" not in one.log() + two.log()


def test_a_connection_to_a_deleted_database_cannot_write(shared):
    code = """
import os, sqlite3
old = sqlite3.connect("reset.db", isolation_level=None)
old.executescript("CREATE TABLE t(a); INSERT INTO t VALUES (1)")
os.remove("reset.db")
sqlite3.connect("reset.db").execute("CREATE TABLE t(a)")
print(old.execute("SELECT a FROM t").fetchall())
try:
    old.execute("INSERT INTO t VALUES (2)")
except sqlite3.OperationalError as error:
    print(error)
"""
    assert shared.attach(sys.executable, "-c", code).stdout == "[(1,)]\nattempt to write a readonly database\n"
    assert shared.rows("reset.db") == []


def test_what_cannot_be_replicated_is_refused_with_its_cause(shared, tmp_path):
    shared.attach("mkdir", "stay")
    shared.sql("stay/a.db", CREATE.format(1))
    (shared.folder / "secret.db").write_bytes(b"x" * 4096)
    for command, cause in [
        (["sqlite3", "secret.db", "SELECT * FROM t"], "is encrypted"),
        (["mv", shared.folder, tmp_path], "cannot move while in use"),
        (["ln", "stay/a.db", "hard.db"], "hard link"),
        (["sqlite3", "file:stay/a.db?immutable=1", "SELECT * FROM t"], "immutable=1"),
    ]:
        done = shared.attach(*command, check=False)
        assert done.returncode == 1 and cause in done.stderr, done
    assert shared.attach("sqlite3", "-readonly", "missing.db", "SELECT 1", check=False).returncode == 1
    assert not (shared.folder / "missing.db").exists()
    assert shared.rows("file:stay/a.db?immutable=0&mode=ro") == ["1"]


def test_a_database_outside_the_folder_is_logged_once(shared, tmp_path):
    (shared.folder / "link.db").symlink_to(tmp_path / "elsewhere.db")
    shared.sql("link.db", CREATE.format(1))
    assert shared.rows("link.db") == plain_rows(tmp_path / "elsewhere.db") == ["1"]
    assert shared.log().count(f"{tmp_path}/elsewhere.db, which is outside") == 1


def test_a_copy_without_the_library_gets_a_warning_and_cannot_harm_the_original(shared, tmp_path):
    shared.sql("copied.db", CREATE.format(1))
    assert "HOLDS NO DATA" in shared.attach("env", "-i", "cp", "copied.db", "copy.db").stderr
    assert "HOLDS NO DATA" in shared.attach("env", "-i", "cp", "copied.db", tmp_path / "outside.db").stderr
    assert "copied.db as a file" in shared.log()
    for copy, cause in [("copy.db", "copy of a placeholder"), (tmp_path / "outside.db", "not a database")]:
        assert cause in shared.attach("sqlite3", copy, "DELETE FROM t", check=False).stderr
        assert "holds no data" in shared.attach("mv", copy, "copied.db", check=False).stderr
    assert shared.rows("copied.db") == ["1"]

    # SQLite's own ways to copy work, into the folder and out of it.
    for target in ("backup.db", "backup.local", tmp_path / "backup.db"):
        done = shared.attach(
            "sqlite3", "copied.db", f".backup {target}", f"VACUUM INTO '{target}.local'", f"VACUUM INTO '{target}2'"
        )
        assert done.stderr == ""
        assert shared.rows(target) == shared.rows(f"{target}2") == plain_rows(shared.folder / f"{target}.local") == ["1"]


def test_a_placeholder_that_disappears_is_written_again(shared):
    shared.sql("kept.db", CREATE.format(1))
    for damage in (os.remove, lambda path: os.truncate(path, 0)):
        warnings = shared.log().count("kept.db was deleted, moved or overwritten")
        damage(shared.folder / "kept.db")
        wait_until(lambda: shared.log().count("kept.db was deleted, moved or overwritten") > warnings)  # noqa: B023
        assert is_placeholder(shared.folder / "kept.db") and shared.rows("kept.db") == ["1"]


@pytest.mark.long
def test_a_sqlite_file_that_is_copied_in_is_imported(shared, tmp_path):
    template = plain_database(tmp_path / "template.db", "seed")
    assert shared.attach("sh", "-c", f"cp {template} opened.db && sqlite3 opened.db 'PRAGMA dqlitepy_database'").stdout
    shared.attach("cp", template, "closed.db")
    assert "closed.db" in [it["path"] for it in shared.listed()]
    execute("cp", template, shared.folder / "later.db")
    wait_until(lambda: "later.db" in [it["path"] for it in shared.listed()])
    assert [shared.rows(f"{name}.db") for name in ("opened", "closed", "later")] == [["seed"]] * 3


@pytest.mark.parametrize("journal", ["DELETE", "WAL", "OFF"])
def test_a_program_that_bypasses_the_library_is_stopped(host, journal):
    code = f"""
import os, sqlite3, time
os.mkdir("new")
db = sqlite3.connect("new/local.db", isolation_level=None)
db.executescript("PRAGMA journal_mode = {journal}; CREATE TABLE t(a)")
for _ in range(6000):
    db.execute("INSERT INTO t VALUES (1)")
    time.sleep(0.01)
"""
    done = host.once(program=["sh", "-c", 'env -i "$0" -c "$1"; echo not stopped', sys.executable, code], check=False)
    assert (done.returncode, done.stdout) == (78, "")
    assert "new/local.db is a local SQLite file, and is NOT replicated" in done.stderr and "What to do" in done.stderr
    assert (host.folder / "new/local.db").exists()


@pytest.mark.parametrize("has_library", [True, False])
def test_commits_without_a_journal_file_or_a_new_header_are_noticed(host, has_library):
    code = f"""
import sqlite3, time
db = sqlite3.connect("file:local.db?vfs=unix-excl", uri=True, isolation_level=None)
db.executescript("PRAGMA locking_mode = EXCLUSIVE; PRAGMA journal_mode = MEMORY; CREATE TABLE t(a); INSERT INTO t VALUES (1)")
time.sleep({0 if has_library else 20})
"""
    done = host.once(program=["env", *["-i"] * (not has_library), sys.executable, "-c", code], check=False)
    assert done.returncode == 78 and "local.db is a local SQLite file" in done.stderr


def test_an_attached_program_that_bypasses_the_library_learns_it(host):
    host.start().ready()
    done = host.attach("env", "-i", "sqlite3", "local.db", CREATE.format(1), check=False)
    assert done.returncode == 78 and "NOT replicated" in done.stderr
    assert host.wait_for_exit() == 78


def test_deleted_databases_are_purged_in_time_or_by_command(host):
    def in_cluster():
        return [it["name"] for it in json.loads(execute(PROGRAM, "databases", "--json", host.dir).stdout)["databases"]]

    host.once(
        program=["sh", "-c", "sqlite3 a.db 'CREATE TABLE t(a)' && sqlite3 empty.db 'SELECT * FROM sqlite_schema' && rm *.db"]
    )
    # The only member need not run for these commands.
    assert [bool(it["deleted"]) for it in host.listed()] == [True, True]
    assert host.manage("purge", check=False).returncode == 1
    host.manage("purge", "--yes")
    assert host.listed() == []

    host.start("--keep-deleted", "1s").ready()
    host.sql("kept.db", CREATE.format(1))
    host.sql("b.db", CREATE.format(1))
    host.attach("rm", "b.db")
    host.wait_for_log("the deleted database b.db was purged")
    assert sorted(in_cluster()) == ["dqlitepy-run", host.listed()[0]["database"]]
    assert "no deleted database" in host.manage("undelete", "b.db", check=False).stderr


def test_an_exception_for_a_replicated_database_is_refused(host):
    host.once(program=["sqlite3", "app.db", CREATE.format(1)])
    done = host.once("--except", "*.db", check=False)
    assert done.returncode == 78 and "--except matches app.db" in done.stderr


@pytest.mark.needs("root")
def test_another_user_needs_the_right_to_the_folder(host):
    host.start().ready()
    code = """
import os, sqlite3
os.setegid(65534), os.seteuid(65534)
for action in (lambda: sqlite3.connect("/proc/self/cwd/new.db"), lambda: os.remove("root.db")):
    try:
        action()
    except (OSError, sqlite3.Error) as error:
        print(type(error).__name__)
"""
    host.sql("root.db", CREATE.format(1))
    assert host.attach(sys.executable, "-c", code).stdout.split() == ["OperationalError", "PermissionError"]
    assert [(it["path"], it["deleted"]) for it in host.listed()] == [("root.db", None)]


def test_an_attached_program_outlasts_a_restart(host):
    host.start().ready()
    script = "echo; read -r _; sqlite3 app.db 'CREATE TABLE t(a)' 2>&1; echo; read -r _; sqlite3 app.db 'CREATE TABLE t(a)'"
    words = [PROGRAM, "run", "--attach", host.dir, "--", "sh", "-c", script]
    with subprocess.Popen(words, cwd=host.folder, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True, bufsize=1) as job:
        job.stdout.readline()
        host.stop()
        job.stdin.write("\n")
        assert "cannot be reached" in "".join(iter(job.stdout.readline, "\n"))
        assert not (host.folder / "app.db").exists()
        assert host.attach("true", check=False).returncode == 69
        host.start().ready()
        job.stdin.write("\n")
    assert job.returncode == 0 and is_placeholder(host.folder / "app.db")
