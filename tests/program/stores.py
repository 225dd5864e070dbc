"""Stores for the tests of backups, a folder or SeaweedFS on loopback, and helpers that use them."""

from __future__ import annotations

import json
import os
import shutil
import signal
import socket
import sqlite3
import subprocess
import time
import urllib.request
from collections.abc import Iterator
from contextlib import closing, contextmanager
from datetime import datetime, timezone
from pathlib import Path
from typing import Any
from urllib.parse import quote
from uuid import uuid4

from support import PROGRAM, ROOT, free_address, host_and_port, wait_until
from support.harness import Cluster, die_with_parent
from support.program import run

WEED = shutil.which("weed", path=f"{ROOT}/build/seaweedfs/bin:{os.environ['PATH']}")
KEYS = {"AWS_ACCESS_KEY_ID": "test", "AWS_SECRET_ACCESS_KEY": "test-secret"}
# Keys of age that protect nothing but test data.
RECIPIENT = "age1ekd5jmy0eve0aw9zejf73lqc24yctkdq80u8ad4y97tuxzhsj45qprch5d"
IDENTITY = "AGE-SECRET-KEY-17RXKKE3QHURX8M7FRLZ0TYE9F9LAZAPEYWJ3ZRVUVE7WSUKSXHHQ3PN3YG"
OTHER_RECIPIENT = "age19cz4vq2c3feqvu4wmmyg3sumjnt0l70nvp3xrfyp6q0vff5dpg8sj052kk"
OTHER_IDENTITY = "AGE-SECRET-KEY-1GUYN089TJQQ3NMNAGG3RY5ZH9996RTV6T6CF826K5DX46TUSUKRSVSA0R3"


class Folder:
    """A store in a folder. Paths are relative to the store."""

    def __init__(self, root: Path) -> None:
        self.root = root
        self.name = str(root)
        root.mkdir()

    def files(self) -> list[str]:
        """The paths of the files of all histories, sorted."""
        found = (Path(folder, name) for folder, _, names in os.walk(self.root / "v2") for name in names)
        return sorted(str(path.relative_to(self.root)) for path in found if path.parent.name != ".clusters")

    def read(self, path: str) -> bytes:
        """A file's content."""
        return (self.root / path).read_bytes()

    def write(self, path: str, content: bytes) -> None:
        """Creates or replaces a file."""
        (self.root / path).write_bytes(content)

    def delete(self, path: str) -> None:
        """Removes a file."""
        (self.root / path).unlink()

    @contextmanager
    def outage(self) -> Iterator[None]:
        """The folder is gone, like a disk that is not mounted."""
        away = self.root.rename(self.root.with_suffix(".away"))
        yield
        away.rename(self.root)


class Seaweed:
    """A SeaweedFS server with the bucket "backups"."""

    def __init__(self, root: Path) -> None:
        names = [f"{part}.port{kind}" for part in ("master", "volume", "filer", "s3") for kind in ("", ".grpc")]
        self.claims: dict[int, socket.socket] = {}
        ports = {name: self.claim_port() for name in names}
        host = host_and_port(free_address())[0]
        self.s3 = host, ports["s3.port"]
        self.endpoint = f"http://{host}:{ports['s3.port']}"
        self.filer = f"http://{host}:{ports['filer.port']}/buckets/backups"
        credentials = {"accessKey": KEYS["AWS_ACCESS_KEY_ID"], "secretKey": KEYS["AWS_SECRET_ACCESS_KEY"]}
        identity = {"name": "test", "credentials": [credentials], "actions": ["Admin", "Read", "Write", "List"]}
        (root / "s3.json").write_text(json.dumps({"identities": [identity]}))
        command = [
            *(str(WEED), "server", f"-ip={host}", f"-ip.bind={host}", f"-dir={root}", "-master.telemetry=false"),
            *("-s3", f"-s3.config={root}/s3.json", "-s3.port.iceberg=0", "-master.peers=none"),
            *("-master.volumeSizeLimitMB=256", "-volume.max=20", "-volume.minFreeSpace=0"),
            *(f"-{name}={port}" for name, port in ports.items()),
        ]
        with (root / "weed.log").open("wb") as log:
            self.process = subprocess.Popen(command, stdout=log, stderr=log, cwd=root, preexec_fn=die_with_parent)

    def claim_port(self) -> int:
        """A port number that no other run of these tests has: SeaweedFS names sockets in /tmp by the number alone."""
        while True:  # free_address fails when the ports run out
            port = host_and_port(free_address())[1]
            claim = socket.socket(socket.AF_UNIX)
            try:
                claim.bind(f"\0dqlitepy-test-seaweedfs-{port}")
            except OSError:
                claim.close()
                continue
            if not self.sockets(port):
                self.claims[port] = claim
                return port
            claim.close()

    @staticmethod
    def sockets(port: int) -> list[Path]:
        """The socket files of the server that has this port."""
        return list(Path("/tmp").glob(f"seaweedfs-*-{port}.sock"))

    def close(self) -> None:
        """Ends the server and removes its sockets."""
        self.process.kill()
        self.process.wait()
        for port, claim in self.claims.items():
            for path in self.sockets(port):
                path.unlink()
            claim.close()

    def is_ready(self) -> bool:
        """Creates the bucket, as soon as the server lets it."""
        assert self.process.poll() is None, "SeaweedFS has ended"
        try:
            self.request("PUT", "ready", b"x" * 10_000)
            socket.create_connection(self.s3).close()
        except OSError:
            return False
        return True

    def request(self, method: str, path: str, content: bytes | None = None, query: str = "") -> bytes:
        """Uses the filer's own interface, which needs no signature."""
        headers = {"Accept": "application/json", "Content-Type": "application/octet-stream"}
        request = urllib.request.Request(f"{self.filer}/{quote(path)}{query}", content, headers, method=method)
        with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(request, timeout=30) as answer:
            return bytes(answer.read())


