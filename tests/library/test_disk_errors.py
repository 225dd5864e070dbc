"""Real data directories under system calls that fail with any errno, beside foreign names, and without a manifest.

No acknowledged write is lost, each fault is reported, and no foreign file changes. DQLITEPY_TEST_DISK_SEEDS="5 20" gives the
first seed and the number of seeds.
"""

import errno
import os
import random
import shutil
from contextlib import closing, contextmanager
from pathlib import Path

import pytest
import support
from support import damage, wait_until
from support.harness import OK
from support.seeds import chosen_seed
from support.storage import faulty_disk, stored

from .page_files import OFTEN, ROW, check, disk, falsify, fill_and_save

FIRST, COUNT = map(int, os.environ.get("DQLITEPY_TEST_DISK_SEEDS", f"{chosen_seed(1)} 1").split())
ALWAYS = 1 << 30
UNSUPPORTED = [errno.ENOSYS, errno.EOPNOTSUPP, errno.EINVAL, errno.EPERM]
# The errors that are answers, not failures. EINTR always is one, and test_file_mode.py has the disk that is full.
ANSWERS = {
    "allocate": [*UNSUPPORTED, errno.ENOSPC],
    "write pages": [errno.ENOSPC],
    "sync .": [errno.EINVAL],
    "submit": [errno.EAGAIN],
    **{call: [errno.ENOENT] for call in ("open", "stat", "remove", "rename")},
}
# A function of failing_calls.c, and the files on which it fails.
RUNNING = [
    *(f"{call} open-*" for call in ("open", "allocate", "append", "submit", "complete", "truncate", "sync", "rename")),
    *(f"{call} tmp-snapshot-*{end}" for call in ("open", "write", "sync", "rename") for end in ("[0-9]", ".meta")),
    *(f"{call} manifest" for call in ("open", "write", "sync")),
    *("remove 0*", "remove snapshot-*", "sync .", "list ."),
]
BY_MODE = {"memory": ["write_back tmp-*"], "file": ["write pages", "sync pages"], "packed": []}
STARTING = ["write metadata?", "sync metadata?"]
READING = [f"{call} {files}" for call in ("read", "stat") for files in ("*", "0*", "snapshot-*", "m*")]
FOREIGN = [
    *("2026-12", "20261230-0600", "1-2", "+000000000000001-0000000000000002", "0000000000002026-0000000000000012"),
    *("0000000000000001-0000000000000001.bak", "open-01", "open-+1", "open-issues", "metadata3", "pages.old", "tmp-backup"),
    *("snapshot-2026-01-30", "snapshot-2026-01-30.meta", "snapshot-9-9999-1.gz", "snapshot-old", "tmp-notes.txt"),
    *("snapshot-2026-12-30", "snapshot-2026-10-11.meta", "snapshot-30-12-2026", "tmp-README"),
    *("snapshot-30-12-2026.meta", "snapshot-1-2-2027.meta"),
]


@pytest.fixture(scope="module")
def preload(tmp_path_factory):
    return faulty_disk(tmp_path_factory.mktemp("calls"), Path(support.__file__).with_name("failing_calls.c").read_text())


def prepare(node, preload, site=""):
    without_aio = "1" if site.startswith("append") else ""
    node.variables |= {**preload, "DQLITEPY_TEST_FAULTY_DIR": str(node.dir), "DQLITEPY_TEST_WITHOUT_AIO": without_aio}


@contextmanager
def failing(node, site, code, passing=0, times=ALWAYS):
    """Yields a function that tells whether a call has failed."""
    print(site, errno.errorcode.get(code), passing, times)
    node.fault("calls").write_text("")
    node.fault("fault").write_text(f"{site} {code} {passing} {times}")
    yield lambda: node.fault("calls").stat().st_size > passing
    node.fault("fault").unlink()


def is_shown(node):
    """Whether the metrics, the probe and the status show the fault. A failed node has no status, and a full leader is ready."""
    counted = node.worker.ok("metrics").get("dqlitepy_node_disk_failures_total")
    if not counted or not counted["samples"][0]["value"]:
        return False
    probe = node.worker.call("probe")
    if "the node is lost" in (probe.error or ""):
        return node.metric("up") == 0
    status = node.cluster.watch("status", address=node.address)
    state = status.code == OK and (status.value.get("storage") or {}).get("disk")
    return state == "full" or (state == "failing" and probe.code != OK)


