"""Counts the messages that programs cause between hosts."""

import os
import random
import subprocess
from contextlib import ExitStack
from pathlib import Path

import pytest
from support import wait_until
from support.seeds import chosen_seed
from support.slow_links import SlowLinks, why_no_slow_links

from .distant import Program, ProgramError, leader_first, three_hosts
from .mounts import mount_all

OPEN, PREPARE, INDEX, WRITER, VERSION, FETCH, LOCK, COMMIT, LOCK_BEHIND = (
    f"request {code}" for code in (3, 4, 202, 208, 210, 211, 212, 213, 214)
)
QUERY, QUERY_SQL = "request 6", "request 9"
SEED = int(os.environ.get("RUN_SEED", chosen_seed(1)))
FILL = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 100) INSERT INTO t SELECT zeroblob(3000) FROM n"
CONSTRAINED = """
CREATE TABLE events(id INTEGER PRIMARY KEY AUTOINCREMENT, name NOT NULL, at DEFAULT CURRENT_TIMESTAMP);
CREATE TABLE hits(page PRIMARY KEY NOT NULL, n); CREATE TABLE stock(n CHECK (n >= 0)); CREATE TABLE typed(n INT) STRICT;
CREATE TABLE parent(id INTEGER PRIMARY KEY); CREATE TABLE child(id REFERENCES parent); CREATE VIRTUAL TABLE words USING fts5(a);
"""


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    if reason := why_no_slow_links():
        pytest.skip(reason)
    with three_hosts(tmp_path_factory.mktemp("distant"), "--sticky-leader") as cluster:
        yield cluster


class Scene:
    """A new database with a table of 100 pages, and `near`, a program on the leader's host."""

    def __init__(self, cluster, name, stack):
        self.cluster, self.net, self.path, self.stack = (cluster, cluster.net, f"{name}.db", stack)
        self.leader, self.follower, self.other = leader_first(cluster)
        self.near = self.program(self.leader)
        self.near.sql("CREATE TABLE t(a)")
        self.near.sql(FILL)
        cluster.settle()

    def program(self, host, **variables):
        program = self.stack.enter_context(Program(host, **variables))
        program(f"PATH = {self.path!r}; db = connect(PATH, timeout=60)")
        return program

    def linger_after_answers(self, host):
        """Makes the node's event loop pause after each answer, so that its clients act before its next step."""
        threads = Path(f"/proc/{host.worker.process.pid}/task").iterdir()
        loop = next(it.name for it in threads if (it / "comm").read_text() == "dqlite-loop\n")
        command = ["strace", "-p", loop, "-o", os.devnull, "-e", "inject=write,writev,sendmsg,sendto:delay_exit=5000"]
        tracer = self.stack.enter_context(subprocess.Popen(command, stderr=subprocess.PIPE, text=True))
        self.stack.callback(tracer.terminate)
        assert "attached" in tracer.stderr.readline()

    def transfer(self):
        self.cluster.watch(
            "transfer", id=next(id for id, it in self.cluster.members().items() if it[0] == self.other.address)
        ).ok()

    def counting(self):
        return self.net.counting(self.follower.number)


@pytest.fixture
def scene(cluster, tmp_path):
    with ExitStack() as stack:
        yield Scene(cluster, tmp_path.name, stack)
        cluster.net.heal()
        cluster.net.shape()


def test_opens_and_reads_on_a_follower_ask_no_other_host(scene):
    far = scene.program(scene.follower)
    with scene.counting() as counts:
        for count in range(100, 110):
            assert far("result = connect(PATH).execute('SELECT count(a) FROM t').fetchall()") == [[count]]
            scene.near.sql("INSERT INTO t VALUES (1)")
    assert [counts[it] for it in (VERSION, FETCH)] == [0, 0], counts


@pytest.mark.long
@pytest.mark.needs("fuse")
def test_opens_under_a_followers_mount_use_the_read_lease(hosts):
    if reason := why_no_slow_links():
        pytest.skip(reason)
    cluster = mount_all(hosts(3, network=SlowLinks), "--sticky-leader")
    leader, follower, _ = leader_first(cluster)
    with Program(leader, attached=False) as near, Program(follower, attached=False) as far:
        near("import os; os.mkdir('data'); connect('data/0.db').execute('CREATE TABLE t(a)').connection.close()")
        read = "connect('data/0.db').execute('SELECT * FROM t').connection.close()"
        far(read)
        with cluster.net.counting(follower.number) as counts:
            far(f"for _ in range(30): {read}")
        # Of 21 lookups for each connection, the two for deleting its `-shm` file ask the leader. So does the node once a second.
        assert counts[INDEX] + counts[QUERY] + counts[QUERY_SQL] < 30 * 4, counts
        cluster.net.shape(follower.number, rtt=40)
        for number in range(5):
            old, new = f"data/{number}.db", f"data/{number + 1}.db"
            near(f"os.rename({old!r}, {new!r})")
            assert far(f"import os; result = [os.path.exists(it) for it in {old, new}]") == [False, True]


