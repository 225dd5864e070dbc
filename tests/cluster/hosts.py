"""Hosts in network namespaces that run `dqlitepy serve`, with host names that a test can change."""

from __future__ import annotations

import json
import os
import signal
import socket
import subprocess
from pathlib import Path
from typing import Any

from support import PROGRAM, wait_until
from support.harness import Cluster
from support.network import PORT, Namespaces
from support.program import Server, addresses

HTTP = 9090
WAIT = 20

# Names resolve through the file "hosts" in the folder $1, and through nothing else.
WITH_NAMES = 'mount --bind "$1/hosts" /etc/hosts && mount --bind "$1/nsswitch.conf" /etc/nsswitch.conf && shift && exec "$@"'


class Host(Server):
    """A network namespace with a name, a data directory and at most one process."""

    arguments = ("--http", f"0.0.0.0:{HTTP}")

    def __init__(self, site: Site, name: str) -> None:
        super().__init__(site.cluster, site.net.grow(), address=f"{name}:{PORT}")
        self.site, self.name, self.label = site, name, name
        self.ip: str = site.net.host(self.number)
        self.dir = site.work / name

    def command(self, *words: object) -> list[str]:
        return super().command("unshare", "--mount", "sh", "-c", WITH_NAMES, "sh", self.site.work, *words)

    def environment(self) -> dict[str, str]:
        return {"PATH": os.environ["PATH"]}

    def run(self, *arguments: object, program: Path = PROGRAM) -> subprocess.CompletedProcess[str]:
        """Runs the program on this host."""
        command = self.command(program, *arguments)
        return subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=120, check=False)

    def send(self, number: signal.Signals) -> None:
        self.worker.process.send_signal(number)

    def connect(self, port: int = HTTP) -> socket.socket:
        """A connection from the host to itself, which partitions and slow links do not affect."""
        return self.site.net.dial(self.number, self.ip, port)

    def get(self, path: str, method: str = "GET", port: int = HTTP) -> tuple[int, str]:
        """The status and the body; 0 if nothing answers."""
        try:
            with self.connect(port) as connection, connection.makefile("rb") as answer:
                connection.sendall(f"{method} {path} HTTP/1.1\r\nHost: {self.name}\r\n\r\n".encode())
                head, _, body = answer.read().decode().partition("\r\n\r\n")
        except OSError as error:
            return 0, str(error)
        return (int(head.split()[1]), body) if head else (0, "no answer")

    def wait_for(self, path: str, status: int = 200, text: str = "") -> None:
        def answers() -> bool:
            found, body = self.get(path)
            return found == status and text in body

        wait_until(answers, WAIT, lambda: f"{status} for {path} of {self.name}: {self.get(path)}; {self.log()}")


class Site:
    """A network with a host for clients. The test adds the others."""

    def __init__(self, cluster: Cluster) -> None:
        self.cluster, self.work = cluster, cluster.work
        self.net: Namespaces = cluster.net
        self.hosts: list[Host] = []
        self.client = Host(self, "client")
        (self.work / "nsswitch.conf").write_text("hosts: files\n")
        self.resolve([])

    def add(self, *names: str) -> list[Host]:
        added = [Host(self, name) for name in names]
        self.hosts += added
        self.resolve(self.hosts)
        return added

    def resolve(self, hosts: list[Host], **aliases: Host) -> None:
        """From now on only these names resolve."""
        names = {**{host.name: host for host in hosts}, **aliases}
        text = "".join(f"{host.ip} {name}\n" for name, host in names.items())
        # In place and in one write, because the file is mounted and is being read.
        with open(os.open(self.work / "hosts", os.O_WRONLY | os.O_CREAT, 0o644), "w") as file:
            file.write(text.ljust(2000, "\n"))

    def start(self, hosts: list[Host], *options: str) -> list[Host]:
        """Starts a cluster, and waits until all its members are ready."""
        for host in hosts:
            host.serve(hosts, *options)
        for host in hosts:
            host.wait_for_log(" serves ")
        wait_until(lambda: self.voters(hosts) == min(len(hosts), 3), WAIT, lambda: str(self.status(hosts)))
        return hosts

    def sql(self, hosts: list[Host] | str, text: str) -> str:
        done = self.client.run("--create", hosts if isinstance(hosts, str) else addresses(hosts), "app.db", text)
        assert done.returncode == 0, done.stderr
        return done.stdout.strip()

    def status(self, hosts: list[Host], *options: object) -> Any:
        return json.loads(self.client.run("status", "--json", addresses(hosts), *options).stdout)

    def voters(self, hosts: list[Host]) -> int:
        return sum(member["role"] == "voter" and member["reachable"] for member in self.status(hosts)["members"])

    def leader(self, hosts: list[Host]) -> Host:
        address = wait_until(lambda: self.status(hosts)["leader"], WAIT, "a leader")
        return next(host for host in self.hosts if host.address == address)
