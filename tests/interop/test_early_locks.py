"""A member of go-dqlite ignores the leader's questions about arrivals, and transactions that queue for the lock stay correct."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import libdqlitepy

from .mixed import start


def test_writers_queue_beside_a_member_of_go_dqlite(place):
    ours, _, theirs = start(place, "ours ours theirs")
    place.lead(ours.address)

    def connect():
        return closing(libdqlitepy.connect(addresses=[ours.address, theirs.address], database="a.db", autocommit=True))

    def count(times):
        seen = []
        with connect() as db:
            for _ in range(times):
                with db.transaction() as tx:
                    [(number,)] = tx.execute("SELECT n FROM t").fetchall()
                    tx.execute("UPDATE t SET n = ?", [number + 1])
                seen.append(number)
        return seen

    with connect() as db, ThreadPoolExecutor(4) as pool:
        db.execute("CREATE TABLE t AS SELECT 0 AS n")
        assert sorted(number for seen in pool.map(count, 4 * [20]) for number in seen) == list(range(80))
    place.lead(theirs.address)
    assert count(1) == [80]
