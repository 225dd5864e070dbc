"""Memory and disk follow the data: while it is loaded, sent to a member, loaded again, and deleted."""

import sqlite3
import struct
from contextlib import closing

import pytest
from support import wait_until
from support.harness import Cluster, voters
from support.memory import memory_bytes

MB = 1 << 20


def memory(node, what="RssAnon"):
    """In MB."""
    return memory_bytes(what, pid=node.worker.process.pid) / 2**20


def disk(node):
    """MB of snapshots and finished segments; None if the node has just removed one."""
    try:
        return sum(path.stat().st_size for path in node.dir.iterdir() if not path.name.startswith("open-")) / MB
    except FileNotFoundError:
        return None


def snapshots(node):
    return sorted(node.dir.glob("snapshot-*[0-9]"), key=lambda path: int(path.name.split("-")[2]))


def fill(connection, megabytes):
    """Each row fills a page."""
    connection.execute("CREATE TABLE t (id INTEGER PRIMARY KEY, round, filling)")
    for _ in range(megabytes):
        connection.execute(
            "WITH RECURSIVE n(i) AS (VALUES (1) UNION ALL SELECT i + 1 FROM n WHERE i < 256) "
            "INSERT INTO t SELECT NULL, 0, randomblob(3900) FROM n"
        )


def only_database(snapshot):
    """The pages in a snapshot without compression, as a database that SQLite opens without a WAL."""
    name_end = snapshot.index(b"\0", 16) // 8 * 8 + 8
    size, wal_size = struct.unpack_from("<QQ", snapshot, name_end)
    pages = bytearray(snapshot[name_end + 16 :])
    assert struct.unpack_from("<QQ", snapshot) == (1, 1) and (size, wal_size) == (len(pages), 0)
    pages[18:20] = b"\1\1"
    return pages


@pytest.mark.long
def test_a_snapshot_holds_one_moment_while_checkpoints_go_on(tmp_path):
    """Each UPDATE changes pages all over the database, and enough of them for a checkpoint."""
    with voters(tmp_path / "one", 1, snapshot_params=[4, 4, 0], snapshot_compression=0) as one:
        with closing(one.connect()) as connection:
            fill(connection, 48)
            seen = set()
            while len(seen) < 5:
                connection.execute("UPDATE t SET round = round + 1 WHERE id % 12 = 0")
                for path in set(snapshots(one[1])) - seen:
                    try:
                        (tmp_path / f"{path.name}.db").hardlink_to(path)
                        seen.add(path)
                    except FileNotFoundError:
                        pass
    for path in seen:
        copy = tmp_path / "copy.db"
        copy.write_bytes(only_database((tmp_path / f"{path.name}.db").read_bytes()))
        with closing(sqlite3.connect(copy)) as plain:
            assert plain.execute("PRAGMA integrity_check").fetchall() == [("ok",)]
            assert plain.execute("SELECT count(DISTINCT round) FROM t WHERE id % 12 = 0").fetchall() == [(1,)]


@pytest.mark.long
def test_loading_joining_and_starting_take_the_data_once(tmp_path):
    data = 200
    with Cluster(tmp_path, 2) as two:
        first, second = two.nodes
        first.start()
        with closing(two.connect()) as connection:
            empty = memory(first, "VmRSS")
            fill(connection, data)
            assert memory(first, "VmHWM") - empty < data + 80
        second.start()
        two.wait_for_voters()
        two.make_leader(second)
        assert second.open_db().query("SELECT count(*) AS n FROM t") == [{"n": data * 256}]
        assert second.query("PRAGMA quick_check") == [{"quick_check": "ok"}]
        assert memory(first, "VmHWM") - empty < data + 80
        assert memory(second, "VmHWM") - empty < data + 80
        first.kill()
        first.start()
        two.make_leader(first)
        assert first.open_db().query("SELECT count(*) AS n FROM t") == [{"n": data * 256}]


@pytest.mark.long
def test_a_start_skips_a_vacuum_that_its_snapshot_holds(tmp_path):
    data = 80
    with Cluster(tmp_path, 1) as one:
        node = one[1].start()
        with closing(one.connect(timeout=120)) as connection:
            empty = memory(node, "VmRSS")
            fill(connection, data)
            connection.execute("VACUUM")
        last = one.status(node)["applied_index"]

        def is_covered():
            return snapshots(node) and int(snapshots(node)[-1].name.split("-")[2]) >= last

        wait_until(is_covered, 60)
        node.kill()
        assert node.start().open_db().query("SELECT count(*) AS n FROM t") == [{"n": data * 256}]
        assert memory(node, "VmHWM") - empty < 1.7 * data


@pytest.mark.long
def test_a_member_gets_the_members_whose_entry_has_left_the_memory(tmp_path):
    """The third member's snapshot is newer than any on a disk, and the entry that added the second is not in memory."""
    with Cluster(tmp_path, 3) as three:
        for node in three.nodes[:2]:
            node.start()
        three.wait_for_voters(2)
        with closing(three.connect()) as connection:
            fill(connection, 48)
        assert not snapshots(three[1]) and not snapshots(three[2])
        three[3].start()
        three.settle()
        assert snapshots(three[3])
        for node in three.nodes:
            node.kill()
        for reply in [node.begin() for node in three.nodes[1:]]:
            reply.ok()
        three.make_leader(three[3])
        assert len(three.members()) == 3
        assert three[3].open_db().query("SELECT count(*) AS n FROM t") == [{"n": 48 * 256}]


@pytest.mark.long
@pytest.mark.parametrize("restored", [False, True])
def test_memory_and_disk_shrink_without_further_writes(tmp_path, restored):
    """Restored pages lie in one buffer, the others in blocks."""
    with voters(tmp_path, 1) as one:
        node = one[1]
        empty = memory(node)
        with closing(one.connect()) as connection:
            fill(connection, 140)
        wait_until(lambda: len(snapshots(node)) == 2)
        if restored:
            node.kill()
            node.start()
        node.open_db().exec("DELETE FROM t WHERE id % 100 != 0; VACUUM")
        # Up to 32 MB of log stay in memory.
        wait_until(lambda: memory(node) - empty < 60 and (disk(node) or 99) < 20, 20, lambda: (memory(node), disk(node)))
        with closing(one.connect("next.db")) as connection:
            fill(connection, 10)
            assert connection.execute("PRAGMA integrity_check").fetchall() == [("ok",)]
        node.kill()
        node.start()
        assert node.open_db().query("SELECT count(*) AS n FROM t") == [{"n": 140 * 256 // 100}]


def test_the_wals_of_many_open_databases_stay_small(tmp_path):
    """None of them reaches the 4 MB at which it gets a checkpoint of its own."""
    with voters(tmp_path, 1) as one:
        empty = memory(one[1])
        connections = [one.connect(f"{number}.db") for number in range(50)]
        for connection in connections:
            connection.execute("CREATE TABLE t AS SELECT zeroblob(200000) AS a")
            for _ in range(15):
                connection.execute("UPDATE t SET a = randomblob(200000)")
        wait_until(lambda: memory(one[1]) - empty < 130, 10, lambda: memory(one[1]))
        for connection in connections:
            connection.close()
