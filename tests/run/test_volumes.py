"""`run --files`: volumes that come and go in the folder destroy no stored file."""

import itertools
import os
import random
import shutil
import signal
import subprocess
import time
from contextlib import contextmanager
from pathlib import Path

import pytest
from support import PROGRAM, wait_until
from support.mounts import mounts_below
from support.seeds import chosen_seed

from .file_hosts import active, script, set_aside, start, stored, switch
from .hosts import execute

pytestmark = [pytest.mark.needs("root"), pytest.mark.needs("mounts"), pytest.mark.long]
TMPFS = ("-t", "tmpfs", "none")
FILES = {"m/a": "A", "m/d/b": "B"}
CONTENTS = """
SELECT CAST(path AS TEXT) || '=' || coalesce(substr((
  SELECT group_concat(CAST(data AS TEXT), '' ORDER BY start) FROM chunks WHERE content = entries.content), 1, size), '')
FROM entries WHERE deleted IS NULL AND mode & 0x8000
"""


@pytest.fixture(autouse=True)
def unmounted_at_the_end(tmp_path, hosts):
    yield
    for _ in range(20):
        for _, path, kind in mounts_below(tmp_path):
            if not kind.startswith("fuse"):
                execute("umount", "--lazy", path, check=False)


def write(folder, files):
    for name, text in files.items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_text(text)
    return folder


def read(folder):
    paths = (path.relative_to(folder) for path in folder.rglob("*") if path.is_file())
    return {str(path): (folder / path).read_text() for path in paths if ".db" not in path.name and ".dqlitepy" not in str(path)}


def mount(point, *source):
    point.mkdir(parents=True, exist_ok=True)
    execute("mount", *source, point)


def unmount(point):
    execute("umount", "--lazy", point)


def contents(host):
    return dict(line.split("=") for line in stored(host, CONTENTS))


def committed(host):
    """Returns the stored files after a commit."""
    script(host, "commit()")
    return contents(host)


def status(host):
    return execute(PROGRAM, "status", "--check", host.dir, check=False)


def refused(host):
    """Returns the stored files after a commit that a suspended path makes fail."""
    assert "disk I/O error" in script(host, "commit()", check=False).stderr
    assert "cannot be stored: a mount or an unmount has hidden" in host.log()
    return contents(host)


def wait_for_block(host, is_blocked=True):
    def has_changed():
        return (f"{host.address} cannot take the program over" in status(host).stderr) == is_blocked

    wait_until(has_changed, 20, lambda: status(host))


@pytest.fixture
def source(tmp_path):
    """A volume that outlasts its mounts."""
    (tmp_path / "source").mkdir()
    return tmp_path / "source"


@contextmanager
def paused(host):
    """Makes `run` learn of all steps at once."""
    pid = host.worker.process.pid
    os.kill(pid, signal.SIGSTOP)
    try:
        wait_until(lambda: all(") T " in it.read_text() for it in Path(f"/proc/{pid}/task").glob("*/stat")), 10, "the stop")
        yield
    finally:
        os.kill(pid, signal.SIGCONT)


def start_on_volume(host, *source, point="m", **options):
    mount(host.folder / point, *source)
    write(host.folder, files := {f"{point}/{name[2:]}": text for name, text in FILES.items()})
    assert committed(active(start(host, **options))) == files


@pytest.mark.needs("mkfs.ext4")
def test_a_disk_with_the_same_inodes_on_top_of_another_deletes_nothing(host, tmp_path):
    disks = {disk: {f"{disk}{number}": disk for number in range(20)} for disk in "ab"}
    for disk, files in disks.items():
        execute("mkfs.ext4", "-q", "-d", write(tmp_path / disk, files), tmp_path / f"{disk}.img", "8M")
    mount(host.folder / "m", "-o", "loop", tmp_path / "a.img")
    before = committed(active(start(host)))
    mount(host.folder / "m", "-o", "loop", tmp_path / "b.img")
    assert refused(host) == before and "m cannot be stored" in status(host).stderr
    unmount(host.folder / "m")
    assert committed(host) == before and not set_aside(host)


