"""Statements in autocommit mode that run behind commits which are not durable yet.

For another run, set DIFFERENTIAL_SEED=7.
"""

import os
import random
import sqlite3
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress

import libdqlitepy
import pytest
from support import wait_until
from support.program import servers
from support.seeds import chosen_seed

from .hosts import connect, marker, one

pytestmark = pytest.mark.needs("sqlite_3.39")
SEED = int(os.environ.get("DIFFERENTIAL_SEED", chosen_seed(1)))
SCHEMA = "CREATE TABLE t(name UNIQUE, tag, seen, filler); CREATE TABLE counter(n); INSERT INTO counter VALUES (0)"
# Each row depends on the one before it, so the rowids give the order in which a file must get the same rows.
INSERT = (
    "INSERT {} INTO t VALUES (?, ?, (SELECT (ifnull(seen, 0) * 31 + name) % 1000003 FROM t ORDER BY rowid DESC), zeroblob(?))"
)
# A table as an ORM creates it.
KEYED = "CREATE TABLE keyed(id INTEGER PRIMARY KEY AUTOINCREMENT, tag NOT NULL); CREATE INDEX by_tag ON keyed(tag)"


def write(db, seed, goes_on, outcomes):
    """Appends each statement to `outcomes`, with its values and its result."""
    chance = random.Random(seed)
    while goes_on():
        is_duplicate = chance.random() < 0.02
        name = len(outcomes) // 16 if is_duplicate else chance.getrandbits(40)
        sql = INSERT.format(chance.choice(["", "OR FAIL", *4 * ["OR IGNORE"]]))
        values = (name, chance.getrandbits(60), chance.choices([10, 5000, 300_000], [200, 20, 1])[0])
        if not isinstance(db, sqlite3.Connection):
            sql += " RETURNING rowid"
        elif chance.random() < 0.2:
            sql, values = "UPDATE counter SET n = n + 1", ()
        elif chance.random() < 0.3:
            sql, values = f"INSERT INTO keyed VALUES ({1 if is_duplicate else 'NULL'}, ?)", values[1:2]
        # These errors say that nothing was changed, which the comparison checks.
        with suppress(sqlite3.OperationalError):
            outcomes.append((sql, values, result_of(db, sql, values)))


def result_of(db, sql, values):
    """Returns the rowid of an insert, or why there is none."""
    try:
        cursor = db.execute(sql, values)
        if "RETURNING" in sql:
            return (cursor.fetchall() or [["ignored"]])[0][0]
    except (sqlite3.IntegrityError, libdqlitepy.IntegrityError):
        return "refused"
    return "ignored" if not cursor.rowcount else cursor.lastrowid if values else "counted"


@pytest.mark.parametrize("faults", [0, pytest.param(8, marks=pytest.mark.long)])
def test_concurrent_writers_get_the_results_of_a_file(tmp_path, faults):
    with servers(tmp_path, 3) as cluster, ThreadPoolExecutor(12) as pool, closing(connect(tmp_path / "plain.db")) as plain:
        paths = [marker(tmp_path / it.label, database="db", cluster=cluster.list, local_node=it.address) for it in cluster.nodes]
        writers = [connect(path, timeout=600) for path in paths * 3] + [cluster.connect("db") for _ in range(3)]
        for db in (writers[0], plain):
            db.executescript(f"PRAGMA synchronous = OFF; {SCHEMA}; {KEYED}")
        outcomes, ends = [], threading.Event()
        jobs = [pool.submit(write, db, f"{SEED} {at}", lambda: not ends.is_set(), outcomes) for at, db in enumerate(writers)]
        try:
            for _ in range(faults):
                enough = len(outcomes) + 100
                wait_until(lambda enough=enough: len(outcomes) > enough, 30)
                leader = cluster.leader()
                leader.kill()
                leader.serve()
                leader.wait_for_log(" serves ")
            wait_until(lambda: len(outcomes) > 500, 30)
        finally:
            ends.set()
        for job in jobs:
            job.result()
        for sql, values, result in sorted(outcomes, key=lambda it: it[2] if isinstance(it[2], int) else float("inf")):
            assert result_of(plain, sql, values) == result, (sql, values)
        for db in writers[:3]:
            for query in ("SELECT rowid, * FROM t", "SELECT * FROM keyed", "SELECT * FROM counter", "PRAGMA integrity_check"):
                assert db.execute(query).fetchall() == plain.execute(query).fetchall()
        for db in writers:
            db.close()


