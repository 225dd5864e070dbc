"""File mode wastes no segment at a checkpoint, and a packed log is much smaller than a plain one."""

import random
from contextlib import closing

import pytest
from support import wait_until
from support.program import servers
from support.seeds import chosen_seed
from support.storage import change, fill, stored

SEGMENT = 8 << 20


@pytest.mark.parametrize(("limit_mb", "segments"), [(1000, 2), (200, 1), (160, 1)])
def test_a_checkpoint_closes_only_full_segments(tmp_path, limit_mb, segments):
    """Each segment is filled with zeros first, so the unused part of one is written for nothing."""
    options = ("--storage=file", "--packed-log=no", f"--memory-limit-mb={limit_mb}")
    with servers(tmp_path, 1, *options) as one, closing(one.connect()) as connection:
        fill(connection, 1)
        # This stays below the second checkpoint, which would remove segments.
        for _ in range(150 * segments):
            change(connection, "id <= 16")
        snapshot = wait_until(lambda: next(one[1].dir.glob("snapshot-*[0-9]"), None), 30, "a checkpoint")
        index = int(snapshot.name.split("-")[2])
        sizes = [path.stat().st_size for path in one[1].dir.glob("0*") if 1 < int(path.name.split("-")[0]) <= index]
        assert len(sizes) == segments and min(sizes) > 0.95 * SEGMENT, sizes


def test_a_packed_log_stores_little_more_than_the_changes(tmp_path):
    sizes = {}
    for mode in ("file", "packed"):
        rng = random.Random(chosen_seed(1))
        with stored(tmp_path / mode, [mode]) as one:
            with closing(one.connect()) as connection:
                connection.execute("CREATE TABLE t(k UNIQUE, v)")
                for _ in range(300):
                    connection.execute("INSERT INTO t VALUES (?, ?)", (rng.randbytes(16), rng.randbytes(100)))
            one[1].stop()
            sizes[mode] = sum(path.stat().st_size for path in one[1].dir.glob("0*")) / 300
    assert sizes["file"] > 8192 and sizes["packed"] < 1000, sizes
