"""After a script of `diff` or an `undo`, a database answers further random statements as its target does.

For another run of `-k behaves`, set DQLITEPY_TEST_SCRIPT_SEEDS="10 200" (first seed, number).
"""

import ctypes
import os
import random
import re
import shutil
import subprocess
import uuid
from itertools import product
from pathlib import Path
from typing import NamedTuple

import pytest
from changed_rows import Copy, events
from stores import fails, listed, ok, sql
from support.program import run
from support.seeds import chosen_seed

pytestmark = [pytest.mark.usefixtures("isolated"), pytest.mark.needs("sqlite3")]

FIRST_SEED, SEEDS = map(int, os.environ.get("DQLITEPY_TEST_SCRIPT_SEEDS", f"{chosen_seed(0)} 1").split())
# Python's module sqlite3 takes only UTF-8.
SQLITE = ctypes.CDLL("libsqlite3.so.0")
SQLITE.sqlite3_errmsg.restype = ctypes.c_char_p
ON_ROW = ctypes.CFUNCTYPE(ctypes.c_int, ctypes.c_void_p, ctypes.c_int, ctypes.POINTER(ctypes.c_char_p), ctypes.c_void_p)
# Two bytes of Windows-1252, and the valid character with which the program escapes the first.
AE, OE, ESCAPE = "\udce4", "\udcf6", "\U0010ffe4"
INVALID_TEXTS = {"UTF-8": "62e472", "UTF-16le": "620000d8", "UTF-16be": "0062d800"}


class Part(NamedTuple):
    """Some tables of a schema. In statements, # is a random number and $ a random word."""

    tables: list[str]
    schema: str
    writes: list[str]
    reads: str
    # Only for scripts: `undo` refuses other schemas, and keeps counters and hidden rowids.
    migrations: tuple[str, ...] = ()
    is_for_undo: bool = True


def edits(table, key="#", column="v"):
    insert = f"INSERT INTO {table}(k, {column}) VALUES ({key}, $)"
    return [insert, insert, f"UPDATE {table} SET {column} = $ WHERE k = #", f"DELETE FROM {table} WHERE k = #"]


def indexed(table, columns, module, remove, add, update=None):
    index = f"{table}_index"
    remove, add = remove.replace("@", index), f"{add} INTO {index}(rowid, v) VALUES (new.rowid, new.v);"
    bodies = {"INSERT": add, "DELETE": remove, "UPDATE": add if update == "replaces" else remove + add}
    return Part(
        [table],
        f"CREATE TABLE {table}({columns}); CREATE VIRTUAL TABLE {index} USING {module};"
        + "".join(f"CREATE TRIGGER {table}_{event} AFTER {event} ON {table} BEGIN {body} END;" for event, body in bodies.items()),
        edits(table),
        f"SELECT t.k, {index}.v FROM {index} LEFT JOIN {table} t ON t.rowid = {index}.rowid WHERE {index} MATCH $ ORDER BY 1;"
        f"INSERT INTO {index}({index}) VALUES ('integrity-check'); SELECT * FROM {table} ORDER BY k",
    )


def logging(name):
    return (
        f"DROP TRIGGER IF EXISTS {name}; CREATE TRIGGER {name} INSERT ON logged BEGIN INSERT INTO log(v) VALUES ('{name}'); END;"
    )


def with_text(table, text, trigger):
    return Part(
        [table],
        f"CREATE TABLE {table}(k INTEGER PRIMARY KEY, v, w); INSERT INTO {table}(k) VALUES (1), (2), (3), (4);"
        f"ALTER TABLE {table} ADD d DEFAULT '{text}'; CREATE INDEX {table}_d ON {table}(v) WHERE d = '{text}';"
        f"CREATE TRIGGER {trigger} AFTER INSERT ON {table} BEGIN UPDATE {table} SET w = v || '{text}' WHERE k = new.k; END;",
        edits(table),
        f"SELECT * FROM {table}",
        (f"ALTER TABLE {table} ADD e# DEFAULT '{text}'",),
    )


