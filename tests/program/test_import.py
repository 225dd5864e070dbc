""".import: files as spreadsheets, databases and people write them."""

from __future__ import annotations

import math
import random
import re
import struct
import subprocess
import sys
from contextlib import closing
from pathlib import Path

import libdqlitepy
import pytest
from support.harness import Cluster
from support.program import run
from support.seeds import chosen_seed


@pytest.fixture(scope="module")
def db(alone: Cluster) -> tuple[str, str]:
    """The arguments that open the database."""
    assert run("--create", alone.list, "import.db", "CREATE TABLE three(a INTEGER PRIMARY KEY, b, c)").returncode == 0
    return alone.list, "import.db"


def rows(db: tuple[str, str], table: str) -> str:
    """The content of a table, quoted."""
    return run(*db, ".mode quote", f"SELECT * FROM {table}").stdout


@pytest.mark.needs("sqlite3")
def test_the_same_rows_as_in_sqlite3(db: tuple[str, str], tmp_path: Path) -> None:
    path = tmp_path / "t.csv"
    path.write_bytes(b'name,"the age",city\r\n"O\'Neil, ""Bob""",41,"New\nYork"\r\nAnn,,\r\nshort\r\n')
    commands = [f".import --csv {path} t", ".mode quote", "SELECT * FROM t", "SELECT sql FROM sqlite_schema WHERE name = 't'"]
    expected = subprocess.run(["sqlite3", ":memory:", *commands], capture_output=True, check=False)
    found = run(*db, *commands)
    assert found.stdout == expected.stdout.decode()
    assert found.stderr == expected.stderr.decode()


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16", "utf-16-be-bom"])
@pytest.mark.parametrize("end", ["\n", "\r\n"])
def test_encodings_and_line_ends(db: tuple[str, str], tmp_path: Path, encoding: str, end: str) -> None:
    path = tmp_path / "t.csv"
    text = f"id,name{end}1,Zoë{end}"
    data = b"\xfe\xff" + text.encode("utf-16-be") if encoding == "utf-16-be-bom" else text.encode(encoding)
    path.write_bytes(data)
    table = f"e{abs(hash((encoding, end)))}"
    assert run(*db, f".import --csv {path} {table}").stderr == ""
    assert rows(db, table) == "'1','Zoë'\n"


@pytest.mark.parametrize("end", ["\n", "\r\n"])
def test_skipped_lines(db: tuple[str, str], tmp_path: Path, end: str) -> None:
    path = tmp_path / "t.csv"
    path.write_bytes(end.join(["title", "n,text", '1,"two', 'lines"', "2,x", "3,y", ""]).encode())
    table = f"skipped{len(end)}"
    assert run(*db, f".import --csv --skip 1 {path} {table}").stderr == ""
    assert rows(db, table).startswith("'1','two")
    # As after an interruption: the lines up to the first row's end are done.
    assert run(*db, f".import --csv --skip 4 {path} {table}").stderr == ""
    assert run(*db, f"SELECT group_concat(n) FROM {table}").stdout == "1,2,3,2,3\n"


def test_another_separator_is_named(db: tuple[str, str], tmp_path: Path) -> None:
    path = tmp_path / "t.csv"
    path.write_text("a;b;c\n1;2;3\n")
    done = run(*db, f".import --separator , {path} other")
    assert done.returncode == 1
    assert "line 1" in done.stderr
    assert "--separator ';'" in done.stderr
    assert "nothing was imported" in done.stderr
    assert "other" not in run(*db, ".tables").stdout
    assert run(*db, f".import --separator ; {path} other").stderr == ""
    assert rows(db, "other") == "'1','2','3'\n"


def test_a_missing_header_is_noticed(db: tuple[str, str], tmp_path: Path) -> None:
    path = tmp_path / "t.csv"
    path.write_text("1,Ann\n2,Bob\n")
    done = run(*db, f".import --csv {path} people")
    assert done.returncode == 1
    assert "line 1" in done.stderr
    assert "--columns" in done.stderr
    assert run(*db, f".import --csv --columns id,name {path} people").stderr == ""
    assert rows(db, "people") == "'1','Ann'\n'2','Bob'\n"


def test_rows_that_are_refused_are_named_and_the_others_stay(db: tuple[str, str], tmp_path: Path) -> None:
    path = tmp_path / "t.csv"
    path.write_text("a,b,c\n1,x,y\n1,double,y\n2,x,y\nword,x,y\n")
    done = run(*db, f".import --csv --skip 1 {path} three")
    assert done.returncode == 1
    assert "2 rows were refused" in done.stderr
    assert "the other 2 were imported" in done.stderr
    assert f"{path}:3: INSERT failed" in done.stderr
    assert f"{path}:5: INSERT failed" in done.stderr
    assert rows(db, "three") == "1,'x','y'\n2,'x','y'\n"


