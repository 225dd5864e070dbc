"""`restore --missing-rows` copies deleted rows back, and reports each one that it cannot place."""

from __future__ import annotations

import json
import os
import random
import re
import sqlite3
import subprocess
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from datetime import datetime, timezone
from pathlib import Path
from typing import Any

import libdqlitepy
import pytest
from stores import Folder, fails, ok, sql
from support import wait_until
from support.harness import Cluster
from support.program import run
from support.seeds import chosen_seed
from support.writers import writers

pytestmark = pytest.mark.usefixtures("isolated")


def accident(node: Cluster, folder: Folder, before: str, after: str) -> list[str]:
    """Backs up the state between two scripts, and returns the beginning of the command."""
    sql(node, before)
    ok("backup", node.list, folder.name)
    sql(node, after)
    return ["restore", node.list, folder.name, "--missing-rows"]


def numbers(count: int) -> str:
    return f"WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < {count})"


def test_rows_whose_key_was_reused_are_reported(node: Cluster, folder: Folder, monkeypatch: pytest.MonkeyPatch) -> None:
    Path("tmp").mkdir()
    monkeypatch.setenv("TMPDIR", "tmp")
    command = accident(
        node,
        folder,
        f"CREATE TABLE orders(id INTEGER PRIMARY KEY, item); {numbers(100)} INSERT INTO orders SELECT i, 'old' FROM n",
        f"DELETE FROM orders; {numbers(30)} INSERT INTO orders(item) SELECT 'new' FROM n",
    )
    assert "70 to copy, 0 still there, 30 whose key" in ok(*command, "orders", "--dry-run")
    assert "--yes" in fails(*command, "orders")
    assert "the backup has no table order" in fails(*command, "order", "--yes")
    assert sql(node, "SELECT count(*) FROM orders") == "30"
    for copied in (70, 0):
        done = run(*command, "orders", "--yes")
        assert (done.returncode, f"rows copied: {copied};" in done.stderr) == (1, True), done.stderr
        reported = re.findall(r"^Not placed in orders: id = (\d+), item = 'old' ", done.stdout, re.M)
        assert sorted(map(int, reported)) == list(range(1, 31))
        assert sql(node, "SELECT item, count(*) FROM orders GROUP BY 1") == "new|30\nold|70"
    assert os.listdir("tmp") == []


def test_constraints_hold_and_parents_may_come_last(node: Cluster, folder: Folder) -> None:
    command = accident(
        node,
        folder,
        f"""CREATE TABLE parent(id PRIMARY KEY, name UNIQUE ON CONFLICT REPLACE, gone) WITHOUT ROWID;
        CREATE TABLE child(id INTEGER PRIMARY KEY, next REFERENCES child, parent REFERENCES parent, twice AS (id * 2));
        INSERT INTO parent VALUES (1, 'free', 0), (2, 'taken', 0), (3, 'ignored', 0);
        {numbers(20)} INSERT INTO child SELECT i, nullif(i + 1, 21), 1 FROM n; INSERT INTO child VALUES (99, NULL, 2)""",
        """DELETE FROM child; DELETE FROM parent; ALTER TABLE parent DROP gone; ALTER TABLE parent ADD added DEFAULT 7;
        INSERT INTO parent VALUES (4, 'taken', 0);
        CREATE TRIGGER picky BEFORE INSERT ON parent WHEN new.id = 3 BEGIN SELECT RAISE(IGNORE); END""",
    )
    done = run(*command, "child", "--missing-rows", "parent", "--column", "gone=", "--yes", "--json")
    child, parent = json.loads(done.stdout)["tables"]
    assert (done.returncode, child["copied"], parent["copied"], len(parent["notes"])) == (1, 20, 1, 2)
    reasons = {row["values"]["id"]: row["reason"] for row in child["unplaced"] + parent["unplaced"]}
    assert len(reasons) == 3 and "FOREIGN KEY" in reasons["99"] and "UNIQUE" in reasons["2"] and "trigger" in reasons["3"]
    assert sql(node, "SELECT * FROM parent") == "1|free|7\n4|taken|0"


