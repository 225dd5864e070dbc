"""A program that may run only once: it keeps its next id in memory.

Arguments: its folder, its address, and a folder of switches. It notes its starts and ends in the file `events` beside the latter.
"""

import os
import signal
import socket
import sqlite3
import sys
import time
from contextlib import suppress
from functools import partial
from pathlib import Path

folder, (ip, port), switches = (Path(sys.argv[1]), sys.argv[2].split(":"), Path(sys.argv[3]))


def note(event):
    with (switches.parent / "events").open("a") as events:
        events.write(f"{event} {switches.name} {os.getpid()} {time.monotonic()}\n")


def terminate(*_):
    note("term")
    if (switches / "flushing").exists():
        add()
    if not (switches / "stubborn").exists():
        os._exit(0)


def add():
    global last
    db.execute("INSERT INTO t VALUES (?)", [last + 1])
    last += 1
    return last


def is_sick():
    with suppress(FileNotFoundError):
        (switches / "sick once").unlink()
        return True
    return (switches / "sick").exists()


def upload(name):
    (folder / name).write_bytes((switches / "upload").read_bytes())


COMMANDS = {
    **{f"/upload/{name}": partial(upload, name) for name in "abc"},
    "/add": add,
    "/lock": lambda: db.execute("BEGIN IMMEDIATE"),
    "/grow": lambda: db.execute("INSERT INTO t VALUES (?)", [os.urandom(10**6)]),
    "/commit": lambda: db.commit(),
    "/delete": lambda: (folder / "app.db").unlink(),
    "/rename": lambda: (folder / "app.db").rename(folder / "other.db"),
    "/reopen": lambda: sqlite3.connect(folder / "app.db", isolation_level=None).execute("INSERT INTO t VALUES (0)"),
}

signal.signal(signal.SIGTERM, terminate)
note("start")
if (switches / "broken").exists():
    sys.exit(3)
db = sqlite3.connect(folder / "app.db", isolation_level=None, timeout=30)
db.execute("CREATE TABLE IF NOT EXISTS t(a)")
(last,) = db.execute("SELECT coalesce(max(a), 0) FROM t").fetchone()
listener = socket.create_server((ip, int(port)))
while True:
    with suppress(OSError, IndexError), listener.accept()[0] as client:
        command = COMMANDS.get(client.recv(4096).decode().split()[1], str)
        try:
            status, text = 503 if is_sick() else 200, command()
        except (OSError, sqlite3.Error) as error:
            status, text = 500, error
        client.sendall(f"HTTP/1.0 {status} -\r\n\r\n{text}".encode())
