"""The program of each host of test_shared_commits.py: a node, and threads that record every answer that they get."""

import json
import os
import random
import sqlite3
import threading
import time
import uuid
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager, suppress

import libdqlitepy

ACCOUNTS = 4
SCHEMA = f"""
CREATE TABLE ledger(id INTEGER PRIMARY KEY, tag, payer, payee, amount);
CREATE TABLE account(id INTEGER PRIMARY KEY, balance);
CREATE TABLE impossible(x NOT NULL);
INSERT INTO ledger VALUES (1, 'opening', 0, 0, 0);
INSERT INTO account VALUES {", ".join(f"({it}, 0)" for it in range(ACCOUNTS))};
"""
VIEW = "SELECT id, tag, (SELECT json_group_array(balance) FROM account) FROM ledger ORDER BY id DESC LIMIT 1"
ENTER = "INSERT INTO ledger(tag, payer, payee, amount) VALUES (?, ?, ?, ?)"
MOVE = "UPDATE account SET balance = balance + iif(id = ?, -1, 1) * ? WHERE id IN (?, ?)"
# Both statements reveal whether an entry exists: by an error, and by a count. COUNT changes no page, so its commit is empty.
VIOLATE = "INSERT INTO impossible SELECT NULL FROM ledger WHERE id = ? AND tag = ?"
COUNT = "UPDATE ledger SET amount = amount WHERE id = ? AND tag = ?"
QUESTIONS = ("audit", "violate", "count")
ERRORS = (libdqlitepy.Error, sqlite3.Error)
SQLITE_IOERR_FSYNC = 1034


