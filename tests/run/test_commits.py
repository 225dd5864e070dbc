"""A commit that `run` acknowledges is in the database at its path, and a refused one changes nothing."""

import subprocess
import sys

import pytest
from support import PROGRAM

# The transaction has begun before the other host acts, so no look at the local placeholder can help.
LATE_COMMIT = """
import sqlite3, sys
db = sqlite3.connect(sys.argv[1])
db.execute("INSERT INTO t VALUES ('late')")
print(input("begun\\n"), end="")
try:
    db.commit()
    print("committed")
except sqlite3.Error as error:
    print(error.sqlite_errorname)
"""

MOVE_ROWS = """
import sqlite3
db = sqlite3.connect("a.db", isolation_level=None)
db.executescript("ATTACH 'b.db' AS b; CREATE TABLE t(a); CREATE TABLE b.t(a);" + "INSERT INTO t VALUES (zeroblob(500000));" * 10)
try:
    db.executescript("BEGIN; INSERT INTO b.t SELECT * FROM t; DELETE FROM t; COMMIT")
except sqlite3.Error as error:
    print(error.sqlite_errorname, *db.execute("SELECT count(*), (SELECT count(*) FROM b.t) FROM t").fetchone())
"""


def commit_after(host, path, action):
    words = host.command(PROGRAM, "run", "--attach", host.dir, "--", sys.executable, "-u", "-c", LATE_COMMIT, path)
    with subprocess.Popen(words, cwd=host.folder, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as writer:
        assert writer.stdout.readline() == "begun\n"
        action()
        return writer.communicate("\n", timeout=60)[0].strip()


@pytest.mark.needs("sqlite_errorcode")
def test_a_commit_fails_after_another_host_has_replaced_or_deleted_its_database(hosts):
    cluster = hosts(3)
    one, two, _ = (host.ready() for host in [cluster[number].start() for number in (1, 2, 3)])
    for name in ("app.db", "new.db"):
        one.sql(name, f"CREATE TABLE t AS SELECT '{name}' AS a")
    assert commit_after(two, "app.db", lambda: one.attach("mv", "new.db", "app.db")) == "SQLITE_READONLY_DBMOVED"
    assert commit_after(two, "app.db", lambda: one.attach("mv", "app.db", "moved.db")) == "committed"
    assert two.rows("moved.db") == ["new.db", "late"]
    assert commit_after(one, "moved.db", lambda: two.attach("rm", "moved.db")) == "SQLITE_READONLY_DBMOVED"


@pytest.mark.needs("sqlite_errorcode")
def test_rows_stay_if_the_attached_database_has_no_room_for_them(host):
    done = host.once("--storage", "memory", "--memory-limit-mb", "16", program=(sys.executable, "-c", MOVE_ROWS))
    assert done.stdout.split()[-3:] == ["SQLITE_FULL", "10", "0"]
