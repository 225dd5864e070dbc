"""A memory limit that the user has set refuses growth. test_cgroup.py has the limits of cgroups."""

import logging
import sqlite3
import textwrap
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import libdqlitepy
import pytest
from support import free_address, program, run_python, start_node, wait_until
from support.metrics import metric_values
from support.wire import Failure, Wire, word

MIB = 1 << 20
LIMIT, CAPACITY = 16 * MIB, 8 * MIB
FULL = 13
TABLE = "CREATE TABLE t(a)"
ROW = "INSERT INTO t VALUES (randomblob(500000))"


def connect(node, database="a.db"):
    return libdqlitepy.connect(node, database, autocommit=True)


def metric(address, name):
    def complete():
        """The engine's figures are left out if its loop does not answer within half a second."""
        text = libdqlitepy.metrics()
        return metric_values(text, "node_term", address=address) and text

    return next(map(int, metric_values(wait_until(complete), f"node_{name}", address=address)), None)


def refused(action, *arguments):
    with pytest.raises(libdqlitepy.OperationalError, match="memory limit of 16 MiB") as error:
        action(*arguments)
    assert error.value.sqlite_errorcode == FULL


def count(connection):
    return connection.execute("SELECT count(*) FROM t").fetchone()[0]


def fill(connection, rows):
    connection.execute(TABLE)
    for _ in range(rows):
        connection.execute(ROW)


@pytest.fixture
def warnings(caplog):
    libdqlitepy.log_to(logging.getLogger("memory"))
    yield lambda: [record.getMessage() for record in caplog.records if "near its memory limit" in record.getMessage()]
    libdqlitepy.log_to(None)


def test_a_full_node_refuses_growth_and_does_everything_else(tmp_path, address, warnings):
    with closing(start_node(address, tmp_path, memory_limit=LIMIT)) as node:
        db = connect(node)
        fill(db, 16)
        assert len(wait_until(warnings)) == 1
        refused(db.execute, ROW)
        refused(connect(node, "other.db").execute, "CREATE TABLE t AS SELECT randomblob(500000)")
        # This statement would never end.
        refused(
            db.execute, "INSERT INTO t WITH RECURSIVE n(i) AS (VALUES (1) UNION ALL SELECT i FROM n) SELECT zeroblob(9999) FROM n"
        )
        db.execute("BEGIN")
        db.execute("DELETE FROM t WHERE rowid = 1")
        db.execute("INSERT INTO t VALUES (randomblob(1000000))")
        refused(db.execute, "COMMIT")
        assert count(db) == 16
        size = db.execute("PRAGMA page_count").fetchone()[0] * 4096
        figures = [
            metric(address, name) for name in ("data_bytes", "data_limit_bytes", "memory_limit_bytes", "memory_refusals_total")
        ]
        assert figures == [size, CAPACITY, LIMIT, 4]

        db.execute("UPDATE t SET a = randomblob(500000)")
        db.execute("DELETE FROM t WHERE rowid <= 8")
        db.execute(ROW)  # into free pages
        db.execute("VACUUM")
        assert metric(address, "data_bytes") < 5 * MIB
        other = connect(node, "other.db")
        fill(other, 6)
        refused(other.execute, "INSERT INTO t VALUES (randomblob(1000000))")
        db.execute("DROP TABLE t")
        for sql in ("BEGIN IMMEDIATE", "PRAGMA delete_database", "COMMIT"):
            db.execute(sql)
        other.execute("INSERT INTO t VALUES (randomblob(1000000))")
        assert other.execute("PRAGMA integrity_check").fetchall() == [("ok",)]


@pytest.mark.parametrize("snapshots", [None, (8, 8)], ids=["log", "snapshot"])
def test_a_node_starts_above_a_limit_that_was_set_so_that_data_can_be_deleted(tmp_path, address, snapshots):
    with closing(start_node(address, tmp_path, snapshots=snapshots, memory_limit=2**64 - 1)) as node:
        fill(connect(node), 40)
        assert metric(address, "memory_limit_bytes") is None
    with closing(start_node(address, tmp_path, memory_limit=LIMIT)) as node:
        db = connect(node)
        refused(db.execute, ROW)
        db.execute("DELETE FROM t WHERE rowid > 2")
        db.execute("VACUUM")
        db.execute(ROW)
        assert count(db) == 3


