"""Connections of an old and a new SQLite on three mounts give the answers of connections to one plain WAL file, the *twin*.

RUN_SEED repeats the choices of a run, RUN_SECONDS sets its length, and DQLITEPY_TEST_PAUSE adds seconds after each step.
The mounts may differ from the twin only in these ways:

* Some commits are made to fail. Each is then whole or absent, for all connections.
* The write lock may be busy for a moment without a writer.
"""

import itertools
import os
import random
import signal
import subprocess
import time
from collections import Counter, deque
from contextlib import closing
from dataclasses import dataclass
from pathlib import Path

import pytest
from support import ROOT, wait_until
from support.seeds import chosen_seed

from .hosts import execute
from .mounts import BUSY_SNAPSHOT, CANTOPEN, DRIVERS, IOERR_WRITE, LOCKED, Connections, mount_all, with_equal_checksums

pytestmark = pytest.mark.needs("fuse")

SEED = int(os.environ.get("RUN_SEED", chosen_seed(1)))
SECONDS = float(os.environ.get("RUN_SECONDS", 0))
LEAST_STEPS = 300
PAUSE = float(os.environ.get("DQLITEPY_TEST_PAUSE", 0))
BUGS = sorted(Path(__file__).with_name("mount_bugs").glob("*.patch"))
# The methods of `Model` with their weights.
STEPS = {
    "read": 20,
    "write": 25,
    "commit": 15,
    "abandon": 3,
    "hold": 5,
    "cursor": 4,
    "configure": 8,
    "checkpoint": 3,
    "vacuum": 1,
}
STEPS |= {"reopen": 4, "fork": 1, "evict": 6, "copy": 2, "create": 0.5, "kill_process": 0.2, "kill_host": 0.15}
STEPS |= {"redo": 2, "without_locks": 1, "download": 0.5}
SCHEMA = ["CREATE TABLE IF NOT EXISTS c AS SELECT 0 n", "CREATE TABLE IF NOT EXISTS t(id INTEGER PRIMARY KEY, v)"]
SCHEMA += ["CREATE TABLE b AS SELECT zeroblob(100) v"]
COUNT = "SELECT n FROM c"
STATE = "SELECT 0, n FROM c UNION ALL SELECT * FROM t UNION ALL SELECT -1, hex(v) FROM b"
STATE += " UNION ALL SELECT name, 0 FROM sqlite_schema ORDER BY 1"
CHECK = "PRAGMA integrity_check"
SETTINGS = {
    "cache_size": [2, 2, 10, -2000],
    "synchronous": ["OFF", "NORMAL", "FULL", "EXTRA"],
    "wal_autocheckpoint": [0, 1, 20, 1000],
    # With a timeout, APSW's SQLite takes the write lock before the read lock.
    "busy_timeout": [0, 2, 2],
    "mmap_size": [0, 1 << 26],
    "journal_size_limit": [-1, 0],
}
# With a small cache, this overwrites only late frames of the WAL. After ROLLBACK TO, SQLite 3.40 then omits the checksums.
LATE_SPILL = ["CREATE TABLE x AS SELECT zeroblob(200000)", "CREATE TABLE y AS SELECT zeroblob(150000) v"]
LATE_SPILL += ["UPDATE y SET v = randomblob(150000)"]
MODES = ["DELETE", "TRUNCATE", "PERSIST", "MEMORY", "WAL", "OFF"]


@dataclass(eq=False)
class Pair:
    """A connection to a mount, and one to the twin in the same process."""

    host: object
    process: Connections
    key: str
    is_begun: bool = False
    has_cursor: bool = False
    can_undo: bool = True

    @property
    def path(self):
        return self.host.folder / "app.db"


