"""The leadership follows the only host whose sessions write, and no session notices that."""

import random
import sqlite3
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager

import libdqlitepy
import pytest
from support import free_address, wait_until, wire
from support.harness import SLOW_TIMERS, Cluster
from support.releases import EARLIER, needs_earlier

pytestmark = pytest.mark.alone

# The leader's 30 s last 4.5 s.
QUICK, WAIT = {"network_latency_ms": 30}, 4.5
ROWS = 3000
LARGE_READ = "SELECT a, random() FROM large"


class Hosts:
    """The first node leads. The others have slow timers unless told otherwise, so a busy machine causes no election."""

    def __init__(self, stack, folder, timers=SLOW_TIMERS):
        self.stack, self.addresses = stack, [free_address() for _ in range(3)]
        self.nodes = [
            libdqlitepy.Node(it, folder / str(at), cluster=self.addresses, **(timers if at else QUICK))
            for at, it in enumerate(self.addresses)
        ]
        with ThreadPoolExecutor(3) as pool:
            list(pool.map(stack.enter_context, self.nodes))
        self.client = stack.enter_context(libdqlitepy.Client(self.addresses))
        wait_until(lambda: [member.role for member in self.client.cluster()] == [0] * 3, 30)
        assert self.leader() == 0
        with closing(self.connect(0)) as db:
            db.execute("CREATE TABLE t(a)")
            numbers = f"WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < {ROWS})"
            db.execute(f"CREATE TABLE large AS {numbers} SELECT zeroblob(1000) a FROM n")

    def connect(self, host, database="app", autocommit=True, **options):
        return libdqlitepy.connect(self.nodes[host], database, autocommit=autocommit, **options)

    def session(self, host, **options):
        return self.stack.enter_context(closing(self.connect(host, **options)))

    def leader(self):
        return self.addresses.index(self.client.leader())

    def await_leader(self, host):
        wait_until(lambda: time.sleep(0.2) or self.leader() == host, 90, f"host {host} leads")

    @contextmanager
    def repeating(self, host, work, pause=0.02):
        """No call may fail. Yields the list of the results."""
        is_done, results = threading.Event(), []

        def repeat():
            with closing(self.connect(host)) as db:
                db.execute("PRAGMA foreign_keys = ON")
                while not is_done.wait(pause):
                    results.append(work(db))
                results.append(work(db))

        with ThreadPoolExecutor(1) as pool:
            thread = pool.submit(repeat)
            try:
                yield results
            finally:
                is_done.set()
            thread.result()


@pytest.fixture
def hosts(tmp_path):
    with ExitStack() as stack:
        yield Hosts(stack, tmp_path)


def insert(db):
    return db.execute("INSERT INTO t VALUES (1) RETURNING rowid").fetchall()


def transaction(db):
    """Replay could not repeat it."""
    db.execute("BEGIN IMMEDIATE")
    db.execute("SELECT random()").fetchall()
    time.sleep(0.02)
    db.executescript("INSERT INTO t VALUES (1) RETURNING rowid; COMMIT")


def test_it_follows_a_followers_sessions_without_an_error(hosts):
    idle = hosts.session(2)
    rowid = idle.execute("INSERT INTO t VALUES (0)").lastrowid
    with hosts.repeating(1, insert) as single, hosts.repeating(1, transaction) as explicit:
        hosts.await_leader(1)
    assert idle.execute("SELECT last_insert_rowid(), count(*) FROM t").fetchone() == (rowid, 1 + len(single) + len(explicit))


class Checked:
    """A session in a database of its own, and plain SQLite with the same statements."""

    SCHEMA = """CREATE TABLE t(a CHECK (a < 100)); CREATE TABLE history(a);
        CREATE TRIGGER kept AFTER UPDATE ON t BEGIN INSERT INTO history VALUES (old.a); END"""
    STEPS = (
        ["INSERT INTO t VALUES (1), (2)"],
        ["INSERT INTO t VALUES (3) RETURNING a"],
        ["INSERT INTO t VALUES (4), (100)"],
        ["INSERT OR FAIL INTO t VALUES (5), (100) RETURNING a"],
        ["UPDATE t SET a = 6 WHERE rowid < 4"],
        ["UPDATE t SET a = 7 WHERE rowid < 3 RETURNING a"],
        ["DELETE FROM t WHERE a = 99"],
        ["SELECT count(*) FROM t"],
        ["PRAGMA cache_size = 77", "PRAGMA cache_size"],
    )
    TRANSACTIONS = (
        ["BEGIN", "INSERT INTO t VALUES (8)", "ROLLBACK"],
        ["PRAGMA defer_foreign_keys = ON", "BEGIN", "INSERT INTO t VALUES (9)", "COMMIT"],
    )

    def __init__(self, hosts, number, dice, faults):
        self.dice, self.faults, self.autocommit = dice, faults, number % 2 == 0
        self.other = hosts.session(0, database=f"own{number}")
        self.db = hosts.session(number % 3, database=f"own{number}", autocommit=self.autocommit)
        self.model = hosts.stack.enter_context(closing(sqlite3.connect(":memory:", isolation_level=None)))
        self.other.executescript(self.SCHEMA)
        self.model.executescript(self.SCHEMA)
        self.version = None

    def run(self, sql):
        def result(db):
            try:
                cursor = db.execute(sql)
                return cursor.fetchall() if cursor.description else []
            except (libdqlitepy.IntegrityError, sqlite3.IntegrityError):
                return "refused"
            except libdqlitepy.Error as error:
                return str(error)

        if (found := result(self.db)) != (expected := result(self.model)):
            self.faults.append((sql, found, expected))

    def work(self):
        """With autocommit=False it ends with a read, which the next change must find still valid."""
        for _ in range(self.dice.randint(1, 3)):
            for sql in self.dice.choice(self.STEPS + self.TRANSACTIONS * self.autocommit):
                self.run(sql)
        try:
            self.db.commit()
        except libdqlitepy.Error as error:
            self.faults.append(("COMMIT", str(error)))
        if not self.autocommit:
            self.run("SELECT count(*) FROM t")
        elif self.dice.random() < 0.7:
            self.check_version()

    def check_version(self):
        """Another connection then may commit, before or after the next move."""
        version = self.db.execute("PRAGMA data_version").fetchone()
        if self.version and (version != self.version) != self.has_other_commit:
            self.faults.append(("data_version", self.version, version, self.has_other_commit))
        self.version, self.has_other_commit = version, self.dice.random() < 0.3
        if self.has_other_commit:
            self.other.execute("INSERT INTO history VALUES (0)")
            self.other.execute("DELETE FROM history WHERE a = 0")

    def check(self):
        for name in ("last_insert_rowid", "changes", "total_changes"):
            self.run(f"SELECT {name}()")


