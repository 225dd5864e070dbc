"""One process with one node, commanded by lines of JSON on stdin; harness.py is the other side.

A command is {"id": n, "op": name, "with": {...}}; each runs in a thread of its own, so that one may wait while others go on, and its
answer is {"id": n, "code": the library's code, "error": its message, "value": ..., "seconds": ...}. Writers are loops of
statements inside this process: before a statement is sent, and again when its result is known, a line is appended to the
writer's file with one write(2), so that a SIGKILL loses no acknowledgement. Only functions of include/dqlitepy.h are used,
and the SQLite extension by the commands and writers whose names begin with "sqlite".
"""

import ctypes
import json
import os
import random
import signal
import socket
import sys
import threading
import time
from ctypes import POINTER, byref, c_char_p, c_int, c_int64, c_uint, c_ulonglong, c_void_p
from pathlib import Path

OK, INTERNAL, SHUTDOWN, STOPPED, UNKNOWN = 0, 8, 6, 7, 101
PROBE_READY = 2
CONSTRAINT = 1019
REPLAY_LIMIT = 1 << 20

LIBRARY = ctypes.CDLL(os.environ["DQLITEPY_LIBRARY"])
HANDLE = c_ulonglong
LOG_CALLBACK = ctypes.CFUNCTYPE(None, c_void_p, c_int, c_char_p)


def declare(name, *arguments, result=c_int):
    function = getattr(LIBRARY, "dqlitepy_" + name)
    function.argtypes, function.restype = arguments, result
    return function


node_create = declare("node_create", c_ulonglong, c_char_p, c_char_p, POINTER(HANDLE))
node_create_with_cluster = declare(
    "node_create_with_cluster", c_ulonglong, c_char_p, c_char_p, c_char_p, POINTER(HANDLE)
)
node_state = declare("node_state", HANDLE, POINTER(c_void_p))
node_start = declare("node_start", HANDLE)
node_recover = declare("node_recover", HANDLE)
node_change_address = declare("node_change_address", HANDLE)
node_handover = declare("node_handover", HANDLE)
node_stop = declare("node_stop", HANDLE)
node_destroy = declare("node_destroy", HANDLE, result=None)
node_open_db = declare("node_open_db", HANDLE, c_char_p)
node_exec = declare("node_exec", HANDLE, c_char_p, POINTER(c_int64), POINTER(c_int64))
node_interrupt = declare("node_interrupt", HANDLE)
node_set_read_mode = declare("node_set_read_mode", HANDLE, c_int, c_uint)
node_set_replay = declare("node_set_replay", HANDLE, c_ulonglong)
node_query = declare("node_query", HANDLE, c_char_p, POINTER(c_void_p))
session_open_addresses = declare("session_open_addresses", c_char_p, c_char_p, POINTER(HANDLE))
session_set_timeout = declare("session_set_timeout", HANDLE, c_uint)
session_set_replay = declare("session_set_replay", HANDLE, c_ulonglong)
session_exec = declare("session_exec", HANDLE, c_char_p, c_int64, c_void_p, c_void_p)
session_close = declare("session_close", HANDLE)
client_create = declare("client_create", c_char_p, POINTER(HANDLE))
client_close = declare("client_close", HANDLE)
client_add = declare("client_add", HANDLE, c_ulonglong, c_char_p)
client_remove = declare("client_remove", HANDLE, c_ulonglong)
client_assign = declare("client_assign", HANDLE, c_ulonglong, c_int)
client_transfer = declare("client_transfer", HANDLE, c_ulonglong)
client_leader = declare("client_leader", HANDLE, POINTER(c_void_p))
client_cluster = declare("client_cluster", HANDLE, POINTER(c_void_p))
client_status = declare("client_status", HANDLE, c_char_p, POINTER(c_void_p))
node_probe = declare("node_probe", HANDLE, c_int, POINTER(c_void_p))
node_metrics = declare("node_metrics", HANDLE, c_int, POINTER(c_void_p))
process_metrics = declare("metrics", c_int, POINTER(c_void_p))
generate_node_id = declare("generate_node_id", c_char_p, result=c_ulonglong)
last_error = declare("last_error", result=c_void_p)
free = declare("free", c_void_p, result=None)

