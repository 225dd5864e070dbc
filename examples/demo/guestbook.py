"""An ordinary SQLite program, which knows nothing of replication:  guestbook.py FILE [NAME]

With a name it adds entries until it is stopped, and prints each one after its commit. Without one it prints all entries.
"""

import itertools
import sqlite3
import sys
import time

db = sqlite3.connect(sys.argv[1], timeout=60, isolation_level=None)
if len(sys.argv) == 2:
    for (entry,) in db.execute("SELECT text FROM entries"):
        print(entry)
    sys.exit()
for number in itertools.count():
    try:
        db.execute("INSERT INTO entries VALUES (?)", [entry := f"{sys.argv[2]}-{number}"])
    except sqlite3.OperationalError as error:
        print(error, file=sys.stderr)
    else:
        print(entry, flush=True)
    time.sleep(0.005)
