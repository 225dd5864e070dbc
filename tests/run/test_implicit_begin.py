"""BEGIN and the library's own requests travel with the caller's statements to a leader on another host."""

from contextlib import closing

import pytest
from support import wait_until
from support.seeds import chosen_seed
from support.slow_links import SlowLinks, why_no_slow_links

from .distant import Program, ProgramError

INSERT = "db.execute('INSERT INTO t VALUES (?)', [next(numbers)])"
# The code, the rows that it adds, and its round trips to the leader with COMMIT.
FIRST_STATEMENTS = [
    (INSERT, 1, 2),
    ("assert db.execute('INSERT INTO t VALUES (?) RETURNING 7', [next(numbers)]).fetchall() == [(7,)]", 1, 2),
    ("db.executemany('INSERT INTO t VALUES (?)', [[next(numbers)], [next(numbers)]])", 2, 2),
    ("db.executemany('INSERT INTO t VALUES (?)', [[next(numbers)]])", 1, 2),
]
BATCH = FIRST_STATEMENTS[2][0]
EXEC, QUERY_SQL = "request 5", "request 9"


class Host:
    """Has as much of hosts.Host as a Program needs."""

    def __init__(self, net, number, folder):
        self.folder, self.command = folder, lambda *words: [*net.enter(number), *words]


class Scene:
    def __init__(self, net, near, far):
        self.net, self.near, self.far = net, near, far

    def connect(self, database, **options):
        self.near(f"db = libdqlitepy.connect(node, {database!r}, autocommit=True); db.execute('CREATE TABLE t (a UNIQUE)')")
        options |= {"addresses": f"{self.net.host(1)}:9001", "database": database}
        self.far(f"options = {options!r}; db = libdqlitepy.connect(**options); numbers = itertools.count()")

    def round_trips(self, code, writes=1):
        """Leaves out a bulk request that continues the previous one, because a busy leader may stop early."""
        with self.net.counting(2) as counts:
            self.far(code)
        return counts["exchanges"] - max(counts[EXEC] - writes, 0)

    def committed(self):
        return self.near.sql("SELECT count(*) FROM t")[0][0]

    def start_waiting_insert(self, code=INSERT):
        self.far(f"{INSERT}; db.commit()")
        self.near("db.execute('BEGIN IMMEDIATE')")
        before = self.net.ask(2, {})["request 5"]
        self.far.send(code)
        wait_until(lambda: self.net.ask(2, {})["request 5"] > before)


@pytest.fixture(scope="module")
def scene(tmp_path_factory):
    if reason := why_no_slow_links():
        pytest.skip(reason)
    folder = tmp_path_factory.mktemp("begin")
    with (
        closing(SlowLinks(2)) as net,
        Program(Host(net, 1, folder), attached=False) as near,
        Program(Host(net, 2, folder), attached=False) as far,
    ):
        near(f"import libdqlitepy; node = libdqlitepy.Node('{net.host(1)}:9001', 'node'); node.start()")
        far("import asyncio, itertools, libdqlitepy.aio")
        yield Scene(net, near, far)


@pytest.mark.parametrize("options", [{}, {"replay": True}], ids=["plain", "replay"])
def test_begin_takes_no_round_trip(scene, tmp_path, options):
    scene.connect(tmp_path.name, **options)
    for code, rows, round_trips in FIRST_STATEMENTS:
        before = scene.committed()
        scene.far(f"{code}; db.rollback()")
        assert scene.round_trips(f"{code}; db.commit()") == round_trips, code
        assert scene.committed() == before + rows


def test_a_batch_takes_one_round_trip(scene):
    scene.connect("batches", replay=True)
    scene.far(f"{BATCH}; db.rollback()")
    assert scene.round_trips(f"{INSERT}; {BATCH}; {BATCH}; {INSERT}; db.commit()", writes=4) == 5
    assert scene.round_trips(f"db.isolation_level = None; {BATCH}") == 2
    assert scene.committed() == 8


def test_renewals_take_no_round_trip(scene):
    """The token and the survey last five seconds. One connection spends them idle, and the other waiting for the lock."""
    scene.connect("renewed", replay=True, timeout=600, busy_timeout=600)
    scene.far(f"{INSERT}; db.commit(); idle, db = db, libdqlitepy.connect(**options)")
    scene.far("db.execute('PRAGMA busy_timeout = 600000')")
    scene.start_waiting_insert()
    scene.near("time.sleep(5.2); db.execute('ROLLBACK')")
    scene.far.receive()
    assert scene.round_trips("db.commit()") == 1
    with scene.net.counting(2) as counts:
        scene.far(f"db = idle; {INSERT}; db.commit()")
    assert (counts["exchanges"], counts[QUERY_SQL], scene.committed()) == (2, 1, 4)


