"""Runs CPython's own tests of sqlite3 on replicated databases, with that module and ours. As a program, this is the runner."""

import inspect
import itertools
import os
import sqlite3
import sqlite3.dump  # iterdump imports this name, which our module lacks
import subprocess
import sys
import unittest
from pathlib import Path
from urllib.parse import unquote_to_bytes, urlsplit

import pytest
import support
from libdqlitepy import sqlite3 as ours

from extension.hosts import marker

EXCLUDED = {
    "test_backup.BackupTests.test_modifying_progress": (
        "It expects a write to restart the backup, which SQLite does only for :memory:. It fails on a plain file, too."
    ),
    "test_dbapi.MultiprocessTests.test_ctx_mgr_rollback_if_commit_failed": (
        "It expects a reader to block a commit. As in WAL mode, readers of a replicated database block nobody."
    ),
    "test_dbapi.ConnectionTests.test_connect_positional_arguments": (
        "It expects a DeprecationWarning of Python 3.13 to name the caller's file, and the caller is this runner."
    ),
}
PLACE_OF_WARNING = "It expects a DeprecationWarning to name the caller's file, and the warning names our wrapper's."
NO_WARNING = "It expects a DeprecationWarning for positional arguments, which our connect passes on by name."
DESERIALIZES = "It calls deserialize, which would replace the replicated database with one in memory."
EXCLUDED_FOR_OURS = {
    "test_dbapi.SerializeTests.test_serialize_deserialize": DESERIALIZES,
    "test_dbapi.SerializeTests.test_deserialize_wrong_args": DESERIALIZES,
    "test_dbapi.SerializeTests.test_deserialize_corrupt_database": DESERIALIZES,
    "test_dbapi.ConnectionTests.test_connection_bad_reinit": (
        "It expects another text in the ProgrammingError of a connection whose second __init__ has failed."
    ),
    "test_dbapi.OpenTests.test_factory_database_arg": "It expects a factory to get the path, and not a URI.",
    "test_factory.TextFactoryTests.test_optimized_unicode": PLACE_OF_WARNING,
    # The following cases exist only in Python 3.12 and later.
    "test_dbapi.CursorTests.test_execute_named_param_and_sequence": PLACE_OF_WARNING,
    "test_dbapi.ModuleTests.test_deprecated_version": PLACE_OF_WARNING,
    "test_types.DateTimeTests.test_sqlite_date": PLACE_OF_WARNING,
    "test_types.DateTimeTests.test_sqlite_timestamp": PLACE_OF_WARNING,
    "test_factory.ConnectionFactoryTests.test_connection_factory_as_positional_arg": NO_WARNING,
    "unittest.loader._FailedTest.test.test_sqlite3.test_cli": "Our module has no shell, because the program dqlitepy is one.",
}
SUITE = "test.test_sqlite3"


@pytest.mark.needs("Python's test suite")
@pytest.mark.parametrize("module", ["standard", "ours"])
def test_cpythons_suite_passes(tmp_path, module):
    command = [sys.executable, __file__, support.free_address(), module]
    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, timeout=900)
    print(done.stdout)
    assert done.returncode == 0, done.stderr[-20_000:]


class Replicator:
    """Stands in for sqlite3.connect. Each :memory: database and each new file becomes a marker of a new database."""

    def __init__(self, address, connect):
        self.folder, self.address = Path.cwd(), address
        self.connect, self.numbers, self.count = connect, itertools.count(), 0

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


def main(address, name):
    module, excluded = (ours, EXCLUDED | EXCLUDED_FOR_OURS) if name == "ours" else (sqlite3, EXCLUDED)
    module.connect = module.dbapi2.connect = replicator = Replicator(address, module.connect)
    sys.modules["sqlite3"] = module
    found = cases(unittest.defaultTestLoader.loadTestsFromName(SUITE))
    chosen = [test for test in found if test.id().removeprefix(f"{SUITE}.") not in excluded]
    result = unittest.TextTestRunner().run(unittest.TestSuite(chosen))
    print(f"{result.testsRun} tests, {len(result.skipped)} skipped by CPython, {replicator.count} replicated connections")
    assert result.wasSuccessful()
    assert min(result.testsRun, replicator.count) > 400


if __name__ == "__main__":
    main(*sys.argv[1:])
