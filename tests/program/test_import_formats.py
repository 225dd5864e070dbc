""".import detects the format of a file, and finds errors of format before the first write."""

from __future__ import annotations

import csv
import io
import json
import random
import re
import subprocess
import uuid

import pytest
from support import PROGRAM
from support.program import run
from support.seeds import chosen_seed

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
    "title": ("People\n" + PLAIN, "title in line 1"),
    "padded titles": ("People,,\n,,\n" + PLAIN, "titles in lines 1 to 2"),
    "titles with commas": ("People, all\nExported,today\n\n" + PLAIN, "titles in lines 1 to 2"),
    "title above semicolons": ("People, all\n" + SEMICOLONS, "title in line 1"),
    "trailing separator": (PLAIN.replace("\n", ",\n"), "left out field 4"),
    "trailing separator in rows": (PLAIN.replace("5\n", "5,\n").replace("6\n", "6,\n"), "more fields than the header"),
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
        ("a,b\n", "--separator tab --columns line", [{"line": "a,b"}]),
        ('"Q1" report\na,b\n1,2\n', "--skip 1", [{"a": "1", "b": "2"}]),
        ('a,b\n"x" y,2\n', "--quote none", [{"a": '"x" y', "b": "2"}]),
        ('a\tb\n"x\ny"\t"say ""hi"""\n', "", [{"a": "x\ny", "b": 'say "hi"'}]),
        ("a\n\ufffd\n".encode("utf-16"), "", [{"a": "\ufffd"}]),
        ("a\nDvořák\n".encode("utf-8-sig"), "--encoding windows-1250", [{"a": "Dvořák"}]),
    ],
)
def test_headers_and_options(load, content, options, expected):
    done, rows = load(content, options)
    assert (done.returncode, rows) == (0, expected), done.stderr


@pytest.mark.parametrize(
    ("name", "encoding"),
    [
        ("Dvořák", "windows-1250"),
        ("Erdős", "windows-1250"),
        ("Szűcs", "iso-8859-2"),
        ("Yıldız Erdoğan", "windows-1254"),
        ("Jörg", "windows-1252"),
        ("Jörg", "macintosh"),
        ("Чехов", "windows-1251"),
        ("山田", "shift_jis"),
        ("Dvořák", "utf-16le"),
    ],
)
def test_an_encoding_is_named_and_never_guessed(load, name, encoding):
    content = f"id,name\n1,{name}\n".encode(encoding)
    done, rows = load(content)
    assert (done.returncode, rows) == (1, None), done.stderr
    assert f"line {1 if encoding == 'utf-16le' else 2} " in done.stderr and "--encoding" in done.stderr
    done, rows = load(content, f"--csv --encoding {encoding}")
    assert (done.stderr, rows) == ("", [{"id": "1", "name": name}])


def test_bytes_that_the_named_encoding_lacks_are_refused(load):
    done, rows = load(b"a,b\n1,2\n3,\x81\x30\x20\n", "--encoding gb18030")
    assert (done.returncode, rows) == (1, None)
    assert "line 3 is not gb18030" in done.stderr
    done, rows = load("name\nŠťastný\n".encode("windows-1250"), "--encoding windows-1252")
    assert (done.returncode, rows) == (1, None)
    assert "line 2 is not windows-1252" in done.stderr


def test_a_file_in_utf8_with_another_named_encoding_gets_a_note(load):
    done, _ = load("name\nDvořák\n", "--encoding windows-1252")
    assert "looks like UTF-8" in done.stderr


@pytest.mark.parametrize("encoding", ["utf-8", "utf-16", "gb18030"])
def test_characters_may_span_the_blocks_that_are_read(load, encoding):
    text = "".join(random.Random(chosen_seed(encoding)).choices("ař山😀", k=150_000))
    assert load(f"a\n{text}".encode(encoding), f"--encoding {encoding}")[1] == [{"a": text}]


