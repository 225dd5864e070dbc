"""Divides the Python cases between CI and the parts of the release check. scripts/test has each part's steps."""

import re
from typing import NamedTuple

# CI runs these cases whatever they cost, unless they are marked `long`. Each entry is the beginning of their names.
ALWAYS_IN_CI = (
    "tests/cluster/test_storm.py::test_strict_storm",
    # The data of all releases.
    "tests/library/test_stored_clusters.py",
    "tests/library/test_stored_directories.py",
    "tests/run/test_stored_folders.py",
    "tests/run/test_stored_services.py",
    # A model of each area.
    "bindings/python/tests/test_empty_model.py",
    "bindings/python/tests/test_empty_replay_model.py",
    "bindings/python/tests/test_held_leases.py::test_random_grants",
    "bindings/python/tests/test_joined_inserts.py",
    "bindings/python/tests/test_owner_model.py",
    "bindings/python/tests/test_random_calls.py::test_random_programs_in_a_cluster[Driver",
    "bindings/python/tests/test_shared_model.py",
    "bindings/python/tests/test_turns_model.py",
    "tests/cluster/test_power_loss.py::test_a_node_keeps_what_it_acknowledged[ext4-",
    "tests/cluster/test_shared_commits.py",
    "tests/cluster/test_worker_storm.py::test_workers_read_nothing_stale",
    "tests/extension/test_against_a_file.py::test_random_operations_give_the_results_of_a_file",
    "tests/extension/test_mixed_commits.py",
    "tests/hrana/test_model.py",
    "tests/lease_jobs/test_jobs.py::test_each_way_freezes_once",
    "tests/library/test_attempts.py",
    "tests/library/test_both_ways.py",
    "tests/library/test_conflicts.py",
    "tests/library/test_corrected_parameters.py",
    "tests/library/test_corrected_transactions.py",
    "tests/library/test_damaged_member.py::test_any_damage",
    "tests/library/test_frozen_writers.py::test_a_thawed_transaction_fails_only_if_another_has_committed[0]",
    "tests/library/test_joined_requests.py::test_random_transactions[",
    "tests/library/test_packed_log_faults.py::test_a_switch_is_interrupted",
    "tests/library/test_random_pools.py",
    "tests/library/test_random_replays.py::test_lost_connections",
    "tests/library/test_receipts.py::test_writers_see_no_error_while_leaders_are_killed[transactions]",
    "tests/library/test_repeats.py",
    "tests/library/test_simulation.py::test_the_first_seeds_pass",
    "tests/library/test_unread_rows.py",
    "tests/program/test_backup_follow.py::test_restores_to_random_times",
    "tests/program/test_change_feed.py::test_a_copy_stays_equal",
    "tests/program/test_check_model.py",
    "tests/program/test_check_random_faults.py",
    "tests/program/test_damaged_pairs.py",
    "tests/program/test_store_check.py",
    "tests/program/test_two_projects.py",
    "tests/program/test_loading_references.py::test_random_databases",
    "tests/run/test_against_files.py::test_three_hosts_behave_like_one_folder",
    "tests/run/test_file_model.py::test_files_agree_with_a_plain_folder",
    "tests/run/test_mount_model.py::test_three_mounts_behave_like_one_file",
    "tests/run/test_ordered_model.py::test_each_stored_state_has_existed",
    # The guards of `open`, and the check on which operators rely.
    "bindings/python/tests/test_host.py",
    "bindings/python/tests/test_open_hosts.py",
    "tests/program/test_check.py",
    "tests/program/test_check_members.py",
    # Stores and their heirs, deploys, and transactions that an early close or a failover could end.
    "tests/program/test_store_heirs.py",
    "tests/program/test_statements.py",
    "bindings/python/tests/test_deploys.py",
    "tests/extension/test_failover.py",
    "tests/extension/test_module_transactions.py",
    "tests/extension/test_old_pages.py",
    "tests/library/test_early_closes.py",
    # Races that no model meets reliably.
    "tests/run/test_ordered_model.py::test_a_close_stores_the_rest_of_a_file",
    "tests/run/test_mount_edges.py::test_an_open_during_another_hosts_removal",
    "tests/library/test_commit_order.py",
    # No model gives a follower a wrong copy beside the extension.
    "tests/library/test_repaired_caches.py::test_the_extension_stores_no",
    # The counts of wake-ups, round trips, bytes and log entries.
    "tests/library/test_log_size.py",
    "tests/run/test_implicit_begin.py",
    "tests/run/test_orm_round_trips.py",
    "tests/library/test_wide_tables.py",
    # A cluster with go-dqlite, and the first pages that a user follows.
    "tests/interop/test_mixed.py::test_upgrade_in_place_and_back",
    "tests/manual/test_binding_examples.py::test_threads_write_under",
    "tests/manual/test_walkthroughs.py::test_the_commands_work",
    # The packages for other languages, with their lints.
    "bindings/go/tests/",
    "bindings/node/tests/",
    # This division itself.
    "tests/build/test_release_check.py",
)


