"""Damaged pages are never served, and a member gets right ones from the others."""

import re
import sqlite3
import struct
import time
from contextlib import closing
from pathlib import Path

import libdqlitepy
import pytest
from support import program, wait_until
from support.storage import change, content, faulty_disk, fill, stored

from .page_files import OFTEN, PAGE, ROW, check, falsify, fill_and_save, flip_in_file, save

SCRUB = {"DQLITEPY_SCRUB_SECONDS": "1"}


def flip_in_memory(node):
    """Changes the row in every page of the process's memory that is a leaf of a table. Returns their number."""
    pid, flipped = node.worker.process.pid, 0
    node.worker.pause()
    with open(f"/proc/{pid}/mem", "r+b", buffering=0) as memory:
        for start, end in re.findall(r"^(\w+)-(\w+) rw-p \w+ 00:00 0 *$", Path(f"/proc/{pid}/maps").read_text(), re.MULTILINE):
            memory.seek(int(start, 16))
            data = memory.read(int(end, 16) - int(start, 16))
            for found in re.finditer(ROW, data):
                if data[found.start() // PAGE * PAGE :][:5] == b"\x0d\0\0\0\1":
                    memory.seek(int(start, 16) + found.start())
                    flipped += memory.write(b"s")
    node.worker.resume()
    return flipped


def is_full_node(block):
    return block.startswith(struct.pack("<Q", 64))


def is_root(block):
    """Recognizes the root above the 33 nodes of fill_and_save."""
    return block.startswith(struct.pack("<Q", 33))


def figure(node, name):
    return wait_until(lambda: node.worker.ok("metrics").get(f"dqlitepy_{name}"), 30)["samples"][0]["value"]


def test_a_bit_that_flips_in_a_followers_memory_is_never_served(tmp_path):
    with stored(tmp_path, ["memory"] * 3) as cluster:
        with closing(cluster.connect()) as connection:
            fill(connection, 4)
        cluster.settle()
        follower = cluster.followers()[0]
        assert flip_in_memory(follower)
        cluster.make_leader(follower)
        assert content(cluster) == (1024, 0)
        follower.wait_for_log("It was replaced by another member's copy")
        wait_until(lambda: check(cluster).returncode == 0, 60, lambda: check(cluster).stderr)
        assert figure(follower, "damaged_pages_total") >= figure(follower, "repaired_pages_total") >= 1
        assert figure(follower, "unrepaired_pages") == 0
        assert [figure(node, "damaged_pages_total") for node in cluster.followers()] == [0, 0]


@pytest.mark.parametrize("mode", ["memory", "file"])
@pytest.mark.long
def test_the_scrub_finds_damage_that_nobody_reads(tmp_path, mode):
    with stored(tmp_path, [mode] * 3, SCRUB, snapshot_params=OFTEN) as cluster:
        fill_and_save(cluster)
        follower = cluster.followers()[0]
        if mode == "file":
            # Only the repair may cause the next snapshot. One that has begun earlier would still refer to the damaged block.
            follower.options["snapshot_params"] = [1024, 1024, 0]
            follower.restart()
            cluster.settle()
        before = follower.snapshots()
        assert flip_in_memory(follower) if mode == "memory" else flip_in_file(follower.dir / "pages", lambda block: ROW in block)
        follower.wait_for_log("It was replaced by another member's copy")
        if mode == "file":
            wait_until(lambda: follower.snapshots()[-1] not in before, 30, "the repair is stored")
        follower.restart()
        cluster.make_leader(follower)
        assert content(cluster) == (2048, 0)
        assert "does not match" not in follower.log()


def test_a_member_with_a_damaged_list_of_pages_fetches_what_is_below_it(tmp_path):
    with stored(tmp_path, ["file"] * 3, SCRUB, snapshot_params=OFTEN) as cluster:
        fill_and_save(cluster)
        follower = cluster.followers()[0]
        assert flip_in_file(follower.dir / "pages", is_full_node, 0xFF)
        follower.wait_for_log("It was repaired")
        cluster.make_leader(follower)
        assert content(cluster) == (2048, 0)


@pytest.mark.parametrize("mode", ["memory", "file"])
def test_a_lone_node_neither_serves_nor_backs_up_a_damaged_page(tmp_path, mode):
    with stored(tmp_path / "one", [mode], snapshot_params=OFTEN) as one:
        fill_and_save(one)
        if mode == "file":
            one[1].restart()
        assert flip_in_memory(one[1]) if mode == "memory" else flip_in_file(one[1].dir / "pages", lambda block: ROW in block)
        with closing(one.connect()) as connection:
            with pytest.raises(libdqlitepy.Error, match="does not match its checksum"):
                connection.execute("SELECT filling FROM t WHERE id = 700").fetchall()
            change(connection, "id = 5")
        done = program.run(one.list, "test.db", f".backup {tmp_path}/copy.db")
        assert done.returncode != 0 and "does not match its checksum" in done.stderr
        assert not (tmp_path / "copy.db").exists()
        done = check(one)
        assert done.returncode == 1 and "has a damaged page" in done.stderr and "What to do: " in done.stderr, done.stderr
        assert [figure(one[1], name) for name in ("unrepaired_pages", "repaired_pages_total")] == [1, 0]
        if mode == "memory":
            one[1].restart()
            assert content(one) == (2048, 1)


@pytest.mark.parametrize(
    ("is_wanted", "bits"),
    [
        pytest.param(lambda block: ROW in block, 1, id="page"),
        pytest.param(is_full_node, 1, id="correctable", marks=pytest.mark.long),
        pytest.param(is_full_node, 255, id="nodes", marks=pytest.mark.long),
        pytest.param(is_root, 255, id="root", marks=pytest.mark.long),
    ],
)
@pytest.mark.long
def test_a_member_with_a_damaged_page_file_switches_to_memory_mode(tmp_path, is_wanted, bits):
    with stored(tmp_path, ["file"] * 3, snapshot_params=OFTEN) as cluster:
        fill_and_save(cluster)
        follower = cluster.followers()[0]
        follower.kill()
        assert flip_in_file(follower.dir / "pages", is_wanted, bits, offset=500)
        follower.restart(DQLITEPY_STORAGE="memory")
        wait_until(lambda: not (follower.dir / "pages").exists(), 30, follower.log)
        follower.restart()
        cluster.make_leader(follower)
        assert content(cluster) == (2048, 0)


def test_a_lone_node_keeps_its_damaged_page_file_in_memory_mode(tmp_path):
    with stored(tmp_path, ["file"], snapshot_params=OFTEN) as one:
        fill_and_save(one)
        one[1].kill()
        assert flip_in_file(one[1].dir / "pages", lambda block: ROW in block)
        one[1].restart(DQLITEPY_STORAGE="memory")
        one[1].wait_for_log("could not take a snapshot (failure 2)")
        with closing(one.connect()) as connection, pytest.raises(libdqlitepy.Error, match="does not match its checksum"):
            connection.execute("SELECT filling FROM t WHERE id = 700").fetchall()
        assert flip_in_file(one[1].dir / "pages", lambda block: ROW in block)
        one[1].restart(DQLITEPY_STORAGE="file")
        assert content(one) == (2048, 0)


def test_a_member_that_differs_from_the_majority_replaces_its_pages(tmp_path):
    with stored(tmp_path, ["memory"] * 3, snapshot_params=OFTEN, snapshot_compression=0) as cluster:
        fill_and_save(cluster)
        follower = cluster.followers()[0]
        falsify(follower)
        with closing(cluster.connect()) as connection:
            wait_until(lambda: change(connection, "id = 5") or "its databases were made equal" in follower.log(), 60)
        assert "its databases differ from those of node" in follower.log()
        assert figure(follower, "checksum_mismatches_total") >= 1
        wait_until(lambda: check(cluster).returncode == 0, 60, lambda: check(cluster).stderr)
        expected = content(cluster)
        cluster.make_leader(follower)
        assert content(cluster) == expected
        assert not any("made equal" in node.log() for node in cluster.followers())


@pytest.mark.long
def test_a_member_is_not_ready_while_its_databases_are_replaced(tmp_path):
    with stored(tmp_path, ["memory"] * 3, faulty_disk(tmp_path), snapshot_params=OFTEN, snapshot_compression=0) as cluster:
        # With one differing database, a second attempt would find its page in memory and need no disk.
        with closing(cluster.connect("other.db")) as connection:
            fill(connection, 3)
        fill_and_save(cluster)
        follower, other = cluster.followers()
        other.kill()
        follower.variables["DQLITEPY_STORAGE"] = "file"
        falsify(follower)
        # The repair needs the majority, and then lasts for as long as the disk is full.
        follower.fault("is-full").touch()
        other.start()
        # If it catches up by a snapshot, it has no checksum for the last change before that snapshot.
        last = cluster.status(cluster.leader())["applied_index"]
        wait_until(lambda: cluster.status(other)["applied_index"] >= last, 60)
        with closing(cluster.connect()) as connection:
            connection.execute("PRAGMA user_version = 0")
        follower.wait_for_log("repairing its databases from")
        wait_until(lambda: "are being replaced" in (follower.worker.call("probe").error or ""), 60)
        done = check(cluster)
        assert done.returncode == 1 and f"{follower.address} does not serve while" in done.stderr, done.stderr
        assert re.search(f"{follower.address} .* repairing ", done.stdout)
        # The repair continues although no comparison finds the majority again.
        next(node for node in cluster.followers() if node is not follower).kill()
        follower.fault("is-full").unlink()
        wait_until(lambda: follower.worker.call("probe").code == 0, 60)


def test_without_a_majority_a_difference_is_reported_and_nothing_is_replaced(tmp_path):
    with stored(tmp_path, ["memory"] * 2, snapshot_params=OFTEN, snapshot_compression=0) as cluster:
        fill_and_save(cluster)
        follower = cluster.followers()[0]
        falsify(follower)
        follower.wait_for_log("its databases differ from those of node")
        assert figure(follower, "checksum_mismatches_total") == 1
        done = check(cluster)
        assert done.returncode == 1 and f"{follower.address} has other data than" in done.stderr, done.stderr
        assert "What to do: A member that differs from the majority" in done.stderr
        assert not any("made equal" in node.log() for node in cluster.nodes)


def test_a_damaged_first_page_is_an_error_of_the_statement(tmp_path):
    with stored(tmp_path, ["file"], snapshot_params=OFTEN) as one:
        with closing(one.connect()) as connection:
            fill(connection, 1)
            wait_until(lambda: change(connection, "id = 5") or len(one[1].snapshots()) > 1)
        one[1].kill()
        assert flip_in_file(one[1].dir / "pages", lambda block: block.startswith(b"SQLite format 3"))
        one[1].start()
        with closing(one.connect()) as connection, pytest.raises(libdqlitepy.DatabaseError, match="does not match its checksum"):
            connection.execute("SELECT * FROM t")


@pytest.mark.long
def test_a_member_that_has_lost_its_page_file_stays_in_file_mode(tmp_path):
    with stored(tmp_path, ["file"] * 3, snapshot_params=OFTEN) as cluster:
        fill_and_save(cluster)
        follower = cluster.followers()[0]
        follower.kill()
        with closing(sqlite3.connect(follower.dir / "pages")) as plain, pytest.raises(sqlite3.DatabaseError):
            plain.execute("CREATE TABLE z(a)")
        (follower.dir / "pages").unlink()
        assert "pages is missing or empty" in program.run("doctor", follower.dir).stdout
        follower.variables["DQLITEPY_STORAGE"] = ""
        follower.start()
        cluster.make_leader(follower)
        assert content(cluster) == (2048, 0)
        assert (follower.dir / "pages").stat().st_size > 8 << 20


def flip_in_log(node, old, new):
    """Changes a text at the end of a page in the log that the process has in memory."""
    pid, flipped = node.worker.process.pid, 0
    node.worker.pause()
    maps = Path(f"/proc/{pid}/maps").read_text()
    with open(f"/proc/{pid}/mem", "r+b", buffering=0) as memory:
        for start, end in re.findall(r"^(\w+)-(\w+) rw-p \w+ 00:00 0 *(?:.heap.)?$", maps, re.MULTILINE):
            memory.seek(int(start, 16))
            data = memory.read(int(end, 16) - int(start, 16))
            for found in re.finditer(old, data):
                # An entry of one page has its name 40 bytes before the page. A copy for the disk follows a batch's header.
                entry = found.end() - PAGE - 48
                if data[entry + 8 :][:8] == b"test.db\0" and data[entry - 4 : entry] == bytes(4):
                    memory.seek(int(start, 16) + found.start())
                    flipped += memory.write(new)
    node.worker.resume()
    return flipped


@pytest.mark.parametrize("mode", ["memory", "file"])
def test_a_bit_that_flips_in_the_log_reaches_no_other_member(tmp_path, mode):
    with stored(tmp_path, [mode]) as cluster:
        cluster[1].open_db().exec("CREATE TABLE a(text); INSERT INTO a VALUES ('balance=1000'); CREATE TABLE b(text)")
        assert flip_in_log(cluster[1], b"balance=1000", b"balance=9000")
        for _ in range(2):
            node = cluster.add_node()
            node.list = f"{cluster[1].address},{node.address}"
            node.start()
        cluster.make_leader(node)
        assert node.open_db().query("SELECT text FROM a") == [{"text": "balance=1000"}]
        assert len({cluster.status(node)["storage"]["checksum"] for node in cluster.nodes}) == 1


def damaged_leader(cluster, is_wanted, bits):
    """Returns a leader with empty caches and damaged blocks."""
    fill_and_save(cluster)
    node = cluster.followers()[0]
    node.restart()
    cluster.make_leader(node)
    assert flip_in_file(node.dir / "pages", is_wanted, bits)
    return node


@pytest.mark.long
def test_a_statement_waits_for_the_repair_of_a_list_of_pages(tmp_path):
    with stored(tmp_path, ["file"] * 3, snapshot_params=OFTEN) as cluster:
        leader = damaged_leader(cluster, is_full_node, 0xFF)
        assert content(cluster) == (2048, 0)
        assert cluster.leader() is leader and figure(leader, "repaired_pages_total") > 1


@pytest.mark.long
def test_a_suspended_member_does_not_delay_each_repair(tmp_path):
    with stored(tmp_path, ["file"] * 3, snapshot_params=OFTEN) as cluster:
        leader = damaged_leader(cluster, lambda block: re.search(rb"row 7\d\d of", block), 1)
        first = next(id for id in cluster.members() if id != leader.id)
        cluster[first].worker.pause()
        # Waiting for that member would take 2 s for each page, far beyond the statement's timeout.
        assert leader.open_db().query("SELECT count(*) AS n FROM t WHERE filling LIKE 'row%x'") == [{"n": 2048}]
        assert figure(leader, "repaired_pages_total") == 100
        cluster[first].worker.resume()


def test_a_node_that_restarts_more_often_than_it_scrubs_still_scrubs(tmp_path):
    with stored(tmp_path, ["file"], {"DQLITEPY_SCRUB_SECONDS": "8"}, snapshot_params=OFTEN) as one:
        fill_and_save(one)
        one[1].kill()
        assert flip_in_file(one[1].dir / "pages", lambda block: ROW in block)

        def finds_it_in_a_short_life():
            end = time.monotonic() + 6
            one[1].start()
            wait_until(lambda: "does not match" in one[1].log() or time.monotonic() > end)
            is_found = "does not match" in one[1].log()
            one[1].kill()
            return is_found

        wait_until(finds_it_in_a_short_life, 20)


def test_a_lone_node_writes_below_a_ruined_list_of_free_pages(tmp_path):
    with stored(tmp_path, ["file"], snapshot_params=OFTEN) as one:
        with closing(one.connect()) as connection:
            fill(connection, 2)
            connection.execute("DELETE FROM t WHERE id > 10")
        save(one)
        one[1].kill()
        data = (one[1].dir / "pages").read_bytes()

        def lists_row_300(block):
            slots = [struct.unpack_from("<I", block, 24 * at)[0] for at in range(1, 65)] if is_full_node(block) else []
            return any(b"row 300 of" in data[(slot + 1) * PAGE : (slot + 2) * PAGE] for slot in slots)

        assert flip_in_file(one[1].dir / "pages", lists_row_300, 0xFF)
        done = program.run("doctor", one[1].dir)
        assert done.returncode == 1 and 'damaged pages of the database "test.db": page 257 to 320' in done.stdout, done.stdout
        assert program.run("extract", one[1].dir, tmp_path / "out").returncode == 0
        one[1].start()
        with closing(one.connect()) as connection:
            fill(connection, 3)
        one[1].restart()
        assert content(one) == (10 + 3 * 256, 0)
        save(one)
        wait_until(lambda: check(one).returncode == 0, 30, lambda: check(one).stderr)


@pytest.mark.parametrize("bits", [1, 0xFF])
def test_a_damaged_root_costs_at_most_its_database(tmp_path, bits):
    with stored(tmp_path, ["file"], snapshot_params=OFTEN) as one:
        one[1].open_db("other.db").exec("CREATE TABLE o(a)")
        fill_and_save(one)
        one[1].kill()
        assert flip_in_file(one[1].dir / "pages", is_root, bits, 100)
        assert program.run("doctor", one[1].dir).returncode == 1
        for _ in range(2):
            one[1].restart()
            save(one)
            if bits == 1:
                assert content(one) == (2048, 0)
            else:
                with closing(one.connect()) as connection, pytest.raises(libdqlitepy.Error, match="does not match its checksum"):
                    connection.execute("SELECT count(*) FROM t").fetchall()
        one[1].kill()
        assert program.run("doctor", one[1].dir).returncode == (bits != 1)


# Changes a sealed entry while it is copied into the buffer for the disk.
FLIPPING_COPY = r"""
    #define _GNU_SOURCE
    #include <string.h>
    void *memcpy(void *to, const void *from, size_t size) {
        void *(*volatile move)(void *, const void *, size_t) = memmove;
        move(to, from, size);
        char *found = size > 4096 && !memcmp(to + 2, "\xa5\xe1", 2) ? memmem(to, size, "balance=1000", 12) : 0;
        if (found) found[8] = '9';
        return to;
    }
"""


def test_a_bit_that_flips_on_the_way_to_the_disk_does_not_block_the_next_start(tmp_path):
    with stored(tmp_path, ["file"], faulty_disk(tmp_path, FLIPPING_COPY)) as one:
        one[1].open_db().exec("CREATE TABLE a(text); INSERT INTO a VALUES ('balance=5')")
        with closing(one.connect(timeout=2)) as connection, pytest.raises(libdqlitepy.Error):
            connection.execute("UPDATE a SET text = 'balance=1000'")
        one[1].wait_for_log("a new log entry does not match its checksum")
        one[1].restart()
        assert one[1].open_db().query("SELECT text FROM a") == [{"text": "balance=5"}]


def test_a_short_write_in_a_transaction_waits_for_a_repair(tmp_path):
    with stored(tmp_path, ["memory"] * 3) as cluster:
        with closing(cluster.connect()) as connection:
            fill(connection, 3)
        # A new leader has no connection that has cached the page.
        leader = cluster.followers()[0]
        cluster.settle()
        assert flip_in_memory(leader)
        cluster.make_leader(leader)
        with closing(cluster.connect()) as connection:
            connection.execute("BEGIN IMMEDIATE")
            for row in (800, 801, 802, 700):
                connection.execute("INSERT OR IGNORE INTO t VALUES (?, 0, ?)", (row, f"row {row} of 0;" + "x" * 3850))
            connection.execute("COMMIT")
        assert content(cluster) == (771, 0) and figure(leader, "repaired_pages_total") == 1