OPTIONS = {
    "bind_address": declare("node_set_bind_address", HANDLE, c_char_p),
    "busy_timeout": declare("node_set_busy_timeout", HANDLE, c_uint),
    "network_latency_ms": declare("node_set_network_latency_ms", HANDLE, c_uint),
    "timeout": declare("node_set_timeout", HANDLE, c_uint),
    "start_timeout": declare("node_set_start_timeout", HANDLE, c_uint),
    "voters": declare("node_set_voters", HANDLE, c_uint),
    "standbys": declare("node_set_standbys", HANDLE, c_uint),
    "leader_priority": declare("node_set_leader_priority", HANDLE, c_int),
    "sticky_leader": declare("node_set_sticky_leader", HANDLE, c_int),
    "storage": declare("node_set_storage", HANDLE, c_int),
    "memory_limit": declare("node_set_memory_limit", HANDLE, c_ulonglong),
    # Earlier releases lack this function.
    "early_locks": lambda handle, word: declare("node_set_option", HANDLE, c_char_p, c_char_p)(handle, b"early_locks", word),
    "shared": declare("node_set_shared", HANDLE, c_int),
    "bootstrap": declare("node_set_bootstrap", HANDLE, c_int),
    "auto_recovery": declare("node_set_auto_recovery", HANDLE, c_int),
    "snapshot_compression": declare("node_set_snapshot_compression", HANDLE, c_int),
    "snapshot_params": declare("node_set_snapshot_params", HANDLE, c_uint, c_uint, c_int),
}


def take_text(pointer):
    """The text of a char * of the library, which is given back."""
    if not pointer:
        return None
    try:
        return ctypes.string_at(pointer).decode()
    finally:
        free(pointer)


class Failed(Exception):
    """A call of the library that did not return 0."""

    def __init__(self, code, message=None):
        self.code = code
        self.message = message or take_text(last_error())
        super().__init__(f"{code}: {self.message}")


def check(code):
    if code != OK:
        raise Failed(code)


def make_node(id, address, dir, cluster=None, options=None):
    """The handle of a node that does not run yet."""
    handle = HANDLE()
    if cluster is None:
        check(node_create(id, address.encode(), dir.encode(), byref(handle)))
    else:
        check(node_create_with_cluster(id, address.encode(), dir.encode(), cluster.encode(), byref(handle)))
    try:
        for name, value in (options or {}).items():
            values = value if isinstance(value, list) else [value.encode() if isinstance(value, str) else value]
            check(OPTIONS[name](handle, *values))
    except Failed:
        node_destroy(handle)
        raise
    return handle


def open_session(addresses, db, timeout):
    handle = HANDLE()
    check(session_open_addresses(addresses.encode(), db.encode(), byref(handle)))
    check(session_set_timeout(handle, timeout))
    return handle


def exec_sql(handle, sql):
    numbers = c_int64(), c_int64()
    check(node_exec(handle, sql.encode(), byref(numbers[0]), byref(numbers[1])))
    return [number.value for number in numbers]


def query_sql(handle, sql):
    text = c_void_p()
    check(node_query(handle, sql.encode(), byref(text)))
    return json.loads(take_text(text.value))