def test_a_trigger_that_rolls_back_leaves_nothing_half_done(node: Cluster, folder: Folder) -> None:
    trigger = "CREATE TRIGGER no BEFORE INSERT ON t WHEN new.a = 2 BEGIN SELECT RAISE(ROLLBACK, 'no'); END"
    command = accident(node, folder, "CREATE TABLE t(a); INSERT INTO t VALUES (1), (2), (3)", f"DELETE FROM t; {trigger}")
    assert "nothing was changed" in fails(*command, "t", "--yes")
    assert sql(node, "SELECT count(*) FROM t") == "0"


def test_random_rows_come_back_exactly(node: Cluster, folder: Folder) -> None:
    """The table has no key and equal rows, and its values are those that the protocol likes to convert."""

    def content() -> list[Any]:
        ok(node.list, "app.db", ".backup now.db")
        with closing(sqlite3.connect("now.db")) as connection:
            rows = connection.execute(f"SELECT {described} FROM {table}").fetchall()
        Path("now.db").unlink()
        return sorted(rows)

    table, columns = '"a ""table"""', ["a", "[b c]", "d", "e"]
    described = ", ".join(f"typeof({name}), hex({name}), hex(quote({name}))" for name in columns)
    values = ["NULL", "0", "2", "-9223372036854775808", "0.1", "1.0", "9e999", "''", "x''", "'t'", "x'74'", "x'00ff'", "'it''s'"]
    values += ["CAST(x'610062' AS TEXT)", "CAST(x'ff' AS TEXT)", "'2026-01-31 12:00:00'", "'ü' || char(10)"]
    choose = random.Random(chosen_seed(45)).choice
    rows = ", ".join(f"({', '.join(choose(values) for _ in columns)})" for _ in range(200))
    sql(node, f"CREATE TABLE {table}(a, [b c] DATETIME, d BOOLEAN, e TEXT); INSERT INTO {table} VALUES {rows}, {rows}")
    before = content()
    command = accident(node, folder, "SELECT 1", f"DELETE FROM {table} WHERE rowid % 3 > 0")
    assert "Rows copied: 267." in ok(*command, 'a "table"', "--yes")
    assert content() == before


def test_json_has_texts_with_control_characters_in_hex(node: Cluster, folder: Folder) -> None:
    table = "CREATE TABLE t(k PRIMARY KEY, v); INSERT INTO t VALUES ('k', 'a' || char(10))"
    done = run(*accident(node, folder, table, "UPDATE t SET v = 0"), "t", "--yes", "--json")
    assert json.loads(done.stdout)["tables"][0]["unplaced"][0]["values"] == {"k": "'k'", "v": "CAST(x'610a' AS TEXT)"}


def test_added_columns_come_back_with_converted_defaults(node: Cluster, folder: Folder) -> None:
    values = ["'a'", "' 1.5e1x'", "'-2.5-'", "x'3132'", "''", "'0.25'"]
    forms = ["-{}", "CAST({} AS INTEGER)", "CAST({} AS REAL)", "CAST({} AS NUMERIC)"]
    columns = [f"{kind} DEFAULT ({form.format(value)})" for kind in ("", "TEXT", "REAL") for form in forms for value in values]
    added = "".join(f"ALTER TABLE t ADD c{number} {column};" for number, column in enumerate(columns))
    sql(node, f"BEGIN; CREATE TABLE t(a); INSERT INTO t VALUES (1); {added} COMMIT")
    query = f"SELECT {', '.join(f'quote(c{number})' for number in range(len(columns)))} FROM t"
    before = sql(node, query)
    ok(*accident(node, folder, "SELECT 1", "DELETE FROM t"), "t", "--yes")
    assert sql(node, query) == before


