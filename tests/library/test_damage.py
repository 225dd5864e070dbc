"""Damaged files of a stopped node: the start names a file and changes nothing, or the node serves all rows; no process ends.

DAMAGE_SEED and DAMAGE_CASES choose other cases, and more of them.
"""

import json
import os
import random
import shutil
import struct
import subprocess
import time
from pathlib import Path

import libdqlitepy as db
import pytest
import support
from support import godqlite
from support.damage import checksum, flipped, in_order, inspect, is_recorded, unrecord_last_write
from support.releases import EARLIER, EARLIER_PROGRAM, needs_earlier
from support.seeds import chosen_seed

from .snapshots import node_with, taken

# Each gets a directory and reports before what it does, so that the one that ended the process is known.
CASES = """
import json, random, shutil, sys
from pathlib import Path
import support, support.damage
from library.test_damage import contents, db, started

whole, place, address, seed, count = sys.argv[1], Path(sys.argv[2]), sys.argv[3], int(sys.argv[4]), int(sys.argv[5])

KINDS = list(support.damage.KINDS)
names = sorted(path.name for path in Path(whole).iterdir() if path.name != "dqlite-lock")
for number in range(count):
    rng = random.Random(f"{seed}-{number}")
    damaged = {names[number // len(KINDS) % len(names)]: KINDS[number % len(KINDS)]}
    for name in rng.sample(names, rng.randrange(3)):
        damaged.setdefault(name, rng.choice(KINDS))
    recovers = rng.random() < 0.5
    shutil.rmtree(place, ignore_errors=True)
    shutil.copytree(whole, place)
    for name, kind in damaged.items():
        support.damage.put(place / name, support.damage.KINDS[kind]((place / name).read_bytes(), rng))
    result = {"damaged": damaged, "recovers": recovers}
    print(json.dumps(result), flush=True)
    node, before, former = None, contents(place), support.last_error()
    try:
        node = started(address, place, recovers)
        said = support.last_error() or ""
        result["said"] = said if said != former else ""
        result["aside"] = [path.name for path in place.glob("corrupt-*")]
        with db.connect(node=node, database="test.db", autocommit=True) as connection:
            tables = connection.execute("SELECT count(*) FROM sqlite_master").fetchone()[0]
            rows = connection.execute("SELECT count(*) FROM t").fetchone()[0] if tables else 0
        connection.close()
        result["rows"] = rows
    except db.Error as error:
        result["error"] = str(error)
        # The small files are written anew, from their copies or from what the caller says.
        kept = {n: d for n, d in before.items() if not n.startswith(("info.", "cluster"))}
        result["unchanged"] = node is not None or all(contents(place).get(n) == d for n, d in kept.items())
    print(json.dumps(result), flush=True)
    if node is not None:
        node.close()
"""

ROWS = 40
CASE_COUNT = int(os.environ.get("DAMAGE_CASES", "96"))


def contents(directory):
    return {path.name: path.read_bytes() for path in directory.iterdir() if path.name != "dqlite-lock"}


def started(address, directory, recovers=True, call="start"):
    """The C function is called on this thread, because the tests read its warning from the thread's last error."""
    node = db.Node(address, directory, node_id=7, auto_recovery=recovers)
    try:
        db._library.check(getattr(db._library.lib, f"dqlitepy_node_{call}")(node.handle))
    except db.Error:
        node.close()
        raise
    return node


def wait_for_second_snapshot(connection, directory):
    """On a slow disk the first one may have ended after the last write. Then it takes another, which adds no row."""
    began, writes = time.monotonic(), 0

    def is_taken():
        nonlocal writes
        if time.monotonic() - began > 3 * (writes + 1):
            writes += 1
            connection.execute(f"PRAGMA user_version = {writes}")
        return len(taken(directory)) == 2

    support.wait_until(is_taken, 20, directory)