class Process:
    """What the commands act on."""

    def __init__(self):
        self.nodes = {}
        self.clients = {}
        self.writers = {}
        self.output = threading.Lock()
        # A writer attaches to the node only while it runs: starting it would be somebody else's decision.
        self.life = threading.Lock()
        self.running = threading.Event()
        self.config = None
        self.remote = None
        self.sqlite = {}
        self.marker = None  # the settings by which the extension reaches the cluster

    # Each command's name is the name of its method.

    def create(self, id, address, dir, cluster=None, options=None, name="node"):
        self.nodes[name] = make_node(id, address, dir, cluster, options)
        if name == "node":
            self.config = {"id": id, "address": address, "dir": dir, "cluster": cluster}
            self.marker = {"cluster": cluster}

    def start(self, name="node", joined=True):
        """With `joined`, it also waits for absent hosts."""
        check(node_start(self.nodes[name]))
        if joined and self.state(name)["state"] in ("starting", "joining", "failed"):
            check(node_start(self.nodes[name]))
        if name == "node":
            self.running.set()

    def state(self, name="node"):
        text = c_void_p()
        check(node_state(self.nodes[name], byref(text)))
        return json.loads(take_text(text.value))

    def set_option(self, option, value, name="node"):
        check(OPTIONS[option](self.nodes[name], value))

    def generate_id(self, address):
        return generate_node_id(address.encode())

    def sqlite_start(self):
        """Lets the extension start the node. The node's handle attaches to it."""
        self.sqlite_attach()
        self.start()

    def sqlite_attach(self):
        """Lets the extension use this process's node, which must be shared if it already runs."""
        self.marker.update(address=self.config["address"], dir=self.config["dir"])
        self.sqlite_query("PRAGMA schema_version")

    def sqlite_beside(self, dir, **settings):
        """Makes this process a client of the extension, without a node."""
        self.config, self.marker = {"dir": dir}, settings

    def sqlite_query(self, sql, db="test.db"):
        import sqlite_host

        if db not in self.sqlite:
            self.sqlite[db] = sqlite_host.Connection(Path(f"{self.config['dir']}.{db}.marker"), self.marker, database=db)
        return self.sqlite[db].insist(sql)

    def sqlite_exec(self, sql):
        self.sqlite_query("SELECT 1")
        return self.sqlite["test.db"].exec(sql)

    def recover(self, name="node"):
        check(node_recover(self.nodes[name]))

    def change_address(self, name="node"):
        check(node_change_address(self.nodes[name]))

    def stop(self, name="node"):
        self.keep_writers_out(name)
        check(node_stop(self.nodes[name]))

    def handover(self, name="node"):
        check(node_handover(self.nodes[name]))

    def destroy(self, name="node"):
        self.keep_writers_out(name)
        node_destroy(self.nodes.pop(name))

    def open_db(self, db="test.db", name="node"):
        check(node_open_db(self.nodes[name], db.encode()))

    def exec(self, sql, name="node"):
        return exec_sql(self.nodes[name], sql)

    def query(self, sql, name="node"):
        return query_sql(self.nodes[name], sql)

    def read_mode(self, mode, age=0, name="node"):
        check(node_set_read_mode(self.nodes[name], mode, age))

    def metrics(self, name="node"):
        text = c_void_p()
        check(node_metrics(self.nodes[name], 0, byref(text)))
        return json.loads(take_text(text.value))

    def counters(self, names):
        """The process's counters of these names. One that the library lacks is left out."""
        text = c_void_p()
        check(process_metrics(0, byref(text)))
        metrics = json.loads(take_text(text.value))
        found = {name: metrics.get(f"dqlitepy_{name}_total") for name in names}
        return {name: sum(sample["value"] for sample in metric["samples"]) for name, metric in found.items() if metric}

    def probe(self, name="node"):
        text = c_void_p()
        check(node_probe(self.nodes[name], PROBE_READY, byref(text)))
        return take_text(text.value)

    def session(self, addresses, timeout):
        """Opens a session that knows only the members' addresses."""
        self.remote = open_session(addresses, "test.db", timeout)

    def session_exec(self, sql):
        check(session_exec(self.remote, sql.encode(), -1, None, None))

    def client(self, addresses, name="client"):
        handle = HANDLE()
        check(client_create(addresses.encode(), byref(handle)))
        self.clients[name] = handle

    def client_close(self, name="client"):
        check(client_close(self.clients.pop(name)))

    def leader(self, name="client"):
        text = c_void_p()
        check(client_leader(self.clients[name], byref(text)))
        return take_text(text.value)

    def cluster(self, name="client"):
        text = c_void_p()
        check(client_cluster(self.clients[name], byref(text)))
        return json.loads(take_text(text.value))

    def status(self, address, name="client"):
        text = c_void_p()
        check(client_status(self.clients[name], address.encode(), byref(text)))
        return json.loads(take_text(text.value))

    def add(self, id, address, name="client"):
        check(client_add(self.clients[name], id, address.encode()))

    def remove(self, id, name="client"):
        check(client_remove(self.clients[name], id))

    def assign(self, id, role, name="client"):
        check(client_assign(self.clients[name], id, role))

    def transfer(self, id, name="client"):
        check(client_transfer(self.clients[name], id))

    def write(self, writer, kind, file, **settings):
        """Start a writer: a loop of statements of that kind."""
        self.writers[writer] = KINDS[kind](self, writer, file, settings)
        self.writers[writer].start()

    def stop_writers(self):
        for writer in self.writers.values():
            writer.stopping.set()
            writer.hurried.set()
        for writer in self.writers.values():
            writer.join()
        self.writers.clear()

    def hurry(self, writers):
        """Ends the pauses of those writers."""
        for name in self.writers.keys() & set(writers):
            self.writers[name].hurried.set()

    def interrupt(self):
        """Whatever the writers are at."""
        for writer in self.writers.values():
            writer.interrupt()

    def connects(self, address):
        """Whether somebody listens there."""
        host, port = address.rsplit(":", 1)
        try:
            socket.create_connection((host, int(port)), timeout=1).close()
        except OSError:
            return False
        return True

    def keep_writers_out(self, name):
        with self.life:
            if name == "node":
                self.running.clear()

    # The loop.

    def answer(self, command):
        number, op = command["id"], command["op"]
        began = time.monotonic()
        reply = {"id": number, "code": OK, "error": None, "value": None}
        try:
            reply["value"] = getattr(self, op)(**command["with"])
        except Failed as failed:
            reply.update(code=failed.code, error=failed.message)
        except Exception as fault:  # a fault of the test itself
            reply.update(code=-1, error=f"{op}: {fault!r}")
        reply.update(began=began, seconds=time.monotonic() - began)
        with self.output:
            sys.stdout.write(json.dumps(reply) + "\n")
            sys.stdout.flush()

    def serve(self):
        for line in sys.stdin:
            threading.Thread(target=self.answer, args=(json.loads(line),), daemon=True).start()
        # The controller is gone; what runs here is of no use any more.
        os._exit(0)