@pytest.mark.parametrize("conflict", ["ABORT", "REPLACE", "IGNORE", "FAIL", "ROLLBACK"])
def test_triggers_act_as_in_sqlite_and_a_refused_row_leaves_no_trace(node: Cluster, folder: Folder, conflict: str) -> None:
    dice = random.Random(chosen_seed(conflict))
    rows = [(k, k, dice.randrange(4)) for k in range(30)]
    taken, failing = dice.sample(range(30), 2)
    before = f"""CREATE TABLE t(k INTEGER PRIMARY KEY, v UNIQUE ON CONFLICT {conflict}, tag);
        CREATE TABLE tags(tag PRIMARY KEY, uses); CREATE VIRTUAL TABLE f USING fts5(v);
        CREATE TRIGGER counts BEFORE INSERT ON t BEGIN
            INSERT OR IGNORE INTO tags VALUES (new.tag, 0); UPDATE tags SET uses = uses + 1 WHERE tag = new.tag;
        END;
        CREATE TRIGGER indexes AFTER INSERT ON t BEGIN INSERT OR REPLACE INTO f(rowid, v) VALUES (new.k, new.v); END;
        INSERT INTO t VALUES {str(rows)[1:-1]};"""
    after = f"""DELETE FROM t; INSERT INTO t VALUES (99, {taken}, 0);
        CREATE TRIGGER picky AFTER INSERT ON t WHEN new.k = {failing} BEGIN SELECT RAISE(FAIL, 'no'); END"""
    done = run(*accident(node, folder, before, after), "t", "--yes")
    assert set(map(int, re.findall(r"Not placed in t: k = (\d+)", done.stdout))) == {taken, failing}
    with closing(sqlite3.connect(":memory:")) as model:
        model.executescript(before + after)
        model.executemany("INSERT INTO t VALUES (?, ?, ?)", [row for row in rows if row[0] not in (taken, failing)])
        for query in ("SELECT * FROM t", "SELECT * FROM tags", "SELECT rowid FROM f('1*')"):
            assert sql(node, query).split() == ["|".join(map(str, row)) for row in model.execute(query)]


def test_a_row_that_is_reported_as_not_placed_is_absent(node: Cluster, folder: Folder) -> None:
    trigger = "CREATE TRIGGER no AFTER INSERT ON t WHEN new.a = 2 BEGIN SELECT RAISE(FAIL, 'no'); END"
    command = accident(node, folder, "CREATE TABLE t(a); INSERT INTO t VALUES (1), (2), (3)", f"DELETE FROM t; {trigger}")
    assert "Not placed in t: a = 2" in run(*command, "t", "--yes").stdout
    assert sql(node, "SELECT group_concat(a) FROM t") == "1,3"


def behind_a_writer(node: Cluster, command: list[str], script: str) -> subprocess.CompletedProcess[str]:
    """Commits a script after the command has compared the tables, while it waits for the write lock."""
    addresses = node.list.split(",")
    writer = libdqlitepy.connect(addresses=addresses, database="app.db", autocommit=True)
    with ThreadPoolExecutor(1) as pool, closing(writer), libdqlitepy.Client(addresses) as client:
        writer.execute("BEGIN IMMEDIATE")
        done = pool.submit(run, *command, "--yes", "--json")
        wait_until(lambda: done.done() or any(session.waits_for for session in client.sessions().sessions))
        for statement in [*script.split(";"), "COMMIT"]:
            writer.execute(statement)
        return done.result()


@pytest.mark.parametrize("key", ["k INTEGER PRIMARY KEY, v", "k, v, PRIMARY KEY (k COLLATE NOCASE)"])
def test_a_key_that_is_taken_after_the_comparison_keeps_its_row(node: Cluster, folder: Folder, key: str) -> None:
    replaces = "CREATE TRIGGER replaces BEFORE INSERT ON t BEGIN DELETE FROM t WHERE k = new.k; END"
    before = f"CREATE TABLE t({key}); {numbers(4)} INSERT INTO t SELECT i, 'old' FROM n"
    command = accident(node, folder, before, f"DELETE FROM t WHERE k < 4; {replaces}")
    done = behind_a_writer(node, [*command, "t"], "INSERT INTO t VALUES (1, 'new'), (2, 'old'); DELETE FROM t WHERE k = 4")
    (table,) = json.loads(done.stdout)["tables"]
    assert (done.returncode, table["copied"], [row["values"]["k"] for row in table["unplaced"]]) == (1, 1, ["1"])
    assert sql(node, "SELECT * FROM t ORDER BY k") == "1|new\n2|old\n3|old"


