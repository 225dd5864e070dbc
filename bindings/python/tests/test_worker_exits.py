"""Reads of the other workers, when the one that runs the host's node ends (docs/using/reads.md)."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress

import pytest
from support import ROOT, free_address, wait_until
from support.sharing import Interpreter, Raised, is_leaving, runner
from web_servers import WebServer

import libdqlitepy as db

TABLES = "CREATE TABLE counter AS SELECT 0 AS n; CREATE TABLE other AS SELECT 0 AS n; CREATE TABLE wide (a)"
INCREMENT = "UPDATE counter SET n = n + 1"
READ = "c.execute('SELECT n FROM counter').fetchone()[0]"
REPLAYS = "sum(metric_values(db.metrics(), 'replays_total'))"
COPY_READS = "sum(metric_values(db.metrics(), 'linearizable_reads_total'))"
WIDE = "WITH RECURSIVE s(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM s LIMIT 3000) SELECT i, zeroblob(1000) FROM s"


@pytest.fixture
def cluster(tmp_path):
    """A connection to a leader, and the settings of a further host."""
    addresses = [free_address(), free_address()]
    with (
        db.Node(addresses[0], tmp_path / "leader", voters=1) as node,
        closing(db.connect(node, "app.db", autocommit=True)) as leader,
    ):
        leader.executescript(TABLES)
        yield leader, {"dir": str(tmp_path / "node"), "address": addresses[1], "cluster": addresses, "voters": 1}


@pytest.fixture
def workers(cluster):
    """The process that runs that host's node, and another, whose transaction has read the counter from the copy."""
    with closing(Interpreter()) as first:
        first(f"sys.path.append({str(ROOT / 'tests')!r}); from support.metrics import metric_values")
        second = first.fork()
        for worker in first, second:
            worker(f"c = db.open('app.db', autocommit=True, **{cluster[1]!r}); {READ}")
        wait_until(lambda: second(f"{COPY_READS} < ({READ}, {COPY_READS})[1]"))
        second("c.execute('BEGIN READ ONLY')")
        assert second(READ) == 0
        yield first, second


def test_a_read_only_transaction_on_the_copy_is_replayed(cluster, workers):
    first, second = workers
    cluster[0].execute("UPDATE other SET n = 1")
    first.kill()
    assert (second(READ), second(REPLAYS)) == (0, 1)
    cluster[0].execute(INCREMENT)
    assert second(READ) == 0
    with pytest.raises(Raised, match="READ ONLY"):
        second(f"c.execute({INCREMENT!r})")
    second("c.commit()")
    assert second(READ) == 1


@pytest.mark.long
@pytest.mark.parametrize("has_changed", [False, True])
def test_its_open_cursor_continues_unless_a_result_has_changed(cluster, workers, has_changed):
    first, second = workers
    second(f"rows = c.execute({WIDE!r}); rows.fetchone()")
    if has_changed:
        cluster[0].execute(INCREMENT)
    first.kill()
    if has_changed:
        with pytest.raises(Raised, match="could not be replayed"):
            second("len(rows.fetchall())")
    else:
        assert second("[i for i, _ in rows] == list(range(2, 3001))")
    second("c.rollback()")
    assert second(READ) == has_changed


@pytest.mark.parametrize("end", ["db.shutdown()", pytest.param("sys.exit()", marks=pytest.mark.long)])
def test_an_orderly_end_waits_for_it(cluster, workers, tmp_path, end):
    first, second = workers
    # No replay could hide this change.
    cluster[0].execute(INCREMENT)
    first.send(end)
    wait_until(lambda: is_leaving(tmp_path / "node") or runner(tmp_path / "node") != first.pid)
    assert second(READ) == 0
    second("c.commit()")
    wait_until(lambda: runner(tmp_path / "node") == second.pid)
    assert (second(READ), second(REPLAYS)) == (1, 0)


REPORTS = """
import contextlib, os, time
import libdqlitepy, libdqlitepy.sqlite3

def wsgi(environment, respond):
    with contextlib.closing({connect}) as c, contextlib.closing({connect}) as writer:
        if environment["PATH_INFO"] == "/create":
            c.executescript({tables!r})
        c.execute({begin!r})
        before = c.execute("SELECT n FROM counter").fetchall()
        writer.executescript("BEGIN IMMEDIATE; UPDATE counter SET n = n + 1; UPDATE other SET n = n + 1; COMMIT")
        time.sleep(float(environment["QUERY_STRING"]))
        # This page changes with the counter, and the transaction has not read it yet.
        assert c.execute("SELECT n FROM other").fetchall() == before
        c.rollback()
    respond("200 OK", [])
    return [b"%d" % os.getpid()]
"""
WAYS = {
    "sqlite3": ("libdqlitepy.sqlite3.connect('app.db', isolation_level=None, timeout=60, **{})", "BEGIN"),
    "open": ("libdqlitepy.open('app.db', autocommit=True, **{})", "BEGIN READ ONLY"),
}


@pytest.mark.long
@pytest.mark.parametrize("threads", [1, 3])
@pytest.mark.parametrize("way", WAYS)
@pytest.mark.parametrize("host", ["lone", "follower"])
def test_gunicorn_fails_no_read_when_it_replaces_workers(request, tmp_path, host, way, threads):
    keys = {"dir": "node", "address": free_address()} if host == "lone" else request.getfixturevalue("cluster")[1]
    connect, begin = WAYS[way]
    (tmp_path / "app.py").write_text(REPORTS.format(connect=connect.format(keys), begin=begin, tables=TABLES))
    command = "gunicorn --bind {host}:{port} --workers 3 --max-requests 6 --max-requests-jitter 6 app:wsgi"
    with closing(WebServer(f"{command} --threads {threads}", tmp_path)) as server, ThreadPoolExecutor(5) as pool:

        def ask(seconds):
            # A worker with threads drops the connections that it has accepted before its exit.
            with suppress(ConnectionError):
                server.ask(f"/?{seconds}")
            return runner(tmp_path / "node")

        server.wait_for("Listening at")
        server.ask("/create?0" if host == "lone" else "/?0")
        runners = set(pool.map(ask, [0, 0.05, 0.2, 0.01, 0.9] * 30))
        assert "Traceback" not in server.log(), server.log()
        assert len(runners - {None}) > 3
