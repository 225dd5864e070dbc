"""Runs each operation on two connections: one to a replicated database, and one to a plain file in WAL mode.

This code runs in the worker processes of test_against_a_file.py. Results are literals, so that they can be sent back.
"""

from __future__ import annotations

import hashlib
import sqlite3
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from pathlib import Path

REPLICATED, PLAIN = 0, 1


def connect(path, timeout=0):
    return sqlite3.connect(path, isolation_level=None, check_same_thread=False, timeout=timeout)


def digest(rows):
    """Shortens long values, so that a difference stays readable."""
    text = repr([tuple(row) for row in rows])
    return text if len(text) < 200 else f"{len(rows)} rows {text[:100]} {hashlib.sha1(text.encode()).hexdigest()}"


def content(db, schema="main"):
    """Returns a digest of everything in a database."""
    tables = db.execute(f"SELECT name, type, sql FROM {schema}.sqlite_schema ORDER BY name").fetchall()
    rows = [row for name, kind, _ in tables if kind == "table" for row in db.execute(f"SELECT * FROM {schema}.{name}")]
    return digest([*tables, *rows, *db.execute(f"PRAGMA {schema}.user_version")])


class Side:
    """One connection. `kind` says where the shared database is: "alone", "main" with a private one attached, or "attached"."""

    def __init__(self, kind, shared, private):
        self.private, self.cursors = Path(private), {}
        self.schema, own = ("shared", "main") if kind == "attached" else ("main", "own")
        self.db = connect(private if kind == "attached" else shared)
        if kind != "alone":
            self.db.execute("ATTACH ? AS ?", [shared, "shared"] if kind == "attached" else [private, own])
            self.db.execute(f"CREATE TABLE IF NOT EXISTS {own}.private(a)")

    def sql(self, text):
        cursor = self.db.execute(text)
        return digest(cursor.fetchall()), cursor.rowcount

    def succeeds(self, text):
        """For statements whose rows depend on the layout of pages."""
        self.db.execute(text).fetchall()

    def repeat(self, text, times):
        return [self.sql(text) for _ in range(times)]

    def open(self, number, text):
        self.close(number)
        self.cursors[number] = self.db.execute(text)

    def fetch(self, number, count):
        return digest(self.cursors[number].fetchmany(count)) if number in self.cursors else None

    def close(self, number=None):
        for each in [each for each in self.cursors if number in (each, None)]:
            self.cursors.pop(each).close()

    def rest(self):
        self.close()
        self.db.rollback()

    def content(self):
        return content(self.db, self.schema)

    def vacuum_into(self):
        copy = self.private.with_suffix(".copy")
        copy.unlink(missing_ok=True)
        self.db.execute(f"VACUUM {self.schema} INTO ?", [str(copy)])
        with closing(connect(copy)) as db:
            return content(db)

    def back_up(self):
        with closing(connect(":memory:")) as db:
            self.db.backup(db, pages=7, name=self.schema)
            return content(db)

    def restore(self, path):
        with closing(connect(path)) as db:
            db.backup(self.db)

    def cause(self):
        with suppress(sqlite3.Error):
            return str(self.db.execute(f"PRAGMA {self.schema}.dqlitepy_error").fetchall())

    def run(self, operation, arguments):
        """Returns the error's name or "ok", the result or the message, and whether a transaction is open."""
        try:
            outcome = "ok", getattr(self, operation)(*arguments)
        except sqlite3.Error as error:
            outcome = getattr(error, "sqlite_errorname", "Python"), str(error)
        return (*outcome, self.db.in_transaction)


class Twins:
    """All connections of a process, by name. Each pair has a thread of its own."""

    def __init__(self):
        self.pairs, self.threads = {}, {}

    def connect(self, name, kind, paths, folder):
        self.disconnect(name)
        for old in Path(folder).glob(f"{name}-*"):
            old.unlink()
        self.pairs[name] = [Side(kind, path, f"{folder}/{name}-{side}.db") for side, path in enumerate(paths)]
        self.threads[name] = ThreadPoolExecutor(1)
        self.pairs[name][PLAIN].db.execute("PRAGMA synchronous = OFF")
        # That PRAGMA has read the schema. A statement's error can depend on how old the connection's schema is.
        self.pairs[name][REPLICATED].db.execute("PRAGMA synchronous")

    def disconnect(self, name=None):
        for each in [each for each in self.pairs if name in (each, None)]:
            self.threads.pop(each).shutdown()
            for side in self.pairs.pop(each):
                side.close()
                side.db.close()

    def run(self, name, sides, operation, *arguments):
        def run_all():
            return [self.pairs[name][side].run(operation, arguments) for side in sides]

        return self.threads[name].submit(run_all).result()

    def cause(self, name):
        return self.pairs[name][REPLICATED].cause()


def increment(path, threads, times):
    """Lets threads add to the counter at the same time, each in its own way. Returns what went wrong."""
    faults = []

    def add_one(db, begin):
        if not begin:
            # With a temporary table the extension cannot know in advance that the statement writes to the shared database.
            db.execute("CREATE TEMP TABLE IF NOT EXISTS scratch(a)")
            db.execute("UPDATE counter SET value = value + 1, text = replace(printf('%.900c', 'x'), 'x', value + 1)")
            return
        db.execute(begin)
        ((value, text),) = db.execute("SELECT value, text FROM counter").fetchall()
        if text != str(value) * 900:
            faults.append(f"the counter {value} has the text {digest([[text]])}")
        db.execute("UPDATE counter SET value = ?, text = ?", [value + 1, str(value + 1) * 900])
        db.execute("COMMIT")

    def work(begin):
        with closing(connect(path, timeout=120)) as db:
            left = times
            for _ in range(100_000):
                try:
                    add_one(db, begin)
                    left -= 1
                except sqlite3.Error as error:
                    db.rollback()
                    if begin != "BEGIN" or not error.sqlite_errorname.startswith("SQLITE_BUSY"):
                        return faults.append(f"{error}: {db.execute('PRAGMA dqlitepy_error').fetchall()}")
                if not left:
                    return
            faults.append("a writer starves")

    running = [threading.Thread(target=work, args=[("BEGIN IMMEDIATE", "BEGIN", None)[at % 3]]) for at in range(threads)]
    for thread in running:
        thread.start()
    for thread in running:
        thread.join()
    return faults
