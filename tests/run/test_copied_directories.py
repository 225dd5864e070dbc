"""`run --files` never replicates a data directory or a copy of one, because it holds the member's key."""

import os

import pytest
from support import PROGRAM, wait_until
from support.tools import works

from .file_hosts import active, script, set_aside, start, stored, stored_paths
from .hosts import execute


def query(host, sql):
    return execute(PROGRAM, host.dir, "dqlitepy-files", sql).stdout.split()


@pytest.mark.parametrize("name", [".dqlitepy", pytest.param("node", marks=pytest.mark.long)])
def test_the_copy_of_a_recovery_stays_on_its_host(host, name):
    host.dir = host.folder / name
    active(start(host)).stop()
    if works("root"):
        execute("chown", "-R", "7:8", host.dir)
    execute(PROGRAM, "recover", "--yes", host.dir)
    (copy,) = host.folder.glob("*.before-recover-*")
    assert {path.stat().st_uid for path in (copy, *copy.iterdir(), *host.dir.iterdir())} == {host.dir.stat().st_uid}
    script(active(start(host)), "Path('upload').touch(); commit()")
    assert stored_paths(host) == ["upload"] and (copy / "info.yaml").exists()


@pytest.mark.long
def test_a_copy_with_any_name_is_recognized_while_it_is_made(host, tmp_path):
    execute(PROGRAM, "secret", tmp_path / "secret")
    active(start(host, "--tls-secret", tmp_path / "secret"))
    code = f"""
os.mkdir("saved")
for name in ("cluster.key", "program.pem", "info.yaml", "dqlite-lock", *os.listdir("{host.dir}")):
    if Path("{host.dir}", name).is_file():
        with open(Path("{host.dir}", name), "rb") as source:
            Path("saved", name).write_bytes(source.read(5000))
        commit()
for name in ("saved/photo", "cluster.key", "manifest"):
    Path(name).write_text("an upload")
commit()
"""
    script(host, code)
    paths = query(host, "SELECT CAST(path AS TEXT) FROM entries WHERE deleted IS NULL ORDER BY 1")
    assert paths == ["cluster.key", "manifest", "saved", "saved/photo"]
    assert query(host, "SELECT count(*) FROM chunks WHERE instr(data, 'PRIVATE KEY')") == ["0"]


@pytest.mark.long
def test_copies_that_an_earlier_release_has_stored_are_taken_out(host):
    names = {"a": ".dqlitepy.before-recover-17/cluster.key", "b": "saved/cluster.key", "c": "saved/dqlite-lock"}
    script(active(start(host)), "os.mkdir('saved')\nfor name in 'abc': Path(name).write_text('secret')\ncommit()")
    for old, new in names.items():
        stored(host, f"UPDATE entries SET path = CAST('{new}' AS BLOB) WHERE path = CAST('{old}' AS BLOB)")
    host.stop()
    for old, new in names.items():
        os.renames(host.folder / old, host.folder / new)
    script(active(start(host)), "commit()")
    assert stored_paths(host) == ["saved"] and "rotate the secret" in host.log()
    wait_until(lambda: stored(host, "SELECT count(*) FROM chunks") == ["0"], 20, "the keys are freed")
    assert [(host.folder / name).read_text() for name in names.values()] == ["secret"] * 3 and not set_aside(host)
