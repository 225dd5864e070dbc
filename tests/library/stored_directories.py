"""Writes the data directories of a release for test_stored_directories.py:  stored_directories.py LIBRARY ARCHIVE MODE...

The archive gets a directory for each storage mode. In each, a node with the id 1 and a snapshot after every 8 entries has run
STATEMENTS, and was killed. So a part of the data is in snapshots or the page file, and the rest is only in the log.
A release with leases has also granted LEASES, with the numbers 1 to 3. scripts/build-released builds the library.
The mode `shared` is a shared node in memory mode. With it come a `secret`, and tokens from the program beside the library.
The mode `open` is a node of `dqlitepy_open`, with its default id and settings. `packed` is file mode with a packed log.
The tokens expire after ten years, the longest possible time. Then write the archive again.
"""

import ctypes
import multiprocessing
import os
import signal
import subprocess
import sys
import tarfile
import tempfile

ADDRESS = "127.0.0.77:9001"
ROWS, CHANGED = 600, 27
LEASES = {"released": 600_000, "held": 600_000, "short": 500}  # lengths in ms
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


def check_rows(small, large):
    assert small.execute("SELECT a FROM t ORDER BY rowid").fetchall() == [("text",), (b"\x00\xff",), (1.5,)]
    assert small.execute("PRAGMA user_version").fetchall() == [(7,)]
    expected = [(n, int(n % 20 == 0 and n <= CHANGED * 20), f"{n}{'x' * 3900}") for n in range(1, ROWS + 1)]
    assert large.execute("SELECT * FROM t").fetchall() == expected
    for connection in small, large:
        assert connection.execute("PRAGMA integrity_check").fetchall() == [("ok",)]


def grant_leases(call, node):
    session, lease, number = (ctypes.c_uint64() for _ in range(3))
    call("session_open", node, b"small.db", ctypes.byref(session))
    for grant, (name, length) in enumerate(LEASES.items(), 1):
        call("lease_open", session, name.encode(), b"former", length, ctypes.byref(lease))
        call("lease_acquire", lease, 10_000, ctypes.byref(number))
        assert number.value == grant
        if name == "released":
            call("lease_release", lease)


def fill(path, directory, mode):
    library = ctypes.CDLL(path)
    library.dqlitepy_last_error.restype = ctypes.c_char_p

    def call(name, *arguments):
        assert getattr(library, f"dqlitepy_{name}")(*arguments) == 0, library.dqlitepy_last_error()

    if mode == "open":
        fill_through_open(call, directory)
    else:
        fill_through_node(call, directory, mode, hasattr(library, "dqlitepy_lease_open"))
    os.kill(os.getpid(), signal.SIGKILL)


def fill_through_open(call, directory):
    session = ctypes.c_uint64()
    for database, statements in STATEMENTS.items():
        call("open", f"file:{database}?dir={directory}&address={ADDRESS}".encode(), ctypes.byref(session))
        for statement in statements:
            call("session_exec", session, statement.encode(), ctypes.c_int64(-1), None, None)


def fill_through_node(call, directory, mode, has_leases):
    os.environ["DQLITEPY_STORAGE"] = {"shared": "memory", "packed": "file"}.get(mode, mode)
    os.environ["DQLITEPY_PACKED_LOG"] = "no"
    node = ctypes.c_uint64()
    call("node_create", ctypes.c_uint64(1), ADDRESS.encode(), directory.encode(), ctypes.byref(node))
    call("node_set_snapshot_params", node, 8, 8, 0)
    if mode == "shared":
        call("node_set_shared", node, 1)
    if mode == "packed":
        call("node_set_option", node, b"packed_log", b"yes")
    call("node_start", node)
    if has_leases:
        grant_leases(call, node)
    for database, statements in STATEMENTS.items():
        call("node_open_db", node, database.encode())
        for statement in statements:
            call("node_exec", node, statement.encode(), None, None)


def add_tokens(archive, program):
    with tempfile.TemporaryDirectory() as directory:
        subprocess.run([program, "secret", f"{directory}/secret"], check=True)
        command = [program, "token", f"--tls-secret={directory}/secret", "--database=small.db", "--days=3650"]
        for name, options in ("writer", []), ("reader", ["--read-only"]):
            with open(f"{directory}/{name}", "w") as token:
                subprocess.run([*command, *options], stdout=token, check=True)
        archive.add(directory, "tokens")


def write(library, path, *modes):
    with tarfile.open(path, "x:xz") as archive:
        for mode in modes:
            with tempfile.TemporaryDirectory() as directory:
                process = multiprocessing.Process(target=fill, args=(library, directory, mode))
                process.start()
                process.join()
                assert process.exitcode == -signal.SIGKILL
                archive.add(directory, mode)
        if "shared" in modes:
            add_tokens(archive, os.path.join(os.path.dirname(library), "dqlitepy"))


if __name__ == "__main__":
    write(*sys.argv[1:])
