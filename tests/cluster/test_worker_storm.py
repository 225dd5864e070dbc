"""Storms under workers that read in their own process, beside steady commits.

For a longer run, set DQLITEPY_TEST_WORKER_STORM="7 10" (seed, rounds of all faults).
"""

import os
import random

import pytest
from support.planted import planted_library
from support.seeds import chosen_seed

from . import storm

SEED, ROUNDS = map(int, os.environ.get("DQLITEPY_TEST_WORKER_STORM", f"{chosen_seed(1)} 1").split())
# A worker that has to fetch more pages than it answers reads leaves them to its node. So reads are the majority.
RATES = {"bank": 5.0, "register": 4.0, "counter": 2.0, "local": 6.0, "copy": 45.0, "bounded": 15.0}
# In seconds. The others commit again before a frozen or cut-off host returns.
LENGTHS = {"kill": 0.3, "kill runner": 0.3, "recycle leader": 0.1, "empty": 0.5}
LENGTHS |= {"pause": 1.5, "pause runner": 1.5, "pause runner of leader": 2.0, "partition": 1.5, "isolate leader": 2.0}


def run(seed, names, work, rates=RATES, **members):
    dice = random.Random(seed)
    faults = [storm.Fault(dice.uniform(0.4, 1.0), name, LENGTHS[name], dice.getrandbits(32)) for name in names]
    dice.shuffle(faults)
    load = {kind: (int(kind in rates), rates.get(kind, 0.0)) for kind in storm.LOAD}
    outcome = storm.storm(seed, 30 * len(faults), 3, work, load, faults, members=storm.Members(shared=True, **members), busy=True)
    storm.report(outcome)
    return outcome


def run_all_faults(work, **settings):
    """The storm also fails unless workers have answered reads."""
    outcome = run(SEED, [*LENGTHS] * ROUNDS, work, **settings)
    assert not outcome.wrong, f"seed {SEED}: {outcome.wrong[:5]}"
    return outcome


def test_workers_read_nothing_stale(namespaces, tmp_path):
    run_all_faults(tmp_path)


@pytest.mark.long
def test_reads_that_meet_pending_commits(namespaces, tmp_path):
    outcome = run_all_faults(tmp_path, rates=RATES | {"bank": 40.0, "copy": 240.0})
    assert outcome.counters["detoured_reads"]


@pytest.mark.long
def test_followers_that_get_entries_late_or_as_snapshots(distant, tmp_path):
    run_all_faults(tmp_path, rtt=10, snapshots=64)


@pytest.mark.long
@pytest.mark.needs("cargo")
@pytest.mark.parametrize("rule", ["worker_proof", "proof_in_memory"])
def test_a_skipped_proof_is_found(namespaces, tmp_path, monkeypatch, rule):
    """Without a takeover, the siblings are the processes that run no node."""
    library = planted_library()
    monkeypatch.setenv("DQLITEPY_TEST_WITHOUT_RULE", rule)
    outcome = run(1, ["partition", "pause runner"] * 2, tmp_path, library=library)
    assert [fault for fault in outcome.wrong if "too old" in fault and "sibling" in fault]
