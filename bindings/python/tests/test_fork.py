"""Forked children of a process that has a node and connections."""

import json
import socket
import subprocess
import sys
import urllib.request

import pytest
from support import free_address, run_python

# Each test forks in an interpreter of its own, so that no child runs pytest's code.
PARENT = """
import asyncio, gc, multiprocessing, os, signal, sys, threading
import libdqlitepy as db
from libdqlitepy import aio

def in_child(body):
    if (child := os.fork()) == 0:
        signal.alarm(50)
        body()
        sys.exit()
    assert os.waitpid(child, 0)[1] == 0

def is_refused(call):
    try:
        call()
    except db.ProgrammingError as error:
        return "forked" in str(error)

address, directory = sys.argv[1:3]
node = db.Node(address, directory)
node.start()
connection = db.connect(node, autocommit=True)
connection.execute("CREATE TABLE t(a)")
"""
PRINT_ROWS = '\nprint([a for a, in connection.execute("SELECT a FROM t ORDER BY a")])'
QUIET = {"PYTHONWARNINGS": "ignore::DeprecationWarning"}  # Python's own, about forks beside threads


@pytest.fixture
def rows_after(address, tmp_path):
    def rows_after(code, *arguments):
        status, out, err = run_python(
            PARENT + code + PRINT_ROWS, address, tmp_path / "node", *arguments, seconds=120, variables=QUIET
        )
        assert (status, err) == (0, "")
        return json.loads(out)

    return rows_after


def test_a_child_opens_connections(rows_after):
    code = """
async def insert():
    async with aio.connect(node, autocommit=True) as own:
        await own.execute("INSERT INTO t VALUES(3)")

def child():
    db.connect(node, autocommit=True, timeout=30).execute("INSERT INTO t VALUES(1)")
    db.connect(addresses=address, autocommit=True).execute("INSERT INTO t VALUES(2)")
    asyncio.run(insert())
    assert db.Client([address]).leader() == address
in_child(child)
"""
    assert rows_after(code) == [1, 2, 3]


def test_inherited_objects_are_refused_and_closing_them_does_nothing(rows_after):
    code = """
async def open_async():
    return await aio.connect(node)
other = asyncio.run(open_async())
inside, finish = threading.Event(), threading.Event()

def hold(connection):
    connection.execute("INSERT INTO t VALUES(1)")
    inside.set()
    finish.wait()
thread = threading.Thread(target=connection.run_transaction, args=(hold,), daemon=True)
thread.start()
inside.wait()

def child():
    assert is_refused(lambda: connection.execute("SELECT 1"))
    assert is_refused(connection.commit) and is_refused(connection.rollback) and is_refused(node.stop)
    assert is_refused(lambda: asyncio.run(other.execute_fetchall("SELECT 1")))
    connection.close(), other.terminate(), node.close()
    gc.collect()
in_child(child)
finish.set()
thread.join()
assert asyncio.run(other.execute_fetchall("SELECT a FROM t")) == [(1,)]
"""
    assert rows_after(code) == [1]


def test_a_pool_of_processes(rows_after):
    code = """
def insert(number):
    db.connect(node, autocommit=True).execute("INSERT INTO t VALUES(?)", [number])
with multiprocessing.get_context("fork").Pool(3) as pool:
    pool.map(insert, range(12))
"""
    assert rows_after(code) == list(range(12))


@pytest.mark.parametrize("ping", ["", "ping"])
def test_sqlalchemy_replaces_the_connections_in_its_pools(rows_after, ping):
    code = """
from sqlalchemy import create_engine
from sqlalchemy.ext.asyncio import create_async_engine
options = {"connect_args": {"node": node}, "pool_pre_ping": bool(sys.argv[3])}
engine, async_engine = create_engine("libdqlitepy://", **options), create_async_engine("libdqlitepy://", **options)

async def insert():
    async with async_engine.begin() as pooled:
        await pooled.exec_driver_sql("INSERT INTO t VALUES(2)")

def use_both():
    with engine.begin() as pooled:
        pooled.exec_driver_sql("INSERT INTO t VALUES(1)")
    asyncio.run(insert())
use_both(), in_child(use_both), use_both()
"""
    assert rows_after(code, ping) == [1, 1, 1, 2, 2, 2]


