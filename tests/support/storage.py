"""Helps tests of the page store: clusters in a storage mode, data of a known content, and a faulty disk."""

from __future__ import annotations

import os
import subprocess
from contextlib import closing
from pathlib import Path
from typing import Any
from unittest import mock

from .harness import Cluster, Node
from .waiting import wait_until
from .wire import STORE, Wire, word

# Acts on the file `pages` while a file with the function's name exists beside the data directory.
FAULTY_DISK = r"""
    #define _GNU_SOURCE
    #include <dlfcn.h>
    #include <errno.h>
    #include <fcntl.h>
    #include <stdarg.h>
    #include <stdio.h>
    #include <string.h>
    #include <sys/syscall.h>
    #include <unistd.h>

    static __thread char path[4096];

    static int is_set(int fd, const char *fault) {
        char link[64];
        memset(path, 0, sizeof path);
        sprintf(link, "/proc/self/fd/%d", fd);
        ssize_t size = readlink(link, path, 4000);
        if (size < 6 || strcmp(path + size - 6, "/pages") != 0) return 0;
        sprintf(path + size - 6, ".%s", fault);
        return access(path, F_OK) == 0;
    }
    int fdatasync(int fd) {
        return is_set(fd, "sync-fails") ? (errno = EIO, -1) : syscall(SYS_fdatasync, fd);
    }
    ssize_t pwrite64(int fd, const void *from, size_t size, off_t at) {
        if (is_set(fd, "write-fails")) return errno = EIO, -1;
        return is_set(fd, "is-full") ? (errno = ENOSPC, -1) : syscall(SYS_pwrite64, fd, from, size, at);
    }
    ssize_t pread64(int fd, void *into, size_t size, off_t at) {
        if (is_set(fd, "read-fails")) return errno = EIO, -1;
        if (is_set(fd, "read-hangs")) {
            int now = creat(strcat(path, "-now"), 0600);
            dprintf(now, "%d", gettid());
            close(now);
        }
        for (int i = 0; i < 12000 && is_set(fd, "read-hangs"); i++) usleep(10000);
        return syscall(SYS_pread64, fd, into, size, at);
    }
    /* The library asks for cached blocks with preadv2. A slow disk has a block from the third attempt on. */
    long syscall(long number, ...) {
        static long (*real)(long, ...);
        static __thread long block, attempts;
        long a[6];
        va_list list;
        va_start(list, number);
        for (int i = 0; i < 6; i++) a[i] = va_arg(list, long);
        va_end(list);
        if (number == SYS_preadv2) {
            if (is_set(a[0], "read-fails")) return errno = EIO, -1;
            attempts = a[3] == block ? attempts + 1 : 1;
            block = a[3];
            if (is_set(a[0], "is-cold")) return errno = EAGAIN, -1;
            if (is_set(a[0], "read-hangs") || (attempts < 3 && is_set(a[0], "is-slow"))) return errno = EAGAIN, -1;
        }
        real = real ? real : dlsym(RTLD_NEXT, "syscall");
        return real(number, a[0], a[1], a[2], a[3], a[4], a[5]);
    }
"""

# While the file in the variable HELD_LOG exists, a write of the log waits on the thread pool.
HELD_LOG = r"""
    #define _GNU_SOURCE
    #include <dlfcn.h>
    #include <errno.h>
    #include <linux/aio_abi.h>
    #include <stdarg.h>
    #include <stdlib.h>
    #include <sys/syscall.h>
    #include <unistd.h>

    long syscall(long number, ...) {
        static long (*real)(long, ...);
        long a[6];
        va_list list;
        va_start(list, number);
        for (int i = 0; i < 6; i++) a[i] = va_arg(list, long);
        va_end(list);
        if (number == SYS_io_submit && access(getenv("HELD_LOG"), F_OK) == 0) {
            if ((*(struct iocb **)a[2])->aio_rw_flags & RWF_NOWAIT) return errno = EAGAIN, -1;
            for (int i = 0; i < 6000 && access(getenv("HELD_LOG"), F_OK) == 0; i++) usleep(10000);
        }
        real = real ? real : dlsym(RTLD_NEXT, "syscall");
        return real(number, a[0], a[1], a[2], a[3], a[4], a[5]);
    }
"""


