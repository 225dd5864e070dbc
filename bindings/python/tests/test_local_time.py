"""'localtime' and 'utc' mean the zone of the program that has a node, whichever member runs the statement."""

import os
from contextlib import closing

import pytest
from support import free_address
from support.seeds import chosen_seed
from support.sharing import Interpreter

import libdqlitepy as db

CONVERSIONS = "SELECT datetime(at, 'unixepoch', 'localtime'), datetime(at, 'unixepoch', 'utc') FROM t ORDER BY rowid"
HELPERS = f"""
import random, sqlite3, time

def switch(zone):
    os.environ["TZ"] = zone
    time.tzset()

def compare(seed):
    '''Returns whether a read, a write, a transaction's read and RETURNING agree with a local file.'''
    choose, changes_of_2024 = random.Random(seed), [1710048600, 1730608200]
    times = [(it + step,) for it in changes_of_2024 for step in (-1, 0)]
    times += [(choose.randint(-(2**32), 2**33),) for _ in range(200)]
    c, plain = db.open("app.db", **keys), sqlite3.connect(":memory:")
    for each in c, plain:
        each.executescript("DROP TABLE IF EXISTS t; DROP TABLE IF EXISTS u; CREATE TABLE t (at); CREATE TABLE u (a, b)")
        each.executemany("INSERT INTO t VALUES (?)", times)
        each.commit()
    read = c.execute({CONVERSIONS!r}).fetchall()
    c.execute({"INSERT INTO u " + CONVERSIONS!r})
    found = [read, *(c.execute(sql).fetchall() for sql in ("SELECT * FROM u", {CONVERSIONS!r}))]
    found.append(c.execute({"INSERT INTO u " + CONVERSIONS + " RETURNING *"!r}).fetchall())
    c.commit()
    c.close()
    return [it == plain.execute({CONVERSIONS!r}).fetchall() for it in found]
"""


def test_a_program_has_its_own_zone_on_every_node(tmp_path, monkeypatch):
    monkeypatch.setenv("PYTHONPATH", os.path.dirname(db.__path__[0]), prepend=os.pathsep)
    members = [free_address(), free_address()]
    with closing(Interpreter()) as origin:
        origin(HELPERS)
        leader, follower, worker = origin.fork(), origin.fork(), origin.fork()
        # The third process shares the follower's node.
        places = [(leader, 0, "WEST8"), (follower, 1, "NST3:30NDT,M3.2.0,M11.1.0"), (worker, 1, "EAST-9")]
        for process, at, zone in places:
            keys = {"dir": str(tmp_path / str(at)), "address": members[at], "cluster": ",".join(members), "sticky_leader": True}
            process(f"switch({zone!r}); keys = {keys}; first = db.open('app.db', **keys)")
        for process in leader, follower, worker:
            # Later calls get the connections of the previous one.
            assert [process(f"compare({chosen_seed(seed)})") for seed in (1, 2)] == [[True] * 4] * 2
        assert worker("switch('EAST-5:45') or compare(3)") == [True] * 4

        with closing(db.connect(addresses=members, database="app.db")) as without_node, db.Client(members) as client:
            assert without_node.execute("SELECT time(0, 'unixepoch', 'localtime')").fetchall() == [("16:00:00",)]
            assert ["UTC-08:00" in str(client.status(members[0])), "UTC-03:30/-02:30" in str(client.status(members[1]))] == [
                True
            ] * 2


FORKS = """
import signal, threading, time

def convert(c):
    numbers = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT 20000)"
    while not is_over.is_set():
        c.execute(f"{numbers} SELECT count(datetime(i * 999, 'unixepoch', 'localtime')) FROM n").fetchall()
        has_converted.set()

def child_converts():
    signal.signal(signal.SIGCHLD, signal.SIG_DFL)
    if (child := os.fork()) == 0:
        signal.alarm(20)
        time.localtime()
        os._exit(0)
    return os.waitpid(child, 0)[1] == 0

is_over, has_converted = threading.Event(), threading.Event()
"""


@pytest.mark.parametrize("client_has_node", [pytest.param(False, marks=pytest.mark.long), True])
def test_a_forked_child_can_convert_times_although_the_node_was_converting_one(tmp_path, monkeypatch, client_has_node):
    monkeypatch.setenv("PYTHONPATH", os.path.dirname(db.__path__[0]), prepend=os.pathsep)
    keys = {"dir": str(tmp_path), "address": (address := free_address())}
    with closing(Interpreter()) as origin:
        origin(FORKS)
        host, worker = origin.fork(), origin.fork()
        host(f"first = db.open('app.db', **{keys})")
        # Only a process that shares a node sends its zone.
        place = keys if client_has_node else {"cluster": [address]}
        worker(f"threading.Thread(target=lambda: convert(db.open('app.db', **{place}))).start()")
        assert worker("has_converted.wait(60)")
        assert host("all(child_converts() for _ in range(60))")
        worker("is_over.set()")
