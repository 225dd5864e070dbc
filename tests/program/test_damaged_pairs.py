"""Any two files of a data directory are removed, cut, flipped or unreadable.

A lone node then has all acknowledged writes or refuses, a cluster with one intact copy loses nothing, and doctor agrees. The long
cases take every pair of files, with DQLITEPY_TEST_HARMS of the 16 pairs of harms (default: 1).
For the log store's files, raft_log/tests/pairs.rs always has all.
"""

import itertools
import json
import os
import random
import re
import shutil
import signal
import subprocess
from contextlib import closing, contextmanager
from unittest import mock

import pytest
from support import PROGRAM, damage, wait_until
from support.log_formats import contents
from support.program import run
from support.seeds import chosen_seed
from support.storage import faulty_disk, stored

MODES = ["memory", "file", "packed"]
HARMS = ["missing", "cut", "flipped", "unreadable"]
HARMS_PER_PAIR = int(os.environ.get("DQLITEPY_TEST_HARMS", "1"))
ROWS = 30

# A block is bad by its content. So it follows a renamed file, and a write cures it, as on a disk.
BAD = b"<bad\x01>\x02\n"
BAD_BLOCKS = r"""
    #define _GNU_SOURCE
    #include <errno.h>
    #include <string.h>
    #include <sys/syscall.h>
    #include <unistd.h>
    static ssize_t checked(void *bytes, ssize_t size) {
        return size > 0 && memmem(bytes, size, "<bad\1>\2\n", 8) ? (errno = EIO, -1) : size;
    }
    ssize_t read(int fd, void *into, size_t size) { return checked(into, syscall(SYS_read, fd, into, size)); }
    ssize_t pread64(int fd, void *into, size_t size, off_t at) { return checked(into, syscall(SYS_pread64, fd, into, size, at)); }
    ssize_t copy_file_range(int from, off_t *at, int to, off_t *end, size_t size, unsigned how) { return errno = ENOSYS, -1; }
"""


@pytest.fixture(scope="module")
def bad_blocks(tmp_path_factory):
    return faulty_disk(tmp_path_factory.mktemp("bad"), BAD_BLOCKS)


def harm(path, kind, rng):
    if path.is_dir():
        shutil.rmtree(path)
    elif kind == "unreadable":
        data = path.read_bytes()
        at = damage.position(data, rng) // 4096 * 4096
        path.write_bytes((data[:at] + BAD * 512 + data[at + 4096 :])[: len(data)])
    else:
        damage.put(path, damage.KINDS[kind](path.read_bytes(), rng))


def insert(cluster, numbers):
    with closing(cluster.connect()) as connection:
        for number in numbers:
            connection.execute("INSERT INTO t VALUES (?, randomblob(700))", (number,))


def write(work, mode, size):
    """Returns the members of a killed cluster. The first has every kind of file, and the third lacks the last rows."""
    with stored(work, [mode] * size, snapshot_params=[12, 12, 0]) as cluster:
        first, versions = cluster[1], itertools.count(1)
        with closing(cluster.connect()) as connection:
            connection.execute("CREATE TABLE t (k, v)")
            insert(cluster, range(ROWS - 10))
            wait_until(lambda: connection.execute(f"PRAGMA user_version = {next(versions)}") and len(first.snapshots()) == 2)
        for node in cluster.nodes:
            wait_until(lambda node=node: (node.dir / "cluster.yaml").read_text().count("Role: 0") == size)
        first.options["snapshot_params"] = [1000, 1000, 0]
        first.restart()
        cluster.settle()
        for node in cluster.nodes[2:]:
            node.kill()
        cluster.settle(roles=False)
        insert(cluster, range(ROWS - 10, ROWS))
        wait_until(lambda: damage.is_recorded(first.dir), what="the manifest")
        for node in cluster.nodes:
            node.kill()
            # These files hold no data, and are large to copy.
            for path in [*damage.in_order(node.dir, "open-*")[2:], *node.dir.glob("reserve")]:
                path.unlink()
        return cluster.nodes


