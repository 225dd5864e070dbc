"""Runs the command-line program: once with pipes, or as the members of a cluster."""

from __future__ import annotations

import functools
import json
import os
import signal
import subprocess
import tempfile
from pathlib import Path
from typing import Any

from .harness import Cluster, Node, Process
from .paths import PROGRAM
from .settling import Targets
from .waiting import BUSY, wait_until


@functools.cache
def is_temp_volatile() -> bool:
    """Returns true if the tests' folders are on tmpfs, as in Debian 13, or on a container's own file system."""
    kind = subprocess.check_output(["stat", "-f", "-c", "%T", tempfile.gettempdir()], text=True)
    return kind.strip() in ("tmpfs", "ramfs", "overlayfs")


def own_warnings(lines: list[str]) -> list[str]:
    """Leaves out the warning that every node and store rightly gets in a volatile temporary folder."""
    return [line for line in lines if not ("is on tmpfs or a container's" in line and is_temp_volatile())]


def run(*arguments: object, stdin: str | bytes = "", timeout: float = 30) -> subprocess.CompletedProcess[str]:
    """Runs the program to its end."""
    data = stdin if isinstance(stdin, bytes) else stdin.encode()
    command = [str(PROGRAM), *map(str, arguments)]
    done = subprocess.run(command, input=data, capture_output=True, timeout=timeout * BUSY, check=False)
    errors = "".join(own_warnings(done.stderr.decode(errors="replace").splitlines(keepends=True)))
    return subprocess.CompletedProcess(command, done.returncode, done.stdout.decode(errors="surrogateescape"), errors)


class Server(Node):
    """A member that `dqlitepy serve` runs."""

    worker: Any
    arguments: tuple[str, ...] = ()
    """Further options for each start."""

    def command(self, *words: object) -> list[str]:
        """Returns the arguments that run a command on this member's host."""
        return [*self.cluster.net.enter(self.number), *map(str, words)]

    def ask_for_commit(self) -> None:
        """The program takes no commands, so it learns what is committed with the leader's next tick."""

    def targets(self) -> Targets:
        words = self.worker.process.args
        voters, standbys = (int(words[words.index(flag) + 1]) if flag in words else 3 for flag in ("--voters", "--standbys"))
        return Targets(voters, standbys)

    def environment(self) -> dict[str, str]:
        return dict(os.environ)

    def spawn_command(self, *words: object, **variables: str) -> None:
        """Starts any command as this member's process."""
        assert not self.alive, f"{self.label} has a process"
        log = self.cluster.work / f"{self.label}.log"
        self.worker = Process(self.command(*words), log, env=self.environment() | variables)
        self.cluster.workers.append(self.worker)

    def serve(
        self, members: list[Server] | str | None = None, *options: str, program: Path | None = None, **variables: str
    ) -> None:
        """Starts the member and does not wait for it. By default its list has all nodes of the cluster."""
        listed = members if isinstance(members, str) else addresses(self.cluster.nodes if members is None else members)
        where = (self.dir, "--address", self.address, "--cluster", listed)
        self.spawn_command(program or PROGRAM, "serve", *where, *self.arguments, *options, **variables)

    def serve_in_turn(self, *options: str, **variables: str) -> None:
        """Starts a member of a new cluster before the later ones, and waits until it serves. The first is forced to found it."""
        forced = ("--bootstrap", "force") if self is self.cluster.nodes[0] else ()
        self.serve(None, *forced, *options, program=None, **variables)
        self.wait_for_log(" serves ")

    def wait_for_log(self, text: str) -> None:
        """Fails at once if the process ends before its log has the text."""
        wait_until(lambda: not self.alive or text in self.log(), 30, lambda: f"{text!r} in the log of {self.label}: {self.log()}")
        assert text in self.log(), self.log()

    def wait_for_exit(self) -> int:
        wait_until(lambda: not self.alive, 30, lambda: f"the end of {self.label}: {self.log()}")
        return int(self.worker.process.returncode)

    def stop(self, how: signal.Signals = signal.SIGTERM) -> int:
        """Ends the process, and returns its exit code."""
        self.worker.process.send_signal(how)
        return self.wait_for_exit()


def addresses(members: list[Server]) -> str:
    return ",".join(member.address for member in members)


def servers(work: Path, count: int, *options: str) -> Cluster:
    """Returns a cluster of the program on the loopback network, in which all vote. Use it in a with statement."""
    cluster = Cluster(work, count, node=Server)
    try:
        for server in cluster.nodes:
            server.arguments = options
            server.serve()
        for server in cluster.nodes:
            server.wait_for_log(" serves ")
        wait_until(lambda: all_vote(cluster), 30, lambda: status(cluster))
    except BaseException:
        cluster.close()
        raise
    return cluster


def status(cluster: Cluster) -> Any:
    """Returns what `dqlitepy status` says."""
    done = run("status", "--json", "--timeout", "5", cluster.list)
    assert done.returncode in (0, 3), done.stderr
    found = json.loads(done.stdout)
    return found | {"warnings": own_warnings(found["warnings"])}


def all_vote(cluster: Cluster) -> bool:
    """Returns whether all members vote and answer."""
    members = status(cluster)["members"]
    return len(members) == len(cluster.nodes) and all(it["role"] == "voter" and it["reachable"] for it in members)
