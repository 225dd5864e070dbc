"""A memory limit that the user has set refuses growth. test_cgroup.py has the limits of cgroups."""

import logging
import sqlite3
import textwrap
from contextlib import closing

import libdqlitepy
import pytest
from support import free_address, program, run_python, start_node, wait_until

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
        lines = [line for line in libdqlitepy.metrics().splitlines() if f'address="{address}"' in line]
        return any(line.startswith("dqlitepy_node_term{") for line in lines) and lines

    lines = wait_until(complete)
    return next((int(line.split()[-1]) for line in lines if line.startswith(f"dqlitepy_node_{name}{{")), None)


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
        refused(lambda: db.restore(tmp_path / "large.db", replace=True))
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
    uri = f"file:{tmp_path}/a.db?vfs=dqlitepy&address={address}&dir={tmp_path}/node&memory_limit_mb=16"
    assert run_python(textwrap.dedent(code), uri) == (0, "database or disk is full\n11\n", "")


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
