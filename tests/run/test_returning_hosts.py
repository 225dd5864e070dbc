"""`run --files`: what a host keeps, repairs and sets aside after a boot, a failover or a switch."""

import errno
import json
import os
import shutil
import sys
from pathlib import Path

import pytest
from support import PROGRAM, ROOT, wait_until
from support.releases import EARLIER_PROGRAM, needs_earlier
from support.storage import faulty_disk

from .disks import on_disks
from .file_hosts import (
    ANNOUNCED,
    active,
    change_boot_id,
    script,
    set_aside,
    start,
    stored,
    stored_paths,
    switch,
    tree,
    wait_for_tree,
)
from .file_pairs import both_ways, kill, start_pair
from .hosts import execute

LEASE = "6s"


def texts(host):
    return {name: (host.folder / name).read_text() for name in tree(host.folder) if (host.folder / name).is_file()}


def refuse_changes(host):
    """The present instance stores nothing more."""
    (claims,) = stored(host, "SELECT claims FROM state")
    when = f"(SELECT claims FROM state) = {claims}"
    stored(host, f"CREATE TRIGGER refuse BEFORE INSERT ON entries WHEN {when} BEGIN SELECT RAISE(ABORT, 'refused'); END")


def write_without_close(host, *names, data):
    host.attach(sys.executable, "-SEc", f"import os\nfor name in {names}: os.write(os.open(name, os.O_WRONLY), {data})")


def start_with_flushed_files(host, names, *way):
    for name in names:
        (host.folder / name).parent.mkdir(exist_ok=True)
        (host.folder / name).write_text("old")
    active(start(host, *way)).stop()
    return active(start(host, *way, lease=LEASE))


@pytest.mark.long
@both_ways
def test_after_a_power_loss_synced_files_are_repaired_and_edits_of_others_stay(hosts, way):
    with on_disks(hosts, 1) as cluster:
        host = start_with_flushed_files(cluster[1], ["data", "settings", "replaced"], *way)
        script(host, "with open('data', 'r+') as file: file.write('new')\ncommit()")
        host.lose_power("metadata", "all")
        change_boot_id(host)
        left = (host.folder / "data").read_bytes()
        edits = "chown -R 1 .; touch data; printf edit > settings; sed -i s/old/edit/ replaced; printf edit > added"
        execute("sh", "-ec", edits, cwd=host.folder)
        script(active(start(host, *way)), "commit()")
        assert texts(host) == {"data": "new", "settings": "edit", "replaced": "edit"} | ({} if way else {"added": "edit"})
        kept = {"settings": b"old", "replaced": b"old"} | ({"data": left} if left != b"new" else {})
        assert set_aside(host) == kept | ({"added": b"edit"} if way else {})


@pytest.mark.long
@pytest.mark.parametrize("kept", ["all", "synced"])
def test_unstored_changes_of_resting_files_do_not_pass_for_edits(hosts, kept):
    with on_disks(hosts, 1) as cluster:
        names = ["written", "replaced", "recreated", "mode", "longer", "d/a", "e/a"]
        host = start_with_flushed_files(cluster[1], names, "--mount")
        expected = tree(host.folder, False)
        refuse_changes(host)
        changes = """mv d moved; echo 1 1<> written; echo 2 > draft; mv draft replaced; chmod 700 mode
            mkdir d; echo 3 > d/a; rm -r e recreated; echo 4 > e; echo 5 > recreated"""
        host.attach("sh", "-ec", changes)
        file = os.open(host.folder / "longer", os.O_RDWR)
        os.posix_fallocate(file, 0, 9)
        with pytest.raises(OSError, match="Input/output error"):
            os.close(file)
        host.lose_power("all", kept)
        change_boot_id(host)
        assert tree(active(start(host, "--mount")).folder, False) == expected


@pytest.mark.long
def test_a_stop_flushes_the_folder_so_all_edits_after_a_boot_stay(hosts):
    with on_disks(hosts, 1) as cluster:
        host = active(start(cluster[1], "--mount"))
        host.attach("sh", "-ec", "mkdir d; printf saved | tee data settings d/gone; sync .; rm d/gone")
        host.stop()
        host.lose_power("synced", "synced")
        change_boot_id(host)
        assert texts(host) == {"data": "saved", "settings": "saved"}
        execute("sh", "-ec", "printf edit | tee settings added", cwd=host.folder)
        assert texts(active(start(host, "--mount"))) == {"data": "saved", "settings": "edit", "added": "edit"}


