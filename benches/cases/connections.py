"""Threads, connections and processes."""

import os
import subprocess
import sys
import threading
from collections.abc import Callable
from contextlib import closing
from functools import partial
from typing import Any

from . import Rounds, always, case
from .data import BY_KEY, count, items, keys, tables
from .side import Side, built, free_port


def in_threads(connections: list[Any], work: Callable[[Any], object]) -> None:
    threads = [threading.Thread(target=work, args=[db]) for db in connections]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()


@case(4000, "query")
def threads_own(x: Side, n: int) -> Rounds:
    connections = [x.db(*items(1000)), *(x.db() for _ in range(15))]
    yield from always(lambda: in_threads(connections, lambda db: count(db, BY_KEY, keys(n // 16))))


@case(4000, "query")
def threads_shared(x: Side, n: int) -> Rounds:
    """Plain SQLite gets a connection for each thread."""
    first = x.db(*items(1000))
    connections = [x.db() if x.is_plain else first for _ in range(16)]
    yield from always(lambda: in_threads(connections, lambda db: count(db, BY_KEY, keys(n // 16))))


@case(3000, "query")
def worker_by_key(x: Side, n: int) -> Rounds:
    """A web server's second worker, which shares the node of the first."""
    x.db(*items(1000))
    call = f"sqlite3.connect({x.path!r})" if x.is_plain else f"libdqlitepy.open({x.name!r}, **{x.keys})"
    code = f"""
import ctypes, sys
ctypes.CDLL({built("libsqlite3.so.0")!r})
import {x.module.__name__}
db = {call}
for _ in sys.stdin:
    print(sum(len(db.execute({BY_KEY!r}, (1 + at % 1000,)).fetchall()) for at in range({n})), flush=True)
"""
    started = subprocess.Popen([sys.executable, "-c", code], stdin=subprocess.PIPE, stdout=subprocess.PIPE, bufsize=0)
    worker: Any = x.stack.enter_context(started)
    x.servers += [os.getpid(), worker.pid]

    def work() -> int:
        worker.stdin.write(b"\n")
        return int(worker.stdout.readline())

    work()
    yield from always(work)


def visit(x: Side, sql: str, suffix: str = "") -> int:
    with closing(x.open(suffix)) as db:
        cursor = db.execute(sql)
        rows = len(cursor.fetchall()) if cursor.description else 0
        db.commit()
    return rows


@case(200, "connection")
def connect_read(x: Side, n: int) -> Rounds:
    count(x.db(*items(1000)), BY_KEY, keys(1))
    yield from always(lambda: sum(visit(x, "SELECT * FROM item WHERE id = 5") for _ in range(n)))


@case(100, "connection")
def connect_write(x: Side, n: int) -> Rounds:
    count(x.db(*items(1000), *tables(50)), BY_KEY, keys(1))
    yield from always(lambda: sum(visit(x, "UPDATE item SET kind = kind + 1 WHERE id = 5") for _ in range(n)))


@case(1000, "database", is_alone=True)
def small_databases(x: Side, n: int) -> Rounds:
    yield lambda: sum(visit(x, "CREATE TABLE t AS SELECT 1", f"-{at}") for at in range(n))


@case(1, "start")
def process_start(x: Side, n: int) -> Rounds:
    """The process runs its own node, or shares the follower."""
    x.db(*items(1000))
    own = x.keys if x.is_plain or "cluster" in x.keys else dict(dir=x.folder + "/data", address=f"127.0.0.1:{free_port()}")
    call = (
        f"import sqlite3; db = sqlite3.connect({x.path!r})"
        if x.is_plain
        else f"import libdqlitepy; db = libdqlitepy.open('a', **{own})"
    )
    work = partial(x.program, sys.executable, "-S", "-c", f"{call}; db.execute('SELECT * FROM sqlite_schema').fetchall()")
    work()
    yield from always(lambda: len(work()))
