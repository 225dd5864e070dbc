"""Searches, PRAGMAs, large values and the writes that follow a search table's change need no thread of the pool."""

import signal
import socket
import sqlite3
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress

import libdqlitepy as db
import pytest
from support import wait_until
from support.sql_threads import POOL, ProcessorTime, by_pool

NUMBERS = "WITH RECURSIVE s(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM s WHERE i < {})"
SCHEMA = f"""
    CREATE VIRTUAL TABLE doc USING fts5(title, body);
    CREATE VIRTUAL TABLE old USING fts4(body);
    CREATE VIRTUAL TABLE place USING rtree(id, x0, x1);
    CREATE TABLE page (id INTEGER PRIMARY KEY, body UNIQUE);
    {NUMBERS.format(300)} INSERT INTO doc SELECT 'w' || (i % 70), 'all w' || (i % 50) || ' w' || (i % 50) FROM s;
    INSERT INTO old SELECT body FROM doc;
    {NUMBERS.format(300)} INSERT INTO place SELECT i, i, i + 1 FROM s;
    INSERT INTO page VALUES (1, json_array(printf('%.*c', 30000, 'a'), 7)), (2, zeroblob(100000));
"""
READS = [
    "SELECT rowid FROM doc WHERE doc MATCH 'w7' LIMIT 10",
    "SELECT title FROM doc('w7') ORDER BY rank",
    "SELECT highlight(doc, 1, '[', ']') FROM doc('w7') ORDER BY bm25(doc), rowid",
    "SELECT rowid FROM old WHERE old MATCH 'w7'",
    "SELECT id FROM place WHERE x0 > 10 AND x1 < 20 ORDER BY id",
    "SELECT body FROM page WHERE id = 1",
    "SELECT substr(body, 90000) FROM page WHERE id = 2",
    "SELECT length(body), json_extract(body, '$[1]') FROM page WHERE id = 1",
    "PRAGMA table_info(page)",
    "PRAGMA main.index_list(page)",
    "PRAGMA temp.table_xinfo(page)",
    "PRAGMA user_version",
]
ENDLESS = "SELECT count(*) FROM place a, place b, place c, doc('all') d, doc('all') e"


@pytest.fixture
def member(tmp_path, address):
    with db.Node(address, tmp_path) as node:
        with closing(db.connect(node, autocommit=True)) as connection:
            connection.executescript(SCHEMA)
        yield node


@pytest.fixture
def ours(member):
    with closing(db.connect(member, autocommit=True)) as connection:
        yield connection


def wait_for_a_run_without_pool(work):
    """On a busy machine, a short statement may take too long, or meet the loop while that is awake."""
    wait_until(lambda: by_pool(lambda: [work() for _ in range(3)]) == 0, 20, "a run without the pool")


def test_short_reads_stay_on_the_callers_thread(ours):
    with closing(sqlite3.connect(":memory:")) as plain:
        plain.executescript(SCHEMA)
        for sql in READS:
            expected = plain.execute(sql).fetchall()

            def read(sql=sql, expected=expected):
                assert ours.execute(sql).fetchall() == expected, sql

            wait_for_a_run_without_pool(read)


@pytest.mark.parametrize("change", ["doc VALUES ('a', 'b')", "old VALUES ('a')", "place VALUES (NULL, 1, 2)"])
def test_writes_after_the_change_of_a_search_table_need_no_pool(ours, change):
    ours.execute("BEGIN")
    ours.execute(f"INSERT INTO {change}")
    wait_for_a_run_without_pool(lambda: ours.execute("INSERT INTO page (body) VALUES (NULL)"))
    ours.execute("COMMIT")
    assert ours.execute(f"SELECT count(*) FROM {change.split()[0]}").fetchall() == [(301,)]
    assert ours.execute("PRAGMA integrity_check").fetchall() == [("ok",)]


def test_a_search_of_another_process_never_runs_on_the_loop(member, address):
    with closing(db.connect(addresses=address)) as outside:
        outside.execute(READS[0]).fetchall()
        assert all(by_pool(lambda: outside.execute(READS[0]).fetchall()) for _ in range(10))


def test_a_search_that_is_stopped_keeps_the_ranking_of_its_table(ours):
    """The setting is too large for an attempt, so FTS5 fails in the middle of loading it. A rollback makes FTS5 load it again."""
    ours.execute("INSERT INTO doc (doc, rank) VALUES ('rank', ?)", [f"bm25(50.0,{' ' * 20_000}0.1)"])
    search = "SELECT rowid, rank FROM doc('w7') ORDER BY rank, rowid"
    expected = ours.execute("SELECT rowid, bm25(doc, 50.0, 0.1) FROM doc('w7') ORDER BY 2, 1").fetchall()
    for number in range(5):
        ours.executescript("BEGIN; INSERT INTO doc VALUES ('a', 'b'); ROLLBACK")
        # Each text differs, because a statement whose attempts fail gets fewer attempts.
        assert ours.execute(search + ", rowid" * number).fetchall() == expected


def test_a_long_search_ends_by_its_deadline(member):
    with closing(db.connect(member, timeout=0.5)) as hurried, pytest.raises(db.OperationalError, match=r"time"):
        hurried.execute(ENDLESS).fetchall()


def test_a_signal_and_an_interrupt_reach_a_long_search(ours):
    """Python writes to the socket as soon as the caller's thread has received the signal."""
    caller, has_ended, received = threading.get_ident(), threading.Event(), []
    reader, writer = socket.socketpair()
    reader.settimeout(10)
    writer.setblocking(False)

    def disturb():
        with suppress(TimeoutError):
            pool = ProcessorTime(POOL)
            wait_until(lambda: pool.seconds() > 0.02)
            signal.pthread_kill(caller, signal.SIGUSR1)
            received.extend(reader.recv(1))
        while not has_ended.wait(0.001):
            ours.interrupt()

    handler, descriptor = (signal.signal(signal.SIGUSR1, lambda *_: None), signal.set_wakeup_fd(writer.fileno()))
    with reader, writer, ThreadPoolExecutor(1) as threads:
        threads.submit(disturb)
        try:
            with pytest.raises(db.OperationalError, match="interrupt"):
                ours.execute(ENDLESS).fetchall()
        finally:
            has_ended.set()
            signal.set_wakeup_fd(descriptor)
            signal.signal(signal.SIGUSR1, handler)
    assert received == [signal.SIGUSR1]
    assert ours.execute("SELECT count(*) FROM doc('all')").fetchall() == [(300,)]


def test_a_thread_with_a_small_stack_can_search(member):
    found = []

    def search():
        with closing(db.connect(member)) as connection:
            for _ in range(5):
                nested = "(" * 90 + "w7" + " OR w7)" * 90
                found.extend(connection.execute("SELECT count(*) FROM doc(?)", [nested]).fetchone())

    former = threading.stack_size(128 << 10)
    try:
        thread = threading.Thread(target=search)
        thread.start()
    finally:
        threading.stack_size(former)
    thread.join()
    assert found == [10] * 5
