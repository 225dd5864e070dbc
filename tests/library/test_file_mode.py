"""File mode: data beyond the memory, switching the mode, large transactions, catching up, and a disk that fails."""

import random
import re
import shutil
import sqlite3
import textwrap
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from functools import partial
from types import SimpleNamespace

import libdqlitepy
import pytest
from support import run_python, wait_until
from support.memory import memory_bytes
from support.seeds import chosen_seed
from support.storage import change, content, faulty_disk, fill, stored, takes_large_transactions

from .page_files import checkpoint, forget_pages

MB = 1 << 20


def memory(node):
    """The peak in MB."""
    return memory_bytes("VmHWM", pid=node.worker.process.pid) / 2**20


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
            path.with_suffix(".meta").unlink(missing_ok=True)
        for path in [tmp_path / "before/pages", *(tmp_path / "before").glob("snapshot-*")]:
            shutil.copy(path, node.dir)
        node.start()
        wait_until(lambda: not (node.dir / "pages").exists(), 30, "the page file is gone again")


@pytest.mark.long
def test_a_node_switches_in_both_directions_whenever_it_is_killed(tmp_path):
    dice = random.Random(chosen_seed(1))
    with stored(tmp_path, ["memory"], snapshot_params=[8, 8, 0], snapshot_compression=0) as one:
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
        wait_until(lambda: all(size_of(path) < MB for path in node.snapshots()), 30, "the snapshots hold no pages")
        node.restart(DQLITEPY_STORAGE="memory")
        wait_until(lambda: not (node.dir / "pages").exists(), 30, "the page file is gone")
        node.restart(DQLITEPY_STORAGE="")
        assert content(one) == (20 * 256, 8 * 512)
        assert not (node.dir / "pages").exists()


def allows_large_transactions(cluster):
    """Waits until the leader knows that all members use file mode."""
    leader = cluster.settle()
    leader.wait_for_log("every member uses file mode")
    wait_until(lambda: takes_large_transactions(leader.address), 30)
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
@pytest.mark.long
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
            # Either of the two may lead when the third returns.
            kept = [cluster[number].snapshots() for number in (1, 3)]
            return all(paths and int(paths[0].name.split("-")[2]) > 70 for paths in kept)

        wait_until(has_discarded_log, 30)
        cluster[2].start().wait_for_log("has fetched")
        fetched = int(re.search(r"has fetched (\d+) KiB", cluster[2].log())[1])
        # The leader may have offered its pages before the last change. The member gets the later changes from the log.
        assert 0 < fetched < 30 * 1024 * 0.02
        cluster.make_leader(cluster[2])
        assert content(cluster) == (30 * 256, 64)
        cluster[2].restart()
        cluster.make_leader(cluster[2])
        assert content(cluster) == (30 * 256, 64)


@pytest.mark.long
def test_a_full_disk_refuses_writes_until_there_is_room(tmp_path):
    with stored(tmp_path / "one", ["file"], faulty_disk(tmp_path)) as one, closing(one.connect()) as connection:
        fill(connection, 20)
        one[1].fault("is-full").touch()
        with pytest.raises(libdqlitepy.Error, match="disk of the node's data directory has no room"):
            fill(connection, 100)
        rows, _ = content(one)
        before = set(one[1].snapshots())
        one[1].fault("is-full").unlink()

        def accepts_writes():
            try:
                return fill(connection, 1) is None
            except libdqlitepy.Error:
                return False

        wait_until(accepts_writes, 30)
        # Some writes fit while a checkpoint is tried again. The failure stands until one has succeeded.
        wait_until(lambda: set(one[1].snapshots()) - before, 30, "a checkpoint")
        fill(connection, 40)
        one[1].restart()
        assert content(one) == (rows + 41 * 256, 0)


def test_a_failed_sync_fails_the_node_and_loses_nothing(tmp_path):
    with stored(tmp_path / "one", ["file"], faulty_disk(tmp_path)) as one:
        # Unlike a client, the node's own handle reports the failure without waiting for another leader.
        connection = SimpleNamespace(execute=one[1].open_db().exec)
        fill(connection, 2)
        one[1].fault("sync-fails").touch()
        written = 2
        with pytest.raises(AssertionError, match="node1: exec"):
            for written in range(2, 100):  # noqa: B007
                fill(connection, 1)
        one[1].wait_for_log("syncing the file `pages` failed")
        one[1].fault("sync-fails").unlink()
        one[1].restart()
        assert content(one)[0] in (written * 256, (written + 1) * 256)


