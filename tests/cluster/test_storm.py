"""The short form of storm.py. CLUSTER_SEED and CLUSTER_SECONDS choose another storm; a failure names its seed."""

import os

import pytest
from . import storm

SEED = int(os.environ.get("CLUSTER_SEED", os.environ.get("STORM_SEED", "4")))
SECONDS = float(os.environ.get("CLUSTER_SECONDS", "60"))


@pytest.mark.parametrize(
    "nodes,encrypted,seconds",
    [
        (3, False, SECONDS),
        (4, True, SECONDS / 3),
        pytest.param(5, False, SECONDS, marks=pytest.mark.long),
        pytest.param(3, True, 3 * SECONDS, marks=pytest.mark.long),
    ],
)
def test_storm(namespaces, tmp_path, capsys, monkeypatch, nodes, encrypted, seconds):
    for name, path in storm.create_certificate(tmp_path / "certificates", nodes).items() if encrypted else ():
        monkeypatch.setenv(name, path)
    outcome = storm.storm(SEED, seconds, nodes, tmp_path)
    with capsys.disabled():
        print(f"\nstorm of {seconds:.0f} s over {nodes} nodes, seed {SEED}")
        storm.report(outcome)
    assert not outcome.wrong, f"seed {SEED}: {outcome.wrong[:5]}"
