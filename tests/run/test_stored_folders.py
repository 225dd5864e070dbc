"""The folder, the data directory and the backup of a release's `run --files` open completely. stored_folder.py writes them."""

import shutil
import tarfile

import pytest
from support import PROGRAM, ROOT, wait_until

from .file_hosts import active, start, stored, tree
from .hosts import execute, unmount_below

FORMAT_1 = "815d2fb8"


def unpack(release, top):
    """Returns the files of the stored folder."""
    with tarfile.open(ROOT / f"tests/library/data/folder-{release}.tar.xz") as archive:
        archive.extractall(top)
    return tree(top / "folder", with_times=False)


@pytest.mark.every_case
@pytest.mark.parametrize("kept", ["node and folder", "node", "store"])
@pytest.mark.parametrize("release", [FORMAT_1, "f8473849", "e734c0ee", "385fb9b0", "2dada292", "b1f5b600", "0224a9e4"])
def test_a_folder_has_all_its_files_and_takes_more(host, tmp_path, release, kept):
    expected = unpack(release, tmp_path)
    assert set(expected) == {"sub", "sub/large", "copy", "hollow", "log", "key", "hard", "soft", "empty"}
    if "node" in kept:
        (tmp_path / "node").rename(host.dir)
    if "folder" in kept:
        (tmp_path / "folder").rename(host.folder)

    active(start(host, *(["--restore-from", tmp_path / "store"] if kept == "store" else [])))
    assert tree(host.folder, with_times=False) == expected
    assert stored(host, "SELECT format FROM state") == ["2"]
    if release != FORMAT_1:
        assert stored(host, "SELECT max(version) > 0 AND max(zeros) > 0 FROM chunks") == ["1"]
    host.attach("sh", "-ec", "echo third >> log; printf x 1<> copy; sqlite3 app.db 'INSERT INTO t VALUES (3)'")
    expected = tree(host.folder, with_times=False)
    assert host.stop() == 143

    shutil.rmtree(host.folder)
    assert tree(active(start(host)).folder, with_times=False) == expected
    assert (host.rows("app.db"), host.rows("sub/other.db")) == (["one", "3"], ["two"])


def test_a_kill_during_the_migration_of_the_files_is_harmless(host, tmp_path):
    expected = unpack(FORMAT_1, tmp_path)
    (tmp_path / "node").rename(host.dir)
    host.serve()
    endless = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n) SELECT count(*) FROM n"
    stored(host, f"CREATE TRIGGER halt AFTER UPDATE OF format ON state BEGIN SELECT ({endless}); END")
    host.stop()

    probe = (PROGRAM, host.address, "dqlitepy-files", "PRAGMA busy_timeout = 2000; BEGIN IMMEDIATE; ROLLBACK")
    start(host)
    wait_until(lambda: "locked" in execute(*probe, check=False).stderr, 60, host.log)
    host.kill()
    unmount_below(host.folder)
    host.serve()
    assert stored(host, "DROP TRIGGER halt; SELECT format FROM state") == ["1"]
    host.stop()

    assert tree(active(start(host)).folder, with_times=False) == expected
    assert stored(host, "SELECT format FROM state") == ["2"]
