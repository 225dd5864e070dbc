"""Readers wait for each other when memory is short, and writers do not wait with them."""

import pytest
from support import wait_until

from .raw import CLOSE, describe, execute, is_readable

ENDLESS = "WITH n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n) SELECT zeroblob(1000) FROM n WHERE i % 100000 = 0"
INSERT = "INSERT INTO t VALUES (1)"


@pytest.mark.parametrize("count", [2, 140], ids=["all turns", "more than the sessions"])
def test_a_new_writer_passes_slow_readers(own_member, count):
    member = own_member.start("--memory-limit-mb=64")
    writer = member.client()
    writer.ok(execute("CREATE TABLE t(x)"), CLOSE)
    readers = [member.client(read_only=True).begin(execute(ENDLESS), CLOSE) for _ in range(count)]
    wait_until(lambda: member.metric("http_sql_connections") > count and member.metric("http_sql_sessions_opened_total") == 3)
    # Python's client sends these one by one.
    for request in (describe(INSERT), execute("BEGIN"), describe(INSERT), execute(INSERT), execute("COMMIT"), CLOSE):
        writer.ok(request)
    assert not any(is_readable(it.http.sock) for it in readers)
    member.kill()
