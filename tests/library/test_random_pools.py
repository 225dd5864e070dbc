"""Each user of a pooled session gets the results of a new sqlite3 connection, whatever earlier users have done.

For another run, set DQLITEPY_TEST_SEEDS=20.
"""

import os
import random
import sqlite3
from contextlib import ExitStack, closing, suppress

import libdqlitepy
import pytest
from support.default_keys import NEW_ORPHANS, DefaultKeys
from support.seeds import chosen_seed

from .pooling import open_pooled, run, three_nodes, watched_node

pytestmark = [pytest.mark.needs("sqlite_3.39"), pytest.mark.filterwarnings("ignore:a transaction was rolled back")]

# A write that the node starts again on another thread counts its triggers' rows twice, so the total is only compared with 0.
COUNTERS = "last_insert_rowid() || ' ' || changes() || ' ' || (total_changes() > 0)"
SCHEMA = f"""
CREATE TABLE t(id INTEGER PRIMARY KEY, a UNIQUE, b);
CREATE TABLE child(id REFERENCES t ON DELETE CASCADE);
CREATE TABLE defaults(seen DEFAULT ({COUNTERS}));
CREATE TABLE log(seen);
CREATE VIEW counters AS SELECT {COUNTERS} AS seen;
CREATE TRIGGER logs INSTEAD OF INSERT ON counters BEGIN INSERT INTO log SELECT * FROM counters; END;
"""
INSERTS = [
    "INSERT INTO t (a) VALUES ({n})",
    "INSERT INTO t (a) VALUES ({n}), ({m}) RETURNING id, a",
    "INSERT OR FAIL INTO t (a) VALUES ({n}), ({m})",
    "INSERT OR ROLLBACK INTO t (a) VALUES ({n})",
    "INSERT OR IGNORE INTO t (a) VALUES ({n}) RETURNING id",
    "REPLACE INTO t (id, a) VALUES ({n}, {m})",
    "WITH s(n) AS (VALUES ({n}), ({m})) INSERT INTO t (a) SELECT n FROM s",
    "INSERT INTO t (a) VALUES ({n}) ON CONFLICT (a) DO UPDATE SET b = {m}",
    "INSERT INTO t (a) VALUES ({n}) ON CONFLICT (a) DO UPDATE SET b = {m} RETURNING b",
    "INSERT INTO child VALUES ({n})",
]
# These store the counters, and so are only a user's first statement.
HIDDEN_READS = ["INSERT INTO defaults DEFAULT VALUES RETURNING seen", "INSERT INTO counters VALUES (1), (2) RETURNING 1"]
CHANGES = ["UPDATE t SET b = {m} WHERE a < {n}", "DELETE FROM t WHERE a > {n} RETURNING 1"]
SETTINGS = [
    "PRAGMA foreign_keys = OFF",
    "PRAGMA query_only = 1",
    "pragma main.'case_sensitive_like'(1)",
    "PRAGMA recursive_triggers = 1",
    "PRAGMA busy_timeout = 7000",
]
READS = [
    "SELECT * FROM t ORDER BY id",
    "SELECT * FROM log ORDER BY rowid DESC LIMIT 2",
    "SELECT count(*), 'a' LIKE 'A' FROM child",
    "SELECT last_insert_rowid()",
    "SELECT * FROM pragma_foreign_keys, pragma_query_only, pragma_recursive_triggers, pragma_defer_foreign_keys",
    "SELECT name FROM pragma_database_list WHERE seq > 1",
    "PRAGMA busy_timeout",
    "PRAGMA user_version",
]
OTHERS = ["BEGIN", "SAVEPOINT s", "COMMIT", "PRAGMA user_version = {n}", "CREATE TABLE IF NOT EXISTS u{n}(a)", "EXPLAIN SELECT 1"]
# Users leave this state behind. None of it changes the main database.
LEFTOVERS = [
    *SETTINGS,
    "PRAGMA defer_foreign_keys = 1",
    "PRAGMA dqlitepy_foreign_keys = 0",
    "PRAGMA dqlitepy_no_counters",
    "PRAGMA dqlitepy_spare",
    "PRAGMA temp.user_version = 5",
    "CREATE TEMP VIEW t AS SELECT 1 AS id",
    'CREATE TABLE "TeMp" /**/ . log(a)',
    "CREATE TEMPORARY TRIGGER stops BEFORE INSERT ON main.t BEGIN SELECT raise(ABORT, 'left'); END",
    "ATTACH '' AS other",
]
WAYS = [
    run,
    lambda db, sql: db._prepare(sql),
    lambda db, sql: db.describe(sql),
    lambda db, sql: run(db, f"EXPLAIN {sql}"),
    lambda db, sql: run(db, f"{sql} nonsense"),
    # On a follower, this reaches the connection to the local copy.
    lambda db, sql: db.executescript(f"BEGIN READ ONLY; EXPLAIN {sql}"),
]


