"""`run --files`: what happens to the folder of the last active host while `run` is down destroys no stored file."""

import os
import shutil

import pytest

from .file_hosts import active, script, set_aside, start, stored_paths, tree
from .file_pairs import both_ways, kill

pytestmark = pytest.mark.long
NAMES = ["missing", "partial", "older", "moved", "longer"]


def fill(host, way):
    active(start(host, *way, lease="6s"))
    script(host, f"os.mkdir('up')\nfor name in {NAMES}: Path('up', name).write_text(name)\ncommit()")
    return host.folder / "up"


@both_ways
def test_a_folder_that_was_emptied_and_prepared_after_a_stop_is_filled_again(host, way):
    uploads = fill(host, way)
    expected = tree(host.folder, False)
    host.stop()
    shutil.rmtree(uploads)
    uploads.mkdir()
    script(active(start(host, *way)), "commit()")
    assert tree(host.folder, False) == expected and stored_paths(host) == sorted(expected) and not set_aside(host)


@both_ways
@pytest.mark.parametrize("is_killed", [False, True], ids=["stopped", "killed"])
def test_a_partial_copy_of_an_earlier_folder_destroys_no_file(host, way, is_killed):
    uploads = fill(host, way)
    kill(host) if is_killed else host.stop()
    (uploads / "missing").unlink()
    (uploads / "moved").rename(uploads / "elsewhere")
    for name, text in [("partial", "par"), ("older", "of last year"), ("longer", "longer still")]:
        (uploads / name).write_text(text)
    os.utime(uploads / "older", (1, 1))
    script(active(start(host, *way)), "commit()")
    assert set_aside(host) == {f"up/{name}": name.encode() for name in ["partial", "older", "missing" if is_killed else "longer"]}
    assert len(os.listdir(host.folder / ".dqlitepy-aside")) == 1
    assert (uploads / "missing").exists() != is_killed and (uploads / "longer").read_text() == "longer still"
