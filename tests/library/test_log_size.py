"""File mode wastes no segment at a checkpoint, and a packed log is much smaller than a plain one."""

import random
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import pytest
from support import wait_until
from support.program import servers
from support.seeds import chosen_seed
from support.slow_flush import SlowFlush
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


def test_shared_entries_that_change_scattered_index_pages_are_packed(tmp_path):
    """The pattern of Kubernetes' store. A slow disk makes the clients share entries, which are as large as bulk writes."""
    clients, writes, keys, disk = 16, 20, 10_000, SlowFlush(tmp_path)
    insert = "INSERT INTO revision (name, value) VALUES (printf('/registry/pods/default/p%010d', ?), ?)"
    with stored(tmp_path, ["packed"], disk.variables) as one:

        def write(client):
            rng = random.Random(chosen_seed(1) + client)
            with closing(one.connect()) as connection:
                for _ in range(writes):
                    connection.execute(insert, (rng.randrange(keys), rng.randbytes(900)))

        with closing(one.connect()) as connection:
            connection.execute("BEGIN")
            connection.execute("CREATE TABLE revision (id INTEGER PRIMARY KEY, name, value)")
            for number, columns in enumerate(("name", "name, id", "name, length(value)")):
                connection.execute(f"CREATE INDEX i{number} ON revision ({columns})")
            connection.executemany(insert, [(key * 7919 % keys, b"") for key in range(keys)])
            connection.execute("COMMIT")
        one[1].restart()
        earlier = set(one[1].dir.glob("0*"))
        disk.set(20)
        with ThreadPoolExecutor(clients) as pool:
            list(pool.map(write, range(clients)))
        one[1].stop()
        segments = set(one[1].dir.glob("0*")) - earlier
        entries = sum(int(last) - int(first) + 1 for first, last in (path.name.split("-") for path in segments))
        size = sum(path.stat().st_size for path in segments) / (clients * writes)
        assert 0 < entries < clients * writes / 2 and size < 6000, (entries, size)
        one[1].restart()
        with closing(one.connect()) as connection:
            assert connection.execute("PRAGMA integrity_check").fetchall() == [("ok",)]
            assert connection.execute("SELECT count(*) FROM revision").fetchone() == (keys + clients * writes,)