def test_a_child_runs_a_node_and_still_logs(rows_after):
    code = """
import logging, time
heard, logger = [], logging.Logger("library")
logger.handle = lambda record: heard.append(record.getMessage())
db.log_to(logger)

def child():
    with db.Node(sys.argv[3], directory + "-child") as own:
        assert db.connect(own).execute("SELECT count(*) FROM sqlite_schema").fetchall() == [(0,)]
    # Another thread delivers the messages, and log_to(None) waits only a second for it.
    deadline = time.monotonic() + 30
    while not any(sys.argv[3] in message for message in heard):
        assert time.monotonic() < deadline, heard
        time.sleep(0.01)
    db.log_to(None)
in_child(child)
"""
    assert rows_after(code, free_address()) == []


@pytest.mark.parametrize("place", ["node", "directory", "process"])
def test_a_child_keeps_the_certificate(rows_after, certificate, place):
    code = """
import shutil, socket
place, files = sys.argv[3], sys.argv[5:]
directory += "-tls"
os.mkdir(directory)
if place == "directory":
    for file in files:
        shutil.copy(file, directory)
if place == "process":
    db.set_tls(db.Tls(*files))
secure = db.Node(sys.argv[4], directory, tls=db.Tls(*files) if place == "node" else None)
secure.start()

async def select():
    async with aio.connect(secure) as own:
        return await own.execute_fetchall("SELECT 1")

def child():
    assert db.connect(secure, timeout=30).execute("SELECT 1").fetchall() == asyncio.run(select()) == [(1,)]
    # A node of the same host may be reached without TLS, so a listener shows what a connection begins with.
    with socket.create_server(("127.0.0.1", 0)) as listener:
        secure.address = f"127.0.0.1:{listener.getsockname()[1]}"
        try:
            db.connect(secure, timeout=3)
        except db.OperationalError:
            assert listener.accept()[0].recv(1) == b"\\x16"
        else:
            os._exit(1)
in_child(child)
"""
    assert rows_after(code, place, free_address(), certificate.certificate, certificate.key) == []


SITE = """
import json, os
import libdqlitepy as db
from sqlalchemy import create_engine

node = db.Node(os.environ["NODE"], "node")
node.start()
engine = create_engine("libdqlitepy://", connect_args={"node": node})
with engine.begin() as connection:
    connection.exec_driver_sql("CREATE TABLE visits(worker)")

def application(_environment, respond):
    with engine.begin() as connection:
        connection.exec_driver_sql("INSERT INTO visits VALUES(?)", (os.getpid(),))
    counts = db.connect(node).execute("SELECT count(*), count(DISTINCT worker) FROM visits").fetchone()
    respond("200 OK", [])
    return [json.dumps(counts).encode()]
"""


@pytest.mark.long
def test_gunicorn_with_preload(address, tmp_path, monkeypatch):
    """Each worker ends after two requests, so the master forks again and again while its node is in use."""
    (tmp_path / "visits.py").write_text(SITE)
    monkeypatch.setenv("NODE", address)
    monkeypatch.setenv("HOME", str(tmp_path))  # for gunicorn's own files
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    with socket.create_server(("127.0.0.1", 0)) as listener:
        command = f"-m gunicorn --preload --workers 3 --max-requests 2 --bind fd://{listener.fileno()} visits"
        server = subprocess.Popen([sys.executable, *command.split()], cwd=tmp_path, pass_fds=[listener.fileno()])
        url = f"http://127.0.0.1:{listener.getsockname()[1]}/"
    try:
        for number in range(1, 13):
            with opener.open(url, timeout=120) as answer:
                visits, workers = json.load(answer)
            assert visits == number
        assert workers >= 6
    finally:
        server.terminate()
        assert server.wait(60) == 0
