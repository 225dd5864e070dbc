"""Tests that attempts do not change the results of statements, by comparing with plain SQLite.

An *attempt* runs a statement on the thread where it arrives (the caller's or the event loop's), which saves the wake-ups of the
node's thread pool. An attempt has a small budget. If it exceeds the budget or needs the disk, the statement is stopped, rolled
back without its transaction, and started again on the pool (docs/internals/adr/0009-short-requests-run-on-the-callers-thread.md).

The statements here are built to be stopped halfway. The model is apsw, which has the library's version of SQLite.
"""

import itertools
import random
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import ExitStack, closing

import apsw
import libdqlitepy as db
import pytest
from support import wait_until
from support.harness import Cluster
from support.releases import EARLIER, needs_earlier
from support.seeds import chosen_seed
from support.sql_threads import by_pool
from support.storage import faulty_disk, stored
from support.waiting import BUSY

from .page_files import checkpoint, forget_pages

ROWS = 400
STEPS = itertools.count()
# Defines the table s with the numbers from 1 to a limit, to make a statement take many steps.
NUMBERS = "WITH RECURSIVE s(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM s WHERE i < {})"
# A subquery that exceeds an attempt's budget only at the last row of SOME, when the other rows have been changed.
LATE = f"({NUMBERS.format('iif(id = :key + 3, :steps, 1)')} SELECT count(*) FROM s)"
SCHEMA = [
    "CREATE TABLE t (id INTEGER PRIMARY KEY, n, filling)",
    "CREATE INDEX by_n ON t (n)",
    "CREATE TABLE log (id INTEGER PRIMARY KEY AUTOINCREMENT, n, filling)",
    "CREATE TABLE child (id INTEGER PRIMARY KEY, n REFERENCES t DEFERRABLE INITIALLY DEFERRED, filling)",
    "CREATE TRIGGER logs AFTER DELETE ON t BEGIN INSERT INTO log (n) VALUES (old.n); END",
    f"{NUMBERS.format(ROWS)} INSERT INTO t SELECT i, i, zeroblob(1500) FROM s",
    "CREATE VIRTUAL TABLE doc USING fts5(body)",
    "CREATE VIRTUAL TABLE old USING fts4(body)",
    "CREATE VIRTUAL TABLE place USING rtree(id, x0, x1)",
    "INSERT INTO doc SELECT 'all w' || (id % 40) FROM t",
    "INSERT INTO old SELECT body FROM doc",
    "INSERT INTO place SELECT id, id, id + 1 FROM t",
]
SOME = "id BETWEEN :key AND :key + 3"
# Each statement with its weight in the random choice. Large values of :steps, :size and :pattern make an attempt fail.
STATEMENTS = {
    "UPDATE t SET n = n + 1 WHERE id = :key": 6,
    f"UPDATE t SET n = n + {LATE} WHERE {SOME}": 6,
    f"UPDATE t SET n = n + 1, filling = zeroblob(iif(id = :key + 3, :size, 900)) WHERE {SOME}": 4,
    # SQLite itself gives the next two no statement journal.
    f"UPDATE t SET n = n + 1, filling = filling WHERE {SOME}": 4,
    f"{NUMBERS.format(':steps')} INSERT INTO log (n) SELECT i FROM s WHERE i % 500 = 1": 4,
    "UPDATE t SET n = n + 1 WHERE id BETWEEN :key AND :key + :steps / 30 RETURNING id, filling": 3,
    # Four of these rows do not fit into one message.
    f"UPDATE t SET n = n + 1 WHERE id BETWEEN :key AND :key + :steps / 600 RETURNING id, n{', filling' * 16}": 6,
    # Some of these exceed the budget while they return their rows.
    f"{NUMBERS.format(':key * 2')} INSERT INTO child (n) SELECT i % 410 FROM s RETURNING id, n, n, n, n, n, n, n": 1,
    f"UPDATE t SET n = n + 1 + (n LIKE iif(id = :key + 3, :pattern, '1%')) WHERE {SOME}": 2,
    f"UPDATE OR FAIL t SET id = id + 2, n = {LATE} WHERE {SOME}": 2,
    f"DELETE FROM t WHERE {SOME} AND {LATE} RETURNING n": 1,
    f"INSERT INTO child (n, filling) SELECT id + 1, {LATE} FROM t WHERE {SOME}": 2,
    "INSERT INTO t VALUES (:key, 0, zeroblob(:size)) ON CONFLICT DO UPDATE SET n = n + 7 RETURNING n": 4,
    "INSERT OR REPLACE INTO t VALUES (:key, 1, zeroblob(:size))": 2,
    "INSERT OR ROLLBACK INTO t VALUES (:key, 1, 1)": 0.3,
    f"UPDATE t SET n = changes() + {LATE} WHERE {SOME}": 2,
    "DELETE FROM child": 2,
    f"SELECT id, n, {LATE} FROM t WHERE {SOME}": 3,
    # FTS keeps these changes in memory, and must not lose them when the attempt of another statement is rolled back.
    "INSERT INTO doc VALUES (printf('all w%d %.*c', :key % 40, :size, 'x'))": 2,
    "INSERT INTO old VALUES ('all w' || (:key % 40))": 1,
    "INSERT INTO place VALUES (NULL, :key, :key + 2)": 1,
    "DELETE FROM doc WHERE rowid = :key": 0.5,
    "SELECT rowid, length(body), rank FROM doc(iif(:steps = 1, 'w' || (:key % 40), 'all')) ORDER BY rank": 2,
    "SELECT rowid FROM old WHERE old MATCH iif(:steps = 1, 'w' || (:key % 40), 'all')": 1,
    "SELECT a.id, count(*) FROM place a, place b WHERE a.x0 BETWEEN :key AND :key + :steps AND b.x0 < a.x0 GROUP BY 1": 1,
    "SELECT id, filling FROM t WHERE id = :key": 1,
    "PRAGMA index_list(log)": 0.5,
    "BEGIN": 3,
    "BEGIN IMMEDIATE": 3,
    "COMMIT": 3,
    "ROLLBACK": 0.5,
    "SAVEPOINT s": 2,
    "RELEASE s": 1,
    "ROLLBACK TO s": 1,
    "CREATE INDEX IF NOT EXISTS of_log ON log (n)": 0.3,
    "DROP INDEX IF EXISTS of_log": 0.3,
    "ANALYZE log": 0.2,
    "PRAGMA cache_size = 5": 0.2,
    "PRAGMA cache_size = 500": 0.2,
}


