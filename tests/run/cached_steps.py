"""Makes the same seeded random calls in a mounted folder and in a plain one, and compares each result.

    python cached_steps.py MOUNTED PLAIN SEED COUNT

Few names take all roles in turn. Each is examined just before and after a step, so that the step meets the kernel's caches.
"""

import os
import random
import sqlite3
import stat
import sys
import zlib
from contextlib import ExitStack, closing
from pathlib import Path

DIRECTORIES = ["d", "e", "d/d", "e/d"]
FILES = [f"{directory}{name}" for directory in ("", "d/", "e/", "d/d/", "e/d/") for name in "ab"]


def is_database(path):
    return path.is_file() and path.read_bytes().startswith(b"SQLite format 3")


def sql(path, *statements):
    with closing(sqlite3.connect(path, isolation_level=None, timeout=60)) as db:
        return [db.execute(statement).fetchall() for statement in statements]


def grow(path):
    sql(path, "CREATE TABLE IF NOT EXISTS t(a)", "INSERT INTO t VALUES (zeroblob(5000))")


def examine(path):
    found = path.lstat()
    if stat.S_ISDIR(found.st_mode):
        # A host keeps the file that has given way to a database, which would fail an rmdir.
        for original in path.glob("*.original"):
            original.unlink()
        return found.st_mode, sorted(os.listdir(path))
    if is_database(path):
        return found.st_size, sql(path, "SELECT count(*) FROM t")
    return found.st_mode, found.st_size, found.st_nlink, zlib.crc32(path.read_bytes())


def attempt(call, *paths):
    try:
        return call(*paths)
    except OSError as error:
        return error.strerror


def choose(chance, plain):
    """Returns a step and its two names. Leaves out what the folder's rules refuse for databases."""
    data, mode = chance.randbytes(chance.choice([0, 10, 10, 10, 1499, 4096, 9000])), chance.choice([0o700, 0o750, 0o755])

    def mkdir(path, _):
        path.mkdir()

    def rmdir(path, _):
        path.rmdir()

    def chmod(path, _):
        path.chmod(mode)

    def remove(path, _):
        path.unlink()

    def write(path, _):
        path.write_bytes(data)

    def append(path, _):
        with path.open("ab") as file:
            file.write(data)

    def patch(path, _):
        """Keeps the time, and mostly the size."""
        before = path.stat()
        with path.open("r+b") as file:
            file.write(data[:10])
        os.utime(path, ns=(before.st_atime_ns, before.st_mtime_ns))

    def link_briefly(path, other):
        os.link(path, other)
        other.unlink()

    def commit(path, _):
        grow(path)

    def become_database(path, _):
        path.write_bytes(b"")
        grow(path)

    def import_database(path, _):
        path.write_bytes(plain.with_name("template").read_bytes())
        path.stat()
        grow(path)

    def pose_as_journal(path, other):
        """SQLite must get its private WAL, although a cached name has moved there."""
        journal = other.with_name(f"{other.name}-wal")
        path.rename(journal)
        if not path.is_relative_to(plain):
            sql(other, "SELECT count(*) FROM t")
        journal.rename(path)

    if chance.random() < 0.25:
        step = chance.choice([mkdir, mkdir, chmod, rmdir, os.rename, os.rename])
        return step, chance.sample(DIRECTORIES[:2] if step is os.rename else DIRECTORIES, 2)
    names = chance.sample([name for name in FILES if (plain / name).parent.is_dir()], 2)
    path, other = (plain / name for name in names)
    if not path.exists():
        return write, names
    if is_database(path):
        return chance.choice([commit, remove, os.rename]), names
    steps = [write, append, patch, patch, chmod, remove, os.link, link_briefly]
    steps += [pose_as_journal] if is_database(other) else [os.rename] * 2
    return chance.choice(steps + [become_database, import_database] * (path.stat().st_nlink == 1)), names


def main(mounted, plain, seed, count):
    def compare(call, *names):
        ours, theirs = (attempt(call, *(root / name for name in names)) for root in (mounted, plain))
        assert ours == theirs, (call.__name__, names, ours, theirs)

    chance = random.Random(seed)
    for name in DIRECTORIES + FILES:
        compare(examine, name)
    for _ in range(count):
        step, names = choose(chance, plain)
        print(step.__name__, *names)
        with ExitStack() as stack:
            # The mount cannot tell a `stat` through an outdated name from an `fstat` of this descriptor.
            if chance.random() < 0.5 and (plain / names[0]).exists() and not is_database(plain / names[0]):
                stack.callback(os.close, os.open(mounted / names[0], os.O_RDONLY))
            for name in names:
                compare(examine, name)
            attempt(os.lstat, mounted / names[0])
            compare(step, *names)
            for name in [*names, chance.choice(FILES)]:
                compare(examine, name)
    for name in DIRECTORIES + FILES:
        compare(examine, name)


if __name__ == "__main__":
    main(Path(sys.argv[1]), Path(sys.argv[2]), int(sys.argv[3]), int(sys.argv[4]))
