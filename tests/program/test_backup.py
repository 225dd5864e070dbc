"""Single backups, restores, damaged stores, and the commands that list and delete databases."""

from __future__ import annotations

import json
import os
import re
import shlex
import shutil
import socket
import sqlite3
import subprocess
from contextlib import closing
from pathlib import Path

import pytest
from stores import (
    IDENTITY,
    OTHER_IDENTITY,
    RECIPIENT,
    Bucket,
    Folder,
    Follower,
    Store,
    fails,
    ok,
    query_backup,
    rfc3339,
    sql,
    write_and_wait,
)
from support import PROGRAM, ROOT
from support.harness import Cluster
from support.program import run
from support.tools import need
from terminal import Terminal

pytestmark = pytest.mark.usefixtures("isolated")

TABLE = "CREATE TABLE t(a); INSERT INTO t VALUES (1)"


def blobs(count: int) -> str:
    """A statement that adds so many rows of 100 kB that cannot be compressed."""
    rows = f"WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < {count})"
    return f"{rows} INSERT INTO t SELECT randomblob(100000) FROM n"


def test_all_databases_come_back_whatever_their_names(node: Cluster, store: Store) -> None:
    names = ["app.db", "App.db", "..x", "a b ü#%~", "ü" * 40]
    for name in names:
        sql(node, f"CREATE VIRTUAL TABLE t USING fts5(a); INSERT INTO t VALUES ('found {name}')", name)
    sql(node, "PRAGMA user_version = 7", "tiny")
    sql(node, "SELECT 1", "only opened")
    ok("backup", node.list, store.name)
    assert len(store.files()) == 12
    for name in [*names, "tiny"]:
        ok("delete", node.list, name, "--yes")
    assert json.loads(ok("databases", node.list, "--json")) == {"databases": []}
    ok("restore", node.list, store.name, "--yes")
    assert [entry["name"] for entry in json.loads(ok("databases", node.list, "--json"))["databases"]] == sorted([*names, "tiny"])
    assert [sql(node, "SELECT a FROM t('found')", name) for name in names] == [f"found {name}" for name in names]
    assert sql(node, "PRAGMA user_version", "tiny") == "7"


@pytest.mark.long
def test_a_restore_needs_no_descriptor_for_each_database(node: Cluster, folder: Folder) -> None:
    for number in range(50):
        sql(node, TABLE, f"{number}.db")
    ok("backup", node.list, folder.name)
    limited = ["sh", "-c", 'ulimit -n 40 && exec "$@"', "sh", str(PROGRAM)]
    subprocess.run([*limited, "restore", node.list, folder.name, "--yes"], check=True)


def test_a_restore_asks_first_and_keeps_a_copy(node: Cluster, folder: Folder, tmp_path: Path) -> None:
    sql(node, TABLE)
    sql(node, TABLE, "other.db")
    ok("backup", node.list, folder.name, "--database", "app.db")
    sql(node, "UPDATE t SET a = 2")
    assert "--yes" in fails("restore", node.list, folder.name)
    assert re.match(r"Restore app.db as of \S+ .* in place of", ok("restore", node.list, folder.name, "--dry-run"))
    ok("restore", node.list, folder.name, "--as", "old.db", "--yes")
    assert (sql(node, "SELECT a FROM t"), sql(node, "SELECT a FROM t", "old.db")) == ("2", "1")
    terminal = Terminal(tmp_path, "restore", node.list, folder.name)
    terminal.expect(r"Restore app.db.*Go on")
    terminal.line("y")
    copy = re.findall(r"content is in (\S+)\.", terminal.expect(r"read app.db.*content is in \S+\.\r"))[0]
    assert terminal.wait() == 0
    assert sql(node, "SELECT a FROM t") == "1"
    with closing(sqlite3.connect(copy)) as connection:
        assert connection.execute("SELECT a FROM t").fetchall() == [(2,)]


def test_wrong_requests_are_refused(node: Cluster, folder: Folder) -> None:
    assert "no databases" in fails("backup", node.list, folder.name)
    assert "there is no backup in" in fails("restore", node.list, folder.name, "--yes")
    assert "is not available" in fails("restore", node.list, "missing", "--yes")
    sql(node, TABLE)
    sql(node, TABLE, "other.db")
    assert "no such database" in fails("backup", node.list, folder.name, "--database", "ap.db")
    assert "is no store" in fails("backup", node.list, "ftp://bucket")
    assert IDENTITY not in fails("backup", node.list, folder.name, "--recipient", IDENTITY)
    ok("backup", node.list, folder.name)
    assert "it has app.db, other.db" in fails("restore", node.list, folder.name, "--database", "ap.db")
    assert "earliest backup of app.db" in fails("restore", node.list, folder.name, "--time", "10 minutes ago")
    assert "take one database" in fails("restore", folder.name, "--output", "x.db")
    Path("x.db").write_text("mine")
    assert "exists" in fails("restore", folder.name, "--output", "x.db", "--database", "app.db")
    assert Path("x.db").read_text() == "mine"
    assert "--yes" in fails("delete", node.list, "app.db")
    assert "no database ap.db" in fails("delete", node.list, "ap.db", "--yes")
    assert "app.db" in ok("databases", node.list)
    for arguments in [
        ["backup", node.list],
        ["backup", node.list, folder.name, "--full-every", "1h"],
        ["backup", node.list, folder.name, "--keep", "7"],
        ["backup", node.list, folder.name, "--identity", "key"],
        ["backup", "--list", folder.name, "--keep", "7d"],
        ["restore", node.list, folder.name, "--time", "yesterday"],
        ["serve", "directory", "--backup-keep", "7d"],
    ]:
        assert run(*arguments).returncode == 2, arguments
    (folder.root / "v3").mkdir()
    assert "newer release" in fails("restore", node.list, folder.name, "--yes")


