"""Dot commands and output modes give what sqlite3 gives for the same database."""

from __future__ import annotations

import shutil
import subprocess
from pathlib import Path

import pytest
from support.harness import Cluster
from support.program import run

SQLITE3 = shutil.which("sqlite3")
pytestmark = pytest.mark.needs("sqlite3")

SCHEMA = """
CREATE TABLE t(a INTEGER PRIMARY KEY, b TEXT, c REAL, d BLOB);
INSERT INTO t VALUES(1,'x y',0.5,X'4142'),(2,'it''s',1e20,NULL),(3,'',-0.0,X''),(4,'two
lines',3.0,'q'),(5,'"q", c',9.5367431640625e-07,5),(6,'a longer text than the others',-1234.5,'');
CREATE TABLE "odd name"("select" INT, "b c");
INSERT INTO "odd name" VALUES(1, 2);
CREATE TABLE s(i INTEGER PRIMARY KEY AUTOINCREMENT, g AS (i + 1));
INSERT INTO s DEFAULT VALUES;
CREATE VIEW v AS SELECT a, b FROM t;
CREATE INDEX ti ON t(b);
CREATE TRIGGER tt AFTER INSERT ON t BEGIN SELECT 1; SELECT 2; END;
CREATE TABLE commented(a -- the end
);
"""

ROWS = "SELECT * FROM t"
COMMANDS = [
    *([f".mode {mode}", ROWS] for mode in ["list", "csv", "tabs", "line", "json", "quote", "insert new", "insert a-b"]),
    *([f".mode {mode}", ROWS] for mode in ["column", "table", "box", "markdown"]),
    *([f".mode {mode}", "SELECT a, c FROM t"] for mode in ["column", "table", "box", "markdown"]),
    *([".headers on", f".mode {mode}", "SELECT a, b AS 'b c' FROM t"] for mode in ["list", "csv", "quote", "insert n"]),
    [".headers off", ".mode column", ROWS],
    [".mode column", ".width 3 -12", "SELECT a, b FROM t"],
    [".mode box --wrap 10", "SELECT a, b FROM t"],
    [".mode table", ".nullvalue nothing", ROWS],
    [".nullvalue nothing", ROWS],
    [".separator ; END", ROWS],
    [".mode json", "SELECT 1 WHERE 0"],
    [".mode box", "SELECT 1 WHERE 0"],
    [".tables"],
    [".tables t%"],
    [".schema"],
    [".schema t"],
    [".schema --nosys"],
    [".indexes"],
    [".dump"],
    [".dump s"],
    [".print a 'b c' \"d\\te\""],
    ["SELECT 1; SELECT 2"],
    ["SELECT 1 -- no semicolon"],
]


@pytest.fixture(scope="module")
def databases(alone: Cluster, tmp_path_factory: pytest.TempPathFactory) -> tuple[str, Path]:
    """The same content in the cluster and in a file."""
    path = tmp_path_factory.mktemp("sqlite") / "t.db"
    subprocess.run([str(SQLITE3), path], input=SCHEMA.encode(), check=True)
    assert run("--create", alone.list, "t.db", stdin=SCHEMA).returncode == 0
    return alone.list, path


@pytest.mark.needs("sqlite3 3.40 to 3.46")  # other versions format their output differently
@pytest.mark.parametrize("commands", COMMANDS, ids=" ".join)
def test_output_is_the_same(databases: tuple[str, Path], commands: list[str]) -> None:
    cluster, path = databases
    expected = subprocess.run([str(SQLITE3), path, *commands], capture_output=True, check=True).stdout.decode()
    found = run(cluster, "t.db", *commands)
    assert (found.stdout, found.stderr) == (expected, "")


def test_a_dump_makes_the_same_database_in_sqlite3(databases: tuple[str, Path]) -> None:
    dumped = run(databases[0], "t.db", ".dump").stdout
    copied = subprocess.run([str(SQLITE3), ":memory:"], input=f"{dumped}\n.dump".encode(), capture_output=True, check=True)
    original = subprocess.run([str(SQLITE3), databases[1], ".dump"], capture_output=True, check=True)
    assert copied.stdout == original.stdout


def test_numbers_read_back_as_the_same(databases: tuple[str, Path]) -> None:
    """sqlite3 3.40 writes 0.1 as 0.10000000000000000555, newer ones as 0.1; both are the same number."""
    numbers = "0.1, 1.0/3, 123456789012345680.0, 1e-7, 9e999, -9e999"
    found = run(databases[0], "t.db", ".mode quote", f"SELECT {numbers}").stdout.strip()
    same = subprocess.run([str(SQLITE3), ":memory:", f"SELECT ({numbers}) = ({found})"], capture_output=True, check=True)
    assert same.stdout == b"1\n"
