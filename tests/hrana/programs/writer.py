"""Makes the call that each line of its input names with Python's libsql, and prints the error or null."""

import json
import os
import sys

import libsql

db = libsql.connect(os.environ["URL"], auth_token=os.environ["TOKEN"])
calls = {
    "begin": lambda: None,  # the client sends BEGIN before the first INSERT
    "insert": lambda name, part, size=0: db.execute("INSERT INTO parts VALUES (?, ?, ?)", (name, part, "x" * size)),
    "query": lambda sql: db.execute(sql).fetchall(),
    "commit": db.commit,
    "rollback": db.rollback,
}
print("ready", flush=True)
for line in sys.stdin:
    name, *values = json.loads(line)
    try:
        calls[name](*values)
        print("null", flush=True)
    except ValueError as error:
        print(json.dumps(str(error)), flush=True)
