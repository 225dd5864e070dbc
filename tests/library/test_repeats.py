"""One table of causes says when run_transaction repeats a DELETE, in C, Rust, Python and asyncio."""

import asyncio
import ctypes
import subprocess
from contextlib import closing, nullcontext
from functools import partial
from pathlib import Path

import libdqlitepy
import pytest
from libdqlitepy import aio
from libdqlitepy._library import lib
from libdqlitepy.errors import OK, SQL, TRANSACTION_LOST
from support import wait_until
from support.crate import compile_with_crate

from .replaying import proxied_node

RAISED, DELETE = -1, "DELETE FROM t"


def holders(client):
    return [it.id for it in client.sessions().sessions if it.write_lock_ms is not None]


def cut(marker):
    """The connection to the leader breaks at the next request with this text."""

    def lose(node, _):
        node.proxy.lose("request", marker, lambda: node.proxy.held.pop()[0].close())

    return lose


def end(_, client):
    client.end_session(*holders(client))


def idle(_, client):
    wait_until(lambda: not holders(client))


# What follows the DELETE, in how many attempts, and the function's further steps; then the expected attempts and code.
CAUSES = {
    "none": (None, 0, [], 1, OK),
    "leader lost before a statement": (cut(DELETE), 1, [DELETE], 2, OK),
    "leader lost before the commit": (cut("COMMIT"), 1, [], 2, OK),
    "leader lost each time": (cut(DELETE), 99, [DELETE], 10, TRANSACTION_LOST),
    "leader lost and interrupt": (cut(DELETE), 1, ["interrupt", DELETE], 1, TRANSACTION_LOST),
    "operator before a statement": (end, 1, [DELETE], 1, TRANSACTION_LOST),
    "operator before the commit": (end, 1, [], 1, TRANSACTION_LOST),
    "idle timeout": (idle, 1, [DELETE], 1, TRANSACTION_LOST),
    "wrong SQL": (None, 0, ["SELECT missing"], 1, SQL + 1),
    "own failure": (None, 0, ["raise"], 1, RAISED),
}


def in_c(uri, pause):
    @ctypes.CFUNCTYPE(ctypes.c_int, ctypes.c_void_p, ctypes.c_uint64)
    def attempt(_, session):
        def take(step):
            if step == "interrupt":
                return lib.dqlitepy_session_interrupt(session)
            return RAISED if step == "raise" else lib.dqlitepy_session_exec(session, step.encode(), -1, None, None)

        return take(DELETE) or next(filter(None, map(take, pause())), OK)

    with closing(libdqlitepy.open(uri)) as db:
        return lib.dqlitepy_session_run_transaction(ctypes.c_uint64(db._session), attempt, None)


def in_rust(program, uri, pause):
    with subprocess.Popen([program, uri], stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as process:
        while (line := process.stdout.readline()) == "ran\n":
            print(";".join(pause()), file=process.stdin, flush=True)
    return int(line)


def statements(db, pause):
    yield DELETE
    for step in pause():
        if step == "raise":
            raise ZeroDivisionError
        if step == "interrupt":
            db.interrupt()
        else:
            yield step


def in_python(uri, pause, inner=nullcontext):
    def attempt(db):
        with inner(db):
            for sql in statements(db, pause):
                db.execute(sql)
        return OK

    with closing(libdqlitepy.open(uri)) as db:
        return db.run_transaction(attempt)


def in_asyncio(uri, pause, inner=nullcontext):
    async def attempt(db):
        async with inner(db):
            for sql in statements(db, pause):
                await db.execute(sql)
        return OK

    async def main():
        async with aio.open(uri) as db:
            return await db.run_transaction(attempt)

    return asyncio.run(main())


# An inner block rolls back before run_transaction sees the error.
INNER = {"": nullcontext, "+block": lambda db: db, "+savepoint": lambda db: db.transaction()}
WAYS = {"c": in_c} | {
    way.__name__[3:] + name: partial(way, inner=it) for way in (in_python, in_asyncio) for name, it in INNER.items()
}


@pytest.mark.parametrize("way", [*WAYS, pytest.param("rust", marks=pytest.mark.needs("cargo"))])
def test_only_a_lost_leader_causes_a_repetition(tmp_path, way):
    run = WAYS.get(way) or partial(in_rust, compile_with_crate(Path(__file__).with_name("repeated.rs"), tmp_path / "repeated"))

    def outcome(name, fault, faulty_attempts, steps):
        attempts, limit = [], {"idle_transaction_timeout_ms": 500} if fault is idle else {}

        def pause():
            attempts.append(len(attempts) < faulty_attempts and fault(node, client))
            return steps

        with proxied_node(tmp_path / name, **limit) as node, libdqlitepy.Client([node.address]) as client:
            libdqlitepy.connect(node, "app.db").executescript("CREATE TABLE t AS SELECT 1")
            try:
                replay = "yes" if fault in (end, idle) else "no"  # it would hide a lost connection
                code = run(f"file:app.db?cluster={node.address}&timeout_ms=120000&replay={replay}", pause)
            except (libdqlitepy.Error, ZeroDivisionError) as error:
                code = getattr(error, "code", RAISED)
            return len(attempts), code, libdqlitepy.connect(node, "app.db").execute("SELECT * FROM t").fetchall()

    expected = {name: (attempts, code, [(1,)] if code else []) for name, (*_, attempts, code) in CAUSES.items()}
    assert {name: outcome(name, *cause[:3]) for name, cause in CAUSES.items()} == expected
