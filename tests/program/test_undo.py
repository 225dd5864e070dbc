"""`dqlitepy undo` reverts a period, keeps later writes, and refuses what it cannot get right."""

from __future__ import annotations

import os
import pty
import random
import sqlite3
import subprocess
import time
from contextlib import closing
from datetime import datetime
from pathlib import Path

import pytest
from changed_rows import SCHEMA, cluster_rows, events, random_writes
from stores import Folder, fails, listed, ok, rfc3339, sql
from support import PROGRAM
from support.harness import Cluster
from support.program import run, servers
from support.seeds import chosen_seed
from support.writers import writers

pytestmark = pytest.mark.usefixtures("isolated")

TABLE = "CREATE TABLE t(k INTEGER PRIMARY KEY, v); INSERT INTO t VALUES (1, 'one'), (2, 'two'), (3, 'three');"
CHILD = (
    "CREATE TABLE child(k PRIMARY KEY, t REFERENCES t ON DELETE CASCADE) WITHOUT ROWID; INSERT INTO child VALUES (1, 1), (2, 2);"
)
KEYLESS = "CREATE TABLE n(a); INSERT INTO n VALUES (1), (2)"
INDEX = "CREATE VIRTUAL TABLE f USING fts5(v, content = 't', content_rowid = k); INSERT INTO f(f) VALUES ('rebuild');"
ADD, REMOVE = "INSERT INTO f(rowid, v) VALUES (new.k, new.v);", "INSERT INTO f(f, rowid, v) VALUES ('delete', old.k, old.v);"


def accident(node: Cluster, folder: Folder, before: str, mistake: str, later: str = "SELECT 1") -> list[str]:
    """Returns the command that undoes the second of three scripts."""
    times = []
    for script in (before, mistake):
        sql(node, script)
        ok("backup", node.list, folder.name)
        times.append(listed(folder)["restorable"][-1]["to"])
    sql(node, later)
    return ["undo", node.list, folder.name, "--from", times[0], "--to", times[1]]


@pytest.mark.parametrize("encoding", ["UTF-8", "UTF-16le"])
def test_random_writes_are_undone_and_redone_exactly(node: Cluster, folder: Folder, encoding: str) -> None:
    dice = random.Random(chosen_seed(encoding))
    with closing(sqlite3.connect("start.db")) as db:
        db.executescript(f"PRAGMA encoding = '{encoding}'; BEGIN; {SCHEMA} {random_writes(dice, 200)} COMMIT")
    sql(node, ".restore start.db")
    many = "WITH n(i) AS (SELECT 100 UNION SELECT i + 1 FROM n WHERE i < 1300) INSERT INTO a(k) SELECT i FROM n"
    for number, extra in enumerate(["", "VACUUM", many]):
        before = cluster_rows(node)
        command = accident(node, folder, "SELECT 1", f"BEGIN; {random_writes(dice, 60)} COMMIT; {extra}")
        after = cluster_rows(node)
        ok(*command, "--yes", "--save-as", number)
        assert cluster_rows(node) == before != after
        if extra == "VACUUM":
            assert "already reverted" in fails(*command, "--yes")
        else:
            assert not events(ok(*command, "--yes", "--json"))[0]["undone"]
        ok("undo", node.list, "--saved", number, "--yes")
        assert cluster_rows(node) == after


def test_rows_are_checked_again_after_the_question(node: Cluster, folder: Folder) -> None:
    command = accident(node, folder, TABLE, "UPDATE t SET v = 'oops'", "INSERT INTO t VALUES (4, 'oops')")
    assert "3 to update" in ok(*command, "--dry-run")
    unseen = rfc3339(datetime.fromisoformat(command[-1]).timestamp() + 0.01)
    assert "are not in this state" in run(*command[:-1], unseen, "--dry-run").stderr
    assert "--yes" in fails(*command)
    assert "nothing was changed" in fails(*command, "--yes", "--save-as", "absent/file")
    keyboard, terminal = pty.openpty()
    with subprocess.Popen([PROGRAM, *command], stdin=terminal, stdout=subprocess.PIPE, text=True) as process:
        os.close(terminal)
        with open(keyboard, "wb", buffering=0) as keys:
            assert process.stdout and "3 to update" in process.stdout.readline()
            sql(node, "UPDATE t SET v = 'later' WHERE k = 2")
            keys.write(b"y\n")
            assert "Left alone in t: k = 2, v = 'later' (formerly k = 2, v = 'two')" in process.stdout.read()
    assert (process.returncode, sql(node, "SELECT group_concat(v) FROM t")) == (1, "one,later,three,oops")
    assert "exists" in fails(*command, "--save-as", "app.db.undo")
    Path("cut").write_text("".join(Path("app.db.undo").read_text().splitlines(keepends=True)[:-1]))
    assert "not a complete file" in fails("undo", node.list, "--saved", "cut", "--yes")
    Path("edited").write_text("\n" + Path("app.db.undo").read_text().replace("\n", "\r\n \r\n"), "utf-8-sig")
    assert "Rows reverted: 2" in ok("undo", node.list, "--saved", "edited", "--yes")


