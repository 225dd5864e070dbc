"""Runs random statements in a worker of a shared node, and through a client that knows only addresses.

The worker's reads take every route, and the client's go to the leader. Their answers must be equal.
"""

import asyncio
import ctypes
import json
import os
import platform
import random
import shutil
import sqlite3
import sys
import threading
import traceback
import warnings
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from functools import partial
from pathlib import Path

import libdqlitepy
from libdqlitepy import aio
from libdqlitepy._columns import column_of
from libdqlitepy._library import Handle, Value, check, lib
from libdqlitepy._values import storable
from libdqlitepy.errors import DONE, ROW
from support import free_address, wait_until
from support.harness import SLOW_TIMERS
from support.metrics import metric_value
from support.sharing import Interpreter

from . import random_reads
from .random_reads import Query

ENCODINGS = {"first.db": "utf8", "second.db": "utf16le"}
DATABASES = tuple(ENCODINGS)
READ_MODES = ("linearizable", "linearizable", "bounded:600000", "bounded:1", "leader")
OPTIONS = {"autocommit": True, "timeout": 120, "busy_timeout": 120}
CREDITS_OF_A_TEXT = 32
SMALL_STACK = 256 << 10
MATH = ctypes.CDLL(None)
ROUND_UPWARD = 0x800 if platform.machine() == "x86_64" else 0x400000


def reads_by_route():
    """Attempts beside a follower also count as reads of its copy."""
    metrics = libdqlitepy.metrics()
    kinds = {"attempt": ["worker"], "local": ["linearizable", "bounded"], "detour": ["detoured"]}
    return Counter({route: int(sum(metric_value(metrics, f"{it}_reads_total") for it in kinds[route])) for route in kinds})


@contextmanager
def rounding(mode):
    assert MATH.fesetround(mode) == 0
    try:
        yield
    finally:
        MATH.fesetround(0)


class Blocking:
    """A connection. `run` appends all that its caller learns to `seen`, also before an error."""

    def __init__(self, name, **keys):
        self.db = libdqlitepy.open(name, **keys)

    def call(self, method, *arguments):
        return getattr(self.db, method)(*arguments)

    def run(self, sql, values, seen):
        cursor = self.db.execute(sql, values)
        seen += [cursor.description, cursor.rowcount, cursor.lastrowid]
        seen += cursor if cursor.description else ()


class Queued(Blocking):
    """Goes through the library's queue."""

    def __init__(self, name, **keys):
        async def connect():
            return await aio.open(name, check_same_thread=False, **keys)  # each call is another task

        self.loop = asyncio.new_event_loop()
        self.db = self.loop.run_until_complete(connect())

    def call(self, method, *arguments):
        self.loop.run_until_complete(getattr(self.db, method)(*arguments))
        if method == "close":
            self.loop.close()

    def run(self, sql, values, seen):
        async def read():
            cursor = await self.db.execute(sql, values)
            seen.append(cursor.description)
            seen.extend(await cursor.fetchall() if cursor.description else ())

        self.loop.run_until_complete(read())


class Raw(Blocking):
    """Calls the C ABI without a prepared statement. It shows the origins of columns, and the types of times and booleans."""

    def __init__(self, name, **keys):
        super().__init__(name, **keys)
        self.describes = False

    def run(self, sql, values, seen):
        session, rows, width = Handle(self.db._open()), Handle(), ctypes.c_int()
        check(lib.dqlitepy_session_set_column_info(session, self.describes))
        values = [self.value(it) for it in (values.values() if isinstance(values, dict) else values)]
        arguments = sql.encode(), ctypes.c_int64(-1), (Value * len(values))(*values), ctypes.c_uint64(len(values))
        check(lib.dqlitepy_session_query_values(session, *arguments, ctypes.byref(rows)))
        try:
            check(lib.dqlitepy_rows_column_count(rows, width))
            seen += [column_of(lib.dqlitepy_rows_column_info, rows, at) for at in range(width.value) if self.describes]
            row = (Value * width.value)()
            while (code := lib.dqlitepy_rows_step(rows)) == ROW:
                check(lib.dqlitepy_rows_row(rows, row, ctypes.c_uint64(width.value)))
                seen.append([(it.type, it.integer, it.real, self.bytes_of(it)) for it in row])
            check(0 if code == DONE else code)
        finally:
            lib.dqlitepy_rows_close(rows)

    @staticmethod
    def value(value):
        integer, real, text, blob, null, boolean = 1, 2, 3, 4, 5, 11
        match value := storable(value):
            case int():
                return Value(boolean if isinstance(value, bool) else integer, integer=value)
            case float():
                return Value(real, real=value)
            case str():
                data = value.encode("utf-8", "surrogateescape")
                return Value(text, data=data, size=len(data))
            case bytes():
                return Value(blob, data=value, size=len(value))
        return Value(null)

    @staticmethod
    def bytes_of(value):
        return value.size and ctypes.string_at(ctypes.c_void_p.from_buffer(value, Value.data.offset).value, value.size)