EXTERNAL, BY_ROWID = "INSERT INTO @(@, rowid, v) VALUES ('delete', old.rowid, old.v);", "DELETE FROM @ WHERE rowid = old.rowid;"
WIDE = ", ".join(f"c{number}" for number in range(1998))
PARTS = {
    "search": indexed("notes", "k INT PRIMARY KEY, v", "fts5(v, content = notes)", EXTERNAL, "INSERT"),
    "replace": indexed("pages", "k INTEGER PRIMARY KEY, v", "fts5(v)", BY_ROWID, "INSERT OR REPLACE", "replaces"),
    "conflict": indexed("tags", "k INTEGER PRIMARY KEY ON CONFLICT REPLACE, v", "fts4(v)", BY_ROWID, "REPLACE", "replaces"),
    "counter": Part(
        ["counted"],
        "CREATE TABLE counted(k INTEGER PRIMARY KEY AUTOINCREMENT, v);",
        [*edits("counted", "NULL"), "DELETE FROM counted WHERE k > #"],
        "SELECT * FROM counted",
        ("ALTER TABLE counted ADD x#",),
        is_for_undo=False,
    ),
    "rowid": Part(
        ["keyed"],
        "CREATE TABLE keyed(k TEXT PRIMARY KEY, v);",
        [*edits("keyed"), "REPLACE INTO keyed SELECT * FROM keyed LIMIT 1", "UPDATE keyed SET k = nullif(#, 0) WHERE k = #"],
        "SELECT rowid, * FROM keyed",
        is_for_undo=False,
    ),
    "order": Part(
        ["logged", "log"],
        "CREATE TABLE logged(k INTEGER PRIMARY KEY, v); CREATE TABLE log(k INTEGER PRIMARY KEY, v);"
        + "".join(map(logging, "abc")),
        edits("logged"),
        "SELECT * FROM logged; SELECT * FROM log",
        tuple(map(logging, "ab")),
    ),
    "bytes": with_text("latin", AE + ESCAPE, f"trigger_{AE}"),
    "crlf": with_text("windows", "a\r\nb\r\r\n", "trigger_crlf"),
    "names": Part(
        ["t\ufffd"],
        f"CREATE TABLE t{AE}(k INTEGER PRIMARY KEY AUTOINCREMENT, {AE}, {OE}); CREATE TABLE t{OE}(k, v);",
        edits(f"t{AE}", column=OE) + edits(f"t{OE}"),
        f"SELECT * FROM t{AE}; SELECT * FROM t{OE}",
        (f"CREATE INDEX i{AE}# ON t{AE}({OE})",),
        is_for_undo=False,
    ),
    "orphans": Part(
        ["customers", "orders"],
        f"CREATE TABLE customers(k INTEGER PRIMARY KEY, {ESCAPE});"
        "CREATE TABLE orders(k INTEGER PRIMARY KEY, v, customer TEXT REFERENCES customers ON DELETE CASCADE);",
        [*edits("customers", column=ESCAPE), *["REPLACE INTO orders VALUES (#, $, #)"] * 3, "DELETE FROM orders WHERE k > #"],
        "SELECT * FROM customers; SELECT * FROM orders; PRAGMA foreign_key_check",
    ),
    "wide": Part(["wide"], f"CREATE TABLE wide(k PRIMARY KEY, {WIDE}, v);", edits("wide"), "SELECT k, v FROM wide ORDER BY k"),
}


def answers(path, statements):
    """Returns the rows and the error of each statement."""
    db, results = ctypes.c_void_p(), []
    on_row = ON_ROW(lambda _, count, values, _names: results.append(values[:count]) or 0)
    assert SQLITE.sqlite3_open(path.encode(), ctypes.byref(db)) == 0
    for statement in ["PRAGMA synchronous = 0", *statements]:
        if SQLITE.sqlite3_exec(db, statement.encode(errors="surrogateescape"), on_row, None, None):
            results.append(SQLITE.sqlite3_errmsg(db))
    SQLITE.sqlite3_close(db)
    return results


def in_program(path, script):
    assert answers(path, [script]) == []


def in_shell(path, script):
    command = ["sqlite3", "-bail", "-cmd", ".dbconfig defensive off", "-cmd", "PRAGMA synchronous = 0", path]
    subprocess.run(command, input=script.encode(errors="surrogateescape"), stdout=subprocess.DEVNULL, check=True)


def filled(dice, statement):
    words = ["'red'", "'green'", "'blue'", "'red blue'", f"'b{AE}r'", f"'{ESCAPE}'"]
    return re.sub("[#$]", lambda sign: str(dice.randrange(10)) if sign[0] == "#" else dice.choice(words), statement)


