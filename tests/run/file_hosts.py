"""Hosts that run `run --one-instance --files`, and comparisons of their folders."""

import hashlib
import os
import stat
import sys
import time
import uuid
from contextlib import suppress
from pathlib import Path

from support import PROGRAM, wait_until

from .hosts import execute

# It tells the log when it runs, because by then the folder must be complete.
ANNOUNCED = ("sh", "-c", "echo the instance runs; exec sleep 7200")
PRELUDE = """
import os, signal, sqlite3, sys
from pathlib import Path
db = sqlite3.connect("app.db", isolation_level=None, timeout=60)
db.execute("CREATE TABLE IF NOT EXISTS t(a)")
def commit(value="x"):
    db.execute("INSERT INTO t VALUES (?)", [value])
"""


def start(host, *options, files="*", lease="30s"):
    return host.start("--one-instance", "--lease", lease, "--files", files, *options, program=ANNOUNCED)


def change_boot_id(host):
    """Makes the stopped host's disks seem to have moved to a machine that has been up for longer."""
    with open("/proc/sys/kernel/random/boot_id", "rb") as boot, suppress(FileNotFoundError):
        with open(host.dir / "run.files", "r+b") as index:
            os.pwrite(index.fileno(), index.read().replace(boot.read().strip(), str(uuid.uuid4()).encode()), 0)


def after_boot(host):
    """Makes the stopped host seem to boot now. Returns the words that have to precede its command."""
    now = time.time()
    change_boot_id(host)
    wait_until(lambda: time.time() > now + 2, 5, "the boot's time, which has whole seconds, follows all changes")
    return "unshare", "--time", f"--boottime=-{int(time.clock_gettime(time.CLOCK_BOOTTIME))}"


def open_beneath(host, name):
    """Opens a file beneath the mount, through the descriptor by which `run` reaches the folder."""
    for link in Path(f"/proc/{host.worker.process.pid}/fd").iterdir():
        with suppress(FileNotFoundError):
            if link.readlink() == host.folder:
                return open(link / name, "r+b")
    raise FileNotFoundError(name)


def is_active(host):
    last = max(("the instance runs", "this host is active", "the program was stopped", "starts again"), key=host.log().rfind)
    return host.alive and not host.worker.stopped and last == "the instance runs" and last in host.log()


def active(*hosts):
    """Waits until one of the hosts runs the program."""
    return wait_until(lambda: next(filter(is_active, hosts), None), 20, lambda: [host.log()[-2000:] for host in hosts])


def switch(host):
    execute(*host.command(PROGRAM, "activate", host.dir, host.address))
    return active(host)


def script(host, code, **settings):
    """Runs Python as a part of the program."""
    return host.attach(sys.executable, "-SE", "-c", PRELUDE + code, **settings)


def describe(path, with_times):
    found = path.lstat()
    if stat.S_ISLNK(found.st_mode):
        content = os.readlink(path)
    else:
        content = stat.S_ISREG(found.st_mode) and (found.st_size, hashlib.sha1(path.read_bytes()).hexdigest())
    # Each host writes its own placeholders, which changes the time of their directory.
    with_times = with_times and not (stat.S_ISDIR(found.st_mode) and any(path.glob("*.db")))
    return oct(found.st_mode), found.st_uid, found.st_gid, with_times and found.st_mtime_ns, content


def tree(folder, with_times=True):
    """Describes all but the databases and the files of `run`. The last item is the first name of the same inode."""
    found, links = {}, {}
    for directory, inner, names in os.walk(folder):
        inner[:] = [name for name in inner if not name.startswith(".dqlitepy")]
        for name in inner + names:
            if not name.startswith(".dqlitepy") and not name.endswith(".db"):
                path = folder / directory / name
                found[str(path.relative_to(folder))] = describe(path, with_times)
                links.setdefault(path.lstat().st_ino, []).append(str(path.relative_to(folder)))
    return {path: (*found[path], min(paths)) for paths in links.values() for path in paths}


def differences(folder, expected, with_times=True):
    try:
        found = tree(folder, with_times)
    except OSError as error:
        return {"changing": error}
    return {path: (found.get(path), expected.get(path)) for path in found | expected if found.get(path) != expected.get(path)}


def wait_for_tree(host, expected, with_times=True):
    wait_until(
        lambda: not differences(host.folder, expected, with_times), 8, lambda: differences(host.folder, expected, with_times)
    )


def set_aside(host):
    aside = host.folder / ".dqlitepy-aside"
    return {"/".join(path.relative_to(aside).parts[1:]): path.read_bytes() for path in aside.rglob("*") if path.is_file()}


def stored(host, sql):
    """Runs a statement in the database of the files."""
    return execute(*host.command(PROGRAM, host.address, "dqlitepy-files", sql)).stdout.splitlines()


def stored_paths(host):
    return stored(host, "SELECT CAST(path AS TEXT) FROM entries WHERE deleted IS NULL ORDER BY path")
