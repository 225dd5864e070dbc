"""Open reads of other processes, when the process that runs the node exits (docs/using/reads.md)."""

import sqlite3
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager

import pytest
import support
from support.sharing import is_leaving

from .hosts import Host, connect, marker, one


@contextmanager
def outdated_read(folder):
    """Yields the node's process, and a connection of this one whose read needs a page that only that node has."""
    path = marker(folder / "app.db", address=support.free_address(), dir="data")
    with Host(path) as runner:
        runner.sql("CREATE TABLE t AS SELECT 0 AS v")
        with closing(connect(path)) as reader:
            reader.execute("BEGIN")
            assert one(reader, "SELECT count(*) FROM sqlite_schema") == 1
            runner.sql("UPDATE t SET v = 1")
            yield runner, reader


def test_an_orderly_exit_waits_for_an_open_read_and_holds_new_ones_back(tmp_path):
    with outdated_read(tmp_path) as (runner, reader), closing(connect(tmp_path / "app.db")) as other:

        def read_later():
            other.execute("BEGIN")
            one(other, "SELECT count(*) FROM sqlite_schema")
            return is_leaving(tmp_path / "data")

        runner.process.stdin.close()
        support.wait_until(lambda: is_leaving(tmp_path / "data") or runner.process.poll() is not None)
        assert one(reader, "SELECT v FROM t") == 0
        # The exit waits for this thread, so its reads cannot wait for the exit.
        assert one(other, "SELECT v FROM t") == 1 and is_leaving(tmp_path / "data")
        with ThreadPoolExecutor(1) as pool:
            later = pool.submit(read_later)
            reader.rollback()
            assert not later.result()
        assert runner.process.wait(60) == 0


@pytest.mark.parametrize("end", ["kill", pytest.param("exit", marks=pytest.mark.long)])
def test_a_read_that_outlasts_the_nodes_process_names_that_cause(tmp_path, end):
    with outdated_read(tmp_path) as (runner, reader):
        runner.kill() if end == "kill" else runner.process.stdin.close()
        runner.process.wait(60)
        with pytest.raises(sqlite3.OperationalError, match="disk I/O error"):
            one(reader, "SELECT v FROM t")
        cause = one(reader, "PRAGMA dqlitepy_error")
        assert "the process that ran the node" in cause and "MiB" not in cause and "replaced" not in cause
