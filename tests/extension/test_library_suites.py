"""Runs the tests of beets, peewee and sqlite-utils on replicated databases. As a program, this file is the runner.

They import either the standard module sqlite3, or libdqlitepy.sqlite3 under that name.

A case that fails on plain files too, for example because it needs :memory: or another SQLite, is no difference.
"""

import itertools
import json
import os
import sqlite3
import sqlite3.dump  # iterdump imports this name, which our module lacks
import subprocess
import sys
from pathlib import Path

import pytest
from libdqlitepy import sqlite3 as ours
from support import ROOT, free_address

from extension.hosts import marker

# The other modules of peewee need another driver, a server or its compiled parts.
PEEWEE = """
    dataset db_tests expressions extra_fields fields hybrid keys kv manytomany migrations model_save models pool prefetch_tests
    pwiz_integration queries reflection regressions results returning schema shortcuts signals sqlite_changelog
    sqlite_udf sqliteq transactions
""".split()
MODULES = {
    "beets": ["test/dbcore", "test/library", "test/test_library.py"],
    "peewee": [f"tests/{name}.py" for name in PEEWEE],
    "sqlite-utils": ["tests"],
}
# This case deadlocks on plain files too if its writer starts a millisecond late: `stop` then holds the lock that `connect` needs.
RACY_CASE = "tests/sqliteq.py::TestThreadedDatabaseThreads::test_timeout"
BEGINS_IN_WAL = "Each connection to a replicated database begins in the journal mode WAL."
COLUMN_NAME = "SQLite names the column after its value when a VFS answers a PRAGMA, here journal_mode."
COPIES = "It copies the file, and a marker holds no data."
CHILD = "It starts a process that has not loaded the extension."
DIFFERENCES = {
    "beets": {
        "test_open_with_new_field_adds_column": COPIES,
        "test_open_with_same_fields_leaves_untouched": COPIES,
    },
    "peewee": {},
    "sqlite-utils": {
        "test_enable_wal": BEGINS_IN_WAL,
        "test_disable_wal": BEGINS_IN_WAL,
        "test_enable_disable_wal": BEGINS_IN_WAL,
        "test_enable_wal_inside_transaction_raises": BEGINS_IN_WAL,
        "test_dry_run_non_transactional_operations_fail": BEGINS_IN_WAL,
        "test_query_pragma": COLUMN_NAME,
        "test_query_comment_prefixed_pragma": COLUMN_NAME,
        "test_cli_bulk_batch_size": CHILD,
        "test_insert_streaming_batch_size_1": CHILD,
        "test_create_database": "It reads the file's header, and finds a marker.",
        "test_record_is_equivalent_to_running": COPIES,
    },
}
NAMED_MEMORY = "It opens a URI with mode=memory, and our module takes only :memory:."
DIFFERENCES_OF_OURS = {
    "beets": {},
    "sqlite-utils": {
        "test_memory_name": NAMED_MEMORY,
        "test_memory_attribute_for_memory_name": NAMED_MEMORY,
        "test_insert_files_uses_utf8_by_default_in_ascii_locale": "Its child writes a local file, which our module refuses.",
    },
}


def run(source, cases, folder, address="", module="standard"):
    folder.mkdir()
    paths = os.pathsep.join(map(str, [source, source / "packages", os.environ["PYTHONPATH"]]))
    options = ["-q", "--tb=short", "-c", os.devnull, f"--rootdir={source}", f"--confcutdir={source}", f"--basetemp={folder}/tmp"]
    options += ["--assert=plain", "--disable-warnings", "-pno:cacheprovider"]
    options += [f"--deselect={RACY_CASE}", "-ofaulthandler_timeout=300"]
    command = [sys.executable, __file__, address, module, *options, *(f"{source}/{case}" for case in cases)]
    # With CI set, Hypothesis takes fixed examples and does not time them.
    subprocess.run(command, cwd=folder, env=os.environ | {"PYTHONPATH": paths, "CI": "true"}, check=True, timeout=3600)
    return json.loads((folder / "report").read_text())


@pytest.mark.long
@pytest.mark.downloads
@pytest.mark.skipif(sys.version_info < (3, 11), reason="needs Python 3.11, for sqlite-utils")
@pytest.mark.parametrize(
    ("name", "module"), [("peewee", "standard"), ("sqlite-utils", "standard"), ("beets", "ours"), ("sqlite-utils", "ours")]
)
def test_only_the_listed_cases_differ(name, module, tmp_path):
    subprocess.run([ROOT / "scripts/fetch-library-suites", name], check=True, timeout=900)
    source = ROOT / "build/suites" / name
    report = run(source, MODULES[name], tmp_path / "replicated", free_address(), module)
    assert report["passed"] > 500 and report["connections"] > (300 if name == "beets" else 500)
    failed = set(report["failed"])
    if failed:
        failed -= set(run(source, sorted({case.partition("[")[0] for case in failed}), tmp_path / "plain")["failed"])
    expected = DIFFERENCES[name] | (DIFFERENCES_OF_OURS[name] if module == "ours" else {})
    assert {case.partition("[")[0].rpartition("::")[2] for case in failed} == expected.keys()


class Runner:
    """A plugin of pytest. With an address, each :memory: database and each new file becomes a marker of a new database.

    The backups that beets makes before a migration get no marker, because no user would write one there.
    """

    def __init__(self, address, module):
        self.folder, self.address, self.numbers = Path.cwd(), address, itertools.count()
        self.report = {"passed": 0, "failed": [], "connections": 0}
        self.plain_connect = module.connect
        module.connect = module.dbapi2.connect = self.connect
        sys.modules["sqlite3"] = module

    def connect(self, database, *arguments, **options):
        name = f"db{next(self.numbers)}"
        path = self.folder / name if database == ":memory:" else Path(database)
        if self.address and not options.get("uri") and path.parent.is_dir() and path.suffix != ".bak":
            if not path.exists() or not path.stat().st_size:
                marker(path, database=name, address=self.address, dir=self.folder / "node")
            self.report["connections"] += path.stat().st_size % 512 != 0
        return self.plain_connect(path if database == ":memory:" else database, *arguments, **options)

    def pytest_runtest_logreport(self, report):
        self.report["passed"] += report.passed and report.when == "call"
        if report.failed:
            self.report["failed"].append(report.nodeid)


if __name__ == "__main__":
    runner = Runner(sys.argv[1], ours if sys.argv[2] == "ours" else sqlite3)
    assert pytest.main(sys.argv[3:], [runner]) in (pytest.ExitCode.OK, pytest.ExitCode.TESTS_FAILED)
    (runner.folder / "report").write_text(json.dumps(runner.report))
