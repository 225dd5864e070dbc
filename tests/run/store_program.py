"""Checks four stores in the current folder, and then writes numbered changes to them: store_program.py NOTES [STORE...].

All hosts share the folder NOTES. Its file for each store gets a line for each acknowledged change, and `damage` gets errors.
"""

import itertools
import os
import random
import socket
import subprocess
import sys
import threading
import time
import traceback
from pathlib import Path

NOTES, KEYS = Path(sys.argv[1]), 100


def key(number):
    return b"%d" % (number % KEYS)


def value(number):
    return b"%d:%s" % (number, random.Random(number).randbytes(1000).hex().encode())


def last_change(found):
    """Requires the keys and values after some number of changes, and returns that number."""
    last = max((int(it.split(b":")[0]) for it in found.values()), default=0)
    assert found == {key(number): value(number) for number in range(max(1, last - KEYS + 1), last + 1)}, "a mixture of moments"
    return last


def sync_folder():
    folder = os.open(".", os.O_RDONLY)
    os.fsync(folder)
    os.close(folder)


# Each of these returns the store's last change, and a function that makes one durably.


def lmdb(**options):
    import lmdb

    store = lmdb.open(f"lmdb{len(options)}", map_size=1 << 21, **options)

    def write(number):
        with store.begin(write=True) as change:
            change.put(key(number), value(number))

    with store.begin() as view:
        return last_change(dict(view.cursor())), write


def lmdb_map():
    return lmdb(writemap=True)


def leveldb():
    import plyvel

    store = plyvel.DB("leveldb", create_if_missing=True, write_buffer_size=64 << 10, paranoid_checks=True)
    return last_change(dict(store.iterator(verify_checksums=True))), lambda it: store.put(key(it), value(it), sync=True)


def git():
    settings = ("user.name=a", "user.email=a@b.test", "maintenance.auto=false", "core.fsync=all")

    def run(*words):
        options = [word for setting in settings for word in ("-c", setting)]
        return subprocess.check_output(["git", "-C", "git", *options, *words])

    def write(number):
        Path("git/page").write_bytes(value(number))
        run("add", "page")
        run("commit", "--quiet", "--message", str(number))
        # Git does not sync the rename of its branch.
        sync_folder()
        if number % 20 == 0:
            run("repack", "-adq")

    if not (NOTES / "git").stat().st_size:
        os.makedirs("git", exist_ok=True)
        run("init", "--quiet", "--template=", "--initial-branch=main")
    # As after a power loss.
    for lock in [*Path("git/.git").glob("*.lock"), *Path("git/.git/refs").rglob("*.lock")]:
        lock.unlink()
    run("fsck", "--full", "--strict")
    numbers = [int(it) for it in run("log", "--all", "--reverse", "--format=%s").split()]
    assert numbers == list(range(1, len(numbers) + 1))
    assert not numbers or run("show", "main:page") == value(len(numbers))
    return len(numbers), write


def redis():
    # The path of a socket has to be short.
    path = f"/proc/{os.getpid()}/fd/{os.open(NOTES, os.O_PATH)}/{os.getpid()}.socket"
    settings = "--port 0 --appendonly yes --appendfsync always --auto-aof-rewrite-min-size 16kb --loglevel warning".split()
    server = subprocess.Popen(["redis-server", "--unixsocket", path, "--save", "", *settings])
    link = socket.socket(socket.AF_UNIX)
    answers = link.makefile("rb")
    while link.connect_ex(path):
        assert server.poll() is None, "Redis does not start"
        time.sleep(0.02)

    def ask(*words):
        link.sendall(b" ".join(words) + b"\r\n")
        answer = answers.readline().strip()
        return answers.readline().strip() if answer[:1] == b"$" and answer != b"$-1" else answer

    def write(number):
        assert ask(b"SET", key(number), value(number)) == b"+OK"

    while ask(b"GET", b"0").startswith(b"-LOADING"):
        time.sleep(0.02)
    return last_change({key(it): found for it in range(KEYS) if (found := ask(b"GET", key(it))) != b"$-1"}), write


def use(name):
    try:
        acknowledged = max(map(int, (NOTES / name).read_text().split()), default=0)
        last, write = globals()[name]()
        assert last >= acknowledged, f"it has {last} changes, but {acknowledged} were acknowledged"
        with open(NOTES / name, "ab", buffering=0) as notes:
            for number in itertools.count(last + 1):
                write(number)
                notes.write(b"%d\n" % number)
                # Writes matter shortly before a kill. Otherwise they only cost time.
                while not (NOTES / "write").exists():
                    time.sleep(0.05)
    except Exception:
        # This fails too if the error comes from a lost lease.
        Path("probe").write_bytes(os.urandom(8))
        sync_folder()
        (NOTES / "damage").write_text(f"{name}: {traceback.format_exc()}")
    finally:
        os._exit(1)


print("the instance runs", flush=True)
for store_name in sys.argv[2:]:
    threading.Thread(target=use, args=[store_name]).start()