def outcome(connection, sql, values):
    """Returns the sorted rows or the error's code, and whether a transaction is open afterwards."""
    try:
        cursor = connection.execute(sql, values)
        rows = cursor if isinstance(cursor, apsw.Cursor) or cursor.description else []
        return sorted(rows, key=lambda row: row[0]), connection.in_transaction
    except apsw.Error as error:
        return error.extendedresult, connection.in_transaction
    except db.Error as error:
        return error.sqlite_errorcode or error, connection.in_transaction


class Pair:
    """A replicated database and its model."""

    def __init__(self, connect, dice):
        self.connect, self.dice, self.ours = connect, dice, connect()
        self.create()

    def create(self):
        self.plain = apsw.Connection(":memory:")
        self.plain.execute("PRAGMA foreign_keys = ON")
        for sql in SCHEMA:
            self.run(sql)

    def close(self):
        self.ours.close()
        self.plain.close()

    def run(self, sql, **values):
        assert outcome(self.ours, sql, values) == outcome(self.plain, sql, values), (sql, values)

    def step(self, statements=STATEMENTS):
        """Runs a random statement with random values on both sides."""
        pick = self.dice.choice
        (sql,) = self.dice.choices(list(statements), statements.values())
        self.run(
            # An outdated DROP from a cache makes FTS write early, so SQLite's own total_changes() would depend on its cache.
            sql.replace("DROP", f"DROP /* {next(STEPS)} */"),
            key=self.dice.randrange(ROWS),
            steps=pick([1, 1, 2000]),
            size=pick([10, 10, 9000, 70_000]),
            pattern=pick(["%1", "%" * 70]),
        )

    def check(self):
        """Ends any transaction, and compares all tables."""
        self.run("COMMIT")
        self.run("ROLLBACK")
        for table in ("t", "log", "child"):
            self.run(f"SELECT id, n, length(filling) FROM {table}")
        for table in ("doc('all')", "old('all')", "place"):
            self.run(f"SELECT rowid, * FROM {table}")
        self.run("PRAGMA integrity_check")


