"""One member of three has a damaged file, while the others are up, behind or away. It heals, and no acknowledged write is lost.

    DAMAGE_SEED=7 DAMAGE_SECONDS=3600 build/venv/bin/python -m pytest -s tests/library/test_damaged_member.py -k any_damage

runs combinations of file, damage and situation for an hour, in the order that the seed chooses.
"""

import itertools
import os
import random
import shutil
import time

import pytest
from support import damage, wait_until
from support.harness import OK, SLOW_TIMERS, voters
from support.seeds import chosen_seed

SEED = int(os.environ.get("DAMAGE_SEED", chosen_seed(1)))
SECONDS = float(os.environ.get("DAMAGE_SECONDS", "0"))
PARTS = 1 + int(SECONDS // 600)  # a test has a time limit
BRIEF = 4  # cases without DAMAGE_SECONDS
CASES_PER_CLUSTER = 25

# The pattern of each kind of file, and its place among the matches that are not blank.
FILES = {
    "open segment": ("open-*", -1),
    "newest closed segment": ("0*", -1),
    "oldest closed segment": ("0*", 0),
    "snapshot": ("snapshot-*[0-9]", -1),
    "older snapshot": ("snapshot-*[0-9]", 0),
    "meta": ("snapshot-*.meta", -1),
    "older meta": ("snapshot-*.meta", 0),
    **{name: (name, 0) for name in ("metadata1", "metadata2", "info.yaml", "cluster.yaml", "cluster-id")},
    **{name: (name, 0) for name in ("manifest", ".probe", "starts", "info.yaml.copy", "cluster.yaml.copy")},
}
KINDS = (*damage.KINDS, "older")
SITUATIONS = ("up", "behind", "away")


def candidates(directory, file):
    return [path for path in damage.in_order(directory, FILES[file][0]) if path.read_bytes().strip(b"\0")]


def is_in_doubt(node):
    return (node.dir / "in-doubt").exists()


class Trial:
    """A cluster, and the rows that it has acknowledged."""

    def __init__(self, cluster, rng):
        self.cluster, self.rng, self.rows = cluster, rng, {}
        self.earlier = {}  # (member, kind of file): a content that such a file had
        cluster.settle().open_db().exec("CREATE TABLE t (k INTEGER PRIMARY KEY, v)")
        self.write(45)

    def write(self, count):
        leader = self.cluster.settle(roles=False).open_db()
        for _ in range(count):
            key, value = self.rng.randrange(60), self.rng.randbytes(self.rng.choice((4, 300, 3000))).hex()
            leader.exec(f"INSERT OR REPLACE INTO t VALUES ({key}, '{value}')")
            self.rows[key] = value

    def check(self, node):
        assert {row["k"]: row["v"] for row in node.open_db().query("SELECT k, v FROM t")} == self.rows
        assert node.query("PRAGMA integrity_check") == [{"integrity_check": "ok"}]

    def remember(self, node, file):
        """Keeps the file as it is now. The node may be renaming it."""
        try:
            if paths := candidates(node.dir, file):
                self.earlier.setdefault((node, file), paths[FILES[file][1]].read_bytes())
        except FileNotFoundError:
            pass

    def damage(self, node, file, kind):
        """Returns the file and its new content, or None if the member has no such file now."""
        if not (paths := candidates(node.dir, file)):
            return None
        path = paths[FILES[file][1]]
        data = path.read_bytes()
        data = self.earlier.pop((node, file), data) if kind == "older" else damage.KINDS[kind](data, self.rng)
        damage.put(path, data)
        return path, data

    def start_damaged(self, node, damaged):
        """doctor names what the start then repairs, and the repair keeps the damaged bytes."""
        severe = [problem for problem in damage.inspect(node.dir)["problems"] if problem["severe"]]
        node.start()
        aside = list(node.dir.glob("corrupt-*"))
        assert severe or not aside, aside
        if damaged and damaged[1] and any(problem["file"] == damaged[0].name for problem in severe):
            assert any(path.read_bytes() == damaged[1] for path in aside or [damaged[0]]), (severe, aside)
        for path in aside:
            path.unlink()

    def run(self, file, kind, situation):
        cluster, rng = self.cluster, self.rng
        victim, witness, third = rng.sample(cluster.nodes, 3)
        self.remember(victim, file)
        self.write(rng.randrange(1, 25))
        if situation == "behind":
            third.kill()
            self.write(rng.randrange(1, 25))
        cluster.settle(roles=False)
        acknowledged = cluster.status(victim)["last_index"]
        # A flipped bit is found without the manifest. Writes that vanish before it has recorded them are the documented case.
        if kind != "flipped":
            wait_until(lambda: damage.is_recorded(victim.dir), what="the manifest")
        for other in (witness, third):
            if situation != "up" and other.alive:
                other.kill()
        if file != "open segment" and situation == "up" and rng.random() < 0.5:
            victim.stop()
        victim.kill()
        damaged = self.damage(victim, file, kind)
        if situation == "up" and rng.random() < 0.5:
            self.write(rng.randrange(1, 25))
        self.start_damaged(victim, damaged)
        if situation != "up":
            assert is_in_doubt(victim) or cluster.status(victim)["last_index"] >= acknowledged
            third.start()
            self.check_without(witness, victim)
            witness.start()
        wait_until(lambda: not is_in_doubt(victim), 60, victim.log)
        cluster.make_leader(victim)
        self.check(victim)
        return damaged is not None

    def check_without(self, witness, victim):
        """The two that run either wait for the third, or serve the right data."""
        listed = ",".join(node.address for node in self.cluster.nodes if node is not witness)

        def is_decided():
            reports = [self.cluster.watch("status", address=node.address) for node in self.cluster.nodes if node.alive]
            return is_in_doubt(victim) or any(report.code == OK and report.value["leader"] for report in reports)

        wait_until(is_decided, 30, "a leader, or a member in doubt")
        if not is_in_doubt(victim):
            self.check(self.cluster.leader(addresses=listed))


def cases(rng):
    combinations = list(itertools.product(FILES, KINDS, SITUATIONS))
    while True:
        yield from rng.sample(combinations, len(combinations))


def run(work, rng, chosen):
    options = {"snapshot_params": [20, 20, 0], "snapshot_compression": rng.randrange(2)}
    with voters(work, **options) as cluster:
        trial = Trial(cluster, rng)
        for case in chosen:
            print(case, end=" ", flush=True)
            print("healed" if trial.run(*case) else "no such file")
    shutil.rmtree(work)


@pytest.mark.parametrize("part", range(PARTS))
def test_any_damage(tmp_path, part, log_format):
    rng, end = random.Random(f"{SEED}-{part}"), time.monotonic() + SECONDS / PARTS
    chosen = itertools.takewhile(lambda _: time.monotonic() < end, cases(rng))
    if not SECONDS:
        run(tmp_path / "cluster", rng, itertools.islice(cases(rng), BRIEF))
    while time.monotonic() < end:
        run(tmp_path / "cluster", rng, itertools.islice(chosen, CASES_PER_CLUSTER))


def test_the_cases_that_lose_acknowledged_writes_without_a_check(tmp_path, log_format):
    chosen = [("open segment", "missing", "behind"), ("open segment", "older", "behind"), ("metadata1", "flipped", "up")]
    run(tmp_path / "cluster", random.Random(SEED), chosen)


@pytest.mark.long
def test_a_member_keeps_no_snapshot_that_contradicts_its_log(tmp_path):
    with voters(tmp_path, snapshot_params=[40, 100, 0]) as cluster:
        trial, victim = Trial(cluster, random.Random(SEED)), cluster[3]
        wait_until(lambda: list(victim.dir.glob("snapshot-*[0-9]")), what="a snapshot")
        trial.write(3)
        cluster.settle()
        wait_until(lambda: damage.is_recorded(victim.dir), what="the manifest")
        victim.kill()
        own = candidates(victim.dir, "snapshot")[-1]
        other = shutil.copy(own, own.with_name("snapshot-99-" + own.name.split("-", 2)[2]))
        # The trailer names the term. go-dqlite writes none.
        other.with_suffix(".meta").write_bytes(own.with_suffix(".meta").read_bytes()[:-40])
        trial.start_damaged(victim, (other, other.read_bytes()))
        assert not other.exists()
        wait_until(lambda: not is_in_doubt(victim), 60, victim.log)
        cluster.make_leader(victim)
        trial.check(victim)


@pytest.mark.long
def test_a_member_that_has_lost_all_files_of_raft(tmp_path):
    """It founded the cluster, and must not found another one while the others are away."""
    with voters(tmp_path) as cluster:
        trial = Trial(cluster, random.Random(SEED))
        cluster.settle()
        wait_until(lambda: (cluster[1].dir / "cluster.yaml").read_text().count("Role: 0") == 3, what="cluster.yaml")
        for node in cluster.nodes:
            node.kill()
        for pattern in ("0*", "open-*", "metadata?"):
            for path in cluster[1].dir.glob(pattern):
                path.unlink()
        cluster[1].start()
        assert is_in_doubt(cluster[1]) and not cluster.status(cluster[1])["leader"]
        cluster.start()
        wait_until(lambda: not is_in_doubt(cluster[1]), 60, cluster[1].log)
        cluster.make_leader(cluster[1])
        trial.check(cluster[1])


def test_a_torn_write_puts_no_member_in_doubt(tmp_path, log_format):
    """The power fails on all members during a write, and one never returns. The other two continue."""
    with voters(tmp_path) as cluster:
        trial = Trial(cluster, random.Random(SEED))
        cluster.settle().open_db().exec("CREATE TABLE torn AS SELECT randomblob(9000)")
        cluster.settle()
        # Otherwise the last two would elect a leader, whose first entry follows the torn one.
        for node in [*cluster.followers(), cluster.leader()]:
            node.worker.pause()
        for node in cluster.nodes:
            node.kill()
        for node in cluster.nodes[:2]:
            damage.unrecord_last_write(node.dir)
            segment = candidates(node.dir, "open segment")[-1]
            data = segment.read_bytes()
            sector = (len(data.rstrip(b"\0")) // 512 - 2) * 512
            segment.write_bytes(data[:sector] + bytes(512) + data[sector + 512 :])
            node.start()
            assert not is_in_doubt(node) and not list(node.dir.glob("corrupt-*"))
        leader = cluster.settle(roles=False)
        trial.check(leader)
        assert leader.query("SELECT name FROM sqlite_master") == [{"name": "t"}]


@pytest.mark.long
def test_a_truncated_log_is_no_damage(tmp_path, log_format):
    """A former leader's log becomes shorter than its manifest has recorded."""
    with voters(tmp_path, auto_recovery=0, **SLOW_TIMERS) as cluster:
        leader, followers = cluster.settle(), cluster.followers()
        for number in range(6):  # each database has one write under way
            leader.open_db(f"{number}.db").exec("CREATE TABLE rows(k TEXT, v TEXT)")
            cluster.write(leader, db=f"{number}.db", rate=20)
        for node in followers:
            node.worker.pause()
        wait_until(lambda: leader.metric("last_index") > leader.metric("applied_index") + 4, what="uncommitted entries")
        longest = leader.metric("last_index")
        wait_until(lambda: damage.inspect(leader.dir)["last_index"] >= longest and damage.is_recorded(leader.dir))
        for node in (leader, *followers):
            node.kill()
            node.options.pop("network_latency_ms")
        for node in followers:
            node.start()
        cluster.settle(roles=False)
        leader.start()
        cluster.settle(roles=False)
        leader.kill()
        assert damage.inspect(leader.dir)["last_index"] < longest
        leader.start()