@pytest.mark.long
def test_a_file_whose_flush_has_failed_once_is_repaired_after_a_boot(host, tmp_path):
    preload = faulty_disk(tmp_path, (ROOT / "tests/support/failing_calls.c").read_text())
    preload |= {"DQLITEPY_TEST_FAULTY_DIR": str(host.folder), "DQLITEPY_TEST_WITHOUT_AIO": ""}
    host.folder.with_suffix(".fault").write_text(f"sync data {errno.EIO} 0 1")
    (host.folder / "data").write_text("stored")
    host.start("--one-instance", "--files", "*", program=ANNOUNCED, **preload)
    wait_until(active(host).folder.with_suffix(".calls").exists, 60, "the first flush")
    host.stop()
    change_boot_id(host)
    (host.folder / "data").write_text("damage")
    assert texts(active(start(host))) == {"data": "stored"}


@pytest.mark.long
def test_deleted_and_renamed_directories_with_excepted_paths_stay_away(hosts):
    first, other = start_pair(hosts, "--except", "cache")
    fill = "for d in alice alice/deep bob carol; do mkdir -p users/$d/cache; printf 1 | tee users/$d/a users/$d/cache/b; done"
    first.attach("sh", "-ec", fill)
    switch(other).attach("sh", "-ec", "rm -r users/alice; mv users/bob users/robert")
    script(switch(first), "commit()")
    assert stored_paths(first) == ["users", "users/carol", "users/carol/a", "users/robert", "users/robert/a"]
    assert sorted(os.listdir(first.folder / "users")) == ["carol", "robert"] and (first.folder / "users/carol/cache/b").exists()
    assert set_aside(first) == {f"users/{name}/cache/b": b"1" for name in ("alice", "alice/deep", "bob")}


def aside_in_status(host):
    program = json.loads(execute(PROGRAM, "status", host.dir, "--json", check=False).stdout).get("program") or {"hosts": []}
    return {it["address"]: it["set_aside"] for it in program["hosts"] if "set_aside" in it}


@pytest.mark.long
@pytest.mark.parametrize("event", ["kill", "boot", "restore", "recovery", "long-refusal"])
def test_a_failover_keeps_a_copy_unless_only_unsynced_writes_differ(hosts, tmp_path, event):
    cluster = hosts(3)
    first = active(*[host.ready() for host in [start(host, "--mount", lease=LEASE) for host in cluster.nodes]])
    cluster.wait_for_voters()
    first.attach("sh", "-ec", "seq 50000 | tee busy deleted edited upload; sync .")
    refuse_changes(first)
    write_without_close(first, "busy", "deleted", "edited", data=b"unsynced")
    first.attach("sh", "-c", "seq 9 >> upload; touch -c upload")
    upload = (first.folder / "upload").read_bytes()
    if event == "long-refusal":
        wait_until(lambda: (first.dir / "run.busy").read_bytes()[8:16] == bytes(8), 90, "the host decides to keep its writes")
    kill(first)
    second = active(*cluster.nodes)
    second.attach("sh", "-ec", "echo later >> busy; rm deleted; sync .")
    expected = tree(second.folder)
    (first.folder / "edited").write_text("an edit")
    if event == "boot":
        change_boot_id(first)
    elif event == "restore":
        execute(PROGRAM, "backup", second.dir, tmp_path / "store")
        execute(PROGRAM, "restore", second.dir, tmp_path / "store", "--yes", cwd=tmp_path)
    elif event == "recovery":
        for host in cluster.nodes:
            kill(host)
        execute(PROGRAM, "recover", second.dir, "--yes")
        active(start(second, "--mount"))
        execute("find", first.dir, "-mindepth", "1", "!", "-name", "run.files", "!", "-name", "run.busy", "-delete")
    with open(first.folder / "busy", "rb") as busy:
        wait_for_tree(start(first, "--mount").ready(), expected)
        is_certain = event == "kill"
        assert sorted(set_aside(first)) == ([] if is_certain else ["busy", "deleted"]) + ["edited", "upload"]
        assert set_aside(first)["upload"] == upload
        assert (busy.read() == (first.folder / "busy").read_bytes()) == is_certain


@pytest.mark.long
@pytest.mark.needs("root")
@both_ways
def test_files_that_are_set_aside_are_in_the_status_and_do_not_disturb_the_program(host, way):
    (host.folder / "d").mkdir(0o700)
    (host.folder / "d/a").write_text("old")
    execute("chown", "-R", "65534:65534", host.folder)
    active(start(host, *way)).stop()
    (host.folder / "d/a").write_text("edit")
    assert set_aside(active(start(host, *way))) == {"d/a": b"old"}
    execute("setpriv", "--reuid=65534", "--regid=65534", "--clear-groups", "grep", "-r", "", cwd=host.folder)
    assert (".dqlitepy-aside" in os.listdir(host.folder)) == (not way)
    wait_until(lambda: aside_in_status(host) == {host.address: {"files": 1, "bytes": 3}}, 90, "the report")
    assert f"Files set aside on {host.address}: 1" in execute(PROGRAM, "status", host.dir).stderr
    shutil.rmtree(host.folder / ".dqlitepy-aside")
    wait_until(lambda: not aside_in_status(host), 90, "the end of the report")


