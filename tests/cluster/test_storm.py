"""The short form of storm.py. CLUSTER_SEED and CLUSTER_SECONDS choose another storm; a failure names its seed."""

import os

import pytest
from support.seeds import chosen_seed
from . import storm

SEED = int(os.environ.get("CLUSTER_SEED", os.environ.get("STORM_SEED", chosen_seed(4))))
SECONDS = float(os.environ.get("CLUSTER_SECONDS", "60"))
# Leaves processor time for the tests beside it.
LIGHT = {kind: (writers, rate / 4) for kind, (writers, rate) in storm.LOAD.items()}
FEW = {kind: (int(kind in ("rows", "register", "sqlite_bank")), rate) for kind, (_, rate) in LIGHT.items()}
# Leaves most of the processor time free, so that load is no reason for a failure.
PACE = 0.02
# With the default seed, the leader is paused and isolated for longer than a call may take.
STRICT_SEED = int(os.environ.get("CLUSTER_SEED", chosen_seed(9)))


@pytest.mark.every_case
@pytest.mark.alone
@pytest.mark.parametrize(
    "nodes,shared,seconds,faults",
    [
        pytest.param(1, True, SECONDS / 6, ["recycle", "stop"], id="1-shared"),
        pytest.param(5, False, SECONDS * 2 / 3, ["pause leader", "isolate leader", "kill leader", "stop leader", "transfer"], id="5"),
        pytest.param(1, False, SECONDS, None, id="1", marks=pytest.mark.long),
        pytest.param(3, True, 2 * SECONDS, None, id="3-shared", marks=pytest.mark.long),
        pytest.param(7, False, 2 * SECONDS, None, id="7", marks=pytest.mark.long),
    ],
)
def test_strict_storm(namespaces, tmp_path, monkeypatch, nodes, shared, seconds, faults):
    """All connections are encrypted."""
    for name, path in storm.create_certificate(tmp_path / "certificates", nodes).items():
        monkeypatch.setenv(name, path)
    members = storm.Members(shared=shared)
    outcome = storm.storm(STRICT_SEED, seconds, nodes, tmp_path, faults=faults, members=members, pace=PACE, calm=2 if nodes > 1 else 0)
    storm.report(outcome)
    assert not outcome.wrong, f"seed {STRICT_SEED}: {outcome.wrong[:5]}"


@pytest.mark.parametrize(
    "nodes,encrypted,seconds,load",
    [
        pytest.param(3, False, SECONDS, LIGHT, id="3", marks=pytest.mark.long),
        # The handshakes of all writers after a fault need a processor.
        pytest.param(4, True, SECONDS / 3, FEW, id="4-tls", marks=[pytest.mark.long, pytest.mark.alone]),
        pytest.param(5, False, SECONDS, storm.LOAD, id="5", marks=[pytest.mark.long, pytest.mark.alone]),
        pytest.param(3, True, 2 * SECONDS, storm.LOAD, id="3-tls", marks=[pytest.mark.long, pytest.mark.alone]),
    ],
)
def test_storm(namespaces, tmp_path, capsys, monkeypatch, nodes, encrypted, seconds, load):
    for name, path in storm.create_certificate(tmp_path / "certificates", nodes).items() if encrypted else ():
        monkeypatch.setenv(name, path)
    outcome = storm.storm(SEED, seconds, nodes, tmp_path, load, busy=True)
    with capsys.disabled():
        print(f"\nstorm of {seconds:.0f} s over {nodes} nodes, seed {SEED}")
        storm.report(outcome)
    assert not outcome.wrong, f"seed {SEED}: {outcome.wrong[:5]}"


@pytest.mark.long
@pytest.mark.alone
@pytest.mark.parametrize("nodes", [3, 5])
def test_storm_over_delayed_links(distant, tmp_path, nodes):
    """Each transaction holds the lock for several round trips, so there are fewer writes."""
    readers = ("local", "copy", "bounded")
    load = {kind: (writers, rate if kind.endswith(readers) else rate / 4) for kind, (writers, rate) in LIGHT.items()}
    outcome = storm.storm(SEED, SECONDS, nodes, tmp_path, load, members=storm.Members(rtt=20), busy=True)
    assert not outcome.wrong, f"seed {SEED}: {outcome.wrong[:5]}"