class Model:
    def __init__(self, cluster):
        self.cluster, self.twin_path, self.chance = (cluster, cluster.work / "twin.db", random.Random(SEED))
        self.pairs, self.writer, self.history, self.counts = ([], None, deque(maxlen=80), Counter())
        self.numbers = itertools.count(1)

    def start(self):
        setup = f"PRAGMA auto_vacuum = {self.chance.randrange(3)}; PRAGMA journal_mode = WAL; {'; '.join(SCHEMA)}"
        for path in (self.twin_path, self.cluster[1].folder / "app.db"):
            execute("sqlite3", path, setup)
        for host, driver in itertools.product(self.cluster.nodes, DRIVERS):
            self.spawn(host, driver)

    def spawn(self, host, driver):
        process = Connections(driver)
        for key in "ab":
            self.pairs.append(Pair(host, process, key))
            self.reopen(self.pairs[-1])

    def close(self, pairs=None):
        for process in {pair.process for pair in pairs or self.pairs}:
            process.close()
            self.pairs = [pair for pair in self.pairs if pair.process is not process]

    def step(self):
        (name,) = self.chance.choices(list(STEPS), list(STEPS.values()))
        self.counts[name] += 1
        is_writers = self.writer and self.chance.random() < (0.8 if name in ("write", "commit") else 0.1)
        getattr(self, name)(self.writer if is_writers else self.chance.choice(self.pairs))

    def ask(self, pair, *step):
        self.history.append(f"host {pair.host.number}, {pair.process.driver}: {' | '.join(map(str, step))[:300]}")
        answer = pair.process.do(*step)
        self.history[-1] += f" -> {answer}"
        return answer

    def own(self, pair, name, *words):
        answer = None

        def is_final():
            nonlocal answer
            return (answer := self.ask(pair, name, pair.key, *words)) != LOCKED or self.writer

        wait_until(is_final, 30, "the write lock")
        return answer

    def twin(self, pair, name, *words):
        return pair.process.do(name, f"twin {pair.key}", *words)

    def both(self, pair, *step):
        answer, expected = self.own(pair, *step), self.twin(pair, *step)
        assert answer == expected, f"the mount gives {answer}, and a file {expected}"
        return answer

    def compare_file(self, pair, path, *before):
        expected = pair.process.do("once", self.twin_path, STATE, CHECK)
        assert self.ask(pair, *before, "once", path, STATE, CHECK) == expected

    def elsewhere(self, pair):
        other = self.chance.choice([it for it in self.pairs if it.host is not pair.host and it is not self.writer])
        self.abandon(other)
        return other

    def read(self, pair):
        self.both(pair, "sql", self.chance.choice([COUNT, COUNT, STATE, STATE, CHECK]))

    def hold(self, pair):
        if not pair.is_begun:
            self.both(pair, "sql", "BEGIN", COUNT)
            pair.is_begun = True

    def cursor(self, pair):
        self.both(
            pair, *(["end_cursor"] if pair.has_cursor else ["fetch", "SELECT type FROM sqlite_schema, c, (VALUES (1), (2))"])
        )
        pair.has_cursor = not pair.has_cursor

    def change(self):
        first, count, size = (self.chance.randrange(60), self.chance.choice([1, 1, 30]), self.chance.choice([5, 900, 6000]))
        value = f"printf('%.*c', {size}, 'x') || {next(self.numbers)}"
        ids = f"WITH r(i) AS (VALUES ({first + 1}) UNION ALL SELECT i + 1 FROM r LIMIT {count})"
        insert, update = (f"{ids} REPLACE INTO t SELECT i, {value} FROM r", f"UPDATE t SET v = {value} WHERE id > {first}")
        return self.chance.choice([insert, insert, update, update, f"DELETE FROM t WHERE id > {first}"])

    def write(self, pair):
        if self.writer is not pair:
            begin = [] if pair.is_begun else [self.chance.choice(["BEGIN", "BEGIN IMMEDIATE"])]
            if any(self.both(pair, "sql", it) in (LOCKED, BUSY_SNAPSHOT) for it in [*begin, "UPDATE c SET n = n + 1"]):
                self.counts["busy"] += 1
                return self.abandon(pair)
            self.writer, pair.is_begun = pair, True
        changes, dice = ([self.change() for _ in range(self.chance.randrange(1, 4))], self.chance.random())
        if dice < 0.35 and pair.can_undo and not pair.has_cursor:
            changes = ["SAVEPOINT s", *(LATE_SPILL if dice < 0.2 else changes), "ROLLBACK TO s", "RELEASE s"]
        elif dice < 0.45 and not pair.has_cursor:
            changes.append(self.chance.choice(["CREATE INDEX IF NOT EXISTS i ON t(length(v))", "DROP INDEX IF EXISTS i"]))
        assert self.both(pair, "sql", *changes) == []
        return None

    def commit(self, pair):
        if self.writer is not pair:
            return self.abandon(pair)
        # After a failure behind the commit, the rollback cannot read, which would be SIGBUS in a mapping.
        times = ["before", "after"] if self.own(pair, "sql", "PRAGMA mmap_size") == [[0]] else ["before"]
        fault = ["failing", self.chance.choice(times)] if self.chance.random() < 0.15 else []
        answer, other = (self.ask(pair, *fault, "sql", pair.key, "COMMIT"), self.elsewhere(pair))
        assert answer == (IOERR_WRITE if fault else [])
        is_there = self.own(other, "sql", COUNT) == self.twin(pair, "sql", COUNT)
        assert is_there == ("before" not in fault), "another host disagrees about a commit"
        self.counts["acknowledged" if answer == [] else "failed but whole" if is_there else "failed and absent"] += 1
        if is_there:
            assert self.twin(pair, "sql", "COMMIT") == []
        self.writer, pair.is_begun = None, False
        if answer != []:
            self.abandon(pair)
            self.both(pair, "sql", STATE)
        return self.both(other, "sql", STATE)

    def redo(self, pair):
        """Commits a page over a frame that was rolled back, and has the same checksum."""
        for it in (self.writer or pair, pair):
            self.abandon(it)
        for start in range(4 * pair.can_undo):
            undone, kept = with_equal_checksums(start)
            self.both(pair, "sql", "BEGIN IMMEDIATE")
            self.both(pair, "sql", f"UPDATE b SET v = {undone}", "INSERT INTO t VALUES (999, zeroblob(60000))", "ROLLBACK")
            self.both(pair, "sql", f"UPDATE b SET v = {kept}")

    def without_locks(self, pair):
        """Such a connection would never see another commit."""
        options = f"mode={self.chance.choice(['ro', 'rw'])}&{self.chance.choice(['nolock=1', 'vfs=unix-none'])}"
        assert self.ask(pair, "once", f"{pair.path}?{options}", COUNT) == CANTOPEN

    def download(self, pair):
        """Reads a backup through the descriptor that has created its file, after the file is removed."""
        self.abandon(pair)
        path, copy = (pair.host.folder / f"backup{next(self.numbers)}", self.cluster.work / "copy.db")
        with open(path, "x+b") as file:
            assert self.own(pair, "sql", f"VACUUM INTO '{path}'") == []
            path.unlink()
            copy.write_bytes(file.read())
        self.compare_file(pair, copy)

    def abandon(self, pair):
        self.both(pair, "roll_back")
        pair.is_begun = pair.has_cursor = False
        self.writer = None if self.writer is pair else self.writer

    def configure(self, pair):
        self.abandon(pair)
        name, mode = self.chance.choice(list(SETTINGS)), self.chance.choice(MODES)
        self.both(pair, "sql", f"PRAGMA {name} = {self.chance.choice(SETTINGS[name])}")
        # The return to WAL mode is a write.
        if self.chance.random() < 0.4 and not (mode == "WAL" and self.writer):
            answer = self.own(pair, "sql", COUNT + " WHERE 0", f"PRAGMA journal_mode = {mode}")
            assert answer == [[mode.lower()]]
            pair.can_undo = mode != "OFF"

    def checkpoint(self, pair):
        self.abandon(pair)
        mode = self.chance.choice(["PASSIVE", "FULL", "RESTART", "TRUNCATE"])
        assert self.own(pair, "sql", f"PRAGMA wal_checkpoint({mode})")[0][0] == 0

    def vacuum(self, pair):
        for other in self.pairs:
            self.abandon(other)
        assert self.own(pair, "sql", "VACUUM") == []
        self.both(self.elsewhere(pair), "sql", STATE, CHECK)

    def reopen(self, pair):
        options = self.chance.choice(["", "", "?psow=0", "?cache=shared" if pair.key == "a" else ""])
        assert self.own(pair, "reopen", f"{pair.path}{options}") == self.twin(pair, "reopen", self.twin_path)
        pair.can_undo = True
        self.abandon(pair)
        self.both(pair, "sql", f"PRAGMA cache_size = {self.chance.choice(SETTINGS['cache_size'])}")
        if "shared" in options:
            self.compare_file(pair, f"{pair.path}{options}")

    def fork(self, pair):
        self.compare_file(pair, f"{pair.path}?mode={self.chance.choice(['ro', 'rw'])}", "in_child")
        if pair is not self.writer:
            assert self.ask(pair, "in_child", "close", pair.key) is None

    def evict(self, pair):
        for _ in range(2):
            self.both(pair, "sql", STATE)
            self.ask(pair, "evict", pair.host.folder)

    def copy(self, pair):
        """Copies the database while a commit comes in between, or into another replicated one."""
        if self.chance.random() < 0.3:
            self.abandon(pair)
            name, other = f"copy{next(self.numbers)}.db", self.elsewhere(pair)
            assert self.own(pair, "sql", f"VACUUM INTO '{pair.host.folder / name}'") == []
            self.compare_file(other, other.host.folder / name)
            execute("rm", other.host.folder / name)
            return
        copy, expected = (self.cluster.work / "copy.db", pair.process.do("once", self.twin_path, STATE, CHECK))
        script = 'exec 3< "$0"; head -c 4096 <&3 > "$1"; echo; read line; cat <&3 >> "$1"'
        with subprocess.Popen(
            ["timeout", "300", "sh", "-c", script, pair.path, copy], stdin=subprocess.PIPE, stdout=subprocess.PIPE
        ) as reader:
            reader.stdout.readline()
            self.commit(self.writer or pair)
        assert reader.returncode == 0 and self.ask(pair, "once", copy, STATE, CHECK) == expected

    def create(self, pair):
        """All processes create one database at once."""
        name, creators = (f"new{next(self.numbers)}.db", [it for it in self.pairs if it.key == "a"])
        for number, it in enumerate(creators):
            statements = ["BEGIN IMMEDIATE", SCHEMA[1], f"INSERT INTO t VALUES ({number}, 0)", "COMMIT"]
            it.process.send("once", it.host.folder / name, "PRAGMA busy_timeout = 60000", *statements)
        answers = [it.process.answer() for it in creators]
        found = self.ask(pair, "once", pair.host.folder / name, "SELECT id FROM t")
        assert all(it == [[60000]] and [number] in found for number, it in enumerate(answers)), answers
        execute("rm", pair.host.folder / name)

    def kill_process(self, pair):
        pair = self.writer or pair
        self.history.append(f"host {pair.host.number}, {pair.process.driver} is killed")
        self.close([pair])
        self.writer = None
        self.spawn(pair.host, pair.process.driver)

    def kill_host(self, pair):
        """Kills `run` in the middle of a commit."""
        for it in self.pairs:
            self.abandon(it)
        host, other, statements = (pair.host, self.elsewhere(pair), ["BEGIN", "UPDATE c SET n = n + 1", self.change()])
        for statement in statements:
            assert self.own(pair, "sql", statement) == self.twin(other, "sql", statement) == []
        self.history.append(f"host {host.number} is killed")
        pair.process.send("sql", pair.key, "COMMIT")
        time.sleep(self.chance.random() * 0.01)
        host.kill()
        victims = [it for it in self.pairs if it.host is host]
        assert all(it.process.process.wait(60) == -signal.SIGKILL for it in victims)
        is_acknowledged = pair.process.process.stdout.readline() == "[]\n"
        self.close(victims)
        host.start("--mount").ready()
        self.cluster.settle()
        is_there = self.own(other, "sql", COUNT) == self.twin(other, "sql", COUNT)
        assert is_there or not is_acknowledged, "an acknowledged commit was lost with its host"
        self.twin(other, "sql", "COMMIT" if is_there else "ROLLBACK")
        for driver in DRIVERS:
            self.spawn(host, driver)
        self.both(other, "sql", STATE, CHECK)


def test_three_mounts_behave_like_one_file(hosts):
    pytest.importorskip("apsw", reason="needs Python 3.11, for APSW")
    with closing(Model(mount_all(hosts(3)))) as model:
        try:
            model.start()
            end, steps = time.monotonic() + SECONDS, 0
            while (steps := steps + 1) <= LEAST_STEPS or time.monotonic() < end:
                model.step()
                time.sleep(PAUSE)
            for pair in model.pairs:
                model.both(pair, "sql", STATE, CHECK)
            model.history.clear()
        finally:
            print(*model.history, f"RUN_SEED={SEED}: {dict(model.counts)}", sep="\n")


@pytest.mark.parametrize("bug", BUGS, ids=lambda it: it.stem)
def test_a_bug_can_be_planted(bug):
    execute("patch", "--dry-run", "--batch", "--fuzz=0", "-p1", "--input", bug, cwd=ROOT)