LINEARIZABLE, BOUNDED, LOCAL_ONLY = 1, 2, 256


class Writer(threading.Thread):
    """A loop of operations on a handle of its own, with a record of each."""

    READS = None  # the handle's read mode and its age in ms
    DB = "test.db"

    def __init__(self, process, name, file, settings):
        super().__init__(daemon=True)
        self.process = process
        self.writer = name
        self.db = settings.get("db", self.DB)
        self.options = settings.get("options") or {}
        rate = settings.get("rate", 20)
        self.pause = 1.0 / rate if rate else 0.0
        self.settings = settings
        self.replays = bool(settings.get("replay"))
        self.reads = settings.get("reads", self.READS)
        self.random = random.Random(f"{settings.get('seed', 0)}/{name}")
        self.stopping = threading.Event()
        self.hurried = threading.Event()
        self.called = 0.0  # when the last statement began
        self.file = os.open(file, os.O_WRONLY | os.O_CREAT | os.O_APPEND, 0o600)
        self.handle = None
        self.handles = 0
        self.number = 0

    def record(self, **what):
        os.write(self.file, (json.dumps({"w": self.writer, "n": self.number, **what}) + "\n").encode())

    def rest(self, seconds):
        self.hurried.wait(seconds)
        self.hurried.clear()

    def run(self):
        if self.settings.get("staggered"):
            if self.handle is None:
                self.attach()  # so that the first fault meets an open connection
            self.rest(self.random.uniform(0, self.pause))
        while not self.stopping.is_set():
            if self.handle is None:
                self.attach()
                continue
            began = time.monotonic()
            self.number += 1
            try:
                self.operate()
            except Failed as failed:
                if failed.code in (SHUTDOWN, STOPPED, INTERNAL):
                    self.detach()
            left = self.pause - (time.monotonic() - began)
            if left > 0:
                self.rest(left)
        self.detach()
        os.close(self.file)

    def attach(self):
        if not self.process.running.wait(0.1):
            return
        try:
            with self.process.life:
                if not self.process.running.is_set():
                    return
                handle = make_node(**self.process.config, options=self.options)
                try:
                    if self.replays:
                        check(node_set_replay(handle, REPLAY_LIMIT))
                    check(node_start(handle))
                except Failed:
                    node_destroy(handle)
                    raise
            self.handle = handle
            self.handles += 1
            if self.reads:
                check(node_set_read_mode(handle, *self.reads))
            check(node_open_db(handle, self.db.encode()))
        except Failed as failed:
            self.record(e="attach", code=failed.code, error=failed.message, t=time.monotonic())
            self.detach()
            self.stopping.wait(0.05)

    def detach(self):
        if self.handle is not None:
            node_destroy(self.handle)
            self.handle = None

    def do(self, op, action, **details):
        """Record that `action` is about to run, run it, record what came of it."""
        details |= {"replay": True} if self.replays else {}
        self.record(e="call", op=op, t=time.monotonic(), **details)
        self.phase, self.called = op, time.monotonic()
        try:
            value = action()
        except Failed as failed:
            self.record(e="error", code=failed.code, phase=self.phase, error=failed.message, t=time.monotonic(), called=self.called)
            raise
        self.record(e="ok", value=value, t=time.monotonic())
        return value

    def exec(self, sql):
        return exec_sql(self.handle, sql)

    def query(self, sql):
        return query_sql(self.handle, sql)

    def interrupt(self):
        handle = self.handle
        if handle is not None:
            node_interrupt(handle)  # which may be gone by now

    def transaction(self, statements, begin="BEGIN IMMEDIATE"):
        """All or nothing. Up to COMMIT a failure means that nothing of it is kept."""
        self.phase = "begin"
        self.exec(begin)
        try:
            self.phase = "inside"
            for sql in statements:
                self.called = time.monotonic()
                self.exec(sql)
            self.phase, self.called = "commit", time.monotonic()
            self.exec("COMMIT")
        except Failed as failed:
            if failed.code not in (SHUTDOWN, STOPPED):
                self.roll_back()
            raise

    def roll_back(self):
        """Ends the transaction, whatever became of it; a handle on which that fails is given up."""
        try:
            self.exec("ROLLBACK")
        except Failed as failed:
            if failed.code < 1000:  # SQLite's "no transaction is active" is fine
                self.detach()


