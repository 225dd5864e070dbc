"""A frozen host loses the write lock to waiting writers, and its transactions fail if those commit. A slow one keeps the lock."""

import random
import sqlite3
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import libdqlitepy
import pytest
from support import wait_until
from support.harness import SLOW_TIMERS, voters
from support.releases import also_mixed
from support.seeds import chosen_seed
from support.sharing import Raised, runner

from .open_hosts import Hosts, frozen
from .random_calls import ALL, FLOOD, SCHEMA, SEEDS, TABLES, expect, random_call

LOCK = "c = connect('a.db'); c.executescript('BEGIN; INSERT INTO t VALUES (1)')"
NO_CHANGE = "DELETE FROM log WHERE id = -3"  # needs the lock too
OVERTAKEN = "TransactionLostError.*another writer has committed"


@pytest.fixture
def hosts(tmp_path, request):
    with Hosts(tmp_path, getattr(request, "param", 3)) as hosts:
        yield hosts.start()


@pytest.fixture
def other(hosts):
    db = hosts.connect("a.db")
    db.execute("CREATE TABLE t(id INTEGER PRIMARY KEY)")
    return db


def ids(db):
    return [key for (key,) in db.execute("SELECT id FROM t")]


class Transaction:
    """A random transaction in another process, and its model."""

    def __init__(self, hosts, process, name, dice):
        self.process, self.name, self.other, self.calls = process, name, hosts.connect(name), []
        self.model = hosts.enter_context(closing(sqlite3.connect(":memory:", isolation_level=None)))
        for db in (self.other, self.model):
            db.executescript(SCHEMA)
        process(f"{name} = connect({name!r})")
        begin, self.end = dice.choice([("BEGIN", "COMMIT"), ("BEGIN IMMEDIATE", "COMMIT"), ("SAVEPOINT s", "RELEASE s")])
        self.run("execute", begin, (), 0)
        self.run("execute", dice.choice([*TABLES, "SELECT 1"]), (), ALL)
        for call in (random_call(dice) for _ in range(dice.randrange(6))):
            if "OR ROLLBACK" not in call[1]:
                self.run(*call)
        self.run("execute", "INSERT INTO log VALUES (-1)", (), 0)
        self.write = dice.choice(["INSERT INTO log VALUES (-2)", f"INSERT INTO t (k) VALUES ({dice.randrange(60)})", NO_CHANGE])

    def run(self, *call):
        method, sql, values, _ = call
        self.calls.append((call, expected := expect(self.model, *call)))
        try:
            self.process(f"found = {self.name}.{method}(*{[sql] if values is None else [sql, values]})")
            self.process("found.description and len(found.fetchall())")
            assert not isinstance(expected, str), call
        except Raised as error:
            assert isinstance(expected, str) and expected in str(error), call

    def finish(self):
        self.model.rollback()
        self.model.execute(self.write)
        is_same = all(expect(self.model, *call) == seen for call, seen in self.calls)
        if survives := self.write == NO_CHANGE:
            self.run("execute", self.end, (), ALL)
        else:
            with pytest.raises(Raised, match=OVERTAKEN if is_same else "TransactionLostError.*another result"):
                self.process(f"{self.name}.execute({self.end!r})")
            self.model.rollback()
        assert all(self.other.execute(sql).fetchall() == self.model.execute(sql).fetchall() for sql in TABLES)
        return survives


