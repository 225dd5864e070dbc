"""Helpers for the tests of `run --mount`. A process that uses a database dies with the mount, so pytest's own never does."""

import os
import subprocess
import sys
from pathlib import Path

from support.tools import need

from .model import Program

DRIVERS = ["sqlite3", "apsw"]
PERM, LOCKED, CANTOPEN, BUSY_SNAPSHOT, IOERR_WRITE, IOERR_LOCK = (3, 5, 14, 517, 778, 3850)


def with_equal_checksums(start):
    """Returns two blobs. With one of four consecutive starts, pages that differ only by them have the same checksum in a WAL."""
    one = bytearray(os.urandom(100))
    other = one.copy()
    other[start] ^= 128
    other[start + 24] ^= 128
    return f"x'{one.hex()}'", f"x'{other.hex()}'"


class Connections(Program):
    """Runs connections.py."""

    def __init__(self, driver="sqlite3"):
        need("sqlite_errorcode")
        self.driver = driver
        words = [sys.executable, Path(__file__).with_name("connections.py"), driver]
        self.process = subprocess.Popen(words, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True, bufsize=1)

    def send(self, *step):
        return super().send(*map(str, step))

    def close(self):
        self.process.kill()
        self.process.communicate(timeout=120)


def mount_all(cluster, *options):
    for host in [host.start("--mount", *options) for host in cluster.nodes]:
        host.ready()
    cluster.settle()
    return cluster