def test_triggers_and_cascades_do_not_act_twice_and_the_search_index_follows(node: Cluster, folder: Folder) -> None:
    sql(node, f"{TABLE} {CHILD} {INDEX} CREATE UNIQUE INDEX u ON t(v); CREATE TABLE log(what)")
    sql(node, "PRAGMA foreign_keys = OFF; INSERT INTO child VALUES ('an old orphan', 99)")
    for event, body in [("INSERT", ADD), ("DELETE", REMOVE), ("UPDATE", REMOVE + ADD)]:
        sql(node, f"CREATE TRIGGER log_{event} AFTER {event} ON t BEGIN INSERT INTO log VALUES ('{event}'); END")
        sql(node, f"CREATE TRIGGER f_{event} AFTER {event} ON t BEGIN {body} END")
    before = cluster_rows(node), sql(node, ".schema")
    ok(*accident(node, folder, "SELECT 1", "DELETE FROM t WHERE k = 1; UPDATE t SET v = 'oops ' || k"), "--yes")
    assert (cluster_rows(node), sql(node, ".schema")) == before
    assert sql(node, "INSERT INTO f(f, rank) VALUES ('integrity-check', 1); SELECT rowid FROM f('one OR oops')") == "1"


def test_children_do_not_return_to_a_new_row_with_their_parents_key(node: Cluster, folder: Folder) -> None:
    done = run(*accident(node, folder, TABLE + CHILD, "DELETE FROM t", "INSERT INTO t(v) VALUES ('new')"), "--yes", "--json")
    assert [(row["table"], row["key"]) for row in events(done.stdout)[1:]] == [("t", {"k": 1}), ("child", {"k": 1})]
    assert (done.returncode, sql(node, "SELECT v FROM child JOIN t ON t.k = t")) == (1, "two")


def test_only_chosen_tables_are_reverted(node: Cluster, folder: Folder) -> None:
    command = accident(node, folder, TABLE + CHILD + INDEX, "DELETE FROM t; CREATE TABLE new(a)")
    assert "FOREIGN KEY" in fails(*command, "--table", "child", "--yes")
    assert "not an ordinary table" in fails(*command, "--table", "f")
    assert "all writes since" in fails(*command[:4], rfc3339(time.time() + 60), "--to", rfc3339(time.time() + 99))
    assert "that period: child." in ok(*command, "--table", "T", "--only-these-tables", "--stale-index", "f", "--yes")
    assert sql(node, "SELECT count(*) FROM t; SELECT count(*) FROM child") == "3\n0"


