"""`run --files`: volumes that come and go in the folder destroy no stored file."""

import itertools
import os
import random
import shutil
import signal
from contextlib import contextmanager, suppress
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


def committed(host):
    """Returns the stored files after a commit."""
    script(host, "commit()")
    return dict(line.split("=") for line in stored(host, CONTENTS))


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
    committed(active(start(host)))
    mount(host.folder / "m", "-o", "loop", tmp_path / "b.img")
    assert committed(host) == read(host.folder) == {f"m/{name}": name[0] for name in disks["a"] | disks["b"]}


@pytest.mark.parametrize("overflows", [False, True])
def test_a_volume_that_is_replaced_between_two_looks_deletes_nothing(host, overflows):
    start_on_volume(host, *TMPFS)
    with paused(host):
        for number in range(overflows * int(Path("/proc/sys/fs/inotify/max_queued_events").read_text()) + 2):
            os.utime(host.folder / [*FILES][number % 2])
        execute("umount", host.folder / "m")
        mount(host.folder / "m", *TMPFS)
    assert committed(host) == read(host.folder) == FILES
    write(host.folder, {"m/d/new": "N"})
    assert committed(host) == FILES | {"m/d/new": "N"}


def test_an_unrelated_mount_does_not_undo_a_deletion(host):
    start_on_volume(host, *TMPFS)
    with paused(host):
        (host.folder / "m/a").unlink()
        mount(host.folder / "other", *TMPFS)
    assert committed(host) == {"m/d/b": "B"} and not set_aside(host)


def test_deletions_in_the_source_of_a_former_bind_mount_do_not_count(host, tmp_path):
    (source := tmp_path / "source").mkdir()
    start_on_volume(host, "--bind", source)
    unmount(host.folder / "m")
    committed(host)
    shutil.rmtree(source)
    assert committed(host) == FILES


def test_an_older_file_that_a_switch_reveals_sets_the_stored_one_aside(host, tmp_path):
    write(host.folder, {"m/a": "beneath"})
    start_on_volume(host, *TMPFS)
    unmount(host.folder / "m")
    assert committed(host) == FILES | {"m/a": "beneath"} and set_aside(host) == {"m/a": b"A"}
    mount(host.folder / "m", "--bind", write(tmp_path / "late", {"a": "late", "d/b": "B"}))
    assert committed(host) == FILES | {"m/a": "late"}
    assert sorted(read(host.folder / ".dqlitepy-aside").values()) == ["A", "beneath"]
    assert host.log().count("the stored file was set aside") == 2


def start_pair(hosts, *options, **settings):
    first, second = hosts(2).nodes
    for host in (first, second):
        (host.folder / "m").mkdir()
    write(first.folder, FILES)
    for host in (first, second):
        start(host, "--import-from", first.address, *options, **settings)
    if active(first, second) is second:
        switch(first)
    wait_until(lambda: (second.folder / "m/a").exists() and (second.folder / "m/d/b").exists(), 20, second.log)
    return first, second


def test_a_waiting_host_whose_volume_was_switched_takes_over_with_all_files(hosts):
    _, waiting = start_pair(hosts)
    mount(waiting.folder / "m", *TMPFS)
    script(switch(waiting), "open('m/a', 'a').write('+')")
    assert committed(waiting) == FILES | {"m/a": "A+"}


@pytest.mark.needs("fuse")
def test_a_waiting_host_reports_a_volume_on_top_of_the_mount(hosts):
    _, waiting = start_pair(hosts, "--mount")

    def status():
        return execute(PROGRAM, "status", "--check", waiting.dir, check=False)

    waiting.ready()
    mount(waiting.folder / "m", *TMPFS)
    wait_until(lambda: f"{waiting.address} cannot take the program over" in status().stderr, 20, status)
    assert "was mounted after" in waiting.log()
    unmount(waiting.folder / "m")
    wait_until(lambda: "cannot take" not in status().stderr, 20, status)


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