@pytest.mark.needs("mkfs.ext4")
@pytest.mark.parametrize("name", ["a", "new"])
def test_an_earlier_snapshot_of_a_disk_does_not_count_as_its_return(host, tmp_path, name):
    disk, snapshot = tmp_path / "disk.img", tmp_path / "snapshot.img"
    execute("mkfs.ext4", "-q", "-d", write(tmp_path / "files", {"a": "old"}), disk, "8M")
    shutil.copy(disk, snapshot)
    wait_until(lambda: time.time() > disk.stat().st_mtime + 1, 10, "a later second than that of mkfs")
    device = execute("losetup", "--find", "--show", disk).stdout.strip()
    try:
        mount(host.folder / "m", device)
        active(start(host))
        write(host.folder, {f"m/{name}": "later"})
        before = committed(host)
        execute("umount", host.folder / "m")
        assert committed(host) == before
        shutil.copy(device, disk_content := tmp_path / "later.img")
        for image, commit in (snapshot, refused), (disk_content, committed):
            execute("dd", f"if={image}", f"of={device}", "bs=1M", "conv=fsync")
            mount(host.folder / "m", device)
            assert commit(host) == before
            execute("umount", host.folder / "m")
            assert committed(host) == before
    finally:
        execute("losetup", "--detach", device)


@pytest.mark.needs("mkfs.ext4")
def test_a_disk_under_another_device_continues_after_a_kill(host, tmp_path):
    execute("mkfs.ext4", "-q", "-I", "256", tmp_path / "disk.img", "8M")
    devices = [execute("losetup", "--find", "--show", tmp_path / "disk.img").stdout.strip() for _ in range(2)]
    try:
        start_on_volume(host, devices[0])
        host.kill()
        (host.folder / "m/a").unlink()
        wait_until(lambda: execute("umount", host.folder / "m", check=False).returncode == 0, 10, "the program's end")
        mount(host.folder / "m", devices[1])
        assert committed(active(start(host))) == {"m/d/b": "B"}
    finally:
        execute("losetup", "--detach", *devices)


@pytest.mark.parametrize("overflows", [False, True])
def test_a_volume_that_is_replaced_between_two_looks_deletes_nothing(host, overflows):
    start_on_volume(host, *TMPFS)
    with paused(host):
        for number in range(overflows * int(Path("/proc/sys/fs/inotify/max_queued_events").read_text()) + 2):
            os.utime(host.folder / [*FILES][number % 2])
        execute("umount", host.folder / "m")
        mount(host.folder / "m", *TMPFS)
    assert committed(host) == FILES and not read(host.folder)
    write(host.folder, {"m/d/new": "N"})
    assert refused(host) == FILES
    host.stop()
    assert committed(active(start(host))) == read(host.folder) == FILES | {"m/d/new": "N"}


@pytest.mark.parametrize("stops", [False, True])
def test_an_unmount_writes_nothing_that_a_second_one_could_reveal(host, source, stops):
    start_on_volume(host, "--bind", source, lease="6s")
    for text in ("newer", "newest"):
        unmount(host.folder / "m")
        assert committed(host) == {f"m/{name}": content for name, content in read(source).items()}
        if stops:
            host.stop()
        assert not os.listdir(host.folder / "m")
        mount(host.folder / "m", "--bind", source)
        if stops:
            start(host)
        script(active(host), f"Path('m/a').write_text('{text}'); Path('m/d/b').unlink(missing_ok=True)")
        assert committed(host) == {"m/a": text} and not set_aside(host)


def test_the_placeholder_of_a_database_on_a_suspended_path_fails_no_commit(host, source):
    start_on_volume(host, "--bind", source)
    host.sql("m/d/other.db", "CREATE TABLE t(a)")
    unmount(host.folder / "m")
    assert host.rows("m/d/other.db") == [] and (host.folder / "m/d/other.db").exists()
    assert committed(host) == FILES


