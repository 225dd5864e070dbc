"""`.read` and `.import` load the exports of databases with foreign keys, and keep those keys for everything else."""

import csv
import itertools
import random
import re
import select
import sqlite3
import subprocess
import uuid
from contextlib import closing
from pathlib import Path

import pytest
from support import BUSY, PROGRAM, wait_until
from support.program import run
from support.seeds import chosen_seed

pytestmark = pytest.mark.usefixtures("isolated")

PARENT = "CREATE TABLE p(id INTEGER PRIMARY KEY);\nINSERT INTO p VALUES(1);\n"
CHILD = "CREATE TABLE c(p REFERENCES p ON DELETE CASCADE ON UPDATE CASCADE);\nINSERT INTO c VALUES(1);\n"
ORPHAN = "INSERT INTO c VALUES(9);\n"
D1 = "PRAGMA defer_foreign_keys=TRUE;\n"
PIECES = ["a", "é", " ", ",", ";", "\n", '"', "'", "--", "UPDATE", "COMMIT;", "1"]


def new(cluster):
    return "--create", cluster.list, uuid.uuid4().hex


@pytest.fixture
def db(alone):
    return new(alone)


def quiet(*arguments, **settings):
    done = run(*arguments, **settings)
    assert (done.returncode, done.stderr) == (0, "")
    return done.stdout


def read(db, script, *later):
    Path("script.sql").write_text(script)
    return run(*db, ".read script.sql", *later)


def content(path):
    with closing(sqlite3.connect(path)) as file:
        schema = sorted(file.execute("SELECT type, name, sql FROM sqlite_master"))
        return schema, {it: sorted(map(repr, file.execute(f'SELECT * FROM "{it}"'))) for kind, it, _ in schema if kind == "table"}


def random_database(path, pick, for_csv=False):
    """Returns the tables' names. For CSV, parents come first, values are no blobs, and only references are NULL."""
    names = pick.sample(["a", "B", "order", "x y", "a.b", "Ünit", "z"], pick.randint(3, 5))
    types = {name: pick.choice(["INTEGER", "TEXT"]) for name in names}
    keys = {name: pick.sample(range(1, 99), pick.randint(1, 12)) for name in names}
    for name in names:
        keys[name] += [""] * (types[name] == "TEXT" and pick.random() < 0.5)
    with closing(sqlite3.connect(path)) as file, file:
        file.execute("PRAGMA synchronous = OFF")
        for name in pick.sample(names, len(names)):
            key = pick.choice(["", " AUTOINCREMENT"]) if types[name] == "INTEGER" else ""
            columns, constraints = (
                [f"id {types[name]} PRIMARY KEY{key}", "part INT", "note TEXT", "amount REAL"],
                ["UNIQUE(id, part)"],
            )
            rows = [[it, 1, "".join(pick.choices(PIECES, k=pick.randrange(4))), pick.randint(-999, 999) / 8] for it in keys[name]]
            for n, parent in enumerate(pick.choices(names[: names.index(name) + 1] if for_csv else names, k=pick.randint(1, 3))):
                is_required = pick.random() < 0.3
                columns.append(f"r{n} {types[parent]}{' NOT NULL' * is_required}")
                own, other = pick.choice([("", ""), ("", "(ID)"), (", part", "(id, part)")])
                action = pick.choice(["", "ON DELETE CASCADE", "ON UPDATE SET NULL", "DEFERRABLE INITIALLY DEFERRED"])
                constraints.append(f'FOREIGN KEY(R{n}{own}) REFERENCES "{parent}"{other} {action}')
                is_ambiguous = for_csv and "" in keys[parent]  # an empty field then means that key
                for row in rows:
                    row.append(pick.choice(keys[parent]) if is_required or is_ambiguous or pick.random() < 0.6 else None)
            if not for_csv:
                pick.choice(rows)[2:4] = pick.randbytes(3), None
            ending = "" if key else pick.choice(["", " WITHOUT ROWID"])
            file.execute(f'CREATE TABLE "{name}"({", ".join(columns + constraints)}){ending}')
            file.executemany(f'INSERT INTO "{name}" VALUES({",".join("?" * len(columns))})', rows)
        file.execute(f'CREATE INDEX i ON "{names[0]}"(r0)')
        file.execute(f'CREATE VIEW v AS SELECT id FROM "{names[1]}"')
        file.execute(f'CREATE TRIGGER t AFTER DELETE ON "{names[0]}" BEGIN DELETE FROM "{names[1]}"; END')
        assert file.execute("PRAGMA foreign_key_check").fetchall() == []
    return names


