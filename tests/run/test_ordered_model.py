"""Checks that `run --mount --files` stores, hands over and restores only folders that existed, in bounded room.

Each operation runs in a plain folder, which gives the moments, and then in the mount. DQLITEPY_TEST_ORDERED="SEED ROUNDS PAUSE"
chooses the long run; PAUSE is the seconds of rest after each round. A fourth number ends the run after so many seconds.
"""

import itertools
import json
import os
import random
import re
import shutil
import signal
import subprocess
import sys
import time
from contextlib import ExitStack
from pathlib import Path

import pytest
from support import PROGRAM, wait_until
from support.seeds import chosen_seed

from .disks import KEPT, on_disks
from .file_hosts import active, after_boot, change_boot_id, open_beneath, set_aside, switch
from .hosts import execute, unmount_below
from .ordered_steps import PUNCH_HOLE, Steps
from .room import wait_for_room
from .stored_states import StoredStates, connect, is_local, read_folder, summarize

OPTIONS = ("--one-instance", "--mount", "--lease", "6s", "--files", "*", "--except", "local")
NAMED = ("sh", "-c", "echo process $$: the instance runs; exec sleep 7200")
FAULTS = ["switch", "host", "program", "run", "power", "waiting", "restore", "none", "outage", "crash", "edit", "stop"]
FILES = ["a", "b", "c", "a", "b", "d/a", "e/a", "local", "d/local", "d/f/local/a"]
# What entry points and volume managers do to a folder after a boot.
PREPARATIONS = {"nothing": "true", "owners": "chown -hR $1:$1 .", "times": "find . -exec touch -h {} +"}
# This file keeps its name, and gets a write that is not synced shortly before each fault.
UNSYNCED = "anchor"
CREATE = os.O_RDWR | os.O_CREAT
SLOTS = range(3)
SPARE_SLOT = 3
# The slots of the uploads. Only `last` is closed shortly before each fault, and not changed afterwards.
UPLOADS = {"upload": 4, "last": 5}


def make_tree(top, slot):
    return [*(("mkdir", top + it) for it in ("", "/f", "/f/local")), ("open", slot, f"{top}/f/local/a", CREATE)]


def remove_tree(top):
    files, directories = ("/a", "/local", "/f/local/a"), ("/f/local", "/f", "")
    return [*(("remove", top + it) for it in files), *(("rmdir", top + it) for it in directories)]


def upload(chance, name):
    """Nothing follows the `close`, but a part may be stored before it."""
    slot, half, seed = UPLOADS[name], chance.randrange(1, 20_000), chance.randrange(1, 1 << 30)
    return [
        *chance.choice([[], [("remove", name)]]),
        ("open", slot, name, CREATE | os.O_TRUNC),
        ("write", slot, 0, half, seed),
        *chance.choice([[], [("sync", slot)], [("sync", chance.choice(SLOTS))], [("commit", seed)]]),
        ("write" if seed % 3 else "write_in_child", slot, half, half, seed + 1),
        ("close", slot),
    ]


def random_steps(chance, count):
    yield from (("open", slot, name, CREATE) for slot, name in enumerate("abc"))
    for _ in range(count):
        slot, seed, (path, other) = chance.choice(SLOTS), chance.randrange(1, 1 << 30), chance.sample(FILES, 2)
        at, length = (
            chance.choice([chance.randrange(1, 300), 4096 * chance.randrange(1, 5), chance.randrange(1, 70_000)]) for _ in "12"
        )
        yield from chance.choice(
            [
                *[[("write", slot, at, length, seed)]] * 5,
                *[[("sync", slot)]] * 4,
                *[[("open", slot, path, CREATE | flag)] for flag in (0, os.O_APPEND, os.O_TRUNC)],
                [("write", slot, 0, length, chance.choice([0, seed]))],
                [("store", slot, at, seed)],
                [("resize", slot, at), ("resize", slot, at + length)],
                [("truncate", path, at)],
                [("allocate", slot, chance.choice([0, PUNCH_HOLE]), at, length)],
                [("open", slot, ".", os.O_RDWR | os.O_TMPFILE), ("write", slot, 0, length, seed), ("name", slot, path)],
                [("rename", path, other)],
                [("link", path, other)],
                [("remove", path)],
                [chance.choice([("chmod", path, 0o600 | seed & 0o177), ("touch", path)])],
                [("mkdir", "d"), chance.choice([("rmdir", "e"), ("rename", "d", "e"), ("rename", "e", "d")])],
                [("remove", "s"), ("symlink", "s", seed)],
                chance.choice([make_tree("d", slot), remove_tree(chance.choice("de"))]),
                [("commit", seed)],
                *[upload(chance, "upload")] * 3,
            ]
        )