class Trial:
    """A lone node, and the rows that it must have."""

    def __init__(self, one, preload, seed):
        self.node, self.preload, self.rng = one[1], preload, random.Random(seed)
        self.rows, self.last, self.foreign = set(), 0, []
        self.node.open_db().exec("CREATE TABLE t(k)")
        for _ in range(20):
            self.write()

    def write(self):
        self.last += 1
        if self.node.worker.call("exec", sql=f"INSERT INTO t VALUES ({self.last})").code == OK:
            self.rows.add(self.last)

    def add_foreign(self, names):
        for path in (self.node.dir / name for name in names if not (self.node.dir / name).exists()):
            self.foreign.append(path / "inner" if self.foreign and self.rng.random() < 0.3 else path)
            self.foreign[-1].parent.mkdir(exist_ok=True)
            self.foreign[-1].write_text("mine")

    def restart(self, site=""):
        self.node.kill()
        prepare(self.node, self.preload, site)
        found = [row["k"] for row in self.node.start().open_db().query("SELECT k FROM t")]
        assert self.rows <= set(found) and len(found) == len(set(found))
        self.rows = set(found)
        assert all(path.read_text() == "mine" for path in self.foreign)
        assert not list(self.node.dir.glob("corrupt-*"))

    def errno_for(self, site):
        answers = [errno.EINTR, *ANSWERS.get(site, ANSWERS.get(site.split()[0], []))]
        return errno.EFAULT if "complete" in site else self.rng.choice(sorted(errno.errorcode.keys() - answers))

    def fail_while_running(self, site, code):
        node = self.node
        self.restart(site)
        if "write_back" in site:
            node.exec("CREATE TABLE IF NOT EXISTS large AS SELECT zeroblob(9000000)")
        # A write that AIO does not take at once is submitted again.
        times = ALWAYS if site.startswith(("submit", "complete")) else self.rng.choice([1, 1, 3, ALWAYS])
        with failing(node, site, code, self.rng.randrange(3), times) as has_failed:
            wait_until(lambda: has_failed() or self.write(), 30, site)
            wait_until(lambda: f"(os error {code})" in node.log() or (times == ALWAYS and self.write()), 10, node.log)
            wait_until(lambda: is_shown(node), 10, node.log)
        for _ in range(self.rng.choice([0, 12])):
            self.write()

    def fail_while_starting(self, site, code):
        self.node.kill()
        passing = self.rng.randrange(40 if site.endswith(" *") else 3) if site in READING else 0
        with failing(self.node, site, code, passing, self.rng.choice([1, ALWAYS])) as has_failed:
            reply = self.node.begin().wait()
            if site in STARTING:
                wait_until(lambda: has_failed() and f"(os error {code})" in f"{reply.error} {self.node.log()}", 10, site)
        self.restart()

    def disturb(self):
        if self.rng.random() < 0.3:
            self.node.worker.call("stop")
        self.node.kill()
        self.add_foreign(self.rng.sample(FOREIGN, 2))
        if (chance := self.rng.random()) < 0.25:
            (self.node.dir / ".probe").unlink(missing_ok=True)
        elif chance < 0.5:
            damage.remove_evidence(self.node.dir)


@contextmanager
def lone(tmp_path, preload, mode="memory", seed=0):
    with stored(tmp_path, [mode], snapshot_params=OFTEN, snapshot_compression=0) as one:
        trial = Trial(one, preload, f"{seed} {mode}")
        prepare(trial.node, preload)
        yield trial
        trial.restart()


@pytest.mark.long
@pytest.mark.parametrize("mode", BY_MODE)
@pytest.mark.parametrize("seed", range(FIRST, FIRST + COUNT))
def test_any_call_fails_with_any_errno(tmp_path, preload, mode, seed):
    with lone(tmp_path, preload, mode, seed) as trial:
        sites = RUNNING + STARTING + READING
        for site in trial.rng.sample(sites, len(sites)) + BY_MODE[mode]:
            fail = trial.fail_while_starting if site in STARTING + READING else trial.fail_while_running
            fail(site, trial.errno_for(site))
            trial.disturb()


@pytest.mark.parametrize("code", [errno.ENODATA, errno.EOPNOTSUPP])
def test_an_error_that_the_kernel_reports_once_fails_the_snapshot(tmp_path, preload, code):
    with lone(tmp_path, preload) as trial:
        trial.restart()
        with failing(trial.node, "write_back tmp-*", code):
            trial.node.exec("CREATE TABLE large AS SELECT zeroblob(9000000)")
            wait_until(lambda: trial.write() or trial.node.fault("calls").stat().st_size > 3, 30)
            log = trial.node.log()
            trial.restart()
        assert f"(os error {code})" in log


