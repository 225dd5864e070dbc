"""The patches of vendor/sqlite-patches cure SQLite's faults wherever the library runs SQL.

`scripts/check-sqlite needed` shows that these tests fail without them. For a longer run of the variants, set
DQLITEPY_TEST_SQLITE_VARIANTS="7 500" (seed, variants of each fault).
"""

import os
import random
import re
import sqlite3
from contextlib import closing

import libdqlitepy
import pytest
from support import ROOT, free_address, wait_until
from support.harness import SLOW_TIMERS
from support.seeds import chosen_seed
from support.sharing import Interpreter

from . import sqlite_variants
from .sqlite_faults import CURED, LAP, REFUSED, REMAINING

SEED, VARIANTS = map(int, os.environ.get("DQLITEPY_TEST_SQLITE_VARIANTS", f"{chosen_seed(1)} 8").split())
OPTIONS = {"autocommit": True, "timeout": 30}
READER = f"""
import sys
sys.path.append({str(ROOT / "tests")!r})
from support.metrics import metric_values

def counted(name, sql, metric, **labels):
    '''Returns the rows, and whether this process has counted the read.'''
    before = sum(metric_values(db.metrics(), metric, **labels))
    with closing(db.open(name, **keys)) as connection:
        rows = connection.execute(sql).fetchall()
    return repr(rows), sum(metric_values(db.metrics(), metric, **labels)) > before
"""


class Cluster:
    """Three members, each in its own process, so that a crash fails only a test."""

    def __init__(self, origin, folder):
        self.addresses = [free_address() for _ in range(3)]
        origin("from contextlib import closing; db.log_to(None)")
        origin(READER)
        self.origin, self.folder = origin, folder
        self.leader, _, self.follower = map(self.process_of, range(3))
        with libdqlitepy.Client(self.addresses, timeout_ms=120_000) as client:
            wait_until(lambda: [it.role for it in client.cluster()] == [libdqlitepy.VOTER] * 3, 60)
            assert client.leader() == self.addresses[0]

    def process_of(self, member):
        """The first process of a member runs its node, and later ones are workers."""
        place = {"dir": str(self.folder / str(member)), "address": self.addresses[member], "cluster": self.addresses}
        process = self.origin.fork()
        process(f"keys = {place | SLOW_TIMERS | OPTIONS}; kept = db.open('kept', **keys)")
        return process

    def session(self, name):
        # A replay on the next leader could hide a crash.
        return closing(libdqlitepy.open(name, cluster=self.addresses, read_mode="leader", replay=False, **OPTIONS))


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with closing(Interpreter()) as origin:
        yield Cluster(origin, tmp_path_factory.mktemp("cluster"))


def outcome(connection, sql):
    try:
        cursor = connection.execute(sql)
        return cursor.fetchall() if cursor.description else []
    except (libdqlitepy.IntegrityError, sqlite3.IntegrityError):
        return REFUSED


def check_in_a_session(session, case):
    session.executescript(LAP + case.script)
    if case.write:
        assert outcome(session, case.write) == case.returned
    # Unlike ==, repr tells 1 from 1.0.
    assert repr(outcome(session, case.query)) == repr(case.rows)
    assert outcome(session, "PRAGMA integrity_check") == [("ok",)]


@pytest.mark.every_case
@pytest.mark.parametrize("name", CURED)
def test_cured_fault(cluster, name):
    case = CURED[name]
    with cluster.session(name) as session:
        check_in_a_session(session, case)
    assert not cluster.leader.has_ended()
    read = f"counted({name!r}, {case.query!r}, "
    assert cluster.follower(read + "'node_statement_duration_seconds_count', kind='read')") == [repr(case.rows), True]

    # A worker that has met many databases leaves most reads to the node, so each case gets a new one.
    worker = cluster.process_of(2)

    def worker_has_answered():
        rows, is_own = worker(read + "'worker_reads_total')")
        assert rows == repr(case.rows)
        # A worker leaves full-text search to the node, and any other read while its cache is cold or the machine is busy.
        return is_own or "USING fts" in case.script

    wait_until(worker_has_answered, 30)
    worker.kill()


@pytest.mark.xfail(strict=True, raises=(AssertionError, libdqlitepy.OperationalError), reason="waits for SQLite's next release")
@pytest.mark.parametrize("name", REMAINING)
def test_remaining_fault(cluster, name):
    with cluster.session(name) as session:
        check_in_a_session(session, REMAINING[name])


def drop_everything(session):
    # A virtual table comes before its own tables, and takes them along.
    for (table,) in outcome(session, "SELECT name FROM sqlite_schema WHERE type = 'table' AND name NOT LIKE 'sqlite%'"):
        session.execute(f"DROP TABLE IF EXISTS {table}")