def node_with_every_file(directory, address, trailing=16, compression=True):
    """Two snapshots with their metadata, closed and open segments, both files of the term and the vote, the two of ours."""
    node = node_with(address, directory, 16, trailing, compression)
    with db.connect(node=node, database="test.db", autocommit=True) as connection:
        connection.execute("CREATE TABLE t (a)")
        for number in range(ROWS):
            connection.execute("INSERT INTO t VALUES (zeroblob(1000))")
            if number == ROWS // 2:  # only a write begins the second one, and not while the first is written
                support.wait_until(lambda: taken(directory), what=directory)
            if number == ROWS - 5:
                wait_for_second_snapshot(connection, directory)
    connection.close()
    return node


def run(whole, place, address, seed, count, seconds, **options):
    """What became of each; an assertion if one ended its process."""
    code, out, err = support.run_python(CASES, whole, place, address, seed, count, seconds=seconds, **options)
    assert code == 0, f"seed {seed}: exit code {code}: {out[-300:]} {err[-2000:]}"
    return [json.loads(line) for line in out.splitlines()[1::2]]


def check(case):
    """A lone node serves all rows, or it names a file and changes nothing."""
    names = [name.removesuffix(".meta") for name in case["damaged"]]
    if "error" in case:
        is_named = any(name in case["error"] for name in names) or "are missing" in case["error"]
        assert is_named and case["unchanged"], case
        return
    assert all(name in case["said"] for name in case["aside"]), case
    assert case["recovers"] or all("cluster" in name or "info" in name for name in case["aside"]), case
    assert case["rows"] == ROWS, case


def is_unchanged_copy(place, to):
    """Copies the directory of a running node. False if the node changed it meanwhile: kill -9 could not leave such a copy."""
    shutil.rmtree(to, ignore_errors=True)
    try:
        shutil.copytree(place, to)
        return contents(to) == contents(place) and is_recorded(to)
    except (shutil.Error, FileNotFoundError):
        return False


def is_copied(place, to):
    """The same, after the node has removed the segments that both snapshots cover, so that every copy has the same files."""
    return is_unchanged_copy(place, to) and all(int(path.name.split("-")[1]) > taken(to)[0] for path in to.glob("0*-*"))


def damage(tmp_path, seed, count, seconds):
    address, whole = support.free_address(), tmp_path / "whole"
    node = node_with_every_file(tmp_path / "n", address)
    support.wait_until(lambda: is_copied(tmp_path / "n", whole))  # as kill -9 leaves it, with open segments
    node.close()
    for spare in sorted(whole.glob("open-*"))[2:]:  # empty, and large to copy
        spare.unlink()
    outcomes = run(whole, tmp_path / "place", address, seed, count, seconds)
    assert len(outcomes) == count
    for case in outcomes:
        check(case)
    return outcomes


def test_damaged_files(tmp_path):
    outcomes = damage(tmp_path, os.environ.get("DAMAGE_SEED", str(chosen_seed(1))), CASE_COUNT, 2 * CASE_COUNT)
    assert any(case.get("said") for case in outcomes) and any("error" in case for case in outcomes)


@pytest.fixture
def copy(tmp_path, address):
    """What kill -9 leaves of a node, with its address."""
    node = node_with_every_file(tmp_path / "n", address)
    support.wait_until(lambda: is_copied(tmp_path / "n", tmp_path / "copy"))
    node.close()
    (tmp_path / "copy" / "dqlite-lock").unlink()
    return tmp_path / "copy"


@pytest.mark.long
@needs_earlier
def test_an_earlier_release_judges_damage_alike(copy, tmp_path, address):
    earlier = EARLIER
    arguments = (
        copy,
        tmp_path / "place",
        address,
        os.environ.get("DAMAGE_SEED", str(chosen_seed(2))),
        CASE_COUNT,
        2 * CASE_COUNT,
    )
    for ours, theirs in zip(run(*arguments), run(*arguments, variables={"DQLITEPY_LIBRARY": earlier}), strict=True):
        assert ours.get("rows") == theirs.get("rows"), (ours, theirs)


def rows_of(node):
    with db.connect(node=node, database="test.db") as connection:
        rows = connection.execute("SELECT count(*) FROM t").fetchone()[0]
    connection.close()
    node.close()
    return rows


def check_refused(address, directory, recovers, *names):
    """Again and again: the start fails, says why, and changes nothing."""
    before = contents(directory)
    for _ in range(2):
        with pytest.raises(db.Error) as error:
            started(address, directory, recovers)
        assert all(name in str(error.value) for name in names), error.value
        assert contents(directory) == before