@pytest.mark.parametrize("seed", [1, *(pytest.param(seed, marks=pytest.mark.long) for seed in range(2, 12))])
@pytest.mark.parametrize("mode", ["memory", "file"])
def test_writes_that_start_again_give_the_results_of_sqlite(tmp_path, address, monkeypatch, mode, seed):
    monkeypatch.setenv("DQLITEPY_STORAGE", mode)
    with db.Node(address, tmp_path) as node:
        pair = Pair(lambda: db.connect(node, "test.db", autocommit=True), random.Random(chosen_seed(seed)))
        with closing(pair):
            for _ in range(4):
                for _ in range(100):
                    pair.step()
                    pair.run("SELECT last_insert_rowid(), changes(), total_changes()")
                pair.check()


@pytest.fixture
def pair(tmp_path, address):
    with db.Node(address, tmp_path) as node:
        # One deadline covers a whole script.
        with closing(Pair(lambda: db.connect(node, "test.db", autocommit=True, timeout=30 * BUSY), None)) as pair:
            yield pair


@pytest.mark.parametrize("before", ["SELECT 1", "BEGIN", "BEGIN; DELETE FROM t WHERE id = 1; SAVEPOINT s"])
def test_a_write_that_is_stopped_after_its_first_row_is_applied_once(pair, before):
    for sql in before.split("; "):
        pair.run(sql)
    pair.run("UPDATE t SET n = n + 1 WHERE id < 50 RETURNING *")
    # Each text differs, because a statement whose attempts fail gets fewer attempts.
    for columns in range(1, 40, 3):
        pair.run(f"INSERT INTO child (n) SELECT -id FROM t WHERE id < 250 RETURNING id{', n' * columns}")
        pair.run("SELECT count(*), last_insert_rowid(), changes(), total_changes() FROM child")
        pair.run("DELETE FROM child")
    pair.check()


@pytest.mark.parametrize(
    "sql",
    [
        "INSERT INTO typed VALUES (2, '2'), ('not a number', '3')",
        """INSERT INTO plain SELECT b.value FROM json_each('[[2], "bad"]') a, json_each(a.value) b""",
        "REPLACE INTO indexed VALUES (1, 'not JSON')",
    ],
    ids=["strict", "json", "replace"],
)
def test_a_failed_write_changes_nothing_wherever_it_runs(pair, sql):
    pair.ours.executescript(
        """CREATE TABLE typed (n INT, doc TEXT) STRICT; CREATE TABLE plain (n); CREATE TABLE indexed (n, doc);
        CREATE INDEX by_a ON indexed (doc ->> 'a'); CREATE UNIQUE INDEX by_key ON indexed (n);
        BEGIN; INSERT INTO indexed VALUES (1, '{}')"""
    )
    # The padded text exceeds 64 KiB, so it gets no attempt and runs on the pool at once.
    for text in (sql, sql.replace(" ", " " * 70_000, 1)):
        with pytest.raises(db.Error, match=r"cannot store TEXT|malformed JSON"):
            pair.ours.execute(text)
        left = "SELECT n FROM typed UNION ALL SELECT n FROM plain UNION ALL SELECT n FROM indexed"
        assert outcome(pair.ours, left, {}) == ([(1,)], True)


@pytest.mark.parametrize("conflict", ["ROLLBACK", "ABORT", "FAIL"])
def test_search_tables_follow_the_fate_of_their_transaction(pair, conflict):
    for _ in range(2):
        pair.run("BEGIN")
        for table in ("doc VALUES ('all new')", "old VALUES ('all new')", "place VALUES (NULL, 1, 2)"):
            pair.run(f"INSERT INTO {table}")
        pair.run(f"UPDATE t SET n = n + {LATE} WHERE {SOME}", key=5, steps=2000)
        pair.run(f"INSERT OR {conflict} INTO t VALUES (1000, 1, 1), (1, 1, 1)")
        pair.run("INSERT INTO doc VALUES ('all later')")
        pair.check()


