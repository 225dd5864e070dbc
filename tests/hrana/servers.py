"""Members that answer SQL over HTTP, and their tokens."""

from __future__ import annotations

import itertools
import time

from support import free_address, wait_until
from support.harness import Cluster
from support.metrics import metric_values, scrape
from support.network import Namespaces
from support.program import Server, run

from .raw import Client

_databases = itertools.count(1)


def wait_for_status(member, code, text=""):
    def says_it():
        done = run("status", "--check", member.dir)
        return (done.returncode == code and text in done.stderr) or time.sleep(0.5)

    wait_until(says_it, 40, lambda: run("status", "--check", member.dir).stderr)


def new_database():
    """Returns a name that no other test of this process uses."""
    return f"app{next(_databases)}.db"


class Member(Server):
    """The addresses `sql` and `http` stay the same after a restart."""

    def __init__(self, *arguments, **options):
        from libdqlitepy._library import lib

        super().__init__(*arguments, **options)
        self.id = lib.dqlitepy_generate_node_id(self.address.encode())
        self.sql, self.http = free_address(), free_address()
        if isinstance(self.cluster.net, Namespaces):
            host = self.cluster.net.host(self.number)
            self.sql, self.http, self.arguments = f"{host}:8080", f"{host}:9090", ("--sql-plain",)
        self.url = f"http://{self.sql}"

    def launch(self, *options, **variables):
        self.serve(None, f"--tls-secret={self.cluster.secret}", f"--sql={self.sql}", f"--http={self.http}", *options, **variables)
        return self

    def ready(self, tls=None):
        self.wait_for_log(" serves ")
        self.wait_for_log("SQL: ")
        wait_until(lambda: Client(self.sql, tls=tls).request("GET", "/health").status == 200, 30, self.log)
        return self

    def start(self, *options, **variables):
        return self.launch(*options, **variables).ready()

    def client(self, database="app.db", read_only=False):
        return Client(self.sql, self.cluster.token(database, read_only))

    def probe(self, path):
        return Client(self.http).request("GET", path).status

    def metric(self, name, **labels):
        """Returns the sum of the samples of dqlitepy_NAME with these labels."""
        return sum(metric_values(scrape(self.http), name, **labels))

    def wait_for_metric(self, name, value, seconds=20):
        wait_until(lambda: self.metric(name) == value, seconds, lambda: f"{name} is {self.metric(name)}, not {value}")


class SqlCluster(Cluster):
    """Members with one secret, which have not started yet. Use it in a with statement."""

    def __init__(self, work, size, **options):
        super().__init__(work, size, node=Member, **options)
        self.secret, self.tokens = self.work / "secret", {}
        printed("secret", self.secret)

    def start(self, *options, **variables):
        """Starts all members that have no process, and settles."""
        for member in [member.launch(*options, **variables) for member in self.nodes if not member.alive]:
            member.ready()
        self.settle()
        return self

    def settle(self, **options):
        if not isinstance(self.net, Namespaces):
            return super().settle(**options)
        # The observer has no certificate, which members demand beyond loopback.
        wait_until(lambda: all(it.probe("/readyz") == 200 for it in self.nodes if it.alive), 30, "all members are ready")

    def leader_first(self):
        """Unlike `leader`, this also works in namespaces."""
        leader = wait_until(lambda: next((it for it in self.nodes if it.metric("node_leads")), None), 30)
        return sorted(self.nodes, key=lambda it: it is not leader)

    def wait_for_sessions(self, database, state, count=1):
        """Returns these sessions, as `dqlitepy sessions` lists them."""
        import libdqlitepy

        def found():
            with libdqlitepy.Client([it.address for it in self.nodes if it.alive]) as client:
                sessions = [it for it in client.sessions().sessions if (it.database, it.state) == (database, state)]
            return len(sessions) >= count and sessions

        return wait_until(found, 20, f"{count} sessions are {state}")

    def token(self, database="app.db", read_only=False):
        options = (f"--database={database}", *["--read-only"] * read_only)
        if options not in self.tokens:
            self.tokens[options] = printed("token", f"--tls-secret={self.secret}", *options)
        return self.tokens[options]


def printed(*arguments):
    done = run(*arguments)
    assert done.returncode == 0, done.stderr
    return done.stdout.strip()