@pytest.mark.parametrize("seed", [0, *(pytest.param(it, marks=pytest.mark.long) for it in (1, 2))])
def test_random_sessions_lose_nothing_with_the_leader(hosts, seed):
    dice, faults = random.Random(seed), []
    sessions = [Checked(hosts, number, dice, faults) for number in range(12)]

    def follow_writer():
        with hosts.repeating(1, insert):
            hosts.await_leader(1)

    def transfer():
        successor = hosts.addresses[(hosts.leader() + dice.randint(1, 2)) % 3]
        hosts.client.transfer(next(it.id for it in hosts.client.cluster() if it.address == successor))

    # Some sessions sleep through a move, and some first ask for their counters two moves later.
    for move in (follow_writer, transfer, transfer, transfer):
        for session in dice.sample(sessions, 10):
            session.work()
        move()
        for session in dice.sample(sessions, 8):
            session.check()
    assert not faults, f"{len(faults)} faults: {faults}"


@pytest.mark.long
@pytest.mark.parametrize("mode", ["leader", "linearizable", "bounded:500"])
def test_it_waits_for_open_rows(hosts, mode):
    reader = hosts.session(0, read_mode=mode)
    rows = reader.execute(f"{LARGE_READ}, (VALUES (1), (2), (3), (4), (5), (6), (7), (8))")
    rows.fetchone()
    with hosts.repeating(1, insert):
        time.sleep(2 * WAIT)  # a wrong transfer would come within this time
        assert len(rows.fetchall()) == 8 * ROWS - 1
        hosts.await_leader(1)


@pytest.mark.long
@pytest.mark.parametrize(
    ("before", "after"),
    [
        ("CREATE TEMP TABLE own(a)", "SELECT * FROM own"),
        ("PRAGMA defer_foreign_keys = ON", "SELECT 1"),
        ("PRAGMA auto_vacuum = NONE", "SELECT 1"),
    ],
)
def test_it_waits_for_the_end_of_a_session_with_state(hosts, before, after):
    with hosts.repeating(1, insert):
        with closing(hosts.connect(2)) as session:
            session.executescript(before)
            time.sleep(2 * WAIT)  # a wrong transfer would come within this time
            session.execute(after).fetchall()
        hosts.await_leader(1)


@pytest.mark.long
def test_it_waits_for_the_end_of_a_client_that_would_not_reconnect(hosts):
    """It speaks the protocol as go-dqlite does."""
    with hosts.repeating(1, insert):
        with wire.Wire(hosts.addresses[0]) as client:
            client.open("app")
            time.sleep(2 * WAIT)  # a wrong transfer would come within this time
            client.execute("INSERT INTO t VALUES (0)")
        hosts.await_leader(1)


@pytest.mark.long
def test_it_stays_with_the_writing_host_and_returns_when_others_write(tmp_path):
    with ExitStack() as stack:
        hosts = Hosts(stack, tmp_path, QUICK)
        with hosts.repeating(1, insert):
            hosts.await_leader(1)
            time.sleep(2 * WAIT)  # a wrong return would come within this time
            assert hosts.leader() == 1
            with hosts.repeating(2, insert):
                hosts.await_leader(0)
                time.sleep(3 * WAIT)
                assert hosts.leader() == 0


@pytest.mark.long
@needs_earlier
def test_an_earlier_release_gets_no_leadership_and_its_sessions_keep_their_counters(tmp_path):
    with Cluster(tmp_path, 3, SLOW_TIMERS) as three:
        leader, earlier, present = three.nodes
        leader.options |= QUICK
        earlier.library = EARLIER
        three.start().make_leader(leader)
        earlier.open_db().exec("CREATE TABLE t(a)")
        end = time.monotonic() + 2 * WAIT  # a wrong transfer would come within this time
        while time.monotonic() < end:
            earlier.exec("INSERT INTO t VALUES (1)")
        assert three.leader() is leader
        present.open_db()
        end = time.monotonic() + 2 * WAIT
        while time.monotonic() < end:
            present.exec("INSERT INTO t VALUES (1)")
        assert three.leader() is leader
        earlier.exec("SELECT changes(), total_changes()")
        earlier.stop()
        wait_until(lambda: [present.exec("INSERT INTO t VALUES (1)") for _ in range(50)] and three.leader() is present, 90)