class Trial:
    """Copies of the members' directories, of which the first is damaged."""

    def __init__(self, members, place):
        self.members, self.place, self.rng = members, place, random.Random(chosen_seed(1))
        self.dirs = [place / f"it's {number}" for number in range(len(members))]
        self.dir, whole = self.dirs[0], members[0].dir
        self.names = sorted(path.name for path in whole.iterdir())
        self.last_segment = damage.in_order(whole, "open-*")[0].name
        self.snapshots = [path.name for path in members[0].snapshots()]

    def damage(self, case):
        print(case)
        for member, copy in zip(self.members, self.dirs, strict=True):
            shutil.rmtree(copy, ignore_errors=True)
            shutil.copytree(member.dir, copy)
        for name, kind in case.items():
            harm(self.dir / name, kind, self.rng)

    def pairs(self):
        harms = list(itertools.product(HARMS, repeat=2))
        names = itertools.combinations(self.names, 2)
        return [dict(zip(pair, kinds, strict=True)) for pair in names for kinds in self.rng.sample(harms, HARMS_PER_PAIR)]

    def log(self, number=0):
        return (self.place / f"{number}.log").read_text(errors="replace")

    @contextmanager
    def serving(self, number=0, options=(), end=signal.SIGKILL):
        """Yields whether the node has started."""
        with (self.place / f"{number}.log").open("wb") as log:
            process = subprocess.Popen([PROGRAM, "serve", self.dirs[number], *options], stderr=log)
        try:
            wait_until(lambda: process.poll() is not None or " started in " in self.log(number), 60, lambda: self.log(number))
            assert process.poll() in (None, 1), self.log(number)
            yield process.poll() is None
        finally:
            process.send_signal(end)
            process.wait()

    def rows(self):
        """Returns None if a page is lost, which only the statements that need it notice."""
        done = run(",".join(it.address for it in self.members), "test.db", "SELECT count(DISTINCT k) FROM t WHERE length(v)")
        assert done.returncode == 0 or re.search("checksum|I/O error|Input/output", done.stderr), done.stderr + self.log()
        return None if done.returncode else int(done.stdout)

    def doctor(self):
        """Returns the advice for each damaged file, and the commands."""
        done = run("doctor", "--json", self.dir)
        assert done.stderr == ""
        report = json.loads(done.stdout)
        advice = {it["file"]: it["advice"] for it in report["problems"] if it["severe"]}
        assert done.returncode == bool(advice)
        return advice, report["commands"]

    def follow_doctor(self):
        """Returns the advice, and the options that it names for the next start."""
        advice, commands = self.doctor()
        if "Write it anew with" in advice.get("info.yaml", ""):
            shutil.copy(self.members[0].dir / "info.yaml", self.dir)
            advice, commands = self.doctor()
        if "make the id the file's only line" in advice.get("cluster-id", ""):
            (self.dir / "cluster-id").write_text((self.members[0].dir / "cluster-id").read_text().splitlines(True)[0])
            advice, commands = self.doctor()
        for command in commands:
            subprocess.run(["sh", "-c", command], check=True, timeout=60)
        for path in self.dir.glob("corrupt-*"):
            path.unlink()
        text = " ".join(advice.values())
        options = re.search(r"start the node with (--address \S+ --id \d+)", text)
        return text, options[1].split() if options else []

    def raft_files(self):
        return {name: it for name, it in contents(self.dir).items() if re.match(r"0|open-[1-9]|snapshot|manifest", name)}

    def check_lone(self):
        """Returns whether the node has started by itself."""
        (advice, _), before = self.doctor(), self.raft_files()
        with self.serving() as has_started:
            if has_started:
                rows = self.rows()
                assert rows == ROWS or (rows is None and "pages" in advice), self.log()
                assert advice or not list(self.dir.glob("corrupt-*")), self.log()
                assert not any("No other member has" in it for it in advice.values()), advice
                return True
        assert advice and self.raft_files() == before, self.log()
        text, options = self.follow_doctor()
        with self.serving(options=options) as has_started:
            assert has_started, text + self.log()
            assert "No other member has" in text or "pages" in advice or self.rows() == ROWS, text
        return False

    def check_member(self):
        """Returns whether the member has started by itself."""
        advice, _ = self.doctor()
        for is_first in (True, False):
            with self.serving() as has_started:
                if has_started:
                    assert advice or not list(self.dir.glob("corrupt-*")), self.log()
                    self.check_cluster()
                    return is_first
            assert is_first and advice, self.log()
            self.follow_doctor()

    def check_cluster(self):
        """The only intact copy returns last. Until then the others either wait, or serve all rows."""
        mark, end = self.dir / "in-doubt", damage.inspect(self.members[0].dir)["last_index"]
        with self.serving(2):
            wait_until(lambda: mark.exists() or "is the leader" in self.log(), 60, self.log)
            assert mark.exists() or self.rows() in (ROWS, None)
            with self.serving(1):
                wait_until(lambda: not mark.exists() and damage.inspect(self.dir)["last_index"] >= end, 60, self.log)
                assert wait_until(self.rows, 60, self.log) == ROWS