class Part(NamedTuple):
    subject: str
    # A regular expression for the beginning of the files whose cases it runs, unless CI or an earlier part does.
    cases: str = "$"
    workers: int = 6


PARTS = {
    "seeds": Part("CI's random tests, with the release's seed"),
    "planted": Part(
        "long simulations, and the bugs that the simulator and the models must find",
        cases="tests/library/test_simulation|tests/program/test_((backup|rows)_model|two_projects)"
        "|tests/cluster/test_worker_storm.py::test_a_skipped",
        workers=3,
    ),
    "storms": Part("clusters under load and random faults", cases=r"tests/\w+/test_\w*storm"),
    "load": Part("ten minutes of a storm at full load"),
    "cluster": Part("joins, failover, power losses and leases", cases="tests/(cluster|lease_jobs)/", workers=4),
    "interop": Part("clusters and data directories of go-dqlite", cases="tests/interop/", workers=3),
    "hosts": Part(
        "systemd hosts and real services",
        cases=r"tests/run/test_(operator_mistakes|real_hosts|service|\w*programs|store_limits|trac)",
        workers=3,
    ),
    "files": Part("the mount and `run --files`", cases=r"tests/run/test_\w*(file|mount|ordered|room|returning|stopped)"),
    "run": Part("the rest of `dqlitepy run`", cases="tests/run/"),
    "backups": Part(
        "backups, restores and changed rows", cases=r"tests/program/test_(backup|restore|store|undo|applied|change)", workers=4
    ),
    "program": Part("the other commands", cases="tests/program/", workers=4),
    "http": Part("SQL over HTTP", cases="tests/hrana/", workers=4),
    "drivers": Part("the packages and the extension, with the suites of others", cases="bindings/|tests/extension/"),
    "manual": Part("the samples and the site", cases="tests/manual/", workers=3),
    "packages": Part("the set-up, installations, the wheel, and pip with a git URL", cases="tests/build/", workers=3),
    "library": Part("SQL, memory, disks and repairs", cases="", workers=4),
    "counts": Part("instructions, system calls, durations, and a restore of 3 GB"),
    "upgrade": Part("clusters and rolling upgrades with the previous release", workers=3),
    "fuzzers": Part("each fuzz target for a minute"),
    "sanitizers": Part("the address and the thread sanitizer, and SQLite's assertions"),
    "platforms": Part("the oldest Rust and glibc, and the oldest and newest Python"),
    "musl": Part("the build for musl: C tests, the Python package, and clusters with glibc"),
    "newcomer": Part("the README's commands in a new minimal Debian"),
}


def part_of(path: str) -> str:
    """Returns the part that runs the costly cases of a file."""
    return next(name for name, part in PARTS.items() if re.match(part.cases, path))