def torn(before, after):
    """The kernel may split a write at each page."""
    changed = [path for path in after if path in before and before[path] != after[path]]
    for end in range(4096, len(after[changed[0]][2]) if changed else 0, 4096):
        yield after | {path: (*after[path][:2], after[path][2][:end] + before[path][2][end:]) for path in changed}


class Model:
    def __init__(self, cluster, seed, bug=""):
        print("seed", seed)
        self.cluster, self.chance, self.bug, self.count = cluster, random.Random(seed), bug, 0
        self.kept = None  # chooses what the disks keep
        self.edited = None  # the content that an operator has given a killed host's file
        self.plain = cluster.work / "plain"
        for host in cluster.nodes:
            host.start(*OPTIONS, program=NAMED)
        self.active = active(*[host.ready() for host in cluster.nodes])
        if len(cluster.nodes) > 1:
            cluster.wait_for_voters()
        self.active.sql("app.db", "CREATE TABLE t(a)")
        # An empty folder would be filled again after a kill.
        self.active.attach("sh", "-c", "seq 2500 > anchor; sync anchor")

    def shown(self):
        version = execute("sqlite3", self.active.folder / "app.db", "PRAGMA user_version").stdout
        return summarize(read_folder(self.active.folder)), int(version)

    def plan(self, steps):
        """Sets the moments. Returns each step's result, and the number of the moment after it."""
        (self.active.folder / "local").unlink(missing_ok=True)
        execute(
            "sh", "-ec", 'rm -rf "$1"; mkdir "$1"; cp -a $(ls | grep -v app.db) "$1"', "sh", self.plain, cwd=self.active.folder
        )
        self.moments, plain, files, planned = [self.shown()], Steps(self.plain), read_folder(self.plain), []
        opened, self.partial = {}, {}  # for the number of each `close`, the moments with a part of its upload
        for step in steps:
            if step[0] == "open":
                opened[step[1]] = len(self.moments)
            elif step[0] == "close":
                self.partial[len(planned)] = range(opened[step[1]], len(self.moments))
            result, version = (0, step[1]) if step[0] == "commit" else (plain.perform(*step), self.moments[-1][1])
            before, files = files, read_folder(self.plain)
            self.moments += [(summarize(it), version) for it in [*(torn(before, files) if "write" in step[0] else ()), files]]
            # The sync of an excluded file is local.
            local = [file[1] for path, file in files.items() if is_local(path)]
            is_sync = step[0] == "sync" and not result and os.fstat(plain.file(step[1])).st_ino not in local
            planned.append((result, len(self.moments) - 1, is_sync or step[0] == "commit"))
        for slot in list(plain.slots):
            plain.close(slot)
        return planned

    def unsynced_write(self):
        return [("open", SPARE_SLOT, UNSYNCED, os.O_RDWR), ("write", SPARE_SLOT, 4096, 9, self.chance.randrange(1, 1 << 30))]

    def round(self, fault, steps=None):
        """The fault strikes while the last steps run."""
        awaited = len(steps or ())
        if not steps:
            steps = list(random_steps(self.chance, 55))
            steps[50:50] = last = upload(self.chance, "last") + self.unsynced_write()
            awaited = 50 + len(last)
        print(fault, "on", self.active.label, flush=True)
        planned, stored, promises = self.plan(steps), StoredStates(self.cluster), [(0, 0)]
        self.closed = []  # the head at each `close`, and the moments that it rules out
        words = [sys.executable, "-SE", Path(__file__).with_name("ordered_steps.py"), self.active.folder, self.bug]
        with subprocess.Popen(words, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True, bufsize=1) as program:
            with connect(self.cluster) as db:
                for number, step in enumerate(steps[:awaited]):
                    result, moment, is_durable = planned[number]
                    print(json.dumps(step), file=program.stdin)
                    assert program.stdout.readline() == f"{result}\n", step
                    if is_durable:
                        promises.append((db.execute("SELECT head FROM state").fetchone()[0], moment))
                    elif number in self.partial:
                        self.closed.append((db.execute("SELECT head FROM state").fetchone()[0], self.partial[number]))
            program.stdin.write("".join(f"{json.dumps(step)}\n" for step in steps[awaited:]))
            if fault == "restore":
                execute(PROGRAM, "backup", self.active.dir, self.cluster.work / "store")
            answers = [program.stdout.readline() for _ in range(self.chance.randint(0, len(steps) - awaited))]
            if fault in ("host", "run", "power", "outage", "crash"):
                self.active.kill()
            elif fault == "edit":
                self.kill_and_edit()
            program.kill()
            answers += program.stdout.readlines()
        late = [it[1] for it, answer in zip(planned[awaited:], answers, strict=False) if it[2] and answer == "0\n"]
        self.recover(fault)
        execute("sync", self.active.folder / "anchor")
        least = self.check_stored(stored.take(), promises, steps)
        self.check_shown(max([least, promises[-1][1], *late]), "the successor")
        if fault in ("host", "run", "edit") and ("close", UPLOADS["last"]) in steps:
            shown = [data for _, _, data in read_folder(self.active.folder).values()]
            aside = [set_aside(host).get("last") for host in self.cluster.nodes]
            is_kept = (self.plain / "last").read_bytes() in shown + aside
            assert is_kept, "no host has a closed upload"
        if fault == "restore":
            restore = (PROGRAM, "restore", self.active.dir, self.cluster.work / "store", "--yes")
            self.restart(lambda: execute(*restore, cwd=self.cluster.work))
            self.check_shown(promises[-1][1], "the restored folder")
        self.check_aside(fault)

    def check_aside(self, fault):
        """Bounds the copies that the fault has left in the folders, and deletes them as an operator would."""
        live = sum(max(files[path][2] for files, _ in self.moments if path in files) for path in self.paths())
        for host in self.cluster.nodes:
            kept = {path: len(data) for path, data in set_aside(host).items() if not is_local(path)}
            is_needless = (fault in ("switch", "program", "none") and kept) or (fault in ("host", "run") and UNSYNCED in kept)
            assert not is_needless, f"{host.label} has set aside {kept} without need"
            # A disk may return to the files of earlier rounds.
            assert fault in ("outage", "crash") or sum(kept.values()) <= 2 * live, f"{host.label} has set aside {kept}"
            shutil.rmtree(host.folder / ".dqlitepy-aside", ignore_errors=True)

    def paths(self):
        return {path for files, _ in self.moments for path in files}

    def check_room(self):
        """Writes and deletes far more than the live data, which then has to bound the data directories and a new backup."""
        with connect(self.cluster) as db:
            db.executescript("DROP TRIGGER IF EXISTS record; DROP TABLE IF EXISTS seen")
        # An attached job would misread the lease's deadlines of a host that has the clock of `after_boot`.
        script = "for n in 1 2 3 4; do head -c 8M /dev/urandom > big$n; done; sync .; rm big?; sync ."
        execute("sh", "-ec", script, cwd=self.active.folder)
        wait_for_room(self.active, self.cluster.nodes, store=self.cluster.work / "measured")
        shutil.rmtree(self.cluster.work / "measured")

    def check_stored(self, states, promises, steps):
        least = 0
        for head, files in states:
            possible = [number for number in range(least, len(self.moments)) if self.moments[number][0] == files]
            assert possible, f"a stored state never existed: {files} after {self.moments[least]}, in {steps}"
            promised = max(moment for since, moment in promises if since <= head)
            assert possible[-1] >= promised, f"a sync has returned before its changes were stored, in {steps}"
            partial = {number for since, moments in self.closed if since <= head for number in moments}
            assert set(possible) - partial, f"a close has returned while a part of its file was stored, in {steps}"
            least = possible[0]
        self.count += len(states)
        return least

    def check_shown(self, least, who):
        shown = self.shown()
        has_existed = shown in self.moments[least:]
        assert has_existed, f"{who} has {shown}, and not {self.moments[least]} or a later moment"

        def is_equal(host):
            try:
                return summarize(read_folder(host.folder)) == shown[0]
            except OSError:
                return False

        wait_until(lambda: all(map(is_equal, self.cluster.nodes)), 30, "the waiting hosts have that folder")

    def restart(self, cause):
        def starts():
            return sum(host.log().count("the instance runs") for host in self.cluster.nodes)

        before = starts()
        cause()
        wait_until(lambda: starts() > before, 90, "the program starts again")
        self.active = active(*self.cluster.nodes)

    def recover(self, fault):
        former, others = self.active, [host for host in self.cluster.nodes if host is not self.active]
        if fault == "switch":
            self.active = switch(self.chance.choice(others))
        elif fault == "program":
            self.restart(lambda: os.kill(int(re.findall(r"process (\d+): the", former.log())[-1]), signal.SIGKILL))
        elif fault == "pruned":
            former.stop()
            for name in FILES:
                (former.folder / name).unlink(missing_ok=True)
            former.start(*OPTIONS, program=NAMED).ready()
        elif fault == "waiting":
            self.lose_power([self.chance.choice(others)])
        elif fault == "power":
            self.lose_power(self.cluster.nodes)
        elif fault == "outage":
            self.boot(self.cut_disks(self.cluster.nodes))
        elif fault == "crash":
            self.cut_disks([former])
            active(*others)
            self.boot([former])
        elif fault == "host":
            active(*others)
            saved = self.save_a_file(former)
            former.start(*OPTIONS, program=NAMED).ready()
            assert set_aside(former).get("saved") == saved, "the file that an operator has saved is lost"
        elif fault == "edit":
            active(*others)
            if self.chance.random() < 0.3:
                change_boot_id(former)
            former.start(*OPTIONS, program=NAMED).ready()
            is_kept = set_aside(former).get(UNSYNCED) == self.edited
            assert is_kept, "an edit was overwritten without a copy"
        elif fault == "stop":
            self.stop_and_lose_power(former)
        elif fault == "run":
            former.start(*OPTIONS, program=NAMED).ready()
        self.active = active(*self.cluster.nodes)

    def kill_and_edit(self):
        """The edit follows the program's last write at once, and may keep the file's size and time."""
        with open_beneath(self.active, UNSYNCED) as file:
            self.active.kill()
            before = os.fstat(file.fileno())
            os.pwrite(file.fileno(), b"an edit", self.chance.choice([0, before.st_size]))
            if self.chance.random() < 0.5:
                os.utime(file.fileno(), ns=(before.st_atime_ns, before.st_mtime_ns))
            self.edited = file.read()

    def stop_and_lose_power(self, host):
        """A stop flushes the folder, or logs that the disk was too slow for that.

        A host that sees a successor before it ends is a waiting host. It may flush nothing, and repairs its files after a boot.
        """
        earlier = len(host.log())
        host.stop()
        left = summarize(read_folder(host.folder))
        host.lose_power("synced", self.chance.choice(list(KEPT)))
        if len(self.cluster.nodes) == 1:
            assert summarize(read_folder(host.folder)) == left or "was not flushed" in host.log()[earlier:]
        change_boot_id(host)
        host.start(*OPTIONS, program=NAMED).ready()

    def save_a_file(self, host):
        """Renames one of the killed host's files as an operator would, and returns its content."""
        unmount_below(host.folder)
        for path in (host.folder / name for name in FILES if not is_local(name)):
            if path.is_file() and not path.is_symlink() and path.stat().st_nlink == 1:
                return path.rename(host.folder / "saved").read_bytes()
        return None

    def cut_disks(self, hosts):
        for host in hosts:
            host.kill()
        for host in hosts:
            kept = self.kept or self.chance.choices(list(KEPT), k=2)
            print(" ", host.label, "keeps of its folder and its data directory:", *kept)
            host.lose_power(*kept)
        return hosts

    def boot(self, hosts):
        """The boot's time either follows all writes or precedes them."""
        for host in hosts:
            change_boot_id(host)
        words = after_boot(hosts[0]) if self.chance.random() < 0.5 else ()
        for host in hosts:
            name = self.chance.choice(list(PREPARATIONS))
            print(" ", host.label, "boots", "now" if words else "earlier", "and changes", name)
            execute("sh", "-ec", PREPARATIONS[name], "sh", self.chance.randrange(3), cwd=host.folder)
            host.spawn_command(*words, *host.run_words(OPTIONS, NAMED))
        for host in hosts:
            host.ready()

    def lose_power(self, hosts):
        """The nodes' logs are synced, but any of the files may be damaged, and the index may lack its end."""
        for host in hosts:
            host.kill()
        for host in hosts:
            unmount_below(host.folder)
            for path in filter(Path.is_file, (host.folder / name for name in self.chance.sample(FILES, 3))):
                path.write_bytes(self.chance.randbytes(path.stat().st_size))
                if self.chance.random() < 0.4:
                    path.rename(host.folder / "stray")
            os.truncate(host.dir / "run.files", max(200, (host.dir / "run.files").stat().st_size - self.chance.randrange(2000)))
        for host in hosts:
            host.spawn_command(*after_boot(host), *host.run_words(OPTIONS, NAMED))
        for host in hosts:
            host.ready()


