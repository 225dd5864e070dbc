"""Runs the deterministic simulator of tests/simulation, and checks that it finds known faults."""

import os
import re
import subprocess
from collections import Counter
from pathlib import Path

import pytest
from support.seeds import chosen_seed

RUN = Path(__file__).resolve().parents[1] / "simulation/run"
pytestmark = pytest.mark.needs("cargo")


def simulate(*arguments, without=None, bug=None, rule=None):
    changes = {"DQLITEPY_WITHOUT": without, "DQLITEPY_BUG": bug, "DQLITEPY_TEST_WITHOUT_RULE": rule}
    environment = {**os.environ, **{name: value for name, value in changes.items() if value}}
    done = subprocess.run([RUN, *map(str, arguments)], env=environment, text=True, capture_output=True, check=False)
    assert done.returncode == 0 or "FAIL seed" in done.stdout, done.stderr
    return done.stdout


def find(violation, *options, **change):
    """Searches the seeds for this violation. A fault can break other checks too, and any change of the code reorders the runs."""
    # The seed of the last search usually still works, and saves minutes.
    hint = RUN.parents[2] / "build/simulation" / "-".join(["seed", *change.values(), *options])
    if hint.exists():
        output = simulate("--seed", hint.read_text(), "--runs", 1, "--safety-only", *options, **change)
        if re.search(f"^VIOLATION: ({violation})", output, re.MULTILINE):
            return
    seed = 0
    for _ in range(10):
        output = simulate("--seed", seed + 1, "--runs", 200_000, "--seconds", 850, "--safety-only", *options, **change)
        failed = re.search(r"^FAIL seed (\d+)", output, re.MULTILINE)
        assert failed, output[-2000:]
        seed = int(failed[1])
        if re.search(f"^VIOLATION: ({violation})", output, re.MULTILINE):
            print(f"found with seed {seed}")
            hint.write_text(str(seed))
            return
    pytest.fail(output[-2000:])


@pytest.mark.long
def test_a_minute_of_faults():
    # The limit on runs keeps a fast machine from trying seeds that a slow one never reaches.
    output = simulate("--seconds", 60, "--runs", 12_000)
    assert "passed: " in output, output[-6000:]


@pytest.mark.long
def test_programs_with_several_databases():
    output = simulate("--databases", "--seconds", 400, "--runs", 210)
    assert "passed: 210 runs" in output, output[-6000:]


@pytest.mark.long
def test_entries_that_are_shown_before_they_are_durable():
    output = simulate("--deliveries", "--seconds", 400, "--runs", 3000)
    assert "passed: 3000 runs" in output, output[-6000:]


@pytest.mark.long
def test_sessions_with_replay():
    output = simulate("--replay", "--seconds", 800, "--runs", 1000)
    assert "passed: 1000 runs" in output, output[-6000:]


def test_the_first_seeds_pass_and_reach_every_transition():
    counts = Counter()
    # Few default runs are calm enough for the leadership to follow a writer, lose a shown entry twice, or meet a new page in a
    # replay. Another rare transition may need more seeds.
    special = [(25, "--availability"), (300, "--deliveries"), (100, "--replay")]
    for runs, *options in [*special, *((1000, "--seed", chosen_seed(first)) for first in range(1, 5000, 1000))]:
        output = simulate(*options, "--seconds", 800, "--runs", runs)
        assert f"passed: {runs} runs" in output, output[-6000:]
        counts.update({name: int(count) for count, name in re.findall(r"^ *(\d+)  (.+)$", output, re.MULTILINE)})
        if all(counts.values()):
            break
    assert len(counts) > 20
    assert not [name for name, count in counts.items() if count == 0]


@pytest.mark.parametrize("seed", [7, 9], ids=["raft", "pages"])
@pytest.mark.long
def test_a_seed_repeats_its_run(seed):
    first, again, other = (simulate("--seed", number, "--trace") for number in (seed, seed, seed + 1))
    assert first.count("\n") > 100
    assert first == again != other


@pytest.mark.long
@pytest.mark.parametrize(
    ("fix", "violation"),
    [
        ("own_term_first", "two leaders|committed entry"),
        ("promise_in_transfer", "stale read|unprotected lease"),
        ("promise_after_start", "stale read|unprotected lease"),
        ("applied_term", "wrong outcome"),
        ("unchanged", "stale answer|stale pages"),
        ("member_in_doubt", "committed entry"),
        ("voters_first", "unrecorded voter"),
        ("waiting_entries", "stale pages"),
    ],
)
def test_it_finds_the_fault_that_a_fix_prevents(fix, violation):
    find(violation, without=fix)


CONSENSUS = RUN.parents[2] / "crates/core/src/consensus"
RULES_FOR_AVAILABILITY = {
    "inner_transactions": "needless error",
    "successor_reaches_all": "needless error",
    "leadership_returns": "misplaced leader",
}
MARKED = {rule for file in CONSENSUS.glob("*.rs") for rule in re.findall(r'keeps\("(\w+)"\)', file.read_text())}
# These two cause other violations, and have tests of their own.
RULES = sorted(MARKED - RULES_FOR_AVAILABILITY.keys() - {"token_stored_first", "shown_not_shared"})


@pytest.mark.long
def test_it_finds_a_token_that_is_sent_too_early():
    find("needless doubt", rule="token_stored_first")


@pytest.mark.long
def test_planned_operations_cause_no_error():
    output = simulate("--availability", "--seconds", 800, "--runs", 500)
    assert "passed: 500 runs" in output, output[-6000:]