@pytest.mark.needs("strace")
def test_statements_do_not_look_for_a_plain_database_at_the_placeholder(scene, tmp_path):
    def looks(count):
        script = count * "SELECT 1 FROM t LIMIT 1; INSERT INTO t VALUES (1);"
        scene.leader.attach("strace", "-o", tmp_path / "calls", "-e", "newfstatat", "sqlite3", scene.path, script)
        # The check whether the placeholder was replaced follows no links.
        return sum(scene.path in it and "NOFOLLOW" not in it for it in (tmp_path / "calls").read_text().splitlines())

    assert looks(10) == looks(1)


def test_a_write_on_a_follower_takes_two_requests_whatever_it_reads(scene):
    far = scene.program(scene.follower)
    far.sql("INSERT INTO t VALUES (1)")
    scene.near.sql(FILL)
    with scene.counting() as counts:
        far.sql("UPDATE t SET a = 2 WHERE a = 1")
        far("db.executescript('BEGIN; SELECT count(*) FROM t; UPDATE t SET a = 3 WHERE a = 2; COMMIT')")
    assert [counts[it] for it in (LOCK, COMMIT, WRITER, VERSION, FETCH)] == [2, 2, 0, 0, 0], counts


@pytest.mark.long
def test_bounded_reads_continue_on_a_host_that_is_cut_off(scene):
    far = scene.program(scene.follower, DQLITEPY_READ_MODE="bounded:600000")
    far.sql("INSERT INTO t VALUES (1)")

    def reads_locally():
        with scene.counting() as counts:
            assert far.sql("SELECT max(rowid) FROM t") == [[101]]
        return not counts[VERSION] and not counts[FETCH]

    # After an answer of the leader, the copy must first learn that it is as new.
    wait_until(reads_locally)
    strict = scene.program(scene.follower, DQLITEPY_READ_MODE="bounded:1")
    strict.sql("SELECT max(rowid) FROM t")
    scene.net.unplug(scene.follower.number)
    scene.near.sql("INSERT INTO t VALUES (2)")
    strict.send("time.sleep(0.002); result = db.execute('SELECT count(a) FROM t').fetchall()")
    assert far.sql("SELECT count(a) FROM t") == [[101]]
    scene.net.heal()
    assert strict.receive() == [[102]]


@pytest.mark.needs("strace")
@pytest.mark.parametrize("steps", [25, pytest.param(400, marks=pytest.mark.long)])
def test_programs_in_different_read_modes_miss_no_write_that_they_must_see(scene, steps):
    chance, newest, seen = random.Random(SEED), 100, 100
    bounded = scene.program(scene.follower, DQLITEPY_READ_MODE="bounded:600000")
    others = [scene.program(scene.follower), scene.program(scene.other), scene.near]
    scene.linger_after_answers(scene.follower)
    for step in range(steps):
        scene.net.shape(scene.follower.number, rtt=chance.choice([0, 20, 40]))
        writer = chance.choice([bounded, *others, scene.near])
        writer.sql("INSERT INTO t VALUES (1)")
        newest += 1
        for reader in chance.sample([bounded, *others], 4):
            [[found]] = reader.sql("SELECT max(rowid) FROM t")
            may_be_older = reader is bounded and writer is not bounded
            assert (seen if may_be_older else newest) <= found <= newest, f"seed {SEED}, step {step}"
            seen = found if reader is bounded else seen


@pytest.mark.parametrize("place", ["follower", pytest.param("leader", marks=pytest.mark.long)])
def test_an_open_read_survives_a_write_and_a_new_leader(scene, place):
    reader = scene.program(getattr(scene, place))
    reader("db.executescript('BEGIN; SELECT * FROM t LIMIT 1')")
    scene.near.sql("DELETE FROM t")
    scene.transfer()
    assert reader.sql("PRAGMA integrity_check") == [["ok"]]
    assert reader.sql("SELECT count(a) FROM t") == [[100]]