class Rows(Writer):
    """Inserts rows with a key that no other operation uses; every fifth time three of them in one transaction."""

    OP = "insert"

    def insert(self, key):
        return f"INSERT INTO rows(k) VALUES('{key}')"

    def operate(self):
        key = f"{self.writer}.{self.number}"
        if self.random.randrange(5):
            self.do(self.OP, lambda: self.exec(self.insert(key)), keys=[key])
        else:
            keys = [f"{key}{letter}" for letter in "abc"]
            self.do("transaction", lambda: self.transaction([self.insert(key) for key in keys]), keys=keys)


class Slow(Rows):
    """Rows that take some tenths of a second, in one instruction of SQLite that nothing stops: from each of many letters on it
    compares all that follow with many others. On a busy machine they take longer, and the others want the lock, too: so it rests
    for a multiple of what it took."""

    OP, REST = "slow", 4

    def operate(self):
        began = time.monotonic()
        try:
            super().operate()
        finally:
            self.stopping.wait(self.REST * (time.monotonic() - began))

    def insert(self, key):
        letters = self.random.randrange(*self.settings.get("letters", (3000, 9000)))
        text, part = (f"replace(hex(zeroblob({count})), '0', 'a')" for count in (letters, letters // 2))
        return f"INSERT INTO rows(k) VALUES(iif({text} LIKE '%' || {part} || 'b', NULL, '{key}'))"


class Large(Rows):
    """Rows with a value of some 100 KB: so many copies of the key, which tell whether it is whole."""

    OP = "large"

    def insert(self, key):
        return f"INSERT INTO rows(k, v) VALUES('{key}', '{key * self.settings['copies']}')"


class Remote(Rows):
    """Reads and writes through a session that knows only the members' addresses."""

    def attach(self):
        try:
            self.handle = open_session(self.settings["addresses"], self.db, self.options["timeout"])
            if self.replays:
                check(session_set_replay(self.handle, REPLAY_LIMIT))
        except Failed:
            self.stopping.wait(0.05)

    def detach(self):
        if self.handle is not None:
            session_close(self.handle)
            self.handle = None

    def exec(self, sql):
        check(session_exec(self.handle, sql.encode(), -1, None, None))

    def operate(self):
        if self.random.randrange(3):
            self.do("read", lambda: self.exec("SELECT count(*) FROM accounts"), keys=[])
        else:
            super().operate()


class Bank(Writer):
    """Moves money between accounts, and looks at the total, which never changes."""

    TOTAL = (
        "SELECT (SELECT sum(balance) FROM accounts) AS total, (SELECT count(*) FROM accounts) AS accounts, "
        "(SELECT total(amount) FROM ledger) AS moved, (SELECT count(*) FROM ledger) AS transfers"
    )

    def operate(self):
        if self.random.randrange(3) == 0:
            self.do("total", lambda: self.query(self.TOTAL))
            return
        key = f"{self.writer}.{self.number}"
        source, target = self.random.sample(range(self.settings["accounts"]), 2)
        amount = self.random.randrange(1, 10)
        statements = [
            f"UPDATE accounts SET balance = balance - {amount} WHERE id = {source}",
            f"UPDATE accounts SET balance = balance + {amount} WHERE id = {target}",
            f"INSERT INTO ledger(k, source, target, amount) VALUES('{key}', {source}, {target}, {amount})",
        ]
        self.do("transfer", lambda: self.transaction(statements), keys=[key])


class Sales(Writer):
    """Computes its writes from a count and a row id that it has received, as an ORM does. Its transactions stay open for a while,
    so that faults meet them."""

    def think(self):
        self.stopping.wait(self.random.uniform(0, min(self.pause / 12, 0.15)))
        self.called = time.monotonic()

    def statements(self, key):
        item = self.random.randrange(5)
        self.think()
        sold = sum(row["sold"] for row in self.query(f"SELECT sold FROM items WHERE id = {item}"))
        self.think()
        insert = f"INSERT INTO sales(k, item, seen_sold) VALUES('{key}', {item}, {sold})"
        id = self.exec(insert)[0] if self.random.randrange(2) else self.query(insert + " RETURNING id")[0]["id"]
        if self.random.randrange(3) == 0:
            yield from self.detour(key)
        self.think()
        yield f"UPDATE sales SET seen_id = {id} WHERE k = '{key}'"
        yield f"REPLACE INTO items VALUES({item}, {sold + 1})"
        self.think()

    def detour(self, key):
        """Leaves no trace, unless a replay mishandles the savepoint or the failed statement."""
        yield "SAVEPOINT detour"
        yield f"UPDATE sales SET seen_sold = -1 WHERE k = '{key}'"
        self.called = time.monotonic()
        try:
            self.exec("INSERT INTO sales(k) VALUES(NULL)")
        except Failed as failed:
            if failed.code != CONSTRAINT:
                raise
        yield "ROLLBACK TO detour"

    def operate(self):
        key = f"{self.writer}.{self.number}"
        self.do("sale", lambda: self.transaction(self.statements(key)), keys=[key], way="transaction")


class Register(Writer):
    """Reads, writes, and compares and sets registers. A new register every few seconds keeps histories short."""

    def operate(self):
        register = int((time.monotonic() - self.settings["epoch"]) / self.settings.get("period", 4.0))
        choice = self.random.randrange(10)
        value = f"{self.writer}.{self.number}"
        if choice < 5:
            sql = f"SELECT v FROM registers WHERE id = {register}"
            read = self.do("read", lambda: [row["v"] for row in self.query(sql)], register=register)
            self.seen = read[0] if read else None
        elif choice < 8 or getattr(self, "seen", None) is None:
            sql = f"INSERT INTO registers(id, v) VALUES({register}, '{value}') ON CONFLICT(id) DO UPDATE SET v = excluded.v"
            self.do("write", lambda: self.exec(sql)[1], register=register, new=value)
        else:
            old = self.seen
            sql = f"UPDATE registers SET v = '{value}' WHERE id = {register} AND v = '{old}'"
            self.do("cas", lambda: self.exec(sql)[1], register=register, old=old, new=value)


class Flag(Writer):
    """Sets registers of its own kind to one of two values, in transactions, and reads them. So most of its writes change no page."""

    def operate(self):
        register = -1 - int((time.monotonic() - self.settings["epoch"]) / self.settings.get("period", 4.0))
        if self.random.randrange(2):
            sql = f"SELECT v FROM registers WHERE id = {register}"
            self.do("read", lambda: [row["v"] for row in self.query(sql)], register=register)
            return
        value = "up" if self.random.randrange(4) else "down"
        sql = f"INSERT INTO registers(id, v) VALUES({register}, '{value}') ON CONFLICT(id) DO UPDATE SET v = excluded.v"
        self.do("write", lambda: self.transaction([sql]), register=register, new=value, way="transaction")


class Vacuum(Writer):
    """Rewrites the whole database under the other writers. It rests for long after a success, and only briefly after a failure."""

    def operate(self):
        while not self.stopping.is_set():
            try:
                return self.do("vacuum", lambda: self.exec("VACUUM"))
            except Failed:
                self.number += 1
                self.stopping.wait(1)


class Shrink(Writer):
    """Makes a small database of its own grow and shrink by a few pages, and looks for values that are not whole."""

    DB = "shrink.db"
    TORN = "SELECT k FROM t WHERE v <> replace(printf('%.*c', 4500 / length(k), '-'), '-', k)"

    def operate(self):
        key = f"{self.writer}.{self.number}"
        self.do("create", lambda: self.exec("CREATE TABLE IF NOT EXISTS t(k, v)"))
        self.do("torn", lambda: self.query(self.TORN))
        if self.random.randrange(2):
            self.do("grow", lambda: self.exec(f"INSERT INTO t VALUES('{key}', '{key * (4500 // len(key))}')"))
        else:
            self.do("delete", lambda: self.exec("DELETE FROM t"))
            self.do("vacuum", lambda: self.exec("VACUUM"))
        self.do("torn", lambda: self.query(self.TORN))


class Increments(Writer):
    """Increments a counter of its own: by a statement, with RETURNING, or in a transaction. After an unknown outcome it takes a new
    counter, so that the value of each one is known exactly. With a read mode it reads the counter too."""

    counters = 0

    def operate(self):
        counter = f"{self.writer}.{self.counters}"
        sql = f"INSERT INTO counters VALUES('{counter}', 1) ON CONFLICT DO UPDATE SET n = n + 1"
        ways = {
            "statement": lambda: self.exec(sql)[1],
            "returning": lambda: query_sql(self.handle, sql + " RETURNING n"),
            "transaction": lambda: self.transaction([sql]),
        }
        way = self.random.choice(list(ways))
        try:
            self.do("increment", ways[way], counter=counter, way=way)
        except Failed as failed:
            self.counters += failed.code == UNKNOWN
            raise
        for _ in range(3 if self.reads else 0):
            self.do("read", lambda: self.query(f"SELECT n FROM counters WHERE k = '{counter}'"), counter=counter, way="read")


class LocalRegister(Register):
    """Reads registers on the node's own copy, linearizable."""

    READS = (LINEARIZABLE | LOCAL_ONLY, 0)

    def operate(self):
        register = int((time.monotonic() - self.settings["epoch"]) / self.settings.get("period", 4.0))
        sql = f"SELECT v FROM registers WHERE id = {register}"
        self.do("read", lambda: [row["v"] for row in self.query(sql)], register=register)


class LocalBank(Bank):
    """Looks at the totals on the node's own copy, linearizable."""

    READS = (LINEARIZABLE | LOCAL_ONLY, 0)

    def operate(self):
        age = self.reads[1] / 1000
        self.do("local total", lambda: self.query(self.TOTAL), age=age, handle=self.handles)


class BoundedBank(LocalBank):
    """The same with data that may have some age."""

    READS = (BOUNDED | LOCAL_ONLY, 200)


class ThroughSqlite(Writer):
    """Runs another writer's statements through Python's sqlite3. It keeps one connection through all faults."""

    def __init__(self, process, name, file, settings):
        import sqlite_host

        super().__init__(process, name, file, settings)
        mode, age = self.READS or (LINEARIZABLE, 0)
        read_mode = f"bounded:{age}" if mode & BOUNDED else "linearizable"
        self.handle = sqlite_host.Connection(Path(file).with_suffix(".marker"), process.marker, read_mode, self.db)
        self.failure = sqlite_host.Error

    def call(self, method, sql):
        try:
            return method(sql)
        except self.failure as error:
            raise Failed(error.code, str(error)) from error

    def exec(self, sql):
        return self.call(self.handle.exec, sql)

    def query(self, sql):
        return self.call(self.handle.query, sql)

    def interrupt(self):
        self.handle.db.interrupt()

    def roll_back(self):
        for _ in range(100):  # ROLLBACK may be interrupted too
            if not self.handle.db.in_transaction:
                return
            super().roll_back()
        raise AssertionError("ROLLBACK does not end the transaction")

    def detach(self):
        self.handle.db.close()


class WithOthers(ThroughSqlite):
    """Has a further connection to each of the databases in the setting "others"."""

    def __init__(self, process, name, file, settings):
        import sqlite_host

        super().__init__(process, name, file, settings)
        self.others = [
            sqlite_host.Connection(Path(file).with_suffix(f".{db}.marker"), process.marker, database=db) for db in settings["others"]
        ]

    def detach(self):
        for other in self.others:
            other.db.close()
        super().detach()


class Nested(WithOthers):
    """Commits to each of the other databases while its own transaction is open, as an upload under `run --files` does."""

    def statements(self, key):
        yield f"INSERT INTO rows(k) VALUES('{key}')"
        for other in self.others:
            time.sleep(0.05)
            self.called = time.monotonic()
            self.call(other.exec, f"INSERT INTO parts VALUES('{key}')")

    def operate(self):
        key = f"{self.writer}.{self.number}"
        self.do("transaction", lambda: self.transaction(self.statements(key), "BEGIN"), keys=[key])


class Attached(Nested):
    """Writes to all databases in one transaction, and takes their locks one after the other."""

    def statements(self, key):
        for number, other in enumerate(self.others):
            self.call(lambda schema: self.handle.attach(other, schema), f"other{number}")
        yield f"INSERT INTO main.rows(k) VALUES('{key}')"
        for schema in self.handle.schemas[1:]:
            time.sleep(0.05)
            yield f"INSERT INTO {schema}.parts VALUES('{key}')"


class Report(WithOthers):
    """Loses a race for the write lock. Then it begins with the same SELECT, and only reads, for longer than writers wait."""

    BUSY_SNAPSHOT = 1517

    def race(self):
        self.query(Bank.TOTAL)
        sql = f"INSERT INTO parts VALUES('{self.writer}.{self.number}')"
        self.called = time.monotonic()
        self.call(self.others[0].exec, sql)
        yield sql

    def lose_race(self):
        try:
            self.transaction(self.race(), "BEGIN")
        except Failed as failed:
            if failed.code != self.BUSY_SNAPSHOT:
                raise

    def read_slowly(self):
        try:
            self.exec("BEGIN")
            first = self.query(Bank.TOTAL)
            self.stopping.wait(1.6 * self.options["timeout"] / 1000)
            self.phase, self.called = "inside", time.monotonic()
            return [first, self.query(Bank.TOTAL)]
        finally:
            self.roll_back()

    def operate(self):
        self.do("race", self.lose_race, way="transaction")
        self.do("report", self.read_slowly, way="transaction")


KINDS = {
    "rows": Rows,
    "bank": Bank,
    "register": Register,
    "flag": Flag,
    "vacuum": Vacuum,
    "shrink": Shrink,
    "counter": Increments,
    "slow": Slow,
    "large": Large,
    "local": LocalRegister,
    "copy": LocalBank,
    "bounded": BoundedBank,
}
KINDS |= {f"sqlite_{kind}": type(kind, (ThroughSqlite, writer), {}) for kind, writer in KINDS.items()}
KINDS |= {"replay": Sales, "sales": Sales}
KINDS |= {"remote": Remote, "sqlite_nested": Nested, "sqlite_attached": Attached, "sqlite_report": Report}


def keep_log(path):
    """What the library says goes into a file, for whoever looks into a failure."""
    file = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_APPEND, 0o600)

    @LOG_CALLBACK
    def told(_, level, message):
        os.write(file, f"{time.monotonic():.3f} {'?DIWE'[level]} {message.decode()}\n".encode())

    check(declare("set_log_callback", LOG_CALLBACK, c_void_p)(told, None))
    return told


def main():
    # Also a worker that is stopped by SIGSTOP ends with its controller.
    ctypes.CDLL(None).prctl(1, signal.SIGKILL)
    signal.signal(signal.SIGINT, signal.SIG_IGN)
    callback = keep_log(sys.argv[1]) if len(sys.argv) > 1 else None
    Process().serve()
    del callback


if __name__ == "__main__":
    main()