def test_a_rename_just_before_an_unmount_keeps_the_old_name(host):
    start_on_volume(host, *TMPFS)
    with paused(host):
        (host.folder / "m/d").rename(host.folder / "m/e")
        unmount(host.folder / "m")
    assert committed(host) == FILES


def test_a_mount_point_that_is_removed_at_once_leaves_copies(host):
    start_on_volume(host, *TMPFS)
    with paused(host):
        unmount(host.folder / "m")
        (host.folder / "m").rmdir()
    assert committed(host) == {} and set_aside(host) == {"m/a": b"A", "m/d/b": b"B"}


def test_commits_fail_while_a_read_only_volume_hides_stored_files(host):
    start_on_volume(host, *TMPFS)
    mount(host.folder / "m", "-o", "ro", *TMPFS)
    assert "disk I/O error" in script(host, "commit()", check=False).stderr and "Read-only file system" in host.log()
    unmount(host.folder / "m")
    assert committed(host) == FILES


class Model:
    """Gives each write another content, and knows which contents the program has given up."""

    def __init__(self, seed, nodes, work):
        self.random, self.nodes, self.active, self.work = random.Random(seed), nodes, nodes[0], work
        self.numbers, self.stacks = itertools.count(), dict.fromkeys(nodes, 0)
        self.stored, self.dispensable, self.steps = {}, set(), [f"seed {seed}"]

    def path(self):
        return self.active.folder / self.random.choice(["", "m", "m", "m/d", "m/d"]) / self.random.choice("abc")

    def write(self):
        (path := self.path()).parent.mkdir(exist_ok=True)
        # With one descriptor, because the host may fetch a missing file at any time.
        with open(path, "a+") as file:
            file.seek(0)
            self.dispensable.add(file.read())
            if self.random.random() < 0.5:
                file.truncate(0)
            file.write(f"<{next(self.numbers)}>")

    def delete(self):
        with suppress(FileNotFoundError):
            self.dispensable.add((path := self.path()).read_text())
            path.unlink()

    def rename(self):
        path = self.random.choice([self.path(), self.active.folder / "m/d"])
        with suppress(FileNotFoundError):
            path.rename(path.with_name(f"renamed{next(self.numbers)}"))

    def switch_volume(self, host=None):
        host = host or self.random.choice([self.active, *self.nodes])
        if self.random.random() < self.stacks[host] / 2.5:
            unmount(host.folder / "m")
            self.stacks[host] -= 1
        else:
            # A source keeps its files for the next time.
            (source := self.work / f"source{host.number}{self.random.randrange(3)}").mkdir(exist_ok=True)
            mount(host.folder / "m", *self.random.choice([TMPFS, ("--bind", source), ("--bind", source)]))
            self.stacks[host] += 1

    def kill(self):
        self.active.kill()
        if self.random.random() < 0.5:
            self.switch_volume(self.active)
        start(self.active, lease="6s")
        self.active = active(*self.nodes)

    def take_over(self):
        self.active = switch(next(host for host in self.nodes if host is not self.active))

    def check(self):
        before, self.stored = self.stored, committed(self.active)
        for host in self.nodes:
            for aside in (host.folder / ".dqlitepy-aside", host.folder / "m/.dqlitepy-aside"):
                self.dispensable.update(read(aside).values())
        lost = set(before.values()) - set(self.stored.values()) - self.dispensable
        assert not lost and self.stored == read(self.active.folder), (lost, before, self.steps)

    def play(self, ending):
        for step in self.random.choices([self.write, self.delete, self.rename, self.switch_volume], [4, 1, 1, 3], k=6):
            self.steps.append(step.__name__)
            step()
        if ending:
            self.steps.append(ending.__name__)
            ending()
        self.steps.append("check")
        self.check()


def test_random_switches_lose_no_stored_content(hosts, tmp_path):
    model = Model(chosen_seed(1), start_pair(hosts, lease="6s"), tmp_path)
    model.check()
    for ending in model.random.sample([model.kill, model.take_over, None], counts=[3, 7, 30], k=40):
        model.play(ending)