def check_recovered(address, directory, name):
    """The start says what it set aside, which is as it was. How many rows there are."""
    damaged = (directory / name).read_bytes()
    node = started(address, directory)
    said = support.last_error()
    aside = max(directory.glob(f"corrupt-*-{name}"))
    assert said.startswith("warning: ") and aside.name in said
    assert aside.read_bytes() == damaged
    return rows_of(node)


def test_damage_in_an_open_segment(copy, address):
    """To the engine it is where a crash cut off a write; but behind it stands more, which was acknowledged."""
    segment = min(copy.glob("open-*"))
    data = bytearray(segment.read_bytes())
    data[len(data.rstrip(b"\0")) // 2] ^= 1
    segment.write_bytes(data)
    for recovers in (False, True):
        check_refused(address, copy, recovers, segment.name, "backup")


def test_an_open_segment_that_is_cut_off(copy, address):
    """All are made with their whole size."""
    segment = min(copy.glob("open-*"))
    data = segment.read_bytes()
    segment.write_bytes(data[: len(data.rstrip(b"\0")) // 2])
    for recovers in (False, True):
        check_refused(address, copy, recovers, segment.name, "backup")


@pytest.mark.parametrize("recovers", [True, False])
def test_a_write_that_a_crash_cut_off_is_no_damage(copy, address, recovers):
    segment = min(copy.glob("open-*"))
    data = segment.read_bytes()
    written = len(data.rstrip(b"\0")) - 8
    recorded = (copy / "manifest").read_bytes()
    unrecord_last_write(copy)
    unrecorded = (copy / "manifest").read_bytes()
    segment.write_bytes(data[:written] + bytes(len(data) - written))
    (copy / "manifest").write_bytes(recorded)  # the write had ended, so this is damage
    check_refused(address, copy, recovers, segment.name)
    (copy / "manifest").write_bytes(unrecorded)
    former = support.last_error()
    node = started(address, copy, recovers)
    assert support.last_error() == former and not list(copy.glob("corrupt-*"))
    assert rows_of(node) == ROWS - 1


@pytest.mark.parametrize("recovers", [True, False])
def test_a_first_write_that_a_power_loss_cut_off_is_no_damage(copy, address, recovers):
    """The disk may have stored any of its blocks, also without the first one."""
    prepared = max(copy.glob("open-*"), key=lambda path: int(path.name.split("-")[1]))
    data = prepared.read_bytes()
    assert not data.strip(b"\0")
    prepared.write_bytes(data[:4096] + b"x" * 4096 + data[8192:])
    former = support.last_error()
    node = started(address, copy, recovers)
    assert support.last_error() == former and not list(copy.glob("corrupt-*"))
    assert rows_of(node) == ROWS


def test_snapshots_without_their_other_half(copy, address):
    """A copy that left out files: what is there was removed, be it the whole database."""
    older, newer = sorted(copy.glob("snapshot-*.meta"), key=lambda path: int(path.name.split("-")[2]))
    metas = {path: path.read_bytes() for path in (older, newer)}
    for path in metas:
        path.unlink()
    check_refused(address, copy, True, older.name, newer.name)
    check_refused(address, copy, False, older.name, newer.name)
    older.write_bytes(metas[older])
    check_refused(address, copy, False, newer.name)
    # The log leads from the older one to the end.
    assert check_recovered(address, copy, newer.name.removesuffix(".meta")) == ROWS


@pytest.mark.parametrize("half", ["", ".meta"])
def test_a_snapshot_that_cannot_be_read(copy, address, half):
    """The one before it and the log hold the same, but only if nothing of the log is missing."""
    newer = max(copy.glob("snapshot-*.meta"), key=lambda path: int(path.name.split("-")[2]))
    damaged = copy / (newer.name.removesuffix(".meta") + half)
    damaged.write_bytes(damaged.read_bytes()[:20])
    check_refused(address, copy, False, newer.name, "auto-recovery")
    log = {path: path.read_bytes() for path in copy.glob("0*-*")}
    for path in log:
        path.unlink()
    check_refused(address, copy, True, newer.name, "backup")
    for path, content in log.items():
        path.write_bytes(content)
    assert check_recovered(address, copy, damaged.name) == ROWS


def remove_first_index(segment):
    """Makes the segment as dqlite and earlier builds write it."""
    data = bytearray(segment.read_bytes())
    assert any(data[33:36])
    data[33:36] = bytes(3)
    data[8:12] = checksum(data[16 : 24 + 16 * words(segment, 3)[2]]).to_bytes(4, "little")
    segment.write_bytes(data)
    segment.with_name(".probe").unlink()


def test_an_open_segment_without_its_first_index(copy, address):
    remove_first_index(min(copy.glob("open-*")))
    assert rows_of(started(address, copy, recovers=False)) == ROWS


@pytest.fixture
def restarted(tmp_path, address, copy):
    """Returns two copies of a running node that has snapshots: before a restart, and after it and one more row."""
    node = started(address, shutil.copytree(copy, tmp_path / "restarted"))
    with db.connect(node=node, database="test.db", autocommit=True) as connection:
        connection.execute("INSERT INTO t VALUES (1)")
    connection.close()
    support.wait_until(lambda: is_unchanged_copy(tmp_path / "restarted", tmp_path / "later"))
    node.close()
    return copy, tmp_path / "later"


@pytest.mark.parametrize("recovers", [True, False])
def test_a_missing_segment_behind_the_snapshot(restarted, address, recovers):
    """The names of the other files show no gap, and the open segment's pages would be applied to an older state."""
    _, later = restarted
    missing = max(later.glob("0*-*"))
    assert int(missing.name[:16]) > taken(later)[-1]
    content = missing.read_bytes()
    missing.unlink()
    check_refused(address, later, recovers, "missing", missing.name)
    missing.write_bytes(content)
    assert rows_of(started(address, later, recovers)) == ROWS + 1


def test_a_segment_under_both_of_its_names(restarted, address):
    """As after copying a directory over an older copy of it. The entries would be applied twice."""
    earlier, later = restarted
    outdated = shutil.copy(min(earlier.glob("open-*")), later / "open-99")
    check_refused(address, later, False, outdated.name, "different times")
    assert check_recovered(address, later, outdated.name) == ROWS + 1


@pytest.mark.parametrize("stores_index", [True, False])
@pytest.mark.parametrize("recovers", [True, False])
def test_a_missing_segment_in_front_of_an_open_one(tmp_path, address, recovers, stores_index):
    """An older segment is left, as after a crash before the node has removed it. The open one does not follow it."""
    node = node_with_every_file(tmp_path / "n", address, trailing=1000)
    copy = tmp_path / "copy"
    support.wait_until(lambda: is_unchanged_copy(tmp_path / "n", copy))
    node.close()
    if not stores_index:
        remove_first_index(min(copy.glob("open-*")))
    missing = max(copy.glob("0*-*"))
    missing.unlink()
    if recovers and stores_index:  # the snapshot holds the missing entries, and the open segment is known to follow it
        assert rows_of(started(address, copy)) == ROWS
    else:
        check_refused(address, copy, recovers, "missing", missing.name)


def test_an_overlapping_segment_that_cannot_be_read(copy, address):
    """The start cannot tell whether a truncation has left it, so it must not remove it."""
    first = max(copy.glob("0*-*"), key=lambda path: path.stat().st_size).name[:16]
    shorter = copy / f"{first}-{first}"
    shorter.symlink_to("nowhere")  # root can read a file without permissions
    with pytest.raises(db.Error, match=shorter.name):
        started(address, copy)
    assert shorter.is_symlink()
    shorter.unlink()
    assert rows_of(started(address, copy)) == ROWS


def insert_and_stop(address, directory, value):
    """Leaves one more closed segment."""
    node = started(address, directory)
    with db.connect(node=node, database="test.db", autocommit=True) as connection:
        connection.execute("INSERT INTO t VALUES (?)", (value,))
    connection.close()
    node.close()
    return max(directory.glob("0*-*"))


@pytest.mark.parametrize("is_open", [True, False])
def test_a_deleted_newest_segment(copy, address, is_open):
    """The remaining files form a whole log."""
    newest = min(copy.glob("open-*")) if is_open else insert_and_stop(address, copy, 1)
    content = newest.read_bytes()
    newest.unlink()
    check_refused(address, copy, True, newest.name, "missing", "backup")
    newest.write_bytes(content)
    assert rows_of(started(address, copy)) == ROWS + (not is_open)


def test_a_deleted_log(copy, address):
    """The node must not found an empty cluster in its place."""
    for pattern in ("0*", "open-*", "snapshot-*", "metadata?"):
        for path in copy.glob(pattern):
            path.unlink()
    check_refused(address, copy, True, "missing", "backup")


def test_a_segment_of_another_history(copy, address, tmp_path):
    """It has the same name, size and term, and right checksums."""
    other = insert_and_stop(address, Path(shutil.copytree(copy, tmp_path / "other")), 1)
    own = insert_and_stop(address, copy, 2)
    assert own.name == other.name
    insert_and_stop(address, copy, 3)
    shutil.copy(other, own)
    check_refused(address, copy, True, own.name, "other entries")


def test_a_flipped_bit_in_the_last_write(copy, address):
    """The node has ended before its manifest had the write, and yet this is no torn write."""
    unrecord_last_write(copy)
    segment = min(copy.glob("open-*"))
    data = bytearray(segment.read_bytes())
    data[len(data.rstrip(b"\0")) - 600] ^= 1
    segment.write_bytes(data)
    check_refused(address, copy, True, segment.name, "backup")


def test_a_flipped_bit_in_a_snapshot_without_compression(tmp_path, address):
    node = node_with_every_file(tmp_path / "n", address, compression=False)
    node.close()
    snapshot = in_order(tmp_path / "n", "snapshot-*[0-9]")[-1]
    data = bytearray(snapshot.read_bytes())
    data[-100] ^= 1
    snapshot.write_bytes(data)
    check_refused(address, tmp_path / "n", False, snapshot.name)
    assert check_recovered(address, tmp_path / "n", snapshot.name) == ROWS


def test_an_older_snapshot_under_the_name_of_the_newest(copy, address):
    older, newer = in_order(copy, "snapshot-*[0-9]")
    shutil.copy(older, newer)
    assert check_recovered(address, copy, newer.name) == ROWS


def test_doctor_finds_every_flipped_bit_of_the_term_and_the_vote(copy, address):
    path = copy / "metadata1"
    for segment in copy.glob("open-*"):
        os.truncate(segment, len(segment.read_bytes().rstrip(b"\0")) + 4096)  # quicker to read
    whole = int.from_bytes(path.read_bytes(), "little")
    for bit in (*range(256), 128 + 40):
        path.write_bytes((whole ^ 1 << bit).to_bytes(32, "little"))
        _, version, *vote = words(copy / "metadata2", 4)
        if words(path, 4) == (1, version + 1, *vote):
            continue  # no damage: exactly what the node writes when it repeats the newest vote
        assert any(it["severe"] and path.name in it["file"] + it["problem"] for it in inspect(copy)["problems"]), bit
    assert check_recovered(address, copy, path.name) == ROWS
    assert last_term(copy) < 1 << 40


@pytest.mark.parametrize("name", ["info.yaml", "cluster.yaml", "cluster-id"])
def test_a_small_file_is_restored_from_its_copy(copy, address, name):
    whole = (copy / name).read_bytes()
    (copy / name).write_bytes(flipped(whole, random.Random(chosen_seed(name))))
    assert [it["file"] for it in inspect(copy)["problems"] if it["severe"]] == [name]
    assert check_recovered(address, copy, name) == ROWS
    assert (copy / name).read_bytes() == whole


def test_go_dqlite_runs_in_between(go, tmp_path, address):
    """It reads our files, and what it changes is not called damage."""
    directory = tmp_path / address
    node_with_every_file(directory, address, compression=False).close()
    for number in range(2):
        demo = godqlite.Demo(go, tmp_path, address)
        assert demo.put(f"key{number}", "value")
        demo.end(9)
        assert not (directory / ".probe").exists()
        assert not inspect(directory)["problems"]
        assert rows_of(started(address, directory, recovers=False)) == ROWS
        assert not list(directory.glob("corrupt-*"))


@pytest.mark.long
@needs_earlier
def test_an_earlier_release_runs_in_between(tmp_path, address):
    """It moves the node to another address, which changes info.yaml and cluster.yaml too."""
    old, directory, moved = EARLIER_PROGRAM, tmp_path / "n", support.free_address()
    node_with_every_file(directory, address, compression=False).close()
    assert subprocess.run([old, "doctor", directory], check=False, timeout=60).returncode == 0
    with subprocess.Popen([old, "serve", directory, "--address", moved]) as server:
        try:
            insert = [old, moved, "test.db", "INSERT INTO t VALUES (1)"]
            support.wait_until(lambda: subprocess.run(insert, check=False, timeout=60).returncode == 0)
        finally:
            server.kill()
    assert not inspect(directory)["problems"]
    assert rows_of(started(moved, directory, recovers=False)) == ROWS + 1
    assert not list(directory.glob("corrupt-*"))


# The terms that a node without its vote skips. No clock takes part.
LEAP = range(2**16, 2**20)


def words(path, count):
    return struct.unpack(f"<{count}Q", path.read_bytes()[: 8 * count])


def last_term(directory):
    return max(words(path, 3)[1:] for path in directory.glob("metadata?"))[1]


def test_votes_that_are_cut_off(copy, address):
    """The term and the vote are in two files: without the newer one a node can vote twice."""
    votes = [copy / "metadata1", copy / "metadata2"]
    content = votes[0].read_bytes()
    votes[1].write_bytes(content[:8] + (2).to_bytes(8, "little") + content[16:])  # as with the second vote
    whole = [path.read_bytes() for path in votes]
    votes[0].write_bytes(whole[0][:8])
    check_refused(address, copy, False, "metadata1")
    assert check_recovered(address, copy, "metadata1") == ROWS
    assert last_term(copy) in LEAP  # in which it cannot have voted
    for path in votes:
        path.write_bytes(whole[0][:8])
    check_refused(address, copy, False, "metadata1", "metadata2")
    assert check_recovered(address, copy, "metadata2") == ROWS


@pytest.mark.parametrize("recovers", [True, False])
def test_a_copy_without_votes(copy, address, recovers):
    """As go-dqlite's guide for restoring a cluster makes it. The node may have voted in a term that its log does not know."""
    for number in (1, 2):
        (copy / f"metadata{number}").unlink(missing_ok=True)
    for attempt in range(2):  # the same copy may be restored twice
        former = support.last_error()
        restored = Path(shutil.copytree(copy, copy.with_name(f"restored{attempt}")))
        node = started(address, restored, recovers)
        assert support.last_error() == former
        assert rows_of(node) == ROWS
        assert last_term(restored) in LEAP


def test_a_recovery_without_votes(copy, address):
    """Its entry is newer than all before it, also if these are from an earlier leap."""
    for number in (1, 2):
        (copy / f"metadata{number}").unlink(missing_ok=True)
    term = 0
    for _ in range(2):
        log = set(copy.glob("0*-*"))
        started(address, copy, call="recover").close()
        (entry,) = [path for path in copy.glob("0*-*") if path not in log and len(set(path.name.split("-"))) == 1]
        assert words(entry, 4)[3] - term in LEAP
        term = words(entry, 4)[3]
        for number in (1, 2):
            (copy / f"metadata{number}").unlink(missing_ok=True)


def test_a_recovery_beside_a_vote_that_is_cut_off(copy, address):
    """The term of the recovery goes into the file that is cut off, which is set aside before and not after."""
    votes = [copy / "metadata1", copy / "metadata2"]
    content = votes[0].read_bytes()
    votes[1].write_bytes(content[:8] + (2).to_bytes(8, "little") + content[16:])
    votes[0].write_bytes(content[:8])
    log = set(copy.glob("0*-*"))
    started(address, copy, call="recover").close()
    (entry,) = [path for path in copy.glob("0*-*") if path not in log and len(set(path.name.split("-"))) == 1]
    term = words(entry, 4)[3]
    assert term > int.from_bytes(content[16:24], "little")
    assert last_term(copy) >= term