def outcome(connection, sql, values):
    seen = []
    try:
        connection.run(sql, values, seen)
    except libdqlitepy.Error as error:
        seen.append((type(error).__name__, error.code, getattr(error, "sqlite_errorcode", None), str(error)))
    return seen


class Pair:
    """A worker's connection and a client's, which get the same options and statements."""

    def __init__(self, world, dice, driver=None, **keys):
        self.world, self.name, self.mode = world, dice.choices(DATABASES, [3, 1])[0], dice.choice(READ_MODES)
        self.mode = "linearizable" if keys else self.mode
        self.driver = driver or dice.choice([Blocking, Blocking, Raw, Queued])
        options = OPTIONS | {"detect_types": dice.choice([0, 0, 1, 3]) * (self.driver is not Raw), "replay": dice.random() < 0.7}
        self.client = self.driver(self.name, cluster=world.addresses, **options)
        self.worker = self.driver(self.name, **keys or world.keys(0), read_mode=self.mode, **options)
        self.history, self.version = [self.driver.__name__, self.name, self.mode, options], None
        self.client.describes = self.worker.describes = dice.random() < 0.7
        if dice.random() < 0.25:
            self.call("restrict", dice.choice(["read_only", "own_database"]))

    def call(self, *call):
        self.history.append(call)
        for connection in self.client, self.worker:
            connection.call(*call)

    def compare(self, *statements, mode=0):
        """Each statement is a text and its values. The client runs all of them first."""
        if self.mode.startswith("bounded") and self.version != self.world.version:
            # Only the leader answers this, and a session never goes back in time.
            outcome(self.worker, "SELECT last_insert_rowid()", ())
            self.version = self.world.version
        expected = [outcome(self.client, *statement) for statement in statements]
        with rounding(mode):
            found = [outcome(self.worker, *statement) for statement in statements]
        for (sql, values), ours, theirs in zip(statements, found, expected, strict=True):
            if repr(ours) != repr(theirs):  # which tells 1 from 1.0 and True, and 0.0 from -0.0
                at = next((at for at, both in enumerate(zip(ours, theirs, strict=False)) if repr(both[0]) != repr(both[1])), -1)
                raise AssertionError(
                    f"{sql!r:.1500} with {values!r:.500} differs at {at} of {len(ours)} and {len(theirs)}:\n"
                    f"worker: {ours[at:]!r:.1000}\nclient: {theirs[at:]!r:.1000}\n"
                    f"connection: {self.history}, rounding {mode}\nlast steps: {self.world.steps[-8:]}"
                )
        return found


