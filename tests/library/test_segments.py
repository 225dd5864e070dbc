"""Log segments are filled with zeros before they are needed (vendor/glue/storage/segment_preparation.c)."""

import fcntl
import os
import struct
from contextlib import closing, suppress
from pathlib import Path

import pytest
import support
from support.damage import in_order
from support.program import servers
from support.storage import change, fill

import libdqlitepy as db

FIEMAP, UNWRITTEN = 0xC020660B, 0x800
ROOM = 256  # extents


def extents(path):
    """(bytes, whether written) of each, from <linux/fiemap.h>."""
    with open(path, "rb") as file:
        ask = bytearray(struct.pack("=QQLLLL", 0, 2**64 - 1, 0, 0, ROOM, 0) + bytes(56 * ROOM))
        fcntl.ioctl(file, FIEMAP, ask)
    count = struct.unpack_from("=L", ask, 20)[0]
    found = [struct.unpack_from("=QQQQQL", ask, 32 + 56 * number) for number in range(count)]
    return [(length, not flags & UNWRITTEN) for _, _, length, _, _, flags in found]


def file_system_of(path):
    mounts = [line.split() for line in Path("/proc/mounts").read_text().splitlines()]
    under = [mount for mount in mounts if os.path.realpath(path).startswith(mount[1].rstrip("/") + "/") or mount[1] == "/"]
    return max(under, key=lambda mount: len(mount[1]))[2]


def needs_writes_in_place(path):
    if file_system_of(path) not in ("ext4", "xfs"):
        pytest.skip(f"{file_system_of(path)} does not write in place, so nothing is written ahead there")


def test_the_first_segment_is_written_ahead(tmp_path):
    """It is only allocated, because the first write waits for it. Later writes fill the space in front of the next ones."""
    needs_writes_in_place(tmp_path)
    node = support.start_node(support.free_address(), tmp_path)
    try:
        connection = db.connect(node=node, database="a.db", autocommit=True)
        connection.execute("CREATE TABLE t (a)")
        for number in range(20):
            connection.execute("INSERT INTO t VALUES (?)", (number,))
            length, written = extents(tmp_path / "open-1")[0]
            assert written and length >= 256 << 10
        connection.close()
    finally:
        node.close()


def test_segments_are_written_before_they_are_needed(tmp_path):
    needs_writes_in_place(tmp_path)
    folder = tmp_path / "node"
    node = support.start_node(support.free_address(), folder)
    try:
        connection = db.connect(node=node, database="a.db", autocommit=True)
        connection.execute("CREATE TABLE t (a BLOB)")

        def prepared():
            """The segments that are allocated and not begun; those of the start are not written ahead."""
            numbers = sorted(int(path.name.split("-")[1]) for path in folder.glob("open-*"))
            return [folder / f"open-{number}" for number in numbers[1:] if number > 4]

        def write_until(ready):
            # So slowly that the library does not take it for a load.
            connection.execute("INSERT INTO t VALUES (zeroblob(300000))")
            connection.execute("DELETE FROM t")
            return ready()

        def written():
            try:
                return any(
                    os.stat(path).st_size >= 8 << 20 and all(written for _, written in extents(path)) for path in prepared()
                )
            except FileNotFoundError:  # the node renames full segments in the background
                return False

        support.wait_until(lambda: write_until(written), 60, lambda: [(path, extents(path)) for path in prepared()])
        connection.close()
    finally:
        node.close()


def test_with_little_memory_only_the_part_before_the_checkpoint_is_written(tmp_path):
    """This limit makes a checkpoint close each segment after 4 MiB."""
    needs_writes_in_place(tmp_path)
    options = ("--storage=file", "--packed-log=no", "--memory-limit-mb=80")
    with servers(tmp_path, 1, *options) as one, closing(one.connect()) as connection:
        fill(connection, 1)

        def zeros():
            change(connection, "id <= 64")
            # The newest one may not be complete yet.
            with suppress(FileNotFoundError, IndexError):
                spare = in_order(one[1].dir, "open-*")[-2]
                written = sum(length for length, is_written in extents(spare) if is_written)
                return spare.read_bytes()[0] == 0 and written
            return 0

        assert 4 << 20 < support.wait_until(zeros, 60, "a segment with zeros") < 5 << 20


def test_a_packed_segment_gets_only_the_zeros_that_it_will_use(tmp_path):
    needs_writes_in_place(tmp_path)
    with servers(tmp_path, 1, "--storage=file", "--packed-log=yes") as one, closing(one.connect()) as connection:
        connection.execute("CREATE TABLE padded (a BLOB)")

        def zeros():
            connection.execute("INSERT INTO padded VALUES (zeroblob(900000)), (randomblob(100000))")
            with suppress(FileNotFoundError, IndexError):
                spare = in_order(one[1].dir, "open-[1-9]*")[-2]
                written = sum(length for length, is_written in extents(spare) if is_written)
                return spare.read_bytes()[0] == 0 and written
            return 0

        assert 512 << 10 < support.wait_until(zeros, 60, "a segment with zeros") < 2 << 20
