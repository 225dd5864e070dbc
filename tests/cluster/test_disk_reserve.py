"""In file mode a full disk can be emptied: starts, elections, reads and deletions work on it (tmpfs; needs root)."""

import os
import subprocess
from contextlib import ExitStack, closing, contextmanager

import libdqlitepy
import pytest
from support import program, wait_until
from support.log_formats import MARK, PACKED, is_packed
from support.storage import content, fill, stored

from .disk_faults import fill as fill_with_other_file


@contextmanager
def on_disks(work, megabytes):
    with ExitStack() as stack:
        for number, size in enumerate(megabytes, 1):
            folder = work / f"node{number}-{number}"
            folder.mkdir()
            done = subprocess.run(["mount", "-t", "tmpfs", "-o", f"size={size}m", "dqlitepy-test", folder], capture_output=True)
            if done.returncode:
                pytest.skip(f"no mount here: {done.stderr.decode().strip()}")
            stack.callback(subprocess.run, ["umount", "--lazy", folder])
        yield stack.enter_context(stored(work, ["file"] * len(megabytes)))


def is_accepted(write):
    try:
        write()
    except libdqlitepy.Error as error:
        assert "disk is full" in str(error) and "VACUUM" in str(error)
        return False
    return True


def fill_up(cluster):
    """Keeps retrying until many writes in a row are refused. Returns the number of rows."""
    with closing(cluster.connect()) as connection:
        results = []

        def is_full():
            results.append(is_accepted(lambda: fill(connection, 1)))
            return results[-20:] == [False] * 20

        wait_until(is_full, 90)
    return 256 * sum(results)


def disks(cluster):
    return [cluster.status(node)["storage"]["disk"] for node in cluster.nodes]


def empty(cluster, rows, statements):
    with closing(cluster.connect()) as connection:
        assert connection.execute("SELECT count(*) FROM t").fetchone() == (rows,)
        for statement in statements:
            connection.execute(statement)
    with closing(cluster.connect()) as connection:
        for _ in range(10):
            wait_until(lambda: is_accepted(lambda: fill(connection, 1)), 30, lambda: disks(cluster))


DELETION = ["BEGIN IMMEDIATE", "PRAGMA delete_database", "COMMIT"]


@pytest.mark.parametrize(
    ("members", "is_shared", "statements"),
    [(1, False, ["DROP TABLE t"]), (1, True, DELETION), (3, False, ["DROP TABLE t", "VACUUM"])],
)
def test_a_full_disk_can_be_emptied(tmp_path, members, is_shared, statements, log_format):
    with on_disks(tmp_path, [100] * members) as cluster:
        rows = fill_up(cluster)
        assert rows > 30 * 256
        for node in cluster.nodes:
            node.kill()
            if is_shared:
                fill_with_other_file(node)
        cluster.start().settle()
        empty(cluster, rows, statements)
        if statements != ["DROP TABLE t"]:
            wait_until(lambda: disks(cluster) == ["ok"] * members, 30)


def test_a_node_starts_on_a_disk_that_was_filled_after_its_stop(tmp_path, log_format):
    with on_disks(tmp_path, [100]) as one:
        rows = fill_up(one)
        one[1].stop()
        fill_with_other_file(one[1])
        one[1].restart()
        with closing(one.connect()) as connection:
            assert connection.execute("SELECT count(*) FROM t").fetchone() == (rows,)
            for statement in DELETION:
                connection.execute(statement)
        wait_until(lambda: (one[1].dir / "pages").stat().st_blocks * 512 < 1 << 20, 30)


@pytest.mark.long
def test_a_leader_with_room_leaves_its_followers_room_for_deletions(tmp_path):
    with on_disks(tmp_path, [500, 80, 80]) as cluster:
        cluster.make_leader(cluster[1])
        rows = fill_up(cluster)
        for node in cluster.followers():
            fill_with_other_file(node)
            assert "is full" in node.worker.call("probe").error
        done = program.run("status", "--check", cluster.list)
        assert done.returncode == 1 and "has a full disk" in done.stderr and "VACUUM" in done.stderr, done.stderr
        for node in cluster.followers():
            (node.dir / "ballast").unlink()
        empty(cluster, rows, DELETION)


def test_a_few_small_writes_pass_on_a_full_disk(tmp_path, log_format):
    """dqlitepy run needs them for its catalog, to start and to delete a file."""
    with on_disks(tmp_path, [100]) as one:
        with closing(one.connect()) as connection:
            fill(connection, 1)
        one[1].stop()
        fill_with_other_file(one[1])
        one[1].restart()
        with closing(one.connect()) as connection:
            connection.execute("CREATE TABLE small AS SELECT 0 AS a")
            for _ in range(20):
                connection.execute("UPDATE small SET a = a + 1")
            assert not all(
                is_accepted(lambda: connection.execute("INSERT INTO small VALUES (zeroblob(9000))")) for _ in range(100)
            )
            connection.execute("DELETE FROM small WHERE a = 20")
            connection.execute("DROP TABLE t")


@pytest.mark.parametrize("has_reserve", [True, False])
def test_unpacking_on_a_full_disk_uses_the_reserve_or_keeps_the_mark(tmp_path, monkeypatch, has_reserve):
    monkeypatch.setenv(PACKED, "yes")
    with on_disks(tmp_path, [200]) as one:
        node, reserve = one[1], one[1].dir / "reserve"
        with closing(one.connect()) as connection:
            fill(connection, 10)
        wait_until(lambda: reserve.exists() and reserve.stat().st_size == 32 << 20, 30)
        node.stop()
        node.kill()
        if not has_reserve:
            os.truncate(reserve, 1 << 20)
        fill_with_other_file(node)
        node.variables[PACKED] = "no"
        if not has_reserve:
            assert "unpacking the log" in node.begin().wait().error and is_packed(node.dir)
            (node.dir / "ballast").unlink()
        node.restart()
        assert content(one) == (10 * 256, 0) and not is_packed(node.dir)


@pytest.mark.long
def test_recover_sets_a_packed_log_aside_within_its_volume(tmp_path):
    """Root has made the marks in a user's directories."""
    with on_disks(tmp_path, [100] * 4) as cluster:
        # A voter and the stand-by are no majority.
        survivors = {role: cluster[number] for number, (_, role) in cluster.members().items()}.values()
        for node in survivors:
            os.chown(node.dir, 1, 1)
            node.restart(**{PACKED: "yes"})
        cluster.settle().open_db().exec("CREATE TABLE t(a)")
        for node in cluster.nodes:
            node.kill()
        done = program.run("recover", "--yes", *(node.dir for node in survivors))
        assert done.returncode == 0, done.stderr
        [aside] = tmp_path.glob("*/*.before-recover-*")
        assert is_packed(aside) and not is_packed(aside.parent)
        marks = [path for file in tmp_path.rglob(f"{MARK}/format-2") for path in (file, file.parent)]
        assert [path.stat().st_uid for path in marks] == [1] * 6


def test_doctor_counts_the_reserve_as_room(tmp_path):
    with on_disks(tmp_path, [200]) as one:
        reserve = one[1].dir / "reserve"
        wait_until(lambda: reserve.exists() and reserve.stat().st_size == 32 << 20, 30)
        one[1].stop()
        fill_with_other_file(one[1])
        done = program.run("doctor", one[1].dir)
        assert done.returncode == 0 and "Note: only" in done.stdout, done.stdout
