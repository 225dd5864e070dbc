"""Scripts with CR LF store what the sqlite3 shell stores, and a dump keeps a CR LF that belongs to the schema."""

import subprocess
import uuid

import pytest
from support.program import run

SCRIPT = (
    "CREATE TABLE t(a DEFAULT 'd\r\ne',\r\n \"b\r\nc\");\r\n"
    "BEGIN;\r\n"
    "INSERT INTO t VALUES ('a\r\nb', 'lone\rCR'), ('two\r\r\nCRs', '\r\n\r\n');\r\n"
    "COMMIT;\r\n"
    "INSERT INTO t DEFAULT VALUES; -- a comment\r\n"
    'SELECT hex(a), hex("b\r\nc") FROM t;\r\n'
    "SELECT hex(sql) FROM sqlite_schema;\r\n"
    ".print 'end'\r\n"
)
needs_sqlite3 = pytest.mark.needs("sqlite3")


def new(alone):
    return "--create", alone.list, uuid.uuid4().hex


def sqlite3(*arguments, stdin=""):
    return subprocess.run(["sqlite3", ":memory:", *arguments], input=stdin.encode(), capture_output=True).stdout.decode()


@needs_sqlite3
def test_files_pipes_and_arguments_store_what_sqlite3_stores(alone, tmp_path):
    expected, path = sqlite3(stdin=SCRIPT), tmp_path / "script.sql"
    assert expected.startswith("610A62|")
    assert run(*new(alone), stdin=SCRIPT).stdout == expected
    for encoding in ("utf-16", "utf-8"):
        path.write_bytes(SCRIPT.encode(encoding))
        assert run(*new(alone), f".read {path}").stdout == expected
    assert run(*new(alone), f".read '|cat {path}'").stdout == expected
    argument = "SELECT hex('a\r\nb')"
    assert run(*new(alone), argument).stdout == sqlite3(argument) == "610D0A62\n"


def test_a_line_end_between_two_reads_is_converted(alone):
    lines = 100_000
    script = "SELECT length('" + "x\r\n" * lines + "');\r\n"
    assert run(*new(alone), stdin=script).stdout == f"{2 * lines}\n"


def test_a_dump_keeps_line_ends_in_names_defaults_and_values(alone):
    source, copy = new(alone), new(alone)
    run(*source, "CREATE TABLE \"t\r\n\"(a DEFAULT 'd\r\ne', b)", "INSERT INTO \"t\r\n\"(b) VALUES ('x\r\ny')")
    assert run(*copy, stdin=run(*source, ".dump").stdout).stderr == ""
    check = ("SELECT hex(sql) FROM sqlite_schema", 'SELECT hex(a), hex(b) FROM "t\r\n"')
    assert run(*copy, *check).stdout == run(*source, *check).stdout != ""


def test_a_comment_in_a_script_with_only_cr_hides_no_statement(alone):
    done = run(*new(alone), stdin="SELECT 1;\r-- a comment\rSELECT 2;\r")
    assert (done.returncode, done.stdout) == (1, "")
    assert "end with CR alone" in done.stderr
    assert run(*new(alone), stdin="SELECT 1;\rSELECT '--\r'; -- the end\r").stdout == "1\n--\r\n"
