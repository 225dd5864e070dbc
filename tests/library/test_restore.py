"""Restoring a SQLite file by pages: everything arrives, atomically, or nothing changes."""

import itertools
import os
import sqlite3
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import libdqlitepy
import pytest
import support
from support import godqlite

names = (f"restored{number}.db" for number in itertools.count())


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    with libdqlitepy.Node(support.free_address(), tmp_path_factory.mktemp("node")) as node:
        yield node


@pytest.fixture
def connect(node):
    name = next(names)
    return lambda: libdqlitepy.connect(node, name, autocommit=True)


@pytest.fixture
def db(connect):
    """A database with one row."""
    with closing(connect()) as db:
        db.executescript("CREATE TABLE t(a); INSERT INTO t VALUES ('original')")
        yield db


def rows(db, sql="SELECT a FROM t"):
    return [row[0] for row in db.execute(sql).fetchall()]


def open_file(path):
    file = sqlite3.connect(path, isolation_level=None)
    file.create_collation("backwards", lambda a, b: (a < b) - (a > b))
    file.create_function("double", 1, lambda a: 2 * a, deterministic=True)
    return file


def make_file(path, script="CREATE TABLE t(a); INSERT INTO t VALUES ('restored')"):
    with closing(open_file(path)) as file:
        file.executescript(script)
    return path


def large_file(path, megabytes, mark=1):
    return make_file(
        path,
        f"""PRAGMA synchronous = OFF; PRAGMA journal_mode = OFF; CREATE TABLE t(a, padding);
        WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT {megabytes * 10})
        INSERT INTO t SELECT {mark}, randomblob(104857) FROM n""",
    )


def content(path):
    """All rows of all tables, SQLite's own too, of a file that passes the full check."""
    with closing(open_file(path)) as file:
        assert rows(file, "PRAGMA integrity_check") == ["ok"]
        tables = rows(file, "SELECT name FROM sqlite_schema WHERE type = 'table' AND rootpage > 0")
        found = {name: file.execute(f'SELECT * FROM "{name}"').fetchall() for name in tables}
        pragmas = [rows(file, f"PRAGMA {name}") for name in ("user_version", "application_id", "encoding", "auto_vacuum")]
        return found, pragmas, sorted(rows(file, "SELECT sql FROM sqlite_schema WHERE sql IS NOT NULL"))


EVERYTHING = """
PRAGMA user_version = -7; PRAGMA application_id = 42;
CREATE TABLE t(a, b); CREATE INDEX t_b ON t(b);
WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT 900) INSERT INTO t SELECT 'täxt ' || i, i % 7 FROM n;
DELETE FROM t WHERE rowid % 3 = 1;
CREATE TABLE counted(id INTEGER PRIMARY KEY AUTOINCREMENT, blob); INSERT INTO counted VALUES (77, randomblob(90000));
CREATE VIRTUAL TABLE words USING fts5(text); INSERT INTO words VALUES ('replicated pages'), ('other');
CREATE VIRTUAL TABLE boxes USING rtree(id, low, high); INSERT INTO boxes VALUES (1, 2, 3);
CREATE VIEW v AS SELECT a FROM t; CREATE TRIGGER never AFTER DELETE ON t BEGIN SELECT 1; END;
ANALYZE;
"""


@pytest.mark.parametrize(
    "setting",
    ["", "page_size = 512", "page_size = 65536", "encoding = 'UTF-16be'", "auto_vacuum = FULL", "journal_mode = WAL"],
)
@pytest.mark.smoke
def test_a_file_arrives_with_all_that_it_contains(db, connect, tmp_path, setting):
    source = make_file(tmp_path / "it's.db", f"PRAGMA {setting or 'cache_size = 9'}; {EVERYTHING}")
    before = source.read_bytes()
    with closing(connect()) as other:
        assert rows(other) == ["original"]
        db.restore(source, replace=True)
        for connection in (db, other):
            assert rows(connection, "SELECT text FROM words('pages')") == ["replicated pages"]
            assert rows(connection, "SELECT a FROM t WHERE rowid = 900") == ["täxt 900"]
        db.dump(tmp_path / "out.db")
        assert other.execute("INSERT INTO counted (blob) VALUES (1)").lastrowid == 78
    assert content(tmp_path / "out.db") == content(source)
    assert source.read_bytes() == before
    assert not list(tmp_path.glob(".dqlitepy*"))


