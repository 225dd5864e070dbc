"""Four writers of a host transfer money until stdin ends. Each transaction prints "ok" and its id, or "failed" and the cause."""

import os
import random
import sqlite3
import sys
import threading
import uuid
from contextlib import closing

import libdqlitepy

libdqlitepy.register_vfs()
is_done = threading.Event()


def write():
    with closing(sqlite3.connect(sys.argv[1], timeout=60, isolation_level=None)) as db:
        while not is_done.is_set():
            name = uuid.uuid4().hex
            try:
                db.execute("BEGIN IMMEDIATE")
                db.execute("UPDATE account SET balance = balance - 1 WHERE id = ?", [random.randrange(10)])
                is_done.wait(0.01)
                db.execute("UPDATE account SET balance = balance + 1 WHERE id = ?", [random.randrange(10)])
                db.execute("INSERT INTO transfer VALUES (?)", [name])
                db.execute("COMMIT")
                os.write(1, f"ok {name}\n".encode())
            except sqlite3.Error as error:
                os.write(1, f"failed {error}: {db.execute('PRAGMA dqlitepy_error').fetchall()}\n".encode())
                db.rollback()


for _ in range(4):
    threading.Thread(target=write).start()
sys.stdin.read()
is_done.set()
