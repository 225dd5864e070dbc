"""`.restore` as an operator uses it, mistakes included: no data is lost."""

import sqlite3
import subprocess
from contextlib import closing

import pytest
from support import PROGRAM
from support.program import run


@pytest.fixture
def shell(alone, tmp_path, request):
    """Runs commands in the test's folder, on a database of the test that holds the row "original"."""

    def call(*commands):
        arguments = [PROGRAM, "--create", alone.list, call.database, *commands]
        return subprocess.run(arguments, cwd=tmp_path, stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=120)

    call.database = request.node.name
    assert call("CREATE TABLE t(a)", "INSERT INTO t VALUES ('original')").returncode == 0
    call.rows = lambda: run(alone.list, call.database, "SELECT a FROM t").stdout.split()
    return call


def make_file(path, row):
    with closing(sqlite3.connect(path)) as file, file:
        file.execute("CREATE TABLE t(a)")
        file.execute("INSERT INTO t VALUES (?)", [row])


def test_the_safety_copy_undoes_a_wrong_restore(shell, tmp_path):
    make_file(tmp_path / "wrong.db", "wrong")
    assert shell(".restore --replace wrong.db").returncode == 0
    assert shell.rows() == ["wrong"]
    assert shell(f".restore --replace {shell.database}.before-restore").returncode == 0
    assert shell.rows() == ["original"]
    assert shell(f".restore --replace {shell.database}.before-restore.2").returncode == 0
    assert shell.rows() == ["wrong"]


def test_an_empty_file_is_refused(shell, tmp_path):
    (tmp_path / "empty.db").touch()
    refused = shell(".restore --replace empty.db")
    assert (refused.returncode, "empty" in refused.stderr) == (1, True)
    assert shell.rows() == ["original"]


def test_a_database_with_a_virtual_table_survives_its_own_backup(shell):
    assert shell("CREATE VIRTUAL TABLE words USING fts5(text)", "ANALYZE", ".backup b.db", "DELETE FROM t").returncode == 0
    restored = shell(".restore --replace b.db", "SELECT count(*) FROM words", "SELECT stat FROM sqlite_stat1 WHERE tbl = 't'")
    assert (restored.stdout, restored.stderr) == ("0\n1\n", "")
    assert shell.rows() == ["original"]
