"""Every way to end a transaction reports that it has read a commit which was then lost (docs/concepts/commits.md)."""

import asyncio
import threading
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import ExitStack, closing, suppress
from ctypes import CFUNCTYPE, byref, c_char_p, c_int, c_int64, c_uint64, c_void_p, cast

import libdqlitepy
import pytest
from libdqlitepy import aio, errors
from libdqlitepy._library import Handle, check, lib
from support import wire
from support.releases import needs_earlier
from support.waiting import wait_until

from .test_early_locks import BEGIN, INDEX, held_cluster
from .test_early_release import MOMENT, Scene, insert, values

LOST = errors.TransactionLostError
MANY_ROWS = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT 300) SELECT x, zeroblob(30000) FROM n, t"
REQUEST_ROLLBACK = 6


class NoFunds(Exception):
    pass


def refuse(db, read):
    raise NoFunds(read(db))


def explicit(end):
    def run(db, read):
        db.execute(BEGIN)
        read(db)
        end(db)

    return run


def request_rollback(db):
    check(
        lib.dqlitepy_session_request(
            Handle(db._open()), c_uint64(0), REQUEST_ROLLBACK, None, c_uint64(0), byref((c_uint64 * 32)())
        )
    )


def after_error(db):
    with pytest.raises(LOST):
        db.execute(insert(2))
    db.rollback()


def block(db, read):
    with db.transaction():
        refuse(db, read)


def nested_block(db, read):
    with db.transaction():
        block(db, read)


def with_connection(db, read):
    with db:
        db.execute(BEGIN)
        refuse(db, read)


def repeated(db, read):
    db.run_transaction(lambda db: refuse(db, read), timeout=120)


def interrupted(db, read):
    def work(db):
        raise KeyboardInterrupt(read(db))

    db.run_transaction(work, timeout=120)


def repeated_in_c(db, read):
    seen = []
    callback = CFUNCTYPE(c_int, c_void_p, c_uint64)(lambda *_: seen.append(read(db)) or -1)
    assert lib.dqlitepy_session_run_transaction(Handle(db._open()), callback, None) == -1
    raise NoFunds(seen[-1])


def unread_rows(db, read):
    """The connection fails among rows whose error nobody reads."""
    session, rows = Handle(db._open()), Handle()
    db.execute(BEGIN)
    check(lib.dqlitepy_session_query(session, MANY_ROWS.encode(), c_int64(-1), byref(rows)))
    assert lib.dqlitepy_rows_step(rows) == errors.ROW
    read(None)
    try:
        check(lib.dqlitepy_session_rollback(session))
    finally:
        lib.dqlitepy_rows_close(rows)


def resumed(db, read):
    """The server of SQL over HTTP continues a transaction in this way, from the state in its client's baton."""
    db.execute(BEGIN)
    check(lib.dqlitepy_session_state(Handle(db._open()), None, byref(saved := c_void_p())))
    with closing(libdqlitepy.open(read.name, cluster=read.addresses, timeout=120)) as other:
        read(db)
        with suppress(LOST):
            db.rollback()
        check(lib.dqlitepy_session_resume(Handle(other._open()), cast(saved, c_char_p)))
        lib.dqlitepy_free(saved)
        check(lib.dqlitepy_session_rollback(Handle(other._open())))


def waiting_commit(db, read):
    db.execute(BEGIN)
    with ThreadPoolExecutor(1) as pool:
        commit = pool.submit(db.execute, "COMMIT")
        assert not wait([commit], MOMENT).done
        read(None)
    try:
        commit.result()
    finally:
        db.rollback()


def repeated_in_asyncio(db, read):
    async def work(db):
        seen = [x for (x,) in await (await db.execute("SELECT x FROM t")).fetchall()]
        read(None)
        raise NoFunds(seen)

    async def main():
        other = await aio.open(read.name, cluster=read.addresses, timeout=120)
        try:
            await other.run_transaction(work, timeout=120)
        finally:
            await other.close()

    asyncio.run(main())