def test_a_full_database_ends_the_transaction_of_a_statement_without_a_journal(pair):
    pair.run("CREATE TABLE blobs (b)")
    for connection in (pair.ours, pair.plain):
        connection.execute("PRAGMA max_page_count = 1").fetchall()
    pair.run("BEGIN")
    pair.run("INSERT INTO blobs VALUES (1)")
    pair.run("INSERT INTO blobs VALUES (:blob)", blob=bytes(30_000))
    pair.run("SELECT * FROM blobs")


def test_values_that_outgrow_an_attempt_cause_no_error(pair):
    """Each of these functions checks the limit of lengths in its own way."""
    pair.run("BEGIN")
    for kind in ("json", "jsonb"):
        for value in (
            f"{kind}_array(:a, :a)",
            f"{kind}_object('a', :a, 'b', :a)",
            f"{kind}_set('[]', '$[0]', :a, '$[1]', :a)",
            f"{kind}_extract(json_array(:a), '$[0]', '$[0]')",
            f"{kind}_group_array(:a)",
            f"{kind}_group_object(id, :a)",
            f"{kind}_group_array(:a) OVER (ROWS 2 PRECEDING)",
            f"{kind}(json_quote(replace(:a, 'x', char(10))))",
            f"concat_ws('{kind}', :a, :a)",
            f"group_concat(:a, '{kind}')",
            f"printf('{kind}%s%s', :a, :a)",
        ):
            pair.run(f"SELECT length({value}) FROM t WHERE id < 5", a="x" * 9000)
            pair.run(f"INSERT INTO log (filling) SELECT {value} FROM t WHERE id < 5", a="x" * 9000)
    pair.check()


def test_a_write_beside_a_temporary_table_sees_the_previous_changes(pair):
    pair.run("CREATE TEMP TABLE own (a)")
    pair.run("UPDATE t SET n = 0 WHERE id < 4")
    pair.run("INSERT INTO log (n) VALUES (changes())")
    pair.check()


# Weighted statements like STATEMENTS, for temporary objects.
TEMPORARY = {
    "CREATE TEMP TABLE own (id INTEGER PRIMARY KEY, n NOT NULL, filling)": 4,
    "CREATE TEMP TABLE copy AS SELECT id, n FROM t WHERE id < 9": 1,
    "CREATE TEMP TABLE copy AS SELECT a.id, count(*) AS n FROM t a, t b WHERE b.n < a.n + 0 GROUP BY 1": 0.5,
    "CREATE TEMP TRIGGER copies AFTER UPDATE ON own BEGIN INSERT INTO copy VALUES (new.id, 2); END": 0.5,
    "CREATE TEMP TRIGGER fails BEFORE INSERT ON own WHEN new.id % 9 = 0 BEGIN SELECT RAISE(FAIL, 'no'); END": 0.5,
    "CREATE TEMP TRIGGER notes AFTER DELETE ON own BEGIN INSERT INTO log (n) VALUES (old.n); END": 0.5,
    "CREATE INDEX temp.of_own ON own (n)": 1,
    "DROP TABLE own": 1,
    "DROP TABLE copy": 2,
    f"INSERT INTO own (n) SELECT {LATE} FROM t WHERE {SOME}": 5,
    f"INSERT INTO own (n, filling) SELECT n, zeroblob(iif(id = :key + 3, :size, 9)) FROM t WHERE {SOME}": 3,
    f"INSERT INTO own (n) SELECT nullif(id, :key + 3) + {LATE} FROM t WHERE {SOME}": 2,
    f"INSERT OR FAIL INTO own (n) SELECT nullif(id, :key + 3) + {LATE} FROM t WHERE {SOME}": 2,
    f"UPDATE own SET n = n + ({NUMBERS.format('iif(id = 3, :steps, 1)')} SELECT count(*) FROM s)": 3,
    "UPDATE own SET n = n + 1 RETURNING id, filling": 1,
    "UPDATE t SET n = n + 1 WHERE id IN (SELECT id FROM own)": 1,
    "DELETE FROM own": 1,
    f"SELECT id, own.n, {LATE} FROM own JOIN t USING (id) WHERE id < 9": 2,
    "BEGIN": 0.5,
    "COMMIT": 2,
    "ROLLBACK": 1,
}