def test_damaged_files(db: tuple[str, str], tmp_path: Path) -> None:
    path = tmp_path / "t.csv"
    path.write_bytes(b"a,b\n1,2\n3,f\x81r\n")
    done = run(*db, f".import --csv {path} latin")
    assert done.returncode == 1
    assert "line 3 is not UTF-8" in done.stderr
    assert "iconv" in done.stderr
    path.write_text('a,b\n1,"open\n2,3\n4,5\n')
    done = run(*db, f".import --csv {path} quotes")
    assert done.returncode == 1
    assert "line 2: a quote that begins here is never closed" in done.stderr
    path.write_text("")
    assert "is empty" in run(*db, f".import --csv {path} empty").stderr
    assert run(*db, f".import --csv {tmp_path / 'missing'} x").returncode == 1


def test_a_large_file(db: tuple[str, str], tmp_path: Path) -> None:
    path = tmp_path / "t.csv"
    path.write_text("n,text\n" + "".join(f"{n},{'x' * 50}\n" for n in range(100_000)))
    assert run(*db, f".import --csv {path} large").stderr == ""
    assert run(*db, "SELECT count(*), sum(n), max(length(text)) FROM large").stdout == "100000|4999950000|50\n"


def test_texts_in_columns_of_numbers_are_reported(db: tuple[str, str], tmp_path: Path) -> None:
    path = tmp_path / "t.csv"
    path.write_text('id,amount,day\n1,,2024-01-02\n1,refused,\n2,"1,250.50",\n3,3.5,\n4,$4,\n')
    done = run(*db, "CREATE TABLE sales(id INT UNIQUE, amount REAL, day DATE)", f".import --csv {path} sales")
    text, empty = (line for line in done.stderr.splitlines() if "not a number" in line)
    assert text.startswith(f'{path}:4: "1,250.50" in column "amount"') and "such values: 2." in text
    assert empty.startswith(f'{path}:2: "" in column "amount"') and "such values: 1." in empty


@pytest.mark.parametrize("kind", ["REAL", "bigint", "DECIMAL(10, 2)"])
def test_the_reported_texts_are_those_of_sqlite(db: tuple[str, str], tmp_path: Path, kind: str) -> None:
    values = [
        *"1 +1 -.5 5. 1e3 1E+999 1e . - 0x10 1_000 inf NaN 1,5 5% (3) 007 --1".split(),
        " 1\t",
        "1 000",
        "1\xa0",
        " ",
        "9" * 30,
    ]
    path, names = tmp_path / "t.csv", [f"c{n}" for n in range(len(values))]
    path.write_text(",".join(f'"{value}"' for value in values))
    table = f"CREATE TEMP TABLE n({','.join(f'{name} {kind}' for name in names)})"
    done = run(*db, table, f".import --csv {path} n", f"SELECT {','.join(f'typeof({name})' for name in names)} FROM n")
    assert done.returncode == 0, done.stderr
    assert [f'column "{name}"' in done.stderr for name in names] == [it == "text" for it in done.stdout.strip().split("|")]


@pytest.mark.parametrize("mode", ["csv", "tabs", "list"])
def test_every_real_survives_an_export_and_an_import(db: tuple[str, str], tmp_path: Path, mode: str) -> None:
    dice, path = random.Random(chosen_seed(1)), tmp_path / "reals"
    reals = [1767312000.123456, 0.1 + 0.2, 5e-324, sys.float_info.max, sys.float_info.min, math.inf, -math.inf, 1e15, 2.0**63]
    reals += [real for real in struct.unpack("2000d", dice.randbytes(16000)) if not math.isnan(real)]
    reals += [dice.random() * 10 ** dice.randrange(12) for _ in range(1000)]
    with closing(libdqlitepy.connect(addresses=[db[0]], database=db[1])) as connection:
        connection.executescript(f"CREATE TABLE {mode}_out(id, r REAL); CREATE TABLE {mode}_in(id, r REAL)")
        connection.executemany(f"INSERT INTO {mode}_out VALUES (?, ?)", list(enumerate(reals)))
        connection.commit()
        path.write_text(run(*db, f".mode {mode}", f"SELECT * FROM {mode}_out").stdout)
        assert [float(re.split(r"[,|\t]", line)[1]) for line in path.read_text().splitlines()] == reals
        assert run(*db, f".mode {mode}", f".import {path} {mode}_in").returncode == 0
        assert [real for (real,) in connection.execute(f"SELECT r FROM {mode}_in ORDER BY rowid")] == reals
