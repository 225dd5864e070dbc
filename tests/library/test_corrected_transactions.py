"""Threads run random transactions through dqlitepy with the wheel's corrections. A ledger says which rows must and may exist."""

import collections
import contextlib
import importlib
import random
import threading
from concurrent.futures import ThreadPoolExecutor

import dqlitepy
import sqlalchemy as sa
import support
from support.corrections import corrected
from support.harness import voters
from support.seeds import chosen_seed

SCHEMA = "CREATE TABLE t (id TEXT PRIMARY KEY, key, parent REFERENCES t DEFERRABLE INITIALLY DEFERRED)"
DATABASES = ("other.db", "main.db")
THREADS, STEPS = 4, 60
# The numbers of rows that a key may have in the end.
ABSENT, SINGLE, PAIR = {0}, {1}, {2}


class Bank:
    def __init__(self, package, node):
        self.dbapi, self.node = package.dbapi, node
        self.errors = package.dbapi.Error, package.DqliteError, sa.exc.SQLAlchemyError
        self.ledger, self.faults, self.done = {}, [], collections.Counter()
        self.is_failing_over = False
        # All threads' calls on the Node join its transaction.
        self.node_turn = threading.Lock()
        for database in DATABASES:
            node.open_db(database)
            node.exec(SCHEMA)
        importlib.import_module(f"{package.__name__}.sqlalchemy").register_dqlite_node(node)
        self.engine = sa.create_engine(f"{'dqlite' if package is dqlitepy else 'corrected'}:///main.db")

    def connect(self):
        return {database: self.dbapi.connect(self.node, database) for database in DATABASES}

    def work(self, seed, connections, halfway):
        rng = random.Random(seed)
        kinds = [self.on_connection, self.on_connection, self.on_engine, self.joined, self.on_node, self.alone, self.read]
        kinds += [self.ended_by_node, self.ended_by_sql]
        for step in range(STEPS):
            key, kind, database = f"{seed}-{step}", rng.choice(kinds), rng.choice(DATABASES)
            if step == STEPS // 2:
                halfway(connections["main.db"], key + "-lost")
            try:
                kind(connections, database, key, rng.choice(["commit", "commit", "rollback", "orphan", "conflict"]))
                self.done[kind.__name__] += 1
            except self.errors as error:
                if not self.is_failing_over:
                    self.faults.append(f"{key}: {error}")

    def transaction(self, database, key, plan, execute, commit, rollback):
        self.ledger[database, key] = ABSENT
        insert = "INSERT INTO t VALUES (?, ?, ?)"
        try:
            execute(insert, (key + "a", key, None))
            execute(insert, (key + "b", key, "missing" if plan == "orphan" else key + "a"))
            if plan == "conflict":
                with contextlib.suppress(*self.errors):
                    execute("INSERT OR ROLLBACK INTO t VALUES (?, ?, ?)", (key + "a", key, None))
        except self.errors:
            rollback()
            raise
        if plan == "rollback":
            return rollback()
        try:
            commit()
        except self.errors as error:
            if plan == "commit":
                self.ledger[database, key] = ABSENT | PAIR if "code 101" in str(error) else ABSENT
                raise
        else:
            self.ledger[database, key] = PAIR

    def on_connection(self, connections, database, key, plan):
        connection = connections[database]
        connection.begin()
        self.transaction(database, key, plan, connection.cursor().execute, connection.commit, connection.rollback)

    def on_engine(self, _connections, _database, key, plan):
        with self.engine.connect() as core:
            self.transaction("main.db", key, plan, core.exec_driver_sql, core.commit, core.rollback)

    def joined(self, connections, _database, key, plan):
        connection = connections["main.db"]
        with self.node_turn:
            self.node.begin()
            self.transaction("main.db", key, plan, connection.cursor().execute, connection.commit, self.node.rollback)

    def ended_by_node(self, _connections, _database, key, plan):
        """The program handles a failed node.commit() without a rollback, and goes on."""

        def execute(sql, values):
            with self.engine.begin() as core:
                core.exec_driver_sql(sql, values)

        with self.node_turn:
            self.node.begin()
            self.transaction("main.db", key, plan.replace("conflict", "orphan"), execute, self.node.commit, self.node.rollback)
            self.ledger["main.db", key + "+"] = ABSENT | SINGLE
            execute("INSERT INTO t VALUES (?, ?, NULL)", (key + "+", key + "+"))
            self.ledger["main.db", key + "+"] = SINGLE

    def ended_by_sql(self, connections, database, key, plan):
        """The program sends its own BEGIN and ROLLBACK, and goes on."""
        execute = connections[database].cursor().execute
        execute("BEGIN")
        commit = (lambda: execute("COMMIT")) if plan == "orphan" else connections[database].commit
        self.transaction(database, key, plan, execute, commit, lambda: execute("ROLLBACK"))
        self.alone(connections, database, key + "+", plan)

    def on_node(self, _connections, _database, key, _plan):
        self.ledger["main.db", key] = ABSENT | SINGLE
        with self.node_turn:
            self.node.exec(f"INSERT INTO t VALUES ('{key}', '{key}', NULL)")
        self.ledger["main.db", key] = SINGLE

    def alone(self, connections, database, key, _plan):
        self.ledger[database, key] = ABSENT | SINGLE
        connections[database].cursor().execute("INSERT INTO t VALUES (?, ?, NULL)", (key, key))
        self.ledger[database, key] = SINGLE

    def read(self, connections, database, _key, _plan):
        halves = "SELECT key FROM t WHERE id <> key GROUP BY key HAVING count(*) <> 2 OR max(parent) = 'missing'"
        seen = connections[database].cursor().execute(halves).fetchall()
        with self.node_turn:
            seen += self.node.query(halves)
        self.faults += [f"a reader has seen {row}" for row in seen]

    def run(self, halfway=lambda *_: None):
        """Returns the differences from the ledger, and other faults."""
        connections = [self.connect() for _ in range(THREADS)]
        with ThreadPoolExecutor(THREADS) as pool:
            actions = [halfway, *[lambda *_: None] * (THREADS - 1)]
            list(pool.map(self.work, range(chosen_seed(1), chosen_seed(1) + THREADS), connections, actions))
        self.engine.dispose()
        stored = collections.Counter()
        for database in DATABASES:
            self.node.open_db(database)
            stored.update((database, row["key"]) for row in self.node.query("SELECT key FROM t"))
        wrong = [key for key in {*stored, *self.ledger} if stored[key] not in self.ledger.get(key, ABSENT)]
        return [f"{key} has {stored[key]} rows, not {self.ledger.get(key)}" for key in wrong], self.faults


