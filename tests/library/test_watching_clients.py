"""Clients and followers' hosts wait for changes and watch queries, also under a leader of the previous release."""

from contextlib import closing, suppress

import libdqlitepy
import pytest
from support import godqlite, wait_until
from support.harness import Cluster
from support.releases import also_mixed
from support.sharing import Raised
from support.wire import statement_calls

from .open_hosts import Hosts, frozen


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
def test_on_a_followers_host_waiters_send_no_statement_and_notice_a_cut(tmp_path):
    with Hosts(tmp_path) as hosts:
        own, other = hosts.start().followers
        processes = [own, hosts.worker(own.address)]
        hosts.leader("c = connect('app.db'); c.executescript('CREATE TABLE t (n); INSERT INTO t VALUES (0)')")
        for process in processes:
            process("c = connect('app.db', timeout_ms=2000); watcher = c.watch('SELECT n FROM t')")
            assert process("watcher.poll(60)") == [[0]]
        before = [statement_calls(it) for it in hosts.addresses]
        for process in processes:
            assert process("c.wait_for_change(c.database_version(), timeout=1.2), watcher.poll(1.2)") == [None, None]
        assert [statement_calls(it) for it in hosts.addresses] == before

        with frozen(hosts.leader, other):
            for process in processes:
                process.send("watcher.poll(60)")
            for process in processes:
                with pytest.raises(Raised, match="NoLeaderError.*not known whether"):
                    process.receive()
        hosts.leader("c.execute('UPDATE t SET n = 1').rowcount")

        def polled(process):
            with suppress(Raised):  # a report from the time of the cut
                return process("watcher.poll(1)")

        assert [wait_until(lambda it=it: polled(it), 60) for it in processes] == [[[1]]] * 2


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
