"""Jobs in processes follow each other through every public way to a lease, while holders and leaders freeze and die.

* No commit of a job follows one of its successor, and each acknowledged commit is there.
* A single attempt gets the lease one length after the later of the election and the holder's end. Nobody asks before that.
* A holder's calls succeed, unless an election came that the test has not caused.

DQLITEPY_TEST_JOBS="SEED ROUNDS" sets the long case, and further words there choose its ways.
"""

import os
import random
import subprocess
import sys
import time
from collections import Counter
from contextlib import ExitStack
from functools import cache
from pathlib import Path

import pytest
from support import LIBRARY, ROOT
from support.crate import compile_with_crate
from support.harness import Process, die_with_parent
from support.seeds import chosen_seed
from support.tools import RECIPES

HERE = Path(__file__).parent
LENGTH_MS = 1000
# A lower limit for the time that has passed, so a busy machine only adds to it. Clocks may differ by a fifth.
EXPIRY_SECONDS = 1.25 * LENGTH_MS / 1000
WAYS = ["c", "threads", "tasks", "engine", "async_engine", "django", "extension"]
WAYS_WITH_WORKERS = ["queue_worker", "gevent", "apscheduler"] + ["fastapi"] * (sys.version_info >= (3, 11))
SENTRY = RECIPES / "sentry"
MOST_ELECTIONS = 10


@cache
def compiled(way, folder):
    """Builds job.c or job.rs against the library under test."""
    program, link = folder / f"job-{way}", [f"-L{folder}", "-ldqlitepy"]
    if way == "c":
        subprocess.run(["cc", f"-I{ROOT}/include", HERE / "job.c", "-o", program, *link], check=True)
        return program
    return compile_with_crate(HERE / "job.rs", program)


class Job(Process):
    def __init__(self, way, members, folder):
        self.way, place = way, [members, str(LENGTH_MS)]
        if way in ("c", "rust"):
            command = [compiled(way, folder), *place]
        else:
            patched = ["-m", "gevent.monkey"] if way == "gevent" else []
            command = [sys.executable, *patched, HERE / "job.py", way, *place, folder / "marker"]
        settings = {"env": {**os.environ, "LD_LIBRARY_PATH": str(folder)}, "cwd": folder, "preexec_fn": die_with_parent}
        if way == "gevent":
            settings["cwd"] = HERE  # with -m, Python would import the folder's libdqlitepy.so
        if way.startswith("sentry+"):
            settings["env"]["PYTHONPATH"] += f":{SENTRY}"
        self.process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True, **settings)

    def answer(self):
        return self.process.stdout.readline().strip()

    def ask(self, command):
        print(command, file=self.process.stdin, flush=True)
        return self.answer()


class Succession(ExitStack):
    def __init__(self, cluster, folder):
        super().__init__()
        self.cluster, self.folder, self.acknowledged, self.holder = cluster, folder, Counter(), None
        for name in ("libdqlitepy.so", "libdqlitepy.so.0"):
            (folder / name).symlink_to(LIBRARY)
        (folder / "marker").write_text(f"dqlitepy marker 1\ndatabase = job.db\ncluster = {cluster.list}\nend\n")
        self.db = cluster.connect("job.db")
        self.db.execute("CREATE TABLE step (id INTEGER PRIMARY KEY, number)")

    def term(self):
        return self.cluster.status(self.cluster.settle(roles=False))["term"]

    def start(self, way, is_free):
        """Starts the next holder. Only an election allows another attempt."""
        for _ in range(MOST_ELECTIONS):
            term = self.term()
            if not is_free:
                time.sleep(EXPIRY_SECONDS)
            job = Job(way, self.cluster.list, self.folder)
            self.enter_context(job.process)
            self.callback(job.kill)
            if (answer := job.answer()).isdigit():
                job.number, self.holder = int(answer), job
                return self.must("write")
            assert self.term() != term, f"{way} did not get a lease that was free or had expired: {answer!r}"
            is_free = False
        raise AssertionError("the elections do not end")

    def must(self, command):
        for _ in range(MOST_ELECTIONS):
            term = self.term()
            if (answer := self.holder.ask(command)) == "ok":
                self.acknowledged[self.holder.number] += command == "write"
                return
            assert self.term() != term, f"{self.holder.way} has the lease, and its {command} failed: {answer}"
        raise AssertionError("the elections do not end")

    def replace_holder(self, way, fault, leader_fault):
        former = self.holder
        print(f"{former.way} {former.number}: {fault}; leader: {leader_fault}; next: {way}", flush=True)
        term = self.term()
        if in_transaction := fault.endswith("in a transaction"):
            self.must("begin")
        if fault == "leaves":
            self.must("leave")
        else:
            (former.pause if fault.startswith("freezes") else former.kill)()
        is_free = fault == "leaves" and self.term() == term
        leader = self.cluster.settle()
        if leader_fault != "stays":
            (leader.worker.pause if leader_fault == "freezes" else leader.kill)()
        self.start(way, is_free)
        if leader_fault != "stays":
            (leader.worker.resume if leader_fault == "freezes" else leader.start)()
        if fault.startswith("freezes"):
            former.resume()
            for command in ["commit"] * in_transaction + ["write"] * 3:
                assert former.ask(command) != "ok", f"{former.way} has committed behind its successor"
            assert former.ask("leave") == "ok"
        if not fault.startswith("dies"):
            former.process.stdin.close()
            assert former.process.wait(240) == 0
        former.process.stdin.close()
        former.process.stdout.close()
        self.must("write")
        numbers = [number for (number,) in self.db.execute("SELECT number FROM step ORDER BY id")]
        assert numbers == sorted(numbers), f"{former.way} has committed behind its successor"
        assert self.acknowledged <= Counter(numbers)


def run(cluster, folder, plan):
    """Each step of the plan is a way, what happens to its job, and what happens to the leader."""
    with Succession(cluster, folder) as succession:
        succession.start(plan[0][0], is_free=True)
        for (_, *faults), (successor, *_) in zip(plan, plan[1:] + plan[:1], strict=True):
            succession.replace_holder(successor, *faults)


@pytest.mark.parametrize(
    "ways",
    [
        pytest.param(["threads", "tasks", "async_engine", "django"], id="most"),
        pytest.param(WAYS_WITH_WORKERS, id="workers", marks=pytest.mark.long),
        pytest.param(["sentry+django", "queue_worker"], id="sentry_and_queue", marks=pytest.mark.needs(SENTRY)),
        pytest.param(["c", "rust", "engine", "extension"], id="others", marks=[pytest.mark.long, pytest.mark.needs("cargo")]),
    ],
)
def test_each_way_freezes_once(steady, tmp_path, ways):
    run(steady, tmp_path, [("c", "dies", "dies"), *((way, "freezes in a transaction", "stays") for way in ways)])


@pytest.mark.long
@pytest.mark.needs("cargo")
def test_random_faults(three, tmp_path):
    seed, rounds, *ways = os.environ.get("DQLITEPY_TEST_JOBS", f"{chosen_seed(1)} 20").split()
    print("seed", seed)
    chance, ways = random.Random(int(seed)), ways or [*WAYS, *WAYS_WITH_WORKERS, "rust"]
    faults = ["freezes", "freezes in a transaction"] * 2 + ["dies", "dies in a transaction", "leaves"]
    order = [ways[at % len(ways)] for at in range(int(rounds))]
    chance.shuffle(order)
    run(three, tmp_path, [(way, chance.choice(faults), chance.choice(["stays", "stays", "freezes", "dies"])) for way in order])
