"""go-dqlite cannot tell whether another writer has committed, so a transaction with the write lock is not replayed."""

from contextlib import ExitStack, closing

import libdqlitepy
import pytest


@pytest.mark.parametrize("leaders", ["theirs theirs", "theirs ours", "ours theirs"])
def test_only_transactions_without_the_lock_are_replayed(place, leaders):
    first, second = leaders.split()
    # go-dqlite has no cluster id, so only a second member shows a client that the cluster is the same.
    settings = {"options": {"voters": 1, "standbys": 0}} if first == "ours" else {}
    node, _ = (place.start(first, **settings) for _ in range(2))
    place.wait_for_roles(voters=1, spares=1)
    with ExitStack() as stack:
        options = {"addresses": node.address, "database": "a.db", "autocommit": True, "replay": True}
        reader, writer = (stack.enter_context(closing(libdqlitepy.connect(**options))) for _ in range(2))
        writer.executescript("CREATE TABLE t AS SELECT 7 AS a; BEGIN IMMEDIATE; DELETE FROM t")
        reader.executescript("BEGIN; SELECT * FROM t")
        node.kill()
        place.start(second, node.address)
        assert reader.execute("SELECT a FROM t").fetchall() == [(7,)]
        with pytest.raises(libdqlitepy.TransactionLostError, match=r"cannot tell.*run_transaction"):
            writer.execute("COMMIT")
        writer.rollback()
        writer.run_transaction(lambda db: db.execute("UPDATE t SET a = a + 1"))
        assert writer.execute("SELECT a FROM t").fetchall() == [(8,)]
