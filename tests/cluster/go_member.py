"""Lets go-dqlite's dqlite-demo be a member of a cluster of the harness. It has no writers of its own."""

import re
import signal
import subprocess

import support
from support import godqlite, harness


class Demo(harness.Process):
    """Its process."""

    def pause(self):
        """Does not wait for its threads: they come and go, and the process may have ended by itself."""
        self.process.send_signal(signal.SIGSTOP)
        self.stopped = True

    def quit(self):
        """It hands over first, for which it may wait for ever."""
        self.process.send_signal(signal.SIGTERM)
        try:
            self.process.wait(10)
        except subprocess.TimeoutExpired:
            self.kill()


class GoMember(harness.Node):
    def __init__(self, cluster):
        super().__init__(cluster, cluster.net.grow())
        self.programs = godqlite.GoDqlite()
        self.info = self.dir / self.address / "info.yaml"

    def start(self, seconds=60.0):
        """Joins at its first start. A start without a leader may end the process, so the storm repeats it after the faults."""
        command = [*self.cluster.net.enter(self.number), *self.programs.command("dqlite-demo")]
        command += ["-a", f"{self.cluster.net.host(self.number)}:8000", "-d", self.address, "-D", str(self.dir)]
        command += [] if self.info.exists() else ["-j", self.cluster.list]
        self.worker = Demo(command, self.cluster.work / f"{self.label}.log", env=self.programs.environment)
        self.cluster.workers.append(self.worker)
        found = support.wait_until(
            lambda: self.info.exists() and re.search(r"ID: (\d+)\n", self.info.read_text()), seconds, "its id"
        )
        self.id = int(found[1])
        return self
