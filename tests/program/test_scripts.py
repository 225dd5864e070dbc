"""SQL from arguments, pipes and files: exit codes, places of errors, what was kept, files of other programs."""

from __future__ import annotations

import json
import sqlite3
import subprocess
from contextlib import closing
from pathlib import Path

import pytest
from support import PROGRAM, free_address, wait_until
from support.harness import Cluster
from support.program import run

ENDLESS = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n)"


@pytest.fixture(scope="module")
def db(alone: Cluster) -> tuple[str, str]:
    """The arguments that open the database."""
    assert run("--create", alone.list, "app.db", "CREATE TABLE t(a UNIQUE, b)").returncode == 0
    return alone.list, "app.db"


def count(db: tuple[str, str], table: str) -> int:
    """Rows of a table."""
    return int(run(*db, f"SELECT count(*) FROM {table}").stdout)


def rows_of_file(path: Path) -> int:
    """Rows of the table `kept` in a SQLite file."""
    with closing(sqlite3.connect(path)) as opened:
        return int(opened.execute("SELECT count(*) FROM kept").fetchone()[0])


def test_a_database_that_does_not_exist_is_an_error(db: tuple[str, str]) -> None:
    done = run(db[0], "ap.db", "SELECT 1")
    assert done.returncode == 1
    assert "there is no database ap.db" in done.stderr
    assert "--create" in done.stderr
    assert run("--create", db[0], "new.db", "SELECT 1").stdout == "1\n"


def test_a_directory_and_its_list_stand_for_the_addresses(alone: Cluster, db: tuple[str, str]) -> None:
    for place in (alone[1].dir, alone[1].dir / "cluster.yaml"):
        assert run(place, db[1], "SELECT 7").stdout == "7\n"
    done = run("/no/such/place", db[1], "SELECT 1")
    assert done.returncode == 1
    assert "no file or directory" in done.stderr


def test_nobody_at_the_address() -> None:
    address = free_address()
    done = run(address, "app.db", "SELECT 1", timeout=100)
    assert done.returncode == 3
    assert address in done.stderr
    assert "refused" in done.stderr


def test_rows_as_json(db: tuple[str, str]) -> None:
    done = run("--json", *db, "SELECT 1 AS a, 'x' || char(10, 27) AS b, NULL AS c, 0.1 AS d")
    assert json.loads(done.stdout) == [{"a": 1, "b": "x\n\x1b", "c": None, "d": 0.1}]


def test_a_script_that_fails_says_where_and_what_was_kept(db: tuple[str, str], tmp_path: Path) -> None:
    script = tmp_path / "half.sql"
    script.write_text("CREATE TABLE half(a UNIQUE);\nINSERT INTO half VALUES (1);\n\nINSERT INTO half\n VALUES (1);\nSELECT 9;\n")
    done = run(*db, f".read {script}")
    assert done.returncode == 1
    assert done.stdout == ""
    assert f"{script}, line 4: " in done.stderr
    assert "UNIQUE" in done.stderr
    assert "2 statements before it were applied" in done.stderr
    assert count(db, "half") == 1

    piped = run(*db, stdin="SELECT 1;\nBEGIN;\nINSERT INTO half VALUES (2);\nINSERT INTO nothing VALUES (1);\n")
    assert piped.returncode == 1
    assert piped.stdout == "1\n"
    assert "stdin, line 4: " in piped.stderr
    assert "began in line 2 was rolled back" in piped.stderr
    assert count(db, "half") == 1

    open_end = run(*db, stdin="BEGIN;\nINSERT INTO half VALUES (3);\n")
    assert open_end.returncode == 1
    assert "ends inside a transaction" in open_end.stderr
    assert count(db, "half") == 1


def test_rows_of_changes_are_shown(db: tuple[str, str]) -> None:
    run(*db, "CREATE TABLE IF NOT EXISTS changed(a)")
    done = run(
        *db,
        stdin="INSERT INTO changed VALUES (1);\ninsert into changed values (2) returning a * 10;\nUPDATE changed SET a = 3;",
    )
    assert (done.stdout, done.stderr) == ("20\n", "")
    assert run(*db, "SELECT * FROM changed").stdout == "3\n3\n"


def test_a_script_goes_on_if_it_is_told_to(db: tuple[str, str]) -> None:
    done = run(*db, stdin=".bail off\nSELECT 1;\nSELECT nothing;\nSELECT 2;\n")
    assert (done.returncode, done.stdout) == (1, "1\n2\n")
    assert "line 3" in done.stderr


def test_scripts_of_other_systems(db: tuple[str, str], tmp_path: Path) -> None:
    script = "CREATE TABLE w{n}(a);\r\nINSERT INTO w{n} VALUES ('ü');\r\n"
    for n, encoding in enumerate(["utf-8", "utf-8-sig", "utf-16"]):
        path = tmp_path / f"{n}.sql"
        path.write_bytes(script.format(n=n).encode(encoding))
        assert run(*db, f".read {path}").stderr == ""
        assert run(*db, f"SELECT a FROM w{n}").stdout == "ü\n"


