"""Watchers on all hosts follow random writes, restores and failovers. Plain SQLite tells which results have existed."""

import asyncio
import contextlib
import functools
import random
import signal
import sqlite3
import subprocess

import libdqlitepy
import pytest
from hrana import raw
from hrana.servers import SqlCluster
from libdqlitepy import aio
from libdqlitepy import sqlite3 as extension
from support import PROGRAM, languages, nodejs, wait_until
from support.languages import script
from support.seeds import chosen_seed
from support.sharing import Interpreter

from .open_hosts import Hosts, frozen

KEYS, WORDS = 120, ["red", "green", "blue", "grey"]
SCHEMA = f"""
CREATE TABLE a (id INTEGER PRIMARY KEY, n, padding);
CREATE TABLE b (id INTEGER PRIMARY KEY, n, padding);
CREATE TABLE c (id PRIMARY KEY, n, padding) WITHOUT ROWID;
CREATE TABLE rounds (n);
INSERT INTO rounds VALUES (0);
CREATE VIRTUAL TABLE words USING fts5(body);
CREATE VIEW v AS SELECT id, n FROM a WHERE n = 0;
WITH RECURSIVE k(id) AS (SELECT 1 UNION ALL SELECT id + 2 FROM k WHERE id < {KEYS})
INSERT INTO a SELECT id, id % 5, zeroblob(400) FROM k;
INSERT INTO b SELECT * FROM a;
INSERT INTO c SELECT * FROM a;
"""
# An error or an unexpected end would show among the results.
WATCHERS = """
results, lazy = [], []
def collect(watcher, into, pause, polls):
    try:
        while True:
            if (rows := watcher.poll(0.001) if polls else next(watcher)) is not None:
                into.append(rows)
            threading.Event().wait(pause)
    except Exception as error:
        into.append(repr(error))
def watch(connection, queries):
    for at, (sql, parameters) in enumerate(queries):
        results.append([])
        arguments = connection.watch(sql, parameters), results[-1], [0, 0, 0.1, 0.02][at % 4], at % 4 == 2
        lazy.append([connection.watch(sql, parameters), None])
        threading.Thread(target=collect, args=arguments, daemon=True).start()
def poll_once(chosen):
    for at in chosen:
        rows = lazy[at][0].poll()
        lazy[at][1] = lazy[at][1] if rows is None else rows
    return [lazy[at][1] for at in chosen]
"""


def random_queries(rng):
    def table():
        return rng.choice("abc")

    def key():
        return rng.randrange(KEYS)

    return [
        *[(f"SELECT n, length(padding) FROM {table()} WHERE id = ?", [key()]) for _ in range(4)],
        (f"SELECT id, n FROM {table()} WHERE id BETWEEN ?1 AND ?1 + 12 ORDER BY n, id", [key()]),
        (f"SELECT count(*), total(n) FROM {table()}", []),
        (f"SELECT id FROM {table()} WHERE n = ? ORDER BY id DESC LIMIT 3", [rng.randrange(5)]),
        ("SELECT a.id, b.n FROM a JOIN b ON b.id = a.n + ? WHERE a.id < 9 ORDER BY a.id", [key()]),
        ("SELECT count(*), max(id) FROM v", []),
        ("SELECT rowid FROM words WHERE words MATCH ? ORDER BY rowid", [rng.choice(WORDS)]),
        ("SELECT * FROM pragma_user_version", []),
        ("SELECT n FROM rounds", []),
    ]


def random_write(rng):
    table, key, n, size = rng.choice("abc"), rng.randrange(KEYS), rng.randrange(5), rng.choice([0, 400, 400, 9000])
    return rng.choice(
        [
            *[[f"REPLACE INTO {table} VALUES ({key}, {n}, zeroblob({size}))"]] * 3,
            *[[f"UPDATE {table} SET n = {n} WHERE id BETWEEN {key} AND {key + 15}"]] * 3,
            [f"DELETE FROM {table} WHERE id BETWEEN {key} AND {key + 4}"],
            [f"REPLACE INTO words (rowid, body) VALUES ({key % 9}, '{rng.choice(WORDS)}')"],
            [f"REPLACE INTO words (rowid, body) VALUES ({key % 9}, 'red green blue grey')"],
            ["DROP VIEW v", f"CREATE VIEW v AS SELECT id, n FROM {table} WHERE n = {n}"],
            [rng.choice([f"CREATE INDEX IF NOT EXISTS by_{table} ON {table} (n)", f"DROP INDEX IF EXISTS by_{table}"])],
            [f"PRAGMA user_version = {n}"],
        ]
    )


