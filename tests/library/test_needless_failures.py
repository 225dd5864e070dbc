"""Calls that have all they need neither wait for the leader nor repeat their work."""

from contextlib import ExitStack, closing

import libdqlitepy
import pytest
import support
from libdqlitepy._library import lib
from support.harness import voters

from . import scenes
from .replaying import metric

node, scene = scenes.node, scenes.scene

pytestmark = scenes.pytestmark


def test_a_whole_transaction_reports_a_bad_value_without_a_second_attempt(scene):
    before = metric("calls")
    with pytest.raises(libdqlitepy.OperationalError, match="malformed JSON"):
        scene.db.run_whole([("INSERT INTO mark VALUES (json(?))", [text]) for text in ["1"] * 50 + ["{"]])
    assert metric("calls") - before < 10
    assert scene.rows("SELECT m FROM mark") == []


@pytest.mark.parametrize("replay", [False, True])
def test_a_read_only_transaction_commits_without_its_leader(scene, replay):
    scene.connect(replay=replay)
    scene.db.execute("BEGIN READ ONLY")
    assert scene.db.execute("SELECT a FROM t").fetchall() == [(1,), (2,)]
    scene.other.execute(scenes.CHANGE)
    scene.proxy.cut("")
    scene.db.execute("COMMIT")
    assert not scene.db.in_transaction


def test_bounded_reads_work_without_a_majority(tmp_path):
    with voters(tmp_path, 2) as members, ExitStack() as stack:
        leader, own = members[1], members[2]
        members.make_leader(leader)
        own.kill()
        follower = stack.enter_context(libdqlitepy.Node(own.address, own.dir, node_id=2, cluster=members.addresses))
        members.make_leader(leader, embedded=[own])
        db = stack.enter_context(closing(libdqlitepy.connect(follower, "app.db", autocommit=True, read_mode="bounded:600000")))
        db.execute("CREATE TABLE t AS SELECT 7 AS a")
        before = metric("bounded_reads")
        support.wait_until(lambda: db.execute("SELECT a FROM t").fetchall() and metric("bounded_reads") > before)
        leader.kill()
        assert lib.dqlitepy_session_set_timeout(db._open(), 500) == 0
        with db.transaction(read_only=True) as reader:
            assert reader.execute("SELECT a + ? FROM t", [1]).fetchall() == [(8,)]
        with pytest.raises(libdqlitepy.OperationalError), db.transaction() as writer:
            writer.execute("DELETE FROM t")
        assert db.execute("SELECT a + 2 FROM t").fetchall() == [(9,)]
