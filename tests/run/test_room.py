"""`run --files`: the room of deleted files returns, unless a backup needs them."""

import json
import os
import random
import re
import signal
from contextlib import suppress

import pytest
from support import PROGRAM, wait_until
from support.releases import EARLIER_PROGRAM, needs_earlier
from support.seeds import chosen_seed

from .file_hosts import active, is_active, script, start, stored, stored_paths, switch, tree, wait_for_tree
from .file_pairs import both_ways, start_pair, wait_for_plans, wait_for_row
from .hosts import execute
from .room import MIB, expire, full_backup, page_file, poll, small_disk, wait_for_room

# Like a store that compacts: it writes a new file, and then deletes an old one.
CHURN = """
import random
chance, live = random.Random(seed), []
for number in range(35):
    with open("new", "wb") as file:
        file.write(chance.randbytes(chance.randrange(4 << 20)))
        file.flush()
        os.fsync(file.fileno())
    os.rename("new", name := f"{chance.randrange(number + 1)}.sst")
    commit()
    live = sorted({*live, name})
    if len(live) > 2:
        os.remove(live.pop(chance.randrange(3)))
# Two of these do not fit, and the next one arrives before any pause.
for name in "abc":
    while live:
        os.remove(live.pop())
    commit()
    Path(name).write_bytes(chance.randbytes(22 << 20))
    commit()
    live.append(name)
"""


def store_file(host, name, size):
    data = random.Random(name).randbytes(size)
    (host.folder / name).write_bytes(data)
    sql = f"SELECT size FROM entries WHERE path = CAST('{name}' AS BLOB) AND id <= (SELECT head FROM state)"
    poll(lambda: stored(host, sql) == [str(size)], 60, f"{name} is stored")
    return data


