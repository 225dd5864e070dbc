"""`run --mount --files`: a `close` or a sync returns only when the file would survive its host."""

import shutil

import pytest

from .file_hosts import active, script, start
from .hosts import unmount_below

pytestmark = pytest.mark.needs("fuse", "sqlite3")

WAYS = {
    "open during the commit": "file = open('upload', 'wb'); commit(); file.write(b'content'); file.close()",
    "opened again": "Path('upload').touch(); commit(); Path('upload').write_bytes(b'content')",
    "closed by another thread": """
import threading
file = open('upload', 'wb'); commit(); file.write(b'content')
thread = threading.Thread(target=file.close); thread.start(); thread.join()""",
    "synced by a cached name that had an excepted link": """
Path('upload').write_bytes(b'con'); commit(); os.link('upload', 'local'); os.remove('local')
file = open('upload', 'ab', 0); file.write(b'tent'); os.fsync(file.fileno())""",
}


@pytest.mark.parametrize("way", WAYS)
def test_a_file_that_is_finished_after_its_commit_survives(host, way):
    active(start(host, "--mount", "--except", "local"))
    done = script(host, f"{WAYS[way]}\nos.kill({host.worker.process.pid}, signal.SIGKILL)", check=False)
    assert "Traceback" not in done.stderr, done.stderr
    host.wait_for_exit()
    unmount_below(host.cluster.work)
    shutil.rmtree(host.folder)
    assert not list(host.folder.iterdir())
    host.manage("export")
    assert (host.folder / "upload").read_bytes() == b"content"
