"""The lease of the Django backend. Each case has a process, because Django's settings are global."""

import pytest
from support import run_python

SITE = """
import sqlite3, sys
from concurrent.futures import ThreadPoolExecutor
from contextvars import Context, copy_context
from unittest import TestCase

import django
from django.conf import settings
from django.db import ProgrammingError, connection, connections, transaction
import libdqlitepy
from libdqlitepy.django.leases import LeaseLostError, lease

raises, address = TestCase().assertRaisesRegex, sys.argv[1]
site = {"ENGINE": "libdqlitepy.django", "OPTIONS": {"address": address, "dir": "node"}}
settings.configure(DATABASES={name: {**site, "NAME": name} for name in ("default", "other")})
django.setup()

def run(sql="INSERT INTO t VALUES (1)", alias="default"):
    return connections[alias].cursor().execute(sql).fetchall()
"""

CASES = {
    "all connections are fenced, and only for the block": """
for alias in connections:
    run("CREATE TABLE t (a)", alias)
run("CREATE TEMP TABLE kept (a)")
with ThreadPoolExecutor(1) as pool:
    writes = run, transaction.atomic(run), lambda: run(alias="other"), lambda: pool.submit(run).result()
    with lease("outer", seconds=600) as outer, lease("inner", seconds=600):
        late = copy_context()
        for write in writes:
            write()
        table = libdqlitepy.connect(addresses=address, database="dqlitepy-instance", autocommit=True)
        table.execute("DELETE FROM leases WHERE id > 2 AND grants = ?", [outer.number])
        connections["other"].close()
        for write in writes:
            raises(LeaseLostError, "lease", write)
            Context().run(write)
    for write in writes:
        raises(libdqlitepy.LeaseLostError, "lease.*Context", late.run, write)
        write()
assert late.run(run, "SELECT count(*) FROM t") == [(9,)] and run("SELECT * FROM kept") == []
""",
    "nothing from before the block writes in it": """
run("CREATE TABLE t AS VALUES (1), (2), (3)")
cursor, job = connection.cursor(), lease("job", seconds=600)
for _ in connection.cursor().execute("SELECT * FROM t"):
    job(run)()
raises(ProgrammingError, "not fenced", job(cursor.execute), "DELETE FROM t")
raises(transaction.TransactionManagementError, "inside a transaction", transaction.atomic(job(run)))
raises(libdqlitepy.ProgrammingError, "already", job(job(run)))
late = job(copy_context)()
raises(transaction.TransactionManagementError, "began outside", transaction.atomic(lambda: late.run(run)))
assert cursor.execute("SELECT count(*) FROM t").fetchall() == [(6,)]
assert "another copy" in run("PRAGMA dqlitepy_session = 1")[0][0]
""",
    "the databases of tests share a cluster": """
from django.test.utils import setup_databases, teardown_databases
created = setup_databases(0, False)
with lease("job", seconds=600):
    for alias in connections:
        run("CREATE TABLE t (a)", alias)
teardown_databases(created, 0)
""",
    "the wait ends without a leader": """
connection.settings_dict["OPTIONS"] = {"cluster": address}
raises(libdqlitepy.NoLeaderError, "the lease's timeout", lease("job", timeout=0.1)(run))
""",
}
FIRST, *OTHERS = CASES


@pytest.mark.parametrize(
    "case",
    [FIRST, *(pytest.param(case, marks=pytest.mark.long) for case in OTHERS)],
    ids=lambda case: case.replace(",", "").replace(" ", "_"),
)
def test_django(case, address, tmp_path):
    assert run_python(SITE + CASES[case], address, cwd=tmp_path) == (0, "", "")