def test_a_restore_that_does_not_fit_changes_nothing(tmp_path, address):
    file = sqlite3.connect(tmp_path / "large.db", isolation_level=None)
    fill(file, 20)
    file.close()
    with closing(start_node(address, tmp_path / "node", memory_limit=LIMIT)) as node:
        db = connect(node)
        fill(db, 1)
        with pytest.raises(
            libdqlitepy.OperationalError, match="memory limit of a member leaves 7 MiB.*nothing was changed"
        ) as error:
            db.restore(tmp_path / "large.db", replace=True)
        assert error.value.sqlite_errorcode == FULL
        assert count(db) == 1


def test_the_extension_takes_a_limit_and_reports_a_full_database(tmp_path, address):
    code = """
        import sqlite3, sys
        import libdqlitepy
        libdqlitepy.register_vfs()
        db = sqlite3.connect(sys.argv[1], uri=True, isolation_level=None)
        db.execute("CREATE TABLE t(a)")
        try:
            for _ in range(20):
                db.execute("INSERT INTO t VALUES (randomblob(500000))")
        except sqlite3.OperationalError as error:
            print(error)
        db.execute("DELETE FROM t WHERE rowid > 10")
        db.execute("VACUUM")
        db.execute("INSERT INTO t VALUES (randomblob(500000))")
        print(db.execute("SELECT count(*) FROM t").fetchone()[0])
    """
    uri = f"file:{tmp_path}/a.db?vfs=dqlitepy&address={address}&dir={tmp_path}/node&memory_limit_mb=16&storage=memory"
    status, out, err = run_python(textwrap.dedent(code), uri)
    assert (status, out) == (0, "database or disk is full\n11\n")
    assert err and all(line.startswith("libdqlitepy: ") and "memory limit" in line for line in err.splitlines()), err


@pytest.mark.parametrize("snapshots", [None, (8, 8)], ids=["log", "snapshot"])
def test_a_member_that_cannot_hold_the_data_fails_alone(tmp_path, snapshots):
    addresses = [free_address() for _ in range(3)]

    def start(number, **options):
        # Long timers keep the lead with the first node. As the leader, the small one would refuse the rows.
        options["network_latency_ms"] = 1000
        return start_node(addresses[number], tmp_path / str(number), number + 1, snapshots, cluster=addresses, **options)

    with closing(start(0)) as first, closing(start(1)), closing(start(2, memory_limit=LIMIT)) as small:
        with libdqlitepy.Client(addresses) as client:
            wait_until(lambda: [member.role for member in client.cluster()] == [libdqlitepy.VOTER] * 3, 30)
        if snapshots:
            small.stop()
        db = connect(first)
        fill(db, 60)
        if snapshots:
            try:
                small.start()
            except libdqlitepy.Error as error:  # the snapshot may arrive during the start
                assert "memory limit" in str(error)
        wait_until(
            lambda: "does not fit into the node's memory limit of 16 MiB" in (small.state()["error"] or ""), 30, small.state
        )
        db.execute(ROW)
        assert count(db) == 61
        small.close()
        with closing(start(2, memory_limit=256 * MIB)) as larger:
            assert count(libdqlitepy.connect(larger, "a.db", read_mode="linearizable")) == 61


@pytest.mark.parametrize("limit", [1, LIMIT - 1, -1, 2**64])
def test_an_impossible_limit_is_refused(tmp_path, address, limit):
    with pytest.raises(libdqlitepy.Error, match="memory.limit"):
        libdqlitepy.Node(address, tmp_path, memory_limit=limit)


def test_the_program_passes_its_limit_to_the_node(tmp_path, address):
    for command in (["serve", tmp_path / "node"], ["marker", tmp_path / "a.db", "--dir", tmp_path / "node"]):
        done = program.run(*command, "--address", address, "--memory-limit-mb", 15)
        assert done.returncode != 0 and "the lowest is 16 MiB" in done.stderr, done.stderr


ABORT, NOMEM = 4, 7
SNAPSHOT, PAGES = 204, 205
ROWS = "WITH RECURSIVE n(i) AS (VALUES (1) UNION ALL SELECT i + 1 FROM n LIMIT {}) SELECT i, {} AS a FROM n"
# 60 MB that the database does not have to hold.
LARGE = ROWS.format(600, "hex(zeroblob(50000)) || i")


