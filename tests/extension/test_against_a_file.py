"""Runs the same seeded random operations on a replicated database and on a plain file in WAL mode, and compares every result.

Three worker processes run a node each, and a fourth has none. Each round draws connections, a mix of operations and sizes from
its seed. DIFFERENTIAL_SEED is the first seed, and DIFFERENTIAL_SECONDS the time after which no further round begins.

The comparison allows these differences, which docs/using/extension.md explains:

* The file keeps its journal mode and its locking mode, because the replicated database always behaves as in WAL mode.
* An attached replicated database fails while the whole connection has locking_mode=EXCLUSIVE.
* Figures about pages and the WAL are not compared.
* A commit that leaves all pages as they were outdates readers of the file only. So such commits get a real change.
* After SQLITE_BUSY_SNAPSHOT, a process's transactions with the same first statement lock early, and writers wait until they
  yield. So no text is repeated after that error, except in `requests`.
* A deletion, a restore or a new leader may end open reads, so these are closed before.
* A transaction fails if a new leader has let another writer come first.
"""

import os
import random
import sqlite3
import time
from collections import Counter
from contextlib import ExitStack, closing
from dataclasses import dataclass
from pathlib import Path

import libdqlitepy
import pytest
import support
from support.seeds import chosen_seed

from .hosts import Host, marker
from .statements import Statements
from .twins import PLAIN, REPLICATED, connect, content, digest

FIRST_SEED = int(os.environ.get("DIFFERENTIAL_SEED", chosen_seed(1)))
SECONDS = float(os.environ.get("DIFFERENTIAL_SECONDS", "0"))
ROUNDS = 8
STEPS = 250
BOTH = (REPLICATED, PLAIN)

# Methods of Statements and of Round, with their usual weights.
STATEMENTS = {
    "select": 12, "insert": 8, "update": 5, "delete": 6, "copy": 2, "failing_insert": 3, "vacuum": 3, "schema_change": 3,
    "transaction": 10, "savepoint": 6, "temporary": 2, "private": 4, "setting": 4, "set_version": 1,
}  # fmt: skip
OPERATIONS = {
    "read_all": 6, "cursor": 6, "layout": 1, "auto_vacuum": 2, "journal_mode": 2, "locking_mode": 1, "copy_out": 2, "save": 1,
    "restore_by_backup": 1, "session": 4, "restore": 0.5, "recreate": 1, "new_leader": 1, "reconnect": 1, "rest": 3, "race": 0.2,
    "many_reads": 4, "requests": 1,
}  # fmt: skip


def ask(host, code):
    host.send(f"result = {code}")
    return host.receive()


class Workers:
    """The processes, and their cluster."""

    def __init__(self, folder, stack):
        self.addresses = [support.free_address() for _ in range(3)]
        cluster = {"cluster": ",".join(self.addresses)}
        self.settings = [
            {"address": address, "dir": folder / f"data{at}", **cluster} for at, address in enumerate(self.addresses)
        ]
        self.settings.append(cluster)
        self.hosts = [stack.enter_context(Host(marker(folder / f"{at}.db", **each))) for at, each in enumerate(self.settings)]
        for host in self.hosts:
            host.send("import twins; pairs = twins.Twins()")
            host.receive()
        self.client = stack.enter_context(libdqlitepy.Client(self.addresses))
        support.wait_until(lambda: [member.role for member in self.client.cluster()] == [libdqlitepy.VOTER] * 3, 120)
        self.hosts[0].send(f"node = libdqlitepy.Node({self.addresses[0]!r}, {str(folder / 'data0')!r}); node.start()")
        self.hosts[0].receive()

    def term(self):
        # The read makes the node learn the present term.
        self.hosts[0].sql("SELECT * FROM sqlite_schema")
        return ask(self.hosts[0], "node.metrics()['dqlitepy_node_term']['samples'][0]['value']")

    def move_leadership(self, chance):
        leader = self.client.leader()
        self.client.transfer(chance.choice([member.id for member in self.client.cluster() if member.address != leader]))


@dataclass
class Pair:
    """A connection to each of the two databases, in one worker."""

    name: str
    worker: int
    kind: str
    is_in_transaction: bool = False
    is_exclusive: bool = False
    has_undone: bool = False

    @property
    def schema(self):
        return "shared" if self.kind == "attached" else "main"