def test_the_round_trips_of_a_resolved_conflict(scene):
    scene.connect("conflict", replay=True)
    scene.far(f"{INSERT}; db.commit(); db.execute('BEGIN DEFERRED'); db.execute('SELECT a FROM t WHERE a = 0').fetchall()")
    scene.near("db.execute('INSERT INTO t VALUES (-1)')")
    # The write and the probe after its error; on the new connection OPEN, BEGIN, the read, the write and COMMIT.
    assert (scene.round_trips(f"{INSERT}; db.commit()", writes=2), scene.committed()) == (7, 3)


def test_begin_takes_no_round_trip_in_a_task(scene):
    scene.connect("task")
    scene.far("run = asyncio.new_event_loop().run_until_complete; db = run(libdqlitepy.aio.connect(**options))")
    scene.far(f"run({INSERT}); run(db.rollback())")
    assert (scene.round_trips(f"run({INSERT}); run(db.commit())"), scene.committed()) == (2, 1)


def test_a_statement_does_not_run_without_its_transaction(scene):
    scene.connect("locked", busy_timeout=0)
    for code, _, _ in FIRST_STATEMENTS:
        scene.far(f"{code}; db.rollback()")
        scene.near("db.execute('BEGIN IMMEDIATE')")
        with pytest.raises(ProgramError, match="locked"):
            scene.far(code)
        scene.near("db.execute('ROLLBACK')")
        assert scene.far("result = db.in_transaction, db.execute('SELECT * FROM t').fetchall()") == [False, []]
    # This statement needs no lock, so only its condition keeps it from running.
    temporary = "db.execute('INSERT INTO own VALUES (1)')"
    scene.far(f"db.executescript('CREATE TEMP TABLE own (a)'); db.isolation_level = 'IMMEDIATE'; {temporary}; db.rollback()")
    scene.near("db.execute('BEGIN IMMEDIATE')")
    with pytest.raises(ProgramError, match="locked"):
        scene.far(temporary)
    assert scene.far.sql("SELECT * FROM own") == []


def test_random_transactions_are_those_of_sqlite3(scene):
    scene.connect("random")
    scene.far(f"seed = {chosen_seed(1)}")
    scene.far("""
import random
choose, theirs = random.Random(seed), sqlite3.connect(":memory:")
theirs.execute("CREATE TABLE t (a UNIQUE)")
changes = [f"INSERT OR {it} INTO t VALUES (?)" for it in ("ABORT", "ROLLBACK", "REPLACE")] + ["DELETE FROM t WHERE a = ?"]

def outcome(side):
    try:
        cursor = side.executemany(sql, [[value]]) if way == "many" else side.execute(f"{sql} {way}", [value])
        result = cursor.fetchall() if way == "RETURNING a" else cursor.rowcount
    except side.IntegrityError:
        result = "refused"
    was_inside = side.in_transaction
    getattr(side, end)()
    return result, was_inside, side.execute("SELECT rowid, a FROM t ORDER BY 1").fetchall()

for step in range(150):
    sql, value, way = choose.choice(changes), choose.randrange(4), choose.choice(["", "RETURNING a", "many"])
    end = choose.choice(["commit", "commit", "rollback", "cursor"])
    db.isolation_level = theirs.isolation_level = choose.choice(["", "", "DEFERRED", None])
    assert outcome(db) == outcome(theirs), (step, sql, way)
""")


def test_replay_repeats_both_statements(scene):
    scene.connect("replayed", replay=True)
    scene.far(f"{INSERT}; db.commit()")
    assert scene.round_trips(INSERT) == 1
    scene.near("node.stop(); node.start(); db = libdqlitepy.connect(node, 'replayed')")
    scene.far(INSERT)
    assert scene.committed() == 1
    scene.far("db.commit()")
    assert scene.committed() == 3


def test_an_interrupt_during_the_wait_leaves_nothing(scene):
    scene.connect("interrupted", timeout=600, busy_timeout=600)
    scene.far("from concurrent.futures import ThreadPoolExecutor")
    scene.start_waiting_insert(f"call = ThreadPoolExecutor().submit(lambda: {INSERT})")
    scene.far.receive()
    assert scene.far("db.interrupt(); result = call.exception().code, db.in_transaction") == [104, False]
    scene.near("db.execute('ROLLBACK')")
    scene.far(f"{INSERT}; db.commit()")
    assert scene.near.sql("SELECT a FROM t") == [[0], [2]]


@pytest.mark.long
def test_the_token_grows_old_during_the_wait(scene):
    scene.connect("patient", timeout=600, busy_timeout=600)
    scene.start_waiting_insert()
    scene.near("time.sleep(5.5); db.execute('ROLLBACK')")
    scene.far.receive()
    scene.far("db.commit()")
    assert scene.committed() == 2
