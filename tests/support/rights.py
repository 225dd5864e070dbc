"""Finds the rights that this process has by using them, and those that a command needs by its words."""

import os
import re
import socket
import sqlite3
import subprocess
import sys
import tempfile
from collections.abc import Callable
from itertools import takewhile

from .network import why_no_namespaces


def succeeds(*command: str) -> bool:
    try:
        return subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, timeout=120).returncode == 0
    except OSError:
        return False


def is_root() -> bool:
    """The root of a container may lack other users, or the right to become them."""
    with tempfile.NamedTemporaryFile() as file:
        return succeeds("chown", "65534:65534", file.name) and succeeds("setpriv", "--reuid=65534", "true")


def may_mount() -> bool:
    return succeeds("unshare", "--mount", "mount", "-t", "tmpfs", "none", tempfile.gettempdir())


def may_mount_fuse() -> bool:
    """A container can have the device without the right to mount it."""
    if os.geteuid() != 0 and not os.path.exists("/etc/mtab"):
        return False  # fusermount3 would mount, but not unmount
    ours, theirs = socket.socketpair()
    # The sockets hold the device and are closed first: any access to a mount that nobody serves would wait for ever.
    with tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as folder, ours, theirs:
        command = ["sh", "-c", ': <> /dev/fuse && _FUSE_COMMFD=0 fusermount3 "$1" && fusermount3 -uz "$1"', "sh", folder]
        return subprocess.run(command, stdin=theirs.fileno(), capture_output=True, timeout=120).returncode == 0


def has_ipv6() -> bool:
    try:
        socket.create_server(("::1", 0), family=socket.AF_INET6).close()
    except OSError:
        return False
    return True


# The names for `need`, with the words for a skip and the check.
RIGHTS: dict[str, tuple[str, Callable[[], bool]]] = {
    "fuse": ("FUSE", may_mount_fuse),
    "ipv6": ("IPv6", has_ipv6),
    "mounts": ("mounts", may_mount),
    "networks": ("namespaces", lambda: not why_no_namespaces()),
    "root": ("root", is_root),
    "sqlite_3.39": ("SQLite 3.39", lambda: sqlite3.sqlite_version_info >= (3, 39)),
    "sqlite_errorcode": ("Python 3.11", lambda: sys.version_info >= (3, 11)),
}


def right_named(name: str) -> tuple[str, Callable[[], bool]] | None:
    """Also knows "unshare" with its options, because systems allow each kind of namespace separately."""
    if name.startswith("unshare -"):
        return "namespaces", lambda: succeeds(*name.split(), "true")
    return RIGHTS.get(name)


def rights_for(words: list[str]) -> list[str]:
    """Returns the names of the rights that a command uses."""
    found = []
    program, line = os.path.basename(words[0]), " ".join(words)
    if "unshare" in words:
        options = takewhile(lambda word: word.startswith("-") or word == "private", words[words.index("unshare") + 1 :])
        found.append(" ".join(["unshare", *options]))
    if program == "mount":
        found.append("mounts")
    if program == "fusermount3" or re.search(r"dqlitepy run (?:(?!-- )\S+ )*--mount\b", line):
        found.append("fuse")
    if "setpriv" in words:
        found.append("root")
    if words[:3] == ["ip", "netns", "add"] and not words[-1].endswith("-try"):
        found.append("networks")
    return found
