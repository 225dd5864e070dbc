"""Counts the wake-ups of threads and the log entries that an ORM's statements cost. The machine's load changes neither."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from functools import partial
from pathlib import Path

import libdqlitepy as db
import pytest
import sqlite_vec
from support import free_address
from support.sql_threads import POOL, by_pool
from support.storage import faulty_disk, fill, stored
from support.waiting import wait_until

from .page_files import checkpoint

COLUMNS = [f'"field_{number}"' for number in range(32)]
SCHEMA = f"""
    CREATE TABLE "shop_order" (id INTEGER PRIMARY KEY AUTOINCREMENT, {", ".join(f"{it} varchar(50) NOT NULL" for it in COLUMNS)});
    CREATE INDEX by_first ON "shop_order" ({COLUMNS[0]});
"""
INSERT = f'INSERT INTO "shop_order" ({", ".join(COLUMNS)}) VALUES ({", ".join("?" * 32)}) RETURNING id'
UPDATE = f'UPDATE "shop_order" SET {", ".join(f"{it} = ?" for it in COLUMNS)} WHERE id = 1'
ROW = ["some text"] * 32
WRITERS = 16
RUNS = 30


@pytest.fixture(scope="module", params=["memory", "file", "extension"])
def shop(request, tmp_path_factory):
    options = {"extensions": [sqlite_vec.loadable_path()]} if request.param == "extension" else {"storage": request.param}
    with db.Node(free_address(), tmp_path_factory.mktemp("node"), busy_timeout_ms=60_000, **options) as node:
        with closing(db.connect(node, "test.db", autocommit=True)) as connection:
            connection.executescript(SCHEMA)
            connection.execute(INSERT, ROW).fetchall()
            connection.execute("ANALYZE")
        yield node


def connect(address):
    return closing(db.connect(addresses=[address], database="test.db", autocommit=True))


def check_wakes_no_pool(run):
    """Each statement on the pool costs a wake-up. The few allowed ones are for threads that end, and for the node's own jobs."""
    run()
    assert by_pool(lambda: [run() for _ in range(RUNS)]) < RUNS / 3


def test_a_select_by_key_changes_no_threads(shop):
    """After ANALYZE, SQLite compiles a search of the index again for each parameter."""
    with closing(db.connect(shop, "test.db", autocommit=True)) as connection:
        for width in (4, 8, 12, 16, 32):
            for key in ("id", COLUMNS[0]):
                sql = f'SELECT {", ".join(COLUMNS[:width])} FROM "shop_order" WHERE {key} = ?'
                check_wakes_no_pool(lambda sql=sql: connection.execute(sql, (1,)).fetchall())


def test_a_transaction_changes_no_threads(shop):
    def transaction():
        connection.execute("BEGIN IMMEDIATE")
        connection.execute(UPDATE, ROW)
        connection.execute("SAVEPOINT inner")
        [key] = connection.execute(INSERT, ROW).fetchall()
        connection.execute('DELETE FROM "shop_order" WHERE id = ?', key)
        connection.execute("RELEASE inner")
        connection.execute("COMMIT")

    for opened in (closing(db.connect(shop, "test.db", autocommit=True)), connect(shop.address)):
        with opened as connection:
            check_wakes_no_pool(transaction)


def last_index(node):
    """The metrics lack it while the event loop is busy."""
    return wait_until(lambda: node.metrics().get("dqlitepy_node_last_index"))["samples"][0]["value"]


def queue_writers(stack, address, writes):
    """Makes these calls wait for an open transaction, the first one in front. Returns its connection and their futures."""
    threads, client = stack.enter_context(ThreadPoolExecutor(len(writes))), stack.enter_context(db.Client([address]))
    holder, jobs = stack.enter_context(connect(address)), []
    holder.execute("BEGIN IMMEDIATE")
    for group in (writes[:1], writes[1:]):
        jobs.extend(map(threads.submit, group))
        wait_until(lambda: sum(it.state == "waiting" for it in client.sessions().sessions) == len(jobs))
    return holder, jobs


def test_wide_inserts_share_an_entry(shop):
    with ExitStack() as stack:
        writers = [stack.enter_context(connect(shop.address)) for _ in range(WRITERS)]
        holder, jobs = queue_writers(stack, shop.address, [lambda it=it: it.execute(INSERT, ROW).fetchone() for it in writers])
        holder.execute(INSERT, ROW).fetchall()
        before = last_index(shop)
        holder.execute("COMMIT")
        assert len({job.result() for job in jobs}) == WRITERS
        assert last_index(shop) - before <= 0.35 * WRITERS


@pytest.fixture
def cold(tmp_path):
    """A node that has read none of the rows of the table t."""
    with stored(tmp_path / "one", ["file"], faulty_disk(tmp_path), snapshot_params=[8, 8, 0]) as one:
        with closing(one.connect()) as connection:
            fill(connection, 1)
        checkpoint(one[1])
        one[1].options = {"busy_timeout": 60_000}
        one[1].restart()
        one[1].fault("is-cold").touch()
        yield one[1]


def test_writers_share_an_entry_after_cold_pages_and_beside_a_stalled_read(cold):
    def update(connection, key):
        return connection.execute("UPDATE t SET round = round + 1 WHERE id = ?", (key,)).rowcount

    with ExitStack() as stack:
        writers = [stack.enter_context(connect(cold.address)) for _ in range(WRITERS)]
        for key in range(2 * WRITERS):
            update(writers[key % WRITERS], 1 + 5 * key)
        keys = [250] + [1] * (WRITERS - 1)
        holder, (stalled, *others) = queue_writers(
            stack, cold.address, [partial(update, *it) for it in zip(writers, keys, strict=True)]
        )
        update(holder, 1)
        before = cold.cluster.status(cold)["last_index"]
        cold.fault("read-hangs").touch()
        try:
            holder.execute("COMMIT")
            assert all(job.result(20) == 1 for job in others) and not stalled.done()
        finally:
            cold.fault("read-hangs").unlink()
        assert stalled.result() == 1
        assert cold.cluster.status(cold)["last_index"] - before <= 0.35 * WRITERS


def test_only_the_pool_waits_for_a_stalled_disk_inside_a_transaction(cold):
    """On the caller's thread the statement would miss its deadline, and on the loop it would stop the node."""
    cold.open_db().exec("BEGIN")
    for key in range(1000, 1005):
        cold.exec(f"INSERT INTO t VALUES ({key}, 1, '')")
    hanging = cold.fault("read-hangs-now")
    cold.fault("read-hangs").touch()
    try:
        reply = cold.worker.send("exec", sql="UPDATE t SET round = round + 1 WHERE id IN (1000, 100)")
        thread = wait_until(lambda: hanging.exists() and hanging.read_text(), 30)
        assert Path(f"/proc/{thread}/comm").read_text().strip() == POOL
        with closing(cold.cluster.connect("other.db")) as other:
            other.execute("CREATE TABLE served (a)")
    finally:
        cold.fault("read-hangs").unlink()
    reply.ok()
    cold.exec("COMMIT")
    assert cold.query("SELECT sum(round) AS n FROM t") == [{"n": 7}]