@pytest.fixture(scope="module")
def written():
    return {}


@pytest.fixture
def trial_of(written, bad_blocks, tmp_path_factory, tmp_path):
    def trial(mode, size=1):
        if (mode, size) not in written:
            written[mode, size] = write(tmp_path_factory.mktemp("whole"), mode, size)
        os.environ.update(bad_blocks, DQLITEPY_STORAGE="", DQLITEPY_PACKED_LOG="")
        return Trial(written[mode, size], tmp_path)

    with mock.patch.dict(os.environ):
        yield trial


def check_all(trial, cases):
    failures = []
    for case in cases:
        trial.damage(case)
        try:
            trial.check_lone() if len(trial.members) == 1 else trial.check_member()
        except AssertionError as error:
            failures.append(f"{case}: {error}")
    if failures:
        pytest.fail("\n".join(failures))


@pytest.mark.parametrize(("mode", "size", "count"), [("memory", 1, 6), ("packed", 1, 6), ("packed", 3, 2)])
@pytest.mark.long
def test_some_pairs(trial_of, mode, size, count):
    trial = trial_of(mode, size)
    check_all(trial, trial.rng.sample(trial.pairs(), count))


@pytest.mark.long
# The cases mostly wait, so each part gets its own worker although they share a fixture.
@pytest.mark.parametrize("part", [pytest.param(it, marks=pytest.mark.xdist_group(f"pairs{it}")) for it in range(6)])
@pytest.mark.parametrize(("mode", "size"), [*((mode, 1) for mode in MODES), ("memory", 3), ("packed", 3)])
def test_every_pair(trial_of, mode, size, part):
    trial = trial_of(mode, size)
    check_all(trial, trial.pairs()[part::6])


@pytest.mark.long
def test_no_unreadable_file_prevents_the_new_start_after_a_total_loss(trial_of):
    trial = trial_of("packed")
    check_all(trial, [{name: "unreadable", "pages": "missing"} for name in trial.names if name != "pages"])


LOST_EVIDENCE = [
    {"manifest": "missing"},
    {".probe": "missing"},
    {"manifest": "unreadable"},
    {"manifest": "missing", ".probe": "missing"},
]


def test_a_lone_node_refuses_a_log_whose_end_is_lost_with_the_evidence(trial_of, tmp_path):
    trial = trial_of("memory")
    for number, case in enumerate(LOST_EVIDENCE):
        trial.damage(case | {trial.last_segment: "missing"})
        assert run("extract", trial.dir, tmp_path / f"out{number}").returncode == 1
        assert not trial.check_lone()


def test_a_cut_member_list_is_no_change_of_address(trial_of):
    trial = trial_of("packed", 3)
    for end in "", "  Address: 127":
        trial.damage({"cluster.yaml.copy": "missing"})
        own = re.search(r"ID: \d+\n", (trial.dir / "info.yaml").read_text())[0]
        (trial.dir / "cluster.yaml").write_text(f"- {own}{end}")
        assert trial.check_member()


@pytest.mark.parametrize("other", ["cluster-id.copy", ".probe"])
def test_a_lone_node_refuses_a_damaged_id(trial_of, other):
    trial = trial_of("memory")
    trial.damage({"cluster-id": "unreadable", other: "missing"})
    assert not trial.check_lone()
    assert damage.inspect(trial.dir)["cluster_id"] == damage.inspect(trial.members[0].dir)["cluster_id"]


