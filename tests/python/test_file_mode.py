"""File mode: data beyond the memory, switching the mode, large transactions, catching up, and a disk that fails."""

import os
import random
import re
import shutil
import textwrap
import threading
from contextlib import closing, suppress
from pathlib import Path

import libdqlitepy
import pytest
from support import run_python, wait_until
from support.storage import change, content, faulty_disk, fill, stored

MB = 1 << 20


def memory(node):
    """The peak in MB."""
    return int(Path(f"/proc/{node.worker.process.pid}/status").read_text().split("VmHWM:")[1].split()[0]) / 1024


def pages(node):
    """MB of the page file that take space."""
    return (node.dir / "pages").stat().st_blocks * 512 / MB


@pytest.mark.long
def test_data_stays_on_the_disk_and_survives_a_kill(tmp_path):
    with stored(tmp_path, ["file"]) as one, closing(one.connect()) as connection:
        fill(connection, 400)
        change(connection, "id % 100 = 0")
        assert content(one) == (400 * 256, 1024)
        assert memory(one[1]) < 350
        # The directory keeps its mode.
        one[1].restart(DQLITEPY_STORAGE="")
        assert content(one) == (400 * 256, 1024)
        assert memory(one[1]) < 300
        assert 350 < pages(one[1]) < 440
        connection.execute("DELETE FROM t WHERE id > 256")
        connection.execute("VACUUM")
        wait_until(lambda: pages(one[1]) < 70, 60, lambda: f"{pages(one[1])} MB of pages")
        assert content(one) == (256, 2)


def size_of(path):
    """0 if the node has just removed the file."""
    with suppress(FileNotFoundError):
        return path.stat().st_size
    return 0


def test_an_interrupted_switch_is_completed_without_a_write(tmp_path):
    with stored(tmp_path / "one", ["file"], snapshot_params=[8, 8, 0]) as one:
        node = one[1]
        with closing(one.connect()) as connection:
            wait_until(lambda: fill(connection, 1) or len(node.snapshots()) > 1, 30)
        node.kill()
        shutil.copytree(node.dir, tmp_path / "before")
        node.restart(DQLITEPY_STORAGE="memory")
        wait_until(lambda: not (node.dir / "pages").exists(), 30, "the page file is gone")
        node.kill()
        # The directory as it is after the first of the two snapshots.
        for path in node.snapshots()[:-1]:
            path.unlink()
            path.with_suffix(".meta").unlink()
        for path in [tmp_path / "before/pages", *(tmp_path / "before").glob("snapshot-*")]:
            shutil.copy(path, node.dir)
        node.start()
        wait_until(lambda: not (node.dir / "pages").exists(), 30, "the page file is gone again")


def test_a_node_switches_in_both_directions_whenever_it_is_killed(tmp_path):
    dice = random.Random(1)
    with stored(tmp_path, ["memory"], snapshot_params=[8, 8, 0]) as one:
        node = one[1]
        with closing(one.connect()) as connection:
            fill(connection, 20)
        for turn in range(1, 9):
            node.kill()
            node.variables["DQLITEPY_STORAGE"] = ["memory", "file"][turn % 2]
            node.begin().arrived.wait(dice.uniform(0, 0.2))
            node.restart(DQLITEPY_STORAGE=dice.choice(["memory", "file"]))
            with closing(one.connect()) as connection:
                change(connection, "id % 10 = 0")
            assert content(one) == (20 * 256, turn * 512)
        node.restart(DQLITEPY_STORAGE="file")
        wait_until(lambda: all(size_of(path) < 10_000 for path in node.snapshots()), 30, "the snapshots hold no pages")
        node.restart(DQLITEPY_STORAGE="memory")
        wait_until(lambda: not (node.dir / "pages").exists(), 30, "the page file is gone")
        node.restart(DQLITEPY_STORAGE="")
        assert content(one) == (20 * 256, 8 * 512)
        assert not (node.dir / "pages").exists()


def allows_large_transactions(cluster):
    """Waits until the leader knows that all members use file mode."""
    leader = cluster.settle()
    leader.wait_for_log("every member uses file mode")
    return leader


def test_a_transaction_larger_than_the_memory_limit(tmp_path):
    with stored(tmp_path, ["file"] * 3) as cluster, closing(cluster.connect(timeout=300)) as connection:
        allows_large_transactions(cluster)
        fill(connection, 200)
        change(connection, "true")
        # As one entry, the transaction would be in memory three times.
        assert all(memory(node) < 450 for node in cluster.nodes), [memory(node) for node in cluster.nodes]
        for node in cluster.followers():
            node.restart(DQLITEPY_STORAGE="memory")
            cluster.make_leader(node)
            assert content(cluster) == (200 * 256, 200 * 256)


@pytest.mark.long
def test_a_large_transaction_is_whole_or_absent_after_its_leader_is_killed(tmp_path):
    with stored(tmp_path, ["file"] * 3) as cluster, closing(cluster.connect(timeout=120)) as connection:
        fill(connection, 60)
        rounds = 0
        for parts in (3, 28):
            leader = allows_large_transactions(cluster)
            follower = cluster.followers()[0]
            first, outcome = cluster.status(follower)["applied_index"], []

            def write(outcome=outcome):
                try:
                    change(connection, "true")
                    outcome.append(None)
                except libdqlitepy.Error as error:
                    outcome.append(error)

            writer = threading.Thread(target=write)
            writer.start()
            wait_until(lambda: cluster.status(follower)["applied_index"] >= first + parts, 60)  # noqa: B023
            leader.kill()
            writer.join()
            leader.start()
            rounds += 60 * 256 if outcome == [None] else 0
            for node in (leader, follower):
                cluster.make_leader(node)
                assert content(cluster) == (60 * 256, rounds), outcome