def write(dice, path, parts):
    answers(path, ["BEGIN", *(filled(dice, dice.choice(part.writes)) for part in parts * 30), "COMMIT"])


def assert_behaves_as(dice, copy, target, parts):
    statements = ["PRAGMA foreign_keys = ON; BEGIN"]
    for part in parts * 15:
        statements += [filled(dice, part.reads), filled(dice, dice.choice(part.writes)) + "; SELECT changes()"]
    statements += ["SELECT name, sql FROM sqlite_schema WHERE name != 'sqlite_sequence' ORDER BY 1; PRAGMA integrity_check"]
    expected = answers(target, statements)
    assert all(error.startswith((b"UNIQUE", b"FOREIGN KEY")) for error in expected if isinstance(error, bytes))
    assert answers(copy, statements) == expected


def cases(names):
    """Each part alone, which names a fault, and then all together."""
    alone = [pytest.param([PARTS[name]], FIRST_SEED, id=name, marks=pytest.mark.long) for name in names]
    seeds = range(FIRST_SEED, FIRST_SEED + SEEDS)
    return alone + [pytest.param([PARTS[name] for name in names], seed, id=str(seed)) for seed in seeds]


@pytest.mark.parametrize(("parts", "seed"), cases(PARTS))
def test_a_patched_copy_behaves_as_the_target(parts, seed):
    dice = random.Random(seed)
    Path("new.db").touch()
    tables = [f"--table={table}" for part in parts for table in part.tables]
    for stage in ("schema", "rows", "migrations"):
        shutil.copy("new.db", "old.db")
        if stage == "schema":
            in_program("new.db", "".join(part.schema for part in parts))
        if stage == "migrations":
            in_program("new.db", ";".join(filled(dice, dice.choice(part.migrations)) for part in parts if part.migrations))
        write(dice, "new.db", dice.sample(parts, len(parts) // 2) if stage == "migrations" else parts)
        runs = [("old.db", "new.db", "--inner-tables")]
        if stage != "schema":
            runs += [("new.db", "old.db", "--reverse", *tables), ("old.db", "new.db", *tables)]
        for start, target, *options in runs:
            script = ok("diff", "old.db", "new.db", "--sql", *options)
            for apply in (in_program, in_shell):
                apply(shutil.copy(start, "copy.db"), script)
                assert_behaves_as(dice, "copy.db", target, parts)


@pytest.mark.parametrize("seed", range(FIRST_SEED, FIRST_SEED + SEEDS))
def test_events_rebuild_tables_whose_names_collide(seed):
    dice, copy = random.Random(seed), Copy()
    names = [AE, OE, AE + OE, OE + AE, "\ufffd", "\ufffdE4", ESCAPE]
    tables = {f"t{AE}": "t\ufffdE4", f"t{OE}": "t\ufffdF6", "t\ufffd": "t\ufffd"}
    columns = {table: dice.sample(names, len(names)) for table in tables}
    Path("new.db").touch()
    for step in range(len(names)):
        shutil.copy("new.db", "old.db")
        for table, own in columns.items():
            in_program("new.db", f"CREATE TABLE IF NOT EXISTS {table}(k INTEGER PRIMARY KEY)")
            in_program("new.db", filled(dice, f"ALTER TABLE {table} ADD {own[step]} DEFAULT $"))
            write(dice, "new.db", [Part([table], "", edits(table, column=dice.choice(own[: step + 1])), "")])
        for event in events(ok("diff", "old.db", "new.db", "--json")):
            exact = event.get("exact_name")
            copy.apply(event | {key: exact for key in ("table", "name", "old_name") if exact and event.get(key)})
        for table, exact in tables.items():
            rows = [[str(value).encode(errors="surrogateescape") for value in row.values()] for row in copy.tables[exact]]
            assert sorted(rows) == sorted(answers("new.db", [f"SELECT * FROM {table}"]))


@pytest.mark.parametrize("seed", range(FIRST_SEED, FIRST_SEED + SEEDS))
@pytest.mark.parametrize("encodings", list(product(INVALID_TEXTS, repeat=2)), ids=" to ".join)
def test_a_script_between_encodings_is_exact_or_refused(encodings, seed):
    dice = random.Random(f"{encodings} {seed}")
    for number, invalid in enumerate(product((False, True), repeat=2)):
        old, new = paths = f"old{number}.db", f"new{number}.db"
        for path, encoding, has_invalid in zip(paths, encodings, invalid, strict=True):
            texts = dice.choices(["'red'", "'b\xe4r'", f"'{ESCAPE}'", "''"], k=4)
            texts += [f"CAST(x'{INVALID_TEXTS[encoding]}' AS TEXT)"] * has_invalid
            rows = "".join(filled(dice, f"REPLACE INTO t VALUES (#, {text});") for text in texts)
            in_program(path, f"PRAGMA encoding = '{encoding}'; CREATE TABLE t(k INTEGER PRIMARY KEY, v); {rows}")
        if invalid[1] and encodings[0] != encodings[1]:
            assert "cannot be converted" in fails("diff", old, new, "--sql")
        else:
            in_program(old, ok("diff", old, new, "--sql"))
            query = [f"SELECT k, typeof(v), {'hex(v)' if invalid[1] else 'v'} FROM t"]
            assert answers(old, query) == answers(new, query)


def undo_command(node, folder):
    """Leads the cluster from old.db to new.db."""
    times = []
    for state in ("old.db", "new.db"):
        sql(node, f".restore --replace {state}")
        ok("backup", node.list, folder.name)
        times.append(listed(folder)["restorable"][-1]["to"])
    return ["undo", node.list, folder.name, "--from", times[0], "--to", times[1]]


@pytest.mark.parametrize(("parts", "seed"), cases([name for name, part in PARTS.items() if part.is_for_undo]))
@pytest.mark.long
def test_an_undone_copy_behaves_as_the_target(node, folder, parts, seed):
    dice = random.Random(seed)
    in_program("old.db", "".join(part.schema for part in parts) + f"CREATE TABLE unchanged_{AE}({AE})")
    write(dice, "old.db", parts)
    write(dice, shutil.copy("old.db", "new.db"), parts)
    for command, target in [(undo_command(node, folder), "old.db"), (["undo", node.list, "--saved", "app.db.undo"], "new.db")]:
        ok(*command, "--yes", "--stable-keys")
        sql(node, f".backup copy-of-{target}")
        assert_behaves_as(dice, f"copy-of-{target}", target, parts)


def two_states(before, change):
    in_program("old.db", before)
    in_program(shutil.copy("old.db", "new.db"), change)
    return "diff", "old.db", "new.db", "--sql"


def test_undo_refuses_a_changed_table_whose_names_no_session_can_send(node, folder):
    two_states(f"CREATE TABLE t(k PRIMARY KEY, b{AE}r DEFAULT '{AE}')", "INSERT INTO t(k) VALUES (1)")
    assert "the name b\ufffdr is not UTF-8" in fails(*undo_command(node, folder), "--yes")
    assert events(ok("diff", "old.db", "new.db", "--json"))[0]["after"] == {"k": 1, "b\ufffdr": {"text": "5A=="}}


@pytest.mark.parametrize(
    ("before", "change", "chosen"),
    [
        ("", "", "notes_index"),
        ("", "DROP TRIGGER notes_UPDATE", "notes"),
        ("", "ALTER TABLE notes RENAME k TO key", "notes"),
        ("DROP TRIGGER notes_INSERT", "INSERT INTO notes_index(notes_index) VALUES ('rebuild')", "notes"),
    ],
)
def test_a_script_that_would_break_an_index_is_refused_with_advice_that_works(before, change, chosen):
    command = *two_states(PARTS["search"].schema + before, f"INSERT INTO notes VALUES (1, 'red'); {change}"), "--table", chosen
    done = run(*command)
    assert (done.returncode, done.stdout) == (1, "")
    in_shell("old.db", ok(*command, *done.stderr.partition("What to do: add ")[2].split()))
    check = "INSERT INTO notes_index(notes_index, rank) VALUES ('integrity-check', 1); SELECT v FROM notes_index('red')"
    assert answers("old.db", [check]) == [[b"red"]]


SHOP = (
    "CREATE TABLE t(k INTEGER PRIMARY KEY, v COLLATE NOCASE, w); INSERT INTO t VALUES (1, 'a', 1), (2, 'b', 2);"
    "CREATE TABLE keyless(v); INSERT INTO keyless VALUES ('a'), ('b'); CREATE TABLE other(a);"
    "CREATE TABLE named(a, b); INSERT INTO named VALUES (1, 'b');"
    "CREATE TRIGGER g AFTER DELETE ON t BEGIN SELECT 1; END;"
    "CREATE VIRTUAL TABLE words USING fts5(v); INSERT INTO words VALUES ('a');"
    + "".join(PARTS[name].schema for name in ("counter", "conflict", "search"))
    + "INSERT INTO counted VALUES (1, 'a'); INSERT INTO notes VALUES (1, 'a'), (2, 'b');"
)
UPDATE, REBUILD = "UPDATE t SET v = 'new' WHERE k = 1", "ALTER TABLE t DROP w"
# What the script does, what has happened to the database meanwhile, and the script's tables.
CONFLICTS = {
    "updated twice": (UPDATE, "UPDATE t SET v = 'later' WHERE k = 1"),
    "only the case": (UPDATE, "UPDATE t SET v = 'A' WHERE k = 1"),
    "update of a deleted row": (UPDATE, "DELETE FROM t WHERE k = 1"),
    "deletion of an updated row": ("DELETE FROM t WHERE k = 1", "UPDATE t SET w = 9 WHERE k = 1"),
    "a key that is taken": ("INSERT INTO t VALUES (3, 'c', 3)", "INSERT INTO t VALUES (3, 'later', 3)"),
    "other rowids": (
        "DELETE FROM keyless WHERE v = 'a'",
        "UPDATE keyless SET rowid = -rowid; UPDATE keyless SET rowid = rowid + 3",
    ),
    "a missing table": ("INSERT INTO keyless VALUES ('c')", "DROP TABLE keyless"),
    "a later row of an altered table": (REBUILD, "INSERT INTO t VALUES (3, 'later', 3)"),
    "a later value of an altered table": (REBUILD, "UPDATE t SET v = 'later'"),
    "a later column of an altered table": (REBUILD, "ALTER TABLE t ADD x DEFAULT 1"),
    "a later index of an altered table": (REBUILD, "CREATE INDEX later ON t(v)"),
    "a later row of a dropped table": ("DROP TABLE keyless", "INSERT INTO keyless VALUES ('later')"),
    "a later row of a virtual table": ("DROP TABLE words", "INSERT INTO words VALUES ('later')"),
    "a later trigger": (UPDATE, "DROP TRIGGER g; CREATE TRIGGER g AFTER DELETE ON t BEGIN SELECT 2; END"),
    "a later column of a deleted row": ("DELETE FROM t WHERE k = 1", "ALTER TABLE t ADD x; UPDATE t SET x = 'later'"),
    "a further trigger": (UPDATE, "CREATE TRIGGER h AFTER UPDATE ON t BEGIN DELETE FROM keyless; END"),
    "a replaced column": ("DELETE FROM named", "ALTER TABLE named DROP b; ALTER TABLE named ADD note DEFAULT 'later'"),
    "a replaced trigger of a search index": (
        "UPDATE notes SET v = 'new' WHERE k = 1",
        "DROP TRIGGER notes_UPDATE; CREATE TRIGGER notes_UPDATE AFTER UPDATE ON notes BEGIN DELETE FROM keyless; END",
        "notes",
    ),
    "a name that is taken": ("CREATE TABLE n(a)", "CREATE TABLE n(b)"),
    "a column that is taken": ("ALTER TABLE t ADD x", "ALTER TABLE t ADD x"),
    "rows that are not unique": ("CREATE UNIQUE INDEX i ON t(w)", "UPDATE t SET w = 1"),
    "a later counter": ("UPDATE counted SET v = 'b'", "INSERT INTO counted(v) VALUES (1); DELETE FROM counted WHERE k = 2"),
    "a later version": ("PRAGMA user_version = 1", "PRAGMA user_version = 2"),
    "a key that replaces": ("INSERT INTO tags VALUES (1, 'a')", "INSERT INTO tags VALUES (1, 'later')", "tags"),
    "beside a search index": ("UPDATE notes SET v = 'new'", "UPDATE notes SET v = 'later' WHERE k = 2", "notes"),
}


@pytest.mark.parametrize("name", CONFLICTS)
def test_a_script_on_a_changed_database_fails_and_changes_nothing(alone, name):
    change, later, *tables = CONFLICTS[name]
    command = two_states(SHOP, f"INSERT INTO other VALUES (1); {change}")
    script = ok(*command, *(f"--table={table}" for table in tables and [*tables, "other"]))
    in_program(shutil.copy("old.db", "changed.db"), later)
    for start, succeeds in [("old.db", True), ("changed.db", False)]:
        for bail in (".bail on\n", ".bail off\n"):
            done = subprocess.run(["sqlite3", shutil.copy(start, "file.db")], input=bail + script, text=True, capture_output=True)
            assert (done.returncode == 0) == succeeds, done.stderr
            db = "--create", alone.list, uuid.uuid4().hex
            done = run(*db, stdin=f".restore {start}\n{bail}{script}")
            assert (done.returncode == 0) == succeeds, done.stderr
            ok(*db, f".backup {db[2]}.db")
            for result in ("file.db", f"{db[2]}.db"):
                options = ["--table=t", "--table=other", *(f"--table={it}" for it in tables)] if succeeds else ["--inner-tables"]
                assert ok("diff", "new.db" if succeeds else start, result, *options) == "No row differs.\n"


def test_a_script_keeps_later_changes_of_other_rows():
    script = ok(*two_states(SHOP, UPDATE))
    in_program("old.db", "UPDATE t SET v = 'later' WHERE k = 2; INSERT INTO t VALUES (3, 'later', 3)")
    in_shell("old.db", script)
    assert answers("old.db", ["SELECT v FROM t"]) == [[b"new"], [b"later"], [b"later"]]


def test_statistics_follow():
    command = two_states("CREATE TABLE t(a UNIQUE); INSERT INTO t VALUES (1), (2)", "ANALYZE")
    for start, target, *options in [("old.db", "new.db"), ("new.db", "old.db", "--reverse")]:
        in_shell(shutil.copy(start, "copy.db"), ok(*command, *options))
        assert answers("copy.db", ["SELECT * FROM sqlite_stat1"]) == answers(target, ["SELECT * FROM sqlite_stat1"])


def test_line_ends_in_names_need_one_of_the_shells(node):
    names = 'CREATE TABLE "t\r\n"(a); CREATE TABLE u("a\r\n" UNIQUE); INSERT INTO u VALUES (1);'
    script = ok(*two_states("", PARTS["crlf"].schema + names))
    assert b"run this script with sqlite3" in answers("old.db", [script])[0]
    in_shell("old.db", script)
    assert run("--create", node.list, "app.db", stdin=script).stderr == ""
    sql(node, ".backup copy.db")
    assert ok("diff", "old.db", "new.db") == ok("diff", "copy.db", "new.db") == "No row differs.\n"


def test_events_keep_names_apart_that_differ_only_in_invalid_bytes():
    two_states(
        f"CREATE TABLE t{AE}({AE} PRIMARY KEY); CREATE TABLE t{OE}(a)",
        f"ALTER TABLE t{AE} ADD {OE}; INSERT INTO t{AE} VALUES (1, 2); INSERT INTO t{OE} VALUES (3)",
    )
    altered, first, second = events(ok("diff", "old.db", "new.db", "--json"))
    assert (first["key"], first["after"]) == ({"\ufffdE4": 1}, {"\ufffdE4": 1, "\ufffdF6": 2})
    assert altered["columns"] == [{"name": "\ufffdE4", "old_name": "\ufffd"}, {"name": "\ufffdF6", "default": None}]
    assert [event["exact_name"] for event in (altered, first, second)] == ["t\ufffdE4", "t\ufffdE4", "t\ufffdF6"]


def test_invalid_text_is_not_copied_to_another_encoding():
    in_program("old.db", "PRAGMA encoding = 'UTF-16le'; CREATE TABLE t(a)")
    in_program("new.db", f"CREATE TABLE t(a); INSERT INTO t VALUES ('b{AE}r')")
    assert "cannot be converted" in fails("diff", "old.db", "new.db", "--sql")


@pytest.mark.parametrize("change", ["ALTER TABLE t ADD d DEFAULT", "CREATE VIEW v AS SELECT"])
def test_invalid_text_in_a_definition_is_not_converted(change):
    in_program("old.db", "PRAGMA encoding = 'UTF-16le'; CREATE TABLE t(k)")
    in_program("new.db", f"CREATE TABLE t(k); {change} 'b{AE}r'")
    assert "cannot be converted" in fails("diff", "old.db", "new.db", "--sql")
