"""With replay, a transaction that reads and then writes survives other commits if its reads are unchanged."""

import ctypes
import random
import threading
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import libdqlitepy
import pytest
from libdqlitepy._library import lib
from support.seeds import chosen_seed

from . import scenes
from .replaying import metric

node, scene = scenes.node, scenes.scene
pytestmark = scenes.pytestmark
BUSY_SNAPSHOT = 517
WRITE, UNRELATED = "INSERT INTO mark VALUES (1)", "INSERT INTO t VALUES (9, 9)"
FORMS = [("BEGIN DEFERRED", "COMMIT"), ("SAVEPOINT s", "RELEASE s")]


def outcomes():
    return Counter(resolved=metric("resolved_conflicts"), unresolved=metric("unresolved_conflicts"))


def outdate(scene, read="SELECT a FROM t WHERE id = 1", change=UNRELATED, begin="BEGIN DEFERRED"):
    scene.db.execute(begin)
    rows = scene.db.execute(read).fetchall()
    scene.other.execute(change)
    return rows


def check_refused(scene):
    with pytest.raises(libdqlitepy.OperationalError) as raised:
        scene.db.execute(WRITE)
    assert raised.value.sqlite_errorcode == BUSY_SNAPSHOT and scene.db.in_transaction


WRITES = {
    "plain": lambda db: db.execute("INSERT INTO mark VALUES (?), (?)", [1, 2]),
    "returning": lambda db: db.execute("INSERT INTO mark VALUES (1), (2) RETURNING m").fetchall(),
    "batch": lambda db: db.executemany("INSERT INTO mark VALUES (?)", [[1], [2]]),
    "script": lambda db: db.executescript(f"{WRITE}; INSERT INTO mark VALUES (2)"),
}


@pytest.mark.parametrize("write", WRITES)
@pytest.mark.parametrize(("begin", "end"), FORMS)
def test_an_unrelated_commit_is_no_conflict(scene, write, begin, end):
    before = outcomes()
    outdate(scene, begin=begin)
    WRITES[write](scene.db)
    assert scene.rows("SELECT m FROM mark") == []
    scene.proxy.cut(end)
    scene.db.execute(end)
    assert scene.rows("SELECT m FROM mark") == [(1,), (2,)] and outcomes() - before == {"resolved": 1}


@pytest.mark.parametrize(
    ("read", "change"),
    [
        ("SELECT sum(a) FROM t", scenes.CHANGE),
        ("SELECT a FROM t WHERE id > 5", UNRELATED),
        (scenes.LONG, scenes.CHANGE),
        ("PRAGMA data_version", UNRELATED),
    ],
    ids=["write skew", "phantom", "later message", "version"],
)
def test_a_true_conflict_keeps_the_transaction_and_takes_no_lock(scene, read, change):
    before, rows = outcomes(), outdate(scene, read, change)
    check_refused(scene)
    scene.other.executescript("PRAGMA busy_timeout = 0; BEGIN IMMEDIATE; ROLLBACK")
    check_refused(scene)
    assert scene.db.execute(read).fetchall() == rows and outcomes() - before == {"unresolved": 1}
    scene.db.execute("COMMIT")


@pytest.mark.parametrize("options", [{"replay": False}, {"replay": True, "replay_limit": 1024}])
def test_a_conflict_stays_without_a_record(scene, options):
    scene.connect(**options)
    outdate(scene, f"SELECT a, '{'x' * 2000}' FROM t WHERE id = 1")
    check_refused(scene)


def test_the_busy_timeout_limits_the_wait_for_the_lock(scene):
    scene.db.execute("PRAGMA busy_timeout = 100")
    outdate(scene)
    scene.proxy.cut("dqlitepy_busy_timeout", lambda: scene.other.execute("BEGIN IMMEDIATE"))
    check_refused(scene)
    assert scene.db.execute("SELECT count(*) FROM t").fetchall() == [(2,)]


