"""A first start refuses a directory in which it would overwrite a user's file, and accepts what a node has left."""

import os
import shutil
from contextlib import closing

import libdqlitepy
import pytest
from support import program, start_node
from support.harness import Cluster
from support.log_formats import contents

NAMES = """cluster.yaml manifest pages reserve join .probe cluster-id replaced starts in-doubt outvoted handed-over metadata1
    like-indexes open-1 info.yaml.copy cluster.yaml.copy""".split()


def write_a_table(directory, address, **options):
    with closing(libdqlitepy.open("a.db", dir=str(directory), address=address, autocommit=True, **options)) as db:
        db.execute("CREATE TABLE t(v)")


@pytest.mark.parametrize("name", NAMES)
def test_a_file_of_the_user_is_named_and_kept(tmp_path, address, name):
    for content in (b"kind: Cluster\nname: mine\n", b"# my notes\n", b"new plans\n", b"\xff\xd8\0\1" * 196):
        (tmp_path / name).write_bytes(content)
        with pytest.raises(libdqlitepy.Error, match=f"a node needs: {name}. "):
            write_a_table(tmp_path, address)
        assert {path.name: path.read_bytes() for path in tmp_path.iterdir()} == {name: content}


def test_each_way_refuses_folders_pipes_and_data_behind_zeros(tmp_path, address):
    (tmp_path / "pages").mkdir()
    os.mkfifo(tmp_path / "join")
    (tmp_path / "reserve").write_bytes(bytes(3 << 20) + b"an image")
    for start in (lambda: start_node(address, tmp_path), lambda: write_a_table(tmp_path, address, shared=True)):
        with pytest.raises(libdqlitepy.Error, match="join, pages, reserve"):
            start()
    done = program.run("serve", tmp_path, "--address", address)
    assert done.returncode != 0 and "join, pages, reserve" in done.stderr
    assert sorted(os.listdir(tmp_path)) == ["join", "pages", "reserve"]


@pytest.mark.parametrize("left", ["whole", "empty", "zeros"])
def test_other_files_and_the_remains_of_a_first_start_are_allowed(tmp_path, address, left):
    first, second = tmp_path / "first", tmp_path / "second"
    start_node(address, first, storage="file").close()
    (second / "docs").mkdir(parents=True)
    for name in ("notes.txt", "manifest.json", "docs/pages"):
        (second / name).write_text("mine")
    before = contents(second)
    for name in ("cluster.yaml", "cluster.yaml.copy", "cluster-id", "pages", "like-indexes"):
        whole = (first / name).read_bytes()
        (second / name).write_bytes({"whole": whole, "empty": b"", "zeros": bytes(len(whole))}[left])
    (second / "reserve").write_bytes(bytes(3 << 20))
    (second / "manifest").write_text("".join(it for it in (first / "manifest").read_text().splitlines(True) if "vote" in it))
    shutil.copytree(first / "open-0", second / "open-0")
    write_a_table(second, address)
    assert before.items() <= contents(second).items()


def test_the_remains_of_go_dqlite_are_allowed(tmp_path, address):
    (tmp_path / "cluster.yaml").write_text(f"- ID: 0\n  Address: {address}\n  Role: 0\n")
    (tmp_path / ".probe").write_bytes(bytes(4096))
    write_a_table(tmp_path, address)


@pytest.mark.parametrize("join", ["", "new\n"])
def test_a_member_joins_with_the_remains_of_an_attempt(tmp_path, join):
    with Cluster(tmp_path, 2) as cluster:
        member = cluster[2]
        member.dir.mkdir(exist_ok=True)
        (member.dir / "join").write_text(join)
        # No node founds a cluster while it sees a host whose join was interrupted.
        cluster[1].start()
        cluster.start().settle()
        member.kill()
        # All of a member's other files pass too.
        for pattern in ("info.yaml*", "0*"):
            for path in member.dir.glob(pattern):
                path.unlink()
        assert (member.dir / "starts").exists()
        (member.dir / "reserve").write_text("mine")
        assert "a node needs: reserve. " in member.begin().wait().error
