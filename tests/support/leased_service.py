"""Runs a driver's service with a leased job and a watcher on three hosts, through 16 killed and stopped leaders.

The service gets a URI, and prints one line for each event:
`ready`, `tick N LEASE`, `saw COUNT LAST`, `fenced LEASE` or `failed ERROR`.
"""

import signal
import subprocess
from collections.abc import Sequence
from contextlib import ExitStack, closing
from pathlib import Path

import libdqlitepy

from .banks import FAULTS
from .network import free_address
from .waiting import BUSY, NODE_TIMEOUT, wait_until

PATIENCE = NODE_TIMEOUT * BUSY


def host_uri(folder: Path, address: str, addresses: list[str]) -> str:
    return f"file:app.db?dir={folder}/{address}&address={address}&cluster={','.join(addresses)}&timeout_ms={PATIENCE * 1000}"


def check_service_outlives_leaders(command: Sequence[str | Path], folder: Path) -> None:
    """The job reads and writes in separate transactions, so a second holder would store a number twice."""
    addresses = [free_address() for _ in range(3)]
    hosts: dict[str, subprocess.Popen[bytes]] = {}

    def events(kind: str, among: list[str] = addresses) -> list[list[str]]:
        lines = [line.split() for address in among for line in (folder / f"{address}.log").read_text().split("\n")[:-1]]
        return [words[1:] for words in lines if words[0] == kind]

    def seen(address: str) -> list[int]:
        return [int(count) for count, _ in events("saw", [address])]

    def start(address: str) -> None:
        with (folder / f"{address}.log").open("a") as log:
            hosts[address] = subprocess.Popen([*command, host_uri(folder, address, addresses)], stdout=log)
        stack.enter_context(hosts[address])
        stack.callback(hosts[address].kill)

    def wait_for_ticks(among: list[str]) -> None:
        goal = len(events("tick", among)) + 3
        wait_until(lambda: len(events("tick", among)) >= goal, PATIENCE)
        newest = max(int(n) for n, _ in events("tick"))
        wait_until(lambda: events("failed") or all(max(seen(it), default=0) >= newest for it in among), PATIENCE)
        assert events("failed") == []

    with ExitStack() as stack, libdqlitepy.Client(addresses, timeout_ms=PATIENCE * 1000) as client:
        for address in addresses:
            start(address)
        starts = len(addresses)
        for number in range(16):
            wait_until(lambda: len(events("ready")) == starts, PATIENCE)  # noqa: B023
            wait_until(lambda: [member.role for member in client.cluster()] == [libdqlitepy.VOTER] * 3, PATIENCE)
            wait_for_ticks(addresses)
            # Each fault hits the leader. In every other round the holder's host is made the leader first.
            if number % 2:
                holder = max(addresses, key=lambda it: max((int(n) for n, _ in events("tick", [it])), default=0))
                if client.leader() != holder:
                    client.transfer(next(member.id for member in client.cluster() if member.address == holder))
            leader, fault = client.leader(), FAULTS[number % len(FAULTS)]
            hosts[leader].send_signal(fault)
            wait_for_ticks([it for it in addresses if it != leader])
            if fault == signal.SIGSTOP:
                hosts[leader].send_signal(signal.SIGCONT)
                continue
            assert hosts[leader].wait(PATIENCE) == (-fault if fault == signal.SIGKILL else 0)
            start(leader)
            starts += 1
        wait_for_ticks(addresses)
        acknowledged = {(int(n), int(lease)) for n, lease in events("tick")}
        with closing(libdqlitepy.open("app.db", cluster=addresses)) as db:
            stored = db.execute("SELECT n, lease FROM tick ORDER BY rowid").fetchall()
        assert events("failed") == [] and events("fenced")
    assert all(seen(it) == sorted(seen(it)) for it in addresses) and all(count == last for count, last in events("saw"))
    numbers, leases = zip(*stored, strict=True)
    assert numbers == tuple(range(1, len(stored) + 1)) and list(leases) == sorted(leases) and acknowledged <= set(stored)
