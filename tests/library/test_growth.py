"""What a large database costs that is no time: log that is read in vain, memory that is taken twice or kept, a stop that waits."""

import contextlib
import ctypes
import signal
import threading
from pathlib import Path

import pytest
import support
from support.harness import voters as running_voters

import libdqlitepy as db

from .snapshots import slow_snapshots  # noqa: F401  (fixture)
from .snapshots import node_with, small_until, taken

pytestmark = pytest.mark.long

MEGABYTE = 1_000_000


def log_megabytes(folder):
    size = 0
    for path in folder.glob("[0-9]*"):
        with contextlib.suppress(FileNotFoundError):  # a running node removes segments meanwhile
            size += path.stat().st_size
    return size / MEGABYTE


def bytes_read():
    return int(Path("/proc/self/io").read_text().split("rchar: ")[1].split()[0])


def overwrite(connection, times):
    connection.execute("CREATE TABLE IF NOT EXISTS t (id INTEGER PRIMARY KEY, a BLOB)")
    for _ in range(times):
        connection.execute("INSERT OR REPLACE INTO t VALUES (1, randomblob(?))", (MEGABYTE,))


def test_the_log_behind_two_snapshots_goes_from_the_disk(tmp_path, address):
    folder = tmp_path / "node"
    node = support.start_node(address, folder)
    try:
        connection = db.connect(node=node, database="a.db", autocommit=True)
        overwrite(connection, 400)
        # One for each 64 MB; of what leads to the one before the last nothing is needed.
        support.wait_until(lambda: len(taken(folder)) == 2 and log_megabytes(folder) < 250, 30, lambda: log_megabytes(folder))
        connection.close()
    finally:
        node.close()


def test_a_start_does_not_read_what_the_snapshot_holds(tmp_path, address):
    folder = tmp_path / "node"
    # All of the log stays on the disk, as the engine leaves it.
    node = node_with(address, folder, 250, 1000)
    try:
        connection = db.connect(node=node, database="a.db", autocommit=True)
        overwrite(connection, 300)
        support.wait_until(lambda: taken(folder), 30)
        connection.close()
    finally:
        node.close()
    assert log_megabytes(folder) > 280
    before = bytes_read()
    node = support.start_node(address, folder)
    try:
        # 50 behind the snapshot, 64 before it, and a segment.
        assert bytes_read() - before < 150 * MEGABYTE
        connection = db.connect(node=node, database="a.db", autocommit=True)
        assert connection.execute("SELECT length(a) FROM t").fetchone() == (MEGABYTE,)
        connection.close()
    finally:
        node.close()


def fill(connection, megabytes):
    connection.execute("CREATE TABLE t (a BLOB)")
    for _ in range(megabytes):
        connection.execute("INSERT INTO t VALUES (randomblob(?))", (MEGABYTE,))


RESTART = """
import sys
import libdqlitepy, support
from support.memory import memory_bytes

def megabytes(what):
    return memory_bytes(what) / 2**20

before = megabytes("VmRSS")
node = support.start_node(sys.argv[1], sys.argv[2])
print(megabytes("VmHWM") - before)
node.close()
print(megabytes("VmRSS") - before)
"""


def test_a_restored_database_is_in_memory_once_and_not_at_all_after_the_stop(tmp_path, address):
    folder = tmp_path / "node"
    node = node_with(address, folder, 20, 20)
    try:
        connection = db.connect(node=node, database="a.db", autocommit=True)
        fill(connection, 105)
        small_until(connection, lambda: taken(folder)[-1:] > [105], lambda: taken(folder))
        connection.close()
    finally:
        node.close()
    process = support.python(RESTART, address, folder)
    peak, after = map(float, process.communicate(timeout=240)[0].split())
    # The database, and of the log up to 20 entries behind the snapshot and 20 before it, in segments of 8.
    assert 100 < peak < 175
    assert after < 60


def test_a_stop_does_not_wait_for_a_snapshot(tmp_path, monkeypatch, slow_snapshots):  # noqa: F811
    # The snapshot takes at least 5 s then, so that it does not end while this process or a write stands still.
    monkeypatch.setenv("LD_PRELOAD", slow_snapshots["LD_PRELOAD"])
    with running_voters(tmp_path, 1, snapshot_params=[400, 400, 0], snapshot_compression=1) as one:
        address, folder = one[1].address, one[1].dir
        connection = one.connect("a.db")
        fill(connection, 396)
        while not list(folder.glob(".tmp-*")) and not list(folder.glob("tmp-*")):
            connection.execute("INSERT INTO t VALUES (1)")
        assert not taken(folder)
        connection.close()
        one[1].stop()
    assert not taken(folder)
    node = support.start_node(address, folder, node_id=1)
    try:
        connection = db.connect(node=node, database="a.db", autocommit=True)
        assert connection.execute("SELECT count(*) FROM t WHERE length(a) = ?", (MEGABYTE,)).fetchone() == (396,)
        connection.close()
    finally:
        node.close()


MEMBER = """
import sys
import support
node = support.start_node(sys.argv[1], sys.argv[2], node_id=8, cluster=sys.argv[3].split(","))
sys.stdin.read()
node.close()
"""


def voters(address):
    with db.Client([address]) as client:
        return [member.id for member in client.cluster() if member.role == db.VOTER]


def test_a_member_that_vanishes_amid_a_large_snapshot_gets_another(tmp_path, address):
    """The parts that are queued behind the broken one fail as well, and the message is sent anew."""
    sending = threading.Event()
    told = ctypes.CFUNCTYPE(None, ctypes.c_void_p, ctypes.c_int, ctypes.c_char_p)(
        lambda _, __, message: sending.set() if b" of a snapshot are sent" in message else None
    )
    theirs = support.free_address()
    arguments = (theirs, tmp_path / "member", f"{address},{theirs}")
    node = node_with(address, tmp_path / "node", 100, 100)
    db._library.lib.dqlitepy_set_log_callback(told, None)
    try:
        connection = db.connect(node=node, database="a.db", autocommit=True)
        fill(connection, 300)
        small_until(connection, lambda: taken(tmp_path / "node")[-1:] > [290], lambda: taken(tmp_path / "node"))
        connection.close()
        member = support.python(MEMBER, *arguments)
        assert sending.wait(120)
        member.send_signal(signal.SIGSTOP)
        member.kill()
        member.wait()
        member = support.python(MEMBER, *arguments)
        support.wait_until(lambda: voters(address) == [7, 8], 40, lambda: voters(address))
        member.communicate("", timeout=120)
    finally:
        db._library.lib.dqlitepy_set_log_callback(None, None)
        node.close()