@pytest.mark.parametrize("name", ["backup", "restore", "databases", "delete"])
def test_a_data_directory_with_the_name_of_a_command_opens(alone: Cluster, name: str) -> None:
    sql(alone, "CREATE TABLE IF NOT EXISTS t(a)")
    Path(name).mkdir()
    assert "Usage: dqlitepy " + name in ok(name, "--help")
    Path(name).rmdir()
    Path(name).symlink_to(alone[1].dir)
    assert ok(name, "app.db", "SELECT 7") == "7\n"


@pytest.mark.parametrize(("kind", "is_encrypted"), [("folder", False), ("bucket", True)])
def test_damage_gives_an_error_and_changes_nothing(
    node: Cluster, request: pytest.FixtureRequest, kind: str, is_encrypted: bool
) -> None:
    store = request.getfixturevalue(kind)
    Path("key").write_text(IDENTITY)
    key = ["--identity", "key"] if is_encrypted else []
    sql(node, TABLE, "a-sound.db")
    with Follower(node, store, *(["--recipient", RECIPIENT] if is_encrypted else [])) as follower:
        for version in (1, 2, 3):
            write_and_wait(node, store, version, f"CREATE TABLE t{version}(a)", *key)
        follower.stop()
    sql(node, "PRAGMA user_version = 99")
    sql(node, "UPDATE t SET a = 99", "a-sound.db")
    files = [path for path in store.files() if path.startswith("v2/app.db/") and ".lz4" in path]
    assert len(files) >= 3
    for path in files:
        good = store.read(path)
        middle = len(good) // 2
        altered = good[:middle] + bytes([good[middle] ^ 1]) + good[middle + 1 :]
        renamed = re.sub(r"(/\d{10}-\d{8}T\d{6}\.\d\d)(\d)", lambda found: found[1] + str(int(found[2]) ^ 1), path)
        for name, content, message in [
            (None, b"", "is missing"),
            (path, good[:-1], "bytes instead of"),
            (path, altered, "was altered"),
            (renamed, good, "was altered"),
        ]:
            store.delete(path)
            if name:
                store.write(name, content)
            assert message in fails("restore", node.list, store.name, "--yes", *key)
            assert message in fails("backup", "--verify", store.name)
            if name:
                store.delete(name)
            store.write(path, good)
    assert (sql(node, "PRAGMA user_version"), sql(node, "SELECT a FROM t", "a-sound.db")) == ("99", "99")
    ok("backup", "--verify", store.name, *key)
    store.delete(files[-1])
    assert "is missing" in fails("backup", "--list", store.name)
    advice = re.findall(r"--time (\S+)", fails("restore", node.list, store.name, "--yes", *key))[0]
    assert query_backup(store, "PRAGMA user_version", "--database", "app.db", "--time", advice, *key) == [2]


def test_an_encrypted_backup_needs_its_key(node: Cluster, folder: Folder) -> None:
    sql(node, "CREATE TABLE t(a); INSERT INTO t VALUES ('confidential')")
    ok("backup", node.list, folder.name, "--recipient", RECIPIENT)
    assert not any(b"confidential" in folder.read(path) for path in folder.files())
    Path("key").write_text(f"# a comment\n{IDENTITY}\n")
    Path("other").write_text(OTHER_IDENTITY)
    sql(node, "DELETE FROM t")
    assert "--identity" in fails("restore", node.list, folder.name, "--yes")
    assert "another key" in fails("restore", node.list, folder.name, "--yes", "--identity", "other")
    assert "another key" in fails("backup", "--verify", folder.name, "--identity", "other")
    assert "not decrypted" in ok("backup", "--verify", folder.name)
    assert sql(node, "SELECT count(*) FROM t") == "0"
    assert query_backup(folder, "SELECT a FROM t", "--identity", "key") == ["confidential"]
    assert query_backup(folder, "SELECT a FROM t", "--identity", f"# the key itself\n{IDENTITY}") == ["confidential"]


