"""Twelve writers on three hosts keep their transactions while the leader's process ends again and again."""

import os
import subprocess
import sys
from contextlib import ExitStack, closing
from pathlib import Path

import libdqlitepy
import pytest
import support
from support.tools import need

from .hosts import connect, marker, one

PROGRAMS = Path(__file__).with_name("transfers")
SCHEMA = """CREATE TABLE transfer(name UNIQUE); CREATE TABLE account(id INTEGER PRIMARY KEY, balance);
            WITH RECURSIVE n(i) AS (VALUES (0) UNION ALL SELECT i + 1 FROM n LIMIT 10) INSERT INTO account SELECT i, 0 FROM n"""


class Writers:
    """The program of one host, which also runs its node."""

    def __init__(self, command, path):
        self.command, self.output, self.process = [*command, path], path.with_suffix(".txt"), None
        self.output.touch()

    def start(self):
        modules = {"NODE_PATH": str(support.ROOT / "build/recipes/node/node_modules")}
        with self.output.open("a") as output:
            self.process = subprocess.Popen(self.command, stdin=subprocess.PIPE, stdout=output, env=os.environ | modules)

    def stop(self):
        self.process.stdin.close()
        assert self.process.wait(60) == 0

    def kill(self):
        with self.process:
            self.process.kill()

    def said(self, word):
        lines = (line.partition(" ") for line in self.output.read_text().split("\n")[:-1])
        return [rest for first, _, rest in lines if first == word]


def await_commits(hosts):
    before = {host: len(host.said("ok")) for host in hosts}
    support.wait_until(lambda: all(len(host.said("ok")) > count + 4 for host, count in before.items()), 60)


@pytest.mark.alone
@pytest.mark.parametrize("changes", [3, pytest.param(32, marks=pytest.mark.long)])
@pytest.mark.parametrize(("end", "most_failures"), [("stop", 0), ("kill", 1)])
@pytest.mark.parametrize("language", ["python", "node"])
def test_a_change_of_the_leader_spares_the_transactions_of_other_hosts(tmp_path, language, end, most_failures, changes):
    if language == "node":
        need("better-sqlite3")
    command = ["node", PROGRAMS / "writers.js"] if language == "node" else [sys.executable, PROGRAMS / "writers.py"]
    addresses = [support.free_address() for _ in range(3)]
    settings = {"database": "bank", "cluster": ",".join(addresses)}
    hosts = {
        address: Writers(command, marker(tmp_path / f"{at}.db", address=address, dir=f"data{at}", **settings))
        for at, address in enumerate(addresses)
    }

    def failures():
        return [cause for host in hosts.values() for cause in host.said("failed") if "no such table" not in cause]

    with ExitStack() as stack:
        for host in hosts.values():
            host.start()
            stack.callback(host.kill)
        db = stack.enter_context(closing(connect(marker(tmp_path / "client.db", **settings), timeout=60)))
        db.executescript(f"BEGIN IMMEDIATE; {SCHEMA}; COMMIT")
        client = stack.enter_context(libdqlitepy.Client(addresses))
        support.wait_until(lambda: [member.role for member in client.cluster()] == [0] * 3, 30)
        await_commits(hosts.values())
        for _ in range(changes):
            leader = hosts[client.leader()]
            getattr(leader, end)()
            await_commits(host for host in hosts.values() if host is not leader)
            leader.start()
            await_commits(hosts.values())
        assert len(failures()) <= most_failures, failures()
        acknowledged = {name for host in hosts.values() for name in host.said("ok")}
        assert acknowledged <= {name for (name,) in db.execute("SELECT name FROM transfer")}
        assert one(db, "SELECT sum(balance) FROM account") == 0