@pytest.fixture
def limited(tmp_path, address):
    """A node with a limit of 32 MiB and a table of 1 MB."""
    with closing(start_node(address, tmp_path, memory_limit=32 * MIB)) as node:
        connect(node).execute(f"CREATE TABLE t AS {ROWS.format(1000, 'randomblob(900)')}")
        yield node


def fails(code, action, *arguments):
    with pytest.raises((libdqlitepy.Error, MemoryError), match="memory limit") as error:
        action(*arguments)
    assert error.value.sqlite_errorcode == code


@pytest.fixture
def filled(tmp_path, address):
    """A node with a limit of 32 MiB and a table of 8 MB. Readers may keep about 5 MB."""
    with closing(start_node(address, tmp_path, memory_limit=32 * MIB)) as node:
        connect(node).execute(f"CREATE TABLE t AS {ROWS.format(1000, 'randomblob(8000)')}")
        yield node


def rewrite(node, times):
    """Each time changes the 0.5 MB that have been unchanged for the longest."""
    writer = connect(node)
    (turn,) = writer.execute("PRAGMA user_version").fetchone()
    for step in range(turn, turn + times):
        writer.execute("UPDATE t SET a = randomblob(8000) WHERE i / 63 = ?", (step % 16,))
    writer.execute(f"PRAGMA user_version = {turn + times}")


def test_a_reader_of_an_unchanged_database_is_not_ended(filled):
    old, other = connect(filled), libdqlitepy.connect(filled, "other.db", autocommit=True)
    other.execute("CREATE TABLE t AS SELECT 1")
    for reader in (other, old):
        reader.execute("BEGIN")
        count(reader)
    rewrite(filled, 15)
    fails(ABORT, count, old)
    assert count(other) == 1


@pytest.mark.parametrize("end", ["ROLLBACK", "COMMIT"])
def test_the_oldest_transaction_is_ended_before_the_limit(filled, end):
    old, young = connect(filled), connect(filled)
    old.execute("BEGIN")
    assert count(old) == 1000
    rewrite(filled, 5)
    assert count(old) == 1000
    rewrite(filled, 10)
    young.execute("BEGIN")
    assert count(young) == 1000
    rewrite(filled, 2)
    assert count(young) == 1000
    # No statement runs outside of the transaction that its client believes to be in.
    for sql in ("SELECT 1", "DELETE FROM t", "DELETE FROM t"):
        fails(ABORT, old.execute, sql)
    if end == "COMMIT":
        fails(ABORT, old.execute, end)
    else:
        old.execute(end)
    assert not old.in_transaction
    assert count(old) == 1000


def test_a_cursor_that_is_not_read_is_ended(filled):
    db = connect(filled)
    cursor = db.execute("SELECT t.i, t.a FROM t, t AS again")
    cursor.fetchone()
    rewrite(filled, 15)
    fails(ABORT, lambda: [cursor.fetchone() for _ in range(100_000)])
    assert count(db) == 1000


def test_a_transaction_on_a_followers_copy_is_ended(filled, tmp_path_factory):
    options = {"cluster": [filled.address], "memory_limit": 32 * MIB}
    with closing(start_node(free_address(), tmp_path_factory.mktemp("follower"), 2, **options)) as follower:
        db, other = (libdqlitepy.connect(follower, "a.db", autocommit=True, read_mode="linearizable") for _ in range(2))
        db.execute("BEGIN READ ONLY")
        assert count(db) == 1000
        rewrite(filled, 20)
        assert count(other) == 1000  # the follower has applied all of it
        fails(ABORT, count, db)
        db.execute("ROLLBACK")
        assert count(db) == 1000


def test_a_transfer_of_pages_that_stalls_is_ended(filled):
    with Wire(filled.address) as wire:
        wire.open("a.db")
        wire.call(SNAPSHOT, word(0) * 2, SNAPSHOT)
        rewrite(filled, 15)
        with pytest.raises(Failure, match="memory limit"):
            wire.call(PAGES, word(0), PAGES)


