"""Stores with a recovery of their own keep each acknowledged write under `run --mount --files`, through killed hosts.

All stores run side by side, so each kill counts for each. DQLITEPY_TEST_STORES holds a seed, the number of kills, and
optionally the names of stores.
"""

import os
import random
import signal
import sys
import time
from contextlib import suppress
from pathlib import Path

import pytest
from support import wait_until
from support.seeds import chosen_seed

from .file_hosts import active
from .hosts import PROGRAMS, need

SEED, KILLS, *CHOSEN = os.environ.get("DQLITEPY_TEST_STORES", f"{chosen_seed(1)} 2").split()
STORES = CHOSEN or ["lmdb", "lmdb_map", "leveldb", "git", "redis"]
INSTALLED = PROGRAMS / "stores"


def freeze(pid):
    """Stops a process and its descendants, and returns their ids."""
    found = []
    with suppress(ProcessLookupError, FileNotFoundError):
        os.kill(pid, signal.SIGSTOP)
        found.append(pid)
        for task in os.listdir(f"/proc/{pid}/task"):
            with suppress(ProcessLookupError, FileNotFoundError):
                for child in Path(f"/proc/{pid}/task/{task}/children").read_text().split():
                    found += freeze(int(child))
    return found


def crash(host):
    """No process of the host sees another one end."""
    for pid in reversed(freeze(host.worker.process.pid)):
        with suppress(ProcessLookupError):
            os.kill(pid, signal.SIGKILL)
    host.wait_for_exit()


@pytest.mark.needs("git", "fuse")
def test_stores_survive_killed_hosts(hosts, tmp_path):
    need(INSTALLED / "complete")
    cluster, chance = hosts(3), random.Random(int(SEED))
    variables = {
        "PYTHONPATH": str(INSTALLED),
        "PATH": f"{INSTALLED}/usr/bin:{os.environ['PATH']}",
        "LD_LIBRARY_PATH": ":".join(map(str, INSTALLED.glob("usr/lib/*-gnu*"))),
        "GIT_CONFIG_GLOBAL": "/dev/null",
    }

    def start(host):
        program = (
            "env",
            "-C",
            host.folder,
            sys.executable,
            "-S",
            Path(__file__).with_name("store_program.py"),
            tmp_path,
            *STORES,
        )
        return host.start("--mount", "--one-instance", "--lease", "3s", "--files", "*", program=program, **variables)

    def counts():
        assert not (tmp_path / "damage").exists(), (tmp_path / "damage").read_text()
        return [(tmp_path / name).read_bytes().count(b"\n") for name in STORES]

    def wait_for_writes(before):
        wait_until(lambda: all(now > then for now, then in zip(counts(), before, strict=True)), 30, counts)

    for name in STORES:
        (tmp_path / name).touch()
    before, serving = counts(), active(*map(start, cluster.nodes))
    for kill in range(1, int(KILLS) + 1):
        wait_for_writes(before)
        cluster.settle()
        (tmp_path / "write").touch()
        wait_for_writes(counts())
        time.sleep(chance.uniform(0, 0.3))  # The moment of the kill.
        crash(lost := active(*cluster.nodes))
        (tmp_path / "write").unlink()
        before, serving = counts(), active(*cluster.nodes)
        print(
            f"kill {kill}: host {serving.number} follows {lost.number} after", dict(zip(STORES, before, strict=True)), flush=True
        )
        start(lost).ready()
    wait_for_writes(before)
