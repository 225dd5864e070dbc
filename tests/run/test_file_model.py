"""Compares three hosts under `run --files` with one plain folder, through random operations, switches, kills and freezes.

DQLITEPY_TEST_FILES="SEED ROUNDS" chooses the long run.
"""

import os
import random
import signal
import subprocess
import sys
from pathlib import Path

import pytest
from support import PROGRAM
from support.seeds import chosen_seed

from .file_hosts import active, differences, set_aside, start, stored, switch, tree, wait_for_tree
from .hosts import execute, need, plain_rows

OPERATIONS = (sys.executable, "-SE", Path(__file__).with_name("file_operations.py"))
FAULTS = ["switch", "kill", "absence", "freeze", "stop", "none"]
LEASE = "6s"


class Model:
    def __init__(self, cluster, seed, **variables):
        print("seed", seed)
        self.cluster, self.chance, self.variables = cluster, random.Random(seed), variables
        self.plain = cluster.work / "plain"
        self.plain.mkdir()
        for host in cluster.nodes:
            start(host, lease=LEASE)
        self.active = active(*[host.ready() for host in cluster.nodes])
        cluster.wait_for_voters()

    def round(self, fault):
        former, seed = self.active, self.chance.getrandbits(32)
        others = [host for host in self.cluster.nodes if host is not former]
        other = self.chance.choice(others)
        print(fault, seed, "on", former.label)
        if fault == "absence":
            other.kill()
        number = {"kill": signal.SIGKILL, "freeze": signal.SIGSTOP}.get(fault)
        ending = (former.worker.process.pid, int(number)) if number else ()
        execute(*OPERATIONS, seed, 40, cwd=self.plain)
        # `--attach` itself does not end while `run` is frozen.
        words = former.command(PROGRAM, "run", "--attach", former.dir, "--", *OPERATIONS, seed, 40, *ending)
        with subprocess.Popen(words, cwd=former.folder, env=os.environ | self.variables, stdout=subprocess.PIPE) as attached:
            said = attached.stdout.readline()
            if number:
                former.worker.process.send_signal(number)
            attached.kill()
        assert said == b"committed\n"
        assert not differences(former.folder, tree(self.plain, False), False)
        committed = tree(former.folder)

        if fault == "absence":
            start(other, lease=LEASE).ready()
        if fault == "stop":
            former.stop()
        if fault != "none":
            self.active = switch(other) if fault in ("switch", "absence") else active(*others)
        assert not differences(self.active.folder, committed), "the successor differs"
        assert self.active.rows("app.db") == plain_rows(self.plain / "app.db")

        if fault in ("kill", "freeze", "stop"):
            (former.folder / f"late{seed}").write_text("late")
            if fault == "freeze":
                former.worker.resume()
            else:
                former.wait_for_exit()
                start(former, lease=LEASE).ready()
        for host in self.cluster.nodes:
            wait_for_tree(host, tree(self.plain, False), False)
        assert (f"late{seed}" in set_aside(former)) == (fault in ("kill", "freeze", "stop"))


def test_files_agree_with_a_plain_folder(hosts):
    model = Model(hosts(3), chosen_seed(1))
    for fault in FAULTS[:3]:
        model.round(fault)


@pytest.mark.long
def test_files_agree_with_a_plain_folder_for_longer(hosts):
    seed, rounds = map(int, os.environ.get("DQLITEPY_TEST_FILES", f"{chosen_seed(2)} 12").split())
    model = Model(hosts(3), seed)
    for _ in range(0, rounds, len(FAULTS)):
        for fault in model.chance.sample(FAULTS, len(FAULTS)):
            model.round(fault)


# The preloaded library always finds both of its signals quiet.
NO_BARRIER = """
#define _GNU_SOURCE
#include <poll.h>
#include <time.h>
int poll(struct pollfd *sources, nfds_t count, int ms) {
    struct timespec time = {ms / 1000, ms % 1000 * 1000000L};
    return count == 2 && ms == 0 ? 0 : ppoll(sources, count, ms < 0 ? 0 : &time, 0);
}
"""


@pytest.mark.long
def test_the_model_finds_commits_that_do_not_wait(hosts, tmp_path):
    need("cc")
    (tmp_path / "bug.c").write_text(NO_BARRIER)
    execute("cc", "-shared", "-fPIC", "-o", tmp_path / "bug.so", tmp_path / "bug.c")
    model = Model(hosts(3), 1, LD_PRELOAD=tmp_path / "bug.so")
    with pytest.raises(AssertionError, match="the successor differs"):
        for _ in range(6):
            model.round("kill")


@pytest.mark.long
def test_the_model_finds_lost_deletions(hosts):
    model = Model(hosts(3), 1)
    stored(model.active, "CREATE TRIGGER bug BEFORE INSERT ON entries WHEN new.deleted BEGIN SELECT RAISE(IGNORE); END")
    with pytest.raises(AssertionError, match="the successor differs"):
        for _ in range(6):
            model.round("switch")