@pytest.mark.parametrize("code", [errno.EPERM, errno.ENOSYS])
def test_a_sandbox_without_the_optional_calls_is_no_fault(tmp_path, preload, code):
    """Like gVisor, this one accepts sync_file_range without flags."""
    with lone(tmp_path, preload) as trial, failing(trial.node, "sandbox *", code):
        trial.restart()
        trial.node.exec("CREATE TABLE large AS SELECT zeroblob(9000000)")
        before = trial.node.metric("last_index")
        wait_until(lambda: trial.write() or int(trial.node.snapshots()[-1].name.split("-")[2]) > before, 30)
        assert trial.node.metric("disk_failures_total") == 0


def stop_and_copy(trial):
    """Leaves the directory without a manifest, as go-dqlite does, and with writes behind the last snapshot."""
    trial.node.options["snapshot_params"] = [1000, 1000, 0]
    trial.restart()
    for _ in range(5):
        trial.write()
    trial.node.stop()
    damage.remove_evidence(trial.node.dir)


@pytest.mark.parametrize("names", [["2026-5"], FOREIGN], ids=["one", "all"])
def test_foreign_names_in_a_copy_without_a_manifest(tmp_path, preload, names):
    with lone(tmp_path, preload) as trial:
        stop_and_copy(trial)
        trial.add_foreign(names)
        problems = damage.inspect(trial.node.dir)["problems"]
        trial.restart()
        assert problems == []


def test_foreign_names_in_a_new_directory(tmp_path, address):
    for name in FOREIGN:
        (tmp_path / name).write_text("mine")
    support.start_node(address, tmp_path, start_timeout_ms=30_000).close()
    assert all((tmp_path / name).read_text() == "mine" for name in FOREIGN)


@pytest.mark.parametrize("mode", BY_MODE)
def test_the_content_tells_a_dated_copy_from_a_snapshot_with_such_a_name(tmp_path, preload, mode):
    with lone(tmp_path, preload, mode) as trial:
        folder = trial.node.dir
        trial.node.worker.call("stop")
        trial.node.kill()
        real = max(folder.glob("snapshot-*.meta")).stem
        early = f"{real.rpartition('-')[0]}-2026"
        assert int(real.split("-")[2]) <= 31
        copies = {}
        for ending in ("", ".meta"):
            copy = shutil.copy(folder / f"{real}{ending}", folder / f"snapshot-30-12-2026{ending}")
            copies[copy] = copy.read_bytes()
            (folder / f"{real}{ending}").rename(folder / f"{early}{ending}")
        assert damage.inspect(folder)["problems"] == []
        trial.restart()
        wait_until(lambda: not list(folder.glob(f"{early}*")) or trial.write(), 60, "newer snapshots replace the node's own")
        assert {path: path.read_bytes() for path in copies} == copies


def shorten(path):
    return path.rename(path.with_name("-".join(index.lstrip("0") for index in path.name.split("-"))))


def test_segments_of_early_versions_get_their_leading_zeros(tmp_path, preload):
    with lone(tmp_path, preload) as trial:
        stop_and_copy(trial)
        for path in list(trial.node.dir.glob("0*")):
            shorten(path)


@pytest.mark.parametrize("fault", ["damaged", "format", "unreadable"])
def test_the_last_segment_of_an_early_version_is_never_skipped(tmp_path, preload, fault):
    with lone(tmp_path, preload) as trial:
        stop_and_copy(trial)
        *_, last = map(shorten, sorted(trial.node.dir.glob("0*")))
        whole = last.read_bytes()
        last.write_bytes({"damaged": whole[:-8], "format": bytes(8) + whole[8:]}.get(fault, whole))
        trial.node.kill()
        with failing(trial.node, f"read {last.name}", errno.EIO, times=int(fault == "unreadable")):
            assert last.name in (trial.node.begin().wait().error or "")
        last.write_bytes(whole)


def test_a_copy_of_a_segment_under_a_date_stays_out_of_the_log(tmp_path, preload):
    with lone(tmp_path, preload) as trial:
        stop_and_copy(trial)
        segment = max(trial.node.dir.glob("0*"))
        first, last = map(int, segment.name.split("-"))
        copy = shutil.copy(segment, segment.with_name(f"2020-{2020 + last - first}"))
    assert copy.exists()