def test_each_stored_state_has_existed(hosts):
    model = Model(hosts(3), chosen_seed(1))
    for fault in FAULTS[:2]:
        model.round(fault)


@pytest.mark.long
def test_each_stored_state_has_existed_through_all_faults(hosts, namespaces):
    seed, rounds, pause, *limit = map(int, os.environ.get("DQLITEPY_TEST_ORDERED", f"{chosen_seed(2)} 12 0").split())
    end = time.monotonic() + min(limit, default=float("inf"))
    with on_disks(hosts, 3) as cluster:
        model = Model(cluster, seed)
        for _ in range(0, rounds, len(FAULTS)):
            for fault in itertools.takewhile(lambda _: time.monotonic() < end, model.chance.sample(FAULTS, len(FAULTS))):
                model.round(fault)
                time.sleep(pause)
            model.check_room()
            if time.monotonic() >= end:
                break
    print(model.count, "stored states")


@pytest.mark.long
def test_a_single_host_returns_to_a_stored_moment_whatever_its_disks_keep(hosts, namespaces):
    with on_disks(hosts, 1) as cluster:
        model = Model(cluster, chosen_seed(4))
        for model.kept in itertools.product(KEPT, ("all", "synced")):
            model.round("outage")


@pytest.mark.long
def test_a_stopped_host_has_its_folder_on_the_disk(hosts, namespaces):
    with on_disks(hosts, 1) as cluster:
        model = Model(cluster, chosen_seed(5))
        for _ in range(4):
            model.round("stop")


