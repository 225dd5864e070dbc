"""Existing files are imported once and kept, hosts with different files wait for the operator, and `folder export` goes back."""

import errno
import os
import random
import shutil
import socket
import sqlite3
import sys
import time
from contextlib import closing
from functools import partial

import pytest
from support import PROGRAM, wait_until
from support.seeds import chosen_seed

from .hosts import execute, is_placeholder, plain_database, plain_rows

SELECT = ["sqlite3", "app.db", "SELECT a FROM t"]


def with_wal(path, count):
    """Writes a database whose rows are all in its WAL, as a killed program leaves it."""
    code = f"""
import os, sqlite3, sys
db = sqlite3.connect(sys.argv[1])
db.executescript("PRAGMA page_size = 1024; PRAGMA journal_mode = WAL; PRAGMA wal_autocheckpoint = 0; CREATE TABLE t(a)")
db.executemany("INSERT INTO t VALUES (?)", [[number] for number in range({count})])
db.commit()
os._exit(0)
"""
    execute(sys.executable, "-c", code, path)
    return [str(number) for number in range(count)]


def test_files_are_imported_once_and_exported_again(host):
    rows = with_wal(host.folder / "app.db", 3)
    plain_database(host.folder / "sub/other.db", "other").chmod(0o640)
    (host.folder / "sub/.dqlitepy-run-left").write_text("of a killed process")
    (host.folder / "notes.txt").write_text("no database")
    host.once(program=["sqlite3", "app.db", "INSERT INTO t VALUES ('new')"])
    host.wait_for_files("app.db", "app.db.original", "app.db.original-wal", "notes.txt", "sub/other.db")

    # The same file again, as in a new container, is no reason to import it again.
    for suffix in ("", "-wal"):
        shutil.copy(host.folder / f"app.db.original{suffix}", host.folder / f"app.db{suffix}")
    assert host.once(program=SELECT).stdout.split() == [*rows, "new"]
    assert plain_rows(host.folder / "app.db.original") == plain_rows(host.folder / "app.db.2.original") == rows

    host.start().ready()
    host.attach("sqlite3", "empty.db", "SELECT * FROM sqlite_schema")
    assert "stop `dqlitepy run`" in host.manage("export", check=False).stderr
    host.stop()
    host.manage("export")
    assert plain_rows(host.folder / "app.db") == [*rows, "new"] and plain_rows(host.folder / "sub/other.db") == ["other"]
    assert (host.folder / "sub/other.db").stat().st_mode & 0o777 == 0o640
    assert execute("sqlite3", host.folder / "empty.db", "PRAGMA integrity_check").stdout == "ok\n"

    # The files may have changed since, so the cluster's copies do not silently take their place.
    execute("sqlite3", host.folder / "app.db", "DELETE FROM t")
    done = host.once(check=False)
    assert done.returncode == 78 and "--keep-cluster" in done.stderr and plain_rows(host.folder / "app.db") == []
    assert host.once("--keep-cluster", program=SELECT).stdout.split() == [*rows, "new"]
    assert plain_rows(host.folder / "app.db.3.original") == []


@pytest.mark.long
def test_different_files_wait_for_the_operator(hosts):
    one, two, three = cluster = hosts(3).nodes
    for host, value in zip(cluster, ("one", "two", "two"), strict=True):
        plain_database(host.folder / "app.db", value)
    plain_database(three.folder / "only.db", "three")
    for host in cluster:
        host.start()
    for host in cluster:
        assert host.wait_for_exit() == 78
        assert all(f"on {other.address} (8" in host.log() for other in cluster) and "--import-from" in host.log()
        assert not [path for path in host.folder.iterdir() if is_placeholder(path)]

    one.start("--import-from", two.address), two.start(), three.start()
    for host, value in zip(cluster, ("one", "two", "two"), strict=True):
        assert host.ready().rows("app.db") == ["two"] and host.rows("only.db") == ["three"]
        assert plain_rows(host.folder / "app.db.original") == [value]
    assert [it["path"] for it in one.listed()] == ["app.db", "only.db"]

    # Back to files on one host, while the others only serve.
    one.cluster.settle()
    for host in cluster:
        host.stop()
    two.serve(), three.serve()
    one.manage("export")
    assert plain_rows(one.folder / "only.db") == ["three"]


