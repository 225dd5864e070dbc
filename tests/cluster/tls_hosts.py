"""Hosts db1 to db3 and a client host that run shell commands and nodes, and a client that sends raw requests."""

from __future__ import annotations

import os
import shlex
import signal
import ssl
import struct
import subprocess
from pathlib import Path

import harness

PROGRAM = Path(os.environ.get("DQLITEPY_PROGRAM", harness.ROOT / "target/release/dqlitepy"))
CLIENT_HOST = 4

LEADER, OPEN, PREPARE, EXEC, QUERY, EXEC_SQL, QUERY_SQL = 0, 3, 4, 5, 6, 8, 9
CONNECT, ADD, ASSIGN, REMOVE, DUMP, TRANSFER, WEIGHT, JOIN, PULSE = 11, 12, 13, 14, 15, 17, 19, 201, 203
STAGE, COMMIT_PAGES = 206, 207


class Hosts:
    """All hosts share the working directory."""

    def __init__(self, work: Path) -> None:
        self.work = work
        self.net = harness.Net(CLIENT_HOST)
        self.nodes: dict[int, subprocess.Popen[bytes]] = {}
        (work / "hosts").write_text("".join(f"{self.net.host(number)} db{number}\n" for number in range(1, CLIENT_HOST)))
        self.environment = {name: value for name, value in os.environ.items() if not name.startswith("DQLITEPY_")}
        self.environment["PATH"] = f"{PROGRAM.parent}:{os.environ['PATH']}"

    def command(self, number: int, line: str) -> list[str]:
        """The arguments that run a shell's line on a host."""
        return [*self.net.enter(number), "unshare", "--mount", "sh", "-ec", f"mount --bind hosts /etc/hosts\n{line}"]

    def run(self, line: str, number: int = CLIENT_HOST) -> subprocess.CompletedProcess[str]:
        """Runs a line to its end."""
        command = self.command(number, line)
        return subprocess.run(
            command, cwd=self.work, env=self.environment, capture_output=True, text=True, timeout=120, check=False
        )

    def ok(self, line: str, number: int = CLIENT_HOST) -> str:
        """The output of a line that must succeed."""
        done = self.run(line, number)
        assert done.returncode == 0, f"{line}: {done.stderr}"
        return done.stdout

    def start(self, number: int, line: str) -> None:
        """Begins to run a node with this line."""
        with (self.work / f"db{number}.log").open("wb") as log:
            command = self.command(number, f"exec env {line}")
            self.nodes[number] = subprocess.Popen(
                command, cwd=self.work, env=self.environment, stderr=log, preexec_fn=harness.die_with_parent
            )

    def serve(self, number: int, line: str) -> None:
        """Runs a node with this line, and waits until it serves."""
        self.start(number, line)
        self.wait_for_log(number, " serves ")

    def log(self, number: int) -> str:
        """The log since the node's last start."""
        return (self.work / f"db{number}.log").read_text()

    def wait_for_log(self, number: int, text: str) -> None:
        """Fails if the node ends before its log has the text."""
        harness.wait_until(lambda: text in self.log(number) or self.nodes[number].poll() is not None, 30, text)
        assert text in self.log(number)

    def stop(self, number: int, how: signal.Signals = signal.SIGTERM) -> None:
        """Ends a node."""
        node = self.nodes.pop(number)
        node.send_signal(how)
        node.wait(120)

    def close(self) -> None:
        """Ends the nodes and removes the network."""
        for number in list(self.nodes):
            self.stop(number, signal.SIGKILL)
        self.net.close()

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
        self.socket = hosts.net.dial(CLIENT_HOST, number)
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