class Bucket:
    """A store in SeaweedFS, with the methods of Folder."""

    def __init__(self, server: Seaweed) -> None:
        self.server = server
        self.prefix = f"a prefix+ü/{uuid4().hex}"
        self.name = f"s3://backups/{self.prefix}"

    def files(self, folder: str = "v2") -> list[str]:
        """The paths of the files of all histories, sorted."""
        listing = json.loads(self.server.request("GET", f"{self.prefix}/{folder}/", query="?limit=10000"))
        found = []
        for entry in listing["Entries"] or []:
            path = f"{folder}/{entry['FullPath'].rsplit('/', 1)[1]}"
            found += self.files(path) if entry["Mode"] >> 31 else [path]
        return sorted(path for path in found if "/.clusters/" not in path)

    def read(self, path: str) -> bytes:
        """A file's content."""
        return self.server.request("GET", f"{self.prefix}/{path}")

    def write(self, path: str, content: bytes) -> None:
        """Creates or replaces a file."""
        self.server.request("PUT", f"{self.prefix}/{path}", content)

    def delete(self, path: str) -> None:
        """Removes a file."""
        self.server.request("DELETE", f"{self.prefix}/{path}")

    @contextmanager
    def outage(self) -> Iterator[None]:
        """The server accepts connections and does not answer."""
        self.server.process.send_signal(signal.SIGSTOP)
        try:
            yield
        finally:
            self.server.process.send_signal(signal.SIGCONT)


Store = Folder | Bucket


def ok(*arguments: object) -> str:
    """Runs the program, which must succeed, and returns its output."""
    done = run(*arguments)
    assert done.returncode == 0, done.stderr
    return done.stdout


def fails(*arguments: object, code: int = 1) -> str:
    """Runs the program, which must fail with this exit code, and returns its messages."""
    done = run(*arguments)
    assert done.returncode == code, (done.returncode, done.stdout, done.stderr)
    return done.stderr


def sql(cluster: Cluster, statements: str, database: str = "app.db") -> str:
    """Runs SQL and returns the rows."""
    return ok("--create", cluster.list, database, statements).strip()


def rfc3339(seconds: float) -> str:
    """A time as --time takes it."""
    return datetime.fromtimestamp(seconds, timezone.utc).isoformat()


def seconds(text: str) -> float:
    """The reverse of rfc3339."""
    return datetime.fromisoformat(text.replace("Z", "+00:00")).timestamp()


def listed(store: Store, database: str = "app.db") -> Any:
    """What `backup --list` says about a database; None if it has no backup."""
    databases = json.loads(run("backup", "--list", "--json", store.name).stdout or "{}").get("databases", [])
    return next((entry for entry in databases if entry["name"] == database), None)


def wait_for_backup(store: Store, after: float, database: str = "app.db") -> float:
    """Waits until the backup of a database reaches beyond a time. Returns the current time."""

    def has_it() -> bool:
        entry = listed(store, database)
        return bool(entry and entry["restorable"] and seconds(entry["restorable"][-1]["to"]) > after)

    wait_until(has_it, 60, f"the backup of {database}")
    return time.time()


def query_backup(store: Store, query: str, *options: object) -> list[Any]:
    """Restores to a file, and returns the first column of a query."""
    path = Path(f"{uuid4().hex}.db")
    ok("restore", store.name, "--output", path, *options)
    with closing(sqlite3.connect(path)) as connection:
        assert connection.execute("PRAGMA integrity_check").fetchall() == [("ok",)]
        return [row[0] for row in connection.execute(query)]


def write_and_wait(cluster: Cluster, store: Store, version: int, statements: str = "", *options: object) -> float:
    """Runs statements on app.db and sets its user_version. Returns a time at which the store has both."""
    sql(cluster, f"BEGIN; {statements}; PRAGMA user_version = {version}; COMMIT")
    wait_for_version(store, version, *options)
    return time.time()


def wait_for_version(store: Store, version: int, *options: object) -> None:
    """Waits until the newest backup of app.db has this user_version."""

    def has_it() -> bool:
        path = Path(f"{uuid4().hex}.db")
        if run("restore", store.name, "--database", "app.db", "--output", path, *options).returncode != 0:
            return False
        found = int.from_bytes(path.read_bytes()[60:64], "big")
        path.unlink()
        return found == version

    wait_until(has_it, 60, f"the backup of version {version}")


class Follower:
    """`dqlitepy backup --follow`, until the end of a `with` block."""

    def __init__(self, cluster: Cluster | Path, store: Store, *options: str, log: str = "follow.log") -> None:
        source = str(cluster) if isinstance(cluster, Path) else cluster.list
        self.command = [str(PROGRAM), "backup", source, store.name, "--follow", *options]
        self.log = Path(log).resolve()
        self.process = self.start()

    def start(self) -> subprocess.Popen[bytes]:
        """Starts the process, the first time or again."""
        with self.log.open("ab") as log:
            self.process = subprocess.Popen(self.command, stderr=log)
        return self.process

    def kill(self) -> None:
        """Ends the process without warning."""
        self.process.kill()
        self.process.wait()

    def stop(self) -> None:
        """Ends the process in order."""
        self.process.terminate()
        assert self.process.wait(30) == 0, self.log.read_text()

    def __enter__(self) -> Follower:
        return self

    def __exit__(self, *_: object) -> None:
        self.kill()
        print(self.log.read_text())