class Round:
    def __init__(self, workers, folder, seed, counts):
        self.workers, self.folder, self.counts, self.history = workers, folder, counts, []
        self.chance = chance = random.Random(seed)
        self.statements, self.term = Statements(chance), workers.term()
        self.markers = [
            str(marker(folder / f"{at}.db", database=f"db{seed}", **each)) for at, each in enumerate(workers.settings)
        ]
        self.file, self.saved = str(folder / "plain.db"), str(folder / "saved.db")
        self.plain = connect(self.file)
        self.plain.executescript("PRAGMA journal_mode = WAL; PRAGMA synchronous = OFF")
        self.database, self.sessions, self.conflicts = f"db{seed}", [], 0
        # Each round leaves some kinds of operations out and prefers others, so that rare sequences become common in some rounds.
        self.weights = {name: weight * chance.choice([0, 0, 1, 1, 4]) for name, weight in {**STATEMENTS, **OPERATIONS}.items()}
        self.weights.update(select=STATEMENTS["select"], insert=STATEMENTS["insert"])
        kinds = ["alone", "main", "attached"]
        self.pairs = [Pair(f"c{at}", chance.randrange(4), chance.choice(kinds)) for at in range(chance.randint(2, 5))]

    @property
    def on_leader(self):
        """Returns one of two sessions."""
        while len(self.sessions) < 2:
            self.sessions.append(libdqlitepy.connect(addresses=self.workers.addresses, database=self.database, autocommit=True))
        return self.chance.choice(self.sessions)

    def delete_database(self, closes_sessions):
        """A node frees a deleted database only without connections. A new one then starts its schema cookie again."""
        self.on_leader.executescript("BEGIN IMMEDIATE; PRAGMA delete_database; COMMIT")
        while closes_sessions and self.sessions:
            self.sessions.pop().close()

    def play(self):
        for sql in self.statements.tables():
            self.run_session(sql)
        self.save()
        for pair in self.pairs:
            self.reconnect(pair)
        pair = self.pairs[0]
        if self.chance.random() < 0.3:
            self.sql(pair, "PRAGMA {s}.auto_vacuum = FULL")
            self.sql(pair, "VACUUM {s}")
        for name in self.chance.choices(list(self.weights), list(self.weights.values()), k=STEPS):
            pair = self.chance.choice([pair, self.chance.choice(self.pairs)])
            self.counts[name] += 1
            if name in STATEMENTS:
                self.sql(pair, getattr(self.statements, name)())
            else:
                getattr(self, name)(pair)
        self.rest_all()
        for pair in self.pairs:
            self.read_all(pair)
            self.sql(pair, "PRAGMA {s}.integrity_check")
        assert content(self.on_leader) == content(self.plain)

    def end(self):
        for host in self.workers.hosts:
            ask(host, "pairs.disconnect()")
        self.delete_database(closes_sessions=True)
        self.plain.close()
        for file in self.folder.iterdir():
            file.unlink()

    def call(self, pair, method, *arguments):
        return ask(self.workers.hosts[pair.worker], f"pairs.{method}(*{(pair.name, *arguments)!r})")

    def run_on(self, sides, pair, *operation):
        outcomes = self.call(pair, "run", sides, *operation)
        self.history.append(f"{pair.name} ({pair.kind}, worker {pair.worker}, {sides}) {operation!r:.300}: {outcomes[0]}")
        pair.is_in_transaction = outcomes[0][2]
        return outcomes

    def run(self, pair, *operation):
        """Runs an operation on both sides, and returns whether it has succeeded."""
        if pair.is_exclusive:
            (ours,) = self.run_on([REPLICATED], pair, *operation)
            # If SQLite cannot check whether its schema is current, it reports the error that the old schema gives.
            if ours[0] != "ok" and "locking_mode" in self.call(pair, "cause"):
                self.reconnect(pair)
                return False
            (files,) = self.run_on([PLAIN], pair, *operation)
        else:
            ours, files = self.run_on(BOTH, pair, *operation)
        assert ours == files, f"{operation!r:.300} {self.call(pair, 'cause')}"
        self.conflicts += ours[0] == "SQLITE_BUSY_SNAPSHOT"
        self.counts[ours[0]] += 1
        return ours[0] == "ok"

    def text(self, pair, sql):
        return f"{sql.replace('{s}', pair.schema)} /* {self.conflicts} */"

    def sql(self, pair, sql):
        if sql.startswith(("COMMIT", "RELEASE")) and pair.has_undone and pair.is_in_transaction:
            self.run(pair, "sql", self.text(pair, self.statements.set_version()))
        succeeded = self.run(pair, "sql", self.text(pair, sql))
        pair.has_undone = pair.is_in_transaction and (pair.has_undone or sql.startswith(("ROLLBACK TO", "INSERT OR")))
        return succeeded

    def is_unlocked(self):
        try:
            self.plain.executescript("BEGIN IMMEDIATE; ROLLBACK")
        except sqlite3.OperationalError:
            return False
        return True

    def rest_all(self):
        for pair in self.pairs:
            self.rest(pair)

    def run_session(self, sql):
        self.history.append(f"session {sql!r:.300}")
        outcomes = []
        for db in (self.on_leader, self.plain):
            try:
                cursor = db.execute(sql.replace("{s}", "main"))
                outcomes.append(digest(cursor.fetchall()) if cursor.description else None)
            except (sqlite3.Error, libdqlitepy.Error) as error:
                outcomes.append(error.sqlite_errorname)
        assert outcomes[0] == outcomes[1], sql

    def move_leadership(self):
        self.history.append("new leader")
        self.workers.move_leadership(self.chance)
        self.term += 1

    def replace_file(self, source):
        with closing(source):
            source.backup(self.plain)

    # The operations.

    def reconnect(self, pair):
        self.history.append(f"{pair.name} connects")
        self.call(pair, "connect", pair.kind, [self.markers[pair.worker], self.file], str(self.folder))
        pair.is_in_transaction = pair.is_exclusive = pair.has_undone = False

    def rest(self, pair):
        self.run(pair, "rest")

    def read_all(self, pair):
        self.run(pair, "succeeds", self.text(pair, "SELECT 1 FROM {s}.counter"))
        self.run(pair, "content")

    def many_reads(self, pair):
        """Makes the extension presume that the next statement reads too."""
        self.run(pair, "repeat", self.text(pair, "SELECT value FROM {s}.counter"), 12)
        if self.chance.random() < 0.3:
            self.cursor(pair)
        if self.chance.random() < 0.5:
            self.session(pair)
        self.sql(pair, getattr(self.statements, self.chance.choice(list(STATEMENTS)))())

    def requests(self, pair):
        """Runs transactions that read first, each on a new connection, while another connection may try to write."""
        self.rest_all()
        other = self.chance.choice([it for it in self.pairs if it is not pair])
        self.reconnect(other)
        first, locks_early = f"SELECT value, {len(self.history)} FROM {pair.schema}.counter", False
        for _ in range(5):
            self.reconnect(pair)
            self.run(pair, "sql", "BEGIN")
            has_read = self.run(pair, "sql", first)
            is_outrun = self.chance.random() < 0.7 and self.sql(other, self.statements.set_version())
            writes = self.chance.random() < 0.7
            if writes:
                self.sql(pair, self.statements.set_version())
            self.sql(pair, self.chance.choice(["COMMIT", "ROLLBACK"]))
            self.counts["early locks"] += locks_early
            locks_early = has_read and writes and (locks_early or is_outrun)

    def cursor(self, pair):
        number, query = self.chance.randrange(2), self.text(pair, self.statements.select())
        self.run(
            pair, *self.chance.choice([("open", number, query), ("fetch", number, 1), ("fetch", number, 9), ("close", number)])
        )

    def layout(self, pair):
        if not pair.is_in_transaction:
            self.run(pair, "close")
            self.run(pair, "succeeds", self.text(pair, self.statements.layout()))

    def auto_vacuum(self, pair):
        # A connection answers with the mode that it saw in its last transaction.
        self.read_all(pair)
        self.sql(pair, "PRAGMA {s}.auto_vacuum")
        if self.run(pair, "succeeds", self.text(pair, self.statements.auto_vacuum())):
            self.sql(pair, self.statements.set_version())

    def journal_mode(self, pair):
        self.rest(pair)
        safe = ["delete", "truncate", "persist", "memory", "wal", "wal"]
        mode, schema = self.chance.choice([*safe, "off", "off"]), self.chance.choice(["", "{s}."])
        # OFF reaches plain files, where it leaves ROLLBACK undefined.
        modes = [mode, self.chance.choice(safe)] if mode == "off" and (pair.kind, schema) == ("attached", "") else [mode]
        for mode in modes if not pair.is_exclusive else []:
            (outcome,) = self.run_on([REPLICATED], pair, "sql", self.text(pair, f"PRAGMA {schema}journal_mode = {mode}"))
            assert outcome == ("ok", (repr([(mode,)]), -1), False), self.call(pair, "cause")
            # That PRAGMA reads the schema unless it is cached, and later errors depend on how old a connection's schema is.
            self.run_on([PLAIN], pair, "succeeds", self.text(pair, f"PRAGMA {schema}journal_mode"))

    def locking_mode(self, pair):
        self.rest(pair)
        schema = self.chance.choice(["", "{s}."])
        (outcome,) = self.run_on([REPLICATED], pair, "sql", self.text(pair, f"PRAGMA {schema}locking_mode = EXCLUSIVE"))
        assert outcome[0] == "ok"
        pair.is_exclusive |= (pair.kind, schema) == ("attached", "")

    def copy_out(self, pair):
        # Python's backup waits for ever while its source has a write transaction.
        self.run(pair, "vacuum_into" if pair.is_in_transaction else self.chance.choice(["vacuum_into", "back_up"]))

    def save(self, _=None):
        with closing(connect(self.saved)) as copy:
            self.plain.backup(copy)

    def restore_by_backup(self, pair):
        self.rest(pair)
        if pair.kind != "attached" and self.is_unlocked():
            self.run(pair, "restore", self.saved)

    def session(self, _):
        name = self.chance.choice(["select", "insert", "update", "delete", "schema_change", "vacuum"])
        if name == "select" or self.is_unlocked():
            self.run_session(getattr(self.statements, name)())

    def restore(self, _):
        self.rest_all()
        self.history.append("restore")
        self.on_leader.restore(self.saved, replace=True)
        self.replace_file(connect(self.saved))

    def recreate(self, pair):
        self.rest_all()
        if self.chance.random() < 0.3:
            self.move_leadership()
        self.history.append("delete the database")
        self.delete_database(closes_sessions=self.chance.random() < 0.7)
        empty = connect(":memory:")
        empty.execute("PRAGMA user_version = 0")
        self.replace_file(empty)
        by_session = self.chance.random() < 0.3
        if pair.is_exclusive or self.chance.random() < 0.5:
            self.reconnect(pair)
        for sql in self.statements.tables():
            self.run_session(sql) if by_session else self.sql(pair, sql)

    def new_leader(self, pair):
        """Moves the leadership while `pair` keeps its transaction, and then commits that, perhaps after another writer."""
        if self.is_unlocked() or not pair.is_in_transaction or pair.is_exclusive:
            self.rest_all()
            for sql in self.chance.sample([self.statements.insert(), self.statements.private(), self.statements.update()], 2):
                if not pair.is_in_transaction:
                    self.sql(pair, "BEGIN")
                self.sql(pair, sql)
        for other in self.pairs:
            self.run(other, "close" if other is pair else "rest")
        self.move_leadership()
        if not pair.is_in_transaction or self.is_unlocked() or self.chance.random() < 0.3:
            return self.sql(pair, "COMMIT")
        write = self.statements.set_version().replace("{s}", "main")
        self.on_leader.execute(write)
        (outcome,) = self.run_on([REPLICATED], pair, "sql", "COMMIT")
        # A transaction that has changed nothing may succeed. If any other did, the file would lack its changes from now on.
        assert outcome[0] in ("ok", "SQLITE_IOERR_WRITE"), outcome
        self.run_on([PLAIN], pair, "rest")
        self.plain.execute(write)
        self.counts["overtaken"] += 1
        # A commit to several files is not atomic.
        if pair.kind != "alone":
            self.run_on(BOTH, pair, "succeeds", "DELETE FROM private")
        self.run_on(BOTH, pair, "succeeds", "DROP TABLE IF EXISTS scratch")

    def race(self, _):
        """Lets threads of all workers write at the same time."""
        self.rest_all()
        self.history.append("race")
        for host, path in zip(self.workers.hosts, self.markers, strict=True):
            host.send(f"result = twins.increment({path!r}, 3, 4)")
        assert [host.receive() for host in self.workers.hosts] == [[]] * 4
        ((value,),) = self.plain.execute("SELECT value + 4 * 3 * 4 FROM counter").fetchall()
        self.plain.execute("UPDATE counter SET value = ?, text = ?", [value, str(value) * 900])
        self.run_session("SELECT * FROM counter")