@contextlib.contextmanager
def running(package, *arguments, **options):
    node = package.Node(*arguments, **options)
    try:
        node.start()
        yield node
    finally:
        support.end(node)


def test_random_transactions_during_a_failover(tmp_path):
    with voters(tmp_path) as members:
        leader, own = members[1], members[3]
        own.kill()
        with running(corrected(), own.address, own.dir, node_id=3, cluster=members.addresses) as node:
            members.make_leader(leader, embedded=[own])
            bank = Bank(corrected(), node)

            def fail_over(connection, key):
                def kill_and_commit():
                    bank.is_failing_over = True
                    leader.kill()
                    connection.commit()

                connection.begin()
                with contextlib.suppress(bank.dbapi.OperationalError):
                    bank.transaction("main.db", key, "commit", connection.cursor().execute, kill_and_commit, connection.rollback)

            assert bank.run(fail_over) == ([], [])
            assert not leader.alive and len(bank.done) == 8
            # A failover ends at most a few transactions of each thread.
            assert bank.done.total() >= THREADS * (STEPS - 3), bank.done


def test_the_ledger_differs_without_the_corrections(tmp_path, address):
    with running(dqlitepy, address, tmp_path) as node:
        differences, _ = Bank(dqlitepy, node).run()
    assert differences
