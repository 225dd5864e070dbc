"""With much data, checkpoints are rarer, as far as the memory limit allows. upkeep/growth.rs tests the other bounds."""

from contextlib import closing

import pytest
from support import wait_until
from support.storage import change, content, fill, stored

DATA_MB, WRITTEN_MB = 100, 100


@pytest.mark.long
@pytest.mark.parametrize(("options", "checkpoints"), [({}, 3), ({"memory_limit": 320 << 20}, 6)])
def test_rewritten_pages_wait_for_a_share_of_the_data(tmp_path, options, checkpoints):
    with stored(tmp_path, ["file"], **options) as cluster:
        node, seen = cluster[1], set()
        with closing(cluster.connect(autocommit=True)) as db:
            fill(db, DATA_MB)
            earlier = wait_until(node.snapshots)
            for _ in range(WRITTEN_MB):
                change(db, "id <= 256")
                seen.update(node.snapshots())
        # One may have been under way before the first change, or after the last.
        assert abs(len(seen - set(earlier)) - checkpoints) <= 1
        node.restart()
        assert content(cluster) == (256 * DATA_MB, 256 * WRITTEN_MB)