def test_a_pipe_with_a_late_accent_stores_nothing(alone, tmp_path):
    (tmp_path / "t.csv").write_bytes((MANY + "2,Dvořák\n").encode("cp1250"))
    db = ("--create", alone.list, uuid.uuid4().hex)
    done = run(*db, "CREATE TABLE t(a, b)", f".import '|cat {tmp_path}/t.csv' t")
    assert done.returncode == 1 and "line 40002 is not UTF-8" in done.stderr
    assert run(*db, "SELECT count(*) FROM t").stdout == "0\n"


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
    "late accent": (MANY.encode() + "2,Jörg\n".encode("cp1252"), "line 40002 is not UTF-8"),
    "mixed encodings": (PLAIN.encode() + "Jörg,Köln,1\n".encode("cp1252"), "line 4 is not UTF-8"),
    "accent after a carriage return": (b"a,b\r1,2\r\xc4,3\r", "line 3 is not UTF-8"),
    "half a character of utf-8": ("a,b\n1,é".encode()[:-1], "line 2 is not UTF-8"),
    "half a character of utf-16": (PLAIN.encode("utf-16")[:-1], "line 3 is not UTF-16LE"),
    "half a surrogate pair": ("a,b\n1,\ud83dx\n".encode("utf-16", "surrogatepass"), "line 2 is not UTF-16LE"),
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
    pick = random.Random(chosen_seed(seed))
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


TABLE = "CREATE TABLE t(name, email, home_city)"
ANN = [{"name": "Ann", "email": "a@x", "home_city": "Rome"}]


@pytest.mark.parametrize(
    ("content", "options"),
    [
        ("Home City,name,E-Mail\nRome,Ann,a@x\n", ""),
        ("People\nhomeCity; NAME ;e_mail\nRome;Ann;a@x\n", "--header"),
        ("Rome,Ann,a@x\n", "--columns 'Home City,name,E-Mail'"),
        ("People\nname,mail,home_city\nAnn,a@x,Rome\n", "--header"),
        ("town,name,id,email\nRome,Ann,7,a@x\n", "--header --columns home_city,name,,email"),
    ],
)
def test_names_that_are_spelled_differently_find_their_columns(load, content, options):
    done, rows = load(content, options, before=TABLE)
    assert (done.returncode, rows) == (0, ANN), done.stderr


@pytest.mark.parametrize(
    ("content", "options", "reason"),
    [
        ("town,name,email\nRome,Ann,a@x\n", "", '--header --columns ",name,email"'),
        ("town,name,email\nRome,Ann,a@x\n", "--header", '"town" is none of them'),
        ("People\ntown,name,email\nRome,Ann,a@x\n", "", "line 2 names some columns"),
        ("Stadt,Name,Post\nRome,Ann,a@x\n", "", '"Stadt" is none of them'),
        ("name,phone,home_city\nAnn,x,Rome\n", "", '"phone" is none of them'),
        ("email,name,name\na@x,Ann,Anna\n", "", "comes twice"),
        ("email\na@x\n", "", "only one column"),
        ("Rome,Ann,a@x\n", "--columns town,name,email", '"town", which is no column'),
    ],
)
def test_a_header_that_fits_only_in_part_imports_nothing(load, content, options, reason):
    done, rows = load(content, options, before=TABLE)
    assert (done.returncode, rows) == (1, []), done.stderr
    assert reason in done.stderr


def test_fields_beyond_the_columns_are_left_out_with_a_note(load):
    done, rows = load("id,email,name,home_city,notes\n7,a@x,Ann,Rome,none\n", before=TABLE)
    assert (done.returncode, rows) == (0, ANN), done.stderr
    assert 'left out field 1, because "id"' in done.stderr
    assert 'left out field 5, because "notes"' in done.stderr


@pytest.mark.parametrize(
    ("content", "refused", "stored"),
    [
        ("1,a,10\n2,b,20\n3,Acme, Inc.,30\n", [3], [1, 2]),
        ("1,a,10\n3,Acme, Inc.,\n", [2], [1]),
        ("id,name,sum\n1,a,10,5\n2,b,20,5\n", [2, 3], []),
        ("id,name,sum,\n1,a,10,\n3,Acme, Inc.,30\n", [3], [1]),
        ("1,a,10,x\n2,b,20,\n3,Acme, Inc.,30,x\n4,d,40,x\n", [3], [1, 2, 4]),
        ("id,name,sum\n1,a, b,\n2,c, d,\n3,e,\n", [2, 3], [3]),
        ("id,name,sum\n1,a, b,\n", [2], []),
    ],
    ids=["one line", "empty last value", "decimal commas", "padded by a spreadsheet", "all lines have extras", "most", "only"],
)
def test_a_line_whose_values_may_be_shifted_is_refused(load, content, refused, stored):
    done, rows = load(content, before="CREATE TABLE t(id INT, name, sum)")
    assert (done.returncode, [row["id"] for row in rows]) == (1, stored), done.stderr
    assert [int(line) for line in re.findall(r"t.csv:(\d+): .* may be shifted", done.stderr)] == refused


