"""Random requests on several streams, databases and members give the results of sqlite3, and no other error.

Each request goes to a random member. While a stream has a transaction, the others of its database only read, so no replay has a
reason to fail. DQLITEPY_TEST_HRANA="7 50" gives the seed and the number of faults of the long case.
"""

import base64
import json
import os
import random
import re
import threading
import time
from collections import Counter

import pytest
from support.seeds import chosen_seed

from .model import Failure, Model, outcome, outcome_of_cursor
from .raw import (
    CLOSE,
    GET_AUTOCOMMIT,
    LOST,
    Client,
    batch,
    close_sql,
    execute,
    negated,
    sequence,
    statement,
    store_sql,
    succeeded,
    transaction,
)
from .servers import new_database

SEED, FAULTS = map(int, os.environ.get("DQLITEPY_TEST_HRANA", f"{chosen_seed(1)} 15").split())
IDLE_TRANSACTION, IDLE_SESSION = 10, 60

SCHEMA = [
    "CREATE TABLE parent(id INTEGER PRIMARY KEY, value, count DEFAULT 0)",
    "CREATE TABLE child(parent REFERENCES parent ON DELETE CASCADE, at DATETIME NOT NULL, flag BOOLEAN)",
]
CONTENT = [f"SELECT rowid AS id, * FROM {table} ORDER BY 1" for table in ("parent", "child", "extra")]
READS = [
    *CONTENT,
    "SELECT value, typeof(value), :value AS given FROM parent WHERE id = :key",
    "SELECT abs(-9223372036854775807 - (id = :key)) AS large FROM parent",
    "PRAGMA foreign_keys",
    "PRAGMA foreign_keys = ON",
    "PRAGMA foreign_keys = OFF",
    "PRAGMA user_version",
    "nonsense",
    "ROLLBACK",
]
WRITES = [
    *(f"INSERT OR {way} INTO parent(id, value) VALUES (:key, :value)" for way in ("ABORT", "IGNORE", "REPLACE", "ROLLBACK")),
    "INSERT OR FAIL INTO parent(id) VALUES (:key + 1), (:key)",
    "INSERT INTO child VALUES (:key, :value, :value)",
    "INSERT INTO child SELECT id, value, count FROM parent WHERE id = :key RETURNING at, flag",
    "UPDATE parent SET count = count + 1",
    "UPDATE parent SET value = :value WHERE id = :key RETURNING count",
    "DELETE FROM parent WHERE id IN (:key, :key + 1)",
    "CREATE TABLE extra(a)",
    "ALTER TABLE extra ADD b DEFAULT 'new'",
    "INSERT INTO extra(a) VALUES (:value)",
    "DROP TABLE extra",
]
# These rarely fail, so that a long batch gets far.
SAFE_WRITES = [it for it in WRITES if re.search("IGNORE|REPLACE|count \\+|DELETE", it)]
CONTROLS = ["BEGIN", "BEGIN IMMEDIATE", "COMMIT", "COMMIT", "SAVEPOINT s", "RELEASE s", "ROLLBACK TO s"]