def test_a_read_that_hangs_delays_neither_heartbeats_nor_other_databases(tmp_path):
    def survives(statement):
        """Runs a statement that needs the disk. Meanwhile the node commits with the other members."""
        node.fault("read-hangs-now").unlink(missing_ok=True)
        node.fault("read-hangs").touch()
        with ThreadPoolExecutor() as threads:
            try:
                waiting = threads.submit(statement)
                wait_until(node.fault("read-hangs-now").exists, 30, lambda: f"a read; the statement: {waiting}")
                other.execute("INSERT INTO o VALUES (1)")
                assert not waiting.done()
            finally:
                node.fault("read-hangs").unlink()
        return waiting.result()

    def write(run, key):
        """Inserts of a known shape would skip the thread pool. The first ones leave the page of `key` unread."""
        run("BEGIN")
        for number in range(6):
            run(f"INSERT INTO t VALUES ({key * 10 + number}, 0, '')")
        survives(partial(run, f"INSERT INTO t VALUES ({key}, 0, '')"))
        run("COMMIT")

    with stored(tmp_path / "three", ["file"] * 3, faulty_disk(tmp_path), snapshot_params=[8, 8, 0]) as cluster:
        with closing(cluster.connect()) as connection:
            fill(connection, 4)
            connection.execute("DELETE FROM t WHERE id IN (300, 600)")
        # The first checkpoint must have all rows, and a follower may be behind.
        cluster.settle()
        node = cluster.followers()[0]
        for case in ("schema and row", "own write", "client's write"):
            forget_pages(node)
            term = cluster.status(node)["term"]
            with closing(cluster.connect("other.db", timeout=20)) as other:
                other.execute("CREATE TABLE IF NOT EXISTS o(a)")
                other.execute("INSERT INTO o VALUES (0)")
                if case == "schema and row":
                    assert survives(lambda: node.open_db().query("SELECT 1 AS n FROM t WHERE id = 1")) == [{"n": 1}]
                    assert survives(lambda: node.query("SELECT 1 AS n FROM t WHERE id = 900")) == [{"n": 1}]
                elif case == "own write":
                    write(node.open_db().exec, 300)
                else:
                    with closing(cluster.connect(timeout=60, check_same_thread=False)) as client:
                        write(client.execute, 600)
            assert cluster.status(node)["term"] == term
        assert node.open_db().query("SELECT count(*) AS n FROM t") == [{"n": 4 * 256 + 12}]


def test_a_miss_while_compiling_keeps_the_pending_terms_of_a_full_text_index(tmp_path):
    with stored(tmp_path / "one", ["file"], faulty_disk(tmp_path), snapshot_params=[8, 8, 0]) as one:
        node = one[1].open_db()
        node.exec("CREATE VIRTUAL TABLE a USING fts5(text); CREATE VIRTUAL TABLE b USING fts5(text)")
        forget_pages(node)
        node.fault("is-slow").touch()
        node.open_db().exec("BEGIN")
        for table, text in ("ax", "bx", "ay"):
            node.exec(f"INSERT INTO {table} VALUES ('{text}')")
        assert node.query("SELECT text FROM a('x OR y') ORDER BY text") == [{"text": "x"}, {"text": "y"}]
        node.exec("COMMIT")
        assert node.query("PRAGMA integrity_check") == [{"integrity_check": "ok"}]


@pytest.mark.parametrize("ending", ["ROLLBACK", "ROLLBACK TO s; COMMIT", "INSERT OR ROLLBACK INTO t VALUES (1, 0)"])
def test_a_rollback_is_complete_although_the_disk_cannot_be_read(tmp_path, ending):
    """SQLite reads page 1 again to roll back. If that failed, it would keep the other changed pages and commit them later."""
    with stored(tmp_path / "one", ["file"], faulty_disk(tmp_path), snapshot_params=[8, 8, 0]) as one:
        node = one[1].open_db()
        node.exec("CREATE TABLE t (id INTEGER PRIMARY KEY, filling)")
        node.exec("INSERT INTO t VALUES (1, 0), (2, zeroblob(20000))")
        # From now on only SQLite's cache and the file have the pages.
        checkpoint(node)
        checkpoint(node)
        node.exec("SAVEPOINT s")
        node.exec("DELETE FROM t WHERE id = 2")
        node.fault("read-fails").touch()
        reply = node.worker.call("exec", sql=ending)
        node.fault("read-fails").unlink()
        assert "UNIQUE" in str(reply) if "INSERT" in ending else reply.ok()
        node.exec("INSERT INTO t VALUES (3, 0)")
        assert node.query("SELECT group_concat(id) AS ids FROM t") == [{"ids": "1,2,3"}]
        assert node.query("PRAGMA integrity_check") == [{"integrity_check": "ok"}]


