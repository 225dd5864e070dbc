"""The writer, the readers and the check of test_pending_storm.py. Plain SQLite computes each query's result after each write."""

import bisect
import contextlib
import heapq
import json
import random
import sqlite3
import threading
import time
from collections import Counter
from pathlib import Path

import libdqlitepy

TABLES = 4
KEYS = 60
SCHEMA = "".join(f"CREATE TABLE t{it} (id INTEGER PRIMARY KEY, n, pad); CREATE INDEX i{it} ON t{it} (n);" for it in range(TABLES))
SCHEMA += "CREATE VIEW v AS SELECT 0;"
FORMS = [
    "SELECT n, length(pad), substr(pad, -9) FROM {} WHERE id = 3",
    "SELECT n, length(pad), substr(pad, -9) FROM {} WHERE id = 47",
    "SELECT max(n) FROM {}",
    "SELECT count(*), sum(length(pad)) FROM {} WHERE id BETWEEN 20 AND 30",
]
QUERIES = ["SELECT * FROM v", *(form.format(f"t{it}") for it in range(TABLES) for form in FORMS)]


def in_background(work):
    """Repeats `work` until the result is called."""
    ends = threading.Event()

    def repeat():
        while not ends.is_set():
            work()

    thread = threading.Thread(target=repeat)
    thread.start()
    return lambda: (ends.set(), thread.join())


class Writer:
    """Each write can be repeated after an unknown outcome. `versions` has its beginning, its end and the results after it."""

    def __init__(self, connect, seed, folder):
        self.connect, self.dice, self.folder = connect, random.Random(seed), Path(folder)
        self.db, self.model = connect(), sqlite3.connect(":memory:", isolation_level=None, check_same_thread=False)
        self.versions, self.kinds = [], Counter()
        self.db.executescript(SCHEMA)
        self.model.executescript(SCHEMA)
        self.note(0, time.monotonic())
        self.save()

    def note(self, began, ended):
        self.versions.append((began, ended, [repr(self.model.execute(it).fetchall()) for it in QUERIES]))

    def save(self):
        with contextlib.closing(sqlite3.connect(self.folder / "saved.db")) as saved:
            self.model.backup(saved)

    def draw(self):
        dice, n = self.dice, len(self.versions)
        # One table is busy for a while. The others later reuse the pages that it frees.
        table = f"t{n // 40 % TABLES if dice.random() < 0.9 else dice.randrange(TABLES)}"
        key, size = dice.choice([3, 47, dice.randrange(KEYS), dice.randrange(KEYS)]), dice.choice([10, 900, 1800, 9000])
        writes = {
            "row": (80, f"REPLACE INTO {table} VALUES ({key}, {n}, printf('%{size}d', {n}))"),
            "deletion": (10, f"DELETE FROM {table} WHERE id BETWEEN {key} AND {key + 15}"),
            "view": (3, f"BEGIN IMMEDIATE; DROP VIEW v; CREATE VIEW v AS SELECT {n}; COMMIT"),
            "vacuum": (1.5, "VACUUM"),
            "save": (1, ""),
            "restore": (1.5, ""),
        }
        (kind,) = dice.choices(list(writes), [weight for weight, _ in writes.values()])
        return kind, writes[kind][1]

    def write(self):
        kind, script = self.draw()
        if kind == "save":
            return self.save()
        began = time.monotonic()
        while not self.has_written(script):
            assert time.monotonic() < began + 100
        ended = time.monotonic()
        if kind == "restore":
            with contextlib.closing(sqlite3.connect(self.folder / "saved.db")) as saved:
                saved.backup(self.model)
        self.model.executescript(script)
        self.note(began, ended)
        self.kinds[kind] += 1

    def has_written(self, script):
        try:
            self.db = self.db or self.connect()
            if script:
                self.db.executescript(script)
            else:
                self.db.restore(self.folder / "saved.db", replace=True)
        except libdqlitepy.Error:
            if self.db:
                self.db.close()
            self.db = None
        return self.db is not None

    def start(self):
        self.stop = in_background(self.write)

    def finish(self):
        self.stop()
        (self.folder / "versions.json").write_text(json.dumps(self.versions))
        return self.kinds


def read(connect, seed, path):
    """Starts a reader, which writes a line for each burst of reads so that it may be killed."""
    db, dice, log = connect(), random.Random(seed), open(path, "w", buffering=1)  # noqa: SIM115

    def burst():
        reads = []
        for query in dice.choices(range(len(QUERIES)), k=6):
            began = time.monotonic()
            with contextlib.suppress(libdqlitepy.OperationalError):
                rows = db.execute(QUERIES[query]).fetchall()
                reads.append((began, time.monotonic(), query, repr(rows)))
        print(json.dumps(reads), file=log)
        time.sleep(dice.uniform(0, 0.03))

    return in_background(burst)


def check(folder):
    """Returns the number of reads, and those that no order of all reads and writes explains."""
    versions = json.loads((folder / "versions.json").read_text())
    lines = (line for path in folder.glob("reads-*") for line in path.read_text().split("\n")[:-1])
    reads = sorted(read for line in lines for read in json.loads(line))
    beginnings, wrong, oldest = [began for began, _, _ in versions], [], 0
    # The times from which each version is known to somebody.
    shown = [(ended, number) for number, (_, ended, _) in enumerate(versions)]
    for began, ended, query, result in reads:
        while shown and shown[0][0] < began:
            oldest = max(oldest, heapq.heappop(shown)[1])
        allowed = range(oldest, bisect.bisect(beginnings, ended))
        found = next((number for number in allowed if versions[number][2][query] == result), None)
        if found is None:
            wrong.append(f"{QUERIES[query]} gave {result}, and version {oldest} has {versions[oldest][2][query]}")
        else:
            heapq.heappush(shown, (ended, found))
    return len(reads), wrong
