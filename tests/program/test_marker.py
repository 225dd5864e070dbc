"""The commands marker and convert. Other processes open the results through the extension."""

from __future__ import annotations

import ast
import os
import shutil
import sqlite3
import subprocess
import sys
from contextlib import ExitStack, closing
from pathlib import Path

import pytest
from support import PROGRAM, free_address
from support.harness import Cluster
from support.program import run

ROOT = Path(__file__).resolve().parents[2]
HOST = """
import os, sqlite3, sys
if sys.argv[1] == "extension":
    import libdqlitepy
    libdqlitepy.register_vfs()
db = sqlite3.connect(sys.argv[2], isolation_level=None)
print([db.execute(sql).fetchall() for sql in sys.argv[3:]][-1], flush=True)
sys.stdin.read()
os._exit(0)  # leaves a WAL behind
"""
TABLE = ("CREATE TABLE t(a)", "INSERT INTO t VALUES (7)")


def start(way: str, path: Path, *statements: str) -> subprocess.Popen[str]:
    """Starts a program in another directory. It keeps the database open until its stdin ends."""
    library = str(ROOT / "target/release/libdqlitepy.so")
    environment = {"DQLITEPY_LIBRARY": library, **os.environ, "PYTHONPATH": str(ROOT / "bindings/python")}
    command = [sys.executable, "-c", HOST, way, str(path), *statements]
    return subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True, env=environment, cwd="/")


def rows(way: str, path: Path, *statements: str) -> object:
    with start(way, path, *statements) as program:
        return ast.literal_eval(program.communicate(timeout=120)[0])


def succeed(*arguments: object) -> str:
    done = run(*arguments, timeout=120)
    assert done.returncode == 0, done.stderr
    return done.stdout


def refuse(reason: str, *arguments: object) -> None:
    done = run(*arguments)
    assert done.returncode != 0
    assert reason in done.stderr