def test_a_failed_node_is_not_up(tmp_path, preload):
    with lone(tmp_path, preload) as trial:
        trial.fail_while_running("rename open-*", errno.EIO)
        wait_until(lambda: trial.node.metric("up") == 0)


@pytest.mark.parametrize("site", [pytest.param("append open-*", marks=pytest.mark.long), "complete open-*"])
def test_a_follower_reports_that_its_log_fails(tmp_path, preload, site):
    code = errno.EFAULT if "complete" in site else errno.EIO
    with stored(tmp_path, ["memory"] * 3) as cluster:
        sick = cluster.followers()[0]
        prepare(sick, preload, site)
        sick.restart()
        leader = cluster.settle()
        with failing(sick, site, code):
            leader.open_db().exec("CREATE TABLE t(k)")
            wait_until(lambda: f"(os error {code})" in sick.log(), 10, sick.log)
            wait_until(lambda: f"{sick.address} cannot write" in check(cluster).stderr)
            assert is_shown(sick) and disk(sick) == "failing" and disk(leader) == "ok"
        if "append" in site:
            wait_until(lambda: sick.worker.call("probe").code == OK and check(cluster).returncode == 0, 60, sick.log)


@pytest.mark.long
def test_a_member_reports_that_its_small_files_fail(tmp_path, preload):
    with stored(tmp_path, ["memory"] * 3) as cluster:
        sick = cluster.followers()[0]
        prepare(sick, preload)
        for site in ("write tmp-starts", "sync tmp-starts", "write *.copy", "sync .cluster.yaml.*"):
            sick.kill()
            (sick.dir / "cluster.yaml.copy").unlink(missing_ok=True)
            with (sick.dir / "cluster.yaml").open("a") as members:
                members.write("\n")
            with failing(sick, site, errno.ENODATA):
                sick.begin().wait()
                wait_until(lambda: f"failed: No data available (os error {errno.ENODATA})" in sick.log(), 10, sick.log)


@pytest.mark.long
def test_a_crash_amid_a_repair_keeps_no_snapshot_that_contradicts_the_log(tmp_path, preload):
    with stored(tmp_path, ["memory"] * 3, snapshot_params=OFTEN) as cluster:
        victim = cluster.followers()[0]
        with closing(cluster.connect()) as connection:
            for number in range(20):
                connection.execute(f"CREATE TABLE t{number}(k)")
            wait_until(victim.snapshots)
            victim.options["snapshot_params"] = [1000, 1000, 0]
            victim.restart()
            connection.execute("CREATE TABLE later(k)")
        cluster.settle()
        wait_until(lambda: damage.is_recorded(victim.dir))
        for node in (victim, *cluster.nodes):
            node.kill()
        own = victim.snapshots()[-1]
        other = shutil.copy(own, own.with_name("snapshot-99-" + own.name.split("-", 2)[2]))
        other.with_suffix(".meta").write_bytes(own.with_suffix(".meta").read_bytes()[:-40])
        damaged = victim.dir.rename(tmp_path / "damaged")
        prepare(victim, preload)
        for renamed in range(len([*damaged.glob("snapshot-*"), *damaged.glob("0*")]) + 1):
            shutil.copytree(damaged, victim.dir)
            with failing(victim, "rename *[0-9a]", 0, renamed):
                assert victim.begin().wait().code != OK
            victim.restart()
            assert not victim.snapshots() and (victim.dir / "in-doubt").exists()
            victim.kill()
            victim.wipe()


@pytest.mark.long
def test_a_crash_amid_a_repair_keeps_no_snapshot_that_the_majority_contradicts(tmp_path, preload):
    with stored(tmp_path, ["memory"] * 3, snapshot_params=OFTEN, snapshot_compression=0) as cluster:
        fill_and_save(cluster)
        victim, other = cluster.followers()
        prepare(victim, preload)
        with failing(victim, "sync tmp-snapshot-*", errno.EIO):
            falsify(victim)
            victim.wait_for_log("its databases were made equal")
            victim.wait_for_log("could not take a snapshot (failure 2)")
            victim.kill()
        # No comparison finds a majority now.
        other.kill()
        victim.start()
        wait_until(lambda: "its databases were made equal" in victim.log(), 20, victim.log)
        wait_until(lambda: not (victim.dir / "outvoted").exists(), 30, victim.log)
        victim.kill()
        assert [ROW in path.read_bytes() for path in victim.snapshots()] == [True, True]
