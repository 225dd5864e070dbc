"""`.dump` and `.read` keep every value, and long scripts report errors like short ones."""

from __future__ import annotations

import random
import sqlite3
import struct
import subprocess
import uuid
from contextlib import closing

import pytest
from support import PROGRAM, wait_until
from support.program import run
from support.seeds import chosen_seed


@pytest.fixture
def db(alone):
    arguments = ("--create", alone.list, uuid.uuid4().hex)
    assert run(*arguments, "CREATE TABLE t(a UNIQUE)").returncode == 0
    return arguments


def inserts(values):
    return "".join(f"INSERT INTO t VALUES({value});\n" for value in values)


def test_a_dump_keeps_every_value(alone, tmp_path):
    pick = random.Random(chosen_seed(1))
    pieces = [b"a", b"\0", b"\n", b"\r", b"'", b"\\", b"n", b"\\000", b"\\012", b"\\x00", b"\xfc", "é".encode(), b";"]
    texts = [b"".join(pick.choices(pieces, k=pick.randrange(7))) for _ in range(500)]
    reals = [struct.unpack("d", pick.randbytes(8))[0] for _ in range(2000)] + [pick.random() for _ in range(2000)]
    original = tmp_path / "original.db"
    with closing(sqlite3.connect(original)) as file, file:
        file.execute("CREATE TABLE t(a, b BOOLEAN, c DATETIME)")
        file.executemany("INSERT INTO t VALUES(CAST(?1 AS TEXT), CAST(?1 AS TEXT), ?1)", [(text,) for text in texts])
        others = [*reals, None, 7, -(2**63), float("inf"), "", "2024-01-02T03:04:05Z"]
        file.executemany("INSERT INTO t VALUES(?1, ?1, ?1)", [(value,) for value in others])
    dump, copy = tmp_path / "dump.sql", tmp_path / "copy.db"
    assert run("--create", alone.list, "from", f".restore {original}", f".once {dump}", ".dump").stderr == ""
    assert run("--create", alone.list, "to", f".read {dump}", f".backup {copy}").stderr == ""

    def content(path):
        with closing(sqlite3.connect(path)) as file:
            file.text_factory = lambda raw: ("text", raw)
            return file.execute("SELECT *, typeof(a), typeof(b), typeof(c) FROM t").fetchall()

    assert [pair for pair in zip(content(copy), content(original), strict=True) if pair[0] != pair[1]] == []


def test_a_wide_table_is_dumped(db):
    columns = ",".join(f"c{n}" for n in range(1500))
    done = run(*db, f"CREATE TABLE w({columns})", "INSERT INTO w(c1499) VALUES(char(0))", ".dump w")
    assert "NULL,replace('\\000','\\000',char(0)));" in done.stdout


def test_strings_that_are_not_utf8_keep_their_bytes(db):
    script = b"-- f\xfcr\nCREATE TABLE gr\xfcn(a, b DEFAULT '\xe4');"
    script += b"INSERT INTO 'gr\xfcn'(a) /* \xfc */ VALUES('\xfc''s'), ('a\0b');\n"
    done = run(*db, stdin=script)
    assert (done.returncode, done.stderr.count("not UTF-8")) == (0, 1), done.stderr
    assert run(*db, "SELECT typeof(a), hex(a), hex(b) FROM grün").stdout == "text|FC2773|E4\ntext|610062|E4\n"
    binary = run(*db, stdin=b"SELECT 1;\nSQLite format 3\0;")
    assert binary.returncode == 1
    assert "line 2: a NUL byte" in binary.stderr


def test_what_sqlite3_accepts_between_statements(db):
    script = "# it's a comment\nSELECT 1\nGO\nSELECT 6\n/\n3\n/\n\ufeffSELECT 3;\n.read '|echo SELECT 4'\n"
    done = run(*db, stdin=script)
    assert (done.stdout, done.stderr) == ("1\n2\n3\n4\n", "")


@pytest.mark.parametrize(("command", "code", "output"), [(".exit 7", 7, ""), (".exit", 0, "after\n"), (".quit", 0, "after\n")])
def test_exit_in_a_file(db, tmp_path, command, code, output):
    (tmp_path / "inner.sql").write_text(f"{command}\n.print inner\n")
    (tmp_path / "outer.sql").write_text(f".read {tmp_path}/inner.sql\n")
    done = run(*db, f".read {tmp_path}/outer.sql", ".print after")
    assert (done.returncode, done.stdout) == (code, output)


