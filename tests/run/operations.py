"""Runs the file operations of test_against_files.py in the current folder: one JSON list on stdin, one JSON answer each."""

import errno
import json
import os
import sqlite3
import sys
from contextlib import closing


def insert(path, value):
    with closing(sqlite3.connect(path, timeout=60, isolation_level=None)) as db:
        db.executescript(f"BEGIN IMMEDIATE; CREATE TABLE IF NOT EXISTS t(a); INSERT INTO t VALUES ({value:d}); COMMIT")


def rows(path):
    with closing(sqlite3.connect(f"file:{path}?mode=rw", uri=True, timeout=60)) as db:
        has_table = db.execute("SELECT count(*) FROM sqlite_schema").fetchone()[0]
        return [value for (value,) in db.execute("SELECT a FROM t ORDER BY rowid")] if has_table else []


def contents():
    """Returns the rows of every database."""
    found = {}
    for folder, _, names in os.walk("."):
        for path in (os.path.join(folder, name) for name in names):
            try:
                found[path] = rows(path)
            except sqlite3.OperationalError:
                found[path] = None
    return found


OPERATIONS = {"insert": insert, "rows": rows, "contents": contents, "remove": os.remove, "rename": os.rename, "mkdir": os.mkdir}

for line in sys.stdin:
    name, *arguments = json.loads(line)
    try:
        answer = OPERATIONS[name](*arguments)
    except OSError as error:
        answer = errno.errorcode[error.errno]
    except sqlite3.Error as error:
        answer = str(error)
    print(json.dumps(answer), flush=True)
