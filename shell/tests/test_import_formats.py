""".import detects the format of a file, and finds errors of format before the first write."""

from __future__ import annotations

import csv
import io
import json
import random
import uuid

import pytest
from support.program import run

PEOPLE = [{"name": "Zoë", "city": "Köln", "born": "1815"}, {"name": "José", "city": "New York", "born": "1906"}]
PLAIN = "name,city,born\nZoë,Köln,1815\nJosé,New York,1906\n"
SEMICOLONS = PLAIN.replace(",", ";")


@pytest.fixture
def load(alone, tmp_path):
    """Imports a file into a new database. Returns the process, and the rows or None if there is no table."""

    def load(content, options="--csv", before="SELECT 1"):
        path = tmp_path / "t.csv"
        path.write_bytes(content if isinstance(content, bytes) else content.encode())
        db = ("--create", alone.list, uuid.uuid4().hex)
        done = run(*db, before, f".import {options} {path} t")
        found = run("--json", *db, "SELECT * FROM t")
        return done, json.loads(found.stdout or "[]") if found.returncode == 0 else None

    return load


ORDINARY = {
    "semicolons": (SEMICOLONS, "separator ';'"),
    "tabs": (PLAIN.replace(",", "\t"), "separator tab"),
    "sep": ("sep=;\r\n" + SEMICOLONS, "separator ';'"),
    "sep with a mark": ('\ufeff"sep=;"\n' + SEMICOLONS, "separator ';'"),
    "windows-1252": (PLAIN.encode("cp1252"), "Windows-1252"),
    "utf-16 without a mark": (PLAIN.encode("utf-16-le"), "UTF-16LE"),
    "title": ("People\n" + PLAIN, "title in line 1"),
    "padded titles": ("People,,\n,,\n" + PLAIN, "titles in lines 1 to 2"),
    "titles with commas": ("People, all\nExported,today\n\n" + PLAIN, "titles in lines 1 to 2"),
    "title above semicolons": ("People, all\n" + SEMICOLONS, "title in line 1"),
    "trailing separator": (PLAIN.replace("\n", ",\n"), "left out field 4"),
    "trailing separator in rows": (PLAIN.replace("5\n", "5,\n").replace("6\n", "6,\n"), ""),
    "empty first column": ("".join(f",{line}\n" for line in PLAIN.splitlines()), "left out field 1"),
    "spaces": (PLAIN.replace(",", ", ").replace("New York", '"New York"'), "spaces"),
    "carriage returns": (PLAIN.replace("\n", "\r"), ""),
    "end of a DOS file": (PLAIN + "  \n\x1a", ""),
}


@pytest.mark.parametrize("options", ["--csv", ""])
@pytest.mark.parametrize("name", ORDINARY)
def test_ordinary_files(load, name, options):
    content, note = ORDINARY[name]
    done, rows = load(content, options)
    assert (done.returncode, rows) == (0, PEOPLE), done.stderr
    assert note in done.stderr


@pytest.mark.parametrize(
    ("content", "options", "expected"),
    [
        (",name\n0,Ann\n", "", [{"column1": "0", "name": "Ann"}]),
        (",0,1\n0,a,b\n", "", [{"column1": "0", "0": "a", "1": "b"}]),
        ("name,2019,2020\nAnn,5,6\n", "", [{"name": "Ann", "2019": "5", "2020": "6"}]),
        ("name,7\nAnn,5\n", "--header", [{"name": "Ann", "7": "5"}]),
        ("inf,nan\n1,2\n", "", [{"inf": "1", "nan": "2"}]),
        ("name;price\nA;1,5\nB;2,5\n", "--csv", [{"name": "A", "price": "1,5"}, {"name": "B", "price": "2,5"}]),
        ('"a,x";"b"\n"c,y";"d"\n', "--csv", [{"a,x": "c,y", "b": "d"}]),
        ("name\nAnn\nSmith, John\nBob\n", "", [{"name": "Ann"}, {"name": "Smith, John"}, {"name": "Bob"}]),
        ("name\nAnn\nSmith,John\n", "--csv", [{"name": "Ann"}, {"name": "Smith"}]),
        ("a,b\n", "--separator tab --columns line", [{"line": "a,b"}]),
        ('"Q1" report\na,b\n1,2\n', "--skip 1", [{"a": "1", "b": "2"}]),
        ('a,b\n"x" y,2\n', "--quote none", [{"a": '"x" y', "b": "2"}]),
        ('a\tb\n"x\ny"\t"say ""hi"""\n', "", [{"a": "x\ny", "b": 'say "hi"'}]),
        ("a,b\n1,Москва\n".encode("cp1251"), "--encoding windows-1251", [{"a": "1", "b": "Москва"}]),
    ],
)
def test_headers_and_options(load, content, options, expected):
    done, rows = load(content, options)
    assert (done.returncode, rows) == (0, expected), done.stderr