def dump(cluster, path, writer):
    if writer == "python":
        with closing(sqlite3.connect(path)) as file:
            return "\n".join(file.iterdump())
    if writer == "dropping":
        return re.sub(r'(?m)^CREATE TABLE (".*?")', r"DROP TABLE IF EXISTS \1;\n\g<0>", dump(cluster, path, "python"))
    if writer == "sqlite3":
        return subprocess.check_output(["sqlite3", path, ".dump"], text=True)
    text = quiet(*new(cluster), f".restore {path}", ".dump")
    # D1 writes the same statements, with another PRAGMA and without a transaction.
    return D1 + text.split("\n", 2)[2].removesuffix("COMMIT;\n") if writer == "d1" else text


@pytest.mark.parametrize(
    "writer", ["shell", "python", "d1", "dropping", pytest.param("sqlite3", marks=pytest.mark.needs("sqlite3"))]
)
def test_random_databases_load_equal_from_dumps(alone, writer):
    for seed in range(chosen_seed(0), chosen_seed(4)):
        db, path = new(alone), f"{seed}.db"
        random_database(path, random.Random(seed))
        Path("dump.sql").write_text(text := dump(alone, path, writer))
        if seed % 4 == 0:
            with open("dump.sql") as file:
                subprocess.run([PROGRAM, *db], stdin=file, check=True, timeout=30 * BUSY)
        elif seed % 4 == 1:
            quiet(*db, stdin=text)
        else:
            quiet(*db, ".read dump.sql" if seed % 4 == 2 else ".read '|cat dump.sql'")
        quiet(*db, ".backup copy.db")
        assert content("copy.db") == content(path), f"seed {seed}"


def export_csv(cluster, path, names, writer):
    """Unlike the shell, Python writes an empty text without quotes."""
    if writer == "shell":
        exports = [it for n, name in enumerate(names) for it in (f".once {n}.csv", f'SELECT * FROM "{name}"')]
        quiet(*new(cluster), f".restore {path}", ".mode csv", *exports)
        return
    for n, name in enumerate(names):
        with closing(sqlite3.connect(path)) as file, open(f"{n}.csv", "w", newline="") as output:
            quoting = csv.QUOTE_ALL if writer == "quoted" else csv.QUOTE_MINIMAL
            csv.writer(output, quoting=quoting).writerows(file.execute(f'SELECT * FROM "{name}"'))


@pytest.mark.parametrize("writer", ["shell", "python", "quoted"])
def test_random_databases_load_equal_from_csv(alone, writer):
    for seed in range(chosen_seed(0), chosen_seed(6)):
        path = f"{seed}.db"
        names = random_database(path, random.Random(seed), for_csv=True)
        export_csv(alone, path, names, writer)
        with closing(sqlite3.connect(path)) as file:
            script = [sql for (sql,) in file.execute("SELECT sql FROM sqlite_master WHERE name NOT LIKE 'sqlite%'")]
        script += [f'.import --csv {n}.csv "{name}"' for n, name in enumerate(names)]
        done = run(*new(alone), *(["BEGIN", *script, "COMMIT"] if seed % 2 else script), ".backup copy.db")
        assert done.returncode == 0 and all("was stored as NULL" in line for line in done.stderr.splitlines()), done.stderr
        assert content("copy.db") == content(path), f"seed {seed}"


@pytest.mark.parametrize("ending", ["INSERT INTO p VALUES(1);\n", "INSERT INTO p VALUES(2", "INS", "CREATE TA"])
def test_a_failed_export_of_d1_leaves_nothing(db, ending):
    done = read(db, D1 + CHILD + PARENT + ending)
    assert done.returncode == 1 and "line 6" in done.stderr and "was rolled back" in done.stderr
    assert quiet(*db, ".tables") == ""


def test_an_export_of_d1_without_a_schema_is_checked_at_its_end(db):
    quiet(*db, PARENT + CHILD)
    assert "FOREIGN KEY" in read(db, D1 + "INSERT INTO p VALUES(8);\n" + ORPHAN).stderr
    assert read(db, D1 + ORPHAN + "INSERT INTO p VALUES(9);", "SELECT * FROM p").stdout == "1\n9\n"
    assert read(("--readonly", *db[1:]), D1 + "INSERT INTO p VALUES(7);").returncode == 1


@pytest.mark.parametrize("before", ["SELECT 1", "BEGIN"])
def test_the_orphans_of_a_dump_are_reported_and_later_ones_refused(db, before):
    done = read((*db, before), CHILD + ORPHAN + PARENT, "DELETE FROM p", "SELECT 'left', group_concat(p) FROM c", ORPHAN)
    assert done.stdout.endswith("left|9\n")
    assert "references of c without a parent row: 1." in done.stderr and "FOREIGN KEY constraint failed" in done.stderr


