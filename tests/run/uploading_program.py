"""Stores files and their rows from four threads, and repeats nothing:  uploading_program.py FOLDER SWITCH

It works once the file SWITCH exists, and finishes its transactions after TERM. Any error prints a traceback.
"""

import os
import signal
import sqlite3
import sys
import threading
import time
import uuid
from pathlib import Path

ending = threading.Event()


def connect():
    return sqlite3.connect("app.db", isolation_level=None, timeout=60)


def upload():
    db = connect()
    while not ending.is_set():
        name = uuid.uuid4().hex
        Path(name).write_text(name * 200)
        db.execute("BEGIN IMMEDIATE")
        db.execute("INSERT INTO t VALUES (?)", [name])
        time.sleep(0.1)  # so that each change of the leader meets an open transaction, and writers that wait for it
        db.execute("UPDATE t SET a = a + 1 WHERE rowid = 1")
        db.execute("COMMIT")
        os.write(1, f"committed {name}\n".encode())
        time.sleep(0.05)


os.chdir(sys.argv[1])
signal.signal(signal.SIGTERM, lambda *_: ending.set())
os.write(1, b"the instance runs\n")
while not os.path.exists(sys.argv[2]) and not ending.is_set():
    time.sleep(0.1)
threads = [threading.Thread(target=upload) for _ in range(4)]
for thread in threads:
    thread.start()
for (name,) in connect().execute("SELECT a FROM t WHERE rowid > 1").fetchall():
    assert Path(name).read_text() == name * 200
for thread in threads:
    # If another thread receives TERM, Python calls the handler only when this one wakes.
    while thread.is_alive():
        thread.join(0.1)