class User:
    def __init__(self, db, model, dice):
        self.db, self.model, self.dice = db, model, dice
        self.has_failed = False

    def expected(self, template, sql):
        size = self.model.execute("SELECT count(*) FROM t").fetchone() if "DO UPDATE" in sql else None
        rows = self.model.execute(sql).fetchall()
        count, rowid = self.model.execute("SELECT changes(), last_insert_rowid()").fetchone()
        inserts = template in INSERTS + HIDDEN_READS
        only_updates = size and size == self.model.execute("SELECT count(*) FROM t").fetchone()
        return rows, count if inserts or template in CHANGES else 0, rowid if inserts and count and not only_updates else None

    def compare(self, template):
        sql = template.format(n=self.dice.randrange(12), m=self.dice.randrange(12))
        print(sql)
        try:
            expected = self.expected(template, sql)
        except sqlite3.Error as error:
            expected, self.has_failed = str(error), True
        try:
            found = run(self.db, sql)
        except libdqlitepy.Error as error:
            found = NEW_ORPHANS if NEW_ORPHANS in str(error) else str(error)
        # Programs differ between versions of SQLite.
        skipped = sql.startswith("EXPLAIN")
        assert found[skipped:] == expected[skipped:], f"{sql} differs"
        state = self.db.state()
        assert state.in_transaction == self.model.in_transaction
        assert state.has_counters or self.model.execute("SELECT last_insert_rowid()").fetchone() == (0,)

    def work(self, pool):
        # The function in the text sends the query of the view to the leader.
        self.compare(self.dice.choice([*HIDDEN_READS, "SELECT *, changes() FROM counters", self.dice.choice(READS)]))
        for sql in self.dice.sample(READS, 3):
            self.compare(sql)
        for _ in range(self.dice.randrange(6)):
            self.compare(self.dice.choice(INSERTS * 2 + CHANGES * 3 + OTHERS * 2 + SETTINGS + READS))
            # The answer to a failed statement lacks its rowid.
            if self.dice.random() < 0.1 and not self.model.in_transaction and not self.has_failed:
                print("-- moves with", saved := self.db.state().saved)
                self.db.reset()
                self.db = self.dice.choice(pool)
                self.db.resume(saved)

    def leave(self):
        if self.dice.random() < 0.4:
            way, sql = self.dice.choice(WAYS), self.dice.choice(LEFTOVERS)
            print("-- leaves", WAYS.index(way), sql)
            with suppress(libdqlitepy.DatabaseError):
                way(self.db, sql)


def open_model(folder):
    model = DefaultKeys(folder / "model.db", isolation_level=None, timeout=10, cached_statements=0)
    model.executescript("PRAGMA synchronous = OFF")
    return closing(model)


def create(db, folder):
    db.executescript(SCHEMA)
    with open_model(folder) as model:
        model.executescript(SCHEMA)


def serve_users(pool, folder, dice, users, change_leader=lambda: None):
    create(pool[0], folder)
    for number in range(users):
        with open_model(folder) as model:
            user = User(dice.choice(pool), model, dice)
            print("-- user", number, "on session", pool.index(user.db))
            user.work(pool)
            user.leave()
        if number % 15 == 14:
            change_leader()
        user.db.reset()
        assert user.db.state() == (False, False, False, False, False, "")


@pytest.mark.parametrize("seed", range(int(os.environ.get("DQLITEPY_TEST_SEEDS", "1"))))
@pytest.mark.parametrize("users", [50, pytest.param(600, marks=pytest.mark.long)])
def test_random_users(tmp_path, users, seed):
    dice = random.Random(chosen_seed(seed))
    with three_nodes(tmp_path) as (nodes, client), ExitStack() as stack:
        pool = [stack.enter_context(closing(open_pooled(node, "a.db"))) for node in nodes]
        serve_users(pool, tmp_path, dice, users, client.transfer)


@pytest.mark.long
def test_each_leftover_in_each_way(tmp_path):
    with three_nodes(tmp_path) as (nodes, _), closing(open_pooled(nodes[1], "a.db")) as db:
        create(db, tmp_path)
        for sql in LEFTOVERS:
            for way in WAYS:
                with suppress(libdqlitepy.DatabaseError):
                    way(db, sql)
                db.reset()
                with open_model(tmp_path) as model:
                    for check in [*READS, INSERTS[0], *(["PRAGMA temp.user_version"] if "temp." in sql else [])]:
                        User(db, model, random.Random(chosen_seed(1))).compare(check)
                db.reset()


def test_the_model_finds_a_node_that_ignores_resets(tmp_path):
    with watched_node(tmp_path / "node") as node, closing(open_pooled(None, "a.db", addresses=[node.address])) as db:
        node.proxy.cleared_flags = 1
        with pytest.raises(AssertionError, match="differs"):
            serve_users([db], tmp_path, random.Random(chosen_seed(1)), 50)
