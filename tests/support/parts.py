"""Divides the Python cases that CI leaves out between the parts of the release check. scripts/test has each part's steps."""

import re
from typing import NamedTuple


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
    "damage": Part("each pair of damaged files in a data directory", cases="tests/program/test_damaged_pairs"),
    "program": Part("the other commands", cases="tests/program/", workers=4),
    "http": Part("SQL over HTTP", cases="tests/hrana/", workers=4),
    "node": Part("the npm package, with bundlers and test runners", cases="bindings/node/"),
    "drivers": Part("the other packages and the extension, with the suites of others", cases="bindings/|tests/extension/"),
    "manual": Part("the samples and the site", cases="tests/manual/", workers=3),
    "packages": Part("the set-up, installations, the wheel, and pip with a git URL", cases="tests/build/", workers=3),
    "reads": Part(
        "the routes of reads, watchers and early locks",
        cases=r"tests/library/test_\w*(reads|both_ways|watch|early|lost_bases)",
        workers=4,
    ),
    "library": Part("SQL, memory, disks and repairs", cases="", workers=4),
    "counts": Part("instructions, system calls, durations, and a restore of 3 GB"),
    "upgrade": Part("clusters and rolling upgrades with the previous release", workers=3),
    "fuzzers": Part("each fuzz target for a minute"),
    "sanitizers": Part("the address and the thread sanitizer, and SQLite's assertions"),
    "sqlite": Part("SQLite's own suite with and without our patches, and the need for each patch"),
    "platforms": Part("the oldest Rust and glibc, and the oldest and newest Python"),
    "musl": Part("the build for musl: C tests, the Python package, and clusters with glibc"),
    "newcomer": Part("the README's commands in a new minimal Debian"),
}


def part_of(path: str) -> str:
    """Returns the part that runs those cases of a file that CI leaves out."""
    return next(name for name, part in PARTS.items() if re.match(part.cases, path))
