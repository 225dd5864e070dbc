"""`restore --missing-rows` and `undo --table` either refuse, or give the rows that SQLite has without the mistake."""

from __future__ import annotations

import random
import re
import sqlite3
from contextlib import closing
from dataclasses import dataclass, field
from datetime import datetime, timezone

import libdqlitepy
import pytest
from stores import Folder, ok, sql
from support.harness import Cluster
from support.program import run
from support.seeds import chosen_seed

pytestmark = pytest.mark.usefixtures("isolated")


def trigger(event: str, body: str, table: str = "@") -> str:
    return f"CREATE TRIGGER #_{event}_{table} AFTER {event} ON {table} BEGIN {body}; END;"


def child(columns: str, action: str) -> str:
    table = f"CREATE TABLE #({columns}, up REFERENCES @ ON DELETE {action});"
    return f"{table} INSERT INTO #(v, up) VALUES ('a', 1), ('b', 2), ('c', 3);"


KEYED = "id INTEGER PRIMARY KEY, v"
PLAIN = f"CREATE TABLE #({KEYED}, up);"
SEARCH = "CREATE VIRTUAL TABLE # USING fts5(v, up);"
FILL = "INSERT INTO #(v, up) VALUES ('a', 1), ('b', 2), ('c', 3);"
DELETES = trigger("DELETE", "DELETE FROM # WHERE up = old.id")
ADDS = trigger("INSERT", "INSERT INTO #(v, up) VALUES ('made', new.id)")
MIRRORS = "INSERT INTO #(rowid, v, up) SELECT id, 'made', id FROM @;"
MIRRORS += trigger("INSERT", "INSERT OR REPLACE INTO #(rowid, v, up) VALUES (new.id, 'made', new.id)")

# How the table # depends on the table @.
RELATIONS = {
    "cascade": child(KEYED, "CASCADE"),
    "cascade without a key": child("v", "CASCADE"),
    "set null": child(KEYED, "SET NULL"),
    "set null without a key": child("v", "SET NULL"),
    "set default without a key": child("v", "SET DEFAULT"),
    "deleted": PLAIN + FILL + DELETES,
    "deleted and added": PLAIN + FILL + DELETES + ADDS,
    "updated": PLAIN + FILL + trigger("DELETE", "UPDATE # SET up = NULL WHERE up = old.id"),
    "updated without a key": f"CREATE TABLE #(v, up); {FILL}" + trigger("DELETE", "UPDATE # SET v = 0 WHERE up = old.id"),
    "through a view": f"""{PLAIN} {FILL} CREATE VIEW #_view AS SELECT * FROM #;
        CREATE TRIGGER #_instead INSTEAD OF DELETE ON #_view BEGIN DELETE FROM # WHERE id = old.id; END;"""
    + trigger("DELETE", "DELETE FROM #_view WHERE up = old.id"),
    "documents": SEARCH + FILL + DELETES,
    "documents and added": SEARCH + FILL + DELETES + ADDS,
    "mirror": PLAIN + MIRRORS + DELETES,
    "index": SEARCH + MIRRORS + DELETES,
    "renumbered index": SEARCH + "INSERT INTO #(v, up) SELECT 'made', id FROM @;" + ADDS + DELETES,
    "counter": "CREATE TABLE #(v PRIMARY KEY, up); INSERT INTO # VALUES ('rows', 3);"
    + trigger("DELETE", "UPDATE # SET up = up - 1")
    + trigger("INSERT", "UPDATE # SET up = up + 1"),
    "unaffected": f"CREATE TABLE #({KEYED}, up REFERENCES @ ON DELETE CASCADE); INSERT INTO # VALUES (1, 'a', 3);",
}
# After a DELETE, the commands must bring the row back with these.
CLEAN = {"mirror", "index", "renumbered index", "counter", "unaffected"}

DELETE = "DELETE FROM @ WHERE id = 2;"
REPLACEMENTS = ["REPLACE INTO @ VALUES (2, 0, 0, 0);", f"{DELETE} INSERT INTO @ VALUES (2, 0, 0, 0);"]

# Each migration of @(id, price, cents, note), and the options that explain it. None if no option can.
MIGRATIONS: dict[str, list[str] | None] = {
    "ADD tax DEFAULT 7": [],
    "DROP note": ["note="],
    "RENAME price TO cost": ["price=cost"],
    "DROP price; RENAME cents TO price": ["cents=price", "@.price="],
    "UPDATE @ SET cents = price * 1000; DROP price": None,
    "ADD x; UPDATE @ SET x = price * 1000; DROP price; RENAME x TO price": None,
    "DROP note; RENAME price TO old; ADD price": ["note=", "@.price=old"],
}