def test_a_savepoint_stays_open_after_a_true_conflict_or_a_busy_lock(scene):
    scene.db.execute("PRAGMA busy_timeout = 100")
    for change, is_busy in ((scenes.CHANGE, False), (UNRELATED, True)):
        rows = outdate(scene, "SELECT a FROM t WHERE id = 2", change, "SAVEPOINT s")
        if is_busy:
            scene.proxy.cut("BEGIN IMMEDIATE", lambda: scene.other.execute("BEGIN IMMEDIATE"))
        check_refused(scene)
        assert scene.db.execute("SELECT a FROM t WHERE id = 2").fetchall() == rows
        scene.db.execute("RELEASE s")
        assert not scene.db.in_transaction


def test_an_interrupt_is_not_reported_as_a_conflict(scene):
    outdate(scene)
    scene.proxy.cut("BEGIN IMMEDIATE", scene.db.interrupt)
    with pytest.raises(libdqlitepy.TransactionLostError, match="interrupted"):
        scene.db.execute(WRITE)
    scene.check_lost()


def test_asking_for_the_default_encoding_is_no_obstacle(scene):
    scene.db.execute('PRAGMA encoding = "UTF-8"')
    outdate(scene)
    assert scene.db.execute(WRITE).rowcount == 1


def test_the_new_connection_has_the_settings_the_row_id_and_the_fence(scene):
    db, lease = scene.db, ctypes.c_uint64()
    assert lib.dqlitepy_lease_open(scene.other._session, b"conflict", b"test", 60_000, lease) == 0
    scene.stack.callback(lib.dqlitepy_lease_close, lease)
    assert lib.dqlitepy_lease_acquire(lease, 0, ctypes.c_uint64()) == 0
    assert lib.dqlitepy_session_set_lease(db._session, lease) == 0
    db.executescript("PRAGMA case_sensitive_like = ON; INSERT INTO t VALUES (40, 40)")
    outdate(scene)
    assert db.execute("INSERT INTO mark VALUES (last_insert_rowid()) RETURNING m, 'a' LIKE 'A'").fetchall() == [(40, 0)]
    assert lib.dqlitepy_lease_release(lease) == 0
    with pytest.raises(libdqlitepy.LeaseLostError):
        db.execute("COMMIT")


def test_the_new_connection_has_the_restriction(scene):
    assert lib.dqlitepy_session_restrict(ctypes.c_uint64(scene.db._open()), 1) == 0
    outdate(scene)
    scene.db.execute(WRITE)
    with pytest.raises(libdqlitepy.Error, match="authoriz"):
        scene.db.execute("PRAGMA writable_schema = ON")


@pytest.mark.parametrize("shares_accounts", [False, True])
def test_concurrent_transfers_fail_only_for_shared_accounts(scene, shares_accounts):
    writers, moves = 3, []
    all_have_read = threading.Barrier(writers, timeout=60)
    scene.other.execute("CREATE TABLE account(id INTEGER PRIMARY KEY, balance)")
    scene.other.executemany("INSERT INTO account VALUES (?, 0)", [[key] for key in range(9)])

    def work(writer):
        dice, keys = random.Random(chosen_seed(writer)), range(9) if shares_accounts else range(writer, 9, writers)
        with closing(libdqlitepy.connect(scene.node, scene.name, autocommit=True, replay=True)) as db:
            for _ in range(15):
                move = dict(zip(dice.sample(keys, 2), (-1, 1), strict=True))
                begin, end = dice.choice([*FORMS, ("SAVEPOINT s; SAVEPOINT t; ROLLBACK TO s", "COMMIT")])
                db.executescript(begin)
                seen = {key: db.execute("SELECT balance FROM account WHERE id = ?", [key]).fetchall()[0][0] for key in move}
                all_have_read.wait()
                try:
                    db.executemany("UPDATE account SET balance = ? WHERE id = ?", [[seen[key] + move[key], key] for key in move])
                    moves.append(move)
                except libdqlitepy.OperationalError as error:
                    if error.sqlite_errorcode != BUSY_SNAPSHOT:
                        raise
                db.execute(end)

    with ThreadPoolExecutor(writers) as pool:
        list(pool.map(work, range(writers)))
    assert scene.rows("SELECT * FROM account") == [(key, sum(move.get(key, 0) for move in moves)) for key in range(9)]
    assert (len(moves) < 15 * writers) == shares_accounts