class Requests:
    """Makes the random requests of one pipeline."""

    def __init__(self, rng, may_write, stored):
        self.rng, self.may_write, self.stored = rng, may_write, dict(stored)
        self.texts = READS + (2 * WRITES + CONTROLS) * may_write

    def value(self):
        rng = self.rng
        text = "".join(rng.choices("a'\"\\\n;{é😀", k=rng.randrange(6)))
        return rng.choice([None, rng.randrange(-(2**63), 2**63), rng.uniform(-9, 9), 2.0, text, rng.randbytes(rng.randrange(5))])

    def literal(self, texts):
        return re.sub(r":\w+", lambda _: str(self.rng.randrange(8)), self.rng.choice(texts))

    def statement(self, texts=None):
        rng, texts = self.rng, texts or self.texts
        source = rng.choice(texts + 5 * [number for number, sql in self.stored.items() if sql in texts])
        values = {"key": rng.randrange(8), "value": self.value()}
        names = re.findall(r":(\w+)", self.stored.get(source, source))
        fields = rng.choice([{}, {}, {"want_rows": True}, {"want_rows": False}])
        if isinstance(source, str) and rng.random() < 0.5:
            return statement(re.sub(r":\w+", "?", source), *map(values.get, names), **fields)
        return statement(source, named={name: values[name] for name in names}, **fields)

    def condition(self, step, depth=3):
        match self.rng.choice(["is_autocommit"] + ["ok", "ok", "error"] * bool(step) + ["not", "and", "or"] * bool(depth)):
            case "ok" | "error" as kind:
                return {"type": kind, "step": self.rng.randrange(step)}
            case "and" | "or" as kind:
                return {"type": kind, "conds": [self.condition(step, depth - 1) for _ in range(self.rng.randrange(4))]}
            case "not":
                return negated(self.condition(step, depth - 1))
        return {"type": "is_autocommit"}

    def long_batch(self):
        """Some stay open or commit after a failed step, so that a write shows if it has run although it was skipped."""
        rng = self.rng
        kinds = rng.choices([SAFE_WRITES, WRITES, self.texts], [30, 4, 1], k=rng.randrange(20, 80))
        steps = [{"stmt": self.statement(texts)} for texts in kinds]
        if rng.random() < 0.3:
            return transaction(*steps)
        for number, it in enumerate(steps):
            if rng.random() < 0.9:
                it["condition"] = succeeded(number) if rng.random() < 0.9 else self.condition(number + 1)
        return batch("BEGIN", *steps, CONTENT[0], *rng.choice([[], ["COMMIT"]]))

    def batch(self):
        if self.may_write and self.rng.random() < 0.3:
            return self.long_batch()
        count = self.rng.randrange(6)
        if self.may_write and self.rng.random() < 0.3:
            return transaction(*(self.literal(WRITES) for _ in range(count)))
        conditions = [self.rng.choice([{}, {"condition": self.condition(step)}]) for step in range(count)]
        return batch(*({"stmt": self.statement()} | it for it in conditions))

    def request(self):
        match self.rng.randrange(10):
            case 0 | 1:
                return self.batch()
            case 2:
                return sequence(";\n".join(self.literal(self.texts) for _ in range(self.rng.randint(1, 4))))
            case 3:
                return GET_AUTOCOMMIT
            case 4:
                if self.stored.pop(number := self.rng.randrange(2), None):
                    return close_sql(number)
                return store_sql(number, self.stored.setdefault(number, self.rng.choice(CONTENT + WRITES)))
        return {"type": "execute", "stmt": self.statement()}

    def pipeline(self):
        requests = [self.request() for _ in range(self.rng.randint(1, 3))]
        last = self.rng.choice([CONTENT[0], "BEGIN", "SAVEPOINT s", "PRAGMA foreign_keys = OFF"])
        return requests + [execute(last), CLOSE] * (self.rng.random() < 0.15)


class Stream:
    def __init__(self, client, file, term):
        self.client, self.model, self.sent = client, Model(file), time.monotonic()
        # The term in which its counters began. None if they may be lost with the session.
        self.term = term

    def lives_on(self, member):
        home = self.client.baton and json.loads(base64.urlsafe_b64decode(self.client.baton + "=="))["home"]
        return home and home["member"] == member.id