@pytest.mark.parametrize(
    ("script", "children"),
    [
        (PARENT + CHILD + "DELETE FROM p", ""),
        (PARENT + CHILD + "INSERT OR REPLACE INTO p VALUES(1);", ""),
        (PARENT + CHILD + "INSERT INTO p VALUES(1) ON CONFLICT DO UPDATE SET id = 2;", "2\n"),
        (PARENT + CHILD + "CREATE TRIGGER t AFTER INSERT ON p BEGIN DELETE FROM p; END; INSERT INTO p VALUES(2);", ""),
        (PARENT.replace("KEY", "KEY ON CONFLICT REPLACE") + CHILD + "INSERT INTO p VALUES(1);", ""),
    ],
    ids=["delete", "replace", "upsert", "trigger", "conflict"],
)
def test_other_scripts_keep_the_actions(db, script, children):
    done = read(db, script, "SELECT * FROM c")
    assert (done.stdout, done.stderr) == (children, "")


def test_a_dump_keeps_the_checks_that_the_session_has_asked_for(db):
    assert "FOREIGN KEY constraint failed" in read((*db, "pragma foreign_keys=on"), PARENT + CHILD + ORPHAN).stderr
    assert quiet(*db, "SELECT * FROM c") == "1\n"


def test_a_migration_that_copies_rows_is_no_dump(db):
    done = read((*db, PARENT), f"BEGIN; {CHILD} INSERT INTO c SELECT id + 1 FROM p; COMMIT;")
    assert "FOREIGN KEY constraint failed" in done.stderr
    assert quiet(*db, ".tables").split() == ["p"]


def test_a_script_that_continues_after_errors_keeps_its_other_rows(db):
    done = read((*db, PARENT + CHILD, ".bail off"), D1 + "INSERT INTO p VALUES(8);\n" + ORPHAN, "SELECT * FROM p")
    assert (done.returncode, done.stdout) == (1, "1\n8\n")