def test_a_wal_beside_the_file_is_restored_too(db, tmp_path):
    code = """import os, sqlite3, sys
file = sqlite3.connect(sys.argv[1])
file.executescript("PRAGMA journal_mode = WAL; CREATE TABLE t(a); INSERT INTO t VALUES ('in the WAL')")
os._exit(0)"""
    assert support.run_python(code, tmp_path / "in.db")[0] == 0
    (tmp_path / "link.db").symlink_to("in.db")
    db.restore(tmp_path / "link.db", replace=True)
    assert rows(db) == ["in the WAL"]


FOREIGN = """
CREATE TABLE t(a); INSERT INTO t VALUES ('restored');
CREATE TABLE sorted(a COLLATE backwards PRIMARY KEY, b, c AS (double(b)) NOT NULL) WITHOUT ROWID;
CREATE INDEX doubled ON sorted(double(b)); INSERT INTO sorted VALUES ('a', 1), ('b', 2);
"""
MODULE = """PRAGMA writable_schema = ON;
INSERT INTO sqlite_schema VALUES ('table', 'vectors', 'vectors', 0, 'CREATE VIRTUAL TABLE vectors USING vec0(v float[3])')"""


@pytest.mark.parametrize("setting", ["auto_vacuum = NONE", "auto_vacuum = FULL"])
def test_collations_functions_and_modules_of_an_application(db, tmp_path, setting):
    source = make_file(tmp_path / "in.db", f"PRAGMA {setting}; {FOREIGN} {MODULE}")
    with pytest.raises(libdqlitepy.Error, match="restore takes"):
        db.load_file(source)
    db.restore(source, replace=True)
    assert rows(db) == ["restored"]
    db.dump(tmp_path / "out.db")
    assert (tmp_path / "out.db").read_bytes()[100:] == source.read_bytes()[100:]


def overwritten(data, at):
    return data[:at] + b"\xff" * 4096 + data[at + 4096 :]


@pytest.mark.parametrize("script", [EVERYTHING, FOREIGN + "INSERT INTO t SELECT zeroblob(30000)"], ids=["ours", "foreign"])
@pytest.mark.parametrize(
    "damage",
    [
        lambda data: b"",
        lambda data: b"S",
        lambda data: b"CREATE TABLE t(a);\n" * 500,
        lambda data: data[:8192],
        lambda data: data[:-100],
        lambda data: overwritten(data, 4096),
        lambda data: overwritten(data, 8192),
    ],
)
def test_a_damaged_file_changes_nothing(db, tmp_path, script, damage):
    source = make_file(tmp_path / "in.db", script)
    source.write_bytes(damage(source.read_bytes()))
    with pytest.raises(libdqlitepy.Error, match="nothing was changed"):
        db.restore(source, replace=True, safety_copy=tmp_path / "before.db")
    assert rows(db) == ["original"]
    assert os.listdir(tmp_path) == ["in.db"]


def test_nothing_is_replaced_unasked(db, tmp_path):
    source, copy = make_file(tmp_path / "in.db"), tmp_path / "before.db"
    with pytest.raises(libdqlitepy.Error, match="not empty"):
        db.restore(source)
    with pytest.raises(libdqlitepy.Error, match="never replaces"):
        db.restore(source, replace=True, safety_copy=source)
    with pytest.raises(libdqlitepy.Error, match="only with a safety copy"):
        db.restore(source, replace=True, empty_first=True)
    with pytest.raises(libdqlitepy.Error, match="creating"):
        db.restore(source, replace=True, safety_copy=tmp_path / "missing/before.db")
    with pytest.raises(libdqlitepy.Error, match="progress callback"):
        db.restore(source, lambda done, total: True, replace=True)
    assert rows(db) == ["original"]
    db.restore(source, replace=True, safety_copy=copy)
    assert rows(db) == ["restored"]
    db.restore(copy, replace=True)
    assert rows(db) == ["original"]