@pytest.mark.long
@pytest.mark.parametrize("way", ["extension", "session"])
def test_a_transfer_between_distant_hosts_ends_no_transaction(scene, way):
    """The leader's lease lasts for 600 ms here, in which it could hand the lock to every waiting writer."""
    if way == "session":
        scene.near = scene.stack.enter_context(Program(scene.leader, attached=False))
        arguments = f"addresses={scene.cluster.list!r}, database=name, autocommit=True"
        scene.near(f"import libdqlitepy as sqlite3; connect = lambda name: sqlite3.connect({arguments})")
        scene.near(f"PATH = 'transfer'; db = connect(PATH); db.executescript('CREATE TABLE t(a); {FILL}')")
    scene.net.shape(rtt=100)
    scene.near("""
ends, errors = threading.Event(), []
def write():
    db = connect(PATH)
    db.execute("PRAGMA busy_timeout = 60000")
    try:
        while not ends.is_set():
            db.executescript("BEGIN IMMEDIATE; INSERT INTO t VALUES (1); COMMIT")
    except sqlite3.Error as error:
        errors.append(str(error))
writers = threading.Thread(target=side_by_side, args=6 * [write])
writers.start()
""")
    wait_until(lambda: scene.near.sql("SELECT max(rowid) > 110 FROM t") == [[1]])
    scene.transfer()
    assert scene.near("ends.set(); writers.join(); result = errors") == []


@pytest.mark.long
def test_the_leader_answers_while_the_hosts_node_is_suspended(scene):
    far = scene.program(scene.follower)
    far.sql("SELECT max(rowid) FROM t")
    scene.follower.worker.pause()
    scene.stack.callback(scene.follower.worker.resume)
    scene.near.sql("INSERT INTO t VALUES (1)")
    assert far.sql("SELECT count(a) FROM t") == [[101]]


@pytest.mark.long
def test_a_host_that_vanishes_loses_the_lock_within_the_usual_busy_timeout(scene):
    far = scene.program(scene.follower)
    far("db.executescript('BEGIN IMMEDIATE; DELETE FROM t')")
    scene.near.sql("PRAGMA busy_timeout = 4000")
    with pytest.raises(ProgramError, match="locked"):
        scene.near.sql("INSERT INTO t VALUES ('while its host answers')")
    far.sql("ROLLBACK")
    far("db.executescript('BEGIN IMMEDIATE; DELETE FROM t')")
    scene.net.unplug(scene.follower.number)
    scene.near.sql("INSERT INTO t VALUES (1)")
    scene.net.heal()
    with pytest.raises(ProgramError, match="I/O error"):
        far.sql("COMMIT")
    assert far.sql("SELECT count(a) FROM t") == [[101]]


@pytest.mark.long
def test_a_session_that_vanishes_loses_the_lock_as_soon(scene):
    connect = f"import libdqlitepy; db = libdqlitepy.connect(addresses={scene.cluster.list!r}, database='gone', autocommit=True)"
    with Program(scene.leader, attached=False) as near, Program(scene.follower, attached=False) as far:
        near(f"{connect}; db.execute('PRAGMA busy_timeout = 4000')")
        far(f"{connect}; db.execute('BEGIN IMMEDIATE')")
        scene.net.unplug(scene.follower.number)
        near("db.execute('CREATE TABLE t(a)')")


@pytest.mark.long
def test_one_attempt_without_a_busy_timeout_frees_the_lock_of_a_vanished_host(scene):
    far = scene.program(scene.follower)
    far.sql("BEGIN IMMEDIATE")
    scene.net.unplug(scene.follower.number)
    # The host has to be silent for half a second first, and the probes take two seconds.
    with pytest.raises(ProgramError, match="locked"):
        scene.near("time.sleep(0.6); db.executescript('PRAGMA busy_timeout = 0; BEGIN IMMEDIATE')")
    scene.near("time.sleep(4); db.execute('INSERT INTO t VALUES (1)')")


@pytest.mark.long
def test_a_waiting_writer_counts_its_round_trips_and_dials_no_other_host(scene):
    far = scene.program(scene.follower)
    far("db.executescript('INSERT INTO t VALUES (1); PRAGMA busy_timeout = 2000')")
    scene.near.sql("BEGIN IMMEDIATE")
    scene.net.shape(rtt=60)
    with scene.counting() as counts, pytest.raises(ProgramError, match="locked"):
        far.sql("BEGIN IMMEDIATE")
    assert counts[LOCK] <= 4 and counts["dials"] < 10, counts


@pytest.mark.long
def test_a_late_answer_is_read_while_another_host_is_silent(scene):
    with Program(scene.follower, attached=False) as far:
        far(f"import libdqlitepy; db = libdqlitepy.connect(addresses={scene.cluster.list!r}, database='late', autocommit=True)")
        scene.net.unplug(scene.other.number)
        scene.net.shape(scene.follower.number, rtt=300)

        def is_read_before_the_probe_ends():
            return far("began = time.monotonic(); db.execute('SELECT 1').fetchall(); result = time.monotonic() - began") < 0.35

        # The probe begins after 100 ms, and waits for 300 ms.
        wait_until(is_read_before_the_probe_ends, 2)


