"""Two projects with default settings share ports and a backup store, while members stop, lose their disks and start at random.

Each of the six members uses another way in, and writes and reads all the time. Each project also has a client that pins its id.
No member and no node without a list may store or serve the other project's rows, and no acknowledged write may vanish.

An empty node with a list joins whichever cluster answers there. So an emptied member starts only while its project has the ports.

DQLITEPY_TEST_PROJECTS="7 20" runs 20 rounds with the seed 7. A round has each event once.
"""

import contextlib
import functools
import json
import os
import random
import shutil
import signal
import socket
import sqlite3
import subprocess
import sys
from pathlib import Path

import pytest
from support import PROGRAM, free_address, host_and_port, wait_until
from support.planted import planted_library
from support.program import run
from support.seeds import chosen_seed

SEED, ROUNDS = map(int, os.environ.get("DQLITEPY_TEST_PROJECTS", f"{chosen_seed(1)} 1").split())
WAYS = ["open", "extension", "marker", "Node", "serve", "run"]
MIXED = "has rows of the other project"
CREATE, PROJECTS = "CREATE TABLE IF NOT EXISTS t(project, name)", "SELECT DISTINCT project FROM t"

TRAFFIC = f"""
import os, signal, sqlite3, subprocess, sys, time, urllib.parse, uuid
way, project, journal, program, place, address, listed = sys.argv[1:]
keys, node = dict(dir=place + "/data", address=address, cluster=listed), None
signal.signal(signal.SIGTERM, lambda *_: sys.exit())
if way not in ("serve", "run"):
    import libdqlitepy as db

def command(sql):
    done = subprocess.run([program, "--create", "--csv", keys["dir"], "app.db", sql], capture_output=True, text=True)
    if done.returncode:
        raise RuntimeError(done.stderr)
    return [[line] for line in done.stdout.split() if line != "project"]

def connect():
    global node
    if way == "serve":
        return command
    if way == "Node":
        node = node or db.Node(address, keys["dir"], cluster=listed.split(","))
        node.start()
        node.open_db("app.db")
        return lambda sql: [[it["project"]] for it in node.query(sql)] if sql.startswith("SELECT") else node.exec(sql)
    if way in ("open", "pinned"):
        connection = db.open("app.db", autocommit=True, **(keys if way == "open" else dict(cluster=listed, cluster_id=address)))
    elif way == "run":
        connection = sqlite3.connect(place + "/folder/app.db", isolation_level=None)
    else:
        db.register_vfs()
        name = place + "/app.db" if way == "marker" else "file:app.db?vfs=dqlitepy&" + urllib.parse.urlencode(keys)
        connection = sqlite3.connect(name, uri=True, isolation_level=None)
    return lambda sql: connection.execute(sql).fetchall() if sql.startswith("SELECT") else connection.execute(sql)

execute, journal = None, os.open(journal, os.O_WRONLY | os.O_APPEND)
while True:
    try:
        if not execute:
            execute = connect()
        execute({CREATE!r})
        for (found,) in execute({PROJECTS!r}):
            if found != project:
                os.write(journal, f"read {{way}} {{found}}\\n".encode())
        name = uuid.uuid4().hex
        execute(f"INSERT INTO t VALUES ('{{project}}', '{{name}}')")
        os.write(journal, f"wrote {{way}} {{name}}\\n".encode())
    except Exception as error:
        print(error, flush=True)
    time.sleep(0.3 if way == "serve" else 0.1)
"""


class Host:
    """The processes of one member or client. `place` holds all that the loss of its disk would destroy."""

    def __init__(self, project, way, address):
        self.project, self.way, self.address, self.processes = project, way, address, []
        # No path has the project's name, because files of a data directory may hold paths.
        self.place = Path(f"{project.name[-4:]}-{way}-{(address or ':').split(':')[1]}").absolute()
        self.dir, self.log = self.place / "data", self.place.with_suffix(".log")

    def start(self):
        if self.processes and all(it.poll() is None for it in self.processes):
            return
        self.stop()
        self.place.mkdir(exist_ok=True)
        project = self.project
        where = ["--address", self.address, "--cluster", project.list]
        if self.way == "marker" and not (self.place / "app.db").exists():
            assert run("marker", self.place / "app.db", "--dir", self.dir, *where).returncode == 0
        traffic = [sys.executable, "-c", TRAFFIC, self.way, project.name, project.journal, PROGRAM, self.place]
        traffic += [self.address, project.list]
        where += ["--backup", "store"]
        folder = ["--databases", self.place / "folder", "--import-from", self.address]
        commands = {
            "serve": [[PROGRAM, "serve", self.dir, *where], traffic],
            "run": [[PROGRAM, "run", *folder, "--dir", self.dir, *where, "--", *traffic]],
        }
        for command in commands.get(self.way, [traffic]):
            self.spawn(command)

    def spawn(self, command):
        with open(self.log, "a") as log:
            self.processes.append(subprocess.Popen(command, stdout=log, stderr=log, start_new_session=True))

    def stop(self, is_orderly=False):
        for process in self.processes:
            if is_orderly:
                process.terminate()
                # A call that waits for a leader delays the end. A supervisor would kill the process too.
                with contextlib.suppress(subprocess.TimeoutExpired):
                    process.wait(2)
            with contextlib.suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)
            process.wait()
        self.processes = []

    def stores(self, project):
        """Pages and entries are compressed at most by LZ4, which keeps the first occurrence of a text."""
        for file in self.dir.rglob("*"):
            with contextlib.suppress(OSError):
                if project.name.encode() in file.read_bytes():
                    return True
        return False


