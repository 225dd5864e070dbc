"""Seeded random operations on files and databases. With the same seed they change equal folders in the same way.

    python file_operations.py SEED COUNT [PID SIGNAL]

It works in the current directory, commits, and at once sends the signal.
"""

import os
import random
import shutil
import sqlite3
import sys
from contextlib import closing, suppress
from pathlib import Path

NAMES = ["a", "b", "c.original", "d e", os.fsdecode(b"\xc3\xa4")]
SIZES = [0, 1, 100, 100, 1499, 4096, 9000, 65_536, 65_537, 300_000]


def listing():
    directories, files, links = [], [], []
    for directory, inner, names in os.walk("."):
        inner[:] = [name for name in inner if not name.startswith(".")]
        for path in (Path(directory, name) for name in inner + names if not name.startswith(".") and ".db" not in name):
            (links if path.is_symlink() else directories if path.is_dir() else files).append(path)
    return sorted(directories), sorted(files), sorted(links)


def operate(chance, db):
    directories, files, links = listing()
    new = chance.choice([Path(), *(it for it in directories if len(it.parts) < 3)]) / chance.choice(NAMES)
    file, any_path = chance.choice(files or [new]), chance.choice(directories + files + links or [new])
    data, draft = chance.randbytes(chance.choice(SIZES)), new.with_name("draft")
    if chance.random() < 0.05:
        data = b"SQLite format 3\0" + data[16:]

    def commit():
        db.execute("UPDATE t SET a = a + 1")

    def write(path, mode, offset=0):
        with open(path, mode) as opened:
            opened.seek(offset)
            opened.write(data)

    def rename():
        # A directory with databases is not renamed to *.original. test_copies.py covers that case.
        if new.suffix != ".original" or not any(any_path.rglob("*.db")):
            any_path.rename(new)

    def replace():
        draft.write_bytes(data)
        draft.rename(new)

    def link():
        os.link(file, new, follow_symlinks=False)
        # A write through a name that is gone before `run` has seen it is found only later.
        chance.choice([file.unlink, commit, commit])()

    def separate():
        shutil.copy2(file, draft)
        draft.rename(file)

    def rotate():
        file.rename(new)
        file.write_bytes(data)

    def database():
        # It resembles SQLite's own file while it is empty.
        new.with_name("inner.db-shm").touch()
        commit()
        with closing(sqlite3.connect(new.with_name("inner.db"), timeout=60)) as inner:
            inner.execute("CREATE TABLE IF NOT EXISTS t(a)")
        with open(new.with_name("inner.db-shm"), "ab") as side:
            side.write(b"no index")

    operations = [
        *[lambda: write(new, "wb"), lambda: write(file, "ab"), new.mkdir, rename] * 3,
        *[commit] * 3,
        lambda: write(file, "r+b", chance.choice(SIZES)),
        lambda: open(file, "r+b").truncate(len(data)),
        lambda: any_path.chmod(chance.choice([0o700, 0o750, 0o777])),
        lambda: os.utime(any_path, ns=(0, chance.getrandbits(60)), follow_symlinks=False),
        lambda: new.symlink_to(f"missing/{len(data)}"),
        lambda: shutil.rmtree(any_path),
        *[any_path.unlink] * 2,
        replace,
        *[link] * 3,
        separate,
        rotate,
        database,
        # The plain folder's SQLite would delete a -wal or a -journal.
        lambda: Path("app.db-shm").write_bytes(b"no index" + data),
    ]
    with suppress(OSError):
        chance.choice(operations)()


def main(seed, count, pid=None, number=None):
    chance = random.Random(seed)
    db = sqlite3.connect("app.db", isolation_level=None, timeout=60)
    db.execute("CREATE TABLE IF NOT EXISTS t AS SELECT 0 AS a")
    for _ in range(count):
        operate(chance, db)
    Path("last").unlink(missing_ok=True)
    Path("last").write_bytes(chance.randbytes(200_000))
    db.execute("UPDATE t SET a = a + 1")
    print("committed", flush=True)
    if pid:
        os.kill(pid, number)


if __name__ == "__main__":
    main(*map(int, sys.argv[1:]))
