"""The power fails while nodes write, and their disk forgets what was not flushed (lossy_disk.py).

    make power-loss ROUNDS=200 SEED=7      the long run: so many cuts with each file system

Every acknowledged write is there afterwards, once, transactions are whole, and the node starts without a repair.
"""

import os
import random
import shutil
from concurrent.futures import ThreadPoolExecutor

import pytest
from support import wait_until
from support.log_formats import PACKED, is_packed
from support.seeds import chosen_seed

from . import lossy_disk
from .lossy_disk import node_on_disk
from .storm import ROWS, Storm

ROUNDS = int(os.environ.get("ROUNDS", "3"))
SEED = int(os.environ.get("SEED", chosen_seed(1)))
CUTS = 12  # with one data directory, which grows
LOAD = {"rows": (3, 0), "bank": (1, 0), "large": (1, 3.0)}
# Snapshots come and go all the time, and what a cut leaves is no damage.
OPTIONS = {"snapshot_params": [100, 100, 0], "auto_recovery": 0}
# Writers of one database take turns. With more of them one write to the log holds the entries of several.
OTHERS = ("second.db", "third.db")
REQUESTS, START = 200, 40  # the power fails after fewer writes and flushes; during a start
BLOCK = 4096


def cut_power(disk, rng, requests):
    """With some or all of the cached blocks lost."""
    percent = rng.choice([0, 50, 50, 90, 100])
    return f"{disk.cut_power(requests, rng.randrange(1 << 30), percent)}, {percent} % kept"


def kill_and_restore(disk, node):
    node.worker.process.kill()
    disk.fail()
    node.worker.process.wait(60)
    disk.restore_power()


def cut_start(disk, node, rng, requests):
    """The power fails after so many writes and flushes of a start."""
    worker = node.spawn()
    with ThreadPoolExecutor(1) as pool:
        cut = pool.submit(cut_power, disk, rng, requests)
        worker.send("start")
        node.cluster.note(f"a start is cut after {requests} requests: {cut.result()}")
    kill_and_restore(disk, node)


@pytest.mark.parametrize("percent", [0, 100])
def test_the_disk_forgets_what_was_not_flushed(make_disk, tmp_path, percent):
    """Only then do the other tests prove anything."""
    with make_disk(tmp_path / "fs") as disk:
        file = disk.files / "file"
        with open(file, "wb") as content:
            content.write(bytes(4 * BLOCK))
            os.fsync(content.fileno())
        with open(disk.files / "unsynced", "wb") as content:
            content.write(b"u" * BLOCK)
        block = lossy_disk.aligned(b"x" * BLOCK)
        # Both get past the page cache; only the second one waits for the disk's own.
        for place, flags in ((0, os.O_DSYNC), (1, 0)):
            direct = os.open(file, os.O_WRONLY | os.O_DIRECT | flags)
            os.pwrite(direct, block, place * BLOCK)
            os.close(direct)
        said = disk.cut_power(0, 0, percent)
        disk.fail()
        disk.restore_power()
        blocks = file.read_bytes()
        assert blocks[:BLOCK] == b"x" * BLOCK, f"a flushed write is lost: {said}"
        assert blocks[BLOCK : 2 * BLOCK] == (b"x" if percent else b"\0") * BLOCK, said
        assert (disk.files / "unsynced").exists() is False


def acknowledged(cluster):
    return sum(file.read_bytes().count(b'"ok"') for file in cluster.work.glob("*.records"))


def wait_for_writes(cluster, count):
    before = acknowledged(cluster)
    wait_until(lambda: acknowledged(cluster) >= before + count, 60, "writes")


def check(storm, node, known=frozenset(), others=()):
    """Returns the rows, all of which must be there from now on."""
    held = storm.read(node)
    for db in others:
        held["rows"] += [row["k"] for row in node.open_db(db).query("SELECT k FROM rows")]
    records = {kind: storm.cluster.all_records(kind) for kind in (*ROWS, "bank", "counter")}
    wrong = storm.judge(held, records)
    wrong += [f"lost after it was read: {key}" for key in sorted(known - set(held["rows"]))]
    assert not wrong, wrong[:5]
    return set(held["rows"])


