"""Processes of shared nodes start, write, read, close, fork and are killed at random. No call may fail."""

import itertools
import os
import random
from contextlib import closing

import pytest
from support import free_address, wait_until
from support.sharing import Interpreter

import libdqlitepy as db

SEED, STEPS = map(int, os.environ.get("DQLITEPY_TEST_SHARED", "1 25").split())
BURST = 8

# No result depends on other writers, so that every replay must succeed.
FUNCTIONS = f"""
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
"""


class World:
    def __init__(self, origin, hosts, work):
        self.origin, self.work, self.random = origin, work, random.Random(SEED)
        self.addresses = [free_address() for _ in range(hosts)]
        self.hosts = {}
        """The address of each worker's node."""
        self.keys, self.model, self.takeovers = itertools.count(), {}, 0
        origin(FUNCTIONS)
        for address in self.addresses * 3:
            self.open(address)
        with db.Client(self.addresses) as client:
            wait_until(lambda: [member.role for member in client.cluster()] == [db.VOTER] * hosts, 30)
        first = self.any()
        first("c.execute('CREATE TABLE t (key INTEGER PRIMARY KEY, n)')")
        first(f"c.executemany('INSERT INTO t VALUES (?, 0)', zip(range({3 * STEPS})))")

    def any(self):
        return self.random.choice(list(self.hosts))

    def open(self, address):
        process = self.origin.fork()
        process(f"node = db.Node({address!r}, {str(self.work / address)!r}, cluster={self.addresses}, shared=True)")
        process("node.start(); connect()")
        self.hosts[process] = address

    def runners(self):
        return [process for process in self.hosts if process("node.state()['runs_here']")]

    def disturb(self, victim):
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
        runners = self.runners()
        assert len({self.hosts[process] for process in runners}) == len(runners)
        victim = self.random.choice([*runners, self.any()])
        self.takeovers += victim in runners
        writers = self.random.sample([process for process in self.hosts if process is not victim], 2)
        if self.random.random() < 0.3:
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
        assert dict(self.any()("read()")) == self.model


@pytest.mark.parametrize("hosts", [1, pytest.param(3, marks=pytest.mark.long)])
def test_random_lives_of_workers(hosts, tmp_path):
    print("seed", SEED)
    with closing(Interpreter()) as origin:
        world = World(origin, hosts, tmp_path)
        for _ in range(STEPS):
            world.step()
        print(world.takeovers, "takeovers")
        assert world.takeovers
