"""Members of a cluster, each in a process of its own, with the package that ships."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import support

PACKAGE = str(Path(__file__).resolve().parents[2] / "bindings/python")
sys.path.insert(0, PACKAGE)
import libdqlitepy  # noqa: E402

MEMBER = f"""
import logging, sys
sys.path.insert(0, {PACKAGE!r})
import libdqlitepy
address, directory, cluster, snapshot_entries = sys.argv[1:]
logging.basicConfig(level=logging.INFO, stream=sys.stdout)
libdqlitepy.log_to(logging.getLogger())
node = libdqlitepy.Node(address, directory, cluster=cluster.split(","), start_timeout_ms=120_000)
if entries := int(snapshot_entries):
    import ctypes
    assert libdqlitepy._library.lib.dqlitepy_node_set_snapshot_params(ctypes.c_ulonglong(node.handle), entries, entries, 0) == 0
node.start()
# In one write, because the log's thread writes to the same file.
print("started\\n", end="", flush=True)
for line in sys.stdin:
    print(libdqlitepy.metrics() + "\\n", end="", flush=True)
"""


class Members:
    """Use it in a with statement, which ends the processes."""

    def __init__(self, root: Path, count: int, snapshot_entries: int = 0) -> None:
        self.root, self.snapshot_entries = root, snapshot_entries
        self.addresses: list[str] = [support.free_address() for _ in range(count)]
        self.processes: dict[int, subprocess.Popen[bytes]] = {}

    def __enter__(self) -> Members:
        try:
            self.start(*range(len(self.addresses)))
            support.wait_until(self.all_vote, 30)
        except BaseException:
            self.__exit__()
            raise
        return self

    def __exit__(self, *_: object) -> None:
        for member in list(self.processes):
            self.kill(member)

    def all_vote(self) -> bool:
        with libdqlitepy.Client(self.addresses) as client:
            return [member.role for member in client.cluster()] == [0] * len(self.addresses)

    def directory(self, member: int) -> Path:
        return self.root / f"member{member}"

    def output(self, member: int) -> str:
        """The log of the member's present process, and the metrics that it was asked for."""
        return (self.root / f"member{member}.log").read_text()

    def start(self, *members: int) -> None:
        for member in members:
            arguments = [self.addresses[member], self.directory(member), ",".join(self.addresses), self.snapshot_entries]
            with (self.root / f"member{member}.log").open("w") as log:
                command = [sys.executable, "-c", MEMBER, *map(str, arguments)]
                self.processes[member] = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=log, stderr=log)

        def have_started() -> bool:
            for member in members:
                assert self.processes[member].poll() is None, self.output(member)
            return all("started\n" in self.output(member) for member in members)

        support.wait_until(have_started, 30)

    def kill(self, member: int) -> None:
        process = self.processes.pop(member)
        process.kill()
        process.communicate()

    def print_metrics(self, member: int) -> None:
        pipe = self.processes[member].stdin
        assert pipe
        pipe.write(b"\n")
        pipe.flush()

    def leader(self) -> int:
        with libdqlitepy.Client(self.addresses) as client:
            return self.addresses.index(client.leader())

    def make_leader(self, member: int) -> None:
        with libdqlitepy.Client(self.addresses) as client:
            wanted = next(found for found in client.cluster() if found.address == self.addresses[member])
            if client.leader() != wanted.address:
                client.transfer(wanted.id)

    def connect(self, database: str) -> libdqlitepy.Connection:
        return libdqlitepy.connect(addresses=self.addresses, database=database, autocommit=True)