def play(workers, folder, seed, counts):
    game = Round(workers, folder, seed, counts)
    try:
        game.play()
        counts["rounds"] += 1
    except (AssertionError, libdqlitepy.Error) as difference:
        # An election that the round has not asked for takes the write lock away, which never happens to a file.
        if workers.term() == game.term:
            print("\n".join(game.history[-80:]))
            pytest.fail(f"DIFFERENTIAL_SEED={seed} differs from the file: {difference}")
        counts["rounds ended by an election"] += 1
    game.end()


@pytest.mark.parametrize("first", [FIRST_SEED, pytest.param(FIRST_SEED + 1000, marks=pytest.mark.long)])
@pytest.mark.needs("sqlite_errorcode")
def test_random_operations_give_the_results_of_a_file(tmp_path, first):
    counts, folder = Counter(), Path(tmp_path / "round")
    folder.mkdir()
    with ExitStack() as stack:
        workers = Workers(tmp_path, stack)
        deadline = time.monotonic() + SECONDS
        for seed in range(first, first + 10_000_000):
            play(workers, folder, seed, counts)
            if time.monotonic() > deadline and (counts["rounds"] >= ROUNDS or seed > first + 20 * ROUNDS):
                break
    print(f"seeds {first} to {seed}: {dict(counts)}")
    assert counts["rounds"] > 0