class StoredNode(Node):
    """A member whose next process gets `variables`."""

    def __init__(self, *arguments: Any, **settings: Any) -> None:
        super().__init__(*arguments, **settings)
        self.variables: dict[str, str] = {}

    def spawn(self) -> Any:
        with mock.patch.dict(os.environ, self.variables):
            return super().spawn()

    def restart(self, **variables: str) -> None:
        self.kill()
        self.variables |= variables
        self.start()

    def fault(self, name: str) -> Path:
        """Returns the file that turns a fault of FAULTY_DISK on."""
        return Path(f"{self.dir}.{name}")

    def snapshots(self) -> list[Path]:
        return sorted(self.dir.glob("snapshot-*[0-9]"), key=lambda path: [int(part) for part in path.name.split("-")[2:]])

    def wait_for_log(self, text: str) -> None:
        wait_until(lambda: text in self.log(), 60, lambda: f"{text!r} in the log of {self}: {self.log()}")


def mode_variables(mode: str) -> dict[str, str]:
    """The mode is "memory", "file", or "packed" for file mode with a packed log. "file" is plain, unless the whole run packs."""
    if mode not in ("file", "packed"):
        return {"DQLITEPY_STORAGE": mode}
    packs = "yes" if mode == "packed" else os.environ.get("DQLITEPY_PACKED_LOG", "no")
    return {"DQLITEPY_STORAGE": "file", "DQLITEPY_PACKED_LOG": packs}


def stored(work: Path, modes: list[str], variables: dict[str, str] | None = None, **options: Any) -> Any:
    """Returns a settled cluster with a member in each of the modes. Use it in a with statement."""
    cluster = Cluster(work, len(modes), options, node=StoredNode)
    try:
        for node, mode in zip(cluster.nodes, modes, strict=True):
            node.variables = mode_variables(mode) | (variables or {})
        cluster.start().settle()
    except BaseException:
        cluster.close()
        raise
    return cluster


def takes_large_transactions(address: str) -> bool:
    """Asks the node. Its log does not tell, because a member may have joined after the line about file mode."""
    with Wire(address) as wire:
        return bool(wire.call(STORE, word(0), STORE)[7 * 8])


def faulty_disk(folder: Path, source: str = FAULTY_DISK) -> dict[str, str]:
    """Returns the variables for a process that preloads this C source."""
    library = folder / "faulty_disk.so"
    subprocess.run(["cc", "-shared", "-fPIC", "-xc", "-", "-o", library, "-ldl"], input=source, text=True, check=True)
    return {"LD_PRELOAD": str(library)}


def fill(connection: Any, megabytes: int) -> None:
    """Adds 256 rows for each megabyte to the table t. Each fills a page, and its text tells its id and its round."""
    connection.execute("CREATE TABLE IF NOT EXISTS t (id INTEGER PRIMARY KEY, round, filling)")
    for _ in range(megabytes):
        connection.execute(
            "WITH RECURSIVE n(i) AS (SELECT coalesce(max(id), 0) + 1 FROM t UNION ALL SELECT i + 1 FROM n LIMIT 256) "
            "INSERT INTO t SELECT i, 0, printf('row %d of 0;%.3850c', i, 'x') FROM n"
        )


def change(connection: Any, where: str) -> None:
    connection.execute(
        f"UPDATE t SET round = round + 1, filling = printf('row %d of %d;%.3850c', id, round + 1, 'x') WHERE {where}"
    )


def content(cluster: Any) -> tuple[int, int]:
    """Verifies every row on the leader. Returns their number and the sum of their rounds."""
    with closing(cluster.connect(timeout=120)) as connection:
        assert connection.execute("PRAGMA quick_check").fetchall() == [("ok",)]
        rows, right, rounds = connection.execute(
            "SELECT count(*), sum(filling = printf('row %d of %d;%.3850c', id, round, 'x')), sum(round) FROM t"
        ).fetchone()
    assert right == rows
    return rows, rounds