class Trial:
    def __init__(self, cluster, folder, seed, client=Client):
        print("seed", seed)
        self.cluster, self.rng, self.counts, self.streams = cluster, random.Random(seed), Counter(), []
        self.term = self.read_term()
        for name in (new_database(), new_database()):
            self.streams += [Stream(client(cluster[1].sql, cluster.token(name)), folder / name, self.term) for _ in range(3)]
            self.compare(self.streams[-1], [batch(*SCHEMA), CLOSE])

    def read_term(self):
        return self.cluster.status(self.cluster.leader())["term"]

    def exchange(self, stream, requests, as_cursor=False):
        """Returns the outcomes of the model and of the server."""
        model, before, stream.sent = stream.model, stream.sent, time.monotonic()
        self.cluster.note(f"stream {self.streams.index(stream)} at {stream.client.address}: {requests}")
        version = self.rng.choice([2, 3])
        model.is_guarded = as_cursor or version == 2
        if as_cursor:
            steps = requests[0]["batch"]["steps"]
            found = [outcome_of_cursor(stream.client.cursor(*steps), len(steps))]
        else:
            found = [outcome(result) for result in stream.client.pipeline(*requests, path=f"/v{version}/pipeline")]
        may_have_expired = time.monotonic() - before > (IDLE_TRANSACTION if model.in_transaction else IDLE_SESSION)
        if may_have_expired and ("SQL_NOT_FOUND" in str(found) or (LOST in str(found) and not model.is_lost)):
            self.counts["expired"] += 1
            model.lose_session()
        expected = model.answers(requests)
        if may_have_expired:
            model.texts, stream.term = {}, None
        if CLOSE in requests:
            stream.term = self.term
        self.counts.update(re.findall(r"Success|(?<=code=')\w+", str(found)))
        return expected, found

    def compare(self, stream, requests, as_cursor=False):
        expected, found = self.exchange(stream, requests, as_cursor)
        for request, wanted, got in zip(requests, expected, found, strict=True):
            assert wanted == got, f"differs from sqlite3: {request}\nexpected {wanted}\nfound {got}"

    def compare_counter(self, stream):
        """A counter may be reported as lost after a fault."""
        sql = f"SELECT {self.rng.choice(['last_insert_rowid', 'changes', 'total_changes'])}()"
        expected, found = self.exchange(stream, [execute(sql)])
        if [Failure("DQLITEPY_SETTINGS_LOST")] == found and stream.term != self.read_term():
            self.compare(stream, [CLOSE])
        else:
            assert expected == found, f"differs from sqlite3: {sql}"

    def run(self, steps, without=()):
        members = [it for it in self.cluster.nodes if it not in without]
        streams = [it for it in self.streams if it not in without]
        for _ in range(steps if streams else 0):
            stream = self.rng.choice(streams + 2 * [it for it in streams if it.model.in_transaction])
            stream.client.move(self.rng.choice(members).sql)
            rivals = [it.model for it in self.streams if it is not stream and it.model.file == stream.model.file]
            requests = Requests(self.rng, not any(it.db.in_transaction for it in rivals), stream.model.texts)
            match self.rng.randrange(10):
                # A replay cannot restore the counters from before its transaction, nor the guard those of a failed script.
                case 0 if not stream.model.in_transaction and not stream.model.guarded_losses:
                    self.compare_counter(stream)
                case 1 | 2:
                    self.compare(stream, [requests.batch()], as_cursor=True)
                case _:
                    self.compare(stream, requests.pipeline())

    def fault(self):
        """The fault meets running requests, except on a killed member: their outcome would be unknown."""
        leader, target = self.cluster.settle(), self.rng.choice(self.cluster.nodes)
        victim = self.rng.choice([leader, target, None])
        orphans = [it for it in self.streams if victim and it.lives_on(victim)]
        action = victim.kill if victim else lambda: self.cluster.make_leader(target)
        timer = threading.Timer(self.rng.uniform(0, 0.03), action)
        timer.start()
        self.run(15, without=[victim, *orphans])
        timer.join()
        for stream in orphans:
            stream.model.lose_session()
            stream.term = None
        self.run(15, without=[victim])
        self.cluster.start()
        self.term = self.read_term()

    def finish(self):
        for stream in self.streams:
            self.compare(stream, [CLOSE])
        for stream, member in zip(self.streams, 2 * self.cluster.nodes, strict=True):
            stream.client.move(member.sql)
            self.compare(stream, [batch(*CONTENT), CLOSE])
        print(dict(self.counts))


def test_random_requests(trio, tmp_path):
    trial = Trial(trio, tmp_path, SEED)
    trial.run(120)
    trial.finish()
    assert all(trial.counts[it] for it in ("Success", "SQLITE_ERROR", "SQLITE_CONSTRAINT"))


def test_a_new_leader_keeps_the_changes_of_a_failed_statement_or_reports_their_loss(trio, database):
    follower = next(it for it in trio.nodes if it is not trio.leader())
    client = follower.client(database)
    client.ok(execute("CREATE TABLE t(a UNIQUE)"), CLOSE)
    client.pipeline(execute("INSERT OR FAIL INTO t VALUES (1), (2), (1)"))
    assert client.sql("SELECT total_changes()") == [(2,)]
    total = execute("SELECT total_changes()")
    before = outcome(*client.pipeline(total))
    trio.make_leader(follower)
    after = outcome(*client.pipeline(total))
    assert after in (before, Failure("DQLITEPY_SETTINGS_LOST"))


@pytest.mark.long
def test_random_requests_with_killed_members_and_new_leaders(trio, tmp_path):
    trial = Trial(trio, tmp_path, SEED)
    for _ in range(FAULTS):
        trial.run(30)
        trial.fault()
    trial.finish()


# Each bug replaces a pattern in the JSON of the requests.
BUGS = {
    "integers_pass_through_a_float": (r'(?<="value": ")\d{17,18}(?=")', lambda it: str(int(float(it[0])))),
    "a_skipped_step_counts_as_failed": (r'"error", ("step": \d+)', r'"not", "cond": {"type": "ok", \1}'),
    "a_long_batch_continues_after_a_failure": (r'"ok", "step": \d\d', '"and", "conds": []'),
    "a_write_is_applied_twice": (r"count \+ 1", "count + 2"),
    "streams_are_forgotten": (r'"baton": "[^"]+"', '"baton": null'),
    "a_needless_error": ("PRAGMA user_version", "PRAGMA locking_mode"),
}


@pytest.mark.long
@pytest.mark.parametrize("bug", BUGS)
def test_a_planted_bug_is_found(member, tmp_path, bug):
    class Faulty(Client):
        def send(self, method, path, body=None, headers=None):
            super().send(method, path, re.sub(*BUGS[bug], json.dumps(body)).encode(), headers)

    trial = Trial(member.cluster, tmp_path, 1, Faulty)
    with pytest.raises(AssertionError, match="differs from sqlite3"):
        trial.run(3000)