@pytest.mark.long
@pytest.mark.parametrize(("rule", "violation"), RULES_FOR_AVAILABILITY.items())
def test_it_finds_the_removal_of_a_rule_for_availability(rule, violation):
    find(violation, "--availability", rule=rule)


@pytest.mark.long
@pytest.mark.parametrize("rule", RULES)
def test_it_finds_the_removal_of_a_rule_for_leases(rule):
    find("stale read|unprotected lease", "--readers", rule=rule)


@pytest.mark.long
@pytest.mark.parametrize("rule", re.findall(r'keeps\("(\w+)"\)', CONSENSUS.with_name("freshness.rs").read_text()))
def test_it_finds_the_removal_of_a_rule_for_local_reads(rule):
    find("stale pages", "--databases", rule=rule)


# The model in crates/core/src/store/marker/tests.rs finds the other rules, which need entries that the simulator lacks.
RULES_FOR_PENDING_PAGES = [
    "applied_state",
    "attempt_proves_nothing",
    "every_pending_page",
    "granted_applied",
    "lease_of_marks",
    "proof_before_fallback",
    "smaller_database",
]


@pytest.mark.long
@pytest.mark.parametrize("rule", RULES_FOR_PENDING_PAGES)
def test_it_finds_the_removal_of_a_rule_for_pending_pages(rule):
    find("stale pages", "--databases", rule=rule)


@pytest.mark.long
@pytest.mark.parametrize("rule", ["sync_vote", "sync_new_file", "sync_prepared_name", "sync_finished_file"])
def test_it_finds_a_missing_sync_of_the_log_store(rule):
    find("the log store", "--files", rule=rule)


@pytest.mark.long
@pytest.mark.parametrize(
    ("rule", "violation"),
    [
        ("final_expiry", "two instances"),
        ("renewal_restarts_timer", "two instances"),
        ("wait_in_each_term", "two instances"),
        ("unannounced_grant", "two instances"),
        ("expiry_without_question", "late expiry"),
        ("session_fence", "former instance"),
    ],
)
def test_it_finds_a_bug_in_the_timer_or_the_fence_of_a_lease(rule, violation):
    find(violation, "--leases", rule=rule)


@pytest.mark.long
@pytest.mark.parametrize("rule", ["own_token", "unsent_deltas", "closed_connection"])
def test_it_finds_a_bug_in_the_codec_of_raft_connections(rule):
    output = simulate("--runs", 50_000, "--seconds", 400, "--safety-only", "--databases", rule=rule)
    assert "VIOLATION: wrong deltas" in output, output[-2000:]


@pytest.mark.long
@pytest.mark.parametrize("rule", ["guess_yields", "guess_prolongs_wait"])
def test_it_finds_a_reader_that_blocks_writers(rule):
    find("blocking reader", rule=rule)


BUGS = {
    "arrival_at_holders": "stale read: .* shown",
    "grant_after_shown": "stale read: .* shown",
    "lease_with_shown": "stale read: .* shown",
    "reported_entries": "stale read: .* shown",
    "shown_not_shared": "stale state: .* shown",
    "spare_copy": "shown entry lost",
    "cut_off_pages": "lost update|wrong pages",
    "ended_publisher": "stale pages",
    "endless_sharing": "stale state|stale pages",
    "first_shared_page": "wrong entry",
    "held_empty_commit": "stale pages|wrong pages",
    "held_error": "stale pages|wrong pages",
    "late_grant": "lost update|stale pages|wrong pages",
    "lease_without_margin": "two instances",
    "older_term": "committed entry",
    "omitted_shared_page": "the run ended with signal 6",  # a debug assertion of the page store
    "other_cluster": "lost update|stale pages|wrong pages",
    "overtaking_entry": r"node \d+ has failed: broken invariant",
    "pending_grant": "former instance",
    "proof_in_memory": "stale answer|stale pages",
    "replay_into_held_lock": "lost update",
    "replay_of_conflict_without_first_read": "lost update|stale pages|wrong pages",
    "replay_of_unknown_commit": "wrong outcome",
    "replay_without_last_result": "lost update|stale pages|wrong pages",
    "unconfirmed_base": "wrong pages",
    "unproven_commit": "stale answer|stale pages",
    "unproven_empty_commit": "stale pages|wrong pages",
    "unproven_index": "stale answer|stale pages",
}


@pytest.mark.parametrize("patch", sorted(RUN.parent.glob("bugs/*.patch")), ids=lambda patch: patch.stem)
def test_each_bug_can_be_planted(patch):
    assert patch.stem in BUGS
    subprocess.run(["patch", "--dry-run", "--batch", "--fuzz=0", "-p1", "-i", patch], cwd=RUN.parents[2], check=True)


def test_each_other_bug_is_a_marked_rule():
    sources = "".join(file.read_text() for folder in (RUN.parents[2] / "crates", RUN.parent) for file in folder.rglob("*.rs"))
    patched = {patch.stem for patch in RUN.parent.glob("bugs/*.patch")}
    assert set(BUGS) - set(re.findall(r'keeps\("(\w+)"\)', sources)) == patched


@pytest.mark.long
@pytest.mark.parametrize(("bug", "violation"), BUGS.items())
def test_it_finds_a_planted_bug(bug, violation):
    # Runs with replay have the most commits of sessions.
    has_replay = bug.startswith(("replay", "held", "unproven_commit"))
    options = ["--leases"] if "instance" in violation else ["--replay"] if has_replay else []
    find(violation, *(["--deliveries"] if "shown" in violation else options), bug=bug)