class World:
    """This process shares the first node, and may run it. Another process runs the rest."""

    def __init__(self, seed, work, members, leads, storage, runs_node):
        self.dice, self.work, self.leads, self.storage = random.Random(seed), work, leads, storage
        self.addresses = [free_address() for _ in range(members)]
        self.counts, self.steps, self.queries, self.version = Counter(), [], [], 0
        self.is_child, self.runs_node = False, runs_node

    def keys(self, member):
        place = {"dir": str(self.work / f"node{member}"), "address": self.addresses[member], "cluster": self.addresses}
        return place | SLOW_TIMERS | {"storage": self.storage}

    @contextmanager
    def new_cluster(self):
        """Each one has the same addresses, directories and number of commits, but other data."""
        with closing(Interpreter()) as self.host:
            self.host("from contextlib import closing; db.log_to(None)")
            if self.runs_node:
                libdqlitepy.open(DATABASES[0], **self.keys(0)).close()
            for member in range(len(self.addresses)):
                self.host(f"db.open({DATABASES[0]!r}, **{self.keys(member)}).close()")
            self.choose_leader()
            # A connection keeps the encoding that it has seen first.
            for name in DATABASES:
                self.host(
                    f"with closing(db.open({name!r}, **{self.keys(0) | OPTIONS})) as it: it.restore({self.new_file(name)!r})"
                )
            self.host(f"writers = {{name: db.open(name, **{self.keys(0) | OPTIONS}) for name in {DATABASES}}}")
            self.writers = {name: libdqlitepy.open(name, **self.keys(0), **OPTIONS) for name in DATABASES}
            listed = self.writers[name].execute("SELECT name, narg, type, builtin FROM pragma_function_list ORDER BY 1, 2, 4")
            self.functions = [row for row in [*listed, ("regexp", 2, "s", 0)] if row[0] not in random_reads.UNSTABLE]
            self.pairs = [Pair(self, self.dice, driver) for driver in (Blocking, Blocking, Raw, Queued)]
            yield
            for pair in self.pairs:
                pair.call("close")
            libdqlitepy.shutdown()
        for directory in self.work.glob("node*"):
            shutil.rmtree(directory)

    def choose_leader(self):
        wanted = self.addresses[0 if self.leads else 1]
        with libdqlitepy.Client(self.addresses, timeout_ms=120_000) as client:
            wait_until(lambda: [it.role for it in client.cluster()] == [libdqlitepy.VOTER] * len(self.addresses), 60)
            if client.leader() != wanted:
                client.transfer(next(it.id for it in client.cluster() if it.address == wanted))

    def new_file(self, name):
        path = self.work / "restored.db"
        path.unlink(missing_ok=True)
        choices = {"page_size": [1024, 4096, 16384], "auto_vacuum": [0, 1], "encoding": [ENCODINGS[name]], "synchronous": [0]}
        pragmas = "".join(f"PRAGMA {pragma} = {self.dice.choice(values)};" for pragma, values in choices.items())
        with closing(sqlite3.connect(path)) as file:
            file.executescript(pragmas + random_reads.database(self.dice))
        return str(path)

    def change(self, name, script):
        self.version += 1
        if self.dice.random() < 0.5:
            self.writers[name].executescript(script)
        else:
            (self.work / "script").write_text(script, "utf-8")
            self.host(f"writers[{name!r}].executescript(open({str(self.work / 'script')!r}, encoding='utf-8').read())")

    def play(self, steps):
        weights = {"read": 60, "rows": 6, "schema": 2, "own_write": 3, "transaction": 1, "state": 2, "reopen": 3, "reset": 1}
        rare = (
            ["replace", "restore", "edit", "threads", "race"] + ["compile_pragma"] * self.leads + ["fork"] * (not self.is_child)
        )
        names = self.dice.choices([*weights, *rare], [*weights.values(), *[0.2] * len(rare)], k=steps)
        for name in (rare + ["detours"] * (not self.leads)) * (not self.is_child):
            names.insert(self.dice.randrange(steps), name)
        for name in names:
            self.steps += [name] * (name != "read")
            getattr(self, f"do_{name}")(self.dice.choice(self.pairs))

    def next_query(self):
        """Old texts return, so that compiled statements meet changes."""
        if len(self.queries) < 30 or self.dice.random() < 0.6:
            self.queries = [*self.queries[-59:], Query(self.dice, self.functions)]
            return self.queries[-1]
        return self.dice.choice(self.queries)

    def do_read(self, pair):
        self.earn_credits()
        query, before = self.next_query(), reads_by_route()
        runs = [(query.sql, query.values(self.dice)) for _ in range(self.dice.randint(1, 4))]
        pair.compare(*runs, mode=ROUND_UPWARD * (self.dice.random() < 0.1))
        taken = reads_by_route() - before
        here, copy = taken["attempt"], taken["local"] - taken["attempt"] * (not self.leads)
        self.counts.update({"route attempt": here, "route copy": copy, "route leader": len(runs) - here - copy})
        for subject in "all", query.family, pair.driver.__name__, pair.mode, pair.name:
            self.counts.update({subject: len(runs), f"{subject} here": here})

    def earn_credits(self):
        """So many attempts fail or fetch pages here that the worker would soon try no new text."""
        for writer in [*self.writers.values()] * CREDITS_OF_A_TEXT:
            writer.execute("SELECT 1").fetchall()

    def around(self, pair, change):
        """The same texts run before the change and right after it."""
        texts = ["SELECT * FROM item WHERE id < 3", "SELECT * FROM seen LIMIT 3", "SELECT rowid, rank FROM five('alpha')"]
        reads = [(sql, ()) for sql in self.dice.sample(texts, 2)] * 2
        self.earn_credits()
        pair.compare(*reads)
        change()
        pair.compare(*reads)

    def do_rows(self, pair):
        self.around(pair, lambda: self.change(pair.name, random_reads.change_of_rows(self.dice)))

    def do_schema(self, pair):
        self.around(pair, lambda: self.change(pair.name, random_reads.change_of_schema(self.dice)))

    def do_replace(self, pair):
        if ENCODINGS[pair.name] != "utf8":
            return self.do_restore(pair)
        scripts = ["BEGIN IMMEDIATE; PRAGMA delete_database; COMMIT;", random_reads.database(self.dice)]
        for script in self.dice.choice([scripts, ["".join(scripts)]]):
            self.around(pair, partial(self.change, pair.name, script))

    def do_restore(self, pair):
        def restore():
            self.version += 1
            self.host(f"writers[{pair.name!r}].restore({self.new_file(pair.name)!r}, replace=True)")

        self.around(pair, restore)

    def do_edit(self, _):
        """Only new connections have to see a schema that was edited without its cookie. A small one lies in the first page."""
        keys = self.keys(0) | OPTIONS
        with closing(libdqlitepy.open("edited.db", **keys)) as writer:
            writer.executescript("DROP TABLE IF EXISTS first; DROP TABLE IF EXISTS edited")
            writer.executescript(f"CREATE TABLE first(a /* {'x' * self.dice.choice([0, 3900])} */); CREATE TABLE edited(a)")
            writer.execute("INSERT INTO edited VALUES (1)")
            for default in self.dice.sample(range(100), 3):
                edit = f"UPDATE sqlite_schema SET sql = 'CREATE TABLE edited(a, b DEFAULT {default})' WHERE name = 'edited'"
                writer.executescript(f"PRAGMA writable_schema = ON; {edit}; PRAGMA writable_schema = RESET")
                self.earn_credits()
                with closing(libdqlitepy.open("edited.db", **keys)) as reader:
                    if not self.leads:  # a follower learns of no edit, and a restricted session reuses no connection
                        reader.restrict("read_only")
                    assert {reader.execute("SELECT * FROM edited").fetchone() for _ in range(20)} == {(1, default)}

    def do_own_write(self, pair):
        id, read = self.dice.randrange(1, 9), ("SELECT * FROM own", ())
        counters = [(f"SELECT * FROM {view}", ()) for view in ("last_id", "changed", "all_changed")]
        for value in self.dice.sample(random_reads.PARAMETERS, 2):
            write = "REPLACE INTO own VALUES (?, ?)"
            pair.compare((write, (id, "old")), read, read, (write, (id, value)), read, *counters)
        self.version += 1

    def do_transaction(self, pair):
        read = ("SELECT id, a FROM item WHERE id < 6", ())
        begin = self.dice.choice(["BEGIN", "BEGIN IMMEDIATE", "BEGIN READ ONLY"])
        pair.compare(read, (begin, ()), read, ("DELETE FROM item WHERE id < 3", ()), read, ("ROLLBACK", ()), read)

    def do_state(self, pair):
        """The state must affect this connection, and no other."""
        sql = self.dice.choice([f"PRAGMA {pragma}" for pragma in random_reads.PRAGMAS] + random_reads.TEMPORARY)
        pair.history.append(sql)
        texts = [
            "SELECT item.id, 'a' LIKE 'A' FROM item",
            "SELECT * FROM found",
            "SELECT * FROM pair LIMIT 2",
            "SELECT a FROM seen",
        ]
        reads = [(text, ()) for text in texts]
        pair.compare(*reads)
        pair.compare((sql, ()), *reads)
        self.dice.choice(self.pairs).compare(*reads)
        if self.dice.random() < 0.6:
            self.do_reset(pair)
            pair.compare(*reads)

    def do_compile_pragma(self, _):
        """Many PRAGMAs take effect even if they never run, but only on the leader and for texts that it has yet to compile."""
        for form in "EXPLAIN PRAGMA {}", "PRAGMA {} wrong", "PRAGMA {}; SELECT 1":
            pair = Pair(self, self.dice)
            pair.history.append(sql := form.format(self.dice.choice(random_reads.PRAGMAS[:3])))
            self.earn_credits()
            pair.compare(("SELECT * FROM own", ()), (sql, ()), ("SELECT item.id, 'a' LIKE 'A' FROM item", ()))
            pair.call("close")

    def do_reset(self, pair):
        pair.call("reset")

    def do_reopen(self, pair):
        pair.call("close")
        self.pairs[self.pairs.index(pair)] = Pair(self, self.dice, pair.driver)

    @contextmanager
    def reading_threads(self):
        """Two threads share their connections, and the third has its own. All have small stacks."""
        pairs = [Pair(self, self.dice, Blocking) for _ in range(2)]
        queries = [[self.next_query() for _ in range(12)] for _ in range(3)]
        runs = [[(query.sql, query.values(self.dice)) for query in some for _ in range(2)] for some in queries]
        for pair in pairs:
            pair.compare()
        threading.stack_size(SMALL_STACK)
        with ThreadPoolExecutor(3) as threads:
            results = threads.map(lambda pair, some: pair.compare(*some), [pairs[0], *pairs], runs)
            threading.stack_size(0)
            yield
            list(results)
        for pair in pairs:
            pair.call("close")

    def do_threads(self, _):
        with self.reading_threads():
            self.do_read(self.dice.choice(self.pairs))

    def do_race(self, _):
        """Threads share the process's pages while another process commits. Each must see whole commits, in their order."""
        name, is_over = DATABASES[0], threading.Event()

        def read(mode):
            with closing(libdqlitepy.open(name, **self.keys(0), read_mode=mode, **OPTIONS)) as db:
                last = 0
                while not is_over.wait(0.0005):
                    ((balance, moves, count),) = db.execute(random_reads.RACE_TOTALS).fetchall()
                    assert (balance, moves) == (0, 2 * count) and count >= last, (mode, balance, moves, count, last)
                    last = count

        self.change(name, random_reads.RACE_TABLES)
        with ThreadPoolExecutor(3) as threads:
            results = threads.map(read, ["linearizable", "linearizable", "bounded:1000"])
            try:
                for _ in range(30):
                    self.change(name, random_reads.race_step(self.dice))
            finally:
                is_over.set()
            list(results)

    def do_detours(self, _):
        """A client beside the follower makes no attempts, so steady commits send its reads to the leader."""
        pair, is_over = Pair(self, self.dice, Blocking, cluster=self.addresses, local_node=self.addresses[0]), threading.Event()
        self.change(pair.name, "CREATE TABLE IF NOT EXISTS busy AS SELECT 0 AS flag")

        def commit():
            with closing(libdqlitepy.open(pair.name, cluster=self.addresses, **OPTIONS)) as db:
                while not is_over.is_set():
                    db.execute("UPDATE busy SET flag = NOT flag")

        def has_compared_enough():
            query, before = self.next_query(), reads_by_route()
            pair.compare(*[(query.sql, query.values(self.dice)) for _ in range(8)])
            self.counts["route detour"] += (reads_by_route() - before)["detour"]
            return self.counts["route detour"] >= 20

        pair.compare(("SELECT last_insert_rowid()", ()))  # which connects to the leader
        with ThreadPoolExecutor(2) as threads:
            writers = [threads.submit(commit) for _ in range(2)]
            try:
                wait_until(has_compared_enough, 60, "reads take detours")
            finally:
                is_over.set()
        assert [it.result() for it in writers] == [None, None]
        pair.call("close")

    def do_fork(self, _):
        """The child begins amid other threads' reads. Afterwards it uses the inherited connections, and changes the data."""
        (wait, proceed), seed = os.pipe(), self.dice.getrandbits(32)
        for pair in self.pairs:
            if any(step in random_reads.TEMPORARY for step in pair.history):  # a child cannot continue such a connection
                self.do_reset(pair)
        with self.reading_threads():
            if not (child := os.fork()):
                os.close(proceed)
                self.run_child(seed, wait)
        os.close(proceed), os.close(wait)
        assert os.waitpid(child, 0)[1] == 0, "the child has failed"
        self.counts += json.loads((self.work / "counts").read_text())
        self.version += 1

    def run_child(self, seed, wait):
        try:
            self.dice, self.is_child, self.counts, inherited = random.Random(seed), True, Counter(), self.pairs
            self.pairs = [pair for pair in inherited if pair.driver is not Queued] + [Pair(self, self.dice, Blocking)]
            for pair in self.pairs * 3:
                self.do_read(pair)
            os.read(wait, 1)
            self.play(30)
            (self.work / "counts").write_text(json.dumps({"child": self.counts["all"], "child here": self.counts["all here"]}))
            os._exit(0)
        except BaseException:
            traceback.print_exc()
            os._exit(1)


def main():
    """Prints how many reads of each subject there were, how many of them were attempts, and how many took each route."""
    seed, steps, work, members, role, storage, place = sys.argv[1:]
    warnings.simplefilter("ignore")
    libdqlitepy.log_to(None)
    os.chdir(work)
    world = World(int(seed), Path(work), int(members), role == "leader", storage, place == "node")
    # Nothing that this process has cached of the first cluster may show in the second.
    with world.new_cluster():
        for pair in world.pairs * 8:
            world.do_read(pair)
    with world.new_cluster():
        world.play(int(steps))
    print(json.dumps(world.counts))