def test_a_database_of_one_page_outlives_its_connections(connect, tmp_path):
    with closing(connect()) as db:
        db.restore(make_file(tmp_path / "in.db", "PRAGMA user_version = 5"))
    with closing(connect()) as db:
        assert rows(db, "PRAGMA user_version") == [5]


@pytest.mark.long
def test_a_file_beyond_the_limit_is_refused_before_any_change(db, tmp_path):
    source = make_file(
        tmp_path / "in.db",
        """PRAGMA synchronous = OFF; PRAGMA journal_mode = OFF; PRAGMA secure_delete = OFF; CREATE TABLE t(a);
        INSERT INTO t VALUES (zeroblob(481 << 20)); DELETE FROM t""",
    )
    with pytest.raises(libdqlitepy.Error, match="limit is 480 MiB.*nothing was changed"):
        db.restore(source, replace=True, safety_copy=tmp_path / "before.db")
    source.unlink()
    assert (rows(db), os.listdir(tmp_path)) == (["original"], [])


def test_readers_see_old_or_new_and_no_write_is_lost(db, connect, tmp_path):
    files = [large_file(tmp_path / f"{mark}.db", 3, mark) for mark in (1, 2)]
    for file in files:
        make_file(file, "CREATE TABLE written(n)")
    db.restore(files[0], replace=True)
    stop, seen, written = threading.Event(), set(), []

    def read():
        with closing(connect()) as reader:
            while not stop.is_set():
                seen.add(reader.execute("SELECT count(*), sum(a) FROM t").fetchone())

    def write():
        with closing(connect()) as writer:
            while not stop.is_set():
                writer.execute("INSERT INTO written VALUES (?)", [len(written)])
                written.append(len(written))

    with ThreadPoolExecutor() as pool:
        running = [pool.submit(read), pool.submit(write)]
        try:
            for number in range(8):
                support.wait_until(lambda before=len(written): len(written) > before)  # noqa: B008
                db.restore(files[number % 2], replace=True, safety_copy=tmp_path / f"copy{number}.db")
                # A reader that is late would otherwise see only the last file.
                support.wait_until(lambda number=number: (30, 30 * (number % 2 + 1)) in seen)
        finally:
            stop.set()
        for future in running:
            future.result()
    assert seen == {(30, 30), (30, 60)}
    kept = [row for number in range(8) for (row,) in content(tmp_path / f"copy{number}.db")[0]["written"]]
    assert kept + rows(db, "SELECT n FROM written") == written


@pytest.mark.long
def test_a_large_file_arrives_in_parts_behind_an_empty_database(connect, tmp_path):
    source, sizes = large_file(tmp_path / "in.db", 70), set()
    with closing(connect()) as db, closing(connect()) as other:

        def watch(done, total):
            if done < total:
                assert rows(other, "SELECT name FROM sqlite_schema") + rows(other, "PRAGMA integrity_check") == ["ok"]
                sizes.update(rows(other, "PRAGMA page_count"))
            return cancel and len(sizes) > 1

        cancel = True
        with pytest.raises(libdqlitepy.Error, match="not restored"):
            db.restore(source, watch)
        cancel = False
        db.restore(source, watch)
        assert len(sizes) > 1
        db.dump(tmp_path / "out.db")
    assert (tmp_path / "out.db").read_bytes()[100:] == source.read_bytes()[100:]