class Project:
    def __init__(self, name, ways, addresses):
        self.name, self.list, self.journal = name, ",".join(addresses), Path(f"{name}.journal").absolute()
        self.journal.touch()
        self.members = [Host(self, way, address) for way, address in zip(ways, addresses, strict=True)]
        self.client = Host(self, "pinned", None)

    def records(self, kind):
        lines = [line.split() for line in self.journal.read_text().splitlines(keepends=True) if line.endswith("\n")]
        return [(way, value) for found, way, value in lines if found == kind]

    def pinned_list(self):
        return self.list + f",cluster_id={self.client.address}" * bool(self.client.address)

    def status(self):
        return json.loads(run("status", "--json", "--timeout", "1", self.pinned_list()).stdout or "{}")


class World:
    def __init__(self, seed, ways):
        self.random = random.Random(seed)
        ways, (first, *shared, last) = self.random.sample(ways, 6), [free_address() for _ in range(4)]
        self.shop = Project("the_shops_rows", ways[:3], self.random.sample([first, *shared], 3))
        self.blog = Project("a_blog_posting", ways[3:], self.random.sample([*shared, last], 3))
        self.projects, self.shared = [self.shop, self.blog], shared
        self.stranger = Host(Project("newcomer", [], []), "serve", None)

    def other(self, project):
        return self.blog if project is self.shop else self.shop

    def check(self):
        for project in self.projects:
            assert not project.records("read"), f"an answer in {project.name} {MIXED}: {project.records('read')[0]}"
            for host in (*self.other(project).members, self.stranger):
                assert not host.stores(project), f"{host.dir} {MIXED}"
                # No disk is damaged here, so only strangers can contradict a member. Their pages reach its files later.
                assert not (host.dir / "outvoted").exists(), f"{host.dir} was outvoted, and {MIXED}"

    def wait(self, is_done, what):
        def logs():
            self.check()
            return what + "".join(f"\n--- {log}\n{log.read_text()[-1500:]}" for log in sorted(Path().glob("*.log")))

        result = wait_until(is_done, 20, logs)
        self.check()
        return result

    def stop(self, host):
        host.stop(is_orderly=self.random.random() < 0.5)

    def start(self, member):
        for rival in self.other(member.project).members:
            if rival.address == member.address:
                self.stop(rival)
        member.start()

    def await_writes(self, project, count):
        goal = len(project.records("wrote")) + count
        self.wait(lambda: len(project.records("wrote")) >= goal, f"writes of {project.name}")

    def settle(self, project):
        """Gives the project all its ports, and waits until each member votes."""
        for member in self.random.sample(project.members, 3):
            self.start(member)

        def is_settled():
            # A member may have given up while the other project had the ports.
            for member in project.members:
                member.start()
            status = project.status()
            ready = [it for it in status.get("members", []) if it["role"] == "voter" and it["reachable"]]
            return len(ready) == 3 and status["leader"] and not any(it["doubt"] for it in ready)

        self.wait(is_settled, f"three voters of {project.name}")
        self.await_writes(project, 3)

    def found(self, project):
        self.settle(project)
        project.client.address = project.status()["cluster_id"]
        project.client.start()
        ways = {it.way for it in (*project.members, project.client)}
        self.wait(lambda: {way for way, _ in project.records("wrote")} == ways, "a write through each way in")

    def outnumber(self, project):
        """The other project takes both shared ports, and its log grows longer than that of the remaining member."""
        [left] = [it for it in project.members if it.address not in self.shared]
        other = self.other(project)
        self.settle(other)
        left.start()

        def index(member):
            found = json.loads(run("doctor", "--json", member.dir).stdout or "{}")
            return found.get("last_index", 0)

        def is_longer():
            run(other.pinned_list(), "app.db", f"INSERT INTO t VALUES ('{other.name}', 'filler');" * 50)
            return min(map(index, other.members)) > index(left)

        self.wait(is_longer, "a longer log")
        # A member compares its databases with the others' when it starts.
        self.stop(left)
        left.start()
        self.wait(lambda: is_listening(left.address), "the remaining member's port")
        self.await_writes(other, 40)

    def split(self, project):
        """Each project has one shared port, and so a majority."""
        for owner, address in zip((project, self.other(project)), self.random.sample(self.shared, 2), strict=True):
            for member in owner.members:
                if member.address == address or member.address not in self.shared:
                    self.start(member)

    def restart(self, project):
        for member in self.random.sample(project.members, self.random.randint(1, 3)):
            self.stop(member)
            self.start(member)

    def empty(self, project):
        """A member loses its disk. Before it returns, a node without a list takes its port."""
        self.settle(project)
        victim, stranger = self.random.choice(project.members), self.stranger
        self.stop(victim)
        shutil.rmtree(victim.place)
        stranger.place.mkdir()
        stranger.spawn([PROGRAM, "serve", stranger.dir, "--address", victim.address])
        self.wait(lambda: stranger.processes[0].poll() is not None, "the end of the node without a list")
        assert "is the address of a member of another cluster" in stranger.log.read_text()
        stranger.stop()
        stranger.log.unlink()
        shutil.rmtree(stranger.place)
        self.settle(project)

    def back_up(self, project):
        """The shop has the store."""
        self.settle(project)
        done = run("backup", self.random.choice(project.members).dir, "store")
        assert project is self.shop or done.returncode != 0, "the blog has taken the store"

    def verify(self, project):
        self.settle(project)
        written = {name for _, name in project.records("wrote")}

        def read(*words):
            done = run(*words)
            return done.stdout.split() if done.returncode == 0 else None

        # `run` adds a suffix to the name of its database.
        listed = self.wait(lambda: read("databases", project.pinned_list()), "the databases")
        for name in (it for it in listed if it.startswith("app.db")):
            query = functools.partial(read, "--csv", project.pinned_list(), name, "SELECT name FROM t")
            written -= set(self.wait(query, f"the rows of {name}"))
        assert not written, f"{project.name} has lost acknowledged writes"

    def close(self):
        for project in self.projects:
            for host in (*project.members, project.client, self.stranger):
                host.stop()


