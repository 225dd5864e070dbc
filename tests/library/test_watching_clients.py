"""Clients without a node wait for changes and watch queries, also while a leader of the previous release takes its turns."""

from contextlib import closing

import libdqlitepy
import pytest
from support import godqlite
from support.harness import Cluster
from support.releases import also_mixed


@pytest.mark.long
@also_mixed
def test_under_changing_leaders(tmp_path, earlier):
    with Cluster(tmp_path) as cluster:
        if earlier:
            cluster[1].library = cluster[3].library = earlier
        cluster.start().settle()
        with closing(cluster.connect(timeout=60, autocommit=True)) as writer, closing(cluster.connect(timeout=60)) as reader:
            writer.executescript("CREATE TABLE t (n); INSERT INTO t VALUES (0)")
            watcher = reader.watch("SELECT n FROM t")
            assert watcher.poll(60) == [(0,)]
            for n, leader in enumerate((1, 2, 3, 2), 1):
                cluster.make_leader(cluster[leader])
                assert watcher.poll(0.3) is None
                version = reader.database_version()
                assert reader.wait_for_change(version, timeout=0.2) is None
                writer.execute("UPDATE t SET n = ?", [n])
                assert reader.wait_for_change(version, timeout=60) > version
                assert watcher.poll(60) == [(n,)]


@pytest.mark.long
def test_with_a_leader_of_go_dqlite(go, tmp_path, address):
    demo = godqlite.Demo(go, tmp_path, address)
    try:
        assert demo.put("key", "first")
        with closing(libdqlitepy.connect(addresses=address, database="demo")) as db:
            watcher = db.watch("SELECT value FROM model WHERE key = ?", ["key"])
            assert watcher.poll(60) == [("first",)]
            assert demo.put("key", "second")
            assert watcher.poll(60) == [("second",)]
    finally:
        demo.end()