@pytest.mark.parametrize(
    "late_file", ["unchanged", *(pytest.param(it, marks=pytest.mark.long) for it in ("changed", "undecided"))]
)
@pytest.mark.long
def test_the_choice_covers_only_an_unchanged_file_of_a_late_host(hosts, late_file):
    one, two, late = cluster = hosts(3).nodes
    plain_database(one.folder / "app.db", "one")
    path = plain_database(late.folder / "app.db", "late")
    for host in cluster:
        host.start()
    assert [host.wait_for_exit() for host in cluster] == [78] * 3

    # The choice of a host without that file decides nothing about it.
    one.start("--import-from", (two if late_file == "undecided" else one).address), two.start()
    assert one.ready().rows("app.db") == ["one"]
    if late_file == "changed":
        execute("sqlite3", path, "INSERT INTO t VALUES ('new')")
    before = path.read_bytes()
    done = late.once(program=SELECT, check=False)
    if late_file == "unchanged":
        assert done.stdout.split() == ["one"], done.stderr
        assert (late.folder / "app.db.original").read_bytes() == before
    else:
        assert done.returncode == 78 and "--keep-cluster" in done.stderr and path.read_bytes() == before


@pytest.mark.long
def test_no_program_starts_before_the_last_host_has_shown_its_files(hosts):
    one, two, three = hosts(3).nodes
    plain_database(three.folder / "app.db", "three")
    one.start("--bootstrap", "force")
    two.start()
    one.wait_for_log(f"waiting for `dqlitepy run` on {three.address}")
    assert " serves " not in one.log() + two.log()
    three.start()
    assert one.ready().rows("app.db") == ["three"]


def test_files_that_cannot_be_imported_stop_the_start(host):
    path = plain_database(host.folder / "app.db", *range(5000))
    with closing(sqlite3.connect(path)) as db:
        db.execute("SELECT * FROM t")
        done = host.once(check=False)
        assert done.returncode == 78 and f"process {os.getpid()} has" in done.stderr
    os.truncate(path, 8192)
    done = host.once(check=False)
    assert done.returncode == 78 and "not imported" in done.stderr and path.stat().st_size == 8192
    host.once("--except", "app.db")
    assert host.listed() == []


@pytest.mark.needs("fossil")
def test_a_first_try_with_a_program_that_is_not_covered_leaves_it_working(host):
    repository = host.folder / "repo.fossil"

    def fossil(*words):
        return ["env", f"FOSSIL_HOME={host.folder.parent}", "USER=ada", "fossil", *words, repository]

    execute(*fossil("init"))
    for name in ("first", "second"):
        done = host.once(program=fossil("user", "new", name, "", "secret", "-R"), check=False)
        assert done.returncode == 78 and "NOT replicated" in done.stderr
        execute(*fossil("user", "new", f"after-{name}", "", "secret", "-R"))
    assert "after-second" in host.once("--except", "*.fossil", program=fossil("user", "list", "-R")).stdout


@pytest.mark.long
def test_a_hot_journal_is_rolled_back(host):
    code = """
import os, sqlite3, sys
db = sqlite3.connect(sys.argv[1], isolation_level=None)
db.executescript(f"{sys.argv[2]}; VACUUM; PRAGMA cache_size = 2; BEGIN; UPDATE t SET a = zeroblob(50)")
os._exit(0)
"""
    settings = ["page_size = 512", "page_size = 65536", "synchronous = OFF", "journal_mode = PERSIST"]
    for number, setting in enumerate(settings):
        execute(sys.executable, "-c", code, plain_database(host.folder / f"{number}.db", *range(30_000)), f"PRAGMA {setting}")
        assert (host.folder / f"{number}.db-journal").read_bytes()[0] != 0
    host.start().ready()
    for number in range(len(settings)):
        assert host.sql(f"{number}.db", "SELECT count(*) FROM t WHERE a = rowid - 1; PRAGMA integrity_check") == ["30000", "ok"]


