"""`run --files`: a file that begins like a database keeps all of its synced bytes."""

import os
import shutil

import pytest

from .file_hosts import active, script, start, stored_paths, switch
from .file_pairs import both_ways, kill, start_pair
from .hosts import plain_database, plain_rows


def survivors(host):
    kill(host)
    shutil.rmtree(host.folder)
    assert not os.listdir(host.folder)
    host.manage("export")
    return {path.name: path.read_bytes() for path in host.folder.iterdir() if path.is_file()}


@both_ways
@pytest.mark.long
def test_the_bytes_after_the_last_page_survive(host, tmp_path, way):
    database = plain_database(tmp_path / "model", "row").read_bytes()
    whole = database + b"tail" * 1024
    (host.folder / "installed").write_bytes(whole)
    code = f"""
database, tail = Path("{tmp_path}/model").read_bytes(), b"tail" * 1024
for name in ("written", "draft", "opened"):
    Path(name).write_bytes(database + tail)
os.rename("draft", "renamed")
Path("padded").write_bytes(database + bytes(4096))
Path("appended").write_bytes(database)
commit()
with open("appended", "ab") as file:
    file.write(tail)
assert sqlite3.connect("opened").execute("SELECT a FROM t").fetchall() == [("row",)]
commit()
"""
    script(active(start(host, *way)), code)
    found = survivors(host)
    assert [name for name in ("installed", "written", "renamed", "appended") if found.get(name) != whole] == []
    assert found["padded"] == database + bytes(4096)
    assert [path.read_bytes() for path in host.folder.glob("whole-*-opened")] == [whole]
    assert plain_rows(host.folder / "opened") == ["row"]


def test_a_synced_file_survives_while_it_is_open(host, tmp_path):
    database = plain_database(tmp_path / "model", "row").read_bytes()
    expected = {"part": database[:5000], "exact": database, "more": database + b"tail" * 1024}
    active(start(host, "--mount"))
    code = f"""
for name, data in {expected}.items():
    file = os.open(name, os.O_WRONLY | os.O_CREAT)
    for part in (data[:4096], data[4096:]):
        os.write(file, part)
        os.fsync(file)
print("synced", flush=True)
os.kill({host.worker.process.pid}, signal.SIGKILL)
signal.pause()
"""
    (tmp_path / "code").write_text(code)
    assert script(host, f"exec(open('{tmp_path}/code').read())", check=False).stdout == "synced\n"
    found = survivors(host)
    assert [name for name, data in expected.items() if found.get(name) != data] == []


@pytest.mark.long
def test_a_synced_copy_becomes_a_database_when_it_is_closed(hosts, tmp_path):
    first, other = start_pair(hosts, "--mount")
    code = f"""
import time
signal.alarm(50)
with open("copy.db", "wb", buffering=0) as file:
    file.write(Path("{plain_database(tmp_path / "model", "row")}").read_bytes())
    os.fsync(file.fileno())
    while not os.path.exists("{other.folder}/copy.db"):
        time.sleep(0.05)
commit()
"""
    script(first, code)
    assert stored_paths(first) == []
    assert switch(other).rows("copy.db") == ["row"]
