"""No content of one database stops replication, snapshots, a start or a join."""

import resource
from contextlib import closing

import libdqlitepy
import pytest
import support
from support.harness import voters

TYPO = "UPDATE sqlite_schema SET sql = 'CREATE TABLE t(a) typo'"
DAMAGE = {
    "syntax": TYPO,
    "root page": "UPDATE sqlite_schema SET rootpage = 900",
    "collation": "UPDATE sqlite_schema SET sql = 'CREATE TABLE t(a COLLATE unknown PRIMARY KEY) WITHOUT ROWID'",
    "lost table": "DELETE FROM sqlite_schema",
}


def damage(members, name, change):
    with closing(members.connect(name)) as db:
        db.executescript(f"CREATE TABLE t(a); INSERT INTO t VALUES (1); PRAGMA writable_schema = ON; {change}")


def write(members, count):
    with closing(members.connect("healthy.db")) as db:
        db.execute("CREATE TABLE IF NOT EXISTS t(a)")
        for _ in range(count):
            db.execute("INSERT INTO t VALUES (randomblob(3000))")
        return db.execute("SELECT count(*) FROM t").fetchone()[0]


def has_snapshot(member, least_index):
    """Whether both files of a snapshot are there that holds the log up to this index."""
    metas = member.dir.glob("snapshot-*.meta")
    return any(int(meta.name.split("-")[2]) >= least_index and meta.with_suffix("").exists() for meta in metas)


def test_a_schema_that_cannot_be_parsed_can_be_repaired_dumped_and_deleted(tmp_path):
    with voters(tmp_path, 1) as members:
        for name in ("repaired", "deleted", "replaced"):
            damage(members, name, TYPO)
        with closing(members.connect("repaired")) as db:
            # The node answers the SQLite extension's first request after this query.
            assert db.execute("SELECT 1").fetchall() == [(1,)]
            with pytest.raises(libdqlitepy.DatabaseError, match="malformed database schema"):
                db.execute("SELECT a FROM t")
            db.dump(tmp_path / "damaged.db")
            db.executescript("PRAGMA writable_schema = ON; UPDATE sqlite_schema SET sql = 'CREATE TABLE t(a)'")
        with closing(members.connect("repaired")) as db:
            assert db.execute("SELECT a FROM t").fetchall() == [(1,)]
            db.dump(tmp_path / "repaired.db")
        with closing(members.connect("deleted")) as db:
            db.executescript("BEGIN IMMEDIATE; PRAGMA delete_database; COMMIT")
            assert db.execute("SELECT * FROM sqlite_schema").fetchall() == []
            db.restore(tmp_path / "damaged.db")
        with closing(members.connect("replaced")) as db:
            db.restore(tmp_path / "repaired.db", replace=True, safety_copy=tmp_path / "before.db")
            assert db.execute("SELECT a FROM t").fetchall() == [(1,)]


@pytest.mark.long
def test_no_content_stops_snapshots_a_start_or_a_join(tmp_path):
    with voters(tmp_path, 3, snapshot_params=[16, 16, 0]) as members:
        for name, change in DAMAGE.items():
            damage(members, name, change)
        assert write(members, 80) == 80
        # A snapshot that ends now may have begun before the last damage, and the next one begins only with a further entry.
        support.wait_until(lambda: write(members, 1) and all(has_snapshot(member, 80) for member in members.nodes))
        rows = write(members, 0)
        members.settle()
        for member in members.nodes:
            member.kill()
        members.start()
        assert write(members, 1) == rows + 1
        members.make_leader(members[1])
        members[3].kill()
        members[3].wipe()
        members[3].start()
        support.wait_until(lambda: "is installed" in members[3].log(), 30)
        members.make_leader(members[3])
        assert write(members, 1) == rows + 2


def test_a_snapshot_that_fails_is_logged_and_counted(tmp_path):
    with voters(tmp_path, 1, snapshot_params=[16, 16, 0]) as members, closing(members.connect("large.db")) as db:
        db.execute("CREATE TABLE t(a)")
        for _ in range(12):
            db.execute("INSERT INTO t VALUES (randomblob(1 << 20))")
        # Log segments have 8 MiB and still fit.
        resource.prlimit(members[1].worker.process.pid, resource.RLIMIT_FSIZE, (10 << 20, 10 << 20))
        support.wait_until(lambda: write(members, 8) and "could not take a snapshot" in members[1].log())
        support.wait_until(lambda: members[1].metric("snapshot_failures_total"))
