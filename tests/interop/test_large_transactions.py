"""go-dqlite cannot apply the parts of a large transaction, so it must never be sent any."""

import pytest


@pytest.mark.long
def test_theirs_joins_after_a_large_transaction(place, monkeypatch):
    monkeypatch.setenv("DQLITEPY_STORAGE", "file")
    # Without a snapshot the whole log stays in memory.
    ours = place.start("ours", options={"snapshot_params": [100_000, 100_000, 0]})
    place.sql("CREATE TABLE large (b)")
    hundred = "WITH RECURSIVE n(i) AS (VALUES (1) UNION ALL SELECT i + 1 FROM n LIMIT 100)"
    place.sql(f"INSERT INTO large {hundred} SELECT zeroblob(100000) FROM n")
    theirs = [place.start("theirs") for _ in range(2)]
    place.wait_for_roles(voters=3, seconds=90)
    assert ours.put("after", "the join")
    place.lead(theirs[0].address)
    assert theirs[0].get("after") == "the join"
    assert place.sql("SELECT sum(length(b)) FROM large") == [(10_000_000,)]
    place.check_processes()
