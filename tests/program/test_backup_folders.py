"""A store in a folder that belongs to another user, or whose file system hangs."""

import os

import pytest
from stores import Follower, ok, sql, write_and_wait
from support import wait_until

pytestmark = pytest.mark.usefixtures("isolated")


@pytest.mark.needs("root")
def test_root_gives_its_files_to_the_owner_of_the_store(node, folder):
    os.chown(folder.root, 1234, 5678)
    sql(node, "CREATE TABLE t(a)")
    ok("backup", node.list, folder.name)
    assert {(path.stat().st_uid, path.stat().st_gid) for path in folder.root.rglob("*")} == {(1234, 5678)}


def test_a_file_that_blocks_is_reported_and_the_backup_continues(node, folder):
    owners = folder.root / "notes/owners.json"
    owners.parent.mkdir()
    os.mkfifo(owners)
    with Follower(node, folder) as follower:
        wait_until(lambda: "did not answer within 30 s" in follower.log.read_text(), 60, "the report")
        # The next attempt may already wait for the pipe.
        pipe = owners.rename("pipe")
        os.close(os.open(pipe, os.O_RDWR))
        write_and_wait(node, folder, 1, "CREATE TABLE t(a)")
        follower.stop()