class Branch:
    def __init__(self, host, addresses):
        self.host, self.pool, self.jobs = host, ThreadPoolExecutor(16), []
        self.keys = {"dir": f"data{host}", "address": addresses[host - 1], "cluster": addresses, "require_tls": False}
        if len(addresses) > 3:
            self.keys["voters"] = len(addresses)
        self.file = os.open("answers", os.O_WRONLY | os.O_APPEND | os.O_CREAT)
        self.db, self.stops, self.has_entered = self.connect("plain"), threading.Event(), threading.Event()
        self.newest = (1, "opening")  # the latest entry of a teller here, which may never be committed
        self.round, self.commits, self.reads_beside = None, 0, False
        libdqlitepy.register_vfs()

    def connect(self, form):
        if form == "extension":
            uri = f"file:bank?vfs=dqlitepy&cluster={','.join(self.keys['cluster'])}&local_node={self.keys['address']}"
            return sqlite3.connect(uri, uri=True, timeout=60, isolation_level=None, check_same_thread=False)
        options = {"autocommit": True, "timeout": 120, "busy_timeout": 60, "pipelined_commits": form == "pipelined"}
        return libdqlitepy.open("bank", sticky_leader=True, **self.keys, **options)

    def start(self, number, forms, seed, reads_beside):
        self.round, self.reads_beside = number, reads_beside
        self.stops.clear()
        for at, form in enumerate(forms):
            self.jobs.append(self.pool.submit(self.work, form, random.Random(f"{seed} {self.host} {at}")))

    def finish(self):
        while self.jobs:
            self.jobs.pop().result(200)

    def work(self, form, rng):
        with closing(self.connect(form)) as db:
            while not self.stops.is_set():
                self.serve(
                    db, form, rng.choice([*["transfer"] * 10, *["checked"] * 4, "undone", "read", "looked", *QUESTIONS]), rng
                )

    def lose_lease(self, form, seed):
        """Commits under a fence while its lease is released."""

        def work(db):
            with closing(db):
                for _ in range(100):
                    if self.serve(db, form, "fenced", rng) != "ok":
                        return
                    has_committed.set()
            raise AssertionError("the fence lets commits pass")

        rng, has_committed = random.Random(seed), threading.Event()
        with closing(self.connect(form)) as first, first.hold_lease(f"branch {self.host}", seconds=60) as held:
            job = self.pool.submit(work, held.connect())
            assert has_committed.wait(100), job
        job.result(200)

    def prepare_questions(self):
        """Returns a function that begins a transfer, and asks about it in each way while its commit is pending."""

        def ask(db, form, kind):
            with closing(db):
                (begins if kind == "transfer" else self.has_entered).wait(100)
                self.serve(db, form, kind, random.Random(0))

        begins = threading.Event()
        self.has_entered.clear()
        # A question that waits may keep the lock from the others, so each round has only one question.
        form, kind = [("whole", "violate"), ("pipelined", "count"), ("pipelined", "violate"), ("whole", "audit")][self.round % 4]
        for task in [("pipelined", "transfer"), (form, kind)]:
            db = self.connect(task[0])
            db.executescript("BEGIN IMMEDIATE; COMMIT")
            self.jobs.append(self.pool.submit(ask, db, *task))
        return begins.set

    def serve(self, db, form, kind, rng):
        tag, asked = uuid.uuid4().hex, self.newest
        (payer, payee), amount = rng.sample(range(ACCOUNTS), 2), rng.randrange(1, 100)
        transfer = [(ENTER, (tag, payer, payee, amount)), (MOVE, (payer, amount, payer, payee))]
        statements = {
            "transfer": transfer,
            "fenced": transfer,
            "checked": [(VIEW, ()), *transfer],
            "undone": [*transfer, (VIOLATE, (1, "opening"))],
            "read": [(VIEW, ())],
            "looked": [(VIEW, ())],
            "audit": [(VIEW, ()), (COUNT, (0, ""))],
            "violate": [(VIOLATE, asked)],
            "count": [(COUNT, asked)],
        }[kind]
        self.record(tag, host=self.host, round=self.round, form=form, kind=kind, asked=asked, began=time.monotonic())
        with self.outcome(db, tag) as ending:
            if form == "whole":
                for (sql, _), cursor in zip(statements, db.run_whole(statements), strict=True):
                    self.note(tag, sql, cursor)
            else:
                db.execute("BEGIN" if kind == "read" else "BEGIN IMMEDIATE")
                if kind != "read":
                    self.record(tag, locked=time.monotonic())
                for sql, values in statements:
                    self.note(tag, sql, db.execute(sql, values))
                if self.reads_beside and kind == "transfer" and rng.random() < 0.3:
                    self.record(tag, second=self.db.execute(VIEW).fetchall()[0])
                db.execute("ROLLBACK" if kind == "looked" else "COMMIT")
            self.commits += kind == "transfer"
        return ending["outcome"]

    def note(self, tag, sql, cursor):
        if sql == VIEW:
            self.record(tag, view=cursor.fetchall()[0])
        elif sql == ENTER:
            self.record(tag, rowid=cursor.lastrowid)
            self.newest = (cursor.lastrowid, tag)
            self.has_entered.set()
        elif sql in (MOVE, COUNT):
            self.record(tag, count=cursor.rowcount)

    @contextmanager
    def outcome(self, db, tag):
        ending = {"outcome": "ok"}
        try:
            yield ending
        except (libdqlitepy.IntegrityError, sqlite3.IntegrityError):
            ending["outcome"] = "violated"
        except ERRORS as error:
            # Before Python 3.11, sqlite3's errors have no code.
            code = getattr(error, "sqlite_errorcode", SQLITE_IOERR_FSYNC)
            is_unknown = getattr(error, "outcome_unknown", code == SQLITE_IOERR_FSYNC)
            ending.update(outcome="unknown" if is_unknown else "lost", error=repr(error))
        self.record(tag, ended=time.monotonic(), **ending)
        with suppress(*ERRORS):
            db.rollback()

    def record(self, tag, **facts):
        """Each answer is written at once, because the process may be killed before the next."""
        os.write(self.file, f"\n{json.dumps([tag, facts])}".encode())