def test_accepting_a_lost_manifest_keeps_the_whole_log(trial_of):
    trial = trial_of("packed")
    trial.damage({"manifest": "missing"})
    assert "damaged part of the log" not in run("doctor", trial.dir).stdout
    assert not trial.check_lone()
    assert trial.check_lone()


def test_a_member_without_the_evidence_waits_for_the_intact_copy(trial_of):
    trial = trial_of("packed", 3)
    for case in LOST_EVIDENCE[:3]:
        trial.damage(case | {trial.last_segment: "missing"})
        assert trial.check_member()


@pytest.mark.parametrize("kind", ["missing", "flipped"])
def test_a_member_without_its_token_restores_a_changed_cluster_id(trial_of, kind):
    trial = trial_of("packed", 3)
    trial.damage({".probe": kind})
    path = trial.dir / "cluster-id"
    whole = path.read_text()
    path.write_text(f"{int(whole[0], 16) ^ 1:x}{whole[1:]}")
    assert trial.check_member()
    assert path.read_text() == whole


def test_a_member_without_the_copy_learns_a_changed_cluster_id_anew(trial_of):
    trial = trial_of("packed", 3)
    trial.damage({"cluster-id.copy": "missing"})
    path = trial.dir / "cluster-id"
    whole = path.read_text()
    path.write_text(f"{int(whole[0], 16) ^ 1:x}{whole[1:]}")
    with trial.serving(), trial.serving(1), trial.serving(2):
        wait_until(lambda: path.read_text() == whole or "belongs to the cluster" in trial.log(), 60, trial.log)
        assert path.read_text() == whole, trial.log()


@pytest.mark.parametrize("mode", [pytest.param("memory", marks=pytest.mark.long), "packed"])
@pytest.mark.long
def test_the_commands_bring_back_a_member_with_bad_blocks(trial_of, mode):
    trial = trial_of(mode, 3)
    for names in ([trial.last_segment], trial.snapshots[-1:], trial.snapshots):
        trial.damage(dict.fromkeys(names, "unreadable"))
        assert set(names) <= trial.doctor()[0].keys()
        trial.follow_doctor()
        assert not trial.doctor()[0]
        assert trial.check_member()


def as_before_0_9(directory):
    (directory / ".probe").write_text((directory / ".probe").read_text().removeprefix("+"))


def test_an_earlier_release_may_have_left_no_manifest(trial_of):
    """An earlier release leaves none on a full disk, and after its doctor's commands. Only the first start accepts that."""
    trial = trial_of("memory")
    trial.damage({"manifest": "missing"})
    as_before_0_9(trial.dir)
    assert trial.check_lone() and "manifest is missing" in trial.log()
    (trial.dir / "manifest").unlink()
    assert not trial.check_lone()


def test_a_lone_node_of_an_earlier_release_warns_without_manifest_and_log(trial_of):
    trial = trial_of("memory")
    trial.damage({name: "missing" for name in trial.names if re.match("manifest|0|open-|snapshot", name)})
    as_before_0_9(trial.dir)
    with trial.serving():
        assert "manifest is missing" in trial.log()


def test_a_member_of_an_earlier_release_without_a_manifest_waits(trial_of):
    trial = trial_of("packed", 3)
    trial.damage({"manifest": "missing", trial.last_segment: "missing"})
    as_before_0_9(trial.dir)
    assert trial.check_member()


def test_an_earlier_release_has_the_end_only_in_the_last_line(trial_of):
    trial = trial_of("memory")
    trial.damage({trial.last_segment: "missing"})
    as_before_0_9(trial.dir)
    manifest = trial.dir / "manifest"
    manifest.write_text(damage.manifest_line(trial.dir, "end 0") + manifest.read_text()[128:-1] + "?")
    assert not trial.check_lone()


def test_a_stop_writes_a_deleted_manifest_again(trial_of):
    trial = trial_of("memory")
    trial.damage({})
    with trial.serving(end=signal.SIGTERM):
        assert trial.rows() == ROWS
        (trial.dir / "manifest").unlink()
    assert trial.check_lone()


def test_a_directory_that_was_emptied_with_a_pattern_is_new(trial_of):
    trial = trial_of("memory")
    trial.damage({name: "missing" for name in trial.names if name != ".probe"})
    with trial.serving(options=["--address", trial.members[0].address]) as has_started:
        assert has_started, trial.log()
