"""File operations for the model of ordered files. As a program, it makes those of each line of its input in a folder."""

import ctypes
import errno
import json
import mmap
import os
import random
import sqlite3
import subprocess
import sys

PUNCH_HOLE = 3
fallocate = ctypes.CDLL(None).fallocate
fallocate.argtypes = [ctypes.c_int, ctypes.c_int, ctypes.c_long, ctypes.c_long]


class Steps:
    """Each method changes the folder with at most one system call. `slot` names a descriptor, which outlives its file's names."""

    def __init__(self, folder):
        self.folder, self.slots = folder, {}

    def perform(self, name, *arguments):
        """Returns the error's number, or 0."""
        try:
            getattr(self, name)(*(f"{self.folder}/{it}" if isinstance(it, str) else it for it in arguments))
        except OSError as error:
            return error.errno
        return 0

    def file(self, slot):
        return self.slots.get(slot, 1 << 20)

    def open(self, slot, path, flags):
        self.close(slot)
        self.slots[slot] = os.open(path, flags, 0o644)

    def close(self, slot):
        if slot in self.slots:
            os.close(self.slots.pop(slot))

    def write(self, slot, at, length, seed):
        os.pwrite(self.file(slot), random.Random(seed).randbytes(length) if seed else bytes(length), at)

    def write_in_child(self, slot, at, length, seed):
        """The child exits without a `close`."""
        code = f"import os, random; os.pwrite(1, random.Random({seed}).randbytes({length}), {at}); os._exit(0)"
        if subprocess.call([sys.executable, "-SEc", code], stdout=self.file(slot), stderr=subprocess.DEVNULL):
            raise OSError(errno.EIO, "the child has failed")

    def store(self, slot, at, seed):
        if size := os.fstat(self.file(slot)).st_size:
            with mmap.mmap(self.file(slot), size) as mapping:
                mapping[at % size] = seed % 256
                mapping.flush()

    def resize(self, slot, size):
        os.ftruncate(self.file(slot), size)

    def allocate(self, slot, mode, at, length):
        fallocate(self.file(slot), mode, at, length)

    def sync(self, slot):
        os.fsync(self.file(slot))

    def name(self, slot, path):
        os.link(f"/proc/self/fd/{self.file(slot)}", path, src_dir_fd=self.file(slot))

    def symlink(self, path, seed):
        os.symlink(f"/nowhere/{seed}", path)

    def commit(self, number):
        db = sqlite3.connect(f"{self.folder}/app.db", isolation_level=None, timeout=60)
        db.execute(f"PRAGMA user_version = {number}")
        db.close()

    rename, link, remove, mkdir, rmdir = os.rename, os.link, os.remove, os.mkdir, os.rmdir
    chmod, truncate, touch = os.chmod, os.truncate, os.utime


if __name__ == "__main__":
    # A full path would lead beneath the mount of a killed `run`.
    os.chdir(sys.argv[1])
    steps = Steps(".")
    if "early-sync" in sys.argv:
        os.fsync = os.fstat
    if "early-close" in sys.argv:
        steps.close = lambda slot: steps.slots.pop(slot, None)
    for line in sys.stdin:
        print(steps.perform(*json.loads(line)), flush=True)
