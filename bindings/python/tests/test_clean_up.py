"""A program's own clean-up finds its objects usable, in whatever way Python ends them, and close() ends a node."""

import socket
from concurrent.futures import ThreadPoolExecutor

import pytest
from support import NODE_TIMEOUT, before_timer, free_address, run_python, wait_until
from support.network import host_and_port

import libdqlitepy as db

ENDINGS = """
import atexit, gc, sys, threading, typing, weakref
atexit.register(lambda: save(early, "atexit"))
import libdqlitepy as db
address, database = sys.argv[1:]

def connect():
    connection = db.connect(addresses=address, database=database)
    connection.execute("SELECT ?", [0]).fetchall()  # a cached statement
    return connection, db.Client([address])

def save(objects, name):
    connection, client = objects
    assert client.leader() == address
    with connection:
        connection.execute("INSERT INTO t VALUES (?)", connection.execute("SELECT ?", [name]).fetchone())
    connection.close()

class Store:
    def __init__(self, objects, name):
        self.objects, self.name = objects, name
        self.cycle = self if "cycle" in name else None
    def __del__(self):
        save(self.objects, self.name)

def generator(objects, name, cycle):
    try:
        yield
    finally:
        save(objects, name)

def suspended(name):
    cycle = []
    cycle.append(generator(connect(), name, cycle))
    next(cycle[0])
    return cycle

typing.Optional[Store]  # a cache of that module now refers to these globals
early, local = connect(), threading.local()
Store(connect(), "last reference"), Store(connect(), "cycle"), suspended("generator")
gc.collect()
threading.Thread(target=lambda: setattr(local, "store", Store(connect(), "thread"))).start()
weakref.finalize(local, save, connect(), "finalize")
kept = Store(connect(), "exit"), Store(connect(), "cycle at exit"), suspended("generator at exit")
"""


def test_finalizers_use_their_connection(node, database, connection):
    connection.executescript("CREATE TABLE t (name)")
    assert run_python(ENDINGS, node.address, database) == (0, "", "")
    assert connection.execute("SELECT count(DISTINCT name) FROM t").fetchone() == (9,)


LATE_COMMIT = """
import asyncio, sys, typing
import libdqlitepy as db

class Store:
    def __del__(self):
        self.connection.commit()

store: typing.Optional[Store] = Store()
store.connection = db.connect(addresses=sys.argv[1], database=sys.argv[2])
store.connection.execute("CREATE TABLE t AS SELECT 7")
"""


def test_a_global_commits_the_main_threads_changes_at_exit(node, database, connection):
    assert run_python(LATE_COMMIT, node.address, database) == (0, "", "")
    assert connection.execute("SELECT * FROM t").fetchall() == [(7,)]


AFTER_THE_MODULES = """
import logging, os, sys
import libdqlitepy as db

class Store:
    def __del__(self, write=os.write):
        self.connection.commit()
        self.connection.close()
        write(1, b"closed")
        self.other.execute("INSERT INTO t VALUES (8)")

class Handler(logging.Handler):
    def emit(self, record): ...

{}
store = Store()
store.connection, store.other = (db.connect(addresses=sys.argv[1], database=sys.argv[2]) for _ in range(2))
store.connection.execute("CREATE TABLE t AS SELECT 7")
"""


@pytest.mark.parametrize("holder", ["sys.excepthook = lambda *_: None", "logging.root.addHandler(Handler())"])
def test_a_global_commits_after_python_has_emptied_the_modules(node, database, connection, holder):
    code, output, complaint = run_python(AFTER_THE_MODULES.format(holder), node.address, database)
    assert connection.execute("SELECT * FROM t").fetchall() == [(7,)]
    assert (code, output) == (0, "closed")
    assert "its changes are not committed" in complaint


LATE_CLOSE = """
import atexit, sys
def close(node):
    db.connect(node).execute("SELECT 1")
    handle = node.handle
    node.close()
    print(db._library.lib.dqlitepy_node_interrupt(handle) == db.errors.NOTFOUND)
atexit.register(lambda: close(first))
import libdqlitepy as db

class Service:
    def __del__(self):
        close(self.node)

first, service = db.Node(sys.argv[1], sys.argv[3] + "/1"), Service()
service.node = db.Node(sys.argv[2], sys.argv[3] + "/2")
first.start(), service.node.start()
"""


def test_a_node_is_closed_at_exit(tmp_path):
    assert run_python(LATE_CLOSE, free_address(), free_address(), tmp_path) == (0, "True\nTrue\n", "")


def is_listening(address):
    with socket.socket() as probe:
        return probe.connect_ex(host_and_port(address)) == 0


def test_close_ends_a_node_whose_other_objects_are_lost(address, tmp_path):
    for _ in range(3):
        node = db.Node(address, tmp_path)
        node.cycle = node
        node.start()
    with db.Node(address, tmp_path):
        pass
    assert db.connect(node).execute("SELECT 1").fetchone() == (1,)
    db.Node(address, tmp_path).start()
    node.close()
    assert not is_listening(address)


@pytest.fixture
def pair(tmp_path):
    addresses = [free_address(), free_address()]
    nodes = [db.Node(address, tmp_path / str(number), cluster=addresses) for number, address in enumerate(addresses)]
    with ThreadPoolExecutor(2) as threads, db.Client(addresses) as client:
        list(threads.map(db.Node.start, nodes))
        wait_until(lambda: [member.role for member in client.cluster()] == [db.VOTER] * 2, 60)
    yield nodes
    for node in nodes:
        node.close()


def test_close_makes_a_handover(pair):
    pair[0].close()
    db.connect(pair[1]).executescript("CREATE TABLE t (a)")


@pytest.mark.parametrize("stopped", [0, 1])
def test_close_does_not_wait_for_a_lost_majority(pair, stopped):
    pair[stopped].stop()
    with before_timer(NODE_TIMEOUT):
        pair[1 - stopped].close()
