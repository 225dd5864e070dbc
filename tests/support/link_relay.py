"""Carries the Ethernet frames of slow_links.py between TAP devices, with delay, and counts them. Runs as a process of its own.

Only IPv4 frames without IP options are delayed and counted, so their fields have fixed offsets:

    12  Ethernet type (2 bytes)      26  source address (4 bytes)
    14  IP version and header size   30  destination address (4 bytes)
    23  IP protocol                  34  TCP header

A connection to a node begins with 8 bytes for the protocol's version. Each request then has a header of 8 bytes, which begins
with the size of the body in words of 8 bytes (uint32) and the request's code (one byte). `SlowLinks.counts` explains the
counters.
"""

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
# The codes of CONNECT and PULSE. After these requests, a connection carries raft's messages or heartbeats.
MEMBER_REQUESTS = (11, 203)
# Matches a result of AppendEntries by its type (2) and size (32), and captures its four words. Notes have the same form.
RAFT_RESULT = re.compile(re.escape(struct.pack("<2Q", 2, 32)) + b"(.{32})", re.DOTALL)
LONGEST_CONTROL = 200  # bytes; heartbeats and messages about leases are shorter
LONGEST_QUEUE = 0.1  # seconds; a link drops the frames that would wait longer


@dataclass
class Stream:
    """A connection that a host has opened."""

    next_header: int | None  # the TCP sequence number of the next request's header; None if no requests are expected
    is_answered: bool = True
    is_of_members: bool = False


@dataclass
class Link:
    """One host's link to the switch. `streams` is keyed by the peer's address, the host's port and the peer's port."""

    shape: dict[str, float] = field(default_factory=dict)
    counts: Counter[str] = field(default_factory=Counter)
    streams: dict[tuple[bytes, int, int], Stream] = field(default_factory=dict)

    def count(self, frame: bytes, is_sent: bool) -> None:
        self.counts["sent" if is_sent else "received"] += len(frame)
        # Byte 23 is the IP protocol.
        if frame[23] != socket.IPPROTO_TCP:
            return
        # The TCP header begins at byte 34. The high four bits of `words` are its length in words of 4 bytes.
        source, target, sequence, _, words, flags = struct.unpack_from("!HHIIBB", frame, 34)
        payload = frame[34 + (words >> 4) * 4 :]
        # The peer's address is the IP destination (bytes 30 to 33) of a sent frame, and else the source (26 to 29).
        key = (frame[30:34], source, target) if is_sent else (frame[26:30], target, source)
        if is_sent and flags & (SYN | ACK) == SYN:
            self.counts["dials"] += 1
            # The first header follows the SYN, which takes one sequence number, and the 8 bytes of the version.
            self.streams[key] = Stream(sequence + 9 if target == NODE_PORT else None)
        if not payload:
            return
        self.counts["packets"] += is_sent
        self.counts["long sent" if is_sent else "long received"] += len(frame) * (len(payload) > LONGEST_CONTROL)
        stream = self.streams.get(key)
        if is_sent and stream is not None and stream.is_of_members:
            for result in RAFT_RESULT.findall(payload):
                # The second word is 0 unless the entries were rejected. Byte 30 is the kind of a note, or 0.
                rejected, note = struct.unpack("<8xQ14xBx", result)
                self.counts[f"note {note}" if note else "rejections" if rejected else "acknowledgements"] += 1
        if stream is None or stream.is_of_members:
            return
        self.counts["exchanges"] += is_sent and stream.is_answered
        self.counts[f"exchanges of port {key[1]}"] += is_sent and stream.is_answered
        self.counts[f"data of port {key[1]}"] += is_sent * len(payload)
        stream.is_answered = not is_sent
        # Counts each request whose header lies in this payload. Sequence numbers wrap at 2**32.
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
        """Returns the time at which the frame leaves the lane, or None if the frame is lost."""
        # Anything but IPv4 (type 0x0800) with a header of 20 bytes (0x45), such as ARP, passes at once.
        if frame[12:15] != b"\x08\x00\x45":
            return now
        self.link.count(frame, self.is_outgoing)
        rtt, jitter, loss, mbit = (self.link.shape.get(name, 0) for name in ("rtt", "jitter", "loss", "mbit"))
        begins = max(now, self.free_at)
        # A packet passes two lanes on its way to another host, so each lane applies the square root of the delivery rate.
        if begins - now > LONGEST_QUEUE or random.random() >= (1 - loss) ** 0.5:
            return None
        self.free_at = begins + (len(frame) * 8e-6 / mbit if mbit else 0)
        # A round trip passes four lanes, and one direction two. `rtt` and `jitter` are in milliseconds.
        self.last_arrival = max(self.last_arrival, self.free_at + rtt / 4e3 + random.random() * jitter / 2e3)
        return self.last_arrival


def relay(control: socket.socket) -> None:
    """Forwards frames until `control` is closed.

    Each command on `control` names a host and changes the shape of its link, and is answered with the link's counts. A host's
    first command also passes the link's two TAP devices.
    """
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
