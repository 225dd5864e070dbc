"""Runs CPython's own tests of the sqlite3 module on replicated databases. As a program, this file is the runner."""

import importlib.util
import inspect
import itertools
import os
import sqlite3
import subprocess
import sys
import unittest
from pathlib import Path
from urllib.parse import unquote_to_bytes, urlsplit

import pytest
import support

from extension.hosts import marker

EXCLUDED = {
    "test_backup.BackupTests.test_modifying_progress": (
        "It expects a write to restart the backup, which SQLite does only for :memory:. It fails on a plain file, too."
    ),
    "test_dbapi.MultiprocessTests.test_ctx_mgr_rollback_if_commit_failed": (
        "It expects a reader to block a commit. As in WAL mode, readers of a replicated database block nobody."
    ),
}
SUITE = "test.test_sqlite3"


def test_cpythons_suite_passes(tmp_path):
    if not (importlib.util.find_spec("test") and importlib.util.find_spec(SUITE)):
        pytest.skip("this Python lacks its test package; Debian has it in libpython3-testsuite")
    command = [sys.executable, __file__, support.free_address()]
    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, timeout=900)
    print(done.stdout)
    assert done.returncode == 0, done.stderr[-20_000:]


class Replicator:
    """Stands in for sqlite3.connect. Each :memory: database and each new file becomes a marker of a new database."""

    def __init__(self, address):
        self.folder, self.address = Path.cwd(), address
        self.connect, self.numbers, self.count = sqlite3.connect, itertools.count(), 0

    def __call__(self, database, *arguments, **options):
        if inspect.isfunction(options.get("factory")):
            # These factories ignore the name, so a marker would stay behind.
            return self.connect(database, *arguments, **options)
        name = f"db{next(self.numbers)}"
        if database == ":memory:":
            database = self.folder / name
        path = os.fsdecode(database)
        if options.get("uri"):
            path = os.fsdecode(unquote_to_bytes(urlsplit(path).path))
        creates = "mode=ro" not in os.fsdecode(database) and Path(path).parent.is_dir()
        if creates and not os.path.exists(path):
            marker(Path(path), database=name, address=self.address, dir=self.folder / "node")
        connection = self.connect(database, *arguments, **options)
        self.count += 1
        assert os.path.getsize(path) % 512, f"{path} is a local database"
        return connection


def cases(suite):
    for test in suite:
        yield from cases(test) if isinstance(test, unittest.TestSuite) else [test]


def main(address):
    sqlite3.connect = sqlite3.dbapi2.connect = replicator = Replicator(address)
    found = cases(unittest.defaultTestLoader.loadTestsFromName(SUITE))
    chosen = [test for test in found if test.id().removeprefix(f"{SUITE}.") not in EXCLUDED]
    result = unittest.TextTestRunner().run(unittest.TestSuite(chosen))
    print(f"{result.testsRun} tests, {len(result.skipped)} skipped by CPython, {replicator.count} replicated connections")
    assert result.wasSuccessful()
    assert min(result.testsRun, replicator.count) > 400


if __name__ == "__main__":
    main(sys.argv[1])
