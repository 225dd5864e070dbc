"""The clients on a member's host neither keep nor commit the pages of that member's wrong copy."""

from contextlib import closing, contextmanager
from functools import partial

import pytest
from support import wait_until
from support.harness import SLOW_TIMERS
from support.metrics import metric_values
from support.sharing import Interpreter, Raised
from support.storage import faulty_disk, fill, stored

from .page_files import OFTEN, ROW, falsify, fill_and_save

READ = f"SELECT substr(filling, 1, {len(ROW)}) AS start FROM t WHERE id = 700"
RIGHT, WRONG = ROW.decode(), ROW.decode().upper()
REPAIRED = "its databases were made equal"


@contextmanager
def differing(work, has_faulty_disk=False, right=ROW):
    """Yields a follower with a wrong row, and a stopped member without which no majority contradicts that follower."""
    variables = faulty_disk(work) if has_faulty_disk else {}
    # An election would add a log entry, which makes every client ask again.
    with stored(work, ["memory"] * 3, variables, snapshot_params=OFTEN, snapshot_compression=0, **SLOW_TIMERS) as cluster:
        if has_faulty_disk:
            # With one differing database, a second attempt to repair would find its page in memory and need no disk.
            with closing(cluster.connect("second.db")) as connection:
                fill(connection, 3)
        fill_and_save(cluster)
        follower, third = cluster.followers()
        third.kill()
        follower.options["shared"] = 1
        if has_faulty_disk:
            follower.variables["DQLITEPY_STORAGE"] = "file"
        falsify(follower, right)
        # The members compare their checksums for the last change. A restart forgets those before the member's snapshot.
        with closing(cluster.connect("other.db")) as connection:
            connection.execute("CREATE TABLE o(a)")
        cluster.settle(roles=False)
        yield follower, third


def extension_beside(origin, node, read_mode="linearizable", name="test.db"):
    """Returns a process whose connection `c` uses the SQLite extension on the node's host."""
    uri = f"file:{name}?vfs=dqlitepy&cluster={node.cluster.list}&local_node={node.address}&read_mode={read_mode}"
    process = origin.fork()
    process(f"import sqlite3; db.register_vfs(); c = sqlite3.connect({uri!r}, uri=True, isolation_level=None)")
    return process


def row_in(process):
    return process(f"c.execute({READ!r}).fetchall()[0][0]")


def row_in_process_of(node):
    # After a request for any database, the node tells all readers in its process which index it has applied.
    node.worker.ok("sqlite_query", sql="SELECT * FROM o", db="other.db")
    return node.worker.ok("sqlite_query", sql=READ)[0]["start"]


def cache_wrong_row(read):
    wait_until(lambda: read() == WRONG, 30)
    # A client attaches to the node's shared memory only when it repeats its reads.
    for _ in range(20):
        read()


@pytest.mark.long
def test_the_extension_reads_the_right_row_after_a_repair(tmp_path):
    with differing(tmp_path) as (follower, third), closing(Interpreter()) as origin:
        linearizable, bounded = (extension_beside(origin, follower, mode) for mode in ("linearizable", "bounded:3600000"))
        follower.worker.ok("sqlite_attach")
        readers = {
            "linearizable": lambda: row_in(linearizable),
            "bounded": lambda: row_in(bounded),
            "in the node's process": lambda: row_in_process_of(follower),
        }
        for read in readers.values():
            cache_wrong_row(read)
        third.start()
        follower.wait_for_log(REPAIRED)
        assert {name: read() for name, read in readers.items()} == dict.fromkeys(readers, RIGHT)


@pytest.mark.long
def test_a_worker_reads_the_right_row_after_a_repair(tmp_path):
    with differing(tmp_path) as (follower, third), closing(Interpreter()) as worker:
        keys = {"dir": str(follower.dir), "address": follower.address, "cluster": follower.cluster.list}
        worker(f"c = db.open('test.db', autocommit=True, read_mode='bounded:3600000', **{keys})")
        cache_wrong_row(lambda: row_in(worker))
        assert sum(metric_values(worker("db.metrics()"), "worker_reads_total")) > 0
        third.start()
        # An idle worker would ask the node anyway, because it trusts its cache for only a second.
        wait_until(lambda: row_in(worker) and REPAIRED in follower.log(), 60)
        assert row_in(worker) == RIGHT