def test_a_lost_data_directory_does_not_start_the_program_empty(host, tmp_path):
    host.once("--backup", tmp_path / "store", program=["sqlite3", "app.db", "CREATE TABLE t(a); INSERT INTO t VALUES (1)"])
    host.wipe()
    done = host.once(program=SELECT, check=False)
    assert done.returncode == 78 and "another cluster" in done.stderr
    host.wipe()
    assert host.once("--restore-from", tmp_path / "store", program=SELECT).stdout == "1\n"


def refuses_connections(host):
    ip, port = host.address.split(":")
    with socket.socket() as probe:
        return probe.connect_ex((ip, int(port))) == errno.ECONNREFUSED


@pytest.mark.parametrize("rounds", [1, pytest.param(15, marks=pytest.mark.long)])
@pytest.mark.long
def test_a_killed_import_is_repeated(hosts, rounds):
    seed = int(os.environ.get("RUN_SEED", chosen_seed(1)))
    print(f"RUN_SEED={seed}")
    chance = random.Random(seed)
    for _ in range(rounds):
        host, names = hosts(1)[1], [f"{number}.db" for number in range(4)]
        rows = [with_wal(host.folder / name, 2000) for name in names]
        for _ in range(4):
            host.start()
            wait_until(lambda: any(it in host.log() for it in ("importing", " is replicated", " serves ")), 30, host.log)  # noqa: B023
            time.sleep(chance.uniform(0, 0.3) ** 2)
            host.kill()
            # If `run` was just starting the program, its child holds the node's socket until it has called exec.
            wait_until(partial(refuses_connections, host), 30, "the end of the child")
        host.start().ready()
        assert [host.rows(name) for name in names] == rows
        host.wait_for_files(*(name + suffix for name in names for suffix in ("", ".original", ".original-wal")))
        assert [plain_rows(host.folder / f"{name}.original") for name in names] == rows
        assert len(execute(PROGRAM, "databases", host.dir).stdout.split(".db_")) == len(names) + 1
        host.kill()


def test_one_node_with_defaults_grows_to_three(hosts, tmp_path):
    _, two, three = hosts(3).nodes
    one, folder = two.cluster[1], tmp_path / "new folder"
    done = execute(
        PROGRAM, "run", "--databases", folder, "--", "sqlite3", folder / "app.db", "CREATE TABLE t(a); INSERT INTO t VALUES (1)"
    )
    assert "127.0.0.1:19" in done.stderr and sorted(os.listdir(folder)) == [".dqlitepy", "app.db"]
    # A program that empties its folder cannot destroy the node, so that can be undone too.
    done = execute(PROGRAM, "run", "--databases", folder, "--", "rm", "-r", folder, check=False)
    assert done.returncode == 1 and "belongs to the node" in done.stderr and os.listdir(folder) == [".dqlitepy"]
    execute(PROGRAM, "folder", "undelete", folder, "app.db")

    one.spawn_command(PROGRAM, "run", "--databases", folder, "--address", one.address, "--cluster", one.list, "--", "sleep", 3600)
    two.start(), three.start()
    assert one.ready() and two.ready().rows("app.db") == ["1"] and three.ready()
    one.cluster.settle()
    execute(PROGRAM, "run", "--attach", folder, "--", "sqlite3", folder / "app.db", "INSERT INTO t VALUES (2)")
    one.kill()
    assert three.rows("app.db") == ["1", "2"]
