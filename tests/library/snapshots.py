"""Causes, slows and lists the snapshots of a node."""

import subprocess

import pytest
import support

# The node calls the first function after each 8 MB of a snapshot, and the second one for each log segment.
SLOW_SNAPSHOTS = """
    #include <stdlib.h>
    #include <sys/syscall.h>
    #include <unistd.h>
    int sync_file_range(void) { return usleep(100000); }
    int fallocate(int fd, int mode, off_t at, off_t size) {
        usleep(getenv("SLOW_LOG") ? 400000 : 0);
        return syscall(SYS_fallocate, fd, mode, at, size);
    }
"""


@pytest.fixture
def slow_snapshots(tmp_path_factory):
    """The variables for a process whose disk writes snapshots slowly."""
    library = tmp_path_factory.mktemp("slow") / "slow.so"
    subprocess.run(["cc", "-shared", "-fPIC", "-xc", "-", "-o", library], input=SLOW_SNAPSHOTS, text=True, check=True)
    return {"LD_PRELOAD": str(library)}


def taken(folder):
    """The indexes of the snapshots that are whole; the engine keeps the last two."""
    return sorted(int(path.name.split("-")[2]) for path in folder.glob("snapshot-*.meta") if path.with_suffix("").exists())


def node_with(address, folder, threshold, trailing, compression=True):
    """A node that takes a snapshot after so many entries, and keeps so many behind it."""
    return support.start_node(address, folder, snapshots=(threshold, trailing), snapshot_compression=compression)


def small_until(connection, ready, what):
    """How many entries lie between two snapshots depends on how long the first takes."""
    support.wait_until(lambda: connection.execute("INSERT INTO t VALUES (1)") and ready(), 30, what)