@pytest.mark.parametrize("rows", [20, 1500])
@pytest.mark.parametrize("frees_rowids", [False, True])
def test_a_row_without_a_key_is_not_doubled(node: Cluster, folder: Folder, rows: int, frees_rowids: bool) -> None:
    before = f"CREATE TABLE t(v); {numbers(rows)} INSERT INTO t SELECT i FROM n; INSERT INTO t VALUES (2)"
    command = accident(node, folder, before, "DELETE FROM t WHERE rowid < 4")
    script = f"DELETE FROM t WHERE rowid > 10 AND v > 2 AND {frees_rowids}; UPDATE t SET rowid = 2 WHERE v = 2 AND {frees_rowids}"
    assert behind_a_writer(node, [*command, "t"], f"{script}; INSERT INTO t VALUES (1)").returncode == 0
    assert sql(node, "SELECT v, count(*) FROM t WHERE v < 5 GROUP BY 1") == "1|1\n2|2\n3|1\n4|1"


def test_a_schema_that_changes_after_the_comparison_stops_the_copy(node: Cluster, folder: Folder) -> None:
    command = accident(node, folder, "CREATE TABLE t(a, b); INSERT INTO t VALUES (1, 2)", "DELETE FROM t")
    done = behind_a_writer(node, [*command, "t"], "ALTER TABLE t ADD c")
    assert (done.returncode, "nothing was changed: the schema has changed" in done.stderr) == (1, True)


@pytest.mark.parametrize("key", ["INTEGER PRIMARY KEY", ""])
@pytest.mark.parametrize("lost", [10, 2500])
@pytest.mark.parametrize("rows", [5000, pytest.param(200_000, marks=pytest.mark.long)])
def test_no_writer_fails_during_the_copy(node: Cluster, folder: Folder, key: str, rows: int, lost: int) -> None:
    before = f"CREATE TABLE t(k {key}, v); {numbers(rows)} INSERT INTO t SELECT i, hex(randomblob(50)) FROM n"
    command = accident(node, folder, before, f"DELETE FROM t WHERE k % {rows // lost} = 1")
    with writers(node.list.split(","), lambda db, number: db.execute("INSERT INTO t(v) VALUES (?)", [number])) as done:
        copy = run(*command, "t", "--yes", timeout=300)
    assert (copy.returncode, f"Rows copied: {lost}." in copy.stdout) == (0, True), copy.stderr
    assert sql(node, "SELECT count(*) FROM t") == str(rows + len(done))


def test_an_undo_that_also_deletes_rows_names_this_command(node: Cluster, folder: Folder) -> None:
    accident(node, folder, "CREATE TABLE t(id INTEGER PRIMARY KEY, a); INSERT INTO t VALUES (1, 'old')", "SELECT 1")
    times = [datetime.now(timezone.utc).isoformat()]
    for change in ("DELETE FROM t", "INSERT INTO t VALUES (2, 'new')"):
        sql(node, change)
        ok("backup", node.list, folder.name)
        times.append(datetime.now(timezone.utc).isoformat())
    for end, warns in ((times[1], False), (times[2], True)):
        done = run("undo", node.list, folder.name, "--from", times[0], "--to", end, "--dry-run")
        assert (done.returncode, "restore --missing-rows" in done.stderr) == (0, warns), done.stderr


def test_a_whole_restore_says_what_it_discards(node: Cluster, folder: Folder) -> None:
    accident(node, folder, "CREATE TABLE t(a)", "ALTER TABLE t ADD b")
    assert "discards all later writes and schema changes" in ok("restore", node.list, folder.name, "--dry-run")


def test_a_late_time_is_explained(node: Cluster, folder: Folder) -> None:
    command = accident(node, folder, "CREATE TABLE t(id INTEGER PRIMARY KEY, a)", "ALTER TABLE t ADD b")
    assert "name an earlier --time" in run(*command, "t", "--time", datetime.now(timezone.utc).isoformat()).stderr


# Each table's migration, the options that explain it, and its rows afterwards.
MIGRATIONS = {
    "renamed": ("RENAME price TO cents", ["price=cents"], "1|100|a 2|200|b 9|900|c"),
    "rekeyed": ("RENAME id TO number", ["rekeyed.id=number"], "1|100|a 2|200|b 9|900|c"),
    "retired": ("RENAME price TO old; ADD price", ["retired.price=old"], "1|100|a| 2|200|b| 9|900|c|"),
    "replaced": ("DROP note; ADD tax DEFAULT 7", ["note="], "1|100|7 2|200|7 9|900|7"),
    "swapped": (
        "RENAME price TO x; RENAME note TO price; RENAME x TO note",
        ["swapped.price=note", "swapped.note=price"],
        "1|100|a 2|200|b 9|900|c",
    ),
}