@pytest.mark.long
def test_an_edit_right_after_a_kill_gets_a_copy(hosts):
    model = Model(hosts(3), 1)
    for _ in range(2):
        model.round("edit", model.unsynced_write())


@pytest.mark.long
def test_a_single_host_needs_room_only_for_its_live_data(hosts):
    model = Model(hosts(1), 1)
    model.round("none")
    model.check_room()


@pytest.mark.long
def test_a_directory_with_excepted_paths_is_renamed_and_deleted_on_other_hosts(hosts):
    model = Model(hosts(2), 1)
    for steps in (make_tree("d", 0), [("rename", "d", "e"), *make_tree("e", 0)], remove_tree("e")):
        model.round("switch", steps)


@pytest.mark.long
def test_a_failover_leaves_no_copy_and_deleted_files_leave_no_room(hosts):
    model = Model(hosts(3), 1)
    model.round("host", model.unsynced_write())
    model.check_room()


def test_a_close_stores_the_rest_of_a_file_from_before_the_programs_restart(hosts):
    """Each `close` makes one cut. So a count of cuts that began anew would reach the count at the files' creation."""
    model = Model(hosts(1), 1)
    folder, names = model.active.folder, [f"upload{number}" for number in range(20)]
    for number in range(6):
        (folder / "anchor").write_text(str(number))
        execute("sync", folder / "anchor")
    for name in names:
        (folder / name).touch()
    model.recover("program")
    with connect(model.cluster) as db, ExitStack() as stack:
        uploads = {name: stack.enter_context(open(folder / name, "wb", buffering=0)) for name in names}
        for file in uploads.values():
            file.write(b"half")
        os.fsync(file.fileno())
        for name, file in uploads.items():
            file.write(b"rest")
            file.close()
            size = "SELECT size FROM state JOIN entries ON id <= head AND deleted IS NULL WHERE path = ?"
            assert db.execute(size, (name.encode(),)).fetchall() == [(8,)], name