@pytest.mark.parametrize("seed", [1, *(pytest.param(seed, marks=pytest.mark.long) for seed in range(2, 6))])
def test_statements_that_miss_the_caches_give_the_results_of_plain_sqlite(tmp_path, seed):
    """Such statements poll, start again, or leave the event loop, depending on their kind and their earlier runs.

    In the last round the disk fails during some of them. What such a statement has begun must never be committed.
    """
    dice, rows, failed = random.Random(chosen_seed(seed)), 3000, []

    def statement():
        key = dice.randrange(rows)
        kinds = {
            f"SELECT a, length(b) AS n FROM t WHERE id = {key}": 30,
            f"SELECT id FROM t WHERE a = {key} ORDER BY id": 5,
            f"INSERT INTO t VALUES ({key}, {dice.randrange(rows)}, zeroblob(900))": 20,
            f"UPDATE t SET a = a + 1 WHERE id = {key}": 10,
            f"DELETE FROM t WHERE id = {key}": 10,
            dice.choice(["COMMIT", "ROLLBACK"]) if plain.in_transaction else "BEGIN IMMEDIATE": 3,
            f"CREATE TABLE extra{dice.randrange(5)} (c)": 1,
            f"SELECT count(*) AS n FROM extra{dice.randrange(5)}": 1,
        }
        return dice.choices(list(kinds), list(kinds.values()))[0]

    def compare(sql, disk_fails=False):
        if disk_fails:
            node.fault("read-fails").touch()
        reply = node.worker.call("query" if sql.startswith("SELECT") else "exec", sql=sql)
        node.fault("read-fails").unlink(missing_ok=True)
        if disk_fails and "is damaged" in str(reply):
            failed.append(sql)
            if plain.in_transaction:
                plain.execute("ROLLBACK" if node.worker.call("exec", sql="COMMIT").code else "COMMIT")
            return
        try:
            cursor = plain.execute(sql)
            expected = [dict(row) for row in cursor]
        except sqlite3.Error as error:
            expected = error
        if isinstance(expected, sqlite3.Error):
            assert str(expected) in str(reply), sql
        elif sql.startswith("SELECT"):
            assert reply.ok() == expected, sql
        else:
            assert cursor.rowcount in (reply.ok()[1], -1), sql

    with stored(tmp_path / "one", ["file"], faulty_disk(tmp_path), snapshot_params=[8, 8, 0]) as one:
        node, plain = one[1].open_db(), sqlite3.connect(":memory:", isolation_level=None)
        plain.row_factory = sqlite3.Row
        compare("CREATE TABLE t (id INTEGER PRIMARY KEY, a, b)")
        compare("CREATE INDEX by_a ON t (a)")
        evens = f"WITH RECURSIVE n(i) AS (VALUES (0) UNION ALL SELECT i + 2 FROM n WHERE i < {rows})"
        compare(f"INSERT INTO t {evens} SELECT i, i, zeroblob(3000) FROM n")
        compare("ANALYZE")
        for disk in ("slow", "fast", "slow", "failing"):
            forget_pages(node)
            node.fault("is-slow").touch() if disk == "slow" else node.fault("is-slow").unlink()
            node.open_db()
            for number in range(400):
                compare(statement(), disk_fails=disk == "failing" and number > 100 and dice.random() < 0.3)
            compare("COMMIT")
        compare("SELECT id, a, length(b) AS n FROM t")
        compare("SELECT * FROM pragma_integrity_check")
        assert failed
        assert node.query("PRAGMA integrity_check") == [{"integrity_check": "ok"}]


@pytest.mark.long
def test_the_extension_commits_and_rolls_back_more_than_it_keeps_in_memory(tmp_path):
    code = """
        import sqlite3, sys
        import libdqlitepy
        from support.memory import memory_bytes
        from support.storage import change
        libdqlitepy.register_vfs()
        db = sqlite3.connect(f"file:test.db?vfs=dqlitepy&cluster={sys.argv[1]}", uri=True, isolation_level=None)
        for end in ("ROLLBACK", "COMMIT"):
            db.execute("BEGIN")
            change(db, "true")
            db.execute(end)
        peak = memory_bytes("VmHWM")
        print(db.execute("SELECT sum(round) FROM t").fetchone()[0], peak >> 20)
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