def test_a_column_that_may_have_been_renamed_needs_a_decision(node: Cluster, folder: Folder) -> None:
    before = after = "BEGIN;"
    for table, (steps, _, _) in MIGRATIONS.items():
        before += f"CREATE TABLE {table}(id INTEGER PRIMARY KEY, price DEFAULT 0, note);"
        before += f"INSERT INTO {table} VALUES (1, 100, 'a'), (2, 200, 'b'), (9, 900, 'c');"
        after += f"DELETE FROM {table} WHERE id = 2;" + "".join(f"ALTER TABLE {table} {step};" for step in steps.split(";"))
    command = [*accident(node, folder, f"{before} COMMIT", f"{after} COMMIT")[:-1], "--yes"]
    for table in MIGRATIONS:
        assert f"nothing was changed: these columns of {table} are gone" in fails(*command, f"--missing-rows={table}")
    for wrong, reason in [("prize=cents", "no such column"), ("price=cent", "no ordinary column"), ("price=note", "two columns")]:
        assert reason in fails(*command, "--missing-rows=renamed", f"--column={wrong}")
    options = [f"--column={option}" for _, options, _ in MIGRATIONS.values() for option in options]
    assert "Rows copied: 5." in ok(*command, *options, *(f"--missing-rows={table}" for table in MIGRATIONS))
    found = sql(node, "".join(f"SELECT * FROM {table};" for table in MIGRATIONS))
    assert found.split() == " ".join(rows for _, _, rows in MIGRATIONS.values()).split()


@pytest.mark.parametrize("option", ["--missing-rows", "--table"])
def test_rows_that_were_lost_with_their_parent_are_not_forgotten(node: Cluster, folder: Folder, option: str) -> None:
    """`others` has lost only another order's row, and `kept` has its rows as after a DELETE without foreign keys."""
    before = """BEGIN; CREATE TABLE orders(id INTEGER PRIMARY KEY); INSERT INTO orders VALUES (1), (2), (3);
        CREATE TABLE items(id PRIMARY KEY, up TEXT REFERENCES orders ON DELETE CASCADE); INSERT INTO items VALUES (7, 2);
        CREATE TABLE parts(up REFERENCES items ON DELETE CASCADE); INSERT INTO parts VALUES (7);
        CREATE TABLE mails(id PRIMARY KEY, up REFERENCES orders ON DELETE SET NULL); INSERT INTO mails VALUES (1, 2);
        CREATE TABLE others(up REFERENCES orders); INSERT INTO others VALUES (1);
        CREATE TABLE kept(up REFERENCES orders); INSERT INTO kept VALUES (1), (3);
        CREATE TABLE notes(up); INSERT INTO notes VALUES (2);
        CREATE TRIGGER tidy AFTER DELETE ON orders BEGIN DELETE FROM notes WHERE up = old.id; END; COMMIT"""
    mistake = """DELETE FROM orders WHERE id = 2; DELETE FROM others; DELETE FROM kept WHERE up = 1;
        PRAGMA foreign_keys = OFF; DELETE FROM orders WHERE id = 3"""
    command = accident(node, folder, before, "SELECT 1")[:-1]
    start = datetime.now(timezone.utc).isoformat()
    sql(node, mistake)
    if option == "--table":
        ok("backup", node.list, folder.name)
        command = ["undo", *command[1:], "--from", start, "--to", datetime.now(timezone.utc).isoformat()]
    sql(node, "ALTER TABLE mails RENAME up TO about")
    command += ["--yes", option, "orders"]
    advice = "name each of those tables with --table" if option == "--table" else "use `dqlitepy undo`"
    assert f"would stay so: items, mails, notes, parts. What to do: {advice}" in fails(*command)
    command += [f"{option}={table}" for table in ("items", "parts", "notes")]
    assert "would stay so: mails." in fails(*command)
    assert sql(node, "SELECT count(*) FROM orders") == "1"
    ok(*command, "--only-these-tables")
    assert sql(node, "SELECT * FROM orders, items, parts, notes WHERE orders.id = items.up") == "2|7|2|7|2"
