"""The folder's model test on three mounts, with the variables of test_against_files.py.

A mount differs from a preloaded folder in two ways: its programs die with `run`, and it is a file system of its own, so a move
across its border is a copy and a deletion.
"""

import os
import subprocess
import time
from contextlib import closing

import pytest
from support import PROGRAM
from support.network import Namespaces

from .compared_steps import SEED, Steps, compare_until
from .hosts import execute, plain_database
from .model import Model, Program
from .mounts import mount_all

SECONDS = float(os.environ.get("RUN_SECONDS", 0))


def crosses_the_border(step):
    return step[0] == "rename" and step[1].startswith("../") != step[2].startswith("../")


class MortalProgram(Program):
    def send(self, *step):
        return super().send("move" if crosses_the_border(step) else step[0], *step[1:])

    def ended(self):
        assert self.process.wait() in (69, 137)
        return "killed"


class MountedModel(Model):
    program = MortalProgram


class MountedSteps(Steps):
    options = (*Steps.options, "--mount")

    def change(self, host):
        """A fault would leave half of a move across the border."""
        while crosses_the_border(step := super().change(host)):
            pass
        return step

    def basics(self, host):
        if self.chance.random() < 0.3:
            self.model.step(host, *super().change(host))
        else:
            super().basics(host)

    def before_crash(self, host, step):
        # A killed program leaves half of a copy over an ordinary file.
        if step[0] == "copy":
            self.model.step(host, "rows", step[2])

    def restart(self, host):
        self.model.programs[host].close()
        for key in [key for key in self.model.connections if key[0] is host]:
            os.close(self.model.connections.pop(key).descriptor)
        super().restart(host)
        self.model.programs[host] = MortalProgram(host.folder, *host.command(PROGRAM, "run", "--attach", host.dir, "--"))
        self.model.ask(host, "exists", ".")

    def while_stopped(self, host, imported):
        assert self.model.programs[host].ended()

    def real_folder(self, host):
        """`run` opens the folder beneath before anything can open the mount."""
        descriptors = f"/proc/{host.worker.process.pid}/fd"
        links = (f"{descriptors}/{it}" for it in sorted(map(int, os.listdir(descriptors))))
        return next(f"{it}/." for it in links if os.path.realpath(it) == str(host.folder))


@pytest.mark.long
@pytest.mark.needs("fuse")
def test_three_mounts_behave_like_one_folder(hosts, namespaces):
    with closing(hosts(3, network=Namespaces)) as cluster:
        assert not compare_until(time.monotonic() + SECONDS, cluster, SEED, MountedModel, MountedSteps)


@pytest.mark.long
@pytest.mark.needs("fuse")
@pytest.mark.parametrize("script", ["cat app.db > /dev/null", "cat ../plain > app.db"])
def test_an_open_across_a_partition_finds_the_deletion(hosts, namespaces, script):
    cluster = mount_all(hosts(3, network=Namespaces))
    host = cluster[3]
    execute("cp", plain_database(cluster.work / "plain", 1), host.folder / "app.db")
    cluster.net.partition([number for number in range(1, cluster.net.size + 1) if number != host.number])
    cluster.settle(without=[host], roles=False)
    execute("rm", cluster[1].folder / "app.db")
    # This returns when the host has given up its search for a leader.
    assert not (host.folder / "missing").exists()
    with subprocess.Popen(["sh", "-c", script], cwd=host.folder) as program:
        cluster.net.heal()
    assert program.returncode != 0 or cluster[1].rows("app.db") == ["1"]
