"""Long-running commands and a preloaded program follow a rotated secret."""

import json
import shutil
import sys

import pytest
from support import PROGRAM, wait_until
from support.harness import Process
from support.network import Namespaces

from .hosts import execute

# It keeps one connection, as a user who can read neither the secret nor the data directory.
WRITER = """
import os, sqlite3, sys, time
db = sqlite3.connect(sys.argv[1], isolation_level=None)
db.execute("CREATE TABLE t(a)")
orders = open(sys.argv[2])
os.setuid(65533)
while True:
    if order := orders.readline().strip():
        db.execute("INSERT INTO t VALUES (?)", [order])
    time.sleep(0.1)
"""


@pytest.mark.long
def test_nothing_needs_a_restart(hosts, namespaces, tmp_path):
    cluster = hosts(3, network=Namespaces)
    first, second, third = cluster.nodes
    secret, copy, orders = tmp_path / "secret", tmp_path / "copy", tmp_path / "orders"

    def command(*words, check=True):
        return execute(*first.command(PROGRAM, *words), check=check, DQLITEPY_TLS_SECRET=secret)

    def follow(*words):
        cluster.workers.append(Process(first.command(PROGRAM, *words, "--tls-secret", secret), tmp_path / f"{words[0]}.log"))
        return cluster.workers[-1].process

    command("secret", secret)
    shutil.copy(secret, copy)
    orders.write_text("before\n")
    first.start("--tls-secret", secret, program=(sys.executable, "-c", WRITER, first.folder / "app.db", orders))
    for host in (second, third):
        host.start("--tls-secret", copy)
    wait_until(lambda: "before" in command(cluster.list, "app.db", "SELECT * FROM t", check=False).stdout, 30)
    backup, feed = follow("backup", "--follow", cluster.list, tmp_path / "store"), tmp_path / "feed"
    follow("changes", cluster.list, "app.db", "--initial", "--state", tmp_path / "state", "--exec", f"cat >> {feed}")
    wait_until(lambda: feed.exists() and any((tmp_path / "store").rglob("*.lz4")), 30)

    rotate = ("secret", secret, "--cluster", cluster.list, "--rotate")
    for step, following in [("add", "switch"), ("switch", "finish"), ("finish", None)]:
        command(*rotate, step, "--timeout=120")
        if following:
            assert second.address in command(*rotate, following, "--timeout=2", check=False).stderr
        shutil.copy(secret, copy)

    def members():
        return json.loads(command("status", "--json", cluster.list).stdout)["members"]

    wait_until(lambda: [len(it.get("secret_ids", [])) for it in members()] == [1] * 3, 30, members)
    # Everybody has to connect anew.
    command("transfer", "--yes", cluster.list, members()[1]["address"])
    with orders.open("a") as file:
        file.write("afterwards\n")
    wait_until(lambda: "afterwards" in feed.read_text(), 20)
    backup.terminate()
    assert backup.wait(120) == 0
    command("restore", tmp_path / "store", "--database=app.db", "--output", tmp_path / "restored")
    assert b"afterwards" in (tmp_path / "restored").read_bytes()
