"""dqlitepy extract gets the databases out of a stopped directory, and names what is lost."""

import json
import os
import sqlite3
from contextlib import closing
from unittest import mock

import pytest
from support import program
from support.storage import change, faulty_disk, fill, stored

from .page_files import OFTEN, PAGE, ROW, flip_in_file, save


def extract(node, target):
    before = {path: path.stat().st_mtime_ns for path in node.dir.iterdir()}
    done = program.run("extract", "--json", node.dir, target)
    assert done.stdout, done.stderr
    report = json.loads(done.stdout)
    assert done.returncode == (not report["complete"])
    assert before == {path: path.stat().st_mtime_ns for path in node.dir.iterdir()}
    assert {path.name for path in target.iterdir()} == {database["file"] for database in report["databases"]}
    return report


def rows(path, sql="SELECT * FROM t"):
    with closing(sqlite3.connect(path)) as plain:
        assert path.suffix == ".damaged" or plain.execute("PRAGMA integrity_check").fetchall() == [("ok",)]
        return plain.execute(sql).fetchall()


def test_each_member_gives_all_data_without_a_majority(tmp_path):
    with stored(tmp_path, ["file", "memory", "file"], snapshot_params=OFTEN) as cluster:
        cluster[1].open_db("gone.db").exec("CREATE TABLE g(a); BEGIN IMMEDIATE; PRAGMA delete_database; COMMIT")
        with closing(cluster.connect()) as connection:
            fill(connection, 1)
            for number in range(20):
                change(connection, f"id % 20 = {number}")
            expected = connection.execute("SELECT * FROM t").fetchall()
        cluster.settle()
        done = program.run("extract", cluster[1].dir, tmp_path / "out")
        assert done.returncode != 0 and "a node runs on" in done.stderr and not (tmp_path / "out").exists()
        for node in cluster.nodes:
            node.kill()
        for node in cluster.nodes:
            report = extract(node, tmp_path / node.label)
            assert report["complete"] and [database["name"] for database in report["databases"]] == ["test.db"]
            assert rows(tmp_path / node.label / "test.db") == expected
        done = program.run("extract", cluster[1].dir, tmp_path / "node2")
        assert done.returncode != 0 and "not an empty folder" in done.stderr
        assert "Another member may have newer writes" in program.run("extract", cluster[1].dir, tmp_path / "out").stdout


@pytest.fixture
def saved(tmp_path, mode):
    """A stopped node whose snapshots have the only copy of 768 rows."""
    with stored(tmp_path, [mode], snapshot_params=OFTEN, snapshot_compression=0) as one:
        with closing(one.connect()) as connection:
            fill(connection, 3)
        save(one)
        one[1].stop()
        yield one[1]


@pytest.mark.parametrize("mode", ["file"])
def test_a_damaged_page_is_named_and_the_rest_is_saved(tmp_path, saved):
    assert extract(saved, tmp_path / "whole")["complete"]
    number = (tmp_path / "whole/test.db").read_bytes().index(ROW) // PAGE + 1
    assert flip_in_file(saved.dir / "pages", lambda block: ROW in block)
    assert f'"test.db": page {number}.' in program.run("doctor", saved.dir).stdout
    report = extract(saved, tmp_path / "out")
    assert {it["file"]: it["lost_pages"] for it in report["databases"]} == {"other.db": [], "test.db.damaged": [[number, number]]}
    assert len(rows(tmp_path / "out/test.db.damaged", "SELECT * FROM t WHERE id > 701")) == 67
    assert rows(tmp_path / "out/other.db", "SELECT * FROM o")
    (saved.dir / "pages").unlink()
    done = program.run("extract", saved.dir, tmp_path / "rest")
    assert done.returncode == 1 and ": page 1 to 7" in done.stdout, done.stdout


@pytest.mark.parametrize("mode", ["memory"])
def test_damaged_snapshots_give_what_they_have(tmp_path, saved):
    older, newer = saved.snapshots()[-2:]
    newer.write_bytes(newer.read_bytes().replace(ROW, ROW.upper()))
    extract(saved, tmp_path / "older")
    assert rows(tmp_path / "older/test.db")[699][2].startswith(ROW.decode())
    older.unlink()
    assert "any page may be wrong" in extract(saved, tmp_path / "newer")["problems"][0]
    assert len(rows(tmp_path / "newer/test.db")) == 768