@pytest.mark.parametrize("modes", [["memory"] * 3, ["file"] * 3, ["file", "memory", "file"]], ids="-".join)
def test_a_member_that_is_behind_fetches_only_the_pages_that_differ(tmp_path, modes):
    with stored(tmp_path, modes, snapshot_params=[8, 8, 0]) as cluster, closing(cluster.connect()) as connection:
        fill(connection, 30)
        cluster.make_leader(cluster[1])
        cluster[2].kill()
        for rest in range(64):
            change(connection, f"id = {rest * 100 + 1}")

        def has_discarded_log():
            # Only an entry begins a snapshot, and none does while the one before is being written.
            connection.execute(f"PRAGMA user_version = {random.getrandbits(30)}")
            return int(cluster[1].snapshots()[0].name.split("-")[2]) > 70

        wait_until(has_discarded_log, 30)
        cluster[2].start().wait_for_log("has fetched")
        fetched = int(re.search(r"has fetched (\d+) KiB", cluster[2].log())[1])
        assert 30 * 4 <= fetched < 30 * 1024 * 0.02
        cluster.make_leader(cluster[2])
        assert content(cluster) == (30 * 256, 64)
        cluster[2].restart()
        cluster.make_leader(cluster[2])
        assert content(cluster) == (30 * 256, 64)


def test_a_full_disk_refuses_writes_until_there_is_room(tmp_path):
    with stored(tmp_path / "one", ["file"], faulty_disk(tmp_path)) as one, closing(one.connect()) as connection:
        fill(connection, 20)
        one[1].fault("is-full").touch()
        with pytest.raises(libdqlitepy.Error, match="disk of the node's data directory has no room"):
            fill(connection, 100)
        rows, _ = content(one)
        one[1].fault("is-full").unlink()

        def accepts_writes():
            try:
                return fill(connection, 1) is None
            except libdqlitepy.Error:
                return False

        wait_until(accepts_writes, 30)
        fill(connection, 40)
        one[1].restart()
        assert content(one) == (rows + 41 * 256, 0)


def test_a_failed_sync_fails_the_node_and_loses_nothing(tmp_path):
    with stored(tmp_path / "one", ["file"], faulty_disk(tmp_path)) as one, closing(one.connect(timeout=3)) as connection:
        fill(connection, 2)
        one[1].fault("sync-fails").touch()
        written = 2
        with pytest.raises(libdqlitepy.Error):
            for written in range(2, 100):  # noqa: B007
                fill(connection, 1)
        one[1].wait_for_log("syncing the file `pages` failed")
        one[1].fault("sync-fails").unlink()
        one[1].restart()
        assert content(one)[0] in (written * 256, (written + 1) * 256)


def test_a_read_that_hangs_delays_neither_heartbeats_nor_other_databases(tmp_path):
    with stored(tmp_path / "three", ["file"] * 3, faulty_disk(tmp_path), snapshot_params=[8, 8, 0]) as cluster:
        with closing(cluster.connect()) as connection:
            fill(connection, 24)
        node = cluster.followers()[0]
        wait_until(lambda: node.snapshots() and int(node.snapshots()[-1].name.split("-")[2]) > 16, 30)
        node.restart()
        cluster.make_leader(node)
        term = cluster.status(node)["term"]
        assert node.open_db().query("SELECT round FROM t WHERE id = 1")
        with (node.dir / "pages").open("rb") as file:
            os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
        node.fault("read-hangs").touch()
        reply = node.worker.send("query", sql="SELECT round FROM t WHERE id = 2000")
        with closing(cluster.connect("other.db")) as other:
            other.execute("CREATE TABLE o(a)")
            for number in range(3):
                other.execute("INSERT INTO o VALUES (?)", (number,))
            assert other.execute("SELECT count(*) FROM o").fetchall() == [(3,)]
        # Longer than an election takes.
        assert not reply.arrived.wait(3), reply
        node.fault("read-hangs").unlink()
        assert reply.ok()
        assert cluster.status(node)["term"] == term


def test_the_extension_commits_and_rolls_back_more_than_it_keeps_in_memory(tmp_path):
    code = """
        import sqlite3, sys
        import libdqlitepy
        from support.storage import change
        libdqlitepy.register_vfs()
        db = sqlite3.connect(f"file:test.db?vfs=dqlitepy&cluster={sys.argv[1]}", uri=True, isolation_level=None)
        for end in ("ROLLBACK", "COMMIT"):
            db.execute("BEGIN")
            change(db, "true")
            db.execute(end)
        peak = int(open("/proc/self/status").read().split("VmHWM:")[1].split()[0])
        print(db.execute("SELECT sum(round) FROM t").fetchone()[0], peak >> 10)
    """
    with stored(tmp_path, ["file"]) as one:
        with closing(one.connect()) as connection:
            fill(connection, 150)
        status, out, err = run_python(textwrap.dedent(code), one.list, seconds=200, cwd=tmp_path)
        assert status == 0, err
        rounds, peak = map(int, out.split())
        # The pages and the journal have 150 MB each.
        assert rounds == 150 * 256 and peak < 280
        assert content(one) == (150 * 256, rounds)
