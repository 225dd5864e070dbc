"""Virtual tables run statements within statements. It must not show that the node gives some up and starts them again.

For another run, set DQLITEPY_TEST_VIRTUAL_SEEDS="5 500" (first seed, number).
"""

import os
import random
import sqlite3
from contextlib import closing

import libdqlitepy
import pytest
from support.seeds import chosen_seed

FIRST_SEED, SEEDS = (int(number) for number in os.environ.get("DQLITEPY_TEST_VIRTUAL_SEEDS", f"{chosen_seed(1)} 4").split())

# The definition of each kind of table, the columns and values of a row, and a search.
KINDS = {
    "plain": ("(a)", "(rowid, a) VALUES (?1, ?2)", "a = ?1"),
    "rtree": ("USING rtree(id, a, b)", "VALUES (?1, ?2, ?2 + 1)", "a <= ?1 AND b >= ?1"),
    "fts4": ("USING fts4(a)", "(rowid, a) VALUES (?1, 'word w' || ?2)", "a MATCH 'w' || ?1"),
    "fts5": ("USING fts5(a)", "(rowid, a) VALUES (?1, 'word w' || ?2)", "a MATCH 'w' || ?1"),
}


class Twins:
    """Runs each statement in a session and in plain SQLite."""

    def __init__(self, ours, plain):
        self.sides = ours, plain
        for kind, (definition, _, _) in KINDS.items():
            self.run(f"CREATE {'' if kind == 'plain' else 'VIRTUAL'} TABLE {kind} {definition}")

    def run(self, sql, *values):
        outcomes = []
        for db in self.sides:
            try:
                cursor = db.execute(sql, values)
                outcomes.append((cursor.description and cursor.fetchall(), db.in_transaction))
            except (sqlite3.Error, libdqlitepy.Error) as error:
                outcomes.append((error.sqlite_errorcode & 0xFF, db.in_transaction))
        assert outcomes[0] == outcomes[1], (sql, values)

    def read(self, kind, condition, value, name):
        """Repeats a query, so that the node takes it for quick. A new name makes it forget that such a query was given up."""
        for _ in range(6):
            self.run(f"SELECT rowid AS {name}, a FROM {kind} WHERE {condition} ORDER BY 1", value)


@pytest.fixture
def twins(node):
    ours = libdqlitepy.connect(node, "test.db", autocommit=True)
    with closing(ours), closing(sqlite3.connect(":memory:", isolation_level=None)) as plain:
        yield Twins(ours, plain)


def new_name(chance):
    return "n_" + "".join(chance.choices("abcdefgh", k=6))


@pytest.mark.parametrize("kind", ["rtree", "fts4", "fts5"])
def test_reads_after_a_write_in_one_transaction(twins, kind):
    chance = random.Random(chosen_seed(1))
    for number in range(50):
        twins.run("BEGIN")
        twins.run(f"INSERT INTO {kind} {KINDS[kind][1]}", number, number)
        twins.read(kind, "rowid = ?", number, new_name(chance))
        twins.run("COMMIT")


@pytest.mark.parametrize("seed", range(FIRST_SEED, FIRST_SEED + SEEDS))
@pytest.mark.needs("sqlite_errorcode")
def test_random_statements_give_the_results_of_sqlite(twins, seed):
    chance = random.Random(seed)
    for serial in range(1, 300):
        kind, rowid, value = chance.choice(list(KINDS)), chance.randint(1, serial), chance.randrange(20)
        _, row, search = KINDS[kind]
        match chance.randrange(8):
            case 0:
                twins.run(chance.choice(["BEGIN", "BEGIN", "COMMIT", "ROLLBACK", "SAVEPOINT p", "ROLLBACK TO p", "RELEASE p"]))
            case 1 | 2 | 3:
                twins.run(f"INSERT INTO {kind} {row}", chance.choice([serial, rowid]), value)
            case 4:
                twins.run(f"DELETE FROM {kind} WHERE rowid % 20 = ?", value)
            case 5:
                twins.read(kind, "rowid = ?", rowid, new_name(chance))
            case _:
                twins.read(kind, search, value, chance.choice(["known", new_name(chance)]))
    twins.run("COMMIT")
    twins.run("SELECT rtreecheck('rtree')")
    for kind in ("fts4", "fts5"):
        twins.run(f"INSERT INTO {kind} ({kind}) VALUES ('integrity-check')")
    for kind in KINDS:
        twins.run(f"SELECT rowid, * FROM {kind} ORDER BY 1")