@pytest.mark.parametrize("tools", [["lz4"], ["age", "lz4"]], ids="+".join)
def test_standard_tools_open_a_full_copy(node: Cluster, folder: Folder, tools: list[str]) -> None:
    need(*tools)
    sql(node, TABLE)
    ok("backup", node.list, folder.name, *(["--recipient", RECIPIENT] if "age" in tools else []))
    Path("key.txt").write_text(IDENTITY)
    manual = (ROOT / "docs/reference/backup-rules.md").read_text()
    command = re.findall(rf"^    ({tools[0]} .*)", manual, re.M)[0]
    subprocess.run(
        command, shell=True, check=True, cwd=next(folder.root.glob("v2/app.db/*")), env={**os.environ, "HOME": os.getcwd()}
    )
    with closing(sqlite3.connect(next(folder.root.glob("v2/*/*/app.db")))) as connection:
        assert connection.execute("SELECT a FROM t").fetchall() == [(1,)]


def test_a_full_disk_gives_an_error_and_changes_nothing(node: Cluster, tmp_path: Path) -> None:
    Path("small").mkdir()
    mount = ["unshare", "-rm", "sh", "-c", "mount -t tmpfs -o size=512k none small && echo && exec cat"]
    with subprocess.Popen(mount, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as holder:
        assert holder.stdout
        if not holder.stdout.readline():
            pytest.skip("needs mounts")
        small = Path(f"/proc/{holder.pid}/root{tmp_path}/small")
        store = Folder(small / "store")
        sql(node, TABLE)
        ok("backup", node.list, store.name)
        before = store.files()
        sql(node, blobs(10))
        assert "No space left" in fails("backup", node.list, store.name, "--keep", "1s")
        assert (store.files(), list((store.root / "unfinished").iterdir())) == (before, [])
        assert query_backup(store, "SELECT a FROM t") == [1]
        ok("backup", node.list, "large")
        sql(node, "DELETE FROM t")
        assert "No space left" in fails("restore", "large", "--output", small / "app.db")
        with pytest.MonkeyPatch.context() as patch:
            patch.setenv("TMPDIR", str(small))
            assert "No space left" in fails("restore", node.list, "large", "--yes")
        assert (sql(node, "SELECT count(*) FROM t"), os.listdir(small)) == ("0", ["store"])


@pytest.mark.long
def test_s3_takes_large_files_and_long_listings(node: Cluster, bucket: Bucket) -> None:
    sql(node, f"{TABLE}; {blobs(180)}")
    ok("backup", node.list, bucket.name)
    history = bucket.files()[0].rsplit("/", 1)[0]
    for number in range(1001):
        bucket.write(f"{history}/-sorted-first-{number}", b"")
    assert query_backup(bucket, "SELECT count(*) FROM t") == [181]


def test_s3_failures_differ_from_an_empty_store(node: Cluster, bucket: Bucket, monkeypatch: pytest.MonkeyPatch) -> None:
    sql(node, TABLE)
    assert "there is no backup in" in fails("restore", node.list, bucket.name)
    assert "NoSuchBucket" in fails("restore", node.list, "s3://missing/prefix")
    monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", "wrong")
    assert "SignatureDoesNotMatch" in fails("backup", node.list, bucket.name)
    assert "SignatureDoesNotMatch" in fails("restore", node.list, bucket.name)
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        monkeypatch.setenv("AWS_ENDPOINT_URL", f"http://127.0.0.1:{closed.getsockname()[1]}")
        assert "does not answer" in fails("restore", node.list, bucket.name)
        monkeypatch.delenv("AWS_ACCESS_KEY_ID")
        assert "there are no keys" in fails("backup", node.list, bucket.name)


def test_the_recipe_in_the_manual_undoes_a_delete(node: Cluster, folder: Folder) -> None:
    manual = (ROOT / "docs/operating/undo.md").read_text()
    recipe = manual.split("## Undo a DELETE of ten minutes ago")[1].split("\n## ")[0]
    with Follower(node, folder):
        before = write_and_wait(
            node, folder, 1, "CREATE TABLE orders(id INTEGER PRIMARY KEY); INSERT INTO orders VALUES (1), (2)"
        )
        write_and_wait(node, folder, 2, "DELETE FROM orders; INSERT INTO orders VALUES (3)")
    words = {
        "dqlitepy": str(PROGRAM),
        "/var/lib/dqlitepy/node": str(node[1].dir),
        "/backups": folder.name,
        "11 minutes ago": rfc3339(before),
    }
    results = []
    for command in re.findall(r"^    \$ (.*)", recipe, re.M):
        for word, replacement in words.items():
            command = re.sub(rf"(?<![\w/]){word}", replacement, command)
        assert shutil.which(shlex.split(command)[0])
        subprocess.run(["bash", "-o", "pipefail", "-c", command], check=True, stdin=subprocess.DEVNULL)
        results.append(sql(node, "SELECT group_concat(id) FROM orders"))
    assert list(dict.fromkeys(results)) == ["1,2,3", "1,2"]
