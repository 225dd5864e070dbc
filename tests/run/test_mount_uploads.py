"""`run --mount --files`: a `close` or a sync leaves the successor no part of a file, and no row without its file."""

import random
import shutil
import time

import pytest

from .file_hosts import active, script, start, stored
from .hosts import unmount_below

pytestmark = pytest.mark.needs("fuse", "sqlite3")

IN_TWO_PARTS = "file.write(b'con'); os.fsync(os.open('.', 0)); file.write(b'tent'); file.close()"
WAYS = {
    "open during the commit": "file = open('upload', 'wb'); commit(); file.write(b'content'); file.close()",
    "opened again": "Path('upload').touch(); commit(); Path('upload').write_bytes(b'content')",
    "closed by another thread": """
import threading
file = open('upload', 'wb'); commit(); file.write(b'content')
thread = threading.Thread(target=file.close); thread.start(); thread.join()""",
    "stored in part, without a commit": f"file = open('upload', 'wb', 0); {IN_TWO_PARTS}",
    "written by a child that exits without a close": """
import subprocess
with open('upload', 'wb') as file: subprocess.run('printf con; sync .; printf tent', shell=True, stdout=file, check=True)""",
    "continued after a close that has waited": """
file = open('upload', 'wb'); commit(); file.write(b'con'); file.close()
file = open('upload', 'ab'); file.write(b'tent'); file.close()""",
    "synced by a cached name that had an excepted link": """
Path('upload').write_bytes(b'con'); commit(); os.link('upload', 'local'); os.remove('local')
file = open('upload', 'ab', 0); file.write(b'tent'); os.fsync(file.fileno())""",
}


def surviving_upload(host, code):
    done = script(host, f"{code}\nos.kill({host.worker.process.pid}, signal.SIGKILL)", check=False)
    assert "Traceback" not in done.stderr, done.stderr
    host.wait_for_exit()
    unmount_below(host.cluster.work)
    shutil.rmtree(host.folder)
    assert not list(host.folder.iterdir())
    host.manage("export")
    return (host.folder / "upload").read_bytes()


@pytest.mark.parametrize("way", WAYS)
def test_a_file_that_is_finished_after_its_commit_survives(host, way):
    assert surviving_upload(active(start(host, "--mount", "--except", "local")), WAYS[way]) == b"content"


def test_a_large_upload_survives_without_a_sync_or_a_commit(host):
    code = "import random; Path('upload').write_bytes(random.Random(1).randbytes(2_500_000))"
    found = surviving_upload(active(start(host, "--mount")), code)
    assert len(found) == 2_500_000 and found == random.Random(1).randbytes(2_500_000)


@pytest.mark.long
def test_an_old_file_that_is_written_anew_is_an_upload(hosts):
    ways = {way: hosts(1)[1] for way in ("open('upload', 'wb', 0)", "open('upload', 'r+b', 0); file.truncate(0)")}
    for host in ways.values():
        (host.folder / "upload").write_text("old")
    time.sleep(61)  # The age from which a file is not new.
    for way, host in ways.items():
        assert surviving_upload(active(start(host, "--mount")), f"file = {way}; {IN_TWO_PARTS}") == b"content"


def test_small_files_share_their_cuts(host):
    active(start(host, "--mount"))
    began = time.monotonic()
    script(host, "for name in range(200): Path(str(name)).write_text('small')\ncommit()")
    # Every 0.1 s a cut is due, and may make one `close` wait for another.
    most = 10 + 2 * (time.monotonic() - began) / 0.1
    assert int(*stored(host, "SELECT count(DISTINCT version) FROM chunks")) <= most