class Scene:
    def __init__(self, hosts, folder, rng):
        self.hosts, self.folder, self.rng = hosts, folder, rng
        self.processes = {it.address: it for it in [hosts.leader, *hosts.followers]}
        self.db = hosts.enter_context(contextlib.closing(self.connect()))
        self.model = hosts.enter_context(contextlib.closing(sqlite3.connect(":memory:", isolation_level=None)))
        self.db.executescript(SCHEMA)
        self.model.executescript(SCHEMA)
        self.queries = random_queries(rng)
        self.history = [[] for _ in self.queries]
        self.note_state()
        self.save()
        client = hosts.enter_context(contextlib.closing(Interpreter()))
        client(f"def connect(name): return db.connect(addresses={hosts.addresses}, database=name)")
        self.others = [client, hosts.worker(hosts.followers[0].address)]
        for process in self.watching():
            self.watch(process)

    def connect(self):
        return libdqlitepy.connect(addresses=self.hosts.addresses, database="app.db", autocommit=True, replay=True)

    def watching(self):
        return [*self.processes.values(), *self.others]

    def watch(self, process):
        process(WATCHERS)
        process(f"c = connect('app.db'); watch(c, {self.queries})")

    def note_state(self):
        for (sql, parameters), states in zip(self.queries, self.history, strict=True):
            states.append([list(row) for row in self.model.execute(sql, parameters)])

    def write(self):
        statements = [it for _ in range(self.rng.randint(1, 2)) for it in random_write(self.rng)]
        self.choose_writer()(statements)
        self.model.executescript(";".join(statements))
        self.note_state()

    def writers(self):
        return [self.in_transaction, self.as_whole, self.under_asyncio, self.on_host, self.by_extension]

    def choose_writer(self):
        return self.rng.choice(self.writers())

    def in_transaction(self, statements):
        with self.db.transaction() as tx:
            for sql in statements:
                tx.execute(sql)

    def as_whole(self, statements):
        if any(it.startswith("PRAGMA") for it in statements):
            return self.in_transaction(statements)
        return self.db.run_whole(statements)

    def under_asyncio(self, statements):
        async def main():
            db = await aio.connect(addresses=self.hosts.addresses, database="app.db", autocommit=True, replay=True)
            try:
                await db.executescript(script(statements))
            finally:
                await db.close()

        asyncio.run(main())

    def on_host(self, statements):
        self.rng.choice(list(self.processes.values()))(f"c.executescript({script(statements)!r})")

    def by_extension(self, statements):
        with contextlib.closing(extension.connect("app.db", cluster=self.hosts.addresses)) as db:
            db.executescript(script(statements))

    def roll_back(self):
        self.db.executescript("BEGIN IMMEDIATE; UPDATE a SET n = 99; DELETE FROM b; ROLLBACK")

    def vacuum(self):
        self.db.execute("VACUUM")

    def save(self):
        (self.folder / "saved.db").unlink(missing_ok=True)
        with contextlib.closing(sqlite3.connect(self.folder / "saved.db")) as file:
            self.model.backup(file)

    def restore(self):
        self.db.restore(self.folder / "saved.db", replace=True)
        with contextlib.closing(sqlite3.connect(self.folder / "saved.db")) as file:
            file.backup(self.model)
        self.note_state()

    def transfer(self):
        self.hosts.client.transfer()

    def kill_leader(self):
        address = self.hosts.client.leader()
        self.check(self.processes[address])
        self.processes.pop(address).kill()
        self.write()
        self.processes[address] = self.hosts.worker(address)
        self.watch(self.processes[address])

    def freeze_leader(self):
        """Its watchers have to learn afterwards what they have missed."""
        address = self.hosts.client.leader()
        process = self.processes.pop(address)
        with frozen(process, *[it for it in self.others if getattr(it, "address", None) == address]):
            self.write_directly()
        self.processes[address] = process

    def write_directly(self):
        self.in_transaction(statements := random_write(self.rng))
        self.model.executescript(";".join(statements))
        self.note_state()

    def check(self, process):
        """Each result has existed, no earlier than the one before it, and differs from that one."""
        for at, states in enumerate(self.history):
            position, results = 0, process(f"results[{at}]")
            for earlier, rows in zip([None, *results], results, strict=False):
                assert rows != earlier and rows in states[position:], (self.queries[at], rows, results, states)
                position = states.index(rows, position)

    def await_reports(self, number):
        """Waits until each process has heard of all commits. A run for an earlier report may show the first mark too soon."""
        for mark in (2 * number + 1, 2 * number + 2):
            self.in_transaction([sql := f"UPDATE rounds SET n = {mark}"])
            self.model.execute(sql)
            self.note_state()
            for process in self.watching():
                wait_until(lambda process=process, mark=mark: process("results[-1][-1:]") == [[[mark]]], 30)

    def await_all(self):
        latest = [states[-1:] for states in self.history]
        for process in self.watching():
            with contextlib.suppress(AssertionError, TimeoutError):
                wait_until(lambda process=process: process("[it[-1:] for it in results]") == latest, 30)
            assert dict(enumerate(process("[it[-1:] for it in results]"))) == dict(enumerate(latest)), self.queries
            self.check(process)
            # One poll must do, after a pause of any length.
            chosen = [at for at in range(len(latest)) if self.rng.random() < 0.4]
            assert process(f"poll_once({chosen})") == [latest[at][0] for at in chosen], self.queries

    def play(self, rounds, faults):
        for number in range(rounds):
            steps = [*["write"] * self.rng.randint(1, 6), self.rng.choice(["roll_back", "vacuum", "save", "write", "write"])]
            steps += [faults[number // 3 % len(faults)]] if number % 3 == 1 else []
            self.rng.shuffle(steps)
            for step in steps:
                getattr(self, step)()
            self.await_reports(number)
            self.await_all()


class Services(Hosts):
    """Each host has a service that answers SQL over HTTP, and its processes attach."""

    def start(self):
        self.cluster = self.enter_context(SqlCluster(self.folder / "cluster", 3)).start("--service")
        self.members = {it.address: it for it in self.cluster.nodes}
        self.addresses = list(self.members)
        return super().start()

    def worker(self, address):
        process = self.enter_context(contextlib.closing(Interpreter()))
        process.address = address
        process(f"def connect(name): return db.open(name, autocommit=True, dir={str(self.members[address].dir)!r})")
        return process


class SceneOfServices(Scene):
    """The watchers outlive their nodes, and other programs write too."""

    def __init__(self, hosts, folder, rng, commands):
        super().__init__(hosts, folder, rng)
        self.commands, self.turns = commands, []

    def choose_writer(self):
        """Each gets its turn."""
        if not self.turns:
            self.turns = [*self.writers(), self.by_shell, self.in_http_batch, self.in_http_stream]
            self.turns += [functools.partial(self.by_program, it) for it in self.commands]
            self.rng.shuffle(self.turns)
        return self.turns.pop()

    def member(self):
        return self.rng.choice(self.hosts.cluster.nodes)

    def by_shell(self, statements):
        subprocess.run([PROGRAM, self.member().dir, "app.db", script(statements)], timeout=120, check=True)

    def by_program(self, command, statements):
        subprocess.run([*command, *languages.arguments(self.member().dir, statements)], timeout=120, check=True)

    def in_http_batch(self, statements):
        assert not any(self.member().client().ok(raw.transaction(*statements), raw.CLOSE)["step_errors"])

    def in_http_stream(self, statements):
        client = self.member().client()
        for sql in ["BEGIN IMMEDIATE", *statements]:
            client.sql(sql)
        client.ok(raw.execute("COMMIT"), raw.CLOSE)

    def kill_leader(self):
        member = self.hosts.members[self.hosts.client.leader()]
        member.stop(signal.SIGKILL)
        self.write_directly()
        member.start("--service")

    def freeze_leader(self):
        service = self.hosts.members[self.hosts.client.leader()].worker
        service.pause()
        try:
            self.write_directly()
        finally:
            service.resume()


ALL_FAULTS = ["restore", "transfer", "kill_leader", "freeze_leader"]
GO_AND_NODE = "go", "pkg-config", "node", "npm", "registries", nodejs.TOOLS


@pytest.mark.parametrize(
    "seed, rounds, faults",
    [
        (1, 6, ["restore", "transfer"]),
        *[pytest.param(seed, 40, ALL_FAULTS, marks=pytest.mark.long) for seed in (2, 3, 4)],
    ],
)
def test_each_watcher_ends_with_the_right_rows_and_each_result_has_existed(tmp_path, seed, rounds, faults):
    rng = random.Random(chosen_seed(seed))
    with Hosts(tmp_path) as hosts:
        Scene(hosts.start(), tmp_path, rng).play(rounds, faults)


@pytest.mark.long
@pytest.mark.parametrize(
    "seed, builds",
    [
        (5, [languages.in_c, languages.in_rust]),
        pytest.param(6, [languages.in_go, languages.in_node], marks=pytest.mark.needs(*GO_AND_NODE)),
    ],
    ids=["c-rust", "go-node"],
)
def test_attached_watchers_follow_the_writers_of_all_interfaces(tmp_path, seed, builds):
    rng, commands = random.Random(chosen_seed(seed)), []
    for build in builds:
        (tmp_path / build.__name__).mkdir()
        commands.append(build(tmp_path / build.__name__))
    with Services(tmp_path) as hosts:
        SceneOfServices(hosts.start(), tmp_path, rng, commands).play(24, ALL_FAULTS)
