"""Writes the data directories of a release for test_stored_directories.py:  stored_directories.py LIBRARY ARCHIVE MODE...

The archive gets a directory for each storage mode. In each, a node with the id 1 and a snapshot after every 8 entries has run
STATEMENTS, and was killed. So a part of the data is in snapshots or the page file, and the rest is only in the log.
It calls only functions that every release has. scripts/build-released builds their libraries.
"""

import ctypes
import multiprocessing
import os
import signal
import sys
import tarfile
import tempfile

ROWS, CHANGED = 600, 27
STATEMENTS = {
    "small.db": ["CREATE TABLE t(a UNIQUE)", "INSERT INTO t VALUES ('text'), (x'00ff'), (1.5)", "PRAGMA user_version = 7"],
    "large.db": [
        "CREATE TABLE t(id INTEGER PRIMARY KEY, is_changed, filling)",
        # Each row fills a page, so that the tree of pages has more than one level.
        f"WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT {ROWS}) "
        "INSERT INTO t SELECT i, 0, printf('%d%.3900c', i, 'x') FROM n",
        *(f"UPDATE t SET is_changed = 1 WHERE id = {number * 20}" for number in range(1, CHANGED + 1)),
    ],
}


def fill(path, directory, mode):
    os.environ["DQLITEPY_STORAGE"] = mode
    library, node = ctypes.CDLL(path), ctypes.c_uint64()
    library.dqlitepy_last_error.restype = ctypes.c_char_p

    def call(name, *arguments):
        assert getattr(library, f"dqlitepy_node_{name}")(*arguments) == 0, library.dqlitepy_last_error()

    call("create", ctypes.c_uint64(1), b"127.0.0.77:9001", directory.encode(), ctypes.byref(node))
    call("set_snapshot_params", node, 8, 8, 0)
    call("start", node)
    for database, statements in STATEMENTS.items():
        call("open_db", node, database.encode())
        for statement in statements:
            call("exec", node, statement.encode(), None, None)
    os.kill(os.getpid(), signal.SIGKILL)


def write(library, path, *modes):
    with tarfile.open(path, "x:xz") as archive:
        for mode in modes:
            with tempfile.TemporaryDirectory() as directory:
                process = multiprocessing.Process(target=fill, args=(library, directory, mode))
                process.start()
                process.join()
                assert process.exitcode == -signal.SIGKILL
                archive.add(directory, mode)


if __name__ == "__main__":
    write(*sys.argv[1:])