def test_a_volume_that_returns_is_not_sent_again(host, source):
    start_on_volume(host, "--bind", source)
    ids = stored(host, sql := "SELECT content FROM entries WHERE deleted IS NULL ORDER BY path")
    unmount(host.folder / "m")
    assert committed(host) == committed(host) == FILES and host.log().count("m is not replicated at present") == 1
    mount(host.folder / "m", "--bind", source)
    assert committed(host) == FILES and stored(host, sql) == ids


def test_an_unrelated_mount_does_not_undo_a_deletion(host):
    start_on_volume(host, *TMPFS)
    with paused(host):
        (host.folder / "m/a").unlink()
        mount(host.folder / "other", *TMPFS)
    assert committed(host) == {"m/d/b": "B"} and not set_aside(host)


def test_deletions_in_the_source_of_a_former_bind_mount_do_not_count(host, source):
    start_on_volume(host, "--bind", source)
    unmount(host.folder / "m")
    committed(host)
    shutil.rmtree(source)
    assert committed(host) == FILES


def test_an_older_file_that_an_unmount_reveals_is_not_stored(host, source):
    write(host.folder, {"m/a": "beneath"})
    start_on_volume(host, "--bind", source)
    unmount(host.folder / "m")
    assert refused(host) == FILES
    mount(host.folder / "m", "--bind", source)
    assert committed(host) == FILES and not set_aside(host)


def test_a_start_on_another_volume_sets_stored_files_aside_in_the_folder_itself(host, source):
    start_on_volume(host, "--bind", source)
    host.stop()
    mount(host.folder / "m", *TMPFS)
    write(host.folder, {"m/a": "foreign"})
    assert committed(active(start(host))) == FILES | {"m/a": "foreign"} and set_aside(host) == {"m/a": b"A"}


def test_a_new_volume_without_stored_files_does_not_bring_deleted_ones_back(host):
    mount(host.folder / "scratch", *TMPFS)
    write(host.folder, FILES)
    committed(active(start(host, files="m", lease="6s")))
    host.kill()
    (host.folder / "m/a").unlink()
    mount(host.folder / "scratch", *TMPFS)
    assert committed(active(start(host, files="m", lease="6s"))) == {"m/d/b": "B"}


@pytest.mark.parametrize("is_missing", [False, True])
def test_the_index_has_the_count_of_volumes_and_one_of_0_10_is_judged_by_it(host, is_missing):
    (host.folder / "other").touch()  # a folder without any file counts as missing anyway
    mount(host.folder / "m", *TMPFS)
    write(host.folder, FILES)
    committed(active(start(host, lease="6s")))
    host.kill()
    # The last position has a header, four numbers, the fingerprint, a flag and the count.
    index = bytearray((host.dir / "run.files").read_bytes())
    at = index.rindex(b"P\x04\x0a\x00\x00") + 5 + 32
    assert index[at + 9] == 1
    index[at : at + 8] = bytes(8)
    (host.dir / "run.files").write_bytes(index)
    (host.folder / "m/a").unlink()
    if is_missing:
        unmount(host.folder / "m")
    assert ("m/a" in committed(active(start(host, lease="6s")))) == is_missing


def start_pair(nodes, *options, **settings):
    first, second = nodes
    for host in (first, second):
        (host.folder / "m").mkdir(exist_ok=True)
    write(first.folder, FILES)
    for host in (first, second):
        start(host, "--import-from", first.address, *options, **settings)
    if active(first, second) is second:
        switch(first)
    wait_until(lambda: (second.folder / "m/a").exists() and (second.folder / "m/d/b").exists(), 20, second.log)
    return first, second


def test_a_waiting_host_takes_over_only_when_its_volume_is_back(hosts):
    first, waiting = start_pair(hosts(2).nodes)
    mount(waiting.folder / "m", *TMPFS)
    wait_for_block(waiting)
    script(first, "Path('m/a').write_text('newer'); os.remove('m/d/b'); commit()")
    assert execute(PROGRAM, "activate", waiting.dir, waiting.address, check=False).returncode != 0
    assert committed(active(first)) == {"m/a": "newer"} and not os.listdir(waiting.folder / "m")
    unmount(waiting.folder / "m")
    wait_for_block(waiting, False)
    assert committed(switch(waiting)) == read(waiting.folder) == {"m/a": "newer"} and not set_aside(waiting)


