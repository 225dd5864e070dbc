"""A member that cannot store writes says so, and leaves the leadership to one that can."""

from contextlib import closing

import libdqlitepy
import pytest
from support import wait_until
from support.storage import change, content, faulty_disk, fill, stored

from .page_files import OFTEN, check, disk, save


@pytest.mark.long
def test_a_leader_that_cannot_write_its_pages_hands_over(tmp_path):
    with stored(tmp_path, ["file"] * 3, faulty_disk(tmp_path), snapshot_params=OFTEN) as cluster:
        sick = cluster.leader()
        sick.fault("write-fails").touch()
        with closing(cluster.connect()) as connection:
            fill(connection, 1)
            for number in range(1, 13):
                change(connection, f"id = {number}")
        wait_until(lambda: cluster.leader() is not sick, 20)
        assert disk(sick) == "failing"
        wait_until(lambda: "cannot be written" in (sick.worker.call("probe").error or ""))
        done = check(cluster)
        assert done.returncode == 1 and f"{sick.address} cannot write" in done.stderr, done.stderr
        sick.fault("write-fails").unlink()
        wait_until(lambda: sick.worker.call("probe").code == 0, 30)
        cluster.make_leader(sick)
        assert content(cluster) == (256, 12)


def test_a_node_whose_page_file_is_gone_refuses_writes_and_writes_it_again(tmp_path):
    with stored(tmp_path, ["file"], snapshot_params=OFTEN) as one, closing(one.connect()) as connection:
        fill(connection, 2)
        save(one)
        # The node replaces no other file, so this keeps it sick.
        (tmp_path / "other").write_text("not the node's")
        (tmp_path / "other").rename(one[1].dir / "pages")
        assert "deleted or replaced" in (one[1].worker.call("probe").error or "")
        with pytest.raises(libdqlitepy.Error, match="deleted or replaced"):
            change(connection, "id = 1")
        one[1].wait_for_log("move that one away")
        assert check(one).returncode == 1 and content(one) == (512, 0)
        (one[1].dir / "pages").unlink()
        wait_until(lambda: disk(one[1]) == "ok", 30)
        change(connection, "id = 1")
        save(one)
        one[1].restart()
        assert content(one) == (512, 1)


def test_a_node_whose_files_were_all_deleted_fails(tmp_path):
    with stored(tmp_path, ["memory"]) as one:
        for path in list(one[1].dir.iterdir()):
            path.unlink(missing_ok=True)
        wait_until(lambda: one[1].worker.call("probe").code != 0, 30)