def writer_with_wrong_row(origin, follower):
    writer = extension_beside(origin, follower)
    # The first answer of each node empties the cache.
    writer("c.executescript('BEGIN IMMEDIATE; ROLLBACK')")
    cache_wrong_row(lambda: row_in(writer))
    return writer


def row_after_an_update(writer, cluster):
    writer("c.execute('UPDATE t SET round = 1 WHERE id = 700')")
    with closing(cluster.connect()) as connection:
        return connection.execute(READ).fetchall()[0][0]


def test_the_extension_stores_the_right_row_after_a_repair(tmp_path):
    with differing(tmp_path) as (follower, third), closing(Interpreter()) as origin:
        writer = writer_with_wrong_row(origin, follower)
        third.start()
        follower.wait_for_log(REPAIRED)
        assert row_after_an_update(writer, follower.cluster) == RIGHT


def test_the_extension_drops_a_wrong_row_during_a_repair(tmp_path):
    with differing(tmp_path, has_faulty_disk=True) as (follower, third), closing(Interpreter()) as origin:
        writer = writer_with_wrong_row(origin, follower)
        # The repair lasts for as long as the disk is full. Meanwhile the leader confirms the writer's version.
        follower.fault("is-full").touch()
        third.start()
        follower.wait_for_log("repairing its databases from")
        assert (row_in(writer), row_after_an_update(writer, follower.cluster)) == (RIGHT, RIGHT)


@pytest.mark.parametrize("begin", ["", "BEGIN IMMEDIATE;", "BEGIN; SELECT count(*) FROM t;"])
@pytest.mark.parametrize("change", ["", "PRAGMA user_version = 1000"])
def test_the_extension_stores_no_wrong_row_before_a_repair(tmp_path, begin, change):
    with differing(tmp_path) as (follower, _), closing(Interpreter()) as origin, closing(follower.cluster.connect()) as leader:
        writer = writer_with_wrong_row(origin, follower)
        leader.executescript(change)
        script = f"{begin} UPDATE t SET round = 1 WHERE id = 700; {'COMMIT' if begin else ''}"
        if "SELECT" in begin:
            # The program has read wrong rows, so its transaction must begin again.
            with pytest.raises(Raised, match="locked"):
                writer(f"c.executescript({script!r})")
            writer("c.rollback()")
        writer(f"c.executescript({script!r})")
        assert leader.execute(READ.replace("AS start", ", round")).fetchall() == [(RIGHT, 1)]


def test_the_extension_fetches_no_wrong_page_under_the_lock(tmp_path):
    with differing(tmp_path) as (follower, _), closing(Interpreter()) as origin:
        # This reader shows that the follower serves its copy.
        cache_wrong_row(partial(row_in, extension_beside(origin, follower)))
        writer = extension_beside(origin, follower)
        writer("c.execute('BEGIN IMMEDIATE').close()")
        assert row_in(writer) == RIGHT


def test_the_extension_stores_no_database_that_only_the_follower_has(tmp_path):
    with differing(tmp_path, right=b"test.db") as (follower, _), closing(Interpreter()) as origin:
        writer = extension_beside(origin, follower, name="TEST.DB")
        writer("c.executescript('BEGIN IMMEDIATE; ROLLBACK')")
        # With a later log index, the follower's answer is the newest that the cache has.
        with closing(follower.cluster.connect("other.db")) as connection:
            connection.execute("INSERT INTO o VALUES (1)")
        wait_until(lambda: writer("c.execute('SELECT name FROM sqlite_schema').fetchall()"), 30)
        writer("c.execute('VACUUM').close()")
        with closing(follower.cluster.connect("TEST.DB")) as connection:
            assert connection.execute("SELECT name FROM sqlite_schema").fetchall() == []
