"""Network namespaces whose links have delay, jitter, loss and limited bandwidth, and count what they carry. Needs no netem.

cluster = Cluster(tmp_path, 3, network=SlowLinks)   # no delay yet, so it starts quickly
cluster.net.shape(rtt=20, mbit=100)
with cluster.net.counting(2) as counts:
    ...
assert counts["request 211"] == 0
"""

import fcntl
import json
import os
import socket
import struct
import subprocess
import sys
import threading
from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path

from .network import Namespaces, call_in, why_no_namespaces

TUNSETIFF, IFF_TAP_NO_PI = 0x400454CA, 0x1002


def why_no_slow_links() -> str | None:
    """Returns the reason why these links cannot be made here, or None."""
    reason = why_no_namespaces() if os.access("/dev/net/tun", os.R_OK | os.W_OK) else "no access to /dev/net/tun"
    return reason and f"needs namespaces: {reason}"


def open_tap(namespace: str, name: str) -> int:
    device = call_in(namespace, lambda: os.open("/dev/net/tun", os.O_RDWR | os.O_NONBLOCK))
    fcntl.ioctl(device, TUNSETIFF, struct.pack("16sH22x", name.encode(), IFF_TAP_NO_PI))
    return device


class SlowLinks(Namespaces):
    """Has all faults of `Namespaces`. TCP's handshake, slow start and retransmissions are real.

    Each host also has an IPC namespace, so that its programs cannot read another host's shared memory.
    """

    def __init__(self, size: int = 0) -> None:
        self.control, theirs = socket.socketpair(type=socket.SOCK_SEQPACKET)
        with theirs:
            self.relay = subprocess.Popen(
                [sys.executable, "-I", Path(__file__).with_name("link_relay.py")], stdin=theirs.fileno()
            )
        self.asking = threading.Lock()
        self.ipc_holders: list[subprocess.Popen[bytes]] = []
        self.common_shape: dict[str, float] = {}
        super().__init__(size)

    def wire(self, number: int) -> None:
        holder = subprocess.Popen(
            ["unshare", "--ipc", "sh", "-c", "echo; exec cat"], stdin=subprocess.PIPE, stdout=subprocess.PIPE
        )
        self.ipc_holders.append(holder)
        assert holder.stdout and holder.stdout.readline(), "no IPC namespace"
        devices = [open_tap(self.name(number), "eth0"), open_tap(self.switch, f"v{number}")]
        self.ask(number, self.common_shape, devices)
        for device in devices:
            os.close(device)

    def grow(self) -> int:
        number = super().grow()
        # The machine's default may pace packets, which adds to the round trips.
        self.inside(number, f"route replace {self.host(0)}/24 dev eth0 congctl cubic")
        return number

    def enter(self, number: int) -> list[str]:
        return [*super().enter(number), f"--ipc=/proc/{self.ipc_holders[number - 1].pid}/ns/ipc"]

    def close(self) -> None:
        self.control.close()
        for process in (self.relay, *self.ipc_holders):
            with process:
                process.kill()
        super().close()

    def ask(self, number: int, shape: dict[str, float], devices: Sequence[int] = ()) -> Counter[str]:
        with self.asking:
            socket.send_fds(self.control, [json.dumps([number, shape]).encode()], devices)
            return Counter(json.loads(self.control.recv(1 << 16)))

    def shape(self, *numbers: int, rtt: float = 0, jitter: float = 0, loss: float = 0, mbit: float = 0) -> None:
        """Sets the links of these hosts, or of all present and future ones. `heal` leaves them as they are.

        Between two hosts with equal settings, a round trip takes `rtt` ms and up to `jitter` ms more in each direction, and
        the share `loss` of the packets is lost. A host sends and receives `mbit` Mbit/s (0: no limit).
        """
        shape = {"rtt": rtt, "jitter": jitter, "loss": loss, "mbit": mbit}
        if not numbers:
            self.common_shape = shape
        for number in numbers or range(1, self.size + 1):
            self.ask(number, shape)

    def counts(self, *numbers: int) -> Counter[str]:
        """Returns the sums for these hosts, or for all.

        sent, received  bytes, with all headers
        long sent, long received  the same for packets with more than 200 bytes of data, which timers hardly cause
        packets         TCP packets with data that the host has sent
        dials           TCP connections that it has begun
        exchanges       times that it has begun to send on one of those; without raft's messages and heartbeats
        exchanges of port P, data of port P  the same and the sent bytes, for one connection. With TLS, raft's count too
        request N       its requests with the code N to other hosts' nodes; only without TLS
        """
        return sum((self.ask(number, {}) for number in numbers or range(1, self.size + 1)), Counter())

    @contextmanager
    def counting(self, *numbers: int) -> Iterator[Counter[str]]:
        """After the block, the result holds what `counts` has gained."""
        gained: Counter[str] = Counter()
        before = self.counts(*numbers)
        yield gained
        gained.update(self.counts(*numbers) - before)