@pytest.mark.parametrize("seed", [1, *(pytest.param(seed, marks=pytest.mark.long) for seed in range(2, 12))])
def test_temporary_objects_give_the_results_of_sqlite(pair, seed):
    pair.dice = random.Random(chosen_seed(seed))
    # Statements get no attempt once the temporary database has a file, so each round has a new connection.
    for _ in range(4):
        for _ in range(60):
            pair.step(TEMPORARY)
            for sql in ("name FROM temp.sqlite_schema", "id, n, length(filling) FROM own", "id, n FROM copy"):
                pair.run(f"SELECT {sql}")
        pair.check()
        pair.plain.execute("DROP TABLE IF EXISTS own; DROP TABLE IF EXISTS copy")
        pair.ours.close()
        pair.ours = pair.connect()


def test_a_small_temporary_table_needs_no_pool(pair):
    def report():
        pair.run("CREATE TEMP TABLE chosen (id)")
        pair.run("INSERT INTO chosen SELECT id FROM t WHERE id < 20")
        pair.run("SELECT id, n FROM chosen JOIN t USING (id)")
        pair.run("DROP TABLE chosen")

    wait_until(lambda: by_pool(report) == 0, 20, "a run without the pool")


def test_a_stopped_write_that_outgrows_the_temporary_cache_is_applied_once(pair):
    pair.run("CREATE TEMP TABLE own (n, filling)")
    pair.run("INSERT INTO own VALUES (0, 0)")
    pair.run("PRAGMA temp.cache_size = 1")
    pair.run(f"INSERT INTO own SELECT {LATE} + id, zeroblob(9000) FROM t WHERE {SOME}", key=1, steps=2000)
    for sql in ("SELECT n FROM own", "SELECT changes(), total_changes()", "PRAGMA temp.integrity_check"):
        pair.run(sql)


@pytest.mark.long
def test_definitions_that_are_stopped_in_a_long_temporary_schema_run_again(pair):
    """CREATE and DROP scan the schema after their first change, which here exceeds the budget."""
    views = "".join(f"CREATE TEMP VIEW v{number} AS SELECT 1;" for number in range(5600))
    pair.ours.executescript(f"BEGIN; {views} COMMIT")
    pair.plain.execute(views)
    for name in "abc":
        for sql in (f"CREATE TEMP TABLE {name} (n UNIQUE)", f"INSERT INTO {name} VALUES (1)", f"DROP TABLE {name}"):
            pair.run(sql)
            pair.run(f"SELECT n FROM {name}")
    pair.run("SELECT count(*) FROM temp.sqlite_schema")
    pair.check()


def test_a_temporary_table_with_a_file_is_left_to_the_pool(pair):
    pair.run("PRAGMA temp.cache_size = 1")
    for sql in ("BEGIN", "CREATE TEMP TABLE own AS SELECT * FROM t", "COMMIT"):
        pair.run(sql)
    assert all(by_pool(lambda: pair.run("SELECT n FROM own WHERE rowid = 1")) for _ in range(10))


def test_transaction_statements_are_compiled_once(pair):
    texts = ["BEGIN IMMEDIATE", "SAVEPOINT s", "RELEASE s", "COMMIT"]
    for sql in texts * 10:
        pair.run(sql)
    runs = dict(pair.ours.execute("SELECT sql, run FROM sqlite_stmt"))
    assert all(runs.get(sql, 0) >= 9 for sql in texts), runs


def add(pair, keys):
    """Increments the rows with these keys on a connection of its own."""
    with closing(pair.connect()) as connection:
        for key in keys:
            connection.execute("UPDATE t SET n = n + 1 WHERE id = ?", (key,))