@pytest.mark.parametrize(("megabytes", "moment"), [(40, 0.3), (40, 0.9), (8, 0.5), (8, "commit")])
def test_the_restore_continues_with_the_next_leader(three, tmp_path, megabytes, moment):
    source, leader = large_file(tmp_path / "in.db", megabytes), three.settle()
    size = source.stat().st_size

    def kill(done, total):
        if leader.alive and total == size and moment != "commit" and done > moment * total:
            leader.kill()

    def read_by(member):
        with open(f"/proc/{member.worker.process.pid}/io") as counters:
            return int(next(line for line in counters if line.startswith("rchar")).split()[1])

    def written():
        return sum(read_by(member) for member in three.nodes if member is not leader)

    def kill_when_the_commit_is_written(before):
        # The followers read so much only when the leader sends them the entry.
        support.wait_until(lambda: written() > before + size)
        leader.kill()

    with closing(three.connect(next(names))) as db, ThreadPoolExecutor() as pool:
        if megabytes < 32:
            db.executescript("CREATE TABLE t(a); INSERT INTO t VALUES ('original')")
        killing = pool.submit(kill_when_the_commit_is_written, written()) if moment == "commit" else None
        db.restore(source, kill, replace=True, safety_copy=tmp_path / "before.db")
        if killing:
            killing.result()
        leader.start()
        for member in three.nodes:
            three.make_leader(member)
            db.dump(tmp_path / "out.db")
            assert (tmp_path / "out.db").read_bytes()[100:] == source.read_bytes()[100:]
    if megabytes < 32:
        assert content(tmp_path / "before.db")[0] == {"t": [("original",)]}


@pytest.fixture
def demo(go, tmp_path):
    demo = godqlite.Demo(go, tmp_path, support.free_address())
    yield demo
    demo.end()


def test_a_leader_of_go_dqlite_gets_rows_in_one_transaction(demo, tmp_path):
    with closing(libdqlitepy.connect(addresses=[demo.address], database="app.db", autocommit=True)) as db:
        db.executescript("CREATE TABLE t(a); INSERT INTO t VALUES ('original'); CREATE VIRTUAL TABLE old USING fts5(a)")
        with pytest.raises(libdqlitepy.Error, match="virtual table.*nothing was changed"):
            db.restore(make_file(tmp_path / "virtual.db", EVERYTHING), replace=True)
        source = large_file(tmp_path / "in.db", 9)

        def cancel_late(done, total):
            # The library drops reports that come within 20 ms of the previous one, and a restore can end in that time.
            time.sleep(0.02)
            return done > total * 0.6

        with pytest.raises(libdqlitepy.Error, match="progress callback"):
            db.restore(source, cancel_late, replace=True)
        assert rows(db) == ["original"]
        db.restore(source, replace=True, safety_copy=tmp_path / "before.db")
        db.dump(tmp_path / "out.db")
    assert content(tmp_path / "out.db") == content(source)
    assert content(tmp_path / "before.db")[0]["t"] == [("original",)]


def test_a_member_of_go_dqlite_replicates_a_restore_unless_it_could_not_start_again(demo, tmp_path):
    with libdqlitepy.Node(support.free_address(), tmp_path / "ours", cluster=[demo.address]) as ours:
        with libdqlitepy.Client([demo.address]) as client:
            theirs = next(member.id for member in client.cluster() if member.address == demo.address)
            client.assign(ours.id, 0)
            client.transfer(ours.id)
            with closing(libdqlitepy.connect(ours, "app.db", autocommit=True)) as db:
                with pytest.raises(libdqlitepy.Error, match=f"{demo.address} runs go-dqlite.*nothing was changed"):
                    db.restore(make_file(tmp_path / "foreign.db", FOREIGN))
                db.restore(large_file(tmp_path / "large.db", 35))
                db.restore(make_file(tmp_path / "in.db", EVERYTHING), replace=True)
                client.transfer(theirs)
                db.dump(tmp_path / "out.db")
    assert content(tmp_path / "out.db") == content(tmp_path / "in.db")


@pytest.mark.long
@pytest.mark.skipif("RESTORE_MEGABYTES" not in os.environ, reason="RESTORE_MEGABYTES=3000 takes minutes and 12 GB of disk")
def test_gigabytes_out_and_in(db, tmp_path):
    source = large_file(tmp_path / "in.db", int(os.environ["RESTORE_MEGABYTES"]))
    db.restore(source, replace=True, empty_first=True, safety_copy=tmp_path / "before.db")
    db.dump(tmp_path / "out.db")
    assert content(tmp_path / "before.db")[0] == {"t": [("original",)]}
    with source.open("rb") as one, (tmp_path / "out.db").open("rb") as other:
        one.seek(100), other.seek(100)
        while piece := one.read(1 << 24):
            assert piece == other.read(1 << 24)
        assert not other.read(1)