def test_a_pipe_gets_the_rows_of_returning(db):
    with subprocess.Popen([PROGRAM, *db], stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as process:
        print(f"BEGIN TRANSACTION; {PARENT} INSERT INTO p VALUES(NULL) RETURNING id;", file=process.stdin, flush=True)
        assert select.select([process.stdout], [], [], 10 * BUSY)[0]
        assert process.communicate("COMMIT;", timeout=30 * BUSY)[0] == "2\n"


def test_other_scripts_keep_the_checks(db):
    for before in (
        "PRAGMA foreign_keys = ON;" + PARENT + CHILD,
        "CREATE TABLE IF NOT EXISTS C(p REFERENCES p);",
        "CREATE TABLE d(p REFERENCES p);",
    ):
        assert "FOREIGN KEY constraint failed" in read(db, before + ORPHAN).stderr
    assert quiet(*db, "SELECT * FROM c") == "1\n"


@pytest.mark.parametrize("script", [PARENT + CHILD, f"BEGIN TRANSACTION;\n{CHILD}{PARENT}COMMIT;\n"], ids=["script", "dump"])
def test_an_open_pipe_is_not_held_back(db, script):
    with subprocess.Popen([PROGRAM, *db], stdin=subprocess.PIPE, stderr=subprocess.PIPE, text=True) as process:
        print(script, file=process.stdin, flush=True)
        wait_until(lambda: run(*db, "SELECT * FROM c").stdout == "1\n", what="the row")
        assert "FOREIGN KEY constraint failed" in process.communicate(ORPHAN, timeout=30 * BUSY)[1]


@pytest.mark.parametrize(
    ("column", "before", "stored"),
    [
        ("REFERENCES p", "", "1,NULL\n2,NULL\n"),
        ("NOT NULL REFERENCES p", "", ""),
        ("INTEGER PRIMARY KEY REFERENCES p", "", ""),
        ("", "", "1,''\n2,''\n"),
        ("REFERENCES p", "INSERT INTO p VALUES('')", "1,''\n2,''\n"),
        ("REFERENCES p", "PRAGMA foreign_keys = OFF", "1,''\n2,''\n"),
        ("REFERENCES p CHECK(p <> '')", "PRAGMA foreign_keys = OFF", "1,NULL\n2,NULL\n"),
    ],
)
def test_an_empty_field_is_null_only_if_its_row_would_be_refused(db, column, before, stored):
    Path("c.csv").write_text('x,,1\nx,"",2\n')
    schema = f"CREATE TABLE p(id PRIMARY KEY); INSERT INTO p VALUES(1); CREATE TABLE c(n INT, p {column}); {before}"
    done = run(*db, schema, ".import --csv --columns ,p,n c.csv c")
    assert quiet(*db, ".mode quote", "SELECT * FROM c") == stored
    assert done.stderr.count("INSERT failed") == 2 - stored.count("\n")
    assert ('c.csv:1: the empty reference in column "p" was stored as NULL; such values: 2' in done.stderr) == ("NULL" in stored)


@pytest.mark.parametrize(("between", "others"), [(60_000, ""), (1, "orphan,nobody\n")], ids=["far", "beside an orphan"])
def test_an_empty_reference_to_a_later_parent_stays(db, between, others):
    Path("t.csv").write_text("child,\n" + others + "".join(f"row{n},row{n}\n" for n in range(between)) + ",row0\n")
    done = run(*db, "CREATE TABLE t(id TEXT PRIMARY KEY, up TEXT REFERENCES t); CREATE INDEX i ON t(up)", ".import --csv t.csv t")
    assert done.stderr.count("INSERT failed") == others.count("\n") and "NULL" not in done.stderr
    assert quiet(*db, "SELECT quote(up) FROM t WHERE id = 'child'", "SELECT count(*) FROM t") == f"''\n{between + 2}\n"


def test_an_empty_reference_is_null_if_the_empty_key_is_refused(db):
    Path("t.csv").write_text("2,1\n1,\n,1\n")
    done = run(*db, "CREATE TABLE t(id INTEGER PRIMARY KEY, up INT REFERENCES t)", ".import --csv t.csv t")
    assert "t.csv:3: INSERT failed" in done.stderr and "t.csv:2: the empty reference" in done.stderr
    assert quiet(*db, "SELECT id, quote(up) FROM t") == "1|NULL\n2|1\n"


def test_the_empty_lines_of_a_single_column_are_reported(db):
    Path("c.csv").write_text("1\n\n1\n\n")
    assert "empty lines were left out: 2." in run(*db, PARENT + CHILD, ".import --csv c.csv c").stderr


def test_a_large_tree_is_imported(db):
    Path("t.csv").write_text("".join(f"{n},{n + 1 if n < 16_000 else ''}\n" for n in range(17_000)))
    table = "CREATE TABLE t(id INTEGER PRIMARY KEY, up INT REFERENCES t); CREATE INDEX i ON t(up)"
    done = run(*db, table, ".import --csv t.csv t", "SELECT count(*), count(up) FROM t")
    assert done.stdout == "17000|16000\n"
    assert done.stderr == 't.csv:16001: the empty reference in column "up" was stored as NULL; such values: 1000\n'


def test_a_dump_replaces_its_tables_and_loses_no_children(db):
    script = f"DROP TABLE IF EXISTS c; {CHILD} DROP TABLE IF EXISTS p; {PARENT}"
    for ending in ("", "", "VACUUM;"):
        done = read(db, script + ending, "SELECT * FROM c")
        assert (done.stdout, done.stderr) == ("1\n", "")
    assert quiet(*db, stdin=script + "SELECT * FROM c;") == "1\n"
    quiet(*db, "CREATE TABLE other(p REFERENCES p ON DELETE CASCADE); INSERT INTO other VALUES(1)")
    assert read(db, script, "SELECT * FROM c, other").stdout == "1|1\n"


WIDE_TREE = f"CREATE TABLE t(id INTEGER PRIMARY KEY, up INT REFERENCES t, {', '.join(f'c{n}' for n in range(28))})"
CASCADING_TRIGGER = "CREATE TRIGGER g AFTER INSERT ON t WHEN new.id = 2000 BEGIN DELETE FROM p; END"


def write_tree(parents, padding):
    Path("t.csv").write_text("".join(f"{n},{up}{f',{padding}' * 28}\n" for n, up in enumerate(parents)))


@pytest.mark.parametrize("setting", ["plain", "transaction", "trigger"])
def test_a_wide_table_loads_in_any_order(db, setting):
    """The references form cycles, across statements and batches."""
    parents = random.Random(chosen_seed(1)).sample(range(2400), 2400)
    write_tree(parents, "x" * 20)
    before, after = {"plain": ([], []), "transaction": (["BEGIN"], ["COMMIT"]), "trigger": ([CASCADING_TRIGGER], [])}[setting]
    stored = quiet(*db, PARENT + CHILD + WIDE_TREE, *before, ".import --csv t.csv t", *after, "SELECT up FROM t ORDER BY id")
    assert list(map(int, stored.split())) == parents
    assert quiet(*db, "SELECT * FROM c") == ("" if setting == "trigger" else "1\n")


def test_an_orphan_in_a_wide_tree_is_still_refused(db):
    write_tree([1, 1101, *[1101] * 8, *[10] * 1090, 9999, 10], "x")
    done = run(*db, WIDE_TREE, ".import --csv t.csv t")
    assert done.returncode == 1 and "t.csv:1101: INSERT failed" in done.stderr
    assert quiet(*db, "SELECT count(*) FROM t", "PRAGMA foreign_key_check") == "1101\n"


def test_an_export_that_tells_null_from_empty_text_keeps_both(db):
    """A reference with a NULL needs no parent, whatever its other columns hold."""
    rows = [row for row in itertools.product(["NULL", "''", "'x'"], repeat=3) if "NULL" in row]
    Path("t.csv").write_text("".join(",".join(row).replace("NULL", "").replace("'", '"') + "\n" for row in rows))
    schema = "CREATE TABLE p(a, b, c, PRIMARY KEY(a, b, c)); CREATE TABLE t(a, b, c, FOREIGN KEY(a, b, c) REFERENCES p)"
    stored = run(*db, schema, ".import --csv t.csv t", "SELECT quote(a), quote(b), quote(c) FROM t").stdout
    assert stored.split() == ["|".join(row) for row in rows]


@pytest.mark.xfail(strict=True, raises=AssertionError, reason="docs/internals/known-faults.md")
def test_a_refused_row_spares_rows_that_refer_to_each_other(db):
    write_tree([1, 0, 9999], "x")
    run(*db, WIDE_TREE, ".import --csv t.csv t")
    assert quiet(*db, "SELECT count(*) FROM t") == "2\n"


def test_rows_that_refer_to_each_other_are_imported_beside_an_orphan_without_foreign_keys(db):
    write_tree([1, 0, 9999], "x")
    refused = run(*db, WIDE_TREE, ".import --csv t.csv t")
    assert refused.returncode == 1 and all(f"t.csv:{line}:" in refused.stderr for line in (1, 2, 3))
    done = run(*db, "PRAGMA foreign_keys = OFF", ".import --csv t.csv t", "PRAGMA foreign_key_check", "SELECT count(*) FROM t")
    assert (done.returncode, done.stdout.split()) == (0, ["t|2|t|0", "3"])


def test_an_empty_reference_to_a_later_parent_stays_without_foreign_keys(db):
    Path("t.csv").write_text("a,\n,a\n")
    run(*db, "CREATE TABLE t(id TEXT PRIMARY KEY, up TEXT REFERENCES t)", "PRAGMA foreign_keys = OFF", ".import --csv t.csv t")
    assert quiet(*db, "SELECT quote(up) FROM t ORDER BY rowid", "PRAGMA foreign_key_check").split() == ["''", "'a'"]


@pytest.mark.parametrize("rows", ["1,1\n1,1\n2,1\n", "3,\n1,1\n1,1\n2,1\n"], ids=["together", "singly"])
def test_an_import_ends_with_the_transaction_that_a_row_rolls_back(db, rows):
    Path("t.csv").write_text(rows)
    table = "CREATE TABLE t(id INT UNIQUE ON CONFLICT ROLLBACK, n INT NOT NULL CHECK (n = 1))"
    done = run(*db, table, "BEGIN", ".import --csv t.csv t")
    assert quiet(*db, "SELECT count(*) FROM t") == "0\n"
    assert done.returncode == 1 and "rolled back, so nothing was imported" in done.stderr


def test_a_new_orphan_does_not_pass_for_an_old_one(db):
    table = "CREATE TABLE t(id INT PRIMARY KEY, up INT REFERENCES t) WITHOUT ROWID"
    quiet(*db, table, "PRAGMA foreign_keys = OFF", "INSERT INTO t VALUES(1, 7)")
    Path("t.csv").write_text("7,7\n2,8\n")
    assert "t.csv:2: INSERT failed" in run(*db, ".import --csv t.csv t").stderr
    assert quiet(*db, "SELECT id FROM t", "PRAGMA foreign_key_check") == "1\n7\n"


@pytest.mark.parametrize("first", ["PRAGMA foreign_keys = ON;", ""])
def test_a_script_that_drops_an_unrelated_parent_leaves_no_orphans(db, first):
    quiet(*db, PARENT + CHILD)
    done = read(db, first + "CREATE TABLE x(id PRIMARY KEY, up REFERENCES x); DROP TABLE IF EXISTS p;")
    assert (done.returncode, "PRAGMA foreign_keys = ON" in done.stderr) == ((0, False) if first else (1, True))
    assert quiet(*db, "PRAGMA foreign_key_check") == ""
