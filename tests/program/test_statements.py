"""`dqlitepy statements` and the slow log, as docs/operating/sessions.md describes them."""

import itertools
import json
import re
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress

import libdqlitepy
import pytest
from support import free_address, start_node, wait_until
from support.program import run, servers

SLOW = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT {}) SELECT max(i) FROM n"
HOT = 'SELECT "t"."a" FROM "t" WHERE "t"."id" = {}'
HOLDS = "UPDATE t SET a = {} WHERE id = {}"


def finish(cursor):
    return cursor.description and cursor.fetchall()


def totals(where):
    done = run("statements", "--json", where)
    assert (done.returncode, done.stderr) == (0, "")
    return {line["text"]: line for line in json.loads(done.stdout)["statements"]}


@pytest.fixture
def node(tmp_path):
    with closing(start_node(free_address(), tmp_path / "node")) as node:
        yield node


@pytest.fixture
def db(node):
    with closing(libdqlitepy.connect(node, "app.db", autocommit=True)) as db:
        db.execute("CREATE TABLE t (id INTEGER PRIMARY KEY, a)")
        yield db


@pytest.mark.long
def test_the_command_and_the_log_name_a_slow_query_a_long_transaction_and_a_hot_statement(tmp_path):
    with servers(tmp_path, 3, "--slow-statement-ms", "100") as cluster, ThreadPoolExecutor() as threads:
        cluster.settle()

        def work(*statements, **options):
            with closing(libdqlitepy.connect(addresses=cluster.list, database="app.db", autocommit=True, **options)) as db:
                for sql in statements:
                    finish(db.execute(sql))

        def waits_long():
            return any(it.state == "waiting" and it.state_ms > 500 for it in client.sessions().sessions)

        work("CREATE TABLE t (id INTEGER PRIMARY KEY, a)", "INSERT INTO t VALUES (1, 0), (2, 0)")
        leader = cluster.leader()
        with libdqlitepy.Client(cluster.addresses) as client, closing(cluster.connect("app.db")) as holder:
            holder.execute("BEGIN IMMEDIATE")
            holder.execute(HOLDS.format("'private'", 1))
            ordinary = ("BEGIN IMMEDIATE", "INSERT INTO t (a) VALUES ('private')", "COMMIT", "SELECT count(*) FROM t")
            others = [threads.submit(work, *ordinary, timeout=60) for _ in range(3)]
            wait_until(waits_long, 60)
            holder.execute("COMMIT")
        others += [threads.submit(work, SLOW.format(3_000_000)), threads.submit(work, *(HOT.format(1) for _ in range(200)))]
        for other in others:
            other.result(120)
        cluster.make_leader(cluster.followers()[0])
        work(*(HOT.format(2) for _ in range(100)))

        lines = totals(cluster.list)
        slow, hot, holds = (lines[sql.format("?", "?").replace("1", "?")] for sql in (SLOW, HOT, HOLDS))
        assert (slow["calls"], slow["rows"], slow["waited_us"], slow["held_us"]) == (1, 1, 0, 0)
        assert slow["longest_us"] == slow["total_us"] >= 100_000
        assert hot["calls"] == hot["rows"] == 300 == max(line["calls"] for line in lines.values())
        assert holds["held_us"] == max(line["held_us"] for line in lines.values()) >= 500_000
        assert holds["rows"] == 1
        victims = [line for text, line in lines.items() if text.startswith("BEGIN IMMEDIATE")]
        assert sum(line["waited_us"] for line in victims) >= 500_000 and not any(line["held_us"] for line in victims)
        table = run("statements", cluster.list).stdout
        assert all(line["text"] in table for line in (slow, hot, holds))

        leader.wait_for_log(slow["text"])
        log = leader.log()
        assert re.search(rf"slow transaction .* of session \d+ \(process \d+ .*began with: {re.escape(holds['text'])}\n", log)
        assert re.search(r"s running, [\d.]+ s waiting for the write lock\) .*: BEGIN IMMEDIATE", log)
        assert "private" not in log + table + json.dumps(lines)

        lost = cluster.followers()[0]
        lost.kill()
        done = run("statements", cluster.list)
        assert done.returncode == 0 and f"Warning: the statements of {lost.address} are missing" in done.stderr


