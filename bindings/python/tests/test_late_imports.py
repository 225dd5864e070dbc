"""A program may lose access to Python's files after `import libdqlitepy`, through setuid or chroot."""

import os
import subprocess
import sys

from support import free_address

import libdqlitepy

PROGRAM = """
import sys
import libdqlitepy as db

sys.path.clear()
folder, first, second = sys.argv[1:]
connection = db.open("a", dir=folder + "/first", address=first, detect_types=db.PARSE_DECLTYPES)
with connection.transaction():
    connection.execute("CREATE TABLE t (at TIMESTAMP)").execute("INSERT INTO t VALUES ('2020-01-02 03:04:05')")
with connection.transaction(read_only=True):
    assert connection.execute("SELECT at FROM t").fetchone()[0].year == 2020
assert connection.host.state()
with connection.hold_lease("lease") as held:
    assert held.status().number == 1
# These rows are too many for the spool's memory.
large = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT 1 FROM n LIMIT 30) SELECT zeroblob(99999) FROM n"
unread = connection.execute(large)
connection.execute("DELETE FROM t")
assert len(unread.fetchall()) == 30
with db.Node(second, folder + "/second") as node:
    assert node.data_dir.name == "second" and node.metrics()
"""


def test_the_package_works_without_later_imports(tmp_path):
    environment = {**os.environ, "PYTHONPATH": os.path.dirname(libdqlitepy.__path__[0])}
    command = [sys.executable, "-S", "-c", PROGRAM, tmp_path, free_address(), free_address()]  # `site` would import modules
    subprocess.run(command, env=environment, check=True, timeout=120)
