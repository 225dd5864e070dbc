"""Runs the deterministic simulator of tests/simulation, and checks that it finds known faults."""

import os
import re
import subprocess
from pathlib import Path

import pytest

RUN = Path(__file__).resolve().parents[1] / "simulation/run"


def simulate(*arguments, without=None):
    environment = os.environ if without is None else {**os.environ, "DQLITEPY_WITHOUT": without}
    done = subprocess.run([RUN, *map(str, arguments)], env=environment, text=True, capture_output=True, check=False)
    assert done.returncode == 0 or "FAIL seed" in done.stdout, done.stderr
    return done.stdout


def test_a_minute_of_faults():
    # The limit on runs keeps a fast machine from trying seeds that a slow one never reaches.
    output = simulate("--seconds", 60, "--runs", 12_000)
    assert "passed: " in output, output[-6000:]
    counts = {name: int(count) for count, name in re.findall(r"^ *(\d+)  (.+)$", output, re.MULTILINE)}
    assert len(counts) > 20
    assert not [name for name, count in counts.items() if count == 0]


def test_a_seed_repeats_its_run():
    first, again, other = (simulate("--seed", seed, "--trace") for seed in (7, 7, 8))
    assert first.count("\n") > 100
    assert first == again != other


@pytest.mark.long
@pytest.mark.parametrize(
    ("fix", "violation"),
    [
        ("own_term_first", "two leaders|committed entry"),
        ("promise_after_reset", "stale read"),
        ("promise_in_transfer", "stale read"),
        ("promise_after_start", "stale read"),
        ("applied_term", "wrong outcome"),
    ],
)
def test_it_finds_the_fault_that_a_fix_prevents(fix, violation):
    output = simulate("--runs", 50_000, "--seconds", 400, "--safety-only", without=fix)
    assert re.search(f"^VIOLATION: ({violation})", output, re.MULTILINE), output[-2000:]