def test_a_query_that_runs_is_ended(filled):
    db = connect(filled)
    with ThreadPoolExecutor() as pool:
        running = pool.submit(db.execute, "SELECT count(*) FROM t, t AS b, t AS c, t AS d WHERE t.i + b.i + c.i + d.i > 0")
        wait_until(lambda: rewrite(filled, 1) or running.done(), 25)
        fails(ABORT, running.result)
    assert count(db) == 1000


def test_without_a_limit_readers_and_statements_are_left_alone(tmp_path, address):
    with closing(start_node(address, tmp_path, memory_limit=2**64 - 1)) as node:
        db = connect(node)
        db.execute(f"CREATE TABLE t AS {ROWS.format(1000, 'randomblob(900)')}")
        db.execute("BEGIN")
        assert count(db) == 1000
        rewrite(node, 15)
        assert db.execute(f"SELECT length(group_concat(a)) > 6e7 FROM ({LARGE})").fetchall() == [(1,)]


@pytest.mark.parametrize(
    "sql",
    [
        f"SELECT length(group_concat(a)) FROM ({LARGE})",
        f"SELECT length(json_group_array(a)) FROM ({LARGE})",
        f"SELECT count(*) FROM (SELECT a FROM ({LARGE}) ORDER BY a LIMIT 1000)",
        f"SELECT DISTINCT a FROM ({ROWS.format(60000, 'hex(zeroblob(400)) || i')})",
        f"CREATE TEMP TABLE large AS {LARGE}",
        "UPDATE t SET a = length(randomblob(60000000)) WHERE i = 1",
        "SELECT zeroblob(10000000)",
        f"SELECT 1 WHERE 1 IN ({'1 + 1, ' * 200_000} 1)",
    ],
    ids=["concat", "json", "sort", "distinct", "temporary", "write", "answer", "text"],
)
def test_a_statement_that_needs_too_much_memory_fails_alone(limited, sql):
    db = connect(limited)
    db.execute("PRAGMA temp_store = MEMORY")
    fails(NOMEM, lambda: db.execute(sql).fetchall())
    assert db.execute("SELECT length(group_concat(hex(a))) FROM t").fetchall() == [(1_800_999,)]


def test_small_statements_cannot_fill_a_temporary_table(limited):
    db = connect(limited)
    db.execute("PRAGMA temp_store = MEMORY")
    db.execute("CREATE TEMP TABLE large(a)")
    db.execute("BEGIN")
    fails(NOMEM, lambda: [db.execute("INSERT INTO large VALUES (?)", (bytes(30_000),)) for _ in range(2000)])
    fails(NOMEM, lambda: [db.execute("INSERT INTO large VALUES (?)", (bytes(30_000),)) for _ in range(2000)])
    assert count(connect(limited)) == 1000
    db.execute("DROP TABLE large")


def test_temporary_files_avoid_a_directory_in_memory(tmp_path):
    code = """
        import os, sys, libdqlitepy
        from support import start_node
        db = libdqlitepy.connect(start_node(sys.argv[1], sys.argv[2], memory_limit=32 << 20), "a.db", autocommit=True)
        db.execute("CREATE TEMP TABLE large AS " + sys.argv[3])
        files = [os.path.realpath(entry) for entry in os.scandir("/proc/self/fd")]
        print(*[os.path.dirname(file) for file in files if "etilqs" in file or "tmp-sqlite" in file], flush=True)
        os._exit(0)
    """
    done = run_python(textwrap.dedent(code), free_address(), tmp_path, LARGE, variables={"TMPDIR": "/dev/shm"})
    assert done[0] == 0 and set(done[1].split()) == {str(tmp_path.resolve())}, done


def test_a_restore_is_refused_if_a_follower_has_no_room_for_it(tmp_path, address):
    with closing(sqlite3.connect(tmp_path / "large.db", isolation_level=None)) as file:
        fill(file, 40)
    with closing(start_node(address, tmp_path / "leader")) as leader:
        with closing(start_node(free_address(), tmp_path / "follower", 2, cluster=[address], memory_limit=LIMIT)):
            db = connect(leader)
            with closing(libdqlitepy.Client([address])) as client:
                wait_until(lambda: [it.role != 2 for it in client.cluster()] == [True, True], 30)
            with pytest.raises(libdqlitepy.OperationalError, match="memory limit of a member"):
                db.restore(tmp_path / "large.db")
            assert db.execute("PRAGMA page_count").fetchone() == (1,)