@pytest.mark.parametrize("later", ['12" single', "plain"])
def test_quotes_in_a_tsv_do_not_merge_rows(load, later):
    titles = ["one", '"Weird Al', "three", later, "five"]
    done, rows = load(
        "n\ttitle\n" + "".join(f"{n}\t{title}\n" for n, title in enumerate(titles)), before=".mode tabs", options=""
    )
    assert [row["title"] for row in rows] == titles
    assert "quotes are ordinary characters" in done.stderr


def test_quotes_that_may_join_rows_of_a_ragged_tsv_are_reported(load):
    done, _ = load('a\tb\n1\t"Weird Al\n2\n3\t12"\n')
    assert "quotes join lines 2 to 4" in done.stderr


MANY = "a,b\n" + "1,some text that fills the first transaction\n" * 40_000
REFUSED = {
    "stray quotes": ('a,b\n1,"Weird Al\n2,x\n3,12" single\n', "line 2: a quote that begins here is closed in line 4"),
    "quotes that pair up": ('a\tb\n1\t"Weird Al\n2\tx\n3\t12"\n', "quotes join lines 2 to 4"),
    "truncated": ('a,b\n1,"x"\n2,"cut', "line 3: a quote that begins here is never closed"),
    "truncated tsv": ('a\tb\n1\tx\n2\t"cut', "line 3: a quote that begins here is never closed"),
    "truncated after an odd quote": ('a,b\n1,5" disk\n2,"cut\noff', "line 3: a quote that begins here is never closed"),
    "late quote": (MANY + '2,"cut', "line 40002"),
    "late NUL": (MANY + "2,\0\n", "line 40002 contains a NUL"),
    "mixed encodings": (PLAIN.encode() + "Jörg,Köln,1\n".encode("cp1252"), "line 4 is not UTF-8, but line 2 is"),
    "cyrillic": ("a,b\n1,Москва\n".encode("cp1251"), "--encoding"),
    "polish": ("a,b\n1,Wrocław\n".encode("cp1250"), "--encoding"),
    "mac roman": (PLAIN.encode("mac-roman"), "--encoding"),
    "half a character": (PLAIN.encode("utf-16")[:-1], "middle of a UTF-16 character"),
    "xlsx": (b"PK\x03\x04\x14\0", "save it as CSV"),
    "years without a header": ("Ann,2019,2020\nBob,2001,2005\n", "--header"),
    "decimal commas without a header": ("Ann;1,5;x\nBob;2;y\n", "seems to be data"),
    "a header that lacks a name": ("name,city\nx,Ann,Rome\ny,Bob,Oslo\n", "line 1 has 2 fields, but most lines have 3"),
    "title or one column": ("name\nSmith, John\nDoe, Jane\n", "either a title"),
}


@pytest.mark.parametrize("name", REFUSED)
def test_errors_of_format_leave_no_table(load, name):
    content, reason = REFUSED[name]
    done, rows = load(content)
    assert (done.returncode, rows) == (1, None), done.stderr
    assert reason in done.stderr
    assert "nothing was imported" in done.stderr


@pytest.mark.parametrize(
    ("content", "options"),
    [
        (PLAIN, ""),
        ("People\n" + SEMICOLONS, ""),
        (",BORN,name,city\n0,1815,Zoë,Köln\n1,1906,José,New York\n", ""),
        ("Zoë,Köln,1815\nJosé,New York,1906\n", ""),
        ("x,1815,Zoë,Köln\ny,1906,José,New York\n", "--columns ,born,name,city"),
        (PLAIN.replace("born", "year"), "--header"),
    ],
)
def test_an_existing_table(load, content, options):
    done, rows = load(content, options, before="CREATE TABLE t(name, city, born)")
    assert (done.returncode, rows) == (0, PEOPLE), done.stderr


def test_a_semicolon_as_the_separator_of_the_mode(load):
    done, rows = load("a;b,c\n1;2,3\n", "", before=".mode csv\n.separator ;")
    assert (done.stderr, rows) == ("", [{"a": "1", "b,c": "2,3"}])


def test_pipes_and_commands(alone):
    db = ("--create", alone.list, "pipes")
    assert run(*db, ".import /dev/stdin t", "SELECT count(*) FROM t", stdin=SEMICOLONS).stdout == "2\n"
    failed = run(*db, ".import '|echo a,b,c; false' t")
    assert (failed.returncode, run(*db, "SELECT count(*) FROM t").stdout) == (1, "2\n")


@pytest.mark.parametrize("seed", range(12))
def test_what_pythons_csv_module_writes_is_read_back(load, seed):
    pick = random.Random(seed)
    pieces = ["a", "é", " ", ",", ";", "\t", "|", '"', "\n", "\r\n", "1"]
    rows = [{"n": str(n), **{name: "".join(pick.choices(pieces, k=pick.randrange(5))) for name in "xy"}} for n in range(50)]
    text = io.StringIO()
    writer = csv.DictWriter(
        text, ["n", "x", "y"], delimiter=",;\t"[seed % 3], quoting=[csv.QUOTE_MINIMAL, csv.QUOTE_ALL][seed % 2]
    )
    writer.writeheader()
    writer.writerows(rows)
    done, found = load(text.getvalue())
    assert found == rows, done.stderr