def test_strings_keep_their_bytes(db: tuple[str, str], tmp_path: Path) -> None:
    path = tmp_path / "czech.sql"
    path.write_bytes("SELECT hex('Dvořák');\n".encode("cp1250"))
    assert bytes.fromhex(run(*db, f".read {path}").stdout).decode("cp1250") == "Dvořák"


def test_scripts_that_read_themselves_end(db: tuple[str, str], tmp_path: Path) -> None:
    script = tmp_path / "again.sql"
    script.write_text(f".read {script}\n")
    assert "levels deep" in run(*db, f".read {script}").stderr
    assert "cannot" in run(*db, ".read /no/such/file").stderr or "No such file" in run(*db, ".read /no/such/file").stderr
    assert "directory" in run(*db, f".read {tmp_path}").stderr


def test_the_reader_of_a_pipe_may_leave(db: tuple[str, str]) -> None:
    command = f"'{PROGRAM}' {db[0]} {db[1]} '{ENDLESS} SELECT i FROM n' | head -n 3"
    done = subprocess.run(["sh", "-c", command], capture_output=True, timeout=60, check=False)
    assert (done.stdout, done.stderr) == (b"1\n2\n3\n", b"")


def test_rows_appear_as_they_arrive(db: tuple[str, str]) -> None:
    command = [str(PROGRAM), *db, f"{ENDLESS} SELECT i, hex(zeroblob(500)) FROM n"]
    with subprocess.Popen(command, stdout=subprocess.PIPE) as process:
        assert process.stdout
        assert process.stdout.readline().startswith(b"1|")
        process.kill()


def test_files_appear_when_they_are_complete(db: tuple[str, str], tmp_path: Path) -> None:
    path = tmp_path / "out.csv"
    assert run(*db, ".mode csv", f".once {path}", "SELECT 1, 2").stdout == ""
    assert path.read_bytes() == b"1,2\r\n"
    # A failure leaves what was there before.
    done = run(*db, f".once {path}", "SELECT 3 UNION ALL SELECT abs(-9223372036854775808)")
    assert done.returncode == 1
    assert path.read_bytes() == b"1,2\r\n"
    run(*db, stdin=f".output {path}\nSELECT 4;\nSELECT nothing;\n")
    assert path.read_bytes() == b"1,2\r\n"
    run(*db, stdin=f".output {path}\nSELECT 4;\n.output\nSELECT 5;\n")
    assert path.read_bytes() == b"4\n"
    assert [it.name for it in tmp_path.iterdir()] == ["out.csv"]
    assert run(*db, ".once /no/such/dir/x", "SELECT 1").returncode == 1


def test_an_interrupted_dump_leaves_no_file(db: tuple[str, str], tmp_path: Path) -> None:
    run(*db, f"CREATE TABLE IF NOT EXISTS big AS {ENDLESS} SELECT i, hex(randomblob(50)) AS h FROM n LIMIT 300000", timeout=100)
    path = tmp_path / "dump.sql"
    with subprocess.Popen([PROGRAM, *db, f".once {path}", ".dump big"], stderr=subprocess.PIPE) as process:
        wait_until(lambda: any(it.stat().st_size > 1 << 20 for it in tmp_path.iterdir()), what="the dump")
        process.send_signal(2)
        assert process.wait(20) == 130
    assert list(tmp_path.iterdir()) == []
    run(*db, "DROP TABLE big")


@pytest.mark.long
def test_backup_and_restore(alone: Cluster, db: tuple[str, str], tmp_path: Path) -> None:
    run(*db, "CREATE TABLE IF NOT EXISTS kept(a)", "INSERT INTO kept VALUES (1), (2)")
    path = tmp_path / "copy.db"
    assert run(*db, f".backup main {path}").stderr == ""
    assert rows_of_file(path) == 2

    assert run("--create", alone.list, "second.db", f".restore {path}").stderr == ""
    second = (alone.list, "second.db")
    assert count(second, "kept") == 2
    refused = run(*second, f".restore {path}")
    assert refused.returncode == 1
    assert "not empty" in refused.stderr
    assert count(second, "kept") == 2
    run(*second, "INSERT INTO kept VALUES (3)")
    done = subprocess.run([PROGRAM, *second, f".restore --replace {path}"], cwd=tmp_path, capture_output=True, check=False)
    assert done.stderr == b""
    assert count(second, "kept") == 2
    assert rows_of_file(tmp_path / "second.db.before-restore") == 3

    damaged = tmp_path / "damaged.db"
    damaged.write_bytes(path.read_bytes()[:5000])
    done = subprocess.run([PROGRAM, *second, f".restore --replace {damaged}"], cwd=tmp_path, capture_output=True, check=False)
    assert done.returncode == 1, done.stderr
    assert count(second, "kept") == 2
