"""`dqlitepy diff` compares files, times of a store, and the live cluster."""

from __future__ import annotations

import os
import pty
import random
import shutil
import sqlite3
import struct
import subprocess
import time
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest
from changed_rows import SCHEMA, Copy, cluster_rows, events, file_rows, random_writes
from stores import Folder, Follower, fails, ok, rfc3339, sql, write_and_wait
from support import PROGRAM
from support.harness import Cluster
from support.program import run
from support.seeds import chosen_seed
from wrong_clock import HOUR, WrongClock

pytestmark = pytest.mark.usefixtures("isolated")

MIGRATIONS = [
    "CREATE TABLE log(what); CREATE TRIGGER logs AFTER INSERT ON a BEGIN INSERT INTO log VALUES (new.k); END",
    "CREATE TABLE child(k REFERENCES a ON DELETE CASCADE, n PRIMARY KEY); INSERT INTO child(k) SELECT k FROM a",
    "ALTER TABLE d ADD x REAL NOT NULL DEFAULT 3; CREATE INDEX i ON d(x) -- comment",
    "VACUUM; PRAGMA user_version = 7; CREATE VIEW w AS SELECT k FROM d",
    "ALTER TABLE d RENAME x TO y; ALTER TABLE log RENAME TO journal; DELETE FROM child WHERE k % 2",
    "DROP INDEX i; ALTER TABLE d DROP y; DROP TABLE child; DROP VIEW w",
]


def execute(path: str, script: str, query: str = "") -> list[Any]:
    with closing(sqlite3.connect(path)) as db:
        db.executescript(f"PRAGMA synchronous = 0; PRAGMA foreign_keys = ON; {script}")
        return db.execute(query).fetchall()


@pytest.mark.parametrize("encoding", ["UTF-8", "UTF-16be"])
def test_json_and_sql_turn_one_file_into_the_other(encoding: str) -> None:
    dice, copy = random.Random(chosen_seed(encoding)), Copy()
    objects = "SELECT type, name, user_version FROM sqlite_schema, pragma_user_version WHERE name NOT LIKE 'sqlite%' ORDER BY 2"
    execute("new.db", f"PRAGMA encoding = '{encoding}'; CREATE TABLE t(a); DROP TABLE t")
    for migration in ["", *MIGRATIONS, ""]:
        shutil.copy("new.db", "old.db")
        execute("new.db", SCHEMA + random_writes(dice, 80) + migration)
        for event in events(ok("diff", "old.db", "new.db", "--json")):
            copy.apply(event)
        assert copy.rows() == file_rows("new.db")
        for start, goal, *options in [("old.db", "new.db"), ("new.db", "old.db", "--reverse")]:
            shutil.copy(start, "patched.db")
            script = ok("diff", "old.db", "new.db", "--sql", *options)
            assert "\x1b" not in script
            assert execute("patched.db", script, objects) == execute(goal, "", objects)
            assert file_rows("patched.db") == file_rows(goal)


def test_reals_and_invalid_texts_survive(node: Cluster) -> None:
    dice, copy = random.Random(chosen_seed(1)), Copy()
    reals = [*struct.unpack("2000d", dice.randbytes(16000)), *(round(dice.uniform(0, 9999), n % 9) for n in range(2000))]
    Path("empty.db").touch()
    with closing(sqlite3.connect("new.db")) as db, db:
        db.execute("CREATE TABLE t(a)")
        db.execute("INSERT INTO t VALUES (CAST(x'ff' AS TEXT))")
        db.executemany("INSERT INTO t VALUES (?)", zip(reals))
    for event in events(ok("diff", "empty.db", "new.db", "--json")):
        copy.apply(event)
    script = ok("diff", "empty.db", "new.db", "--sql")
    execute("empty.db", script)
    assert run("--create", node.list, "app.db", stdin=script).returncode == 0
    assert copy.rows() == file_rows("new.db") == file_rows("empty.db") == cluster_rows(node)


def test_inner_tables_appear_only_on_request() -> None:
    execute("old.db", "CREATE VIRTUAL TABLE f USING fts5(a); CREATE TABLE f_notes(a)")
    shutil.copy("old.db", "new.db")
    execute("new.db", "INSERT INTO f VALUES ('word'); INSERT INTO f_notes VALUES (1)")
    assert {event["table"] for event in events(ok("diff", "old.db", "new.db", "--json"))} == {"f_notes"}
    assert "The virtual table f differs" in ok("diff", "old.db", "new.db")
    assert "f_content" in ok("diff", "old.db", "new.db", "--table", "F")
    assert "--inner-tables" in fails("diff", "old.db", "new.db", "--sql")
    Path("empty.db").touch()
    for start in ("old.db", "empty.db"):
        execute(start, ok("diff", start, "new.db", "--sql", "--inner-tables"))
        assert execute(start, "INSERT INTO f(f) VALUES ('integrity-check')", "SELECT a FROM f('word')") == [("word",)]


