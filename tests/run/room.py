"""Bounds the room that `run --files` takes by the live data."""

import time
from contextlib import contextmanager

from support import PROGRAM, wait_until

from .file_hosts import stored
from .hosts import execute

MIB = 1 << 20
# A node gives unused pages back from 64 MiB on, and its older snapshot keeps those of one more checkpoint.
KEPT_BY_NODE = 80 * MIB
FIGURES = """
    SELECT total(length(data) + 100) >> 0 FROM chunks WHERE content IN (SELECT content FROM entries WHERE deleted ISNULL)
    UNION ALL SELECT total(2 * length(path) + 200) >> 0 FROM entries
    UNION ALL SELECT 40 * count(*) FROM rounds
    UNION ALL SELECT count(*) FROM chunks WHERE content NOT IN (SELECT content FROM entries WHERE deleted ISNULL)
    UNION ALL SELECT freelist_count FROM pragma_freelist_count
    UNION ALL SELECT 4096 * page_count FROM pragma_page_count"""


def poll(ready, seconds, what):
    """Is `wait_until` for a condition that starts a process, and so should be tested seldom."""
    return wait_until(lambda: ready() or time.sleep(0.5), seconds, what)


@contextmanager
def small_disk(host, megabytes):
    """Puts the data directory on a disk of this size."""
    host.dir.mkdir(exist_ok=True)
    execute("mount", "-t", "tmpfs", "-o", f"size={megabytes}m,mode=700", "none", host.dir)
    try:
        yield
    finally:
        host.kill()
        execute("umount", "-l", host.dir)


def page_file(host):
    return (host.dir / "pages").stat().st_blocks * 512


def full_backup(host, store):
    """Makes a backup into a new store, and returns its compressed copy of the files."""
    execute(*host.command(PROGRAM, "backup", host.dir, store))
    (copy,) = store.glob("v2/dqlitepy-files/*/*.db.lz4")
    return copy.read_bytes()


def expire(host):
    """Makes the deletions 10 minutes older. So long stay the files from before a backup or a change of the leader."""
    stored(host, "UPDATE entries SET deleted = deleted - 600000000000 WHERE deleted NOTNULL AND content <> 0")


def wait_for_room(active, hosts, store=None, seconds=120, expires=True):
    """Waits until no deleted content is left. Then bounds the database, the disks of `hosts`, and a backup into a new `store`."""

    def figures():
        *live, garbage, free, size = map(int, stored(active, FIGURES))
        return {"live": sum(live), "deleted chunks": garbage, "free pages": free, "size": size}

    def settled():
        if expires:
            expire(active)
        found = figures()
        return not found["deleted chunks"] and not found["free pages"] and found

    found = poll(settled, seconds, figures)
    # SQLite keeps a page at least a third full.
    most = 3 * found["live"] + MIB // 8
    assert found["size"] <= most, found
    wait_until(lambda: all(page_file(it) <= most + KEPT_BY_NODE for it in hosts), 60, lambda: [*map(page_file, hosts)])
    assert store is None or len(full_backup(active, store)) <= most, found
