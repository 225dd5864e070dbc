"""A SELECT gets the leader's answer on every route (both_ways.py).

For a longer run, set DQLITEPY_TEST_BOTH_WAYS="7 20000" (seed, steps).
"""

import json
import os

import pytest
from support import run_python
from support.seeds import chosen_seed

SEED, STEPS = map(int, os.environ.get("DQLITEPY_TEST_BOTH_WAYS", f"{chosen_seed(1)} 250").split())
ANSWERED_HERE = ("rows", "expressions", "functions", "groups", "views", "Blocking", "Raw", "Queued", "child")


@pytest.mark.every_case
@pytest.mark.parametrize(
    ("offset", "members", "role", "storage", "place"),
    [
        pytest.param(0, 3, "follower", "file", "worker", id="follower-file"),
        pytest.param(1, 1, "leader", "memory", "node", id="alone-memory-in-node"),
        pytest.param(1, 1, "leader", "memory", "worker", id="alone-memory", marks=pytest.mark.long),
        pytest.param(2, 3, "follower", "memory", "worker", id="follower-memory", marks=pytest.mark.long),
        pytest.param(3, 3, "leader", "file", "worker", id="leader-file", marks=pytest.mark.long),
        pytest.param(0, 3, "follower", "file", "node", id="follower-file-in-node", marks=pytest.mark.long),
    ],
)
def test_a_worker_gets_the_answers_of_the_node(tmp_path, offset, members, role, storage, place):
    arguments = 4 * SEED + offset, STEPS, tmp_path, members, role, storage, place
    code, output, errors = run_python("from library.both_ways import main; main()", *arguments, seconds=120 + STEPS / 10)
    assert (code, errors) == (0, ""), f"seed {SEED}: {errors}"
    counts = json.loads(output)
    print({subject: f"{counts.get(f'{subject} here', 0)} of {count}" for subject, count in counts.items() if " " not in subject})
    assert counts["all here"] > (counts["all"] - counts.get("leader", 0)) / 5
    assert not [subject for subject in ANSWERED_HERE if not counts.get(f"{subject} here")]
    assert not counts.get("leader here")
    routes = {name.split()[1]: count for name, count in counts.items() if name.startswith("route ") and count > 0}
    assert routes.keys() == {"leader", "attempt"} | ({"copy", "detour"} if role == "follower" else set()), routes
