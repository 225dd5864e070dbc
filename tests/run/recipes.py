"""Runs the manual's recipes, as they are written there, on hosts that have a network and a /var/lib/app of their own."""

import os
import re
import shutil
import signal
import time
from contextlib import suppress

from support import PROGRAM, ROOT, wait_until
from support.harness import Process

from .hosts import PROGRAMS, Host, execute, need
from .visitors import NO_ANSWER, Visitor

PASSWORD = "a-password-of-at-least-32-characters"
# Each host mounts its disk here. Programs store absolute paths, so the folder must have the same one on all hosts.
DISK = "/var/opt"
FOLDER = f"{DISK}/app"


def wait_slowly(ready, seconds, what):
    """For conditions that take seconds, and whose checks cost a server some work."""
    return wait_until(lambda: ready() or time.sleep(0.25), seconds, what)


class Recipe:
    """A section of the manual. A block of code after the name of a file is that file, and the other block is the command."""

    def __init__(self, title, page="programs.md"):
        self.name = title.lower()
        section = (ROOT / "docs/using" / page).read_text().split(f"\n## {title}\n")[1].split("\n## ")[0]
        self.files = dict(re.findall(r"(?:`/etc/app/(\S+)`:\n\n)?```\w+\n(.*?)```", section, re.DOTALL))
        self.command = self.files.pop("")

    def install(self, disk, seen_as):
        """Writes the files below `disk`, and returns the command."""

        def placed(text):
            return text.replace("/var/lib/", f"{seen_as}/").replace("/etc/app", f"{seen_as}/etc").replace("10.0.0.", "10.77.0.")

        for name, text in self.files.items():
            (disk / "etc" / name).parent.mkdir(parents=True, exist_ok=True)
            (disk / "etc" / name).write_text(placed(text))
        return placed(self.command)


class Machine(Host):
    """A host whose faults hit all of its processes. Its network has no route to anything but the other hosts."""

    @property
    def disk(self):
        return self.cluster.work / f"disk{self.number}"

    def environment(self):
        return {"LANG": "C.UTF-8", "HOME": DISK, "PASSWORD": PASSWORD, "DO_NOT_TRACK": "1", "PYTHONUNBUFFERED": "1"}

    def boot(self, recipe, *options, owner=None):
        for name in ("app", "program"):
            (self.disk / name).mkdir(parents=True, exist_ok=True)
        if owner:
            shutil.chown(self.disk / "app", owner, owner)
        self.cluster.net.plug(self.number)
        installed = PROGRAMS / recipe.name
        # Through the second mount, users who may not enter the repository reach the program.
        mounts = f'mount --bind "$1" {DISK}; [ ! -e "$2" ] || mount --bind "$2" {DISK}/program; cd {DISK}'
        script = f"{mounts}; exec {recipe.install(self.disk, DISK)}"
        http = f"{self.cluster.net.host(self.number)}:9090"
        node = ("--dir", f"{DISK}/dqlitepy", "--address", self.address, "--cluster", self.list, "--http", http, *options)
        self.spawn_command(
            *("unshare", "--mount", "sh", "-ec", script, "sh", self.disk, installed),
            NODE=" ".join(map(str, node)),
            PATH=f"{installed}/bin:{DISK}/program/bin:{PROGRAM.parent}:{os.environ['PATH']}",
            PYTHONPATH=str(installed),
        )

    def inside(self, *command):
        """Runs a command with this host's mounts and network, and returns its output."""
        return execute("nsenter", "--target", self.worker.process.pid, "--mount", "--net", *command).stdout

    def processes(self):
        return {int(pid) for pid in execute("ip", "netns", "pids", self.cluster.net.name(self.number)).stdout.split()}

    def signal_all(self, number):
        """The youngest first, so that a thawed program is ahead of its `run`. Repeats for processes forked meanwhile."""
        reached = set()
        while found := self.processes() - reached:
            for pid in sorted(found, reverse=True):
                with suppress(ProcessLookupError):
                    os.kill(pid, number)
            reached |= found
            if number == signal.SIGCONT:
                return

    def freeze(self):
        self.signal_all(signal.SIGSTOP)
        self.worker.stopped = True

    def thaw(self):
        self.signal_all(signal.SIGCONT)
        self.worker.stopped = False

    def crash(self):
        """The other hosts get no sign of it."""
        self.cluster.net.unplug(self.number)
        self.signal_all(signal.SIGKILL)
        wait_until(lambda: not self.alive and not self.processes(), 30, self.processes)

    def visitor(self, port=8080):
        return Visitor(self.cluster, self.number, port)

    def is_active(self):
        assert self.alive, self.log()
        try:
            return self.visitor(9090).request("/active").status == 200
        except NO_ANSWER:
            return False

    def acknowledged(self):
        """Returns the rows that static_writer.c has committed on this host."""
        return re.findall(r"committed (\w{16})\n", self.log())

    def wait_for_commits(self):
        goal = len(self.acknowledged()) + 5
        wait_slowly(lambda: not self.alive or len(self.acknowledged()) >= goal, 30, self.log)
        assert self.alive, self.log()

    def assert_has(self, acknowledged):
        sql = "PRAGMA integrity_check; SELECT text FROM notes"
        verdict, *rows = self.inside("sqlite3", "-cmd", ".timeout 60000", f"{FOLDER}/app.db", sql).splitlines()
        assert (verdict, set(acknowledged) - set(rows), len(rows)) == ("ok", set(), len(set(rows)))


def wait_for_active(machines):
    """Returns the only one of them whose program serves."""
    (active,) = wait_slowly(lambda: [machine for machine in machines if machine.is_active()], 100, "an active host")
    return active


class Balancer:
    """Debian's HAProxy, on the observer's host."""

    def __init__(self, cluster):
        need(PROGRAMS / "haproxy/complete")
        self.cluster, usr = cluster, PROGRAMS / "haproxy/usr"
        command = Recipe("HAProxy", "../operating/balancers.md").install(cluster.work, cluster.work)
        variables = {"PATH": f"{usr}/sbin:{os.environ['PATH']}", "LD_LIBRARY_PATH": ":".join(map(str, usr.glob("lib/*-gnu*")))}
        words = [*cluster.net.enter(cluster.observer_host), "sh", "-c", f"exec {command}"]
        self.process = Process(words, cluster.work / "haproxy.log", env=variables)
        cluster.workers.append(self.process)

    def visitor(self):
        return Visitor(self.cluster, self.cluster.observer_host, 80)

    def targets(self):
        assert self.process.alive, self.process.log.read_text()
        table = Visitor(self.cluster, "127.0.0.1", 8404).expect(200, "/;csv").text
        return [int(number) for number in re.findall(r"^app,host(\d),.*,UP\b", table, re.MULTILINE)]

    def wait_for_one_of(self, machines):
        """Returns the active host, once it gets all visitors."""
        active = wait_for_active(machines)
        wait_slowly(lambda: self.targets() == [active.number], 30, self.targets)
        return active