def interrupt(pair, threads):
    """A fault: interrupts an endless write inside a transaction, and reconnects."""
    pair.ours.execute("BEGIN IMMEDIATE")
    pair.ours.execute("UPDATE t SET n = 0 WHERE id < 9")
    endless = threads.submit(pair.ours.execute, f"{NUMBERS.format(10**15)} INSERT INTO log (n) SELECT i FROM s WHERE i < 3")
    for _ in range(3000):
        if wait([endless], 0.01).done:
            break
        pair.ours.interrupt()
    assert "interrupt" in str(endless.exception(0))
    pair.ours.close()
    pair.ours = pair.connect()


def delete(pair, threads):
    """A fault: deletes the database under running writers, and creates it anew."""
    writers = [threads.submit(add, pair, range(first, ROWS, 40)) for first in (1, 20)]
    pair.ours.executescript("BEGIN IMMEDIATE; PRAGMA delete_database; COMMIT")
    assert all(writer.exception() is None or "no such table" in str(writer.exception()) for writer in writers)
    pair.close()
    pair.ours = pair.connect()
    pair.create()


@pytest.mark.long
@pytest.mark.parametrize("seed", range(3))
@pytest.mark.parametrize("mode", ["memory", "file"])
def test_with_faults_cold_pages_and_concurrent_writers(tmp_path, mode, seed):
    """The concurrent writes commute, so their order does not matter to the model."""
    dice = random.Random(chosen_seed(seed))
    with ExitStack() as stack:
        cluster = stack.enter_context(stored(tmp_path / "three", [mode] * 3, faulty_disk(tmp_path), snapshot_params=[8, 8, 0]))
        threads = stack.enter_context(ThreadPoolExecutor(10))
        # `interrupt` continues a transaction in another thread.
        options = {"timeout": 60, "check_same_thread": False}
        pairs = [stack.enter_context(closing(Pair(lambda it=it: cluster.connect(it, **options), dice))) for it in "ab"]
        for node in cluster.nodes:
            node.fault("is-cold").touch()
        faults = [
            lambda: cluster.make_leader(cluster.followers()[0]),
            lambda: (leader.stop(), leader.restart()),
            lambda: leader.restart(),
            lambda: checkpoint(leader),
            lambda: interrupt(pairs[0], threads),
            lambda: delete(pairs[1], threads),
        ]
        for fault in dice.sample(faults, len(faults)):
            cluster.settle()
            forget_pages(leader := cluster.followers()[0])
            # After a lost connection, changes() is refused until the next write.
            for pair in pairs:
                pair.run("INSERT INTO log (n) VALUES (0)")
            for _ in range(150):
                dice.choice(pairs).step()
            for pair in pairs:
                pair.check()
            cluster.settle()
            forget_pages(leader := cluster.followers()[0])
            keys = [dice.randrange(ROWS) for _ in range(300)]
            writers = [threads.submit(add, pairs[0], keys[first::6]) for first in range(6)]
            wait(writers, dice.uniform(0, 0.05))
            fault()
            for writer in writers:
                writer.result()
            pairs[0].plain.executemany("UPDATE t SET n = n + 1 WHERE id = ?", zip(keys))
            for pair in pairs:
                pair.check()
            dice.shuffle(pairs)


@pytest.mark.long
@needs_earlier
@pytest.mark.parametrize("mode", ["memory", "file"])
def test_under_changing_leaders_of_two_releases(tmp_path, monkeypatch, mode):
    monkeypatch.setenv("DQLITEPY_STORAGE", mode)
    dice = random.Random(chosen_seed(1))
    with Cluster(tmp_path) as cluster, ThreadPoolExecutor(4) as threads:
        cluster[1].library = cluster[3].library = EARLIER
        cluster.start().settle()
        with closing(Pair(lambda: cluster.connect(timeout=60), dice)) as pair:
            for leader in (1, 2, 3, 2, 1, 2):
                keys = [dice.randrange(ROWS) for _ in range(120)]
                writers = [threads.submit(add, pair, keys[first::4]) for first in range(4)]
                cluster.make_leader(cluster[leader])
                for writer in writers:
                    writer.result()
                pair.plain.executemany("UPDATE t SET n = n + 1 WHERE id = ?", zip(keys))
                pair.run("INSERT INTO log (n) VALUES (0)")
                for _ in range(150):
                    pair.step()
                pair.check()