# The outcome after the base is lost, and after it has survived. NoFunds has the rows that its cause has read.
ENDS = {
    "rollback": (explicit(lambda db: db.rollback()), LOST, None),
    "reset": (explicit(lambda db: db.reset()), LOST, None),
    "request": (explicit(request_rollback), LOST, None),
    "unread_rows": (unread_rows, LOST, None),
    "resumed": (resumed, LOST, None),
    "waiting_commit": (waiting_commit, LOST, None),
    "after_error": (explicit(after_error), None, ...),
    "block": (block, LOST, [1]),
    "nested_block": (nested_block, LOST, [1]),
    "with_connection": (with_connection, LOST, [1]),
    "repeated": (repeated, [], [1]),
    "repeated_in_c": (repeated_in_c, [], [1]),
    "repeated_in_asyncio": (repeated_in_asyncio, [], [1]),
    "interrupted": (interrupted, KeyboardInterrupt, KeyboardInterrupt),
}


def start_base(scene):
    """The library's own session would send a lost commit again."""
    base = scene.stack.enter_context(wire.Wire(scene.client.leader()).open(scene.name))
    commit = scene.start(base.execute, insert(1))
    scene.await_commits(1)
    return commit


class Reader:
    """Reads the base, and then waits until the faults are over."""

    def __init__(self, scene, is_over):
        self.name, self.addresses, self.is_over, self.has_read = scene.name, scene.cluster.addresses, is_over, threading.Event()

    def __call__(self, db):
        seen = db and values(db)
        self.has_read.set()
        assert self.is_over.wait(120)
        return seen


def has_caught_up(member):
    """Asks as a linearizable read of the member's own copy does."""
    with suppress(wire.Failure):
        return member.call(INDEX, wire.word(2**64 - 1) + 2 * wire.word(0), INDEX)
    return None


def outcome_of(future):
    error = future.exception(120)
    return error.args[0] if isinstance(error, NoFunds) else error and type(error)


@pytest.mark.parametrize("victims", ["all", pytest.param("leader", marks=pytest.mark.long)])
def test_every_end_reports_a_lost_base_and_no_other_loss(tmp_path, victims):
    expected = {name: it[1 if victims == "all" else 2] for name, it in ENDS.items()}
    expected = {name: it for name, it in expected.items() if it is not ...}
    with held_cluster(tmp_path, network_latency_ms=100) as cluster, ExitStack() as stack:
        scenes, is_over, ends = {name: Scene(cluster, stack) for name in expected}, threading.Event(), {}
        sessions = {name: scene.connect(timeout=120) for name, scene in scenes.items()}
        stack.callback(is_over.set)
        for db in sessions.values():
            db.execute(BEGIN)
            db.execute("COMMIT")
        killed = cluster.nodes if victims == "all" else [cluster.leader()]
        (held := tmp_path / "held").touch()
        stack.callback(held.unlink, missing_ok=True)
        for scene in scenes.values():
            start_base(scene)
        for name, scene in scenes.items():
            ends[name] = scene.start(ENDS[name][0], sessions[name], read := Reader(scene, is_over))
            assert read.has_read.wait(20), (name, ends[name].done() and ends[name].exception())
        for node in killed:
            node.kill()
        held.unlink()
        if victims == "all":
            cluster.start()
        is_over.set()
        assert {name: outcome_of(it) for name, it in ends.items()} == expected
        for name, db in sessions.items():
            assert not db.in_transaction
            with db.transaction():
                assert values(db) == ([] if victims == "all" else [1])
            if "block" in name and victims == "all":
                assert isinstance(ends[name].exception().__context__, NoFunds)


@pytest.mark.long
def test_a_rollback_without_a_majority_learns_from_any_member_that_its_base_is_durable(tmp_path):
    with held_cluster(tmp_path) as cluster, ExitStack() as stack:
        scene = Scene(cluster, stack)
        db, (survivor, other) = scene.connect(timeout=10), cluster.followers()
        with scene.pending():
            db.execute(BEGIN)
        with wire.Wire(survivor.address) as member:
            wait_until(lambda: has_caught_up(member))
        for node in (cluster.leader(), other):
            node.kill()
        db.execute("ROLLBACK")


@pytest.mark.long
@needs_earlier
def test_no_lock_is_early_although_an_earlier_member_has_stored_the_base(tmp_path):
    with held_cluster(tmp_path, earlier=[3]) as cluster, ExitStack() as stack:
        cluster[3].kill()
        cluster[3].variables = {}  # its disk is not held
        cluster[3].start()
        cluster.settle()
        cluster.make_leader(cluster[1])
        scene = Scene(cluster, stack)
        db = scene.connect()
        db.execute(BEGIN)
        db.execute("COMMIT")
        with scene.pending():
            begun = scene.start(db.execute, BEGIN)
            assert not wait([begun], 2).done
        begun.result()