@pytest.mark.needs("fuse")
def test_a_waiting_host_reports_a_volume_on_top_of_the_mount(hosts):
    _, waiting = start_pair(hosts(2).nodes, "--mount")
    waiting.ready()
    mount(waiting.folder / "m", *TMPFS)
    wait_for_block(waiting)
    assert "was mounted after" in waiting.log()
    unmount(waiting.folder / "m")
    wait_for_block(waiting, False)


@pytest.mark.parametrize("is_noticed", [False, True])
def test_a_switch_before_a_crash_deletes_nothing(host, is_noticed):
    start_on_volume(host, *TMPFS, lease="6s")
    if is_noticed:
        mount(host.folder / "m", *TMPFS)
        committed(host)
    host.kill()
    if not is_noticed:
        mount(host.folder / "m", *TMPFS)
    assert committed(active(start(host, lease="6s"))) == read(host.folder) == FILES


def test_a_volume_may_move_with_its_parent_before_it_goes(host):
    start_on_volume(host, *TMPFS, point="p/m")
    (host.folder / "p").rename(host.folder / "q")
    assert committed(host) == (moved := {f"q/{name}": text for name, text in FILES.items()})
    with open(host.folder / "q/m/a", "ab", buffering=0) as file:
        unmount(host.folder / "q/m")
        committed(host)
        file.write(b"x")
    assert committed(host) == moved


def test_renames_above_a_volume_during_other_mounts_suspend_nothing(host, source):
    start_on_volume(host, *TMPFS, point="p/m")
    with subprocess.Popen(["sh", "-c", 'for i in $(seq 100); do mount -t tmpfs none "$0"; umount "$0"; done', source]) as mounts:
        while mounts.poll() is None:
            (host.folder / "p").rename(host.folder / "q")
            time.sleep(0.001)
            (host.folder / "q").rename(host.folder / "p")
            time.sleep(0.001)
    assert committed(host) == {f"p/{name}": text for name, text in FILES.items()} and "not replicated" not in host.log()


def test_a_rename_above_a_suspended_path_deletes_nothing(host, source):
    start_on_volume(host, "--bind", source, point="p/m")
    unmount(host.folder / "p/m")
    (host.folder / "p").rename(host.folder / "q")
    assert committed(host) == {f"p/{name}": text for name, text in FILES.items()}
    mount(host.folder / "q/m", "--bind", source)
    assert committed(host) == {f"q/{name}": text for name, text in FILES.items()}


def test_a_rename_just_before_an_unmount_keeps_the_old_name(host):
    start_on_volume(host, *TMPFS)
    with paused(host):
        (host.folder / "m/d").rename(host.folder / "m/e")
        unmount(host.folder / "m")
    assert committed(host) == FILES


def test_a_mount_point_that_is_removed_deletes_its_files(host):
    start_on_volume(host, *TMPFS)
    with paused(host):
        unmount(host.folder / "m")
        (host.folder / "m").rmdir()
    assert committed(host) == {} and "takes its files for deleted" in host.log()


