"""Draws random SQL for test_against_a_file.py. `{s}` stands for the schema of the shared database."""

from __future__ import annotations

import itertools


class Statements:
    def __init__(self, chance):
        self.chance, self.serial = chance, itertools.count(1)
        # Small databases shrink and grow by single pages, and large ones overflow caches.
        self.most_rows = chance.choice([1, 1, 4, 40])
        self.sizes = chance.sample([3, 200, 1500, 4500, 4500, 9000], 2)
        self.names = ["t0", "t1", "t2"][: chance.randint(1, 3)]

    def table(self):
        return "{s}." + self.chance.choice(self.names)

    def value(self):
        return f"printf('%.{self.chance.choice(self.sizes)}c', '{self.chance.choice('abcdefgh')}') || {next(self.serial)}"

    def some_rows(self):
        return self.chance.choice(["true", "true", "false", *(f"id % {n} = {self.chance.randrange(n)}" for n in (2, 3, 7))])

    def tables(self):
        """Creates all tables, in a random order."""
        names = self.chance.sample([*self.names, "counter"], len(self.names) + 1)
        return [self.create(name) for name in names] + ["INSERT INTO {s}.counter VALUES (0, printf('%.900c', '0'))"]

    def create(self, name):
        if name == "counter":
            return "CREATE TABLE {s}.counter(value, text)"
        return f"CREATE TABLE IF NOT EXISTS {{s}}.{name}(id INTEGER PRIMARY KEY, a, b UNIQUE)"

    def select(self):
        return f"SELECT * FROM {self.table()} WHERE {self.some_rows()} ORDER BY id"

    def insert(self):
        count = self.chance.randint(1, self.most_rows)
        numbers = f"WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT {count})"
        return f"{numbers} INSERT INTO {self.table()}(a) SELECT {self.value()} FROM n"

    def failing_insert(self):
        """Fails at its last row, after it has written pages."""
        unique = next(self.serial)
        rows = ", ".join(f"({self.value()}, {b})" for b in (unique, "NULL", unique))
        return f"INSERT OR {self.chance.choice(['ABORT', 'ABORT', 'FAIL', 'ROLLBACK'])} INTO {self.table()}(a, b) VALUES {rows}"

    def copy(self):
        return f"INSERT INTO {self.table()}(a) SELECT a FROM {self.table()} ORDER BY id LIMIT {self.most_rows}"

    def update(self):
        return f"UPDATE {self.table()} SET a = {self.chance.choice([self.value(), self.value(), 'a'])} WHERE {self.some_rows()}"

    def delete(self):
        return f"DELETE FROM {self.table()} WHERE {self.some_rows()}"

    def schema_change(self):
        name, number = self.chance.choice(self.names), self.chance.randrange(3)
        return self.chance.choice([
            self.create(name),
            self.create(name),
            f"DROP TABLE IF EXISTS {{s}}.{name}",
            f"CREATE INDEX IF NOT EXISTS {{s}}.i{number} ON {name}(a)",
            f"DROP INDEX IF EXISTS {{s}}.i{number}",
            f"ALTER TABLE {{s}}.{name} ADD COLUMN c{number} DEFAULT {number}",
            # Its text fills overflow pages of the schema table.
            f"CREATE VIEW IF NOT EXISTS {{s}}.v{number} AS SELECT '{'v' * 6000}{next(self.serial)}'",
            f"DROP VIEW IF EXISTS {{s}}.v{number}",
        ])  # fmt: skip

    def vacuum(self):
        return "VACUUM {s}"

    def set_version(self):
        return f"PRAGMA {{s}}.user_version = {next(self.serial)}"

    def transaction(self):
        return self.chance.choice(["BEGIN", "BEGIN", "BEGIN IMMEDIATE", "BEGIN EXCLUSIVE", "COMMIT", "COMMIT", "ROLLBACK"])

    def savepoint(self):
        return f"{self.chance.choice(['SAVEPOINT', 'SAVEPOINT', 'ROLLBACK TO', 'ROLLBACK TO', 'RELEASE'])} point"

    def temporary(self):
        return self.chance.choice([
            "CREATE TEMP TABLE IF NOT EXISTS scratch(a)",
            f"INSERT INTO scratch SELECT count(*) FROM {self.table()}",
            "SELECT * FROM scratch",
        ])  # fmt: skip

    def private(self):
        return self.chance.choice([f"INSERT INTO private SELECT count(*) FROM {self.table()}", "INSERT INTO private VALUES (1)"])

    def setting(self):
        """Returns a PRAGMA that changes no data."""
        return self.chance.choice([
            f"PRAGMA {{s}}.cache_size = {self.chance.choice([1, 5, 2000])}",
            f"PRAGMA {{s}}.cache_spill = {self.chance.choice([0, 1, 1])}",
            f"PRAGMA {{s}}.synchronous = {self.chance.choice(['OFF', 'NORMAL', 'FULL', 'EXTRA'])}",
            f"PRAGMA {{s}}.page_size = {self.chance.choice([512, 1024, 4096, 8192, 65536])}",
            f"PRAGMA {{s}}.secure_delete = {self.chance.choice(['ON', 'OFF', 'FAST'])}",
            f"PRAGMA {{s}}.journal_size_limit = {self.chance.choice([-1, 0, 5000])}",
            "PRAGMA {s}.max_page_count = 1000000",
            "PRAGMA {s}.page_size",
            "PRAGMA {s}.user_version",
            "PRAGMA {s}.integrity_check",
        ])  # fmt: skip

    def layout(self):
        """Returns a PRAGMA whose rows depend on the layout of pages, or on the WAL."""
        return self.chance.choice([
            "PRAGMA {s}.page_count",
            "PRAGMA {s}.freelist_count",
            "PRAGMA {s}.mmap_size = 1000000",
            "PRAGMA {s}.wal_checkpoint",
            "PRAGMA {s}.wal_autocheckpoint = 10",
        ])  # fmt: skip

    def auto_vacuum(self):
        return self.chance.choice(
            [*(f"PRAGMA {{s}}.auto_vacuum = {mode}" for mode in (0, 1, 1, 2)), "PRAGMA {s}.incremental_vacuum"]
        )
