"""SQLite rolls a transaction back when a query lacks memory. The rest of that transaction must not commit."""

import pytest
from support.interpreters import run_python

PROGRAM = """
import itertools, resource, sys, time
from ctypes import byref
import libdqlitepy as db
from libdqlitepy._library import Handle, check, lib

QUERY = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT {0}) "
QUERY += "SELECT a, i, CASE i WHEN {0} THEN length(randomblob(990000000 + i)) END FROM t CROSS JOIN n"

def run(sql):
    return lib.dqlitepy_session_exec(connection._session, sql, len(sql), None, None)

def closed_late(name):
    # The node computes the second part ahead, unless it has seen the same text abandoned.
    return QUERY.format(3000) + f" AS {name}"

def wait_for_failure():
    with db.Client([node.address]) as client:
        while any(it.state in ("running", "sending") for it in client.sessions().sessions):
            time.sleep(0.01)

with db.Node(*sys.argv[1:3]) as node:
    connection = db.connect(node, autocommit=True, replay=sys.argv[3] == "True")
    check(run(b"CREATE TABLE t (a); CREATE TEMP TABLE kept (a)"))
    limit = int(open("/proc/self/statm").read().split()[0]) * resource.getpagesize() + 800_000_000
    resource.setrlimit(resource.RLIMIT_AS, (limit, limit))
    for count, begin, use in itertools.product([30_000, 2], [b"BEGIN", b"SAVEPOINT a"], ["close", "buffer", "leave"]):
        check(run(begin + b"; INSERT INTO t VALUES (1)"))
        sql = closed_late(f"n{len(begin)}") if (count, use) == (30_000, "close") else QUERY.format(count)
        statement, rows = connection._prepare(sql), Handle()
        code = lib.dqlitepy_statement_run(Handle(statement.handle), byref(rows))
        assert bool(code) == (count == 2)
        if not code:
            if use == "close":
                wait_for_failure()
            assert run(b"SELECT 1") if use == "leave" else getattr(lib, f"dqlitepy_rows_{use}")(rows)
        codes = {run(b"INSERT INTO t VALUES (2)"), run(b"COMMIT")}
        lib.dqlitepy_rows_close(rows)
        rollback = run(b"ROLLBACK")
        stored = connection.execute("DELETE FROM t RETURNING a").fetchall()
        if (stored, codes, rollback) != ([], {db.errors.TRANSACTION_LOST}, 0):
            print(count, begin, use, stored, codes, rollback)
    check(run(b"SELECT * FROM kept"))

    def work(it):
        print("one attempt")
        it.execute("INSERT INTO t VALUES (1)")
        cursor = it.execute(closed_late("last"))
        wait_for_failure()
        del cursor

    try:
        connection.run_transaction(work)
    except db.TransactionLostError as error:
        print("out of memory" in str(error))
"""


@pytest.mark.parametrize("replay", [False, True])
def test_statements_fail_until_the_rollback(address, tmp_path, replay):
    assert run_python(PROGRAM, address, tmp_path, replay) == (0, "one attempt\nTrue\n", "")