def test_a_word_in_double_quotes_is_masked_where_it_may_be_a_value(node, db):
    """§ stands for a value."""
    templates = [
        'SELECT "a", "T1"."id" AS "col1", § FROM "t" "T1" WHERE "a" IN (§, §) ORDER BY "col1"',
        'INSERT INTO "t" ("a") VALUES (§), (§) ON CONFLICT ("id") DO UPDATE SET "a" = § RETURNING "a", §',
        'UPDATE "t" SET "a" = § WHERE "a" IS DISTINCT FROM §',
        'DELETE FROM "t" WHERE "a" = (SELECT §)',
        "VALUES (§)",
        "WITH unused AS (SELECT §) SELECT §",
        "WITH used AS (SELECT §), unused AS (SELECT §) SELECT * FROM used",
        'SELECT "t"."a" FROM "t" WHERE id IN () AND a = §',
        'SELECT "a" FROM "t" WHERE "a" = § AND (FALSE)',
        "SELECT FALSE AND §",
        'SELECT count(ORDER BY §), "count"("a") FROM t WINDOW w AS (ORDER BY §)',
        "WITH u AS (SELECT § AS u), v(c) AS (SELECT §), w AS (SELECT * FROM v) SELECT NULL",
        'INSERT INTO t (a) VALUES (§) ON CONFLICT DO UPDATE SET a = iif("a", § = a, §) WHERE "id" > §',
        'CREATE TABLE "u" ("b" DEFAULT §, "c" CHECK (c != §), "d" REFERENCES "t" ("id"))',
        'CREATE INDEX "i" ON "u" ("b", "c", d || §, coalesce(c, §)) WHERE b = §',
        'CREATE INDEX "j" ON "u" (§ || "b", "c" IS §, "d" || §) WHERE b IN (§, §)',
        'CREATE VIEW "v" AS SELECT §, §',
        "CREATE VIEW w (begin) AS SELECT max(§, §)",
        'CREATE TRIGGER "g" AFTER INSERT ON "u" BEGIN SELECT (a), §; END',
        'ALTER TABLE "u" ADD COLUMN "e" DEFAULT §',
        "EXPLAIN SELECT §",
        "PRAGMA unknown = §",
    ]
    numbers = itertools.count()
    for template in templates:
        finish(db.execute(re.sub("§", lambda _: f'"pri""vate{next(numbers)}"', template)))
    with suppress(libdqlitepy.Error):
        db.execute('SELECT "private" FROM nowhere')
    for shift in range(4):
        db.execute(f'SELECT {" " * shift}"private' + '""x' * 1000 + '"').fetchall()
    db.execute(f'SELECT a FROM t WHERE a = "private" AND {" " * 2000} 0').fetchall()
    db.execute('SELECT "b", "id" FROM t').fetchall()  # a string that is also a column of another table
    lines = totals(node.address)
    assert 'SELECT ?, "id" FROM t' in lines
    assert {template.replace("§", "?") for template in templates} | {"SELECT ?..."} <= set(lines)
    assert "vate" not in str(lines)


def test_rows_are_those_returned_or_changed(node, db):
    db.execute("BEGIN")
    db.executemany("INSERT INTO t (a) VALUES (?)", [("x" * 100,)] * 5000)
    db.execute("COMMIT")
    assert len(db.execute("SELECT a FROM t").fetchall()) == 5000
    db.execute("DELETE FROM t WHERE id <= 7")
    db.execute("CREATE INDEX i ON t (a)")
    lines = totals(node.address)
    expected = {
        "INSERT INTO t (a) VALUES (?)": (5000, 5000, True),
        "SELECT a FROM t": (1, 5000, False),
        "DELETE FROM t WHERE id <= ?": (1, 7, True),
        "CREATE INDEX i ON t (a)": (1, 0, True),
        "COMMIT": (1, 0, False),
    }
    assert {sql: (lines[sql]["calls"], lines[sql]["rows"], lines[sql]["held_us"] > 0) for sql in expected} == expected


def test_the_lines_are_bounded_and_a_costly_one_stays(node, db):
    db.execute(SLOW.format(3_000_000)).fetchall()
    before = sum(line["calls"] for line in totals(node.address).values())
    for number in range(2500):
        db.execute(f"SELECT a AS a{number} FROM t").fetchall()
    lines = totals(node.address)
    assert len(lines) <= 1001 and lines[""]["kind"] == "dropped"
    assert SLOW.format("?").replace("1", "?") in lines
    assert sum(line["calls"] for line in lines.values()) == before + 2500
    assert len(run("statements", node.address).stdout.splitlines()) == 22


def test_a_process_with_the_extension_has_one_line(node, tmp_path):
    assert run("marker", tmp_path / "app.db", "--cluster", node.address).returncode == 0
    script = f"""
import os, sqlite3, libdqlitepy
libdqlitepy.register_vfs()
for name in "ab":
    sqlite3.connect({str(tmp_path / "app.db")!r}).executescript(f"BEGIN IMMEDIATE; CREATE TABLE {{name}} (private); COMMIT")
print(os.getpid())
"""
    pid = int(subprocess.run([sys.executable, "-c", script], capture_output=True, timeout=120, check=True).stdout)
    lines = totals(node.address)
    (line,) = (it for it in lines.values() if it["kind"] == "extension")
    assert line["text"].startswith(f"process {pid} ") and line["calls"] >= 4 and line["held_us"] > 0
    assert "private" not in str(lines)


def test_the_table_names_a_transaction_that_still_holds_the_lock(node, db):
    db.execute("BEGIN IMMEDIATE")
    db.execute("INSERT INTO t VALUES (1, 0)")
    with libdqlitepy.Client([node.address]) as client:

        def holders():
            return [it.id for it in client.sessions().sessions if (it.write_lock_ms or 0) > 1000]

        wait_until(holders, 60)
        (holder,) = holders()
    assert re.search(rf'session {holder} .* has held the write lock of "app.db"', run("statements", node.address).stderr)
    db.execute("COMMIT")
    notes = run("statements", node.address).stderr
    assert "has held" not in notes and "whole transactions" in notes