@pytest.mark.needs("Python with SQLite 3.40")
@pytest.mark.parametrize("name", [name for name in CURED if hasattr(sqlite_variants, name)])
def test_variants_agree_with_an_older_sqlite(cluster, name):
    with cluster.session(f"variants of {name}") as session:
        for seed in range(SEED * VARIANTS, (SEED + 1) * VARIANTS):
            with closing(sqlite3.connect(":memory:", isolation_level=None)) as older:
                older.execute("PRAGMA foreign_keys = ON")
                steps = list(getattr(sqlite_variants, name)(random.Random(seed)))
                for at, step in enumerate(steps):
                    ours, theirs = (step, step) if isinstance(step, str) else step
                    expected = outcome(older, theirs) if theirs else []
                    assert repr(outcome(session, ours)) == repr(expected), f"variant {seed}: {steps[: at + 1]}"
            assert outcome(session, "PRAGMA integrity_check") == [("ok",)], f"variant {seed}: {steps}"
            drop_everything(session)


def test_the_patches_leave_other_plans_their_index(cluster):
    with cluster.session("plans") as session:
        session.executescript(f"{LAP} CREATE INDEX i ON lap(ms); CREATE INDEX j ON lap(car, CAST(ms AS INT))")
        for query in (
            "SELECT * FROM (SELECT ms, car FROM lap UNION SELECT ms, 'other' FROM lap) WHERE ms = 60",
            "SELECT * FROM lap WHERE (ms, car) IN (VALUES (60, 'z'), (64, 'y'), (CAST(66 AS INT), 'w'))",
        ):
            assert not [step for *_, step in outcome(session, f"EXPLAIN QUERY PLAN {query}") if step.startswith("SCAN lap")]
        program = outcome(session, "EXPLAIN SELECT sum(CAST(ms AS INT)) FROM lap GROUP BY car")
        assert "Cast" not in [instruction for _, instruction, *_ in program]
        for source in ("lap a FULL JOIN lap b USING (car)", "(SELECT car FROM lap a FULL JOIN lap b USING (car) LIMIT 9)"):
            program = outcome(session, f"EXPLAIN SELECT 1 FROM {source} WHERE car IN {tuple(range(50))}")
            assert [instruction for _, instruction, *_ in program].count("Eq") < 10, "each item is compared by itself"


def test_a_write_that_scans_a_vocabulary_twice_fails_whole(cluster):
    with cluster.session("two scans") as session:
        session.executescript("""
            CREATE VIRTUAL TABLE n USING fts5(t); CREATE VIRTUAL TABLE w USING fts5vocab(n, row); INSERT INTO n VALUES ('red fox')
        """)
        pairs = "SELECT a.term || b.term FROM w a CROSS JOIN w b"
        with pytest.raises(libdqlitepy.DatabaseError, match="abort"):
            session.execute(f"INSERT INTO n {pairs}")
        session.execute(f"WITH pairs AS MATERIALIZED ({pairs}) INSERT INTO n SELECT * FROM pairs")
        assert outcome(session, "SELECT count(*) FROM n") == [(5,)]


def test_stored_values_are_those_of_the_unpatched_sqlite(cluster):
    """Members with and without the patches write the same indexes. SQLite's later corrections change each of these values."""
    with cluster.session("stored") as session:
        session.executescript("""
            CREATE TABLE t(n INT, j, kind AS (typeof(n)) STORED, digits AS (CAST(n + 0.1 + 0.2 AS TEXT)) STORED,
                listed AS (CAST(n AS TEXT) IN (1, 2, 0.0)) STORED);
            INSERT INTO t(n) VALUES (-5 * 0.0)
        """)
        assert outcome(session, "SELECT kind, digits, listed FROM t") == [("real", "0.30000000000000004", 1)]


def test_each_patch_has_its_header_and_its_case():
    folder = ROOT / "vendor/sqlite-patches"
    series = re.findall(r"^[^#\n].*", (folder / "series").read_text(), re.MULTILINE)
    assert sorted(series) == sorted(path.name for path in folder.glob("*.patch"))
    for file in series:
        name = file.removesuffix(".patch").replace("-", "_")
        assert name in CURED and hasattr(sqlite_variants, name), file
        fields = rf"Needed-by: .+\nForwarded: .+\nCured-upstream: .+\nSwitch: {name}"
        test = rf"Test: sqlite_faults.py test_cured_fault\[{name}\]"
        assert re.match(rf"Description: .+\n( .+\n)+{fields}\n{test}.*\n---\n", (folder / file).read_text()), file