def test_a_transaction_spans_arguments_and_files(db, tmp_path):
    script = tmp_path / "begins.sql"
    script.write_text("BEGIN;\n" + inserts([2]))
    assert run(*db, "BEGIN", "INSERT INTO t VALUES(1)", "COMMIT", f".read {script}", "COMMIT").stderr == ""
    failed = run(*db, "BEGIN", "INSERT INTO t VALUES(3)", "INSERT INTO t VALUES(1)", "COMMIT")
    assert failed.stderr == "Error: UNIQUE constraint failed: t.a; the transaction was rolled back\n"
    unfinished = run(*db, "BEGIN", "INSERT INTO t VALUES(3)")
    assert (unfinished.returncode, "ends inside a transaction" in unfinished.stderr) == (1, True)
    assert run(*db, "SELECT * FROM t").stdout == "1\n2\n"


@pytest.mark.parametrize(
    ("script", "summary"),
    [
        ("BEGIN; 1 2 ROLLBACK;", ""),
        ("1 BEGIN; 2 3 ROLLBACK;", "; the statement before it was applied"),
        ("BEGIN; 1 2 COMMIT;", "; 4 statements before it were applied"),
        ('BEGIN; SAVEPOINT a; 1 SAVEPOINT b; 2 3 ROLLBACK TO "A"; COMMIT;', "; 3 statements before it were applied"),
        (
            "\n.bail off\nBEGIN; 1 INSERT OR ROLLBACK INTO t SELECT * FROM t; 2\n.bail on\n",
            "; the statement before it was applied",
        ),
    ],
)
def test_statements_that_were_rolled_back_are_not_counted(db, script, summary):
    script = "".join(inserts([c]) if c.isdigit() else c for c in script)
    assert run(*db, stdin=script + "SELECT missing;").stderr.endswith(f"no such column: missing{summary}\n")


@pytest.mark.parametrize(
    ("fault", "reason"),
    [
        ("INSERT INTO t VALUES(-1)", "UNIQUE constraint failed: t.a"),
        ("INSERT OR ROLLBACK INTO t VALUES(-1)", "UNIQUE constraint failed: t.a"),
        ("INSERT INTO missing VALUES(1)", "no such table: missing"),
    ],
)
@pytest.mark.parametrize("before", [0, 1, 5000])
def test_an_error_in_a_long_transaction_names_its_line(db, fault, reason, before):
    done = run(*db, stdin=f"{inserts([-1])}BEGIN;\n{inserts(range(before))}{fault};\n{inserts(range(9000, 9100))}COMMIT;\n")
    summary = "the statement before it was applied; the transaction that began in line 2 was rolled back"
    assert (done.returncode, done.stderr) == (1, f"Error: stdin, line {before + 3}: {reason}; {summary}\n")
    assert run(*db, "SELECT * FROM t").stdout == "-1\n"


def test_a_long_transaction_continues_after_errors(db):
    values = [n - (n % 1000 == 999) for n in range(5000)]
    done = run(*db, stdin=f".bail off\nBEGIN;\n{inserts(values)}SELECT changes(), last_insert_rowid();\nCOMMIT;\n")
    assert [line.split(":")[1] for line in done.stderr.splitlines()] == [f" stdin, line {n + 3}" for n in range(999, 5000, 1000)]
    assert (done.stdout, run(*db, "SELECT count(*) FROM t").stdout) == ("0|4995\n", "4995\n")


def test_an_error_is_reported_while_the_pipe_is_open(db):
    with subprocess.Popen([PROGRAM, *db], stdin=subprocess.PIPE, stderr=subprocess.PIPE) as process:
        process.stdin.write(f"BEGIN;\n{inserts([1, 1])}".encode())
        process.stdin.flush()
        assert process.wait(60) == 1


def test_many_statements_in_one_line(db):
    script = f"BEGIN;{inserts(range(100_000))}COMMIT; SELECT count(*), sum(a) FROM t; SELECT missing".replace("\n", "")
    done = run(*db, stdin=script)
    assert done.stdout == "100000|4999950000\n"
    assert "line 1: no such column: missing; 100003 statements" in done.stderr


def test_ctrl_c_inside_a_transaction_ends_the_script(db):
    endless = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n) INSERT INTO t SELECT count(*) FROM n"
    with subprocess.Popen([PROGRAM, *db, ".bail off", "BEGIN", endless, ".print continued"], stdout=subprocess.PIPE) as process:
        try:
            wait_until(lambda: "locked" in run(*db, ".timeout 0", "DELETE FROM t").stderr, what="the lock")
        finally:
            process.send_signal(2)
        assert (process.communicate(timeout=60)[0], process.returncode) == (b"", 130)
