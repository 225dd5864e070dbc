"""Random inserts, deletions and renames give the same results under `run` as with files, and a crash at any moment loses no row.

RUN_SEED repeats a run, and RUN_ROUNDS sets the number of crashes.
"""

import json
import os
import random
import shutil
import subprocess
import sys
import time
from contextlib import closing
from pathlib import Path

import pytest
from support import PROGRAM

OPERATIONS = Path(__file__).with_name("operations.py")
SEED = int(os.environ.get("RUN_SEED", random.randrange(1 << 32)))
# `run` replicates "in", except *.local.
DIRECTORIES = ["in/d", "in/e"]
FILES = ["in/a", "in/b", "in/ü c", "in/x.local", "in/d/a", "in/e/a", "out/a", "out/b"]


class Program:
    def __init__(self, folder, *before):
        for name in ("in", "out"):
            (folder / name).mkdir(parents=True, exist_ok=True)
        words = [*before, sys.executable, OPERATIONS]
        self.process = subprocess.Popen(words, cwd=folder, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True, bufsize=1)

    def send(self, *operation):
        self.process.stdin.write(json.dumps(operation) + "\n")
        return self

    def answer(self):
        return json.loads(self.process.stdout.readline())

    def do(self, *operation):
        return self.send(*operation).answer()

    def close(self):
        self.process.communicate()


def operation(chance):
    one, other = chance.choice(FILES), chance.choice(FILES)
    choices = {
        ("insert", one, chance.randrange(1 << 40)): 8,
        ("rows", one): 2,
        ("remove", one): 1,
        ("rename", one, other): 8,
        ("mkdir", chance.choice(DIRECTORIES)): 1,
        ("rename", *chance.sample(DIRECTORIES, 2)): 1,
    }
    return chance.choices(list(choices), list(choices.values()))[0]


@pytest.mark.parametrize("rounds", [3, pytest.param(int(os.environ.get("RUN_ROUNDS", 60)), marks=pytest.mark.long)])
def test_random_operations_and_crashes(host, tmp_path, monkeypatch, rounds):
    print(f"RUN_SEED={SEED}")
    chance, twin, own = random.Random(SEED), tmp_path / "twin", tmp_path / "own"
    monkeypatch.setattr(type(host), "folder", own / "in")
    own.joinpath("in").mkdir(parents=True)
    host.start("--except", "*.local").ready()
    with closing(Program(twin)) as files:
        for _ in range(rounds):
            with closing(Program(own, PROGRAM, "run", "--attach", host.dir, "--")) as replicated:
                for _ in range(50):
                    step = operation(chance)
                    assert replicated.do(*step) == files.do(*step), step
                before = files.do("contents")
                assert replicated.do("contents") == before

                # A rename that changes something, or an insert if there is none.
                source, target = chance.choice([*before, "in/a"]), chance.choice(FILES)
                step = ("rename", source, target) if source in before else ("insert", source, 1)
                replicated.send(*step)
                time.sleep(chance.uniform(0, 0.15) ** 2)
                host.kill()
                has_succeeded = replicated.answer() is None
            files.do(*step)
            after = files.do("contents")
            host.start("--except", "*.local").ready()
            with closing(Program(own, PROGRAM, "run", "--attach", host.dir, "--")) as replicated:
                found = replicated.do("contents")
            # An interrupted move between the cluster and a file leaves both, and an interrupted first insert an empty database.
            allowed = [after] if has_succeeded else [before, after, before | after, {"./in/a": []} | before]
            assert found in allowed, step

            shutil.rmtree(twin / "in"), shutil.rmtree(twin / "out")
            for directory in ("in", "out", *(it for it in DIRECTORIES if (own / it).exists())):
                (twin / directory).mkdir()
            for path, values in found.items():
                (twin / path).touch()
                for value in values:
                    files.do("insert", path, value)
