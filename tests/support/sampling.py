"""Chooses CI's sample of the long cases. No clock takes part, so a commit always chooses the same ones."""

import hashlib
import subprocess
from collections.abc import Collection, Iterable

from .paths import ROOT

LAST_COMMITS = 10
# The beginnings of the sources' paths, and of their tests' paths. The first row that fits counts.
AREAS = {
    ("bindings/python/",): ("bindings/python/tests/",),
    ("program/run/",): ("tests/run/",),
    ("program/hrana/",): ("tests/hrana/",),
    ("program/",): ("tests/program/",),
    ("src/extension/", "src/ffi/extension/"): ("tests/extension/",),
    ("src/", "crates/", "vendor/"): ("tests/library/", "tests/cluster/", "tests/interop/"),
}


def changed_files(commit: str) -> list[str]:
    """Returns nothing if git does not know the commit."""
    command = ["git", "log", f"-{LAST_COMMITS}", "--min-parents=1", "--format=", "--name-only", commit, "--"]
    try:
        return subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False).stdout.split()
    except FileNotFoundError:
        return []


def tests_of(files: Iterable[str]) -> tuple[str, ...]:
    """Returns how the names of the cases begin that concern these files. A file of tests concerns its own."""
    found: set[str] = set()
    for file in files:
        found.update(next((tests for sources, tests in AREAS.items() if file.startswith(sources)), [file]))
    return tuple(found)


def sample(seconds: dict[str, float], seed: str, total: float, changed: Collection[str] = ()) -> set[str]:
    """Chooses cases that take `total` seconds together. The cases of the changed files' areas get the first half."""
    shuffled = sorted(seconds, key=lambda name: hashlib.sha256(f"{seed} {name}".encode()).digest())
    preferred = tests_of(changed)
    chosen: set[str] = set()
    used = 0.0
    # The first case comes before the preferred ones. Otherwise one that needs more than half would never have its turn.
    rounds = (shuffled[:1], total), ([name for name in shuffled if name.startswith(preferred)], total / 2), (shuffled, total)
    for names, limit in rounds:
        for name in names:
            if name not in chosen and used + seconds[name] <= limit:
                chosen.add(name)
                used += seconds[name]
    return chosen