REFUSALS = {
    "UNIQUE": (
        "CREATE TABLE u(k PRIMARY KEY, v UNIQUE ON CONFLICT REPLACE); INSERT INTO u VALUES (1, 1)",
        "DELETE FROM u",
        "INSERT INTO u VALUES (2, 1)",
    ),
    "would replace a row": (
        "CREATE TABLE u(k PRIMARY KEY, v UNIQUE ON CONFLICT REPLACE); INSERT INTO u VALUES (1, 1);"
        "CREATE VIRTUAL TABLE f USING fts5(v); CREATE TRIGGER i AFTER INSERT ON u BEGIN INSERT INTO f VALUES (new.v); END;"
        "CREATE TRIGGER suspended AFTER UPDATE ON t BEGIN SELECT 1; END",
        "DELETE FROM u",
        "INSERT INTO u VALUES (2, 1)",
    ),
    "FOREIGN KEY": (CHILD, "INSERT INTO t VALUES (4, 4)", "INSERT INTO child VALUES (4, 4)"),
    "changes of the schema": ("", "ALTER TABLE t ADD x", ""),
    "altered or dropped since": ("", "", "ALTER TABLE t ADD x"),
    "VACUUM": ("CREATE TABLE n(a); INSERT INTO n VALUES (1), (2)", "UPDATE n SET a = 0", "DELETE FROM n WHERE rowid = 1; VACUUM"),
    "renumbered": (KEYLESS, "INSERT INTO n VALUES (3)", "DELETE FROM n WHERE a = 1; VACUUM"),
    "already reverted": (KEYLESS, "DELETE FROM n WHERE a = 2", "INSERT INTO n VALUES (2); DELETE FROM n WHERE a = 1; VACUUM"),
    "NULL in their primary key": ("CREATE TABLE n(k PRIMARY KEY)", "INSERT INTO n VALUES (NULL)", ""),
    "on UPDATE of t": (f"{INDEX} CREATE TRIGGER i AFTER INSERT ON t BEGIN {ADD} END", "", ""),
    "ordinary tables": (f"{INDEX} {CHILD} CREATE TRIGGER u UPDATE ON t BEGIN {REMOVE} {ADD} DELETE FROM child; END", "", ""),
    "no trigger maintains": ("CREATE VIRTUAL TABLE f USING fts5(v)", "INSERT INTO f VALUES ('oops')", ""),
}


@pytest.mark.parametrize("reason", REFUSALS)
def test_a_refusal_changes_nothing(node: Cluster, folder: Folder, reason: str) -> None:
    before, mistake, later = REFUSALS[reason]
    command = accident(node, folder, TABLE + before, f"UPDATE t SET v = 'oops'; {mistake}", f"SELECT 1; {later}")
    state, message = (cluster_rows(node), sql(node, ".schema")), fails(*command, "--yes")
    assert reason in message and "nothing was changed" in message
    assert ("has taken a former value" in message) == ("UNIQUE" in message)
    assert (cluster_rows(node), sql(node, ".schema")) == state


@pytest.mark.parametrize(
    ("kind", "parent", "child", "orphan"),
    [
        ("INTEGER", "7", "'7.0'", "8"),
        ("TEXT", "'7'", "7", "'7 '"),
        ("COLLATE NOCASE", "'a'", "'A'", "x'61'"),
        ("", "'a'", "'a'", "'A'"),
    ],
)
def test_only_old_orphans_return(node: Cluster, folder: Folder, kind: str, parent: str, child: str, orphan: str) -> None:
    before = f"PRAGMA foreign_keys = OFF; CREATE TABLE p(k {kind} PRIMARY KEY); INSERT INTO p VALUES ({parent});"
    before += f"CREATE TABLE c(k PRIMARY KEY, p REFERENCES p); INSERT INTO c VALUES (1, {child}), (2, {orphan})"
    command = accident(node, folder, before, "DELETE FROM c", "DELETE FROM p")
    assert f"with p = {child} would have no parent" in fails(*command, "--yes")
    sql(node, f"INSERT INTO p VALUES ({parent})")
    assert "Rows reverted: 2" in ok(*command, "--yes")


def test_a_later_child_does_not_get_another_parent(node: Cluster, folder: Folder) -> None:
    swap = "UPDATE t SET k = -k; UPDATE t SET k = 4 + k"
    command = accident(node, folder, TABLE + CHILD.replace("DELETE", "UPDATE"), swap, "INSERT INTO child VALUES (3, 3)")
    assert "a foreign key refers" in fails(*command, "--yes")


def test_stable_keys_allow_a_partial_undo(node: Cluster, folder: Folder) -> None:
    mistake = "DELETE FROM t WHERE k = 1; INSERT INTO t VALUES (4, 'four')"
    command = accident(node, folder, TABLE, mistake, "UPDATE t SET v = 'later' WHERE k = 4")
    assert "--stable-keys" in fails(*command, "--yes")
    assert "left alone" in run(*command, "--yes", "--stable-keys").stderr
    assert sql(node, "SELECT group_concat(v) FROM t") == "one,two,three,later"


