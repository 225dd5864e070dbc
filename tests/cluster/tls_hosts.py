"""Hosts db1 to db3 and a client host that run shell commands and nodes, and a client that sends raw requests."""

from __future__ import annotations

import os
import shlex
import signal
import ssl
import struct
import subprocess

from support import PROGRAM

from .hosts import Site

CLIENT_HOST = 4

LEADER, OPEN, PREPARE, EXEC, QUERY, EXEC_SQL, QUERY_SQL = 0, 3, 4, 5, 6, 8, 9
CONNECT, ADD, ASSIGN, REMOVE, DUMP, TRANSFER, WEIGHT, JOIN, PULSE = 11, 12, 13, 14, 15, 17, 19, 201, 203
STAGE, COMMIT_PAGES = 206, 207


class Hosts:
    """Runs lines of the shell on hosts that are given by their numbers. All share the working directory."""

    def __init__(self, site: Site) -> None:
        self.work, self.net = site.work, site.net
        self.net.is_trusted = False
        self.hosts = dict(enumerate([*site.add("db1", "db2", "db3"), site.client], 1))

    def shell(self, line: str) -> list[str]:
        return ["env", f"--chdir={self.work}", f"PATH={PROGRAM.parent}:{os.environ['PATH']}", "sh", "-ec", line]

    def run(self, line: str, number: int = CLIENT_HOST) -> subprocess.CompletedProcess[str]:
        """Runs a line to its end."""
        host = self.hosts[number]
        command = host.command(*self.shell(line))
        return subprocess.run(command, env=host.environment(), capture_output=True, text=True, timeout=120, check=False)

    def ok(self, line: str, number: int = CLIENT_HOST) -> str:
        """The output of a line that must succeed."""
        done = self.run(line, number)
        assert done.returncode == 0, f"{line}: {done.stderr}"
        return done.stdout

    def start(self, number: int, line: str) -> None:
        """Begins to run a node with this line."""
        self.hosts[number].spawn_command(*self.shell(f"exec env {line}"))

    def serve(self, number: int, line: str) -> None:
        """Runs a node with this line, and waits until it serves."""
        self.start(number, line)
        self.wait_for_log(number, " serves ")

    def log(self, number: int) -> str:
        """The log since the node's last start."""
        return self.hosts[number].log()

    def wait_for_log(self, number: int, text: str) -> None:
        self.hosts[number].wait_for_log(text)

    def stop(self, number: int, how: signal.Signals = signal.SIGTERM) -> None:
        self.hosts[number].stop(how)

    def authority(self, name: str, signer: str | None = None, key: str = "", options: str = "") -> None:
        """Creates NAME.crt and NAME.key with openssl."""
        self.openssl(name, signer, key, f"-addext basicConstraints=critical,CA:TRUE {options}")

    def certificate(self, name: str, signer: str, *chain: str, key: str = "", options: str = "") -> None:
        """Creates the folder NAME with cluster.crt, in which `chain` follows the certificate, and cluster.key."""
        self.openssl(name, signer, key, f"-addext basicConstraints=CA:FALSE -addext subjectAltName=DNS:db1 {options}")
        files = " ".join(f"{part}.crt" for part in (name, *chain))
        self.ok(f"mkdir {name}; cat {files} > {name}/cluster.crt; install -m 600 {name}.key {name}/cluster.key")

    def openssl(self, name: str, signer: str | None, key: str, options: str) -> None:
        """Without a signer the certificate signs itself."""
        key = key or "ec -pkeyopt ec_paramgen_curve:P-256"
        signed = f"-CA {signer}.crt -CAkey {signer}.key" if signer else ""
        line = f"openssl req -x509 -nodes -newkey {key} -subj /CN={name} {signed} {options} -out {name}.crt -keyout {name}.key"
        subprocess.run(shlex.split(line), cwd=self.work, capture_output=True, check=True, timeout=120)


def word(number: int) -> bytes:
    """A number on the wire."""
    return struct.pack("<Q", number)


def text(content: str) -> bytes:
    """A text on the wire."""
    return content.encode() + bytes(8 - len(content.encode()) % 8)


class Peer:
    """A connection from the client's host with the certificate in a folder, or without TLS."""

    def __init__(self, hosts: Hosts, folder: str | None, number: int = 1) -> None:
        self.socket = hosts.net.dial(hosts.hosts[CLIENT_HOST].number, hosts.hosts[number].number)
        self.socket.settimeout(60)
        if folder:
            context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
            context.check_hostname = False
            context.verify_mode = ssl.CERT_NONE
            context.load_cert_chain(hosts.work / folder / "cluster.crt", hosts.work / folder / "cluster.key")
            self.socket = context.wrap_socket(self.socket)
        self.input = self.socket.makefile("rb")
        self.pending = word(1)
        self.answer = b""

    def __enter__(self) -> Peer:
        return self

    def __exit__(self, *_: object) -> None:
        self.input.close()
        self.socket.close()

    def call(self, kind: int, body: bytes = bytes(8), extra: int = 0) -> int | None:
        """Returns 0 for success, the code of a failure, or None if the connection has ended."""
        try:
            self.socket.sendall(self.pending + struct.pack("<IBBH", len(body) // 8, kind, 0, extra) + body)
            self.pending = b""
            header = self.input.read(8)
        except (ConnectionError, ssl.SSLError):
            return None
        if not header:
            return None
        self.answer = self.input.read(8 * int.from_bytes(header[:4], "little"))
        return int.from_bytes(self.answer[:4], "little") if header[4] == 0 else 0

    def open(self, database: str = "app.db", flags: int = 0) -> int | None:
        """Sends OPEN."""
        return self.call(OPEN, text(database) + word(flags) + text("volatile"))

    def execute(self, sql: str) -> int | None:
        """Sends EXEC_SQL."""
        return self.call(EXEC_SQL, word(0) + text(sql))