class Model:
    """Knows the program's files exactly, so it also notices an older content and a deleted file that returns."""

    def __init__(self, seed, nodes, work):
        self.random, self.nodes, self.work = random.Random(seed), nodes, work
        self.numbers, self.steps = itertools.count(), [f"seed {seed}"]
        # The volumes that are stacked on each host's `m`, and the one that has the stored files.
        self.stacks, self.homes = {host: [] for host in nodes}, {host: self.source(host) for host in nodes}
        self.bring_back(*nodes)
        self.active, _ = start_pair(nodes, lease="6s")
        # The states since the last complete one. No step changes `m/d/b`, so that each switch suspends `m`.
        self.states = [FILES]

    def source(self, host):
        (source := self.work / f"source{host.number}{self.random.randrange(3)}").mkdir(exist_ok=True)
        return source

    def is_suspended(self, host):
        return self.stacks[host][-1:] != [self.homes[host]]

    def push(self, host, source):
        mount(host.folder / "m", *(("--bind", source) if source else TMPFS))
        self.stacks[host].append(source)

    def bring_back(self, *nodes):
        for host in filter(self.is_suspended, nodes or [self.active]):
            self.push(host, self.homes[host])

    def switch_volume(self, host=None):
        host = host or self.random.choice([self.active, *self.nodes])
        if self.random.random() < len(self.stacks[host]) / 2.5:
            unmount(host.folder / "m")
            self.stacks[host].pop()
        else:
            self.push(host, self.random.choice([None, self.source(host), self.source(host)]))

    def name(self):
        return self.random.choice(["", "m/", "m/", "m/d/"]) + self.random.choice("ace")

    def note(self, changes):
        """None stands for a deletion. Changes on another volume do not count."""
        if not (self.is_suspended(self.active) and min(changes).startswith("m/")):
            self.states.append({name: text for name, text in (self.states[-1] | changes).items() if text is not None})

    def write(self):
        (path := self.active.folder / (name := self.name())).parent.mkdir(exist_ok=True)
        # A reader must not see an empty file in between.
        (draft := path.with_name(".dqlitepy-draft")).write_text(text := f"<{next(self.numbers)}>")
        if path.exists() and self.random.random() < 0.5:
            draft.unlink()
            with open(path, "a") as file:
                file.write(text)
        else:
            draft.rename(path)
        self.note({name: path.read_text()})

    def delete(self):
        (self.active.folder / (name := self.name())).unlink(missing_ok=True)
        self.note({name: None})

    def rename(self):
        if (path := self.active.folder / (name := self.name())).exists():
            text = path.rename(self.active.folder / (other := f"{name}{next(self.numbers)}")).read_text()
            self.note({name: None, other: text})

    def check(self):
        if not self.is_suspended(self.active):
            self.states = self.states[-1:]
            assert committed(self.active) == self.states[0] == read(self.active.folder), self.steps
            return
        found = (refused if read(self.active.folder / "m") else committed)(self.active)
        for name in {*found, *self.states[-1]}:
            assert found.get(name) in [state.get(name) for state in self.states], (name, found, self.states, self.steps)

    def resume(self):
        self.bring_back(*self.nodes)
        self.check()
        for host in self.nodes:
            wait_for_block(host, False)

    def take_over(self):
        self.resume()
        self.active = switch(next(host for host in self.nodes if host is not self.active))

    def kill(self):
        self.resume()
        self.switch_volume(self.active)
        self.check()
        self.active.kill()
        self.bring_back()
        self.active = active(start(self.active, lease="6s"), *self.nodes)

    def start_on_another_volume(self):
        """Its files may win, but each stored one stays or is set aside."""
        self.resume()
        (host := self.active).kill()
        self.homes[host] = self.source(host)
        self.bring_back()
        self.active = active(start(host, lease="6s"), *self.nodes)
        found, copies = committed(self.active), read(host.folder / ".dqlitepy-aside").values()
        assert all(found.get(name) == text or text in copies for name, text in self.states[-1].items()), self.steps
        host.ready()
        self.states = [found]

    def play(self, ending):
        steps = [self.write, self.delete, self.rename, self.switch_volume, self.bring_back]
        for step in [*self.random.choices(steps, [4, 2, 1, 2, 2], k=6), *filter(None, [ending]), self.check]:
            self.steps.append(step.__name__)
            step()


def test_random_switches_neither_lose_nor_revive_a_stored_file(hosts, tmp_path):
    model = Model(chosen_seed(1), hosts(2).nodes, tmp_path)
    endings = [model.kill, model.start_on_another_volume, model.take_over, None]
    for ending in model.random.sample(endings, counts=[2, 2, 6, 30], k=40):
        model.play(ending)