@pytest.fixture
def path(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    monkeypatch.chdir(tmp_path)
    return tmp_path / "app.db"


@pytest.mark.parametrize(("directory", "written"), [("site/data", "data"), ("data", "{}/data"), ("site", ".")])
def test_relative_paths_keep_their_meaning(path: Path, directory: str, written: str) -> None:
    (path.parent / "site").mkdir()
    succeed("marker", "site/app.db", "--address", "127.0.0.1:9001", "--dir", directory)
    assert f"\ndir = {written.format(path.parent)}\n" in Path("site/app.db").read_text()
    assert sorted(map(str, Path().rglob("*"))) == ["site", "site/.app.db.dqlitepy", "site/app.db"]


def test_the_extension_and_the_shell_open_a_marker(path: Path) -> None:
    address = free_address()
    node = ["--address", address, "--dir", "data", "--cluster", address, "--bind", address, "--bootstrap", "auto"]
    succeed("marker", "app.db", *node, "--database", "a = b#", "--read-mode", "bounded:500", "--timeout-ms", "60000")
    with start("extension", path, *TABLE, "PRAGMA dqlitepy_database") as program:
        assert program.stdout
        assert program.stdout.readline() == "[('a = b#',)]\n"
        assert succeed("app.db", "a = b#", "SELECT a FROM t") == "7\n"
        assert address in succeed("status", "app.db")
    path.write_text(path.read_text().removesuffix("end\n"))
    refuse("damaged", "status", "app.db")


def test_a_marker_never_has_the_size_of_a_database(path: Path) -> None:
    options = ["--address", "127.0.0.1:9001", "--database", "app.db", "--dir"]
    succeed("marker", "short.db", *options, "d/d")
    missing = 512 - Path("short.db").stat().st_size
    Path("short.db").unlink()
    path = path.with_name("short.db")
    succeed("marker", path, *options, "d" * 100 + "d/d" + "d" * (missing - 100))
    assert path.stat().st_size == 513


@pytest.mark.parametrize(
    ("reason", "options"),
    [
        ("line breaks", ["--cluster", "127.0.0.1:1", "--database", "a\nbootstrap = force"]),
        ("spaces", ["--address", "127.0.0.1:1", "--dir", "./data "]),
        ("cannot hold", ["--address", "127.0.0.1:1", "--dir", "./data #1"]),
        ("cannot hold", ["--cluster", "127.0.0.1:1", "--database", "#a"]),
        ("cannot hold", ["--cluster", "127.0.0.1:1", "--database", "'a'"]),
        ("no name for a database", ["--cluster", "127.0.0.1:1", "--database", "a-wal"]),
        ("no name for a database", ["--cluster", "127.0.0.1:1", "--database", "a/b"]),
        ("port", ["--cluster", "127.0.0.1"]),
        ("port", ["--address", "127.0.0.1:0", "--dir", "data"]),
        ("--dir", ["--address", "127.0.0.1:1"]),
        ("--tls-key", ["--cluster", "127.0.0.1:1", "--tls-cert", "c"]),
        ("bounded:MS", ["--cluster", "127.0.0.1:1", "--read-mode", "fast"]),
        ("--cluster", []),
    ],
)
def test_wrong_settings_create_nothing(path: Path, reason: str, options: list[str]) -> None:
    refuse(reason, "marker", path, *options)
    assert not list(path.parent.iterdir())


@pytest.mark.parametrize("name", ["app.db", "app.db-wal"])
def test_marker_overwrites_nothing(path: Path, name: str) -> None:
    Path(name).write_text("mine")
    refuse("exists", "marker", path, "--cluster", "127.0.0.1:1")
    assert [file.read_text() for file in path.parent.iterdir()] == ["mine"]


@pytest.mark.parametrize(("content", "advice"), [("", "it is empty, so delete it"), ("local", "place of a lost marker")])
def test_marker_says_how_to_replace_a_lost_one(path: Path, content: str, advice: str) -> None:
    path.write_text(content)
    refuse(advice, "marker", path, "--cluster", "127.0.0.1:1")


def cause(path: Path) -> str:
    """Returns why the extension refuses a marker, and its warning."""
    return str([rows("extension", path, f"PRAGMA dqlitepy_{what}") for what in ("error", "warning")])


@pytest.mark.parametrize("cluster", [[], ["--cluster"]], ids=["alone", "listed"])
def test_a_converted_marker_moves_only_with_its_data(path: Path, cluster: list[str]) -> None:
    rows("plain", path, *TABLE)
    address, moved = free_address(), path.parent / "new/app.db"
    succeed("convert", path, "--address", address, "--dir", "data", *[f"{option}={address}" for option in cluster])
    moved.parent.mkdir()
    path.rename(moved)
    assert f"moved or copied from {path}" in cause(moved)
    Path("data").rename("elsewhere")
    assert "has no data" in cause(moved)
    assert list(moved.parent.iterdir()) == [moved]
    Path("elsewhere").rename("new/data")
    assert rows("extension", moved, "SELECT a FROM t") == [(7,)]


def test_a_copied_marker_is_refused_until_it_is_an_alias(path: Path) -> None:
    succeed("marker", path, "--address", free_address(), "--dir", "data")
    rows("extension", path, *TABLE)
    copy = Path(shutil.copy(path, path.with_name("copy.db")))
    assert f"it is a copy of {path}" in cause(copy)
    copy.write_text(copy.read_text().replace("\nend", "\nalias = yes\nend"))
    assert rows("extension", copy, "SELECT a FROM t") == [(7,)]
    renamed = path.rename(path.with_name("renamed.db"))
    assert rows("extension", renamed, "SELECT a FROM t") == [(7,)]
    assert cause(renamed) == "[[('',)], [('',)]]"


def test_a_marker_can_be_copied_to_other_hosts(path: Path) -> None:
    addresses = [free_address() for _ in range(3)]
    succeed("marker", path, "--address", addresses[0], "--dir", "data", "--cluster", ",".join(addresses), "--bootstrap", "force")
    with start("extension", path, *TABLE) as first:
        assert first.stdout
        assert first.stdout.readline() == "[]\n"
        copy = path.parent / "second/app.db"
        copy.parent.mkdir()
        copy.write_text(path.read_text().replace(f"address = {addresses[0]}", f"address = {addresses[1]}"))
        assert rows("extension", copy, "SELECT a FROM t") == [(7,)]


def test_a_second_marker_with_the_same_default_name_is_refused(path: Path) -> None:
    settings = "--address", free_address(), "--dir", Path("data").absolute()
    for folder in "abcd":
        Path(folder).mkdir()
    succeed("marker", "a/db.sqlite3", *settings)
    refuse("name the same database", "marker", "b/db.sqlite3", *settings)
    assert os.listdir("b") == []
    rows("plain", Path("b/db.sqlite3").absolute(), *TABLE)
    refuse("name the same database", "convert", "b/db.sqlite3", *settings)
    assert os.listdir("b") == ["db.sqlite3"]
    assert rows("extension", Path("a/db.sqlite3").absolute(), "SELECT * FROM sqlite_master") == []
    succeed("marker", "c/db.sqlite3", *settings, "--alias")
    succeed("marker", "d/db.sqlite3", *settings, "--database", "other")


def test_a_name_that_looks_like_a_comment_is_quoted(path: Path) -> None:
    succeed("marker", path, "--address", free_address(), "--dir", "data", "--database", "it's ; main")
    assert rows("extension", path, *TABLE, "PRAGMA dqlitepy_database") == [("it's ; main",)]


@pytest.mark.parametrize("mode", ["delete", "wal"])
def test_convert_starts_the_node_and_can_be_undone(path: Path, mode: str) -> None:
    path = path.with_name("it's.db")
    rows("plain", path, f"PRAGMA journal_mode = {mode}", *TABLE)
    assert Path(f"{path}-wal").exists() == (mode == "wal")
    path.chmod(0o640)
    said = succeed("convert", path, "--address", free_address(), "--dir", "data")
    kept = [f"{path.name}.original", *[f"{path.name}.original-wal"] * (mode == "wal")]
    assert sorted(file.name for file in Path().iterdir()) == [f".{path.name}.dqlitepy", "data", path.name, *kept]
    assert path.stat().st_mode & 0o777 == 0o640
    assert rows("extension", path, "INSERT INTO t VALUES (8)", "SELECT a FROM t") == [(7,), (8,)]
    refuse("marker already", "convert", path, "--cluster", "127.0.0.1:1")
    subprocess.run(["sh", "-ec", said[said.index("  mv ") :]], check=True)
    assert rows("plain", path, "SELECT a FROM t") == rows("extension", path, "SELECT a FROM t") == [(7,)]


def test_convert_leaves_the_data_on_the_other_hosts_of_a_new_cluster(path: Path) -> None:
    rows("plain", path, *TABLE)
    first, *others = addresses = [free_address() for _ in range(3)]
    options = ["--cluster", ",".join(addresses)]
    with ExitStack() as stack:
        for at, address in enumerate(others):
            command = [PROGRAM, "serve", f"data{at}", "--address", address, *options]
            stack.callback(stack.enter_context(subprocess.Popen(command, stderr=subprocess.DEVNULL)).kill)
        succeed("convert", path, "--address", first, "--dir", "data", *options)
        assert succeed(",".join(others), "app.db", "SELECT a FROM t") == "7\n"


def test_convert_uses_a_node_that_runs(path: Path, alone: Cluster) -> None:
    rows("plain", path, *TABLE)
    succeed("convert", path, "--address", alone.list, "--dir", alone[1].dir)
    assert succeed(alone.list, "app.db", "SELECT a FROM t") == "7\n"


def test_convert_uses_the_certificates(path: Path) -> None:
    rows("plain", path, *TABLE)
    succeed("certs", "tls", "127.0.0.1")
    (certificate,) = Path("tls").glob("*/cluster.crt")
    tls = ["--tls-cert", certificate, "--tls-key", certificate.with_suffix(".key")]
    succeed("convert", path, "--address", free_address(), "--dir", "data", *tls)
    assert rows("extension", path, "SELECT a FROM t") == [(7,)]


@pytest.mark.parametrize("content", ["CREATE TABLE u(a)", "CREATE VIEW v AS SELECT 1", "PRAGMA user_version = 3"])
def test_convert_replaces_no_content(path: Path, alone: Cluster, content: str) -> None:
    name = content.split()[1]
    succeed("--create", alone.list, name, content)
    rows("plain", path, *TABLE)
    before = path.read_bytes()
    refuse("has content", "convert", path, "--cluster", alone.list, "--database", name)
    assert [file.read_bytes() for file in Path().iterdir()] == [before]
    assert succeed(alone.list, name, "SELECT count(*) FROM sqlite_master WHERE name = 't'") == "0\n"


def test_a_failed_convert_leaves_the_file(path: Path) -> None:
    arguments = ["convert", path, "--cluster", free_address(), "--timeout-ms", "300"]
    path.write_text("text")
    refuse("no SQLite database", *arguments)
    path.unlink()
    rows("plain", path, *TABLE)
    before = path.read_bytes()
    with closing(sqlite3.connect(path)):
        refuse(f"process {os.getpid()} has", *arguments)
    assert run(*arguments).returncode == 3
    assert [file.read_bytes() for file in Path().iterdir()] == [before]
    Path("app.db.original").write_text("mine")
    refuse("app.db.original exists", *arguments)