def is_listening(address):
    with socket.socket() as probe:
        return probe.connect_ex(host_and_port(address)) == 0


def projects_in(file):
    with contextlib.closing(sqlite3.connect(file)) as copy:
        return [name for (name,) in copy.execute(PROJECTS)]


def play(seed, rounds, ways):
    print("seed", seed)
    with contextlib.closing(World(seed, ways)) as world:
        world.found(world.shop)
        assert run("backup", world.shop.members[0].dir, "store").returncode == 0
        for member in world.shop.members:
            member.stop()
        world.found(world.blog)
        for _ in range(rounds):
            for event in world.random.sample([world.outnumber, world.split, world.restart, world.empty, world.back_up], 5):
                project = world.random.choice(world.projects)
                print(event.__name__, project.name, flush=True)
                event(project)
        for project in world.projects:
            world.verify(project)
    world.check()
    for project in world.projects:
        for member in project.members:
            done = run("extract", member.dir, member.place / "copy")
            assert done.returncode == 0, done.stderr
            found = {name for file in member.place.glob("copy/app.db*") for name in projects_in(file)}
            assert found == {project.name}, f"{member.dir} {MIXED}"
    done = run("restore", "store", "--database", "app.db", "--output", "restored.db")
    assert done.returncode == 0, done.stderr
    assert projects_in("restored.db") == [world.shop.name], f"the store {MIXED}"


@pytest.mark.usefixtures("isolated")
def test_projects_stay_apart():
    play(SEED, ROUNDS, WAYS)


@pytest.mark.long
@pytest.mark.needs("cargo")
@pytest.mark.usefixtures("isolated")
def test_the_model_finds_a_member_that_takes_pages_from_another_cluster(monkeypatch):
    """Only the library has the bug, so the members use its ways in."""
    monkeypatch.setenv("DQLITEPY_LIBRARY", str(planted_library()))
    monkeypatch.setenv("DQLITEPY_TEST_WITHOUT_RULE", "member_of_this_cluster")
    with pytest.raises(AssertionError, match=MIXED):
        play(1, 3, WAYS[:4] + WAYS[:2])
