"""`run --mount` guesses from earlier connections which transactions will write."""

import signal
from contextlib import closing

import libdqlitepy
import pytest
from support.harness import Cluster

from .hosts import Host, unmount_below
from .mounts import BUSY_SNAPSHOT, DRIVERS, Connections

pytestmark = pytest.mark.needs("fuse")

READ, WRITE = "SELECT n FROM t", "UPDATE t SET n = n + 1"


@pytest.fixture
def host(tmp_path):
    with Cluster(tmp_path, 1, node=Host) as cluster:
        yield cluster[1].start("--mount").ready()
    unmount_below(tmp_path)


@pytest.mark.parametrize("driver", DRIVERS)
def test_requests_lock_early_after_a_failure_and_yield_while_they_only_read(host, driver):
    pytest.importorskip(driver, reason="needs Python 3.11, for APSW")
    path = host.folder / "app.db"
    with (
        closing(Connections(driver)) as site,
        closing(Connections(driver)) as other,
        libdqlitepy.Client([host.address]) as client,
    ):
        other.do("reopen", 1, path)
        other.do("sql", 1, "CREATE TABLE t(n)", "INSERT INTO t VALUES (0)")
        (name,) = (it["database"] for it in host.listed())

        def locks_early(uri=path):
            site.do("reopen", 1, uri)
            assert len(site.do("sql", 1, "BEGIN", READ)) == 1
            return any(it.database == name and it.write_lock_ms is not None for it in client.sessions().sessions)

        assert not locks_early()
        assert [other.do("sql", 1, WRITE), site.do("sql", 1, WRITE)] == [[], BUSY_SNAPSHOT]
        assert not locks_early(f"{path}?mode=ro")
        for _ in range(10):
            assert locks_early()
            assert site.do("sql", 1, WRITE, "COMMIT") == []

        assert locks_early()
        site.process.send_signal(signal.SIGSTOP)
        assert other.do("sql", 1, WRITE, READ) == [[12]]
        site.process.send_signal(signal.SIGCONT)
        assert [site.do("sql", 1, READ), site.do("sql", 1, WRITE)] == [[[11]], BUSY_SNAPSHOT]

        assert [locks_early() for _ in range(10)] == [True] * 8 + [False] * 2