def write_to_others(node):
    for db in OTHERS:
        node.open_db(db).exec("CREATE TABLE IF NOT EXISTS rows(k TEXT, v TEXT)")
        for kind in ("rows", "rows", "large"):
            node.cluster.write(node, kind, db=db, rate=0, copies=500)


def run(make_cluster, make_disk, seed, cuts):
    rng, rows = random.Random(seed), set()
    with node_on_disk(make_cluster(1, options=OPTIONS), make_disk) as (node, disk):
        storm = Storm(node.cluster, seed, LOAD, print)
        storm.prepare()
        write_to_others(node)
        for _ in range(cuts):
            wait_for_writes(node.cluster, rng.randrange(300))
            lost = cut_power(disk, rng, rng.randrange(REQUESTS))
            node.cluster.note(f"after {acknowledged(node.cluster)} writes: {lost}")
            kill_and_restore(disk, node)
            if rng.randrange(3) == 0:
                cut_start(disk, node, rng, rng.randrange(START))
            node.start()
            rows = check(storm, node, rows, OTHERS)
            storm.start_writers(node)
            write_to_others(node)
        print(f"seed {seed}: {cuts} cuts, {len(rows)} rows")


def test_a_node_keeps_what_it_acknowledged(cluster, make_disk, log_format):
    for number, done in enumerate(range(0, ROUNDS, CUTS)):
        run(cluster, make_disk, SEED + number, min(CUTS, ROUNDS - done))


@pytest.mark.long
def test_a_switch_of_the_format(cluster, make_disk, monkeypatch):
    """The power fails during starts that pack the log or unpack it. No packed segment is ever without its mark."""
    rng, rows = random.Random(SEED), set()
    monkeypatch.setenv(PACKED, "yes")
    with node_on_disk(cluster(1, options=OPTIONS), make_disk) as (node, disk):
        storm = Storm(node.cluster, SEED, LOAD, print)
        storm.prepare()
        for number in range(min(CUTS, ROUNDS)):
            wait_for_writes(node.cluster, rng.randrange(50, 300))
            cut_power(disk, rng, rng.randrange(REQUESTS))
            kill_and_restore(disk, node)
            packs = number % 2 == 1
            monkeypatch.setenv(PACKED, "yes" if packs else "no")
            for _ in range(3):
                cut_start(disk, node, rng, rng.randrange(START))
                if is_packed(disk.files / "data") == packs:
                    break
            node.start()
            assert is_packed(disk.files / "data") == packs
            rows = check(storm, node, rows)
            storm.start_writers(node)


def test_the_first_start(cluster, make_disk, log_format):
    """It is interrupted after any number of writes and flushes, and the next one succeeds."""
    rng = random.Random(SEED)
    with node_on_disk(cluster(1, options=OPTIONS), make_disk) as (node, disk):
        for requests in rng.sample(range(START), min(ROUNDS, START)):
            cut_start(disk, node, rng, requests)
            node.start().open_db().exec("CREATE TABLE rows(k TEXT)")
            node.kill()
            # The next cut must not bring it back.
            shutil.rmtree(disk.files / "data")
            directory = os.open(disk.files, os.O_RDONLY)
            os.fsync(directory)
            os.close(directory)


@pytest.mark.long
@pytest.mark.parametrize("first", range(0, ROUNDS, CUTS))
def test_a_member_of_three(cluster, make_disk, first, log_format):
    """It comes back, and in the end all hold the same."""
    rng = random.Random(SEED + first)
    with node_on_disk(cluster(3, options=OPTIONS), make_disk) as (node, disk):
        storm = Storm(node.cluster, SEED, {"rows": (1, 50.0), "bank": (1, 10.0), "large": (1, 2.0)}, print)
        storm.prepare()
        for _ in range(min(CUTS, ROUNDS - first)):
            wait_for_writes(node.cluster, rng.randrange(300))
            node.cluster.note(cut_power(disk, rng, rng.randrange(REQUESTS)))
            kill_and_restore(disk, node)
            node.start()
            storm.start_writers(node)
        storm.calm()
        rows = []
        for member in node.cluster.nodes:
            storm.make_leader(member)
            rows.append(check(storm, member))
        assert rows[0] == rows[1] == rows[2]
