"""Hosts in network namespaces that run `dqlitepy serve`, with host names that a test can change.

DQLITEPY_PROGRAM names another build of the program to test.
"""

from __future__ import annotations

import contextlib
import ctypes
import json
import os
import shutil
import signal
import socket
import subprocess
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

from harness import CLONE_NEWNET, PORT, ROOT, Net, die_with_parent, wait_until

PROGRAM = Path(os.environ.get("DQLITEPY_PROGRAM", ROOT / "target/release/dqlitepy"))
HTTP = 9090
WAIT = 20

# Names resolve through the file "hosts" in the folder $1, and through nothing else.
WITH_NAMES = 'mount --bind "$1/hosts" /etc/hosts && mount --bind "$1/nsswitch.conf" /etc/nsswitch.conf && shift && exec "$@"'


class Host:
    """A network namespace with a name, a data directory and at most one process."""

    def __init__(self, site: Site, name: str) -> None:
        self.site, self.name = site, name
        self.number: int = site.net.grow()
        self.ip: str = site.net.host(self.number)
        self.address = f"{name}:{PORT}"
        self.dir = site.work / name
        self.log_file = site.work / f"{name}.log"
        self.process: subprocess.Popen[bytes] | None = None

    def command(self, *words: object) -> list[str]:
        names = ["unshare", "--mount", "sh", "-c", WITH_NAMES, "sh", str(self.site.work)]
        return [*self.site.net.enter(self.number), *names, *map(str, words)]

    def spawn(self, *words: object, **environment: str) -> None:
        assert not self.runs(), f"{self.name} has a process"
        with self.log_file.open("wb") as log:
            self.process = subprocess.Popen(
                self.command(*words), env={"PATH": os.environ["PATH"], **environment}, stderr=log, preexec_fn=die_with_parent
            )

    def serve(self, members: list[Host], *options: str, program: Path = PROGRAM, **environment: str) -> None:
        listed = ["--address", self.address, "--cluster", addresses(members), "--http", f"0.0.0.0:{HTTP}"]
        self.spawn(program, "serve", self.dir, *listed, *options, **environment)

    def run(self, *arguments: object, program: Path = PROGRAM) -> subprocess.CompletedProcess[str]:
        """Runs the program on this host."""
        command = self.command(program, *arguments)
        return subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=120, check=False)

    def runs(self) -> bool:
        return self.process is not None and self.process.poll() is None

    def log(self) -> str:
        return self.log_file.read_text()

    def wait_for_log(self, text: str) -> None:
        wait_until(lambda: text in self.log(), WAIT, lambda: f"{text!r} in the log of {self.name}: {self.log()}")

    def wait_for_exit(self) -> int:
        wait_until(lambda: not self.runs(), WAIT, lambda: f"the end of {self.name}: {self.log()}")
        assert self.process
        return self.process.returncode

    def send(self, number: signal.Signals) -> None:
        assert self.process
        self.process.send_signal(number)

    def kill(self) -> None:
        self.send(signal.SIGKILL)
        self.wait_for_exit()

    def stop(self) -> int:
        self.send(signal.SIGTERM)
        return self.wait_for_exit()

    def wipe(self) -> None:
        shutil.rmtree(self.dir)

    def connect(self, port: int = HTTP) -> socket.socket:
        """A connection from the host to itself, which partitions and slow links do not affect."""

        def there() -> socket.socket:
            with open(f"/run/netns/{self.site.net.name(self.number)}") as space:
                if ctypes.CDLL(None, use_errno=True).setns(space.fileno(), CLONE_NEWNET):
                    raise OSError(ctypes.get_errno(), "setns")
            return socket.create_connection((self.ip, port), 30)

        # Only that thread enters the namespace.
        with ThreadPoolExecutor(1) as thread:
            return thread.submit(there).result()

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


def addresses(hosts: list[Host]) -> str:
    return ",".join(host.address for host in hosts)


class Site:
    """A network with a host for clients. The test adds the others."""

    def __init__(self, work: Path) -> None:
        self.work = work
        self.net = Net(0)
        self.hosts: list[Host] = []
        self.client = Host(self, "client")
        (work / "nsswitch.conf").write_text("hosts: files\n")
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

    def close(self) -> None:
        for host in self.hosts:
            if host.runs():
                host.kill()
        self.net.close()


@contextlib.contextmanager
def open_site(work: Path) -> Iterator[Site]:
    if not PROGRAM.exists():
        subprocess.run([ROOT / "shell/build"], check=True, timeout=3600)
    with contextlib.closing(Site(work)) as site:
        yield site