def test_a_damaged_log_gives_the_state_before_the_damage(tmp_path):
    with stored(tmp_path, ["memory"]) as one:
        with closing(one.connect()) as connection:
            fill(connection, 4)
        one[1].stop()
        for segment in one[1].dir.glob("0*"):
            segment.write_bytes(segment.read_bytes().replace(ROW, ROW.upper()))
        assert "are lost" in extract(one[1], tmp_path / "out")["problems"][0]
        assert len(rows(tmp_path / "out/test.db")) == 512


@pytest.fixture
def killed(tmp_path):
    """A node without a snapshot, whose last write has added rows 513 to 768."""
    with stored(tmp_path, ["memory"]) as one:
        with closing(one.connect()) as connection:
            fill(connection, 2)
            change(connection, "id = 1")
            # A power loss can take the manifest's last record, which is not synced.
            manifest = (one[1].dir / "manifest").read_bytes()
            fill(connection, 1)
        one[1].kill()
        (one[1].dir / "manifest").write_bytes(manifest)
        yield one[1]


def test_an_unreadable_last_write_is_named(tmp_path, killed):
    for segment in killed.dir.glob("open-*"):
        segment.write_bytes(segment.read_bytes().replace(ROW, ROW.upper()))
    report = extract(killed, tmp_path / "out")
    assert len(rows(tmp_path / "out/test.db")) == 512 and not report["complete"]


def test_the_first_entry_is_not_needed(tmp_path, killed):
    assert flip_in_file(killed.dir / f"{1:016}-{1:016}", lambda block: True, offset=40)
    assert extract(killed, tmp_path / "out")["complete"]
    assert len(rows(tmp_path / "out/test.db")) == 768
    assert "dqlitepy extract" in program.run("doctor", killed.dir).stdout


@pytest.mark.parametrize("mode", ["file"])
def test_doctor_names_a_page_file_that_is_cut_off(tmp_path, saved):
    os.truncate(saved.dir / "pages", 1 << 20)
    done = program.run("doctor", saved.dir)
    assert done.returncode == 1 and done.stdout.count("pages is cut off") == 1 and "is damaged" not in done.stdout, done.stdout
    assert "test.db.damaged" in [it["file"] for it in extract(saved, tmp_path / "out")["databases"]]


# Fails each read that includes ROW.
BAD_BLOCK = r"""
    #define _GNU_SOURCE
    #include <errno.h>
    #include <string.h>
    #include <sys/syscall.h>
    #include <unistd.h>
    static ssize_t checked(void *bytes, ssize_t size) {
        return size > 0 && memmem(bytes, size, "row 700 of 0;", 13) ? (errno = EIO, -1) : size;
    }
    ssize_t read(int fd, void *into, size_t size) { return checked(into, syscall(SYS_read, fd, into, size)); }
    ssize_t pread64(int fd, void *into, size_t size, off_t at) { return checked(into, syscall(SYS_pread64, fd, into, size, at)); }
"""


@pytest.mark.parametrize("mode", ["memory", "file"])
def test_an_unreadable_block_costs_only_its_rows(tmp_path, saved):
    with mock.patch.dict(os.environ, faulty_disk(tmp_path, BAD_BLOCK)):
        assert not extract(saved, tmp_path / "out")["complete"]
    with closing(sqlite3.connect(next(tmp_path.glob("out/test.db*")))) as plain:
        assert [len(plain.execute(f"SELECT * FROM t WHERE id {it}").fetchall()) for it in ("< 698", "> 702")] == [697, 66]


def test_an_unreadable_block_of_the_log_gives_the_state_before_it(tmp_path, killed):
    with mock.patch.dict(os.environ, faulty_disk(tmp_path, BAD_BLOCK)):
        assert not extract(killed, tmp_path / "out")["complete"]
    assert len(rows(tmp_path / "out/test.db")) == 512
