"""The operations of the folder's model test. It reads one JSON list from each line, and answers in JSON."""

import errno
import fcntl
import json
import os
import shutil
import sqlite3
import subprocess
import sys
from contextlib import closing
from pathlib import Path

kept = {}
COMMANDS = {"cp": ["cp"], "shell": ["sh", "-c", 'cat "$0" > "$1"'], "half by shell": ["sh", "-c", 'head -c 5000 "$0" > "$1"']}


def connect(path, mode):
    return sqlite3.connect(f"file:{path}?mode={mode}", uri=True, timeout=60, isolation_level=None)


def write(db, value):
    """The padding makes databases grow by different numbers of pages."""
    with db:
        db.execute("BEGIN IMMEDIATE")
        db.execute("CREATE TABLE IF NOT EXISTS t(a, padding)")
        db.execute("INSERT INTO t VALUES (?, zeroblob(?))", (value, value * 997 % 6000))


def select(db):
    (verdict,) = db.execute("PRAGMA quick_check(1)").fetchone()
    if verdict != "ok":
        raise sqlite3.DatabaseError(verdict)
    has_table = db.execute("SELECT count(*) FROM sqlite_schema").fetchone()[0]
    return [value for (value,) in db.execute("SELECT a FROM t ORDER BY rowid")] if has_table else []


def insert(path, value):
    with closing(connect(path, "rwc")) as db:
        db.execute("PRAGMA synchronous = OFF")
        write(db, value)


def rows(path):
    with closing(connect(path, "rw")) as db:
        return select(db)


def keep(path, slot):
    if slot in kept:
        kept.pop(slot).close()
    kept[slot] = connect(path, "rw")
    return select(kept[slot])


def copy(source, target, tool):
    if not os.path.exists(source):
        raise FileNotFoundError(errno.ENOENT, source)
    if tool == "shutil":
        shutil.copyfile(source, target)
    elif tool in COMMANDS:
        if subprocess.run([*COMMANDS[tool], source, target], stderr=subprocess.DEVNULL).returncode:
            raise OSError(errno.EIO, tool)
    else:
        # Like tar, it reads as many bytes as fstat has announced.
        with open(source, "rb") as file:
            content = file.read(os.fstat(file.fileno()).st_size)
        Path(target).write_bytes(content[: len(content) // 2] if tool == "half" else content)


def make_pair(suffix, value):
    """Writes ../pair, whose only row is `value` if its WAL or hot journal is applied."""
    with closing(connect("../live", "rwc")) as db:
        db.execute("PRAGMA synchronous = OFF")
        write(db, -1 if suffix == "-wal" else value)
        if suffix == "-wal":
            db.executescript(f"PRAGMA journal_mode = WAL; UPDATE t SET a = {value}")
            shutil.copyfile("../live-wal", "../pair-wal")
        else:
            # As after a crash just before the journal is deleted.
            db.executescript("BEGIN; UPDATE t SET a = -1")
            os.link("../live-journal", "../kept")
            db.execute("COMMIT")
            os.replace("../kept", "../pair-journal")
        shutil.copyfile("../live", "../pair")
    os.remove("../live")


def hold(path, mode):
    kept["file"] = open(path, mode, buffering=0, opener=lambda path, flags: os.open(path, flags | os.O_CREAT, 0o644))


def is_locked(path, function):
    """Tries in another process."""
    if child := os.fork():
        return os.waitstatus_to_exitcode(os.waitpid(child, 0)[1])
    try:
        with open(path, "rb") as file:
            getattr(fcntl, function)(file, fcntl.LOCK_SH | fcntl.LOCK_NB)
    except OSError as error:
        os._exit(error.errno)
    os._exit(0)


def rights(user, *paths):
    """Returns the modes and owners, and whether this user may read and write the last path."""
    found = [(oct(it.st_mode), it.st_uid, it.st_gid) for it in map(os.stat, paths)]
    if child := os.fork():
        return found, os.waitstatus_to_exitcode(os.waitpid(child, 0)[1])
    os.setgroups([]), os.setgid(user), os.setuid(user)
    os._exit(sum(bit for bit in (os.R_OK, os.W_OK) if os.access(paths[-1], bit)))


def archive(directory):
    """Moves a directory out of the folder, and returns the rows that have arrived."""
    try:
        shutil.move(directory, "../archive")
        return {path.name: attempt("rows", path) for path in Path("../archive").iterdir()}
    finally:
        shutil.rmtree("../archive", ignore_errors=True)


def contents(*paths):
    found = {path: attempt("rows", path) for path in paths}
    return {path: answer for path, answer in found.items() if answer != "unable to open database file"}


def names():
    """Returns the files that all hosts have."""
    found = (Path(folder, name) for folder, _, files in os.walk(".") for name in files)
    return sorted(str(path) for path in found if path.suffix not in (".local", ".original") and path.name[0] != ".")


FUNCTIONS = (insert, rows, keep, copy, make_pair, hold, is_locked, rights, archive, contents, names)
OPERATIONS = {function.__name__: function for function in FUNCTIONS} | {
    "commit": lambda slot, value: write(kept[slot], value),
    "read": lambda slot: select(kept[slot]),
    "lock_held": lambda function: getattr(fcntl, function)(kept["file"], fcntl.LOCK_EX | fcntl.LOCK_NB),
    "write_held": lambda source: kept["file"].write(Path(source).read_bytes()) > 0,
    "save_held": lambda target: Path(target).write_bytes(kept["file"].read()) > 0,
    "close_held": lambda: kept.pop("file").close(),
    "exists": os.path.exists,
    "remove": os.remove,
    "chmod": os.chmod,
    "chown": os.chown,
    "rename": os.rename,
    "move": lambda source, target: copy(source, target, "shutil") or os.remove(source),
    "mkdir": lambda path: os.makedirs(path, exist_ok=True),
    "rmtree": shutil.rmtree,
}


def attempt(name, *arguments):
    """Returns a string if the operation fails."""
    try:
        return OPERATIONS[name](*arguments)
    except OSError as error:
        return errno.errorcode.get(error.errno, str(error))
    except sqlite3.Error as error:
        return str(error)


if __name__ == "__main__":
    for line in sys.stdin:
        print(json.dumps(attempt(*json.loads(line))), flush=True)