@pytest.mark.long
def test_a_session_connects_and_reads_in_three_round_trips(scene):
    # The observer's host runs no node, so all that it sends is the session's.
    host = type(scene.leader)(scene.cluster, scene.cluster.observer_host)
    with Program(host, attached=False) as far:
        far("import libdqlitepy")
        with scene.net.counting(host.number) as counts:
            far(f"db = libdqlitepy.connect(addresses={scene.leader.address!r}, database='session', autocommit=True)")
            assert far("result = db.execute('SELECT :a + :b + :a', {'a': 1, 'b': 2}).fetchall()") == [[4]]
        assert (counts["dials"], counts["exchanges"]) == (1, 2), counts
        with pytest.raises(ProgramError, match="no such table"):
            far.sql("SELECT * FROM missing")
        with pytest.raises(ProgramError, match="1 parameters"):
            far.sql("SELECT ?")


@pytest.mark.long
def test_only_statements_that_show_no_rows_ask_to_run_behind_others(scene):
    # The long definitions need overflow pages and an interior page.
    wide = "".join(f"CREATE TABLE w{n}(a /* {'x' * 1500 * n} */ UNIQUE);" for n in range(1, 6))
    scene.near(f"db.executescript({f'BEGIN; {wide} {CONSTRAINED} COMMIT'!r})")
    far = scene.program(scene.follower)
    far("db.create_function('mine', 1, str); db.execute('PRAGMA busy_timeout = 500')")
    scene.near.sql("BEGIN IMMEDIATE")
    with pytest.raises(ProgramError, match="locked"):
        far.sql("BEGIN IMMEDIATE")
    scene.near.sql("ROLLBACK")

    def asks(script):
        with scene.counting() as counts:
            far(f"db.executescript({script!r})")
        return counts[LOCK_BEHIND] > 0

    for script in [
        "INSERT INTO t(a) VALUES (hex(1))",
        "DELETE FROM t WHERE rowid IN (1, 2)",
        "INSERT INTO events(name) VALUES (json('1'))",
        "INSERT INTO events VALUES (NULL, 'a', 1)",
        "INSERT OR FAIL INTO t(a, rowid) VALUES (1, NULL)",
        "INSERT INTO typed(rowid, n) VALUES (NULL, 1)",
        "INSERT OR IGNORE INTO w5 VALUES (1)",
        "INSERT INTO hits VALUES ('a', 1) ON CONFLICT DO UPDATE SET n = n + 1",
        "UPDATE hits SET n = n + 1 WHERE page = 'a'",
    ]:
        assert asks(script), script
    for script in [
        # Stored rows decide whether these fail.
        "INSERT INTO w5 VALUES (2)",
        "INSERT INTO t(rowid) VALUES (1000)",
        "INSERT INTO t(rowid) VALUES (NULL), (2000)",
        "INSERT INTO t(rowid) VALUES (coalesce(NULL, 3000))",
        "INSERT INTO w5(rowid, a) VALUES (NULL, 3)",
        "INSERT INTO stock(rowid, n) VALUES (NULL, 3)",
        "INSERT INTO hits(rowid, page) VALUES (NULL, 'a') ON CONFLICT(page) DO UPDATE SET rowid = 7",
        "INSERT INTO events(name) SELECT max(page) FROM hits",
        "INSERT OR IGNORE INTO child VALUES (1)",
        "DELETE FROM parent",
        "UPDATE OR FAIL stock SET n = n - 1",
        "UPDATE typed SET n = n || ''",
        "UPDATE hits SET n = abs(n)",
        "UPDATE OR IGNORE hits SET rowid = n",
        "INSERT INTO hits VALUES ('a', 1) ON CONFLICT DO UPDATE SET n = json(n)",
        "INSERT INTO t VALUES (last_insert_rowid())",
        "INSERT INTO t VALUES (1) RETURNING rowid",
        "UPDATE t SET a = mine(a) WHERE rowid = 3",
        'UPDATE t SET a = "mine" /**/ (a) WHERE rowid = 3',
        "BEGIN; INSERT INTO t VALUES (1); COMMIT",
        "BEGIN IMMEDIATE; COMMIT",
        "create  trigger spy AFTER INSERT ON t BEGIN SELECT mine(a) FROM t; END; INSERT INTO t VALUES (1)",
        "CREATE TEMP TRIGGER hidden AFTER INSERT ON w1 BEGIN SELECT mine(a) FROM t; END; INSERT OR IGNORE INTO w1 VALUES (1)",
    ]:
        assert not asks(script), script
