"""Checks that the model test of backups (program/backup/src/tests) finds planted bugs."""

import os
import re
import subprocess

import pytest
from support import ROOT

# The assertions of the model that may report each bug.
BUGS = {
    "newest_by_clock": "is not restored to its newest stored state",
    "retention_by_clock": "retention has deleted",
    "living_owner_ignored": "another cluster has written to the store",
    "foreign_retention": "another cluster has deleted",
    "no_choice": "a restore did not make the user choose",
    "deleted_between_backups": "is outdated",
    "deleted_during_restart": "is outdated",
    "empty_owner": "whether a restore warns of missing data",
    "outdated_restore": "a cluster without the data has got the store",
    "heir_only": "(another cluster has written to|a cluster without the data has got) the store",
    "heartbeat_alone": "a stale store passes the check",
}
CONTAINER_BUGS = {
    "short_job": "an orderly stop has lost writes",
    "overlapping_deployment": "an outdated copy has got the store",
    "catalog_first": "with data that it never had",
    "replaced_database_kept": "retention never frees",
    "setback_deleted": "the history before a setback is gone",
}
MOMENT_BUGS = {"cycle_ends_early": "a restore mixes moments"}
PEER_BUGS = {
    "dead_peer": "no peer has taken over",
    "stuck_peer": "no peer has taken over",
    "living_peer": "several peers store the same change",
}
LOSS_BUGS = {"lost_end": "a stale store passes the check"}
DEPLOYMENT_BUGS = dict.fromkeys(["restore_into_owner", "replaced_restore"], "the only backup of rows is gone")
COPY_BUGS = {
    "twin": "a twin is not noticed",
    "earlier_drill": "a cluster without the data has got the store",
    "unrelated_state": "an unrelated state is restored",
}
MODELS = {
    "copies": COPY_BUGS,
    "containers": CONTAINER_BUGS,
    "moments": MOMENT_BUGS,
    "peers": PEER_BUGS,
    "losses": LOSS_BUGS,
    "deployments": DEPLOYMENT_BUGS,
}
BUGS |= CONTAINER_BUGS | MOMENT_BUGS | PEER_BUGS | LOSS_BUGS | DEPLOYMENT_BUGS | COPY_BUGS


def test_each_marked_rule_has_a_case():
    sources = "".join(file.read_text() for file in (ROOT / "program/backup/src").rglob("*.rs"))
    assert set(re.findall(r'keeps\("(\w+)"\)', sources)) == set(BUGS)


@pytest.mark.long
@pytest.mark.needs("cargo")
@pytest.mark.parametrize("bug", BUGS)
def test_the_model_finds_a_planted_bug(bug):
    environment = {**os.environ, "DQLITEPY_BACKUP_SEED": "1", "DQLITEPY_BACKUP_SEEDS": "60", "DQLITEPY_TEST_WITHOUT_RULE": bug}
    model = next((name for name, bugs in MODELS.items() if bug in bugs), "model")
    # The same packages as in scripts/test, so that cargo compiles nothing again.
    script = 'source scripts/packages.sh && scripts/cargo test --quiet --release --locked "${program[@]}" --lib "$0"'
    command = ["bash", "-c", script, f"{model}::restores_bring_what_was_stored"]
    done = subprocess.run(command, cwd=ROOT, env=environment, text=True, capture_output=True, check=False)
    output = done.stdout + done.stderr
    assert re.search(f"thread 'seed \\d+'.* panicked at .*\n.*{BUGS[bug]}", output), output[-4000:]
