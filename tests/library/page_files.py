"""Saves, evicts, damages and checks the pages of file mode."""

import itertools
import random
from contextlib import closing

from support import program, wait_until
from support.storage import fill


def checkpoint(node):
    """Writes to another database until a checkpoint has made the node's present log unnecessary."""
    last = node.cluster.status(node)["applied_index"]

    def has_checkpoint():
        with closing(node.cluster.connect("other.db")) as other:
            other.execute(f"PRAGMA user_version = {random.getrandbits(30)}")
        return node.snapshots() and int(node.snapshots()[-1].name.split("-")[2]) > last

    wait_until(has_checkpoint, 60)


def forget_pages(node):
    """Restarts a node so that its cache is empty."""
    checkpoint(node)
    node.restart()
    node.cluster.make_leader(node)


PAGE = 4096
ROW = b"row 700 of 0;"
OFTEN = [8, 8, 0]


def flip_in_file(path, is_wanted, bits=1, offset=1000):
    """Changes the bits of a byte in each block for which `is_wanted` is true. Returns their number."""
    data = path.read_bytes()
    blocks = [at for at in range(0, len(data), PAGE) if is_wanted(data[at : at + PAGE])]
    with path.open("r+b") as file:
        for at in blocks:
            file.seek(at + offset)
            file.write(bytes([data[at + offset] ^ bits]))
    return len(blocks)


def fill_and_save(cluster):
    """Afterwards every member's snapshots have all rows."""
    with closing(cluster.connect()) as connection:
        fill(connection, 8)
        last = cluster.status(cluster.settle())["applied_index"]
        for number in range(24):
            connection.execute(f"PRAGMA user_version = {number + 1}")
        cluster.settle()
        numbers = itertools.count(25)

        def is_saved():
            if all(any(int(path.name.split("-")[2]) >= last for path in node.snapshots()) for node in cluster.nodes):
                return True
            # An entry begins no snapshot while the one before is being written.
            connection.execute(f"PRAGMA user_version = {next(numbers)}")
            return False

        wait_until(is_saved, 30)
    cluster.settle()


def check(cluster):
    return program.run("status", "--check", cluster.list)


def falsify(node, right=ROW):
    """Capitalizes a row, or other text, in the snapshots of a member, which then lack checksums like those of 0.2."""
    node.kill()
    for path in node.snapshots():
        path.write_bytes(path.read_bytes().replace(right, right.upper()))
        meta = path.with_suffix(".meta")
        # The node may have been killed while it removed an old snapshot.
        if meta.exists():
            meta.write_bytes(meta.read_bytes()[:-40])
    node.start()


def save(one):
    """Writes to another database until the log no longer has what was written before."""
    last, numbers = one.status(one[1])["applied_index"], itertools.count()
    with closing(one.connect("other.db")) as other:
        other.execute("CREATE TABLE IF NOT EXISTS o(a)")

        def is_saved():
            other.execute("INSERT INTO o VALUES (?)", (next(numbers),))
            return sum(int(path.name.split("-")[2]) > last + 24 for path in one[1].snapshots()) >= 2

        wait_until(is_saved, 60)


def disk(node):
    return node.cluster.status(node)["storage"]["disk"]