def test_rows_with_random_new_keys_are_neither_lost_nor_doubled(node: Cluster, folder: Folder) -> None:
    """Each table is one case. Names identify the rows, and only later writes set v to 'later'."""

    def move() -> str:
        one = f"k = {dice.randrange(12)} WHERE name = {dice.randrange(4)};"
        swap = "UPDATE @ SET k = k - 100; UPDATE @ SET k = -94 - k;"
        compact = "UPDATE OR IGNORE @ SET k = k / 2;"
        return dice.choice([f"UPDATE OR IGNORE @ SET {one}", f"UPDATE OR IGNORE @ SET w = w + 1, {one}", swap, compact])

    dice, scripts, tables = random.Random(chosen_seed(0)), ["", "", ""], [f"t{number}" for number in range(40)]
    for table in tables:
        kind = dice.choice(["INTEGER PRIMARY KEY)", "PRIMARY KEY)", "PRIMARY KEY) WITHOUT ROWID"])
        before = f"CREATE TABLE @(name, v, w, k {kind}; INSERT INTO @ VALUES {str([(n, 0, 0, 2 * n) for n in range(4)])[1:-1]};"
        row = f"WHERE name = {dice.randrange(4)};"
        insert = f"INSERT OR IGNORE INTO @ VALUES (9, 0, 0, {dice.randrange(8)});"
        later = dice.choice([move(), insert, f"UPDATE @ SET v = 'later' {row}", f"DELETE FROM @ {row}"])
        scripts = [old + new.replace("@", table) for old, new in zip(scripts, [before, move(), later], strict=True)]
    command = accident(node, folder, *(f"BEGIN; {script} COMMIT" for script in scripts))
    query = "".join(f"SELECT '{table}', name, v FROM {table} ORDER BY name;" for table in tables)
    rows = sql(node, query)
    results = [run(*command, "--yes", "--table", table) for table in tables]
    assert sql(node, query) == rows
    assert all(done.returncode == 0 or "other keys" in done.stderr or "left alone" in done.stderr for done in results)
    assert sum("Rows reverted" in done.stdout for done in results) >= 5


def test_the_changes_of_another_cluster_are_refused(node: Cluster, folder: Folder, tmp_path: Path) -> None:
    command = accident(node, folder, TABLE, "DELETE FROM t")
    (tmp_path / "other").mkdir()
    with servers(tmp_path / "other", 1) as other:
        sql(other, TABLE + "DELETE FROM t")
        command[1] = other.list
        assert "another cluster" in fails(*command, "--yes")
        assert "Rows reverted: 3" in ok(*command, "--yes", "--from-cluster", listed(folder)["cluster_id"])
    assert "another cluster" in fails("undo", node.list, "--saved", "app.db.undo", "--yes")


def test_children_are_not_scanned_while_their_parents_keep_their_keys(node: Cluster, folder: Folder) -> None:
    """Writers would wait for such a scan. Here it would fail, because the children's key overflows."""
    unreadable = (
        "CREATE TABLE child(x); INSERT INTO child VALUES (-9223372036854775808); ALTER TABLE child ADD t AS (abs(x)) REFERENCES t"
    )
    command = accident(node, folder, f"{TABLE} {unreadable}", "UPDATE t SET v = 'wrong'")
    with writers(node.list.split(","), lambda db, number: db.execute("INSERT INTO t(v) VALUES (?)", [number])) as done:
        ok(*command, "--yes")
    assert sql(node, "SELECT group_concat(v) FROM t WHERE k < 4") == "one,two,three"
    assert sql(node, "SELECT count(*) FROM t") == str(3 + len(done))


@pytest.mark.parametrize("rows", [1000, pytest.param(200_000, marks=pytest.mark.long)])
def test_no_writer_fails_while_a_parent_comes_back(node: Cluster, folder: Folder, rows: int) -> None:
    numbers = f"WITH RECURSIVE n(i) AS (SELECT 3 UNION ALL SELECT i + 1 FROM n WHERE i < {rows})"
    command = accident(
        node, folder, f"{TABLE} {CHILD} {numbers} INSERT INTO child SELECT i, 3 FROM n", "DELETE FROM t WHERE k = 1"
    )
    with writers(node.list.split(","), lambda db, number: db.execute("INSERT INTO child VALUES (?, 2)", [-number])) as done:
        ok(*command, "--yes")
    assert sql(node, "SELECT count(*) FROM child JOIN t ON t.k = child.t") == str(rows + len(done))
