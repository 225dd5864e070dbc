"""Requests that travel together to another host have the effect of single ones, also if one fails or is lost.

tests/run/test_implicit_begin.py counts their round trips. REPLAY_SEEDS sets the number of the model's seeds.
"""

import random
import sqlite3
from contextlib import ExitStack, closing

import libdqlitepy
import pytest
import support
from support.harness import Cluster
from support.releases import EARLIER, needs_earlier
from support.seeds import chosen_seed

from . import scenes
from .random_calls import SCHEMA, SEEDS, TABLES, expect, numbers, random_call
from .replaying import Cutter, as_distant, metric, proxied_node

scene, pytestmark = scenes.scene, scenes.pytestmark
MARK, SETS = "INSERT INTO mark VALUES (?)", [[1], [2]]
AS_IF_RESTORED = "PRAGMA schema_version = 5000"


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    with proxied_node(tmp_path_factory.mktemp("node"), is_distant=True) as node:
        yield node


def fail_and_roll_back(scene, sql):
    """SQLite does that if it runs out of memory."""
    scene.proxy.replacements = {sql.encode(): b"ROLLBACK; wrong"}
    scene.stack.callback(setattr, scene.proxy, "replacements", {})


def wait_until_disconnected(scene):
    """Then no request is left to run. The scene's first two connections remain."""
    with libdqlitepy.Client([scene.node.address]) as client:
        support.wait_until(lambda: sum(it.database == scene.name for it in client.sessions().sessions) == 2)


@pytest.mark.parametrize("sql", [MARK, f"{MARK} RETURNING m"])
def test_a_write_behind_a_failed_release_does_not_commit_alone(scene, sql):
    scene.connect(replay=False)
    scene.begin().execute(sql, [3]).close()
    fail_and_roll_back(scene, "RELEASE dqlitepy_batch")
    scene.db.executemany(MARK, SETS)
    with pytest.raises(libdqlitepy.TransactionLostError, match="wrong"):
        scene.db.execute(sql, [3])
    wait_until_disconnected(scene)
    scene.check_lost()


@pytest.mark.parametrize("sets", [SETS, SETS[:1]], ids=["bulk", "single"])
@pytest.mark.parametrize("is_first", [True, False])
def test_a_batch_behind_a_failed_savepoint_leaves_nothing(scene, sets, is_first):
    scene.connect(replay=False)
    scene.db.isolation_level = "IMMEDIATE"
    if not is_first:
        scene.begin()
    fail_and_roll_back(scene, "SAVEPOINT dqlitepy_batch")
    with pytest.raises(libdqlitepy.Error, match="wrong"):
        scene.db.executemany(MARK, sets)
    wait_until_disconnected(scene)
    assert scene.rows("SELECT m FROM mark") == []


@pytest.mark.parametrize(("begin", "end"), [("BEGIN", "COMMIT"), ("SAVEPOINT s", "RELEASE s")])
def test_a_commit_after_a_batch_travels_alone_and_finds_its_receipt(scene, begin, end):
    scene.connect(replay=False)
    scene.db.execute(begin)
    scene.db.executemany(MARK, SETS)
    scene.db.executemany(MARK, SETS)
    fail_and_roll_back(scene, "RELEASE dqlitepy_batch")
    scene.proxy.lose("answer", end)
    scene.db.execute(end)
    assert scene.db.execute("SELECT count(*), last_insert_rowid() FROM mark").fetchall() == [(4, 4)]


def test_a_transaction_continues_after_a_refused_commit(scene):
    scene.other.execute("CREATE TABLE child(id REFERENCES t DEFERRABLE INITIALLY DEFERRED)")
    scene.begin().executemany("INSERT INTO child VALUES (?)", [[1], [3]])
    with pytest.raises(libdqlitepy.IntegrityError):
        scene.db.execute("COMMIT")
    with pytest.raises(libdqlitepy.IntegrityError):
        scene.db.executemany("INSERT INTO t VALUES (?, ?)", [[3, 3], [1, 1]])
    scene.db.execute("INSERT INTO t VALUES (3, 3)")
    scene.db.execute("COMMIT")
    assert scene.rows("SELECT id FROM child") == [(1,), (3,)]


def test_the_answer_to_release_may_say_that_an_operator_has_ended_the_session(scene):
    scene.connect(replay=False)
    scene.begin().executemany(MARK, SETS)
    with libdqlitepy.Client([scene.node.address]) as client:
        (own,) = [it for it in client.sessions().sessions if it.database == scene.name and it.transaction_ms is not None]
        client.end_session(own.id)
    with pytest.raises(libdqlitepy.TransactionLostError, match="an operator"):
        scene.db.execute(MARK, [3])
    scene.check_lost()


