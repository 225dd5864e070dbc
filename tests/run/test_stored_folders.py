"""The folder, the data directory and the backup of a release's `run --files` open completely. stored_folder.py writes them."""

import shutil
import tarfile

import pytest
from support import ROOT

from .file_hosts import active, start, stored, tree


@pytest.mark.parametrize("kept", ["node and folder", "node", "store"])
@pytest.mark.parametrize("release", ["815d2fb8", "f8473849", "e734c0ee", "385fb9b0", "2dada292"])  # the first has format 1
def test_a_folder_has_all_its_files_and_takes_more(host, tmp_path, release, kept):
    with tarfile.open(ROOT / f"tests/library/data/folder-{release}.tar.xz") as archive:
        archive.extractall(tmp_path)
    expected = tree(tmp_path / "folder", with_times=False)
    assert set(expected) == {"sub", "sub/large", "copy", "hollow", "log", "key", "hard", "soft", "empty"}
    if "node" in kept:
        (tmp_path / "node").rename(host.dir)
    if "folder" in kept:
        (tmp_path / "folder").rename(host.folder)

    active(start(host, *(["--restore-from", tmp_path / "store"] if kept == "store" else [])))
    assert tree(host.folder, with_times=False) == expected
    assert stored(host, "SELECT format FROM state") == ["2"]
    if release != "815d2fb8":
        assert stored(host, "SELECT max(version) > 0 AND max(zeros) > 0 FROM chunks") == ["1"]
    host.attach("sh", "-ec", "echo third >> log; printf x 1<> copy; sqlite3 app.db 'INSERT INTO t VALUES (3)'")
    expected = tree(host.folder, with_times=False)
    assert host.stop() == 143

    shutil.rmtree(host.folder)
    assert tree(active(start(host)).folder, with_times=False) == expected
    assert (host.rows("app.db"), host.rows("sub/other.db")) == (["one", "3"], ["two"])