@dataclass
class Case:
    """A table with its dependents, which shares nothing with other cases of the database."""

    name: str
    relations: list[str]
    option: str = "--missing-rows"
    mistake: str = DELETE
    migration: str = ""
    children: list[str] = field(init=False)

    def __post_init__(self) -> None:
        self.children = [f"{self.name}c{number}" for number in range(len(self.relations))]

    def schema(self) -> str:
        script = "CREATE TABLE @(id INTEGER PRIMARY KEY, price, cents DEFAULT 0, note);"
        # No migration changes the rows that stay, so they cannot cause an error that would hide a wrong copy.
        script += "INSERT INTO @ VALUES (1, 0, 0, 'x'), (2, 2, 20, 'y'), (3, 0, 0, 'z');"
        script += "".join(RELATIONS[kind].replace("#", name) for kind, name in zip(self.relations, self.children, strict=True))
        return script.replace("@", self.name)

    def migrate(self) -> str:
        steps = filter(None, self.migration.split("; "))
        return "".join(f"{'' if '@' in step else 'ALTER TABLE @ '}{step};" for step in steps).replace("@", self.name)

    def rows(self, connection) -> list[list[str]]:
        queries = [f"SELECT * FROM {table}" for table in (self.name, *self.children)]
        return [sorted(repr(tuple(row)) for row in connection.execute(query).fetchall()) for query in queries]


def check(node: Cluster, folder: Folder, cases: list[Case]) -> None:
    """Follows each refusal as a user would who only ever names more tables and columns."""
    sql(node, f"BEGIN; {''.join(case.schema() for case in cases)} COMMIT")
    times = []
    for script in ("", "".join(case.mistake.replace("@", case.name) for case in cases)):
        sql(node, f"BEGIN; {script} COMMIT")
        ok("backup", node.list, folder.name)
        times.append(datetime.now(timezone.utc).isoformat())
    sql(node, f"BEGIN; {''.join(case.migrate() for case in cases)} COMMIT")
    commands = {
        "--missing-rows": ["restore", node.list, folder.name, "--time", times[0]],
        "--table": ["undo", node.list, folder.name, "--from", times[0], "--to", times[1]],
    }
    faults = []
    with closing(libdqlitepy.connect(addresses=node.list.split(","), database="app.db", autocommit=True)) as live:
        for case in cases:
            with closing(sqlite3.connect(":memory:")) as model:
                model.executescript(case.schema() + case.migrate())
                wanted, damaged = case.rows(model), case.rows(live)
            command = [*commands[case.option], "--yes", case.option, case.name]
            columns = [f"--column={it.replace('@', case.name)}" for it in MIGRATIONS.get(case.migration) or []]
            for _ in range(4):
                done = run(*command)
                if "nothing was changed" not in done.stderr:
                    break
                assert case.rows(live) == damaged, case
                if columns and "--column" in done.stderr:
                    command.append(columns.pop(0))
                elif tables := re.search(r"would stay so: (.*?)\. What to do", done.stderr):
                    command += [f"{case.option}={table}" for table in tables[1].split(", ")]
                else:
                    break
            is_explained = MIGRATIONS.get(case.migration, []) is not None
            is_clean = is_explained and CLEAN.issuperset(case.relations) and case.mistake == DELETE
            if case.rows(live) != wanted if done.returncode == 0 else is_clean:
                faults.append(f"{case}: {case.rows(live)} {done.stderr}")
    assert not faults, "\n".join(faults)


def test_one_case_of_each_fault(node: Cluster, folder: Folder) -> None:
    kinds = ["deleted and added", "documents", "updated", "set null without a key"]
    cases = [Case(f"t{number}", [kind]) for number, kind in enumerate(kinds)]
    cases += [Case("clean", ["index", "counter"]), Case("moved", [], migration="DROP price; RENAME cents TO price")]
    cases += [Case("replaced", ["cascade"], "--table", REPLACEMENTS[0]), Case("texts", ["documents and added"], "--table")]
    check(node, folder, cases)


@pytest.mark.long
@pytest.mark.parametrize("seed", range(2))
def test_random_schemas_and_mistakes(node: Cluster, folder: Folder, seed: int) -> None:
    dice, cases = random.Random(chosen_seed(seed)), []
    for number in range(50):
        case = Case(f"t{number}", dice.sample(list(RELATIONS), dice.choice([0, 1, 1, 1, 2, 3])))
        if dice.random() < 0.35:
            case.option, case.mistake = "--table", dice.choice([DELETE, *REPLACEMENTS])
        elif not case.relations or dice.random() < 0.3:
            case.migration = dice.choice(list(MIGRATIONS))
        cases.append(case)
    check(node, folder, cases)