@pytest.mark.long
def test_a_single_host_continues_at_a_moment_that_has_existed(hosts):
    model = Model(hosts(1), chosen_seed(3))
    for fault in ("pruned", "run", "program", "pruned"):
        model.round(fault)


@pytest.mark.long
def test_all_traces_of_three_operations_on_two_files(hosts):
    operations = [
        ("write", 0, 4000, 200, 3),
        ("write", 1, 9000, 9, 4),
        ("resize", 0, 100),
        ("rename", "a", "b"),
        ("remove", "b"),
        ("link", "a", "b"),
        ("sync", 0),
    ]
    fresh = [
        step
        for slot, name in enumerate("ab")
        for step in [("remove", name), ("open", slot, name, CREATE), ("write", slot, 0, 9000, 1 + slot)]
    ]
    model = Model(hosts(1), 1)
    for first in operations:
        traces = itertools.product([first], operations, operations)
        model.round("none", [step for trace in traces for step in [*fresh, ("sync", 0), *trace, ("sync", 0)]])


BUGS = {
    "early-sync": ("a sync has returned before", "SELECT 1"),
    "early-close": ("a close has returned while", "SELECT 1"),
    "names-before-data": (
        "lacks data",
        """CREATE TABLE late AS SELECT * FROM chunks LIMIT 0;
        CREATE TRIGGER delay BEFORE INSERT ON chunks WHEN (new.content, new.start) NOT IN (SELECT content, start FROM late)
        BEGIN INSERT INTO late VALUES (new.content, new.start, new.data, new.zeros, new.version); SELECT RAISE(IGNORE); END;
        CREATE TRIGGER deliver AFTER UPDATE OF stamp ON state
        BEGIN INSERT OR REPLACE INTO chunks SELECT * FROM late; DELETE FROM late; END""",
    ),
    "hole-without-version": (
        "would keep old bytes",
        "CREATE TRIGGER bug AFTER INSERT ON chunks WHEN new.zeros "
        "BEGIN UPDATE chunks SET version = 0 WHERE rowid = new.rowid; END",
    ),
}


@pytest.mark.long
@pytest.mark.parametrize("bug", BUGS)
def test_the_model_finds(hosts, bug):
    model, (symptom, sql) = Model(hosts(1), 1, bug), BUGS[bug]
    with connect(model.cluster) as db:
        db.executescript(sql)
    with pytest.raises(AssertionError, match=symptom):
        for _ in range(30):
            model.round("none")
