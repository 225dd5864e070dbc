"""Writes a release's stopped cluster for test_stored_clusters.py:  stored_cluster.py LIBRARY ARCHIVE NETWORK

The archive gets the directories 1 to 3 of three voters at NETWORK.1 to NETWORK.3, such as 127.0.78.1, which have run the
statements of stored_directories.py. Each takes snapshots at its own interval. Member 1 was killed early, and needs a snapshot to
catch up. The remaining follower was killed at the end. The leader then logged a write that it could not commit, and stopped.
"""

import ctypes
import json
import multiprocessing
import os
import sys
import tarfile
import tempfile
import time

PORT = 29177
SNAPSHOT_INTERVALS = {1: 5, 2: 8, 3: 13}


def serve(path, number, addresses, directory, pipe):
    """Runs a member, and answers each call with its code and its text."""
    os.environ["DQLITEPY_STORAGE"] = "memory" if number == 3 else "file"  # 0.2 has only memory mode
    library, node, client = ctypes.CDLL(path), ctypes.c_uint64(), ctypes.c_uint64()
    address, members = addresses[number - 1].encode(), ",".join(addresses).encode()
    library.dqlitepy_node_create_with_cluster(ctypes.c_uint64(number), address, directory.encode(), members, ctypes.byref(node))
    library.dqlitepy_client_create(members, ctypes.byref(client))
    while True:
        name, *arguments = pipe.recv()
        function, text = getattr(library, f"dqlitepy_{name}"), ctypes.c_char_p()
        code = function(client, ctypes.byref(text)) if name.startswith("client") else function(node, *arguments)
        pipe.send((code, text.value))


class Member:
    def __init__(self, library, number, addresses, top):
        self.address, (self.pipe, theirs) = addresses[number - 1], multiprocessing.Pipe()
        self.process = multiprocessing.Process(target=serve, args=(library, number, addresses, f"{top}/{number}", theirs))
        self.process.daemon = True
        self.process.start()
        self.call("node_set_snapshot_params", SNAPSHOT_INTERVALS[number], SNAPSHOT_INTERVALS[number], 0)
        self.call("node_set_timeout", 10_000)
        self.call("node_start")

    def call(self, *words, succeeds=True):
        self.pipe.send(words)
        assert self.pipe.poll(120), words
        code, text = self.pipe.recv()
        assert (code == 0) == succeeds, (words, code)
        return text

    def run(self, database, statements):
        self.call("node_open_db", database.encode())
        for statement in statements:
            self.call("node_exec", statement.encode(), None, None)

    def kill(self):
        self.process.kill()
        self.process.join()


def fill(library, addresses, top):
    from stored_directories import STATEMENTS

    first, second, third = (Member(library, number, addresses, top) for number in (1, 2, 3))
    deadline = time.monotonic() + 120
    while [member["role"] for member in json.loads(second.call("client_cluster"))] != [0, 0, 0]:
        assert time.monotonic() < deadline
        time.sleep(0.1)
    first.run("small.db", STATEMENTS["small.db"])
    first.run("large.db", STATEMENTS["large.db"][:8])
    first.kill()
    while (address := second.call("client_leader").decode()) == first.address:
        assert time.monotonic() < deadline
    leader, follower = (second, third) if address == second.address else (third, second)
    leader.run("large.db", STATEMENTS["large.db"][8:])
    follower.kill()
    leader.call("node_exec", b"CREATE TABLE in_doubt(a)", None, None, succeeds=False)
    leader.call("node_stop")
    leader.kill()


def write(library, path, network):
    with tempfile.TemporaryDirectory() as top:
        fill(library, [f"{network}.{number}:{PORT}" for number in (1, 2, 3)], top)
        with tarfile.open(path, "x:xz") as archive:
            for name in "123":
                archive.add(f"{top}/{name}", name)


if __name__ == "__main__":
    write(*sys.argv[1:])
