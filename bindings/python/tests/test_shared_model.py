"""Processes of shared nodes start, write, read, close, fork and are killed at random, beside a process with the extension.

A takeover may end a read-only transaction, but must not change its rows. No other call may fail.

For another run, set DQLITEPY_TEST_SHARED="7 2000" (seed, steps).
"""

import itertools
import os
import random
import signal
import time
from collections import Counter
from contextlib import closing

import pytest
from support import free_address, wait_until
from support.seeds import chosen_seed
from support.sharing import Interpreter, Raised, runner

import libdqlitepy as db

SEED, STEPS = map(int, os.environ.get("DQLITEPY_TEST_SHARED", f"{chosen_seed(1)} 25").split())
BURST = 8

# No result depends on other writers, so that every replay must succeed.
FUNCTIONS = f"""
import select, sqlite3

def connect():
    global c
    c = db.connect(node, autocommit=True, replay=True, read_mode="linearizable", busy_timeout=30)

def add(key):
    c.execute("UPDATE t SET n = n + 1 WHERE key = ?", [key])

def burst(key):
    for _ in range({BURST} // 4):
        add(key), add(key), c.execute("BEGIN IMMEDIATE"), add(key), add(key), c.execute("COMMIT")

def read():
    return c.execute("SELECT key, n FROM t WHERE n > 0").fetchall()

def begin_until_next_command():
    c.execute("BEGIN READ ONLY")
    while not select.select([channel], [], [], 0)[0]:
        c.execute("ROLLBACK"), c.execute("BEGIN READ ONLY")
"""