@pytest.fixture(scope="module")
def alone(tmp_path_factory):
    with servers(tmp_path_factory.mktemp("alone"), 1) as cluster:
        yield cluster


def await_waiters(cluster, count):
    with libdqlitepy.Client(cluster.addresses) as client:
        wait_until(lambda: sum(it.state == "waiting" for it in client.sessions().sessions) >= count)


@pytest.mark.parametrize(
    ("sql", "expected", "rows"),
    [
        ("INSERT OR IGNORE INTO t VALUES (2)", 1, 2),
        ("INSERT OR IGNORE INTO t VALUES (1)", 0, 1),
    ],
    ids=["write", "no change"],
)
def test_a_statement_that_loses_the_commits_before_it_reports_nothing_of_them(alone, tmp_path, sql, expected, rows):
    path = marker(tmp_path / "app.db", database=tmp_path.name, cluster=alone.list)

    def restart_node():
        # Compiling makes progress too, but that is before the other commit begins.
        if commits.is_set():
            commits.clear()
            committed.wait(60)
            alone[1].kill()
            alone[1].serve()

    def has_run_behind():
        """The commit can fall between two steps of the other's wait. That one then runs in the usual way."""
        first.executescript("DELETE FROM t; BEGIN IMMEDIATE; INSERT INTO t VALUES (1)")
        committed.clear()
        one(second, "SELECT count(*) FROM t")
        job = pool.submit(lambda: (await_waiters(alone, 1), commits.set(), first.execute("COMMIT"), committed.set()))
        try:
            results.append(second.execute(sql).rowcount)
        except sqlite3.Error as error:
            results.append(type(error))
        job.result()
        return "behind other commits" in one(second, "PRAGMA dqlitepy_error")

    commits, committed, results = threading.Event(), threading.Event(), []
    with closing(connect(path)) as first, closing(connect(path, timeout=60)) as second, ThreadPoolExecutor(1) as pool:
        first.execute("CREATE TABLE t(a UNIQUE)")
        second.set_progress_handler(restart_node, 1)
        wait_until(has_run_behind, 3, results)
        assert (results[-1], one(second, "SELECT count(*) FROM t")) == (expected, rows)


def test_a_statement_that_is_overtaken_after_a_lost_leader_runs_again(alone, tmp_path):
    path = marker(tmp_path / "app.db", database=tmp_path.name, cluster=alone.list)

    def overtake():
        """The statement is compiled already, so it makes its first progress with the lock."""
        if not overtaken:
            alone[1].kill()
            alone[1].serve()
            overtaken.append(first.execute("INSERT INTO t VALUES ('first')"))

    overtaken, sql = [], "INSERT INTO t SELECT count(*) FROM t"
    with closing(connect(path)) as first, closing(connect(path, timeout=0.9)) as second:
        first.executescript("CREATE TABLE t(a); BEGIN IMMEDIATE")
        with pytest.raises(sqlite3.OperationalError, match="locked"):
            second.execute(sql)
        first.execute("ROLLBACK")
        second.set_progress_handler(overtake, 1)
        second.execute(sql)
        assert first.execute("SELECT a FROM t").fetchall() == [("first",), (1,)]


def test_writes_with_returning_share_entries(alone):
    first, *others = sessions = [alone.connect("returning") for _ in range(7)]
    first.execute("CREATE TABLE t(a)")
    rowids = []

    def share_an_entry():
        """The node has to find the statement quick first."""
        before = alone.status(alone[1])["last_index"]
        first.executescript("BEGIN IMMEDIATE; INSERT INTO t VALUES (0)")
        jobs = [pool.submit(one, db, "INSERT INTO t VALUES (1) RETURNING rowid") for db in others]
        await_waiters(alone, len(others))
        first.execute("COMMIT")
        rowids.extend(job.result() for job in jobs)
        return alone.status(alone[1])["last_index"] - before < len(sessions)

    with ThreadPoolExecutor(len(others)) as pool:
        wait_until(share_an_entry, 3)
    assert sorted(rowids) == [rowid for (rowid,) in first.execute("SELECT rowid FROM t WHERE a")]
    for db in sessions:
        db.close()
