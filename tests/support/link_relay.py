"""Carries the Ethernet frames of slow_links.py between TAP devices, with delay, and counts them. Runs as a process of its own."""

import contextlib
import heapq
import itertools
import json
import os
import random
import re
import select
import socket
import struct
import sys
import time
from collections import Counter
from dataclasses import dataclass, field

NODE_PORT = 9001
SYN, ACK = 0x02, 0x10
# After CONNECT and PULSE, a connection carries raft's messages or heartbeats.
MEMBER_REQUESTS = (11, 203)
# The type and size of a result of AppendEntries, and its four words. Notes have the same form.
RAFT_RESULT = re.compile(re.escape(struct.pack("<2Q", 2, 32)) + b"(.{32})", re.DOTALL)
LONGEST_CONTROL = 200  # bytes; heartbeats and messages about leases are shorter
LONGEST_QUEUE = 0.1  # seconds; a link drops the frames that would wait longer


@dataclass
class Stream:
    """A connection that a host has opened."""

    next_header: int | None  # its TCP sequence number; None unless the peer is a node
    is_answered: bool = True
    is_of_members: bool = False


@dataclass
class Link:
    shape: dict[str, float] = field(default_factory=dict)
    counts: Counter[str] = field(default_factory=Counter)
    streams: dict[tuple[bytes, int, int], Stream] = field(default_factory=dict)

    def count(self, frame: bytes, is_sent: bool) -> None:
        self.counts["sent" if is_sent else "received"] += len(frame)
        if frame[23] != socket.IPPROTO_TCP:
            return
        source, target, sequence, _, words, flags = struct.unpack_from("!HHIIBB", frame, 34)
        payload = frame[34 + (words >> 4) * 4 :]
        key = (frame[30:34], source, target) if is_sent else (frame[26:30], target, source)
        if is_sent and flags & (SYN | ACK) == SYN:
            self.counts["dials"] += 1
            self.streams[key] = Stream(sequence + 9 if target == NODE_PORT else None)
        if not payload:
            return
        self.counts["packets"] += is_sent
        self.counts["long sent" if is_sent else "long received"] += len(frame) * (len(payload) > LONGEST_CONTROL)
        stream = self.streams.get(key)
        if is_sent and stream is not None and stream.is_of_members:
            for result in RAFT_RESULT.findall(payload):
                rejected, note = struct.unpack("<8xQ14xBx", result)
                self.counts[f"note {note}" if note else "rejections" if rejected else "acknowledgements"] += 1
        if stream is None or stream.is_of_members:
            return
        self.counts["exchanges"] += is_sent and stream.is_answered
        self.counts[f"exchanges of port {key[1]}"] += is_sent and stream.is_answered
        self.counts[f"data of port {key[1]}"] += is_sent * len(payload)
        stream.is_answered = not is_sent
        while is_sent and stream.next_header is not None and (at := (stream.next_header - sequence) % 2**32) + 8 <= len(payload):
            size, kind = struct.unpack_from("<IB", payload, at)
            self.counts[f"request {kind}"] += 1
            stream.is_of_members = kind in MEMBER_REQUESTS
            stream.next_header = None if stream.is_of_members else stream.next_header + 8 + 8 * size


@dataclass
class Lane:
    """One direction of a link. Its frames keep their order."""

    link: Link
    is_outgoing: bool
    exit: int
    free_at: float = 0
    last_arrival: float = 0

    def arrival(self, frame: bytes, now: float) -> float | None:
        """Returns None for a lost frame. A round trip passes four lanes."""
        if frame[12:15] != b"\x08\x00\x45":
            return now
        self.link.count(frame, self.is_outgoing)
        rtt, jitter, loss, mbit = (self.link.shape.get(name, 0) for name in ("rtt", "jitter", "loss", "mbit"))
        begins = max(now, self.free_at)
        if begins - now > LONGEST_QUEUE or random.random() >= (1 - loss) ** 0.5:
            return None
        self.free_at = begins + (len(frame) * 8e-6 / mbit if mbit else 0)
        self.last_arrival = max(self.last_arrival, self.free_at + rtt / 4e3 + random.random() * jitter / 2e3)
        return self.last_arrival


def relay(control: socket.socket) -> None:
    """Each command names a host and changes its link's shape, and is answered with its counts. The first brings its devices."""
    links: dict[int, Link] = {}
    lanes: dict[int, Lane] = {}
    under_way: list[tuple[float, int, int, bytes]] = []
    serial = itertools.count()
    while True:
        wait = max(0, under_way[0][0] - time.monotonic()) if under_way else None
        for ready in select.select([*lanes, control.fileno()], [], [], wait)[0]:
            if lane := lanes.get(ready):
                with contextlib.suppress(BlockingIOError):
                    for _ in range(64):
                        frame = os.read(ready, 2048)
                        if arrival := lane.arrival(frame, time.monotonic()):
                            heapq.heappush(under_way, (arrival, next(serial), lane.exit, frame))
                continue
            command, devices, _, _ = socket.recv_fds(control, 4096, 2)
            if not command:
                return
            number, shape = json.loads(command)
            link = links.setdefault(number, Link())
            link.shape.update(shape)
            if devices:
                host, switch = devices
                lanes |= {host: Lane(link, True, switch), switch: Lane(link, False, host)}
            control.send(json.dumps(link.counts).encode())
        while under_way and under_way[0][0] <= time.monotonic():
            _, _, device, frame = heapq.heappop(under_way)
            with contextlib.suppress(OSError):  # the device is down
                os.write(device, frame)


if __name__ == "__main__":
    # A busy machine must not lengthen the delays.
    with contextlib.suppress(PermissionError):
        os.nice(-15)
    relay(socket.socket(fileno=sys.stdin.fileno()))