class World:
    def __init__(self, origin, hosts, weight, work):
        self.origin, self.work, self.random = origin, work, random.Random(SEED)
        self.addresses = [free_address() for _ in range(hosts)]
        self.hosts = {}
        """The address of each worker's node."""
        self.weight = weight
        """A setting of the handles. The extension has 0, and may run the node only if they agree."""
        self.keys, self.model, self.counts = itertools.count(), {}, Counter()
        origin(FUNCTIONS)
        # A new cluster has no leader until all its hosts run.
        for process in [self.start(address) for address in self.addresses * 3]:
            process("connect()")
        with db.Client(self.addresses) as client:
            wait_until(lambda: [member.role for member in client.cluster()] == [db.VOTER] * hosts, 30)
        first = self.any()
        first("c.execute('CREATE TABLE t (key INTEGER PRIMARY KEY, n)')")
        first(f"c.executemany('INSERT INTO t VALUES (?, 0)', zip(range({3 * STEPS})))")
        self.open_extension()

    def any(self):
        return self.random.choice(list(self.hosts))

    def open(self, address):
        self.start(address)("connect()")

    def start(self, address):
        process = self.origin.fork()
        options = f"cluster={self.addresses}, weight={self.weight}, shared=True"
        process(f"node = db.Node({address!r}, {str(self.work / address)!r}, {options})")
        process("node.start()")
        self.hosts[process] = address
        return process

    def open_extension(self):
        address, self.extension = self.addresses[0], self.origin.fork()
        uri = f"file:db.sqlite?vfs=dqlitepy&address={address}&dir={self.work / address}&cluster={','.join(self.addresses)}"
        self.extension(f"db.register_vfs(); c = sqlite3.connect({uri!r}, timeout=30, uri=True, isolation_level=None); read()")

    def runners(self):
        """Returns the process that runs each node, or None during a takeover."""
        found = [process for process in self.hosts if process("node.state()['runs_here']")]
        assert len({self.hosts[process] for process in found}) == len(found)
        if len(found) < len(self.addresses) and runner(self.work / self.addresses[0]) == self.extension.pid:
            assert not self.weight, "the extension runs the node with its own settings"
            found.append(self.extension)
        return found if len(found) == len(self.addresses) else None

    def write(self, process):
        key = next(self.keys)
        process(f"add({key})")
        self.model[key] = 1

    def read_across(self, victim, reader, writer, may_end):
        snapshot = dict(self.model)
        # Only a follower's copy needs several requests for BEGIN, between which the takeover can fall.
        if len(self.addresses) > 1 and self.random.random() < 0.6:
            reader.send("begin_until_next_command()")
            time.sleep(self.random.uniform(0.01, 0.05))
            reader.pause()
            address = self.hosts.pop(reader)
            self.disturb(victim)
            wait_until(self.runners, 60)
            self.hosts[reader] = address
            reader.send("None")
            os.kill(reader.pid, signal.SIGCONT)
            reader.receive(), reader.receive()
        else:
            reader("c.execute('BEGIN READ ONLY')")
            assert dict(reader("read()")) == snapshot
            if self.random.random() < 0.5:
                self.write(writer)
            self.disturb(victim)
        # A single node is the leader, where a replay of unchanged rows must succeed.
        may_end &= len(self.addresses) > 1 or snapshot != self.model
        try:
            assert dict(reader("read()")) == snapshot
            self.write(writer)
            assert dict(reader("read()")) == snapshot
            reader("c.execute('COMMIT')")
            self.counts["kept snapshots"] += 1
        except Raised as error:
            if not (may_end and str(error).startswith("TransactionLostError")):
                raise
            with pytest.raises(Raised, match="TransactionLostError"):
                reader("read()")
            reader("c.execute('ROLLBACK')")
            self.counts["ended snapshots"] += 1
        assert dict(reader("read()")) == self.model

    def disturb(self, victim):
        if victim is self.extension:
            victim.kill()
            self.open_extension()
            return
        address = self.hosts[victim]
        fault = self.random.choice(["kill", "kill while writing", "close", "restart", "fork"])
        if fault == "restart":
            victim("node.stop(); node.start(); connect()")
            return
        if fault == "fork":
            child = victim.fork()
            self.hosts[child] = address
            child.send("connect()")
        elif fault == "close":
            victim("node.close()")
        elif fault == "kill while writing":
            victim.send("c.execute('BEGIN IMMEDIATE'); c.execute('DELETE FROM t')")
        del self.hosts[victim]
        victim.kill()
        child.receive() if fault == "fork" else self.open(address)

    def step(self):
        runners = wait_until(self.runners, 60)
        victim = self.random.choice([*runners, self.any()])
        self.counts["takeovers"] += victim in runners
        self.counts["takeovers from the extension"] += victim is self.extension
        writers = self.random.sample([process for process in self.hosts if process is not victim], 2)
        draw = self.random.random()
        if draw < 0.3:
            host = self.hosts.get(victim, self.addresses[0])
            reader = self.random.choice([it for it in self.hosts if self.hosts[it] == host and it not in (victim, *runners)])
            self.read_across(victim, reader, next(it for it in writers if it is not reader), victim in runners)
        elif draw < 0.55:
            key, commits = next(self.keys), self.random.random() < 0.7
            writers[0](f"c.execute('BEGIN'); add({key})")
            self.disturb(victim)
            writers[0](f"add({key}); c.execute('{'COMMIT' if commits else 'ROLLBACK'}')")
            self.model |= {key: 2} if commits else {}
        else:
            for writer, key in zip(writers, self.keys, strict=False):
                writer.send(f"burst({key})")
                self.model[key] = BURST
            self.disturb(victim)
            for writer in writers:
                writer.receive()
        assert dict(self.extension("read()")) == self.model
        if self.random.random() < 0.5:
            self.write(self.extension)
        assert dict(self.any()("read()")) == self.model


@pytest.mark.parametrize("weight", [3, pytest.param(0, marks=pytest.mark.long)])
@pytest.mark.parametrize("hosts", [1, pytest.param(3, marks=pytest.mark.long)])
def test_random_lives_of_workers(hosts, weight, tmp_path):
    print("seed", SEED)
    with closing(Interpreter()) as origin:
        world = World(origin, hosts, weight, tmp_path)
        for _ in range(STEPS):
            world.step()
        print(world.counts)
        assert world.counts["takeovers"]