def test_a_separator_in_a_single_column_cuts_no_value_off(load):
    done, rows = load("name\nAnn\nSmith,John\n")
    assert (done.returncode, rows) == (1, [{"name": "Ann"}]), done.stderr


def test_a_row_that_has_a_name_of_a_column_can_be_imported(load):
    done, rows = load("name,x,y\n", "--columns name,email,home_city", before=TABLE)
    assert (done.returncode, rows) == (0, [{"name": "name", "email": "x", "home_city": "y"}])
    assert load("name,1,2\n", before=TABLE)[1] == [{"name": "name", "email": "1", "home_city": "2"}]


def test_a_skipped_header_in_another_order_is_reported(load):
    assert "in another order" in load("email,name\na@x,Ann\n", "--skip 1", before=TABLE)[0].stderr
    assert load("name,email,home_city\nAnn,a@x,Rome\n", "--csv --skip 1", before=TABLE)[0].stderr == ""


def import_with_little_memory(alone, path, before):
    command = [PROGRAM, "--create", alone.list, uuid.uuid4().hex, before, f".import --csv {path} t"]
    limit = ["sh", "-c", 'ulimit -d 100000; exec "$@"', "-"]
    return subprocess.run([*limit, *command], capture_output=True, text=True, timeout=300)


@pytest.mark.parametrize(("head", "field", "before"), [("", "a,", "SELECT 1"), ("a,b,c\n1,2,3\n", ",", TABLE)])
def test_a_line_with_too_many_fields_is_refused_with_little_memory(alone, tmp_path, head, field, before):
    (tmp_path / "t.csv").write_text(head + field * 2_200_000 + "\n")
    done = import_with_little_memory(alone, tmp_path / "t.csv", before)
    assert done.returncode == 1, done.stderr
    assert "has more than 2000 fields" in done.stderr


@pytest.mark.long
def test_a_line_that_does_not_fit_into_memory_is_an_error(alone):
    done = import_with_little_memory(alone, """'|head -c 120000000 /dev/zero | tr -c x x'""", "SELECT 1")
    assert done.returncode == 1, done.stderr
    assert "line 1: there is not enough memory" in done.stderr


@pytest.mark.long
def test_rows_of_many_empty_fields_need_little_memory(alone, tmp_path):
    (tmp_path / "t.csv").write_text(",".join(f"c{n}" for n in range(500)) + "\n" + ("x" + "," * 499 + "\n") * 10_000)
    done = import_with_little_memory(alone, tmp_path / "t.csv", "SELECT 1")
    assert done.returncode == 0, done.stderr


def test_the_limit_of_fields_counts_neither_padding_nor_other_separators(load):
    assert load("a,b" + "," * 16_000 + "\n1,2" + "," * 16_000 + "\n")[1] == [{"a": "1", "b": "2"}]
    assert load("a\tb\n1\t" + "x," * 3000 + "\n2\ty\n")[1][1] == {"a": "2", "b": "y"}
    names = [f"c{n}" for n in range(2000)]
    assert load(f"{','.join(names)}\n" * 2)[1] == [{name: name for name in names}]


def test_columns_that_the_header_lacks_are_named(load):
    table = "CREATE TABLE t(name, city DEFAULT 'unknown', born)"
    done, rows = load("born,name\n1815,Ada\n", before=table)
    assert rows == [{"name": "Ada", "city": "unknown", "born": "1815"}]
    assert 'columns that the header lacks get their default values: "city"\n' in done.stderr
    assert "lacks" not in load(PLAIN, before=table)[0].stderr


def test_an_empty_file_is_reported_for_an_existing_table(load):
    done, rows = load("", before="CREATE TABLE t(a, b)")
    assert (done.returncode, rows) == (0, [])
    assert "the file is empty, so nothing was imported" in done.stderr
