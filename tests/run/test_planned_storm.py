"""Random planned operations cause no error in a program that uploads files and writes to a second database in a transaction.

The links have unequal delays, and the one between the followers breaks at times. DQLITEPY_TEST_PLANNED="7 150 8" sets the seed,
the number of operations, and the seconds that the program rests after each.
"""

import os
import random
import re
import sys
import time

import pytest
from support import PROGRAM, wait_until
from support.seeds import chosen_seed
from support.slow_links import SlowLinks, why_no_slow_links

from .file_hosts import active, switch
from .hosts import execute, plain_database

SEED, OPERATIONS, REST = map(int, os.environ.get("DQLITEPY_TEST_PLANNED", f"{chosen_seed(1)} 8 0").split())

# It works while the file of its second argument exists, and finishes its transaction after TERM.
UPLOADER = """
import os, signal, sqlite3, sys, threading, time, uuid
from pathlib import Path
os.chdir(sys.argv[1])
signals = []
signal.signal(signal.SIGTERM, lambda *_: signals.append(1))
os.write(1, b"the instance runs\\n")
def upload():
    app, audit = (sqlite3.connect(name, isolation_level=None, timeout=60) for name in ("app.db", "audit.db"))
    while not signals:
        if os.path.exists(sys.argv[2]):
            name = uuid.uuid4().hex
            app.execute("BEGIN IMMEDIATE")
            app.execute("INSERT INTO t VALUES (?)", [name])
            for part in "ab":
                time.sleep(0.1)
                Path(name + part).write_text(name)
                audit.execute("INSERT INTO t VALUES (?)", [name + part])
            app.execute("COMMIT")
            os.write(1, f"committed {name}\\n".encode())
        time.sleep(0.05)
threads = [threading.Thread(target=upload) for _ in range(2)]
[thread.start() for thread in threads]
[thread.join() for thread in threads]
"""


class Service:
    def __init__(self, cluster, way):
        self.cluster, self.way, self.load = cluster, way, cluster.work / "load"

    def start(self, host):
        program = (sys.executable, "-Sc", UPLOADER, host.folder, self.load)
        return host.start(*self.way, "--one-instance", "--lease", "30s", "--files", "*", program=program)

    def acknowledged(self):
        logs = "".join(log.read_text() for log in self.cluster.work.glob("node*.log"))
        assert re.findall(r"(?m)^[\w.]+Error\b.*|starts again|lost the lease", logs) == []
        return set(re.findall(r"committed (\w{32})\n", logs))

    def wait_for_commits(self):
        def count():
            time.sleep(0.2)  # the logs grow long
            return len(self.acknowledged())

        goal = count() + 3
        wait_until(lambda: count() >= goal, 30, "commits")

    def start_together(self, hosts):
        for host in [self.start(host) for host in hosts]:
            host.ready()
        self.cluster.settle()
        self.wait_for_commits()

    def check(self):
        names, last = self.acknowledged(), active(*self.cluster.nodes)
        parts = {name + part for name in names for part in "ab"}
        for expected, rows in ((names, last.rows("app.db")), (parts, last.rows("audit.db"))):
            assert expected <= set(rows) and len(rows) == len(set(rows))
        assert all((last.folder / part).read_text() == part[:-1] for part in parts)

    def transfer(self, host):
        execute(*host.command(PROGRAM, "transfer", "--yes", self.cluster.list, host.address))

    def restart(self, host):
        host.stop()
        self.wait_for_commits()
        self.start(host).ready()

    def break_link(self, _):
        """The active host leads, so that the leadership has no reason to move."""
        leader = active(*self.cluster.nodes)
        self.transfer(leader)
        one, other = (host.number for host in self.cluster.nodes if host is not leader)
        self.cluster.net.cut(one, other)
        self.wait_for_commits()
        self.cluster.net.mend(one, other)


@pytest.mark.long
@pytest.mark.alone
@pytest.mark.parametrize("way", [(), ("--mount",)], ids=["preloaded", "mounted"])
def test_planned_operations_cause_no_error(hosts, way):
    if reason := why_no_slow_links():
        pytest.skip(reason)
    cluster, rng = hosts(3, network=SlowLinks), random.Random(SEED)
    service = Service(cluster, way)
    for name in ("app.db", "audit.db"):
        plain_database(cluster[1].folder / name)
    for host in [service.start(host) for host in cluster.nodes]:
        cluster.net.shape(host.ready().number, rtt=5 * (host.number - 1))
    for _ in range(OPERATIONS):
        service.load.touch()
        service.wait_for_commits()
        leader = cluster.settle()
        operation = rng.choice([*3 * [service.transfer], service.restart, switch, service.break_link])
        host = rng.choice([host for host in cluster.nodes if host is not leader or operation == service.restart])
        print(operation.__name__, host.label, flush=True)
        time.sleep(rng.uniform(0, 0.3))
        operation(host)
        service.wait_for_commits()
        service.load.unlink()
        time.sleep(REST)
    service.check()


@pytest.mark.long
@pytest.mark.alone
@pytest.mark.parametrize("size", [1, 3, 5])
def test_a_switch_a_restart_and_a_stop_of_all_hosts_cause_no_error(hosts, size):
    cluster = hosts(size)
    service = Service(cluster, ())
    for name in ("app.db", "audit.db"):
        plain_database(cluster[1].folder / name)
    service.load.touch()
    service.start_together(cluster.nodes)
    switch(cluster[size])
    service.wait_for_commits()
    for stopping in ([cluster[size]], cluster.nodes):
        for host in stopping:
            host.worker.process.terminate()
        assert {host.wait_for_exit() for host in stopping} <= {0, 143}
        service.start_together(stopping)
    service.load.unlink()
    service.check()
