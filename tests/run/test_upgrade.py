"""A folder of an earlier release keeps working while its hosts are upgraded one after the other."""

import re
import sys
from pathlib import Path

import pytest
from support import PROGRAM
from support.log_formats import is_packed, packed_segments
from support.program import all_vote, status
from support.releases import EARLIER_PROGRAM, needs_earlier
from support.slow_links import SlowLinks, why_no_slow_links

from .file_hosts import active, stored, switch
from .hosts import IDLE, Host, execute, plain_database, plain_rows
from .recipes import wait_slowly

pytestmark = needs_earlier


def test_a_rolling_upgrade(hosts, tmp_path):
    cluster = hosts(3)
    one, _, three = cluster.nodes
    programs = {host.number: EARLIER_PROGRAM for host in cluster.nodes}

    def shell(host, script):
        return execute(programs[host.number], "run", "--attach", host.dir, "--", "sh", "-ec", script, cwd=host.folder).stdout

    plain_database(one.folder / "app.db", "first")
    for host in cluster.nodes:
        host.spawn_command(EARLIER_PROGRAM, *host.run_words([], IDLE)[1:])
    for host in cluster.nodes:
        host.ready()
    shell(three, "sqlite3 gone.db 'CREATE TABLE t(a); INSERT INTO t VALUES (0)'; rm gone.db")
    for step, host in enumerate(cluster.nodes):
        cluster.settle()
        host.stop()
        host.start().ready()
        programs[host.number] = PROGRAM
        shell(one, f"sqlite3 app.db 'INSERT INTO t VALUES ({step})'; cp app.db copy.db")
        shell(three, "sqlite3 copy.db 'INSERT INTO t VALUES (9)'")
        shell(one, f"cp copy.db {tmp_path}/seen.db")
        assert plain_rows(tmp_path / "seen.db") == ["first", *map(str, range(step + 1)), "9"]
        shell(three, f"mv copy.db {step}.db")
        shell(one, f"test -e {step}.db; test ! -e copy.db; rm {step}.db")
        three.wait_for_files("app.db")
    one.manage("undelete", "gone.db")
    assert three.rows("gone.db") == ["0"] and three.rows("app.db") == ["first", "0", "1", "2"]


# Prints each acknowledged row. The counter changes in the same transaction, so it reveals a commit that is torn or stale.
WRITER = """
import sqlite3, sys, time, uuid
db = sqlite3.connect(sys.argv[1], timeout=60)
while True:
    row = uuid.uuid4().hex
    try:
        with db:
            db.execute("INSERT INTO t VALUES (?)", [row])
            db.execute("UPDATE t SET a = a + 1 WHERE rowid = 1")
        sys.stdout.write(f"committed {row}\\n")
    except sqlite3.OperationalError as error:
        cause = db.execute("PRAGMA dqlitepy_error").fetchone()
        sys.stdout.write(f"failed {row}: {error.sqlite_errorname} {cause}\\n")
    time.sleep(0.02)
"""
COMMIT = r"committed (\w{32})\n"
FAILURE = r"failed (\w{32}): (.*)\n"


class LoadedCluster:
    """Hosts that begin with the earlier release, each with a writer."""

    def __init__(self, cluster, storage, *options):
        self.cluster = cluster
        plain_database(cluster[1].folder / "app.db", 0)
        for host in cluster.nodes:
            self.start(host, EARLIER_PROGRAM, "--storage", storage, *options)
        self.wait_for_all()

    def start(self, host, program, *options):
        writer = (sys.executable, "-uc", WRITER, host.folder / "app.db")
        host.spawn_command(program, *host.run_words(options, writer)[1:])

    def wait_for_commits(self, members):
        def commits(host):
            return len(re.findall(COMMIT, host.log()))

        goals = {host: commits(host) + 20 for host in members}
        wait_slowly(lambda: all(commits(host) >= goal for host, goal in goals.items()), 60, "commits on each host")

    def wait_for_all(self):
        self.wait_for_commits(self.cluster.nodes)
        wait_slowly(lambda: all_vote(self.cluster), 60, lambda: status(self.cluster))

    def move_to(self, program, leader_first):
        leader = self.cluster.leader()
        for host in sorted(self.cluster.nodes, key=lambda host: host is leader, reverse=leader_first):
            assert host.stop() == 143
            self.wait_for_commits(other for other in self.cluster.nodes if other is not host)
            self.start(host, program)
            self.wait_for_all()

    def check(self):
        logs = "".join(log.read_text() for log in self.cluster.work.glob("node*.log"))
        expected, failures = set(re.findall(COMMIT, logs)), re.findall(FAILURE, logs)
        print(f"{len(expected)} acknowledged commits; failures: {failures}")
        # A transaction fails if another writer is first at the new leader.
        assert [error for _, error in failures if "another writer has changed the database" not in error] == []
        for host in self.cluster.nodes:
            counter, *rows = host.rows("app.db")
            assert not expected - set(rows) and not {row for row, _ in failures} & set(rows)
            assert int(counter) == len(rows) == len(set(rows))
            assert host.sql("app.db", "PRAGMA integrity_check") == ["ok"]


