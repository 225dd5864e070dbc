"""Damages the files of a data directory, and reads what the library says about them."""

from __future__ import annotations

import ctypes
import json
import re
from collections.abc import Callable
from pathlib import Path
from random import Random
from typing import Any

from .paths import LIBRARY


def position(data: bytes, rng: Random) -> int:
    """A byte in use: the space that a segment has prepared for later is zeros. Half of them are in the last write."""
    used = max(1, len(data.rstrip(b"\0")))
    return rng.randrange(rng.choice((0, max(0, used - 4096))), used)


def overwritten(data: bytes, rng: Random, filling: Callable[[int], bytes]) -> bytes:
    at = position(data, rng)
    size = min(len(data) - at, rng.choice((1, 8, 512, 4096)))
    return data[:at] + filling(size) + data[at + size :]


def flipped(data: bytes, rng: Random) -> bytes:
    at = position(data, rng)
    return data[:at] + bytes([data[at] ^ 1 << rng.randrange(8)]) + data[at + 1 :] if data else b"?"


def keeping_addresses(harm: Callable[[bytes, Random], bytes]) -> Callable[[bytes, Random], bytes]:
    """A node would dial a changed address, which may be a stranger's."""

    def addresses(data: bytes) -> set[bytes]:
        return set(re.findall(rb"Address:.*:\d+", data))

    def harmed(data: bytes, rng: Random) -> bytes:
        return next(it for it in (harm(data, rng) for _ in range(1000)) if addresses(it) <= addresses(data))

    return harmed


# Each returns the new content of a file, or None to delete it.
KINDS: dict[str, Callable[[bytes, Random], bytes | None]] = {
    "cut": keeping_addresses(lambda data, rng: data[: position(data, rng)]),
    "empty": lambda data, rng: b"",
    "zeroed": lambda data, rng: overwritten(data, rng, bytes),
    "flipped": keeping_addresses(flipped),
    "noise": keeping_addresses(lambda data, rng: overwritten(data, rng, rng.randbytes)),
    "missing": lambda data, rng: None,
}


def put(path: Path, data: bytes | None) -> None:
    if data is None:
        path.unlink()
    else:
        path.write_bytes(data)


def in_order(directory: Path, pattern: str) -> list[Path]:
    """The matching files, from the oldest to the newest. The mark of a packed log is a folder."""
    files = (path for path in directory.glob(pattern) if not path.is_dir())
    return sorted(files, key=lambda path: [int(number) for number in re.findall(r"\d+", path.name)])


def inspect(directory: Path) -> Any:
    """The result of dqlitepy_directory_inspect, which `doctor` prints."""
    library, text = ctypes.CDLL(str(LIBRARY)), ctypes.c_void_p()
    assert library.dqlitepy_directory_inspect(bytes(directory), ctypes.byref(text)) == 0
    try:
        return json.loads(ctypes.string_at(text))
    finally:
        library.dqlitepy_free(text)


def is_recorded(directory: Path) -> bool:
    """Whether the manifest has caught up with the log, which takes a moment after a write."""
    last = inspect(directory)["last_index"]
    return bool(re.search(rf"(?m)^(end|log \d+) {last} ", (directory / "manifest").read_text()))


def unrecord_last_write(directory: Path) -> None:
    """Makes the manifest as it is when a node ends right after a write: without the facts about that write."""
    manifest, last = directory / "manifest", inspect(directory)["last_index"]
    lines = manifest.read_text().splitlines(keepends=True)
    kept = [line for line in lines if not re.match(rf"(end|log \d+) {last} ", line)]
    manifest.write_text("".join([manifest_line(directory, "end 1"), *kept]))


def checksum(data: bytes, crc: int = 0) -> int:
    """The CRC of docs/internals/data-directory.md."""
    for byte in data:
        crc ^= byte << 24
        for _ in range(8):
            crc = crc << 1 ^ (0x104C11DB7 if crc >> 31 else 0)
    return crc


def manifest_line(directory: Path, fact: str) -> str:
    text, token = fact.ljust(119), int((directory / ".probe").read_text(), 16)
    return f"{text}{checksum(text.encode(), token):08x}\n"


def remove_evidence(directory: Path) -> None:
    """Lets a start accept the log as it is, like the commands of doctor."""
    for name in ("info.yaml.copy", ".probe", "manifest"):
        (directory / name).unlink(missing_ok=True)