def has_part_of(backup, data):
    return any(data[at : at + 32] in backup for at in range(0, len(data), len(data) // 50))


@pytest.mark.long
def test_deleted_and_cut_off_content_is_in_no_later_backup(hosts, tmp_path):
    first, other = start_pair(hosts)
    deleted, cut, kept = (store_file(first, name, MIB) for name in ("deleted", "cut", "kept"))
    script(first, "os.remove('deleted'); os.truncate('cut', 20000); os.rename('kept', 'moved'); commit()")
    wait_for_room(first, [first, other], seconds=30)
    backup = full_backup(first, tmp_path / "store")
    assert [has_part_of(backup, data) for data in (deleted, cut[20000:], kept)] == [False, False, True]
    wait_for_tree(other, tree(first.folder))
    assert tree(active(start(hosts(1)[1], "--restore-from", tmp_path / "store")).folder) == tree(first.folder)


@pytest.mark.long
def test_the_disk_gets_the_room_of_a_large_file_back(host, tmp_path):
    store_file(active(start(host)), "large", 100 * MIB)
    script(host, "os.remove('large'); commit()")
    wait_for_room(host, [host], tmp_path / "store", expires=False)
    print("pages:", page_file(host))


@pytest.mark.long
def test_a_database_from_before_0_6_frees_its_pages_and_shrinks_after_a_vacuum(host, tmp_path):
    kept, deleted = store_file(active(start(host)), "kept", MIB), store_file(host, "deleted", MIB)
    stored(host, "PRAGMA auto_vacuum = NONE; VACUUM")
    script(host, "os.remove('deleted'); commit()")
    expire(host)
    wait_for_row(host, f"SELECT 1 WHERE (SELECT sum(length(data)) FROM chunks) = {MIB}")
    stored(host, "PRAGMA auto_vacuum = INCREMENTAL; VACUUM")
    later = store_file(host, "later", MIB)
    script(host, "os.remove('later'); commit()")
    wait_for_room(host, [host], seconds=30)
    backup = full_backup(host, tmp_path / "store")
    assert [has_part_of(backup, data) for data in (deleted, later, kept)] == [False, False, True]


@pytest.mark.parametrize(
    "event",
    [
        "restart",
        pytest.param("clock set back", marks=pytest.mark.long),
        pytest.param("sparse file", marks=pytest.mark.long),
        pytest.param("earlier backup", marks=[pytest.mark.long, needs_earlier]),
    ],
)
@pytest.mark.long
def test_deleted_content_stays_for_a_backup_of_single_databases(hosts, tmp_path, event):
    host, store = hosts(1)[1], tmp_path / "store"
    script(active(start(host)), "Path('a').write_text('needed'); commit('a')")
    execute(EARLIER_PROGRAM if event == "earlier backup" else PROGRAM, "backup", host.dir, store, "--database", "app.db")
    if event == "restart":
        host.kill()
        active(start(host))
    elif event == "clock set back":
        stored(host, "UPDATE entries SET created = created + 3600000000000")
    script(host, "db.execute('DELETE FROM t'); os.remove('a'); commit()")
    if event == "sparse file":
        script(host, "Path('b').write_text('b'); os.truncate('b', 10**12); commit(); os.remove('b'); commit()")
    wait_for_plans(host, 3)
    if event == "clock set back":
        stored(host, "UPDATE entries SET created = created - 3600000000000")
    execute(PROGRAM, "backup", host.dir, store, "--database", "dqlitepy-files")
    rebuilt = active(start(hosts(1)[1], "--restore-from", store))
    assert rebuilt.rows("app.db") == ["a"] and (rebuilt.folder / "a").read_text() == "needed"


@pytest.mark.long
def test_deleted_content_stays_if_the_only_voter_restarts_beside_the_active_host(hosts, tmp_path):
    first, other = start_pair(hosts)
    voter = first.cluster.leader()
    host, store = switch(other if voter is first else first), tmp_path / "store"
    wait_for_plans(host, 1)
    script(host, "Path('a').write_text('needed'); commit('a')")
    execute(PROGRAM, "backup", host.dir, store, "--database", "app.db")
    voter.kill()
    start(voter).ready()
    script(active(host), "db.execute('DELETE FROM t'); os.remove('a'); commit()")
    wait_for_plans(host, 3)
    execute(PROGRAM, "backup", host.dir, store, "--database", "dqlitepy-files")
    assert (active(start(hosts(1)[1], "--restore-from", store)).folder / "a").read_text() == "needed"


@pytest.mark.long
def test_room_returns_beside_a_continuous_backup(hosts, tmp_path):
    host = active(start(hosts(1)[1], "--backup", tmp_path / "followed"))
    _, moved = (store_file(host, name, MIB) for name in "ab")
    script(host, "os.remove('a'); commit()")
    wait_for_room(host, [host], tmp_path / "store")
    host.stop()
    assert (active(start(hosts(1)[1], "--restore-from", tmp_path / "followed")).folder / "b").read_bytes() == moved


@pytest.mark.long
@both_ways
def test_no_sync_fails_for_the_room_of_deleted_files(host, way, tmp_path):
    with small_disk(host, 90):
        script(active(start(host, *way)), "commit()")
        execute(PROGRAM, "backup", host.dir, tmp_path / "store", "--database", "app.db")
        script(host, f"seed = {chosen_seed(1)}{CHURN}")
        assert "cannot be stored" not in host.log()


# What a program may do to the stored file $1. A full disk can fail a sync or a close, and not every program checks that.
FATES = [
    "rm $1",
    "cp $1 $1.new || true; rm $1",
    "cp $1 $1.new || true; sync $1.new || true; rm $1",
    "cat $1 >> culprit || true; rm $1",
    "rm $1; echo other > $1.other",
    "mv $1 $1.new; rm $1.new",
    "mv $1 $1.new",
    "mv $1 $1.new; echo more >> $1.new",
    "mkdir $1.d; mv $1 $1.d",
    "ln $1 $1.new; rm $1",
    "echo new > $1.new; mv $1.new $1",
    "rm $1; echo new > $1",
]


def fill_disk(host, left):
    disk = os.statvfs(host.dir)
    with open(host.dir / "filler", "wb") as file:
        os.posix_fallocate(file.fileno(), 0, disk.f_bavail * disk.f_frsize - left)


@pytest.mark.long
@both_ways
def test_no_deletion_is_stored_ahead_of_a_change_that_does_not_fit(hosts, way, tmp_path):
    host, fates = hosts(1)[1], random.Random(chosen_seed(len(way))).sample(FATES, len(FATES))
    fates = {f"file{number:02}": fate for number, fate in enumerate(fates)}

    def successor(name):
        execute(PROGRAM, "backup", host.dir, tmp_path / name)
        return active(start(hosts(1)[1], "--restore-from", tmp_path / name).ready())

    with small_disk(host, 135):
        script(active(start(host, *way)), f"for name in {[*fates]}: Path(name).write_text(name * 9999)\ncommit()")
        store_file(host, "culprit", MIB)
        before = tree(host.folder)
        fill_disk(host, 22 * MIB)
        # Under the mount, the `close` reports the full disk.
        with suppress(OSError), open(host.folder / "culprit", "ab") as file:
            file.write(random.randbytes(16 * MIB))
        assert script(host, "commit('lost')", check=False).returncode
        host.wait_for_log("culprit cannot be stored")
        status = execute(PROGRAM, "status", "--check", host.dir, check=False)
        assert status.returncode and "culprit cannot be stored" in status.stdout + status.stderr

        execute("sh", "-ec", "\n".join(fate.replace("$1", name) for name, fate in fates.items()), cwd=host.folder)
        assert script(host, "commit('lost')", check=False).returncode
        found = tree(successor("full").folder)
        assert [fate for name, fate in fates.items() if found.get(name) != before[name]] == []

        (host.dir / "filler").unlink()
        poll(lambda: not script(host, "commit('kept')", check=False).returncode, 120, "the next attempt succeeds")
        restored = successor("enlarged")
        assert restored.rows("app.db") == ["x", "kept"] and tree(restored.folder) == tree(host.folder)


@pytest.mark.long
@both_ways
def test_deleting_a_file_empties_a_disk_that_admits_no_growth(host, way):
    with small_disk(host, 135):
        script(active(start(host, *way)), "commit()")
        store_file(host, "old", 20 * MIB)
        fill_disk(host, 6 * MIB)
        # This uses up the room that the log gives back, and the allowance for small transactions.
        inserts = "for _ in range(4000): commit(bytes(40000))"
        assert "full" in script(host, inserts, check=False).stderr
        (host.folder / "old").unlink()
        poll(lambda: not script(host, "commit(bytes(99999))", check=False).returncode, 60, "the room returns")
        assert stored_paths(host) == []


@pytest.mark.long
def test_a_restore_tells_of_the_files_that_it_cannot_bring_back(hosts, tmp_path):
    host, store = hosts(1)[1], tmp_path / "store"
    with small_disk(host, 90):
        store_file(active(start(host)), "a", 20 * MIB)
        script(host, "commit('a')")
        execute(PROGRAM, "backup", host.dir, store, "--database", "app.db")
        script(host, "os.remove('a'); commit()")
        wait_for_room(host, [host], expires=False)
        execute(PROGRAM, "backup", host.dir, store, "--database", "dqlitepy-files")
        rebuilt = start(hosts(1)[1], "--restore-from", store)
        assert rebuilt.wait_for_exit() == 78 and "the instance runs" not in rebuilt.log()
        assert 'the file "a" is missing' in rebuilt.log()
        assert active(start(rebuilt, "--restore-from", store)).rows("app.db") == ["a"]
        done = execute(PROGRAM, "restore", rebuilt.dir, store, "--yes", "--json", cwd=tmp_path, check=False)
        assert done.returncode == 1 and 'the file "a" is missing' in json.loads(done.stdout)["losses"][-1]

        # A full disk also makes the host forget the names of deleted files.
        script(host, "Path('b').write_bytes(b'b' * (60 << 20)); commit()", check=False)
        script(host, "os.remove('b'); commit()")
        execute(PROGRAM, "backup", host.dir, store, "--database", "dqlitepy-files")
    done = execute(PROGRAM, "restore", rebuilt.dir, store, "--yes", "--json", cwd=tmp_path)
    assert all("files that were deleted between" in it for it in (done.stderr, json.loads(done.stdout)["losses"][-1]))


@pytest.mark.long
def test_format_1_waits_for_room_to_migrate(host):
    with small_disk(host, 135):
        program = ("sh", "-c", "echo the instance runs; echo pid $$ .; exec sleep 7200")
        active(host.start("--one-instance", "--lease", "30s", "--files", "*", program=program)).wait_for_log(" .\n")
        kept = store_file(host, "kept", MIB)
        script(host, "commit()")
        # A node that starts on a full disk still admits small transactions, so this node has to keep running.
        columns = "ALTER TABLE chunks DROP COLUMN zeros; ALTER TABLE chunks DROP COLUMN version"
        stored(host, f"DROP INDEX versions; {columns}; UPDATE state SET format = 1; PRAGMA incremental_vacuum")
        fill_disk(host, 6 * MIB)
        for size in (40000, 3000):
            assert "full" in script(host, f"for _ in range(4000): commit(bytes({size}))", check=False).stderr
        os.kill(int(re.search(r"pid (\d+) ", host.log())[1]), signal.SIGKILL)

        host.wait_for_log("the stored files need a migration to format 2")
        assert stored(host, "SELECT format FROM state") == ["1"] and not is_active(host)
        (host.dir / "filler").unlink()
        wait_until(lambda: is_active(host), 90, host.log)
        assert stored(host, "SELECT format FROM state") == ["2"] and (host.folder / "kept").read_bytes() == kept


def test_no_host_starts_the_program_until_a_restore_without_the_files_is_accepted(hosts, tmp_path):
    host, store = hosts(1)[1], tmp_path / "store"
    script(active(start(host)), "Path('a').write_text('needed'); commit('a')")
    execute(PROGRAM, "backup", host.dir, store, "--database", "app.db")
    host.kill()
    nodes = [start(it, "--restore-from", store) for it in hosts(3).nodes]
    wait_until(lambda: any(not it.alive or is_active(it) for it in nodes), 60, "the end of the restore")
    assert not any("the instance runs" in it.log() for it in nodes)
    (founder,) = (it for it in nodes if not it.alive)
    assert founder.wait_for_exit() == 78 and "the backup lacks all files of --files" in founder.log()
    for other in set(nodes) - {founder}:
        other.wait_for_log("which restores the cluster")
    start(founder, "--restore-from", store).ready()
    assert active(*nodes).rows("app.db") == ["a"]