@pytest.mark.parametrize("way", [(), pytest.param(("--mount",), marks=pytest.mark.long)], ids=["watched", "mounted"])
def test_holes_are_neither_read_nor_stored(hosts, way):
    cluster, size, written = hosts(2), 10**12, {}

    def write(path, *offsets):
        with open(path, "r+b") as file:
            for at in offsets:
                written[at] = os.urandom(5000)
                os.pwrite(file.fileno(), written[at], at)

    execute("truncate", "-s", size, cluster[1].folder / "map")
    write(cluster[1].folder / "map", 10**6, size // 2)
    first = active(*[host.ready() for host in [start(host, *way) for host in cluster.nodes]])
    other = cluster[3 - first.number]
    # A file that returns from an excluded name is sent anew.
    (first.folder / "map").rename(first.folder / ".dqlitepy-draft")
    write(first.folder / ".dqlitepy-draft", 0)
    script(first, "commit(); os.rename('.dqlitepy-draft', 'map'); commit()")
    write(first.folder / "map", 10**6, size // 3)
    script(first, "commit(); os.rename('map', 'moved'); commit()")
    with open(switch(other).folder / "moved", "rb") as file:
        assert {at: os.pread(file.fileno(), 5000, at) for at in written} == written and file.seek(0, os.SEEK_END) == size
    assert int(*stored(other, "SELECT count(*) FROM chunks")) < 100


@pytest.mark.long
def test_a_start_after_a_kill_does_not_read_holes(host):
    active(start(host, "--mount", lease=LEASE)).attach("sh", "-ec", "seq 9000 > map; truncate -s 1T map; sync map")
    refuse_changes(host)
    changes = "truncate -s 9000 map; truncate -s 1T map; echo far | dd of=map bs=1M seek=9999 conv=notrunc"
    host.attach("sh", "-c", changes, check=False)  # Each `close` reports the refusal.
    expected = execute("head", "-c", "1M", host.folder / "map").stdout
    kill(host)
    active(start(host, "--mount"))
    assert int(Path(f"/proc/{host.worker.process.pid}/io").read_text().split()[1]) < 200 << 20
    host.stop()
    (host.folder / "map").unlink()
    with open(active(start(host, "--mount")).folder / "map", "rb") as file:
        assert file.read(1 << 20) == expected.encode() and os.pread(file.fileno(), 3, 9999 << 20) == b"far"


@pytest.mark.long
def test_a_failover_keeps_busy_files_that_an_operator_has_changed_without_a_new_time(hosts):
    cluster = hosts(3)
    first = active(*[host.ready() for host in [start(host, "--mount", lease=LEASE) for host in cluster.nodes]])
    cluster.wait_for_voters()
    first.attach("sh", "-ec", "mkdir d; printf old | tee d/a moved copied touched; sync .")
    refuse_changes(first)
    write_without_close(first, "d/a", "moved", "copied", "touched", data=b"new")
    kill(first)
    expected = tree(active(*cluster.nodes).folder)
    edits = "mv d d.old; mv moved saved; printf edit > copied; touch -d yesterday copied"
    edits += "; printf edit > touched; touch -r saved touched"
    execute("sh", "-ec", edits, cwd=first.folder)
    wait_for_tree(start(first, "--mount").ready(), expected)
    assert set_aside(first) == {"d.old/a": b"new", "saved": b"new", "copied": b"edit", "touched": b"edit"}


@pytest.mark.long
def test_an_edit_that_was_never_stored_does_not_count_as_an_unsynced_write(host):
    start_with_flushed_files(host, ["data"], "--mount")
    stored(host, "CREATE TRIGGER refuse BEFORE INSERT ON entries BEGIN SELECT RAISE(ABORT, 'refused'); END")
    kill(host)
    (host.folder / "data").write_text("an edit")
    active(start(host, "--mount")).attach("sh", "-ec", "echo more >> data")
    assert (host.dir / "run.busy").read_bytes()[8:16] == bytes(8), "a failover would keep no copy"
    kill(host)


@needs_earlier
def test_edits_of_a_stopped_host_outlast_an_upgrade_and_a_downgrade(host):
    words = host.run_words(("--one-instance", "--files", "*"), ANNOUNCED)
    for step, program in enumerate([EARLIER_PROGRAM, PROGRAM, EARLIER_PROGRAM, PROGRAM]):
        (host.folder / "settings").write_text(str(step))
        host.spawn_command(program, *words[1:])
        assert texts(active(host)) == {"settings": str(step)}
        host.stop()
