"""Hosts whose application embeds its node by `open`, and the rows that their cluster has acknowledged."""

import json
import sys
import time
from contextlib import closing

from support import ROOT, wait_until
from support.harness import Cluster
from support.program import Server, run

APPLICATION = """
import json, signal, sys, libdqlitepy
db = libdqlitepy.open("test.db", **json.loads(sys.argv[1]))
signal.pause()
"""
# Root without these rights is bound by owners and modes, like the user of a service.
UNPRIVILEGED = ("setpriv", "--bounding-set=-dac_override,-dac_read_search,-fowner,-chown")


class Hosts(Cluster):
    """`settings` and `variables` apply to a host's next start."""

    def __init__(self, work, count, prefix=(), **settings):
        super().__init__(work, count, node=Server)
        self.prefix, self.rows, self.attempts = prefix, set(), 0
        for host in self.nodes:
            host.settings, host.variables = dict(settings), {"PYTHONPATH": str(ROOT / "bindings/python")}

    def launch(self, *hosts):
        """Kills and starts the hosts, by default all."""
        for host in hosts or self.nodes:
            if host.alive:
                host.kill()
        for host in hosts or self.nodes:
            keys = {"dir": str(host.dir), "address": host.address, "cluster": self.list, **host.settings}
            host.spawn_command(*self.prefix, sys.executable, "-c", APPLICATION, json.dumps(keys), **host.variables)

    def check(self):
        return run("status", "--check", self.list)

    def wait_for_check(self):
        wait_until(lambda: self.check().returncode == 0 or time.sleep(0.2), 30, lambda: self.check().stderr)

    def fails(self, *words):
        done = self.check()
        assert done.returncode == 1 and all(word in done.stderr for word in words), done.stderr

    def write(self, count=1, size=3000, **options):
        with closing(self.connect(**options)) as db:
            db.execute("CREATE TABLE IF NOT EXISTS t (id INTEGER PRIMARY KEY, filling)")
            for _ in range(count):
                self.attempts += 1
                db.execute("INSERT INTO t VALUES (?, randomblob(?))", (self.attempts, size))
                self.rows.add(self.attempts)

    def verify(self):
        with closing(self.connect(timeout=30)) as db:
            assert self.rows <= {row for (row,) in db.execute("SELECT id FROM t")}
