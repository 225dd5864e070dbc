"""A fence that the program names in a URI applies beside those of `run`."""

import sys

JOB = """
import sqlite3, sys
import libdqlitepy
with libdqlitepy.connect(addresses=sys.argv[1]).lease("job", seconds=600) as lease:
    db = sqlite3.connect(f"file:fenced.db?fence={lease.status().fence}", uri=True)
    db.execute("CREATE TABLE t(a)")
try:
    db.execute("DROP TABLE t")
except sqlite3.OperationalError as error:
    print(error)
"""


def test_a_preloaded_program_fences_its_connection_with_a_lease(shared):
    assert "readonly database" in shared.attach(sys.executable, "-c", JOB, shared.address).stdout
