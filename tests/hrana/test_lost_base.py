"""A stream whose transaction has read a lost commit learns that once, and can go on."""

from support.storage import HELD_LOG, faulty_disk

from .raw import codes, execute
from .servers import SqlCluster


def test_a_rollback_reports_a_lost_base_and_ends_the_transaction(tmp_path):
    held = tmp_path / "held"
    with SqlCluster(tmp_path / "cluster", 3) as cluster:
        cluster.start(**faulty_disk(tmp_path, HELD_LOG), HELD_LOG=str(held))
        leader = cluster.leader_first()[0]
        streams = {version: (leader.client(f"{version}.db"), leader.client(f"{version}.db")) for version in ("v2", "v3")}
        for writer, reader in streams.values():
            writer.sql("CREATE TABLE t (x)")
            reader.sql("BEGIN IMMEDIATE")
            reader.sql("COMMIT")
        held.touch()
        try:
            for version, (writer, reader) in streams.items():
                writer.begin(execute("INSERT INTO t VALUES (1)"))
                cluster.wait_for_sessions(f"{version}.db", "committing")
                reader.sql("BEGIN IMMEDIATE")
                assert reader.sql("SELECT x FROM t") == [(1,)]
            for member in cluster.nodes:
                member.kill()
        finally:
            held.unlink()
        cluster.start()
        for version, (_, reader) in streams.items():
            reader.move(leader.sql)
            assert codes(reader.pipeline(execute("ROLLBACK"), path=f"/{version}/pipeline")) == ["DQLITEPY_TRANSACTION_LOST"]
            assert reader.sql("SELECT x FROM t") == []
