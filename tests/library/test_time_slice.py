"""The event loop has a short time slice, so that a busy host does not delay commits."""

import ctypes
import os
import platform
import struct
from contextlib import closing

import libdqlitepy
from support import free_address
from support.sql_threads import LOOP, POOL, read_threads

GET_ATTRIBUTES, GET_SECCOMP = {"x86_64": 315, "aarch64": 275}[platform.machine()], 21
LONG = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT 300000) SELECT count(*) FROM n"
libc = ctypes.CDLL(None)


def slice_of(thread):
    """Kernels before 6.12 report 0."""
    found = ctypes.create_string_buffer(48)
    assert libc.syscall(GET_ATTRIBUTES, thread, found, len(found), 0) == 0
    return struct.unpack_from("Q", found, 24)[0]


def slices(name):
    return {slice_of(int(task.name)) for task, _ in read_threads(name, "comm")}


def test_only_the_loop_has_a_short_slice(tmp_path):
    usual = slice_of(0)
    is_ordinary = os.sched_getscheduler(0) == os.SCHED_OTHER and os.nice(0) >= 0 and libc.prctl(GET_SECCOMP) == 0
    with libdqlitepy.Node(free_address(), tmp_path) as node, closing(libdqlitepy.connect(node, "app.db", autocommit=True)) as db:
        db.execute(f"CREATE TABLE t AS {LONG}")
        assert slices(LOOP) == {100_000 if usual and is_ordinary else usual}
        assert slices(POOL) == {slice_of(0)} == {usual}