@pytest.mark.parametrize("storage", ["memory", "file"])
@pytest.mark.parametrize("leader_first", [True, False], ids=["leader_first", "leader_last"])
def test_an_upgrade_under_load_loses_no_commit(hosts, storage, leader_first):
    loaded = LoadedCluster(hosts(3), storage)
    loaded.move_to(PROGRAM, leader_first)
    loaded.check()


@pytest.mark.parametrize("leader_first", [True, False], ids=["leader_first", "leader_last"])
def test_an_upgrade_under_load_and_back_with_a_new_packed_member(hosts, leader_first):
    cluster = hosts(3)
    loaded = LoadedCluster(cluster, "file", "--packed-log=no")
    loaded.move_to(PROGRAM, leader_first)

    # The new member replaces an old one, so that it votes and can lead.
    new = Host(cluster, cluster.net.grow(), list=cluster.list)
    loaded.start(new, PROGRAM, "--storage", "file")
    loaded.wait_for_commits([new])
    old, cluster.nodes[-1] = cluster.nodes[-1], new
    assert old.stop() == 143
    execute(PROGRAM, "remove", "--yes", cluster.list, old.address)
    loaded.wait_for_all()

    def check_under_the_new_member():
        transfer = (PROGRAM, "transfer", "--yes", cluster.list, new.address)
        wait_slowly(lambda: cluster.leader() is new or execute(*transfer, check=False).returncode == 0, 60, new.log)
        loaded.wait_for_all()
        loaded.check()
        assert [is_packed(host.dir) for host in cluster.nodes] == [False, False, True] and packed_segments(new.dir)

    check_under_the_new_member()
    loaded.move_to(EARLIER_PROGRAM, leader_first)
    check_under_the_new_member()


@pytest.mark.skipif(bool(why_no_slow_links()), reason=str(why_no_slow_links()))
@pytest.mark.parametrize("way", [(), ("--mount",)], ids=["preloaded", "mounted"])
@pytest.mark.parametrize("moved_by", ["stop", "activate"])
def test_a_service_is_upgraded_under_load_without_an_error(hosts, tmp_path, way, moved_by):
    """Takes the steps of docs/operating/upgrades.md."""
    cluster, load = hosts(3, network=SlowLinks), tmp_path / "load"
    plain_database(cluster[1].folder / "app.db", 0)

    def start(host, program):
        service = (sys.executable, "-S", Path(__file__).with_name("uploading_program.py"), host.folder, load)
        words = host.run_words((*way, "--one-instance", "--lease", "30s", "--files", "*"), service)
        host.spawn_command(program, *words[1:])
        return host

    def acknowledged():
        logs = "".join(log.read_text() for log in cluster.work.glob("node*.log"))
        assert re.findall(r"Traceback.*|\w+Error\b.*|.*starts again.*|.*lost the lease.*", logs) == []
        return set(re.findall(r"committed (\w{32})\n", logs))

    def wait_for_commits():
        goal = len(acknowledged()) + 12
        wait_slowly(lambda: len(acknowledged()) >= goal, 60, "commits")

    def wait_for_leadership(host):
        cluster.wait_for_voters()
        wait_slowly(lambda: cluster.leader() is host, 60, host.log)

    last = active(*[host.ready() for host in [start(host, EARLIER_PROGRAM) for host in cluster.nodes]])
    wait_for_leadership(last)
    load.touch()
    wait_for_commits()
    execute(*last.command(EARLIER_PROGRAM, "backup", cluster.list, tmp_path / "backup"))
    waiting = [host for host in cluster.nodes if host is not last]
    check = last.command(PROGRAM, "status", "--check", cluster.list)
    for host in (*waiting, last):
        if host is last:
            # With a delay, a program that starts gets a write lock sooner than its node gets the leadership.
            cluster.net.shape(rtt=100)
            if moved_by == "activate":
                wait_for_leadership(switch(waiting[-1]))
        assert host.stop() == (0 if host is last and moved_by == "stop" else 143)
        wait_for_commits()
        cluster.net.shape(rtt=0)
        start(host, PROGRAM).ready()
        wait_slowly(lambda: execute(*check, check=False).returncode == 0, 60, host.log)
    wait_for_leadership(switch(last))
    wait_for_commits()

    assert stored(last, "SELECT format FROM state") == ["2"]
    expected = acknowledged()
    counter, *rows = last.rows("app.db")
    assert expected <= set(rows) and int(counter) == len(rows) == len(set(rows))
    assert last.sql("app.db", "PRAGMA integrity_check") == ["ok"]
    files = [host.folder / row for host in cluster.nodes for row in rows]
    wait_slowly(lambda: all(file.exists() and file.read_text() == file.name * 200 for file in files), 60, "all files")
