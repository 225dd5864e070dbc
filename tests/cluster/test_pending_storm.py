"""Readers of touched and untouched pages beside a steady writer, whose pages split, are freed and reused, vacuumed and restored.

Flushes are slow, so an entry is nearly always pending. For a longer run, set DQLITEPY_TEST_PENDING_STORM="7 10" (seed, rounds).
"""

import itertools
import os
import random
import signal
import time
from contextlib import ExitStack, closing
from pathlib import Path

import pytest
from support import wait_until
from support.metrics import metric_values
from support.network import Namespaces, call_in
from support.seeds import chosen_seed
from support.sharing import Interpreter
from support.slow_flush import SlowFlush

from .pending_reads import check

SEED, ROUNDS = map(int, os.environ.get("DQLITEPY_TEST_PENDING_STORM", f"{chosen_seed(1)} 1").split())
HOSTS, WRITERS_HOST = (1, 2, 3), 4


class Site(ExitStack):
    """Each host has two reading processes, of which the first runs the node."""

    def __init__(self, folder):
        super().__init__()
        self.folder, self.serial, self.processes = folder, itertools.count(), {}
        self.net = self.enter_context(closing(Namespaces(WRITERS_HOST)))
        self.addresses = [self.net.address(host) for host in HOSTS]

    def process(self, host, **keys):
        process = self.enter_context(closing(call_in(self.net.name(host), Interpreter)))
        keys |= {"cluster": self.addresses, "require_tls": "no", "autocommit": True, "check_same_thread": False}
        process(f"sys.path.append({str(Path(__file__).parent)!r}); import pending_reads")
        process(f"def connect(): return db.open('app.db', **{keys})")
        return process

    def boot(self, host):
        keys = {"dir": str(self.folder / str(host)), "address": self.net.address(host)}
        self.processes[host] = [self.process(host, **keys) for _ in range(2)]
        for process in self.processes[host]:
            process("kept = connect()")

    def read(self, host):
        for process in self.processes[host]:
            number = next(self.serial)
            process(f"stop = pending_reads.read(connect, {SEED * 1000 + number}, '{self.folder}/reads-{number}')")

    def kill(self, host):
        for process in self.processes[host]:
            process.kill()
        self.boot(host)
        self.read(host)

    def freeze(self, host, count=2):
        for process in self.processes[host][:count]:
            process.pause()
        time.sleep(1.5)
        for process in self.processes[host][:count]:
            os.kill(process.pid, signal.SIGCONT)

    def freeze_node(self, host):
        self.freeze(host, 1)

    def cut_off(self, host):
        self.net.unplug(host)
        time.sleep(1.5)
        self.net.plug(host)


@pytest.mark.long
def test_no_read_misses_a_write_that_anybody_has_seen(namespaces, tmp_path, monkeypatch):
    disk, dice = SlowFlush(tmp_path), random.Random(SEED)
    disk.set(3)
    for name, value in disk.variables.items():
        monkeypatch.setenv(name, value)
    with Site(tmp_path) as site:
        for host in HOSTS:
            site.boot(host)
        writer = site.process(WRITERS_HOST)
        writer(f"client = db.Client({site.addresses})")
        wait_until(lambda: writer("[it.role for it in client.cluster()] == [db.VOTER] * 3"), 60)
        writer(f"writer = pending_reads.Writer(connect, {SEED}, '{tmp_path}'); writer.start()")
        for host in HOSTS:
            site.read(host)

        def await_writes():
            count = writer("len(writer.versions)") + 100
            wait_until(lambda: writer("len(writer.versions)") >= count, 120)

        faults = list(itertools.product([site.kill, site.freeze, site.freeze_node, site.cut_off], [0, 1])) * ROUNDS
        dice.shuffle(faults)
        for fault, distance in faults:
            await_writes()
            leader = site.addresses.index(writer("client.leader()"))
            fault(HOSTS[leader - distance * dice.choice([1, 2])])
        await_writes()
        processes = list(itertools.chain(*site.processes.values()))
        for process in processes:
            process("stop()")
        attempts = sum(sum(metric_values(it("db.metrics()"), "worker_reads_total")) for it in processes)
        kinds = writer("writer.finish()")
    count, wrong = check(tmp_path)
    print(f"{count} reads, of which the last processes have answered {attempts} themselves; writes: {kinds}")
    assert not wrong, f"seed {SEED}: {len(wrong)} of {count}: {wrong[:5]}"
    assert len(kinds) == 5
    assert attempts > count / 10