def test_a_survey_with_begin_is_new_and_takes_no_snapshot(scene):
    # A PRAGMA outdates the survey.
    scene.db.executescript("BEGIN; COMMIT; PRAGMA user_version")
    scene.other.execute(AS_IF_RESTORED)
    scene.db.execute("BEGIN DEFERRED")
    scene.other.execute(scenes.CHANGE)
    assert scene.db.execute("SELECT max(a) FROM t").fetchall() == [(7,)]
    scene.db.execute(MARK, [1])
    scene.commit()


def test_a_conflict_notices_a_restore(scene):
    scene.db.executescript("BEGIN DEFERRED; SELECT * FROM mark")
    scene.other.execute(AS_IF_RESTORED)
    with pytest.raises(libdqlitepy.OperationalError, match="locked"):
        scene.db.execute(MARK, [1])
    assert scene.db.in_transaction


def step(dice, db, other, model):
    method, sql, values, wanted = call = random_call(dice)
    if model.in_transaction and dice.random() < 0.3:
        end = dice.choice(["COMMIT"] * 3 + ["ROLLBACK"])
        db.execute(end)
        model.execute(end)
        return
    if not model.in_transaction:
        assert all(other.execute(it).fetchall() == model.execute(it).fetchall() for it in TABLES)
        if dice.random() < 0.3:
            db.execute("PRAGMA user_version").fetchall()
        if dice.random() < 0.3:
            method, sql, values, wanted = call = "executemany", "INSERT INTO log VALUES (?)", random_sets(dice), 0
        db.isolation_level = dice.choice(["IMMEDIATE", "DEFERRED"])
        model.execute("BEGIN")
        # Otherwise the driver sends BEGIN with the call.
        if method == "executescript" or not sql.startswith(("INSERT", "UPDATE", "DELETE")):
            db.execute("BEGIN DEFERRED")
            assert db.execute(TABLES[1]).fetchall() == model.execute(TABLES[1]).fetchall()
            other.execute("INSERT INTO unrelated VALUES (1)")
    if method == "executescript":
        method, sql, values, wanted = call = "executemany", "INSERT INTO log VALUES (?)", random_sets(dice), 0
    expected = expect(model, *call)
    try:
        with closing(getattr(db, method)(sql, values)) as cursor:
            assert (cursor.fetchall() if wanted else numbers(cursor, method, sql)) == expected, call
    except libdqlitepy.Error as error:
        assert isinstance(expected, str) and expected in str(error), call
    assert db.in_transaction == model.in_transaction, call


def random_sets(dice):
    return [[dice.randrange(500)] for _ in range(dice.choice([1, 2, 5]))]


def play(seed, address, proxy):
    """The other writer only causes conflicts that can be resolved, so each error that SQLite lacks is needless."""
    dice, before = random.Random(chosen_seed(seed)), [metric("replays"), metric("resolved_conflicts")]
    with ExitStack() as stack:
        sides = []
        for name in (f"a{seed}", f"b{seed}"):
            db = libdqlitepy.connect(addresses=[address], database=name, replay=True)
            other = libdqlitepy.connect(addresses=[address], database=name, autocommit=True)
            model = sqlite3.connect(":memory:", isolation_level=None)
            sides.append([stack.enter_context(closing(it)) for it in (db, other, model)])
            other.executescript(f"{SCHEMA}; CREATE TABLE unrelated(a)")
            model.executescript(SCHEMA)
        stack.callback(setattr, proxy, "countdowns", [])
        for _ in range(400):
            proxy.countdowns = [dice.randrange(10)] if dice.random() < 0.4 else []
            step(dice, *dice.choice(sides))
    assert metric("replays") > before[0] + 5 and metric("resolved_conflicts") > before[1] + 5


@pytest.mark.parametrize("seed", [0, *(pytest.param(seed, marks=pytest.mark.long) for seed in range(1, SEEDS))])
def test_random_transactions(node, seed):
    play(seed, node.address, node.proxy)


@pytest.mark.long
@needs_earlier
def test_random_transactions_with_an_earlier_leader(tmp_path):
    with Cluster(tmp_path, 1, listed=False) as cluster, closing(Cutter(support.free_address(), cluster[1].address)) as proxy:
        leader = cluster[1]
        leader.library, leader.address = EARLIER, as_distant(proxy.address)
        leader.bind = leader.options["bind_address"] = proxy.target
        play(0, leader.start().address, proxy)