@pytest.mark.parametrize("journal", ["WAL", "DELETE"])
def test_uncommitted_pages_never_count(journal: str) -> None:
    execute("old.db", "CREATE TABLE t(a)")
    with closing(sqlite3.connect("new.db", isolation_level=None)) as db:
        db.executescript(f"PRAGMA journal_mode = {journal}; PRAGMA cache_size = 1; CREATE TABLE t(a); INSERT INTO t VALUES (1)")
        db.executescript("BEGIN;" + "INSERT INTO t VALUES (zeroblob(3000));" * 100)
        if journal == "WAL":
            assert ok("diff", "old.db", "new.db").split()[-4:] == ["t", "1", "0", "0"]
        else:
            assert "unfinished transaction" in fails("diff", "old.db", "new.db")


@pytest.mark.parametrize("options", [[], ["--json"], ["--sql"]])
def test_names_and_values_do_not_control_the_terminal(options: list[str]) -> None:
    Path("empty.db").touch()
    execute("new.db", """CREATE TABLE "\x1b[2J" AS SELECT 'a\x9b2J' AS b""")
    screen, terminal = pty.openpty()
    subprocess.run([PROGRAM, "diff", "empty.db", "new.db", *options], stdout=terminal, check=True)
    shown = os.read(screen, 4096).decode()
    os.close(screen)
    os.close(terminal)
    assert "2J" in shown and "\x1b[2J" not in shown and "\x9b" not in shown


@pytest.mark.parametrize("changed", ["old.db", "new.db"])
def test_the_script_of_a_failed_run_commits_nothing(changed: str) -> None:
    execute("old.db", "CREATE TABLE t(a)")
    execute("new.db", "CREATE TABLE t(a); INSERT INTO t VALUES (zeroblob(1000000))")
    with subprocess.Popen([PROGRAM, "diff", "old.db", "new.db", "--sql"], stdout=subprocess.PIPE, text=True) as process:
        # The full pipe holds the program up.
        assert process.stdout
        script = process.stdout.readline()
        execute(changed, "CREATE TABLE later(a)")
        script += process.stdout.read()
    assert (process.returncode, execute("old.db", script, "SELECT count(*) FROM t")) == (1, [(0,)])


def test_bad_input_is_refused() -> None:
    execute("a.db", "CREATE TABLE t(a)")
    Path("text").write_text("no database")
    Path("cut.db").write_bytes(Path("a.db").read_bytes()[:4096])
    assert ok("diff", "a.db", "a.db") == "No row differs.\n"
    for other, message in [("text", "no header"), ("cut.db", "page 2"), ("absent", "absent"), (".", "regular file")]:
        assert message in fails("diff", "a.db", other)
    assert "no table u" in fails("diff", "a.db", "a.db", "--table", "u")
    assert "later than" in fails("diff", ".", "--from", "now", "--to", "1h ago")
    for options in ([], ["a.db", "--database", "x"], ["a.db", "--timeout", "1"], ["--timeline", "--sql"]):
        assert run("diff", "a.db", *options).returncode == 2


def test_the_timeline_finds_each_step_across_histories(node: Cluster, folder: Folder) -> None:
    sql(node, "CREATE TABLE t(k INTEGER PRIMARY KEY, v); INSERT INTO t VALUES (1, 0), (2, 0), (3, 0)")
    ok("backup", node.list, folder.name)
    start = rfc3339(time.time())
    with Follower(node, folder):
        for version, statement in enumerate(["INSERT INTO t VALUES (4, 0)", "UPDATE t SET v = 1", "DELETE FROM t WHERE k < 3"]):
            write_and_wait(node, folder, version + 1, statement)
    steps = events(ok("diff", folder.name, "--timeline", "--json"))
    assert [(it["inserted"], it["updated"], it["deleted"]) for it in steps] == [(1, 0, 0), (0, 4, 0), (0, 0, 2)]
    period = ("diff", folder.name, "--table", "t", "--from", steps[1]["from"], "--to", steps[1]["to"])
    assert events(ok(*period, "--timeline", "--json")) == steps[1:2]
    update = {"op": "update", "table": "t", "key": {"k": 4}, "before": {"k": 4, "v": 0}, "after": {"k": 4, "v": 1}}
    assert events(ok(*period, "--json"))[3:] == [update]
    sql(node, "DELETE FROM t")
    assert ok(*period[:5], start).split()[-4:] == ["t", "1", "1", "2"]
    assert ok(*period[:5], start, "--live", node.list).split()[-4:] == ["t", "0", "0", "3"]
    assert "no table u" in fails("diff", folder.name, "--timeline", "--table", "u")


def test_the_timeline_follows_the_log_whatever_the_clock_says(node: Cluster, folder: Folder, tmp_path: Path) -> None:
    clock = WrongClock(tmp_path)
    writes = {-3: "CREATE TABLE t(a)", -1: "INSERT INTO t VALUES (1), (2)", -4: "DELETE FROM t", -2: "INSERT INTO t VALUES (3)"}
    for hours, statement in writes.items():
        sql(node, statement)
        with clock.applied(hours * HOUR):
            ok("backup", node.list, folder.name)
    steps = events(ok("diff", folder.name, "--timeline", "--json"))
    assert [(it["inserted"], it["deleted"]) for it in steps] == [(2, 0), (0, 2), (1, 0)]
    assert events(ok("diff", folder.name, "--timeline", "--json", "--from", steps[0]["from"], "--to", steps[2]["to"])) == steps