@pytest.mark.parametrize("seed", [0, *(pytest.param(seed, marks=pytest.mark.long) for seed in range(1, SEEDS // 2))])
def test_a_thawed_transaction_fails_only_if_another_has_committed(hosts, seed):
    dice = random.Random(chosen_seed(seed))
    workers = [hosts.followers[0], hosts.worker(hosts.followers[0].address)]
    transactions = [Transaction(hosts, dice.choice(workers), f"db{number}", dice) for number in range(12)]
    with frozen(*workers), ThreadPoolExecutor(len(transactions)) as pool:
        list(pool.map(lambda it: it.other.execute(it.write), transactions))
    fates = {it.finish() for it in transactions}
    assert True in fates and (chosen_seed(seed) or False in fates)


THREADS = """
go = threading.Event()
def append(c):
    (last,) = c.execute('SELECT count(*) FROM t').fetchone()
    go.wait()
    c.execute('INSERT INTO t VALUES (?)', [last + 1])
threads = [threading.Thread(target=connect('a.db').run_transaction, args=[append]) for _ in range(8)]
for thread in threads:
    thread.start()
"""


def test_waiting_threads_lose_their_turn_and_run_again(hosts, other):
    follower = hosts.followers[0]
    follower(THREADS)
    wait_until(lambda: sum(it.state == "waiting" for it in hosts.client.sessions().sessions) == 7)
    with frozen(follower):
        other.execute("INSERT INTO t VALUES (1)")
    follower("go.set(), [thread.join() for thread in threads]")
    assert ids(other) == list(range(1, 10))


@pytest.mark.long
def test_a_host_freezes_amid_rows(hosts, other):
    follower = hosts.followers[0]
    follower(f"{LOCK}; rows = c.execute({FLOOD!r})")
    wait_until(lambda: any(it.state == "sending" for it in hosts.client.sessions().sessions))
    with frozen(follower):
        other.execute("DELETE FROM t WHERE id = 2")  # takes the lock, and changes nothing
    assert follower("len(rows.fetchall())") == 5
    follower("c.execute('COMMIT')")
    assert ids(other) == [1]


@pytest.mark.long
def test_the_extension_loses_its_lock_too(hosts, other):
    for process in hosts.followers:
        uri = f"file:a.db?dir={process.dir}&address={process.address}&cluster={','.join(hosts.addresses)}"
        process(f"import sqlite3; db.register_vfs(); c = sqlite3.connect({uri!r}, uri=True, timeout=20)")
    holder, writer = hosts.followers
    holder("c.execute('INSERT INTO t VALUES (1)')")
    with frozen(holder):
        writer("c.execute('INSERT INTO t VALUES (2)'), c.commit()")
    with pytest.raises(Raised, match="OperationalError"):
        holder("c.commit()")
    assert ids(other) == [2]


def check_locked(db):
    db.execute("PRAGMA busy_timeout = 5000")
    with pytest.raises(libdqlitepy.OperationalError, match="locked"):
        db.execute("INSERT INTO t VALUES (2)")


@pytest.mark.long
@pytest.mark.parametrize("hosts", [4], indirect=True)
@pytest.mark.parametrize("role", [libdqlitepy.VOTER, libdqlitepy.STANDBY])
def test_a_member_keeps_the_lock_until_it_freezes_even_if_it_then_becomes_a_spare(hosts, other, role):
    # Hosts that join together can all be voters for a moment.
    wait_until(lambda: sorted(it.role for it in hosts.client.cluster()) == [*3 * [libdqlitepy.VOTER], libdqlitepy.STANDBY])
    members = {it.address: it for it in hosts.client.cluster()}
    follower = next(it for it in hosts.followers if members[it.address].role == role)
    follower(LOCK)
    check_locked(other)
    # A new transaction has not blocked anybody yet.
    follower(f"c.close(); {LOCK}")
    with frozen(follower):
        hosts.client.assign(members[follower.address].id, libdqlitepy.SPARE)
        hosts.connect("a.db").execute("INSERT INTO t VALUES (2)")
    with pytest.raises(Raised, match=OVERTAKEN):
        follower("c.execute('COMMIT')")
    assert ids(other) == [2]


@pytest.mark.long
@also_mixed
def test_a_stand_by_that_hears_no_heartbeats_keeps_the_lock_by_answering_probes(tmp_path, earlier):
    with voters(tmp_path, 4, **SLOW_TIMERS) as members, closing(members.connect()) as other:
        other.execute("CREATE TABLE t(id INTEGER PRIMARY KEY)")
        holder = next(node for node in members.nodes if (node.address, libdqlitepy.STANDBY) in members.members().values())
        holder.kill()
        holder.library = earlier or holder.library
        holder.start().open_db()
        members.settle()
        holder.exec("BEGIN IMMEDIATE")
        check_locked(other)
        holder.worker.pause()
        other.executescript("PRAGMA busy_timeout = 20000; INSERT INTO t VALUES (2)")
        holder.worker.resume()


@pytest.mark.long
@pytest.mark.parametrize("is_killed", [False, True])
def test_a_worker_keeps_the_lock_during_a_slow_takeover(hosts, other, is_killed):
    first, second = hosts.followers[0], hosts.worker(hosts.followers[0].address)
    second(f"{LOCK}; c.execute('SELECT random()').fetchall()")
    # To the leader, this looks like a worker that needs long to load the data.
    with frozen(second):
        first.kill() if is_killed else first("db.shutdown()")
        check_locked(other)
    check_locked(other)
    wait_until(lambda: runner(second.dir) == second.pid)
    second("c.execute('COMMIT')")
    assert ids(other) == [1]


@pytest.mark.long
@pytest.mark.xfail(strict=True, raises=libdqlitepy.OperationalError, reason="docs/reference/dangers.md")
def test_a_frozen_worker_beside_a_running_node_loses_the_lock(hosts, other):
    worker = hosts.worker(hosts.followers[0].address)
    worker(LOCK)
    with frozen(worker):
        other.execute("INSERT INTO t VALUES (2)")


@pytest.mark.long
def test_a_frozen_worker_beside_a_running_node_loses_the_lock_with_its_session(hosts, other):
    worker = hosts.worker(hosts.followers[0].address)
    worker(LOCK)
    with frozen(worker):
        check_locked(other)
        (holder,) = (it for it in hosts.client.sessions().sessions if it.write_lock_ms is not None)
        hosts.client.end_session(holder.id)
        other.execute("INSERT INTO t VALUES (2)")
    assert ids(other) == [2]
